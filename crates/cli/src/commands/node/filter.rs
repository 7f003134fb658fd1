//! The propagation filter of `node --json`. It applies rules, set by JSON commands, that decide whether a
//! message is delivered and forwarded.

use peerchannel::{Filter, FilterView, Verdict};

use super::inbox::{ALL, normalized};

/// Maximum number of rules, since every message is checked against each (a guess).
const RULES_MAX: usize = 256;

/// A filter rule. It gives the verdict (whether to deliver and forward) for those messages in a channel whose
/// payload contains a substring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rule {
    /// The channel to match; `*` matches all.
    pub(super) channel: String,
    /// The substring to match; empty matches every message.
    pub(super) contains: String,
    pub(super) verdict: Verdict,
}

/// The active filter rules, in order of precedence. The first match wins. Rules with a substring come before
/// rules without one, and within each group, rules for a single channel come first. A message that matches no
/// rule is delivered and forwarded.
#[derive(Debug, Clone, Default)]
pub(super) struct Rules(Vec<Rule>);

impl Rules {
    /// Adds or replaces the rule for a channel and substring. Then removes rules at the end of the list that
    /// only repeat the default verdict, which is to deliver and forward.
    pub(super) fn set(&mut self, mut rule: Rule) -> Result<(), String> {
        rule.channel = normalized(&rule.channel);
        self.0.retain(|other| other.channel != rule.channel || other.contains != rule.contains);
        if self.0.len() >= RULES_MAX {
            return Err(format!(
                "{RULES_MAX} rules are set, which is the limit: remove one by setting it to local_and_remote"
            ));
        }
        self.0.push(rule);
        // The sort is stable, so equally specific rules stay in insertion order.
        self.0.sort_by_key(|rule| (rule.contains.is_empty(), rule.channel == ALL));
        while self.0.last().is_some_and(|rule| rule.verdict == Verdict::LocalAndRemote) {
            self.0.pop();
        }
        Ok(())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Filter for Rules {
    fn judge(&mut self, message: &FilterView<'_>) -> Verdict {
        let channel = message.channel.normalized();
        let fits = |rule: &&Rule| {
            (rule.channel == ALL || rule.channel == channel.as_str())
                && contains(message.payload, rule.contains.as_bytes())
        };
        self.0.iter().find(fits).map_or(Verdict::LocalAndRemote, |rule| rule.verdict)
    }
}

fn contains(payload: &[u8], text: &[u8]) -> bool {
    text.is_empty() || payload.windows(text.len()).any(|window| window == text)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use peerchannel::{ChannelName, NodeId, Origination};

    use super::*;

    fn judge(rules: &mut Rules, channel: &str, payload: &'static str) -> Verdict {
        rules.judge(&FilterView {
            channel: &ChannelName::new(channel).unwrap(),
            origin: NodeId::from_bytes([1; 32]),
            key: &Bytes::new(),
            payload: &Bytes::from_static(payload.as_bytes()),
            hops: 1,
            origination: Origination::Remote,
        })
    }

    #[test]
    fn most_specific_filter_rule_decides_the_verdict() {
        let mut rules = Rules::default();
        let mut set = |channel: &str, contains: &str, verdict| {
            rules.set(Rule { channel: channel.into(), contains: contains.into(), verdict }).unwrap();
        };
        set("*", "", Verdict::Local);
        set("c", "", Verdict::Remote);
        set("c", "bad", Verdict::None);
        assert_eq!(judge(&mut rules, "c", "so bad"), Verdict::None);
        assert_eq!(judge(&mut rules, "c", "fine"), Verdict::Remote);
        assert_eq!(judge(&mut rules, "d", "bad"), Verdict::Local);
    }

    #[test]
    fn rule_can_be_replaced_and_removed() {
        let mut rules = Rules::default();
        let rule = |verdict| Rule { channel: "*".into(), contains: String::new(), verdict };
        rules.set(rule(Verdict::None)).unwrap();
        rules.set(rule(Verdict::Local)).unwrap();
        assert_eq!(judge(&mut rules, "c", "x"), Verdict::Local);
        rules.set(rule(Verdict::LocalAndRemote)).unwrap();
        assert!(rules.is_empty());
    }

    #[test]
    fn number_of_filter_rules_is_bounded() {
        let mut rules = Rules::default();
        for number in 0..RULES_MAX {
            let rule =
                Rule { channel: format!("c{number}"), contains: String::new(), verdict: Verdict::None };
            rules.set(rule).unwrap();
        }
        let one_more = Rule { channel: "d".into(), contains: String::new(), verdict: Verdict::None };
        assert!(rules.set(one_more).unwrap_err().contains("256"));
    }
}
