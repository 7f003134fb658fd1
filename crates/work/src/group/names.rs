//! The identity of a consumer group, and the names of the channels that it uses for itself.

use peerchannel::channel::{ChannelName, ChannelPattern, Channels};
use peerchannel::security::{Right, Rights};
use peerchannel::{Mesh, Message, Subscription};

use super::checkpoint::Checkpoint;
use super::{GroupError, Selection};
use crate::task::TaskId;

/// The pattern that matches the progress channel of every group.
pub(super) const ALL_PROGRESS: &str = "$groups/+";

/// The pattern that matches all channels of every group.
pub(super) const ALL_VALUES: &str = "$groups/#";

/// Maximum length of a group's name in bytes, so that its dead-letter channel has a valid name.
const NAME_MAX: usize = 64;

#[derive(Debug, Clone)]
pub(super) struct Names {
    group: String,
    channels: Channels,
    /// The channel's name or the pattern's text.
    selection: String,
    is_pattern: bool,
    id: TaskId,
}

impl Names {
    pub(super) fn new(group: &str, selection: &Selection) -> Result<Self, GroupError> {
        let is_forbidden = |c: char| c.is_control() || matches!(c, '/' | '+' | '#');
        let group = ChannelName::new(group).map_err(|_| GroupError::GroupName)?.normalized();
        if group.as_str().len() > NAME_MAX || group.as_str().contains(is_forbidden) {
            return Err(GroupError::GroupName);
        }
        let (text, is_pattern) = match selection {
            Selection::Channel(name) => (ChannelName::new(name)?, false),
            // A pattern without wildcards is the same group as the channel of that name.
            Selection::Pattern(text) => {
                let pattern = ChannelPattern::new(text)?;
                (pattern.as_name().clone(), pattern.has_wildcards())
            }
        };
        let text = text.normalized();
        let channels = if is_pattern {
            Channels::Matching(ChannelPattern::new(text.as_str())?)
        } else {
            Channels::named(text.clone())
        };
        let material =
            [group.as_str().as_bytes(), &[0, u8::from(is_pattern)], text.as_str().as_bytes()].concat();
        let hash = blake3::derive_key("peerchannel/1 consumer group", &material);
        let id = TaskId::new(std::array::from_fn(|index| hash[index]));
        Ok(Self {
            group: group.as_str().to_owned(),
            channels,
            selection: text.as_str().to_owned(),
            is_pattern,
            id,
        })
    }

    /// Returns the names of the group that wrote a checkpoint.
    pub(super) fn of(checkpoint: &Checkpoint) -> Result<Self, GroupError> {
        let text = checkpoint.selection.clone();
        let selection =
            if checkpoint.is_pattern { Selection::Pattern(text) } else { Selection::Channel(text) };
        Self::new(&checkpoint.group, &selection)
    }

    /// Fails if the group would read a channel to which it publishes.
    pub(super) fn check_feedback(&self, dead_letters: &ChannelName) -> Result<(), GroupError> {
        let own =
            [ChannelName::new(&self.progress())?, ChannelName::new(&self.workers())?, dead_letters.clone()];
        match own.iter().find(|channel| self.channels.contains(channel)) {
            Some(channel) => Err(GroupError::Feedback(channel.as_str().to_owned())),
            None => Ok(()),
        }
    }

    /// Fails if a dead letter could be the plaintext of a sealed message.
    pub(super) fn check_sealing(&self, mesh: &Mesh, dead_letters: &ChannelName) -> Result<(), GroupError> {
        let overlaps =
            |sealed: &ChannelPattern| self.channels.may_overlap(&Channels::Matching(sealed.clone()));
        // Channels that begin with `$`, or whose last level begins with `~`, are sealed without a pattern.
        let example =
            if self.is_pattern { self.selection.replace(['+', '#'], "~") } else { self.selection.clone() };
        let reads_sealed = mesh.channel(example).is_sealed() || mesh.sealed_channels().iter().any(overlaps);
        if reads_sealed && !mesh.channel(dead_letters.as_str()).is_sealed() {
            return Err(GroupError::UnsealedDeadLetters(dead_letters.as_str().to_owned()));
        }
        Ok(())
    }

    /// Returns whether a message's publisher could work for the group at that time, so that its notices and
    /// checkpoints count.
    pub(super) fn is_from_worker(&self, mesh: &Mesh, message: &Message) -> bool {
        mesh.rights_at_publish(message).is_some_and(|rights| self.check_worker(&rights).is_ok())
    }

    /// Checks that a member may work for the group: read all of its channels, and take part in its coordination.
    pub(super) fn check_worker(&self, rights: &Rights) -> Result<(), GroupError> {
        match &self.channels {
            Channels::Matching(pattern) => rights.check(Right::Read(pattern.clone()))?,
            channels => rights.check_read(channels)?,
        }
        rights.check_exchange(&ChannelName::new(&self.progress())?)?;
        Ok(rights.check_exchange(&ChannelName::new(&self.workers())?)?)
    }

    /// Subscribes to the messages that the group consumes.
    pub(super) fn subscribe(&self, mesh: &Mesh) -> Subscription {
        if self.is_pattern {
            mesh.subscribe_matching(&self.selection).expect("the pattern was validated")
        } else {
            mesh.channel(&self.selection).subscribe()
        }
    }

    /// Returns the channel whose latest values are the group's checkpoints.
    pub(super) fn progress(&self) -> String {
        format!("$groups/{}", self.id)
    }

    /// Returns the channel whose latest values are the changes since those checkpoints.
    pub(super) fn changes(&self) -> String {
        format!("$groups/{}/changes", self.id)
    }

    /// Returns the channel whose latest values are the operators' decisions.
    pub(super) fn control(&self) -> String {
        format!("$groups/{}/control", self.id)
    }

    /// Returns the pattern that matches the group's own channels.
    pub(super) fn own_channels(&self) -> String {
        format!("$groups/{}/#", self.id)
    }

    /// Returns the channel of the election's notices, and of the streams between workers and the dispatcher.
    pub(super) fn workers(&self) -> String {
        format!("$groups/{}/workers", self.id)
    }

    pub(super) fn default_dead_letters(&self) -> String {
        format!("$dead/{}", self.group)
    }

    pub(super) fn group(&self) -> &str {
        &self.group
    }

    pub(super) const fn channels(&self) -> &Channels {
        &self.channels
    }

    pub(super) fn selection(&self) -> &str {
        &self.selection
    }

    pub(super) const fn is_pattern(&self) -> bool {
        self.is_pattern
    }

    /// Returns the group's id, which is also the id of the standing task that elects its dispatcher.
    pub(super) const fn id(&self) -> TaskId {
        self.id
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn channel(group: &str, name: &str) -> Result<Names, GroupError> {
        Names::new(group, &Selection::Channel(name.into()))
    }

    fn pattern(text: &str) -> Names {
        Names::new("g", &Selection::Pattern(text.into())).unwrap()
    }

    #[test]
    fn group_is_identified_by_its_name_and_channels() {
        let id = |group, name| channel(group, name).unwrap().id();
        assert_ne!(id("g", "a"), id("h", "a"));
        assert_ne!(id("g", "a"), id("g", "b"));
        assert_ne!(id("g", "a/#"), pattern("a/#").id());
        assert_eq!(id("g", "a/b"), pattern("a/b").id());
        assert_eq!(id("caf\u{e9}", "\u{e9}"), id("cafe\u{301}", "e\u{301}"));
    }

    #[test]
    fn invalid_group_names_are_rejected() {
        for name in ["", "a/b", "#", "a+", "a\n", &"x".repeat(65)] {
            assert_eq!(channel(name, "c").unwrap_err(), GroupError::GroupName, "{name:?}");
        }
    }

    #[test]
    fn group_may_not_read_its_own_channels() {
        let check = |text, dead| pattern(text).check_feedback(&ChannelName::new(dead).unwrap());
        assert_eq!(check("#", "$dead/g"), Ok(()));
        assert_eq!(check("#", "failed"), Err(GroupError::Feedback("failed".into())));
        assert!(matches!(check("$groups/#", "$dead/g"), Err(GroupError::Feedback(_))));
    }
}
