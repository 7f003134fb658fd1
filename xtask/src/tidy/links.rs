//! The `tidy` rules that find dead links between Markdown files, and pages that the book lacks.

use super::{Finding, Source};

const BOOK: &str = "docs/";
const CONTENTS: &str = "docs/SUMMARY.md";

/// Checks the relative links of one file. `exists` is called with paths relative to the root.
pub(crate) fn check(file: &Source, files: &[Source], exists: &dyn Fn(&str) -> bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (line, text) in prose(&file.text) {
        for target in targets(text) {
            if let Some(problem) = problem(file, target, files, exists) {
                let advice = format!("`{target}`: {problem}");
                findings.push(Finding { file: file.name.clone(), line, rule: "dead link", advice });
            }
        }
    }
    findings
}

/// Checks that every page in the book's folder is in its table of contents, without which it is not rendered.
pub(crate) fn check_contents(files: &[Source]) -> Vec<Finding> {
    let contents = files.iter().find(|file| file.name == CONTENTS).map_or("", |file| &file.text);
    let listed: Vec<String> = targets(contents).into_iter().map(|path| resolve(CONTENTS, path)).collect();
    let is_page = |name: &str| name.starts_with(BOOK) && name.ends_with(".md") && name != CONTENTS;
    let unlisted = files.iter().filter(|file| is_page(&file.name) && !listed.contains(&file.name));
    let advice = format!("add it to {CONTENTS}");
    unlisted
        .map(|file| Finding {
            file: file.name.clone(),
            line: 0,
            rule: "unlisted page",
            advice: advice.clone(),
        })
        .collect()
}

fn problem(file: &Source, target: &str, files: &[Source], exists: &dyn Fn(&str) -> bool) -> Option<String> {
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if path.is_empty() { file.name.clone() } else { resolve(&file.name, path) };
    if !exists(&path) {
        return Some(format!("there is no {path}"));
    }
    // mdBook renders the first page as index.html, but does not adapt the links to it.
    let is_rendered = path.starts_with(BOOK) && path.contains('.') && path != "docs/README.md";
    if file.name.starts_with(BOOK) && file.name != CONTENTS && !is_rendered {
        return Some(format!("the rendered book has no {path}: name it in backticks instead"));
    }
    let page = files.iter().find(|page| page.name == path)?;
    (!anchor.is_empty() && !has_heading(&page.text, anchor)).then(|| "no heading has this anchor".to_owned())
}

/// Returns the lines outside of code blocks, with their numbers.
fn prose(text: &str) -> Vec<(usize, &str)> {
    let mut lines = Vec::new();
    let mut is_fenced = false;
    for (number, line) in (1..).zip(text.lines()) {
        if line.trim_start().starts_with("```") {
            is_fenced = !is_fenced;
        } else if !is_fenced {
            lines.push((number, line));
        }
    }
    lines
}

/// Returns the targets of the relative inline links in `line`.
fn targets(line: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut rest = line;
    while let Some(at) = rest.find("](") {
        rest = &rest[at + 2..];
        let Some(end) = rest.find(')') else { break };
        let target = rest[..end].trim();
        if !target.contains("://") && !target.starts_with("mailto:") && !target.is_empty() {
            found.push(target);
        }
        rest = &rest[end..];
    }
    found
}

/// Resolves a link in `file` to a path relative to the root.
fn resolve(file: &str, link: &str) -> String {
    let mut parts: Vec<&str> = file.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// Returns whether `text` has a heading with this anchor, as common Markdown renderers derive it.
fn has_heading(text: &str, anchor: &str) -> bool {
    prose(text).into_iter().filter(|(_, line)| line.starts_with('#')).any(|(_, line)| {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let slug: String = title
            .chars()
            .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'))
            .map(|c| if c == ' ' { '-' } else { c })
            .collect();
        slug == anchor
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(name: &str, text: &str) -> Source {
        Source { name: name.into(), text: text.into() }
    }

    fn findings(name: &str, text: &str) -> String {
        let files = [source(name, text), source("docs/protocol.md", "## 4. X\n```sh\n# comment\n```")];
        let exists = |path: &str| [name, "docs/protocol.md", "README.md", "docs/decisions"].contains(&path);
        check(&files[0], &files, &exists).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn live_links_pass() {
        assert_eq!(findings("docs/part/a.md", "[p](../protocol.md#4-x)"), "");
        assert_eq!(findings("README.md", "[d](./docs/decisions/), [w](https://example.org/x)"), "");
        assert_eq!(findings("a.md", "# One (two)\n[o](#one-two)"), "");
        assert_eq!(findings("a.md", "```\n[x](nowhere.md)\n```"), "");
    }

    #[test]
    fn missing_file_or_heading_is_reported() {
        assert_eq!(
            findings("docs/a.md", "\n[r](b.md)"),
            "docs/a.md:2: dead link: `b.md`: there is no docs/b.md"
        );
        assert!(findings("a.md", "# One\n[o](#two)").contains("no heading"));
        assert!(findings("a.md", "[p](docs/protocol.md#comment)").contains("no heading"));
    }

    #[test]
    fn link_that_leaves_the_book_is_reported() {
        assert!(findings("docs/a.md", "[r](../README.md)").contains("the rendered book has no README.md"));
        assert!(findings("docs/a.md", "[d](decisions/)").contains("the rendered book has no docs/decisions"));
    }

    #[test]
    fn page_outside_the_contents_is_reported() {
        let files = [source(CONTENTS, "- [A](a.md)"), source("docs/a.md", ""), source("docs/b.md", "")];
        let unlisted: Vec<_> = check_contents(&files).into_iter().map(|finding| finding.file).collect();
        assert_eq!(unlisted, ["docs/b.md"]);
    }
}
