//! The `topic` lines of a bridge, which select topics and map them between the two brokers.

use mqtt_proto::{QoS, TopicFilter, TopicName};

use crate::files::split_word;
use crate::topic;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From the other broker to this one.
    In,
    Out,
}

#[derive(Debug, Clone)]
pub(crate) struct Rule {
    /// `None` for both.
    direction: Option<Direction>,
    pub(crate) qos: QoS,
    local: Side,
    remote: Side,
}

#[derive(Debug, Clone)]
struct Side {
    prefix: String,
    /// The prefix and the pattern.
    filter: TopicFilter,
}

impl Rule {
    /// Parses `PATTERN [[[out|in|both] QOS] LOCAL_PREFIX REMOTE_PREFIX]`, where `""` is empty.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let quoted = text.strip_prefix('"').and_then(|rest| rest.split_once('"'));
        let (pattern, rest) = quoted.unwrap_or_else(|| split_word(text));
        let mut words = rest.split_whitespace().take_while(|word| !word.starts_with('#'));
        let direction = match words.next().map(str::to_ascii_lowercase).as_deref() {
            None | Some("out") => Some(Direction::Out),
            Some("in") => Some(Direction::In),
            Some("both") => None,
            Some(_) => return Err("expected out, in or both after the pattern"),
        };
        let qos = words.next().map_or(Some(QoS::Level0), |word| QoS::from_u8(word.parse().ok()?).ok());
        let qos = qos.ok_or("expected the QoS 0, 1 or 2 after the direction")?;
        let mut side = || {
            let prefix = words.next().filter(|word| *word != "\"\"").unwrap_or_default();
            let filter = format!("{prefix}{pattern}");
            let is_valid = topic::is_well_formed(&filter) && topic::is_within_limits(&filter);
            match TopicFilter::try_from(filter.as_str()) {
                _ if prefix.contains(['+', '#']) => Err("a prefix cannot contain + or #"),
                Ok(filter) if is_valid => Ok(Side { prefix: prefix.to_owned(), filter }),
                _ => Err("each prefix must form a topic filter with the pattern, as site/ does with #"),
            }
        };
        Ok(Self { direction, qos, local: side()?, remote: side()? })
    }

    pub(crate) fn applies(&self, direction: Direction) -> bool {
        self.direction.is_none_or(|own| own == direction)
    }

    /// Returns the filter at the broker from which messages in a direction come.
    pub(crate) const fn source(&self, direction: Direction) -> &TopicFilter {
        &self.sides(direction).0.filter
    }

    const fn sides(&self, direction: Direction) -> (&Side, &Side) {
        match direction {
            Direction::In => (&self.remote, &self.local),
            Direction::Out => (&self.local, &self.remote),
        }
    }
}

/// Returns the topic of a message at the broker that it goes to, or `None` if the result would be invalid. As in
/// Mosquitto, the first matching rule with a prefix applies.
pub(crate) fn map(rules: &[Rule], direction: Direction, topic: &TopicName) -> Option<TopicName> {
    let sides = rules.iter().filter(|rule| rule.applies(direction)).map(|rule| rule.sides(direction));
    let mut mappings = sides.filter(|(from, to)| !from.prefix.is_empty() || !to.prefix.is_empty());
    let Some((from, to)) = mappings.find(|(from, _)| topic::covers(topic::unshared(&from.filter), topic))
    else {
        return Some(topic.clone());
    };
    let mapped = format!("{}{}", to.prefix, topic.strip_prefix(&from.prefix).unwrap_or(topic));
    TopicName::try_from(mapped.as_str()).ok().filter(|mapped| !mapped.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_mapped_as_in_the_manual_of_mosquitto() {
        for (rule, local, remote) in [
            ("# both 2 L/ R/", "L/a/b", "R/a/b"),
            ("a both 0 L/ \"\"", "L/a", "a"),
            ("+/b both 1 \"\" R/ # a comment", "a/b", "R/a/b"),
            ("\"\" both 0 local remote", "local", "remote"),
            ("\"living room/#\" BOTH", "living room/lamp", "living room/lamp"),
        ] {
            let rules = [Rule::parse(rule).unwrap()];
            let map = |direction, topic: &str| map(&rules, direction, &topic.try_into().unwrap()).unwrap();
            assert_eq!(
                (&*map(Direction::Out, local), &*map(Direction::In, remote)),
                (remote, local),
                "{rule}"
            );
        }
    }

    #[test]
    fn invalid_rules_are_refused() {
        for rule in ["", "\"\" both 0 a \"\"", "# both 0 a b", "a sideways", "a in 3", "a in 0 +/ b/"] {
            assert!(Rule::parse(rule).is_err(), "{rule}");
        }
    }
}
