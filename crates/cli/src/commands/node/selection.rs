//! The set of channels whose messages `node --json` reports.
//!
//! The last `subscribe` or `unsubscribe` command that matches a channel decides whether it is selected. All
//! channels are selected until the first of these commands.

use std::collections::BTreeMap;

use peerchannel::{ChannelName, Channels};

/// Maximum number of channels that JSON commands may subscribe to or exclude by name (a guess).
const NAMES_MAX: usize = 1024;

/// Maximum number of patterns, since every message is matched against each (a guess).
const PATTERNS_MAX: usize = 256;

/// The selected channels. Each entry holds whether its channels are selected.
#[derive(Debug)]
pub(super) struct Selection {
    // Keyed by normalized name. A pattern removes the names that it matches, so names take precedence.
    names: BTreeMap<ChannelName, bool>,
    // Oldest first.
    patterns: Vec<(Channels, bool)>,
    // Whether the channels that no entry matches are selected.
    has_rest: bool,
    // Whether no command has changed the selection yet. The first `subscribe` replaces an initial selection.
    is_initial: bool,
}

impl Selection {
    pub(super) const fn new() -> Self {
        Self { names: BTreeMap::new(), patterns: Vec::new(), has_rest: true, is_initial: true }
    }

    pub(super) fn subscribe(&mut self, channels: &Channels) -> Result<(), String> {
        self.has_rest &= !self.is_initial;
        self.set(channels, true)
    }

    pub(super) fn unsubscribe(&mut self, channels: &Channels) -> Result<(), String> {
        let name = match channels {
            Channels::All => None,
            Channels::Matching(pattern) => Some(pattern.as_str()),
            Channels::One(name) => Some(name.as_str()),
        };
        match name {
            Some(name) if !self.has_rest && !self.may_have_any(channels) => {
                Err(format!("not subscribed to {name:?}"))
            }
            _ => self.set(channels, false),
        }
    }

    /// Returns whether the channel with this normalized name is selected.
    pub(super) fn has(&self, channel: &ChannelName) -> bool {
        self.names.get(channel).copied().unwrap_or_else(|| self.has_by_pattern(channel))
    }

    /// Returns whether the channels that no command has named are selected.
    pub(super) const fn has_rest(&self) -> bool {
        self.has_rest
    }

    fn has_by_pattern(&self, channel: &ChannelName) -> bool {
        let last = self.patterns.iter().rfind(|(pattern, _)| pattern.contains(channel));
        last.map_or(self.has_rest, |(_, is_selected)| *is_selected)
    }

    fn may_have_any(&self, channels: &Channels) -> bool {
        if let Channels::One(name) = channels {
            return self.has(&name.normalized());
        }
        self.names.iter().any(|(name, is_selected)| *is_selected && channels.contains(name))
            || self
                .patterns
                .iter()
                .any(|(pattern, is_selected)| *is_selected && channels.may_overlap(pattern))
    }

    fn set(&mut self, channels: &Channels, is_selected: bool) -> Result<(), String> {
        self.is_initial = false;
        match channels {
            Channels::All => *self = Self { has_rest: is_selected, is_initial: false, ..Self::new() },
            Channels::Matching(_) => self.set_pattern(channels, is_selected)?,
            Channels::One(name) => self.set_name(name.normalized(), is_selected)?,
        }
        Ok(())
    }

    fn set_pattern(&mut self, pattern: &Channels, is_selected: bool) -> Result<(), String> {
        let kept = || self.patterns.iter().filter(|(other, _)| !pattern.covers(other));
        let needs_entry = is_selected != self.has_rest
            || kept().any(|(other, was_selected)| *was_selected != is_selected && pattern.may_overlap(other));
        if needs_entry && kept().count() >= PATTERNS_MAX {
            return Err(format!("{PATTERNS_MAX} patterns are in use, which is the limit: use wider ones"));
        }
        self.names.retain(|name, _| !pattern.contains(name));
        self.patterns.retain(|(other, _)| !pattern.covers(other));
        self.patterns.extend(needs_entry.then(|| (pattern.clone(), is_selected)));
        Ok(())
    }

    fn set_name(&mut self, name: ChannelName, is_selected: bool) -> Result<(), String> {
        if self.has_by_pattern(&name) == is_selected {
            self.names.remove(&name);
        } else if self.names.len() < NAMES_MAX || self.names.contains_key(&name) {
            self.names.insert(name, is_selected);
        } else {
            return Err(format!(
                "{NAMES_MAX} channels are subscribed by name, which is the limit: use \"*\""
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn channels(text: &str) -> Channels {
        match text {
            "*" => Channels::All,
            _ if text.contains(['+', '#']) => Channels::Matching(text.parse().unwrap()),
            _ => Channels::One(ChannelName::new(text).unwrap()),
        }
    }

    /// Applies space-separated commands. A leading `-` unsubscribes.
    fn after(commands: &str) -> Result<Selection, String> {
        let mut selection = Selection::new();
        for command in commands.split_whitespace() {
            match command.strip_prefix('-') {
                Some(text) => selection.unsubscribe(&channels(text))?,
                None => selection.subscribe(&channels(command))?,
            }
        }
        Ok(selection)
    }

    #[test]
    fn last_matching_command_decides() {
        let check = |commands: &str, expected: &str| {
            let selection = after(commands).unwrap();
            let has = |name: &&str| selection.has(&ChannelName::new(name).unwrap());
            let selected: Vec<&str> = ["a", "b", "s/a", "s/b"].into_iter().filter(has).collect();
            assert_eq!(selected.join(" "), expected, "{commands}");
        };
        check("", "a b s/a s/b");
        check("a", "a");
        check("a b -a", "b");
        check("-a -a", "b s/a s/b");
        check("-a b", "b s/a s/b");
        check("a * -a", "b s/a s/b");
        check("a s/+ -*", "");
        check("s/+ a", "a s/a s/b");
        check("s/+ -s/a", "s/b");
        check("s/+ -s/a s/#", "s/a s/b");
        check("s/a a -s/#", "a");
        check("s/# -+/a", "s/b");
        check("-s/# s/a", "a b s/a");
    }

    #[test]
    fn unsubscribing_from_unselected_channels_fails() {
        assert!(after("b -a").unwrap_err().contains("\"a\""));
        assert!(after("s/+ -t/+").unwrap_err().contains("\"t/+\""));
        assert!(after("s/+ -s/+ -s/+").unwrap_err().contains("\"s/+\""));
    }

    #[test]
    fn names_and_patterns_are_bounded() {
        for (suffix, limit) in [("", NAMES_MAX), ("/+", PATTERNS_MAX)] {
            let commands: Vec<String> = (0..limit).map(|number| format!("{number}{suffix}")).collect();
            let mut selection = after(&commands.join(" ")).unwrap();
            let one_more = channels(&format!("more{suffix}"));
            selection.subscribe(&channels(&commands[0])).unwrap();
            assert!(selection.subscribe(&one_more).unwrap_err().contains(&limit.to_string()));
            selection.unsubscribe(&channels(&commands[0])).unwrap();
            selection.subscribe(&one_more).unwrap();
        }
    }
}
