//! Replaces `issue` in a build that cannot issue certificates, such as that of a page.

use bytes::Bytes;

use super::inviter::{IssueError, Template};
use crate::Identity;

pub(super) const fn sign(_: &Template<'_>, _: Option<&[u8]>, _: &Identity) -> Result<Bytes, IssueError> {
    Err(IssueError::Unsupported)
}
