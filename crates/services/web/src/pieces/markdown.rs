//! The Markdown of summaries and details: emphasis, code and links. Everything else stays text. Only `http` and `https`
//! links are clickable, and they show their host, because any client can write them.

use everspan_types::link_template::web_host;
use maud::{Html, html};

use super::{encoded, text};

/// Most characters of a Markdown text that are shown.
const TEXT_MAX: usize = 4_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Inline<'t> {
    Text(&'t str),
    Strong(&'t str),
    Emphasis(&'t str),
    Code(&'t str),
    /// A link's label and URL.
    Link(&'t str, &'t str),
    /// A URL without a label.
    Address(&'t str),
}

/// Parses the Markdown element at the start of `text`, and returns it with the remaining text.
fn parse_leading_markup(text: &str) -> Option<(Inline<'_>, &str)> {
    let between = |sign: &str| {
        let (inner, rest) = text.strip_prefix(sign)?.split_once(sign)?;
        (!inner.is_empty() && inner.trim() == inner && !inner.contains('\n'))
            .then_some((inner, rest))
    };
    let link = || {
        let (label, rest) = text.strip_prefix('[')?.split_once(']')?;
        let (address, rest) = rest.strip_prefix('(')?.split_once(')')?;
        Some((Inline::Link(label, address), rest))
    };
    let address = || {
        let word = text.starts_with("http").then(|| text.split(char::is_whitespace).next())??;
        let address = word.trim_end_matches(['.', ',', ';', ':', '!', '?', ')', '"', '\'', '>']);
        web_host(address).map(|_| (Inline::Address(address), &text[address.len()..]))
    };
    let strong = between("**").map(|(inner, rest)| (Inline::Strong(inner), rest));
    strong
        .or_else(|| between("*").map(|(inner, rest)| (Inline::Emphasis(inner), rest)))
        .or_else(|| between("`").map(|(inner, rest)| (Inline::Code(inner), rest)))
        .or_else(link)
        .or_else(address)
}

fn inlines(mut text: &str) -> Vec<Inline<'_>> {
    if encoded::is_in(text) {
        return vec![Inline::Text(text)];
    }
    let mut found = Vec::new();
    // A star within a word is a star, as in "2*3*4".
    let is_in_word = |text: &str, at: usize| {
        text[at..].starts_with('*') && text[..at].ends_with(char::is_alphanumeric)
    };
    loop {
        let mut signs =
            text.match_indices(['*', '`', '[', 'h']).filter(|(at, _)| !is_in_word(text, *at));
        let Some((at, (inline, rest))) =
            signs.find_map(|(at, _)| Some((at, parse_leading_markup(&text[at..])?)))
        else {
            found.push(Inline::Text(text));
            return found;
        };
        found.extend([Inline::Text(&text[..at]), inline]);
        text = rest;
    }
}

/// Draws a link to another site, which opens in a new tab.
pub(crate) fn external_link(label: &str, address: &str) -> Html {
    html! { a.link href=(address) target="_blank" rel="noreferrer" { (label) } }
}

/// Renders Markdown as HTML.
pub(crate) fn draw(source: &str) -> Html {
    html! {
        @for inline in inlines(&text::short(source.trim(), TEXT_MAX)) {
            @match inline {
                Inline::Text(text) => (text),
                Inline::Strong(text) => b { (text) },
                Inline::Emphasis(text) => em { (text) },
                Inline::Code(text) => code { (text) },
                Inline::Link(label, address) => {
                    @if let Some(host) = web_host(address) {
                        (external_link(label, address)) " " span.soft { "(" (host) ")" }
                    } @else {
                        (label) " " span.soft { "(" (address) ")" }
                    }
                },
                Inline::Address(address) => (external_link(address, address)),
            }
        }
    }
}

/// Strips the Markdown markup from a text.
pub(crate) fn plain(source: &str) -> String {
    let words = |inline| match inline {
        Inline::Text(text)
        | Inline::Strong(text)
        | Inline::Emphasis(text)
        | Inline::Code(text)
        | Inline::Address(text)
        | Inline::Link(text, _) => text,
    };
    inlines(source).into_iter().map(words).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markdown_renders_emphasis_but_shows_script_links_as_text() {
        let drawn = draw("**a** *<i>* `c` [d](javascript:e)").into_string();
        let expected = "<b>a</b> <em>&lt;i&gt;</em> <code>c</code> d <span class=\"soft\">(javascript:e)</span>";
        assert_eq!(drawn, expected);
    }

    #[test]
    fn web_links_are_clickable_and_show_their_host() {
        let link = |label, address| external_link(label, address).into_string();
        assert_eq!(
            draw("[bill](https://a.example/1) (see http://b.example/?x=*1*).").into_string(),
            format!(
                "{} <span class=\"soft\">(a.example)</span> (see {}).",
                link("bill", "https://a.example/1"),
                link("http://b.example/?x=*1*", "http://b.example/?x=*1*")
            )
        );
        for text in ["[a](https://good.example@evil.example)", "`https://a.example`", "http://"] {
            assert!(!draw(text).into_string().contains("href"), "{text}");
        }
    }

    #[test]
    fn markdown_leaves_non_markup_asterisks_and_brackets_unchanged() {
        for text in ["2*3*4", "0 * * * *", "a[0] (b)", "**", "ä*", "`"] {
            assert_eq!(plain(text), text);
        }
        assert_eq!(plain("Order of *Ada*"), "Order of Ada");
    }
}
