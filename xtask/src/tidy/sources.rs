//! The `tidy` rules that apply to each source file: a required module doc, a length limit, and forbidden
//! words.

use syn::{Item, ItemMod, Meta};

use super::{Finding, Source};

/// Maximum number of lines in a file, not counting its trailing test module. Files in `tests/` and generated
/// code are exempt. A longer file usually covers two concepts (a guess). The limit is generous, because
/// a tight one makes people compress code.
const LINES_MAX: usize = 900;

/// A rule that forbids some words in one kind of file. Some words are split with `concat!`, so that this file
/// does not violate its own rule.
struct Words {
    rule: &'static str,
    advice: &'static str,
    applies: fn(&str) -> bool,
    words: &'static [&'static str],
}

/// Parts of the paths of library modules that never run in a browser.
const NATIVE_ONLY: [&str; 7] =
    ["/lan/", "/dht", "/dns", "/port_mapping", "/cache/", "/alarm.rs", "/reload.rs"];

const WORDS: &[Words] = &[
    Words {
        rule: "unfinished work",
        advice: "finish it, or open an issue and say what is there now",
        applies: |name| name.ends_with(".rs") || name.ends_with(".proto") || name.ends_with(".toml"),
        words: &[
            concat!("TO", "DO"),
            concat!("FIX", "ME"),
            concat!("XX", "X"),
            concat!("to", "do!"),
            concat!("unimple", "mented!"),
        ],
    },
    Words {
        rule: "unbounded queue",
        advice: "use a bounded queue whose capacity is a named constant with its reason",
        // A test harness may collect output without a limit.
        applies: |name| name.ends_with(".rs") && !name.contains("/tests/"),
        words: &[
            concat!("unbounded_", "channel"),
            concat!("Unbounded", "Sender"),
            concat!("mpsc::un", "bounded"),
        ],
    },
    Words {
        rule: "effect in the core",
        advice: "the core takes time, chance and facts as arguments and iterates in order: docs/internals/architecture.md",
        applies: |name| name.starts_with("crates/mesh/src/") || name.starts_with("crates/catchup/src/"),
        words: &[
            "Instant::now",
            "SystemTime",
            "HashMap",
            "HashSet",
            "tokio",
            "rand::",
            "std::net::UdpSocket",
            "std::thread",
            "Mutex",
            "RwLock",
        ],
    },
    Words {
        rule: "clock of the system",
        advice: "it panics in a browser: use `peerchannel_runtime::time`",
        applies: |name| {
            let in_crate = |folder| name.starts_with(&format!("crates/{folder}/src/"));
            ["transport", "nat", "resolver", "peerchannel", "calls", "js"].into_iter().any(in_crate)
                && !NATIVE_ONLY.iter().any(|part| name.contains(part))
        },
        words: &["SystemTime::now", "std::time::Instant"],
    },
    Words {
        rule: "path of one machine",
        advice: "write paths relative to the repository",
        // The files that `init` wrote for a release name the home folder of an example user.
        applies: |name| !name.contains("/compat/fixtures/") && !name.contains("/compat/formats_"),
        words: &[
            concat!("/ro", "ot/"),
            concat!("/wo", "rk/"),
            concat!("/Us", "ers/"),
            concat!("/ho", "me/"),
            concat!("/tm", "p/wt/"),
            concat!("/tm", "p/target"),
        ],
    },
];

pub(crate) fn check(file: &Source) -> Vec<Finding> {
    let name = file.name.as_str();
    if name.contains("/generated/") {
        return Vec::new();
    }
    let finding = |line, rule, advice: String| Finding { file: name.to_owned(), line, rule, advice };
    let mut findings = Vec::new();
    let rust = name.ends_with(".rs");
    // Examples start with code; the README explains them.
    if rust && !name.contains("/examples/") && !file.text.starts_with("//!") {
        findings.push(finding(1, "file head", "begin with `//!`: what this file is, in one sentence".into()));
    }
    if rust
        && !name.contains("/tests/")
        && let Some(lines) = excessive_length(&file.text)
    {
        findings.push(finding(
            0,
            "file size",
            format!("{lines} lines without tests, at most {LINES_MAX}: split it by concept"),
        ));
    }
    for rule in WORDS.iter().filter(|rule| (rule.applies)(name)) {
        for (number, line) in file.text.lines().enumerate() {
            // A comment may mention what the code must not use.
            let code = if rule.rule == "effect in the core" { without_comment(line) } else { line };
            if let Some(word) = rule.words.iter().find(|word| contains_word(code, word)) {
                findings.push(finding(number + 1, rule.rule, format!("`{word}`: {}", rule.advice)));
            }
        }
    }
    findings
}

/// Returns the number of lines before the trailing test module, if it exceeds [`LINES_MAX`].
fn excessive_length(text: &str) -> Option<usize> {
    let total = Some(text.lines().count()).filter(|lines| *lines > LINES_MAX)?;
    let lines = match syn::parse_file(text).ok().and_then(|mut file| file.items.pop()) {
        Some(Item::Mod(tests)) if is_test_module(&tests) => tests.attrs[0].pound_token.span.start().line - 1,
        _ => total,
    };
    (lines > LINES_MAX).then_some(lines)
}

/// Returns whether `module` is `#[cfg(test)] mod tests`.
pub(super) fn is_test_module(module: &ItemMod) -> bool {
    let is_cfg_test = |meta: &Meta| match meta {
        Meta::List(list) => list.path.is_ident("cfg") && list.tokens.to_string() == "test",
        _ => false,
    };
    module.ident == "tests" && module.attrs.iter().any(|attribute| is_cfg_test(&attribute.meta))
}

fn without_comment(line: &str) -> &str {
    line.find("//").map_or(line, |at| &line[..at])
}

/// Returns whether `text` contains `word` as a whole word.
fn contains_word(text: &str, word: &str) -> bool {
    let part = |c: char| c.is_alphanumeric() || c == '_';
    text.match_indices(word).any(|(at, _)| {
        let before = text[..at].chars().next_back();
        let after = text[at + word.len()..].chars().next();
        let begins = !word.starts_with(part) || !before.is_some_and(part);
        let ends = !word.ends_with(part) || !after.is_some_and(part);
        begins && ends
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(name: &str, text: &str) -> String {
        let file = Source { name: name.into(), text: text.into() };
        check(&file).iter().map(|f| format!("{f}\n")).collect()
    }

    #[test]
    fn source_file_that_follows_the_rules_is_not_reported() {
        assert_eq!(findings("crates/mesh/src/a.rs", "//! A.\n\nfn f() {}\n"), "");
    }

    #[test]
    fn missing_module_doc_is_reported() {
        assert!(
            findings("crates/wire/src/a.rs", "fn f() {}\n").starts_with("crates/wire/src/a.rs:1: file head")
        );
        assert_eq!(findings("crates/peerchannel/examples/a.rs", "fn main() {}\n"), "");
        assert_eq!(findings("crates/wire/src/generated/a.rs", "fn f() {}\n"), "");
    }

    #[test]
    fn long_file_is_reported_unless_it_is_a_test() {
        let text = "//! A.\n".to_owned() + &"\n".repeat(LINES_MAX);
        assert!(findings("crates/wire/src/a.rs", &text).contains("file size"));
        assert_eq!(findings("crates/wire/tests/a.rs", &text), "");
    }

    #[test]
    fn only_a_trailing_test_module_is_left_out_of_the_length() {
        let is_too_long = |lines: usize, tail: &str| {
            let text = "//! A.\n".to_owned() + &"\n".repeat(lines - 1) + tail;
            findings("crates/wire/src/a.rs", &text).contains("file size")
        };
        let tests = "#[cfg(test)]\nmod tests {\n    fn f() {}\n}\n";
        assert!(!is_too_long(LINES_MAX, tests));
        assert!(is_too_long(LINES_MAX + 1, tests));
        assert!(is_too_long(LINES_MAX, &format!("{tests}fn after() {{}}\n")));
        assert!(is_too_long(LINES_MAX, "mod tests {}\n"));
        assert!(is_too_long(LINES_MAX, "#[cfg(test)]\nmod fixtures {}\n"));
    }

    #[test]
    fn forbidden_words_are_reported_with_line() {
        let cases = [
            ("crates/wire/src/a.rs", concat!("// TO", "DO: later"), "unfinished work"),
            ("crates/wire/src/a.rs", concat!("to", "do!()"), "unfinished work"),
            ("crates/transport/src/a.rs", concat!("mpsc::unbounded_", "channel()"), "unbounded queue"),
            ("crates/mesh/src/a.rs", "use std::collections::HashMap;", "effect in the core"),
            ("crates/mesh/src/a.rs", "let x = rand::random();", "effect in the core"),
            ("docs/a.md", concat!("see /ro", "ot/x"), "path of one machine"),
        ];
        for (name, line, rule) in cases {
            let said = findings(name, &format!("//! A.\n{line}\n"));
            assert!(said.contains(&format!("{name}:2: {rule}")), "{line}: {said}");
        }
    }

    #[test]
    fn forbidden_word_is_allowed_in_other_files_or_longer_words() {
        let cases = [
            ("crates/transport/src/a.rs", "use std::collections::HashMap;"),
            ("crates/transport/tests/a.rs", concat!("mpsc::unbounded_", "channel()")),
            ("crates/mesh/src/a.rs", "// unlike a HashMap, this has an order"),
            ("crates/mesh/src/a.rs", "let brand::X = strand::Y;"),
            ("crates/wire/src/a.rs", concat!("let TO", "DOS = 1;")),
        ];
        for (name, line) in cases {
            assert_eq!(findings(name, &format!("//! A.\n{line}\n")), "", "{line}");
        }
    }
}
