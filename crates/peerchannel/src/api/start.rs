//! [`Start`], the point at which a subscription begins.

use std::time::{Duration, SystemTime};

use peerchannel_mesh::History;
use peerchannel_wire::Cursor;

use super::read_state::Mode;

/// Extra history that is requested for a start time, and then skipped. The driver takes an age, and measures
/// it a moment after the handle has.
const SINCE_MARGIN: Duration = Duration::from_secs(1);

/// The point at which a subscription begins. Give it to [`Subscription::start`](crate::Subscription::start).
///
/// A program that saves its [cursor](crate::Subscription::cursor) names both where its first run begins, and where
/// later ones continue:
///
/// ```
/// use peerchannel::channel::Start;
///
/// let saved: Option<peerchannel::Cursor> = None; // read from the program's database
/// let start = Start::last(50).or_resume(saved);
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use = "it takes effect in `Subscription::start`"]
pub struct Start {
    origin: Origin,
    cursor: Option<Cursor>,
    echo: bool,
    is_frugal: bool,
}

/// Where a subscription without a cursor begins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum Origin {
    #[default]
    Live,
    History(History),
    Time(SystemTime),
}

impl Start {
    /// Begins with the messages that arrive from now on. Such a subscription does not wait for history, and has no
    /// cursor; [`last(0)`](Self::last) has one. This is the default.
    pub const fn live() -> Self {
        Self::at(Origin::Live)
    }

    /// Begins with the oldest message that the mesh still has.
    pub const fn all() -> Self {
        Self::last(u32::MAX)
    }

    /// Begins with the most recent `count` messages.
    pub const fn last(count: u32) -> Self {
        Self::at(Origin::History(History::Last(count)))
    }

    /// Begins with the messages that are no older than `age`.
    pub const fn age(age: Duration) -> Self {
        Self::at(Origin::History(History::Since(age)))
    }

    /// Begins with the messages that were published at or after `time`, by their publishers' clocks.
    ///
    /// Publish times are whole milliseconds, and up to 2 ms early.
    pub const fn time(time: SystemTime) -> Self {
        Self::at(Origin::Time(time))
    }

    /// Begins with the latest value of each [key](crate::channel::Publish::key), and never yields a superseded value
    /// afterwards.
    pub const fn latest() -> Self {
        Self::at(Origin::History(History::Latest))
    }

    /// Continues after `cursor` instead, if there is one. Default: no cursor.
    ///
    /// With [`latest`](Self::latest), the subscription leaves out superseded values, and yields the latest value of
    /// each changed key even if its message has expired.
    pub fn or_resume(mut self, cursor: impl Into<Option<Cursor>>) -> Self {
        self.cursor = cursor.into();
        self
    }

    /// Also yields this node's own messages. Other subscriptions are not affected, and the history does not come from
    /// members of release 0.1.0. Default: as the node's [echo](crate::Join::echo).
    pub const fn echo(mut self) -> Self {
        self.echo = true;
        self
    }

    /// Reads [latest values](Self::latest) from a neighbor only if it has newer messages than the archives and the other
    /// neighbors. Default: two neighbors send all their values, as each archive does.
    ///
    /// A value that only such a neighbor still has is missed without a report, so use this only if your program can
    /// tell that something is missing.
    pub const fn frugal(mut self) -> Self {
        self.is_frugal = true;
        self
    }

    const fn at(origin: Origin) -> Self {
        Self { origin, cursor: None, echo: false, is_frugal: false }
    }

    /// Returns the history to request at the time `now`, or `None` if a live subscription needs no change.
    pub(super) fn into_request(self, now: SystemTime) -> Option<(History, Mode)> {
        let mut mode =
            Mode { echo: self.echo, since: None, resumes_latest: false, is_frugal: self.is_frugal };
        let history = match (self.cursor, self.origin) {
            (Some(cursor), origin) => {
                mode.resumes_latest = origin == Origin::History(History::Latest);
                History::From(cursor)
            }
            (None, Origin::Live) if self.echo => History::Last(0),
            (None, Origin::Live) => return None,
            (None, Origin::History(history)) => history,
            (None, Origin::Time(time)) => {
                mode.since = Some(time);
                History::Since(now.duration_since(time).unwrap_or_default().saturating_add(SINCE_MARGIN))
            }
        };
        Some((history, mode))
    }
}

impl From<History> for Start {
    fn from(history: History) -> Self {
        Self::at(Origin::History(history))
    }
}
