//! The documents that packages carry, and the links in them. Pure: `package` reads and writes the files.

use std::ops::Range;

/// Files and directories of the checkout that packages carry, at the same places.
pub(crate) const PACKED: [&str; 10] = [
    "README.md",
    "CHANGELOG.md",
    "docs",
    "examples",
    "config",
    "deploy/README.md",
    "deploy/everspan.service",
    "deploy/grafana/everspan.json",
    "deploy/prometheus/alerts.yml",
    "deploy/prometheus/temporal-names.yml",
];

/// A file of a package, with its path from the package's directory.
pub(crate) struct Document {
    pub(crate) path: String,
    pub(crate) content: Vec<u8>,
}

/// Replaces links to files that the package lacks by their texts.
pub(crate) fn without_dead_links(documents: Vec<Document>) -> Vec<Document> {
    let paths: Vec<String> = documents.iter().map(|document| document.path.clone()).collect();
    let unlink = |mut document: Document| {
        if let (true, Ok(page)) =
            (document.path.ends_with(".md"), std::str::from_utf8(&document.content))
        {
            document.content = unlink_missing(&document.path, page, &paths).into_bytes();
        }
        document
    };
    documents.into_iter().map(unlink).collect()
}

/// Replaces a page's links to files that are not in `paths` by their texts. Such an image is removed.
pub(crate) fn unlink_missing(path: &str, page: &str, paths: &[String]) -> String {
    let (mut unlinked, mut end) = (String::new(), 0);
    for link in dead_links(path, page, paths) {
        unlinked.push_str(&page[end..link.span.start]);
        unlinked.push_str(link.text);
        end = link.span.end;
    }
    unlinked + &page[end..]
}

/// A link of a page to another file.
struct Link<'a> {
    /// Its position in the page.
    span: Range<usize>,
    /// What stands in its place without the link. Empty for an image.
    text: &'a str,
    target: &'a str,
}

fn dead_links<'a>(path: &str, page: &'a str, paths: &[String]) -> Vec<Link<'a>> {
    let is_there = |file: &String| {
        let directory = format!("{file}/");
        paths.iter().any(|path| path == file || path.starts_with(&directory))
    };
    let is_dead = |link: &Link<'_>| file(path, link.target).is_some_and(|file| !is_there(&file));
    links(page).into_iter().filter(is_dead).collect()
}

fn links(page: &str) -> Vec<Link<'_>> {
    let link = |(middle, _): (usize, &str)| {
        let start = page[..middle].rfind('[')?;
        let end = middle + page[middle..].find(')')?;
        let target = &page[middle + 2..end];
        Some(if page[..start].ends_with('!') {
            Link { span: start - 1..end + 1, text: "", target }
        } else {
            Link { span: start..end + 1, text: &page[start + 1..middle], target }
        })
    };
    page.match_indices("](").filter_map(link).collect()
}

/// The path of a link's file from the package's directory. Other addresses have none.
fn file(page: &str, target: &str) -> Option<String> {
    let target = target.split('#').next().filter(|file| !file.is_empty() && !file.contains(':'))?;
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(document: &Document) -> &str {
        std::str::from_utf8(&document.content).unwrap_or_default()
    }

    #[test]
    fn only_links_to_missing_files_become_text() {
        let paths = ["README.md", "docs/operations/tls.md", "docs/images/a.png"].map(str::to_owned);
        let unlinked = |page| unlink_missing("docs/operations/setup.md", page, &paths);
        for kept in [
            "[TLS](tls.md#clients), [start](../../README.md), ![a page](../images/a.png)",
            "[below](#ports), [all](../../docs/), [Rust](https://www.rust-lang.org), `a[0]` (b)",
        ] {
            assert_eq!(unlinked(kept), kept);
        }
        assert_eq!(
            unlinked("See [`lib.rs`](../crates/vocabulary/types/src/lib.rs), [TLS](tls.md)."),
            { "See `lib.rs`, [TLS](tls.md)." }
        );
        assert_eq!(unlinked("![a list](images/list.png)\n[x](y.md)"), "\nx");
    }

    #[test]
    fn packaged_documents_have_no_dead_links_and_index_lists_every_page() {
        let documents = without_dead_links(crate::package::documents().unwrap());
        let paths: Vec<String> = documents.iter().map(|document| document.path.clone()).collect();
        for document in documents.iter().filter(|document| document.path.ends_with(".md")) {
            let dead = dead_links(&document.path, text(document), &paths);
            let dead: Vec<&str> = dead.iter().map(|link| link.target).collect();
            assert!(dead.is_empty(), "{} has dead links: {dead:?}", document.path);
        }
        let find = |path: &str| documents.iter().find(|document| document.path == path).unwrap();
        // The start page still leads to the manual, and the settings name pages that are there.
        let manual = paths.iter().filter(|path| path.starts_with("docs/") && path.ends_with(".md"));
        let index = "docs/README.md";
        assert!(links(text(find("README.md"))).iter().any(|link| link.target == index));
        let linked: Vec<String> =
            links(text(find(index))).iter().filter_map(|link| file(index, link.target)).collect();
        for page in manual.filter(|page| *page != index) {
            assert!(linked.contains(page), "{index} does not link to {page}");
        }
        let named = text(find("config/everspan.toml")).split_whitespace();
        for page in named.filter(|word| word.ends_with(".md")) {
            assert!(paths.iter().any(|path| path == page), "everspan.toml names {page}");
        }
    }
}
