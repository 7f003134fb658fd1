//! The handle that accepts byte streams from other members.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::Stream;
use tokio::sync::mpsc;

use crate::driver::DriverHandle;
use crate::net::MemberStream;

/// A listener that yields the byte streams that other members open to this node. Like every handle, it keeps
/// the mesh joined.
#[must_use = "streams are refused once it is dropped"]
pub struct Streams {
    opened: mpsc::Receiver<MemberStream>,
    // Keeps the mesh joined.
    _driver: DriverHandle,
}

impl Streams {
    pub(crate) const fn new(opened: mpsc::Receiver<MemberStream>, driver: DriverHandle) -> Self {
        Self { opened, _driver: driver }
    }

    /// Waits for the next stream; `None` once this node has left the mesh, or a later listener has replaced
    /// this one. Cancel safe.
    pub async fn next(&mut self) -> Option<MemberStream> {
        self.opened.recv().await
    }
}

impl Stream for Streams {
    type Item = MemberStream;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<MemberStream>> {
        self.opened.poll_recv(context)
    }
}

impl fmt::Debug for Streams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Streams").finish_non_exhaustive()
    }
}
