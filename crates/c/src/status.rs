//! The values of `pc_status` other than `PC_OK`.

use std::ffi::CStr;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Failed = -1,
    Timeout = -2,
    BufferTooSmall = -3,
    StaleHandle = -4,
    NullPointer = -5,
    InvalidUtf8 = -6,
    Internal = -7,
    InvalidLevel = -8,
}

impl Status {
    pub(crate) fn text(code: i64) -> &'static CStr {
        let texts = [
            (Self::Failed, c"the command failed, and its reply says why"),
            (Self::Timeout, c"the timeout has passed"),
            (Self::BufferTooSmall, c"the buffer is too small for the reply"),
            (Self::StaleHandle, c"the node is closed, or the call is released or belongs to another node"),
            (Self::NullPointer, c"a required pointer is null"),
            (Self::InvalidUtf8, c"the command is not valid UTF-8"),
            (Self::Internal, c"the library failed, and has written the cause to stderr"),
            (Self::InvalidLevel, c"the level is not a pc_log_level"),
        ];
        match texts.into_iter().find(|(status, _)| *status as i64 == code) {
            Some((_, text)) => text,
            None if code >= 0 => c"success",
            None => c"unknown status",
        }
    }
}
