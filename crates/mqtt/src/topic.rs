//! MQTT's topics and filters, and their mapping to the channels and patterns of the mesh.
//!
//! A topic is its own channel if it is a valid channel name. Any other topic is *escaped*: its channel keeps as
//! many leading levels as fit, and ends in a hash of the topic. Topics that begin with `$` are always escaped,
//! so that clients cannot reach the mesh's own `$` channels.

use std::borrow::Cow;

use data_encoding::HEXLOWER;
use mqtt_proto::TopicFilter;
use peerchannel::channel::ChannelName;

/// Maximum length of a topic or filter in bytes. An escaped topic must fit into a message's headers.
pub(crate) const TOPIC_MAX: usize = 2048;

/// Maximum number of levels in a filter, as in Mosquitto. It bounds the recursion of the router.
const LEVELS_MAX: usize = 200;

/// The channel that carries topics for which a listener has no channels left.
pub(crate) const OVERFLOW_CHANNEL: &str = "~";

/// Maximum length of the levels that an escaped topic keeps, which leaves room for its hash.
const PREFIX_MAX: usize = 100;

/// Length of the hash in an escaped topic.
const HASH_BYTES: usize = 12;

/// Returns the channel of a topic.
pub(crate) fn channel_of(topic: &str) -> Cow<'_, str> {
    if !topic.starts_with('$') && !is_reserved(topic) && ChannelName::new(topic).is_ok() {
        return topic.into();
    }
    format!("{}~{}", prefix_of(topic), short_hash(topic)).into()
}

/// Returns whether a topic is the overflow channel, or looks like the channel of an escaped topic.
pub(crate) fn is_reserved(topic: &str) -> bool {
    let hash = topic.rsplit('/').next().and_then(|level| level.strip_prefix('~'));
    topic == OVERFLOW_CHANNEL || hash.is_some_and(|hash| hash.len() == 2 * HASH_BYTES)
}

/// Returns a pattern that matches the channels of all topics that `filter` matches, and possibly others.
pub(crate) fn pattern_of(filter: &str) -> Cow<'_, str> {
    let Some(wildcard) = filter.find(['+', '#']) else { return channel_of(filter) };
    // `a/b/#` also matches `a/b`, whose channel has lost the last level if it is escaped.
    let parent = filter[..wildcard].strip_suffix('/').filter(|parent| channel_of(parent) != *parent);
    format!("{}#", prefix_of(parent.unwrap_or(&filter[..wildcard]))).into()
}

/// Returns the leading levels that can begin a channel name, each with its slash.
fn prefix_of(topic: &str) -> String {
    if topic.starts_with(char::is_whitespace) {
        return String::new();
    }
    let mut prefix = String::new();
    for level in topic.split_inclusive('/').take_while(|level| level.ends_with('/')) {
        if prefix.len() + level.len() > PREFIX_MAX || ChannelName::new(&format!("_{level}")).is_err() {
            break;
        }
        prefix.push_str(level);
    }
    if prefix.starts_with('$') {
        prefix.replace_range(..1, "_");
    }
    prefix
}

/// Returns 96 bits of a text's hash in hexadecimal.
pub(crate) fn short_hash(text: &str) -> String {
    HEXLOWER.encode(&blake3::hash(text.as_bytes()).as_bytes()[..HASH_BYTES])
}

/// Returns whether each wildcard of a filter is a whole level, and `#` is the last one (MQTT 5 section 4.7.1).
pub(crate) fn is_well_formed(filter: &str) -> bool {
    let is_literal = |level: &str| !level.contains(['+', '#', '\0']);
    let mut levels = filter.rsplit('/');
    let last = levels.next().unwrap_or_default();
    !filter.is_empty()
        && (matches!(last, "+" | "#") || is_literal(last))
        && levels.all(|level| level == "+" || is_literal(level))
}

/// Returns whether a listener accepts a filter of this size.
pub(crate) fn is_within_limits(filter: &str) -> bool {
    filter.len() <= TOPIC_MAX && filter.split('/').count() <= LEVELS_MAX
}

/// Returns a filter without its prefix `$share/NAME/`.
pub(crate) fn unshared(filter: &TopicFilter) -> &str {
    filter.shared_filter().unwrap_or(filter)
}

/// Returns whether `filter` matches every topic that `other` matches. `other` may be a topic.
pub(crate) fn covers(filter: &str, other: &str) -> bool {
    if excludes(filter, other) {
        return false;
    }
    let mut others = other.split('/');
    for level in filter.split('/') {
        match (level, others.next()) {
            ("#", _) => return true,
            (_, None | Some("#")) => return false,
            (level, Some(other)) if level != "+" && level != other => return false,
            _ => {}
        }
    }
    others.next().is_none()
}

/// Returns whether some topic matches both filters.
pub(crate) fn overlaps(first: &str, second: &str) -> bool {
    if excludes(first, second) || excludes(second, first) {
        return false;
    }
    let (mut first, mut second) = (first.split('/'), second.split('/'));
    loop {
        match (first.next(), second.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(a), Some(b)) if a == b || a == "+" || b == "+" => {}
            _ => return false,
        }
    }
}

/// A leading wildcard does not match `$` (MQTT 5 section 4.7.2).
fn excludes(filter: &str, other: &str) -> bool {
    filter.starts_with(['+', '#']) && other.starts_with('$')
}

#[cfg(test)]
mod tests {
    use peerchannel::channel::{ChannelPattern, Channels};

    use super::*;

    #[test]
    fn topic_cannot_name_the_channel_of_another() {
        for channel in [channel_of("$secret/a"), channel_of("$secret")] {
            assert_ne!(channel_of(&channel), channel);
        }
    }

    #[test]
    fn valid_channel_names_are_their_own_channels() {
        for topic in ["a", "/a", "a//b", "a/", "living room/lamp", "k\u{fc}che", &"x".repeat(127)] {
            assert_eq!(channel_of(topic), topic);
        }
    }

    #[test]
    fn escaped_topics_have_distinct_valid_channels_without_a_leading_dollar() {
        let (long, longer) = (format!("a/b/{}", "x".repeat(200)), format!("a/b/{}", "x".repeat(201)));
        let topics = [&long, &longer, " a/b", "a/b ", "a/\t/b", "$groups/x", "$", "~", &"/".repeat(300)];
        let mut channels: Vec<_> = topics.iter().map(|topic| channel_of(topic)).collect();
        for (topic, channel) in topics.iter().zip(&channels) {
            assert!(ChannelName::new(channel).is_ok() && !channel.starts_with('$'), "{channel}");
            assert_ne!(channel, topic);
        }
        assert!(channels[0].starts_with("a/b/~"));
        channels.dedup();
        assert_eq!(channels.len(), topics.len());
    }

    #[test]
    fn pattern_of_a_filter_covers_the_channels_of_its_topics() {
        let long = "x".repeat(150);
        let levels = ["a", "", "$a", " a", "a ", "\t", &long];
        let pairs = || levels.iter().flat_map(|a| levels.iter().map(move |b| format!("{a}/{b}")));
        let topics: Vec<_> = levels.iter().map(ToString::to_string).chain(pairs()).collect();
        let with = |suffix: &'static str| topics.iter().map(move |topic| format!("{topic}{suffix}"));
        let filters = with("").chain(with("/#")).chain(with("/+")).chain(["#".into(), "+/a".into()]);
        for filter in filters.filter(|filter| !filter.is_empty()) {
            let pattern = Channels::Matching(ChannelPattern::new(&pattern_of(&filter)).unwrap());
            for topic in topics.iter().filter(|topic| !topic.is_empty() && covers(&filter, topic)) {
                let channel = ChannelName::new(&channel_of(topic)).unwrap();
                assert!(pattern.contains(&channel), "{filter:?} {topic:?}");
            }
        }
    }

    #[test]
    fn filters_cover_and_overlap() {
        for (filter, other, is_covered, is_overlap) in [
            ("a/#", "a", true, true),
            ("a/+", "a", false, false),
            ("a/+", "a/", true, true),
            ("a/+", "a/#", false, true),
            ("+/b", "a/+", false, true),
            ("#", "$SYS/x", false, false),
            ("$SYS/#", "#", false, false),
            ("a/b", "a/b/c", false, false),
        ] {
            assert_eq!((covers(filter, other), overlaps(filter, other)), (is_covered, is_overlap), "{other}");
        }
    }

    #[test]
    fn wildcards_must_be_whole_levels() {
        assert!(["#", "+", "a/+/#", "/"].into_iter().all(is_well_formed));
        assert!(!["", "a+", "+a", "a/#/b", "a#", "a\0"].into_iter().any(is_well_formed));
    }
}
