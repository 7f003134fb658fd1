//! The reasons for declining an offer.
//!
//! Only a code is sent: the text of a local error may contain paths, and text from a peer cannot be trusted.

use std::io;

use prost::Enumeration;
use thiserror::Error;

/// The reason for declining an offer. An unknown code from a peer decodes as `Unstorable`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error, Enumeration)]
#[repr(i32)]
pub(crate) enum Refusal {
    #[error("it cannot be stored there")]
    Unstorable = 0,
    #[error("it exceeds that member's size limit, which also limits the entries of a folder")]
    TooLarge = 1,
    #[error("that member accepts only files")]
    OnlyFiles = 2,
    #[error("that member's disk is full")]
    DiskFull = 3,
    #[error("that member knows a newer version of this name; if there is none, compare the senders' clocks")]
    Superseded = 4,
    #[error("it is dated more than a day ahead of the receiver's clock")]
    Postdated = 5,
    #[error("it would replace a local folder at the receiver: move that folder away, or use another name")]
    LocalFolder = 6,
    #[error(
        "its name had to be changed or is an alias, and would replace another file at the receiver: rename it"
    )]
    OtherName = 7,
}

impl Refusal {
    pub(crate) fn of(error: &io::Error) -> Self {
        if let Some(refusal) = error.get_ref().and_then(|inner| inner.downcast_ref()) {
            return *refusal;
        }
        match error.kind() {
            io::ErrorKind::FileTooLarge => Self::TooLarge,
            io::ErrorKind::IsADirectory => Self::OnlyFiles,
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull,
            _ => Self::Unstorable,
        }
    }

    /// Returns whether the offer may not replace what has its name, so that resuming it would be useless.
    pub(crate) const fn is_conflict(self) -> bool {
        matches!(self, Self::Superseded | Self::LocalFolder | Self::OtherName)
    }

    pub(crate) fn from_code(code: i32) -> Self {
        Self::try_from(code).unwrap_or_default()
    }
}

impl From<Refusal> for io::Error {
    fn from(refusal: Refusal) -> Self {
        Self::other(refusal)
    }
}
