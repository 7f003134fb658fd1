//! Sanitization of file names that other members have chosen.
//!
//! Every sanitized name is a single path component. This module does not detect names that collide by case or
//! by Unicode normalization. The file system detects those: callers create each file exclusively, and try a
//! numbered name such as `a (2).txt` if the file exists.

/// Maximum length of an offer's name in bytes. A receiver that runs version 0.1.0 would truncate a longer
/// name and cut off its extension.
const OFFER_NAME_MAX: usize = 200;

/// Maximum length of a name on common file systems, in bytes.
const NAME_MAX: usize = 255;

/// Maximum length of an extension in bytes, including its dot (a guess).
const EXTENSION_MAX: usize = 32;

/// Maximum length in bytes of an inner extension, such as `.tar` in `a.tar.gz`. A longer one counts as part
/// of the stem.
const INNER_EXTENSION_MAX: usize = 5;

/// The naming rules of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rules {
    Unix,
    Windows,
}

impl Rules {
    pub(crate) const NATIVE: Self = if cfg!(unix) { Self::Unix } else { Self::Windows };
}

/// A digest of the name that a file had before it was sanitized. It tells `.env` from `-env`, which are both
/// offered as `env`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Original(pub(crate) u64);

impl Original {
    /// Stands for a digest that a relay of version 0.2.0 dropped.
    pub(crate) const UNKNOWN: Self = Self(0);

    /// Returns the digest of `name`, unless it equals `sanitized`.
    pub(crate) fn of(name: &[u8], sanitized: &str) -> Option<Self> {
        (name != sanitized.as_bytes()).then(|| {
            let mut digest = [0; 8];
            bao_tree::blake3::Hasher::new().update(name).finalize_xof().fill(&mut digest);
            Self(u64::from_be_bytes(digest))
        })
    }

    pub(crate) fn matches(self, other: Self) -> bool {
        self == other || self == Self::UNKNOWN || other == Self::UNKNOWN
    }
}

/// Returns the last component of `path` as a safe file name. The name is valid on every system, is not
/// hidden, and does not look like a command-line option.
pub(crate) fn offer_name(path: &str) -> String {
    let last = path.rsplit(['/', '\\']).next().unwrap_or_default();
    let plain = replace_characters(last, Rules::Windows);
    // HFS+ ignores these characters when it compares names, so they could hide a leading dot.
    let is_ignored = |c| matches!(c, '\u{200c}' | '\u{200d}' | '\u{206a}'..='\u{206f}' | '\u{feff}');
    let visible =
        plain.trim_start_matches(|c: char| matches!(c, '.' | '-') || c.is_whitespace() || is_ignored(c));
    windows_name(visible, OFFER_NAME_MAX)
}

/// Returns whether `name` is a single path component that a directory listing could contain.
pub(crate) fn is_component(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains(['/', '\0'])
}

/// Sanitizes a [component](is_component) inside a received folder, changing no more than `rules` require.
pub(crate) fn entry_name(name: &str, rules: Rules) -> String {
    let plain = replace_characters(name, rules);
    match rules {
        Rules::Unix => shorten(&plain, NAME_MAX),
        Rules::Windows => windows_name(&plain, NAME_MAX),
    }
}

/// Returns the numbered variant of a name: `a.txt` for number 1, then `a (2).txt` and so on.
pub(crate) fn numbered(name: &str, number: usize) -> String {
    if number == 1 {
        return name.to_owned();
    }
    let (stem, extension) = split_extension(name, EXTENSION_MAX);
    let suffix = format!(" ({number}){extension}");
    format!("{}{suffix}", &stem[..stem.floor_char_boundary(NAME_MAX - suffix.len())])
}

fn replace_characters(name: &str, rules: Rules) -> String {
    let is_replaced = |c: char| {
        let is_bidi =
            matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        let is_reserved = matches!(c, '<' | '>' | ':' | '"' | '|' | '?' | '*' | '\\');
        c.is_control() || is_bidi || (is_reserved && rules == Rules::Windows)
    };
    name.replace(is_replaced, "_")
}

/// Makes a name valid on Windows, which drops trailing dots and spaces and treats some names as devices in
/// any folder.
fn windows_name(name: &str, bytes_max: usize) -> String {
    let trim = |name: &str| name.trim_end_matches(|c: char| c == '.' || c.is_whitespace()).to_owned();
    let name = trim(&shorten(&trim(name), bytes_max));
    let stem = name.split('.').next().unwrap_or_default().trim_end().to_ascii_uppercase();
    let port = stem.strip_prefix("COM").or_else(|| stem.strip_prefix("LPT")).and_then(|n| n.parse().ok());
    let is_device = ["CON", "PRN", "AUX", "NUL", "CONIN$", "CONOUT$"].contains(&stem.as_str())
        || matches!(port, Some('1'..='9' | '¹' | '²' | '³'));
    match name.as_str() {
        "" => "unnamed".to_owned(),
        _ if is_device => trim(&shorten(&format!("_{name}"), bytes_max)),
        _ => name,
    }
}

/// Truncates the stem of a name to fit `bytes_max`, preserving the extension.
fn shorten(name: &str, bytes_max: usize) -> String {
    if name.len() <= bytes_max {
        return name.to_owned();
    }
    let (stem, _) = split_extension(name, EXTENSION_MAX);
    let (stem, _) = split_extension(stem, INNER_EXTENSION_MAX);
    let extension = &name[stem.len()..];
    format!("{}{extension}", &stem[..stem.floor_char_boundary(bytes_max - extension.len())])
}

fn split_extension(name: &str, bytes_max: usize) -> (&str, &str) {
    let dot = name.rfind('.').filter(|dot| *dot > 0 && name.len() - dot <= bytes_max);
    name.split_at(dot.unwrap_or(name.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_offered_files_are_sanitized() {
        for (name, safe) in [
            ("a.txt", "a.txt"),
            ("../../etc/passwd", "passwd"),
            ("C:\\windows\\x.exe", "x.exe"),
            ("C:x", "C_x"),
            ("..", "unnamed"),
            (".bashrc", "bashrc"),
            ("\u{200c}.ssh", "ssh"),
            ("\u{feff}\u{206a}.git", "git"),
            ("", "unnamed"),
            ("a\u{1b}[2J\nb", "a_[2J_b"),
            ("what? *", "what_ _"),
            ("-rf", "rf"),
            ("nul.txt", "_nul.txt"),
            ("nul .txt", "_nul .txt"),
            ("COM1", "_COM1"),
            ("lpt²", "_lpt²"),
            ("COM10", "COM10"),
            ("conout$", "_conout$"),
            ("a\u{202e}gpj.exe", "a_gpj.exe"),
        ] {
            assert_eq!(offer_name(name), safe);
        }
        assert_eq!(offer_name(&"ä".repeat(500)).len(), 200);
    }

    #[test]
    fn long_names_keep_their_extension() {
        for extension in [".pdf", ".tar.gz"] {
            for stem in ["日".repeat(100), format!("nul.{}", "x".repeat(300))] {
                let name = stem + extension;
                let offered = offer_name(&name);
                assert!(offered.len() <= 200 && offered.ends_with(extension), "{offered}");
                assert_eq!(offer_name(&offered), offered, "the receiver changes nothing");
                let entry = entry_name(&name, Rules::Unix);
                assert!(entry.len() <= 255 && entry.ends_with(extension), "{entry}");
                assert!(numbered(&entry, 10_000).len() <= 255);
            }
        }
        assert_eq!([numbered("a.txt", 2), numbered(".env", 3)], ["a (2).txt", ".env (3)"]);
    }

    #[test]
    fn names_inside_a_folder_are_changed_only_if_the_os_requires_it() {
        for (name, windows) in [
            (".gitignore", ".gitignore"),
            ("-x", "-x"),
            ("..\\..\\x", ".._.._x"),
            ("C:", "C_"),
            ("C:\\x", "C__x"),
            ("\\\\host\\share", "__host_share"),
            ("a.txt:stream", "a.txt_stream"),
            (".. ", "unnamed"),
            ("...", "unnamed"),
            ("a. ", "a"),
            ("aux.c", "_aux.c"),
        ] {
            assert_eq!(entry_name(name, Rules::Unix), name);
            assert_eq!(entry_name(name, Rules::Windows), windows);
        }
    }
}
