//! The options of the message store, and of the command `archive`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use indicatif::BinaryBytes;
use peerchannel::channel::Channels;
use peerchannel::{ChannelPattern, Limits, PatternError, StoreId};
use serde::{Serialize, Serializer};

use super::duration::{parse_age, parse_size};

/// The value of a `--require-archive` option.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Archived(pub(crate) Channels);

impl FromStr for Archived {
    type Err = PatternError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(|pattern| Self(Channels::Matching(pattern)))
    }
}

impl Serialize for Archived {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(match &self.0 {
            Channels::Matching(pattern) => pattern.as_str(),
            Channels::One(name) => name.as_str(),
            _ => "#",
        })
    }
}

/// The value of a `--forget-archive` option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ArchiveId(pub(crate) StoreId);

impl FromStr for ArchiveId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self).map_err(|_| "expected the 16 hexadecimal digits of an archive's id")
    }
}

impl Serialize for ArchiveId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

/// The value of a `--keep` option: `PATTERN[,bytes=SIZE][,age=TIME]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Keep {
    pub(crate) pattern: ChannelPattern,
    pub(crate) limits: Limits,
    text: String,
}

impl Keep {
    /// Returns one sentence for each of an archive's rules.
    pub(crate) fn describe_all(rules: &[Self]) -> Vec<String> {
        if rules.is_empty() {
            return vec![format!("keeps every channel {}", limits_text(Limits::default()))];
        }
        let describe = |rule: &Self| {
            let channels = match rule.pattern.as_str() {
                "#" => "every channel".to_owned(),
                name if !rule.pattern.has_wildcards() => format!("the channel {name:?}"),
                pattern => format!("the channels that match {pattern:?}"),
            };
            format!("keeps {channels} {}", limits_text(rule.limits))
        };
        let mut lines: Vec<String> = rules.iter().map(describe).collect();
        if !rules.iter().any(|rule| matches!(rule.pattern.as_str(), "#" | "*" | "**" | ">")) {
            lines.push("keeps no other channel".to_owned());
        }
        lines
    }

    /// Returns advice if the rule's pattern looks like a limit, as in `--keep 30d`.
    fn missing_pattern(&self) -> Option<String> {
        let text = self.pattern.as_str();
        let name = limit_name(text)?;
        Some(format!(
            "--keep {text} is a channel of that name; for every channel, write --keep '#,{name}={text}'"
        ))
    }

    /// Returns [`Self::doubt`] as a warning.
    pub(crate) fn warning(&self) -> Option<String> {
        self.doubt().map(|doubt| format!("warning: {doubt}"))
    }

    /// Returns advice if the rule probably keeps less than was meant, as with `m` for months.
    pub(crate) fn doubt(&self) -> Option<String> {
        if let Some(advice) = self.missing_pattern() {
            return Some(advice);
        }
        let age = self.text.split(',').find_map(|limit| limit.trim().strip_prefix("age="))?.trim();
        if age.parse::<u16>().is_ok_and(|number| number < 400) {
            return Some(format!(
                "--keep {:?} deletes messages after {age} seconds; write age={age}d for days, or age={age}s to \
                 confirm",
                self.text
            ));
        }
        let months: u32 =
            age.strip_suffix('m')?.trim().parse().ok().filter(|count| (1..=24).contains(count))?;
        Some(format!(
            "--keep {:?} deletes messages after {}; write age={}d for months, or age={months}min to confirm",
            self.text,
            age_text(self.limits.age_max()?),
            months * 30
        ))
    }

    /// Returns a note if a limit has no name, because the text could also be a channel name with a comma.
    pub(crate) fn note(&self) -> Option<String> {
        let named = with_limit_names(&self.text);
        (named != self.text).then(|| {
            format!("note: --keep {:?} means {named:?}; if the comma is part of the channel name, add bytes=10GiB", self.text)
        })
    }
}

impl FromStr for Keep {
    type Err = String;

    /// Parses a `--keep` value. The `bytes` and `age` limits are split off from the right, because the
    /// channel pattern may contain commas. A limit needs no name if its unit is unambiguous.
    fn from_str(text: &str) -> Result<Self, String> {
        let named = with_limit_names(text);
        let mut rest = named.as_str();
        let mut limits = Limits::default();
        while let Some((before, last)) = rest.rsplit_once(',')
            && let Some((key, value)) = last.split_once('=')
        {
            limits = match key.trim() {
                "bytes" => limits.bytes(parse_size(value)?),
                "age" => limits.age(parse_age(value)?),
                other => return Err(format!("{other:?} is not a limit: use bytes=SIZE or age=TIME")),
            };
            rest = before;
        }
        if rest.starts_with("bytes=") || rest.starts_with("age=") {
            return Err(format!("the pattern comes first, as in '#,{rest}'"));
        }
        let pattern = rest.trim().parse().map_err(|error: PatternError| error.to_string())?;
        Ok(Self { pattern, limits, text: text.to_owned() })
    }
}

fn limits_text(limits: Limits) -> String {
    let size = BinaryBytes(limits.bytes_max());
    match limits.age_max() {
        Some(age) => format!("for {}, up to {size}", age_text(age)),
        None => format!("without an age limit, up to {size}"),
    }
}

/// Writes a time in words, in the largest unit that divides it.
fn age_text(age: Duration) -> String {
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute"), (1000, "second")];
    let millis = age.as_millis();
    let (length, unit) =
        units.into_iter().find(|(length, _)| millis.is_multiple_of(*length)).unwrap_or((1, "millisecond"));
    match millis / length {
        1 => format!("1 {unit}"),
        count => format!("{count} {unit}s"),
    }
}

/// Adds the names to the final limits of a rule that names none, as in `orders,30d`.
fn with_limit_names(text: &str) -> String {
    let mut rest = text;
    let mut limits = String::new();
    while !text.contains('=')
        && let Some((before, last)) = rest.rsplit_once(',')
        && let Some(name) = limit_name(last).filter(|name| !limits.contains(name))
    {
        rest = before;
        limits = format!(",{name}={}{limits}", last.trim());
    }
    format!("{rest}{limits}")
}

/// Returns the name of the limit that a value's unit implies. `10` and `10m` can be either, and imply none.
fn limit_name(value: &str) -> Option<&'static str> {
    match (parse_size(value), parse_age(value)) {
        (Ok(_), Err(_)) => Some("bytes"),
        (Err(_), Ok(_)) if value.trim().parse::<f64>().is_err() => Some("age"),
        _ => None,
    }
}

impl fmt::Display for Keep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Serialize for Keep {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_stated_in_words() {
        let rules = ["sensors/#,age=1m".parse::<Keep>().unwrap(), "orders,bytes=1GiB".parse().unwrap()];
        let expected = [
            "keeps the channels that match \"sensors/#\" for 1 minute, up to 10.00 GiB",
            "keeps the channel \"orders\" without an age limit, up to 1.00 GiB",
            "keeps no other channel",
        ];
        assert_eq!(Keep::describe_all(&rules), expected);
        assert!(rules[0].warning().unwrap().contains("write age=30d"));
        for (text, advice) in [("a,age=30", "write age=30d"), ("30d", "write --keep '#,age=30d'")] {
            assert!(text.parse::<Keep>().unwrap().warning().unwrap().contains(advice), "{text}");
        }
        for plain in ["a,age=1min", "a,age=30m", "a,age=1h30m"] {
            assert_eq!(plain.parse::<Keep>().unwrap().warning(), None, "{plain}");
        }
    }

    #[test]
    fn keep_option_is_parsed_into_a_pattern_and_limits() {
        let check = |text: &str, pattern: &str, limits| {
            let keep: Keep = text.parse().unwrap();
            assert_eq!((keep.pattern.as_str(), keep.limits), (pattern, limits));
        };
        let (none, month) = (Limits::default(), Duration::from_hours(720));
        check("a/#", "a/#", none);
        check("a,b/+,age=30d", "a,b/+", none.age(month));
        check("#, age=720h, bytes=2GiB", "#", none.age(month).bytes(2 << 30));
        check("orders,30d,2GiB", "orders", none.age(month).bytes(2 << 30));
        check("candles,1h,age=30d", "candles,1h", none.age(month));
        check("candles,1h,30d", "candles,1h", none.age(month));
        for ambiguous in ["a,10m", "a,10", "a,1.5", "a,b"] {
            check(ambiguous, ambiguous, none);
        }
        check("a,age=1.5s", "a", none.age(Duration::from_millis(1500)));
    }

    #[test]
    fn error_for_invalid_keep_rule_shows_the_expected_syntax() {
        for (text, advice) in [
            ("a,size=1GB", "use bytes=SIZE or age=TIME"),
            ("a,age=soon", "expected a time"),
            ("a,bytes=much", "expected a size"),
            ("age=30d", "'#,age=30d'"),
            ("a/#/b", "last level"),
        ] {
            assert!(text.parse::<Keep>().unwrap_err().contains(advice), "{text}");
        }
    }
}
