//! A one-sentence status, which may contain names and links.

use everspan_types::Time;
use maud::{Output, ToHtml, html};

use super::time;

#[derive(Clone, Debug, PartialEq)]
enum Word {
    Plain(String),
    /// A name, shown in bold.
    Strong(String),
    Link(String, String),
    /// A time, and the current time to which it is shown as relative.
    Timestamp(Time, Time),
}

/// A one-line text made of plain words, bold names, links and times.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Sentence(Vec<Word>);

impl Sentence {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self::default().plain(text)
    }

    /// Appends plain text.
    pub(crate) fn plain(mut self, text: impl Into<String>) -> Self {
        let text = text.into();
        if !text.is_empty() {
            self.0.push(Word::Plain(text));
        }
        self
    }

    /// Appends a name in bold.
    pub(crate) fn strong(mut self, name: impl Into<String>) -> Self {
        self.0.push(Word::Strong(name.into()));
        self
    }

    /// Appends a link. `to` must be one of this server's paths, never user input.
    pub(crate) fn link(mut self, text: impl Into<String>, to: String) -> Self {
        self.0.push(Word::Link(text.into(), to));
        self
    }

    /// Appends a timestamp, which is shown relative to `now`.
    pub(crate) fn timestamp(mut self, time: Time, now: Time) -> Self {
        self.0.push(Word::Timestamp(time, now));
        self
    }

    /// Appends another sentence.
    pub(crate) fn and(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The sentence as plain text, without markup.
    pub(crate) fn text(&self) -> String {
        let text = |word: &Word| match word {
            Word::Plain(text) | Word::Strong(text) | Word::Link(text, _) => text.clone(),
            Word::Timestamp(time, now) => time::relative(*time, *now),
        };
        self.0.iter().map(text).collect()
    }
}

impl ToHtml for Sentence {
    fn append_html_to(&self, output: &mut Output) {
        output.push(html! {
            @for word in &self.0 {
                @match word {
                    Word::Plain(text) => (text),
                    Word::Strong(name) => b { (name) },
                    Word::Link(text, to) => a href=(to) { (text) },
                    Word::Timestamp(time, now) => (time::timestamp(*time, *now)),
                }
            }
        });
    }
}

/// Joins names for use in a sentence: "a", "a and b", "a, b and 3 more".
pub(crate) fn names(all: &[String]) -> Sentence {
    const SHOWN: usize = 2;
    let shown = if all.len() == SHOWN + 1 { SHOWN + 1 } else { SHOWN };
    let rest = all.len().saturating_sub(shown);
    let mut line = Sentence::default();
    for (n, name) in all.iter().take(shown).enumerate() {
        let is_last = n + 1 == all.len();
        line = match n {
            0 => line,
            _ if is_last => line.plain(" and "),
            _ => line.plain(", "),
        };
        line = line.strong(name);
    }
    if rest > 0 { line.plain(format!(" and {rest} more")) } else { line }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_list_is_joined_and_abbreviated_after_three() {
        let text = |n: usize| names(&["a", "b", "c", "d", "e"].map(str::to_owned)[..n]).text();
        assert_eq!([text(0), text(1), text(2)], ["", "a", "a and b"]);
        assert_eq!([text(3), text(5)], ["a, b and c", "a, b and 3 more"]);
    }

    #[test]
    fn sentence_escapes_html_in_text_names_and_links() {
        let line = Sentence::new("<i>").strong("<b>").link("<a>", "/ui/x?a=\"".into());
        assert_eq!(
            line.to_html().into_string(),
            "&lt;i&gt;<b>&lt;b&gt;</b><a href=\"/ui/x?a=&quot;\">&lt;a&gt;</a>"
        );
        assert_eq!(line.text(), "<i><b><a>");
    }
}
