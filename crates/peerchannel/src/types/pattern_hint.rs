//! Recognition of channel names and patterns that are written in the syntax of another tool.
//!
//! Any text is a valid channel name, so `sensors/*` or `sensors.>` is no error, but rarely matches anything.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Mutex, PoisonError};

use peerchannel_wire::{ChannelPattern, Channels};

use super::quantity::{parse_duration, parse_size};

/// Maximum number of texts that a node remembers having warned about (a guess). Further ones warn each time.
const WARNED_MAX: usize = 256;

/// A warning that a channel name or pattern probably does not select the channels that its author meant.
///
/// It recognizes wildcards in a channel name, the wildcards of shells, NATS and AMQP, lists, and leftover
/// quotes. Subscriptions, listeners and filters take such a text literally, and log the hint as a warning under
/// [`LOG_TARGET`](Self::LOG_TARGET). Use this type to check a user's input before that.
///
/// # Examples
/// ```
/// use peerchannel::channel::{Channels, PatternHint};
///
/// let hint = PatternHint::of(&Channels::Matching("sensors/*/temperature".parse()?));
/// assert_eq!(hint.unwrap().suggestion().unwrap().as_str(), "sensors/+/temperature");
/// # Ok::<(), peerchannel::error::PatternError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PatternHint {
    text: String,
    is_name: bool,
    mistake: Mistake,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Mistake {
    /// Every wildcard has an exact equivalent, which this pattern uses.
    Wildcards(ChannelPattern),
    /// A final `*`, which is one level in some tools and any number in others. The pattern ends in `+`.
    FinalStar(ChannelPattern),
    /// Wildcards between dots. The pattern has slashes instead, if that is valid.
    Dotted(Option<ChannelPattern>),
    /// Syntax without an equivalent, such as a wildcard in a part of a level or a character class.
    NotLevel,
    /// A pattern that ends in `/`, as if it were a prefix.
    Prefix,
    List,
    Quotes,
}

impl PatternHint {
    /// The `tracing` target of the library's warnings about subscriptions, listeners and filters.
    pub const LOG_TARGET: &str = "peerchannel::pattern";

    /// Returns the hint for a selection, or `None` if it looks intended.
    #[must_use]
    pub fn of(channels: &Channels) -> Option<Self> {
        let (text, is_name) = match channels {
            Channels::All => return None,
            Channels::One(name) => (name.as_str(), true),
            Channels::Matching(pattern) => (pattern.as_str(), false),
        };
        Some(Self { mistake: Mistake::of(text, is_name)?, text: text.to_owned(), is_name })
    }

    /// Returns the narrowest pattern that was probably meant, or `None` if no pattern can be derived.
    #[must_use]
    pub const fn suggestion(&self) -> Option<&ChannelPattern> {
        match &self.mistake {
            Mistake::Wildcards(pattern) | Mistake::FinalStar(pattern) => Some(pattern),
            Mistake::Dotted(pattern) => pattern.as_ref(),
            Mistake::NotLevel | Mistake::Prefix | Mistake::List | Mistake::Quotes => None,
        }
    }

    /// Returns the last part of the warning, which gives the right spelling.
    #[must_use]
    pub fn advice(&self) -> String {
        match &self.mistake {
            Mistake::Wildcards(pattern) => format!("write the pattern {:?}", pattern.as_str()),
            Mistake::FinalStar(pattern) => {
                let one = pattern.as_str();
                let any = any_levels(pattern);
                format!("write the pattern {one:?} for one level, or {any:?} for any number of levels")
            }
            Mistake::Dotted(pattern) => format!(
                "only slashes separate levels, so list the channels, or rename them with slashes and write {:?}",
                pattern.as_ref().map_or("sensors/+", ChannelPattern::as_str)
            ),
            Mistake::NotLevel => {
                "a wildcard is a whole level: + for one, or a final # for any number, as in \"sensors/+/temperature\"".to_owned()
            }
            Mistake::Prefix => format!("write {:?} for the channels below it", format!("{}#", self.text)),
            Mistake::List => "a comma is part of the name, so give each channel separately".to_owned(),
            Mistake::Quotes => "the quotes are part of the name, so remove them".to_owned(),
        }
    }
}

impl fmt::Display for PatternHint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = &self.text;
        let advice = self.advice();
        if self.is_name {
            write!(f, "{text:?} is one channel with exactly that name: {advice}")
        } else {
            write!(f, "the pattern {text:?} is literal except for the wildcards + and #: {advice}")
        }
    }
}

impl Mistake {
    fn of(text: &str, is_name: bool) -> Option<Self> {
        if ['\'', '"']
            .iter()
            .any(|quote| text.len() > 2 && text.starts_with(*quote) && text.ends_with(*quote))
        {
            return Some(Self::Quotes);
        }
        // Coordinates, intervals and tags are common parts of a name, as in `geo/48.1,11.5` or `cpu,host=a`.
        let is_item = |part: &str| !part.contains('=') && part.trim_start().starts_with(char::is_alphabetic);
        if text.split(',').skip(1).any(is_item) {
            return Some(Self::List);
        }
        let levels: Vec<&str> = text.split('/').collect();
        let is_dotted = |level: &&str| {
            wildcard(level).is_none()
                && level.contains('.')
                && level.split('.').any(|part| wildcard(part).is_some())
        };
        // Only `*` is rare enough in names. In a pattern, the rest of a glob or a regular expression counts too.
        let special: &[char] = if is_name { &['*'] } else { &['*', '?', '[', '{', '|', '^', '%'] };
        let is_partial = |level: &&str| wildcard(level).is_none() && level.contains(special);
        if levels.iter().any(is_dotted) {
            return Some(Self::Dotted(translate(text.split(['/', '.']))));
        }
        if levels.iter().any(is_partial) {
            return Some(Self::NotLevel);
        }
        let is_mistaken = |level: &&str| wildcard(level).is_some_and(|meant| is_name || meant != *level);
        if !levels.iter().any(is_mistaken) {
            return (!is_name && text.len() > 1 && text.ends_with('/')).then_some(Self::Prefix);
        }
        let ends_in_star = levels.last().is_some_and(|last| matches!(*last, "*" | ".*"));
        Some(match translate(levels.iter().copied()) {
            Some(_) if ends_in_star && levels.len() == 1 => Self::Wildcards(ChannelPattern::new("#").ok()?),
            Some(pattern) if ends_in_star => Self::FinalStar(pattern),
            Some(pattern) => Self::Wildcards(pattern),
            None => Self::NotLevel,
        })
    }
}

/// Returns our wildcard for a level that is a wildcard in MQTT, a shell, NATS, AMQP or a regular expression.
fn wildcard(level: &str) -> Option<&'static str> {
    match level {
        "+" | "*" | ".*" => Some("+"),
        "#" | "**" | ">" => Some("#"),
        _ => None,
    }
}

/// Joins levels to a pattern with our wildcards. Returns `None` if the result is invalid.
fn translate<'a>(levels: impl IntoIterator<Item = &'a str>) -> Option<ChannelPattern> {
    let level = |level: &'a str| wildcard(level).unwrap_or(level);
    ChannelPattern::new(&levels.into_iter().map(level).collect::<Vec<_>>().join("/")).ok()
}

/// Returns a pattern that ends in `+` with `#` in its place.
fn any_levels(pattern: &ChannelPattern) -> String {
    format!("{}#", pattern.as_str().strip_suffix('+').unwrap_or_default())
}

/// Returns what a retention rule's pattern means if it has the wildcards of another tool. Logs a warning if the
/// rule may match less than was meant.
pub(super) fn translate_rule(pattern: &ChannelPattern) -> Option<ChannelPattern> {
    let text = pattern.as_str();
    let Some(hint) = PatternHint::of(&Channels::Matching(pattern.clone())) else {
        if ends_in_limit(text) {
            tracing::warn!(
                "all of the rule {text:?} is a channel name or pattern: set a limit by its name, as in --keep \
                 'orders,age=30d', or with max_age in Python"
            );
        }
        return None;
    };
    match hint.mistake {
        Mistake::Wildcards(meant) => return Some(meant),
        Mistake::FinalStar(meant) => {
            let one = meant.as_str();
            let any = any_levels(&meant);
            tracing::warn!(
                "the rule {text:?} archives one level, like {one:?}: write {any:?} for any number of levels"
            );
            return Some(meant);
        }
        _ => tracing::warn!("this rule may archive nothing, because {hint}"),
    }
    None
}

/// Returns whether a rule's pattern seems to end in a limit, as in `orders:30d`.
fn ends_in_limit(text: &str) -> bool {
    let last = text.rsplit([',', ';', ':', '=', ' ']).next().unwrap_or_default();
    let has_unit = last.ends_with(char::is_alphabetic);
    text.contains(',') || (has_unit && (parse_duration(last).is_ok() || parse_size(last).is_ok()))
}

/// Logs hints, each once. A program may subscribe to the same channel many times.
#[derive(Debug, Default)]
pub(crate) struct HintLog(Mutex<BTreeSet<Channels>>);

impl HintLog {
    /// Logs the hint for a selection, if it has one that was not logged before.
    pub(crate) fn check(&self, channels: &Channels) {
        if let Some(hint) = PatternHint::of(channels)
            && self.is_new(channels)
        {
            tracing::warn!(target: PatternHint::LOG_TARGET, "{hint}");
        }
    }

    fn is_new(&self, channels: &Channels) -> bool {
        let mut warned = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if warned.len() < WARNED_MAX { warned.insert(channels.clone()) } else { !warned.contains(channels) }
    }
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::ChannelName;

    use super::*;

    fn name(text: &str) -> Channels {
        Channels::One(ChannelName::new(text).unwrap())
    }

    fn pattern(text: &str) -> Channels {
        Channels::Matching(text.parse().unwrap())
    }

    #[test]
    fn syntax_of_other_tools_gets_the_right_spelling() {
        let check = |channels: Channels, advice: &str| {
            let hint = PatternHint::of(&channels).unwrap_or_else(|| panic!("{channels:?}")).to_string();
            assert!(hint.ends_with(advice), "{hint}");
        };
        for selection in [name, pattern] {
            check(selection("*"), r##"write the pattern "#""##);
            check(selection("s/*/t"), r#"write the pattern "s/+/t""#);
            check(selection("s/>"), r##"write the pattern "s/#""##);
            check(selection("s/**"), r##"write the pattern "s/#""##);
            for text in ["s/*", "s/.*"] {
                check(selection(text), r##""s/+" for one level, or "s/#" for any number of levels"##);
            }
            check(selection("sensors.>"), r##"rename them with slashes and write "sensors/#""##);
            check(selection("s.*.t"), r#"and write "s/+/t""#);
            check(selection("s/temp*"), r#""sensors/+/temperature""#);
            check(selection("s/**/t"), r#""sensors/+/temperature""#);
            check(selection("a,b"), "give each channel separately");
            check(selection("'a/+/b'"), "remove them");
        }
        check(name("s/#"), r##"write the pattern "s/#""##);
        check(name("s.#"), r##"and write "s/#""##);
        for text in ["s/room?", "s/[ab]", "a|b", "^s", "s/%"] {
            check(pattern(text), r#""sensors/+/temperature""#);
        }
        check(pattern("s/"), r##"write "s/#" for the channels below it"##);
    }

    #[test]
    fn ordinary_names_and_patterns_get_no_hint() {
        for text in [
            "orders",
            "a.b",
            "c++",
            "c#",
            "#general",
            "cpu/%",
            "geo/48.1,11.5",
            "cpu,host=a",
            "a->b",
            "$dead/g",
            "s/",
            "/",
            "it's",
        ] {
            assert_eq!(PatternHint::of(&name(text)), None, "{text}");
        }
        for text in ["#", "+", "a.b/+/c", "$dead/#", "orders", "/"] {
            assert_eq!(PatternHint::of(&pattern(text)), None, "{text}");
        }
    }

    #[test]
    fn rule_accepts_the_channels_that_every_reading_includes() {
        let rules = [
            ("*", "#"),
            ("s/>", "s/#"),
            ("s/*/t", "s/+/t"),
            ("s/*", "s/+"),
            ("s.>", ""),
            ("a*", ""),
            ("s/#", ""),
        ];
        for (written, used) in rules {
            assert_eq!(translate_rule(&written.parse().unwrap()), used.parse().ok(), "{written}");
        }
    }

    #[test]
    fn limit_after_any_separator_is_recognized() {
        for text in ["orders:30d", "orders=30d", "orders 2GB", "orders;age=30d", "orders,10m", "30d"] {
            assert!(ends_in_limit(text), "{text}");
        }
        for text in ["orders", "host:8080", "candles/1h", "room 12"] {
            assert!(!ends_in_limit(text), "{text}");
        }
    }

    #[test]
    fn log_remembers_a_bounded_number_of_texts() {
        let log = HintLog::default();
        assert!((0..=WARNED_MAX).all(|number| log.is_new(&name(&format!("{number}/*")))));
        assert!(!log.is_new(&name("0/*")));
        assert!(log.is_new(&name(&format!("{WARNED_MAX}/*"))));
    }
}
