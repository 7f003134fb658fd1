//! The methods of [`Channel`] for byte streams.

use peerchannel_wire::{ChannelName, NodeId};
use tokio::sync::mpsc;

use super::Channel;
use crate::api::Streams;
use crate::net::{MemberStream, stream};
use crate::types::StreamError;

/// Requests and byte streams.
impl Channel {
    /// Opens a byte stream to one member, for a file, a call or a custom protocol. Returns once the member's
    /// application has accepted it from its [`streams`](Self::streams) of this channel.
    ///
    /// The stream uses the existing connection to the member, or opens one. If the member is behind a NAT,
    /// the two nodes first exchange their addresses through the mesh for hole punching. That takes a second
    /// and a few round trips. At most 32 links and streams share a connection.
    ///
    /// Cancel safe: a stream that was opened meanwhile is closed.
    ///
    /// # Errors
    /// [`StreamError`].
    ///
    /// # Examples
    /// ```
    #[doc = doctest_setup!(ann, bob)]
    /// use tokio::io::{AsyncReadExt, AsyncWriteExt};
    ///
    /// let mut streams = bob.channel("letters").streams();
    /// let reader = tokio::spawn(async move {
    ///     let mut letter = String::new();
    ///     streams.next().await.expect("a stream").read_to_string(&mut letter).await.map(|_| letter)
    /// });
    ///
    /// let mut stream = ann.channel("letters").open_stream(bob.node_id()).await?;
    /// stream.write_all(b"Dear Bob").await?;
    /// stream.finish().await?;
    /// assert_eq!(reader.await??, "Dear Bob");
    /// # Ok(()) }
    /// ```
    pub async fn open_stream(&self, member: NodeId) -> Result<MemberStream, StreamError> {
        let channel = self.name.clone()?;
        self.driver.info().rights().check_exchange(&channel)?;
        stream::open(self.driver.host().connect(member).await?, &channel).await
    }

    /// Accepts the streams that other members open to this node in this channel. Until this method is called,
    /// such streams are refused. If it is called again, only the newest listener receives streams.
    pub fn streams(&self) -> Streams {
        self.warn_of_pattern();
        let opened = match self.name_to_listen() {
            Some(name) => self.driver.listeners().accept_streams(name),
            None => closed_receiver(),
        };
        Streams::new(opened, self.driver.clone())
    }

    /// Returns the channel's name, if it is valid and this member may accept requests and streams in it.
    pub(crate) fn name_to_listen(&self) -> Option<&ChannelName> {
        let name = self.name.as_ref().ok()?;
        let checked = self.driver.info().rights().check_exchange(name);
        checked
            .inspect_err(|missing| tracing::warn!("cannot listen for requests or streams: {missing}"))
            .ok()?;
        Some(name)
    }
}

/// Returns a closed receiver, for a channel whose name is invalid.
fn closed_receiver<T>() -> mpsc::Receiver<T> {
    mpsc::channel(1).1
}
