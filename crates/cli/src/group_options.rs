//! The options of a worker in a consumer group, which `consume` and `node --json` share.

use std::time::{Duration, SystemTime};

use peerchannel::{Channels, Mesh};
use peerchannel_work::{Consumer, Group, GroupError, Start};

use crate::args::StartAt;

/// The options of a worker. Those that are `None` have the library's default.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct GroupOptions {
    pub(crate) name: String,
    pub(crate) channels: Channels,
    pub(crate) concurrency: Option<usize>,
    pub(crate) attempts: Option<u32>,
    pub(crate) backoff: Option<Duration>,
    pub(crate) dead_letters: Option<String>,
    pub(crate) start: Option<StartAt>,
    /// Takes precedence over `start`.
    pub(crate) since: Option<SystemTime>,
    pub(crate) until_caught_up: bool,
    pub(crate) requires_archive: bool,
}

impl GroupOptions {
    /// Returns the name of the group's channel, or the text of its pattern.
    pub(crate) fn selection(&self) -> &str {
        match &self.channels {
            Channels::One(name) => name.as_str(),
            Channels::Matching(pattern) => pattern.as_str(),
            Channels::All => "#",
        }
    }

    /// Starts the worker.
    pub(crate) fn join(&self, mesh: &Mesh) -> Result<Consumer, GroupError> {
        let mut group =
            select(Group::new(mesh, &self.name), &self.channels).start(start(self.start, self.since));
        if let Some(jobs) = self.concurrency {
            group = group.concurrency(jobs);
        }
        if let Some(attempts) = self.attempts {
            group = group.attempts(attempts);
        }
        if let Some(first) = self.backoff {
            group = group.backoff(first);
        }
        if let Some(channel) = &self.dead_letters {
            group = group.dead_letters(channel);
        }
        if self.until_caught_up {
            group = group.until_caught_up();
        }
        if self.requires_archive {
            group = group.require_archive();
        }
        group.join()
    }

    /// See [`Group::check_archive`].
    pub(crate) async fn check_archive(&self, mesh: &Mesh) -> Result<(), GroupError> {
        select(Group::new(mesh, &self.name), &self.channels).check_archive().await
    }
}

/// Sets a group's channel or pattern.
pub(crate) fn select(group: Group, channels: &Channels) -> Group {
    match channels {
        Channels::One(name) => group.channel(name.as_str()),
        Channels::Matching(pattern) => group.matching(pattern.as_str()),
        // The library has no group for all channels, because they include those of the groups.
        Channels::All => group.matching("#"),
    }
}

pub(crate) fn start(start: Option<StartAt>, since: Option<SystemTime>) -> Start {
    match (since, start) {
        (Some(since), _) => Start::Since(since.elapsed().unwrap_or_default()),
        (None, Some(StartAt::New)) => Start::New,
        (None, Some(StartAt::Oldest) | None) => Start::Oldest,
    }
}
