//! The `Task` that is passed to a worker, and its `TaskId`.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use peerchannel::NodeId;

/// The id of a task: 16 random bytes chosen by its submitter, displayed as 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId([u8; Self::LENGTH]);

impl TaskId {
    pub(crate) const LENGTH: usize = 16;

    pub(crate) const fn new(bytes: [u8; Self::LENGTH]) -> Self {
        Self(bytes)
    }

    pub(crate) fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns the bytes of the id.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    pub(crate) fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TaskId({self})")
    }
}

/// A task that this member has claimed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Task {
    /// The id of the task.
    pub id: TaskId,
    /// The number of this attempt to run the task, starting at 1. It is incremented whenever a worker takes
    /// the task over.
    ///
    /// `(id, attempt)` can therefore serve as a fencing token: a store that the task writes to can reject
    /// writes from an older attempt. However, workers on different sides of a partition may use the same
    /// attempt number.
    pub attempt: u32,
    /// The member that submitted the task.
    pub from: NodeId,
    /// The payload that was submitted.
    pub payload: Bytes,
}

impl Task {
    /// Returns the payload as text. Invalid UTF-8 is replaced with `U+FFFD`.
    #[must_use]
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.payload)
    }
}
