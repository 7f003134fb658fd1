//! Both ends of the byte streams in which members reconcile their keyrings, and request the key of a message.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_runtime::time::timeout;
use peerchannel_wire::limits::KEY_FRAME_MAX;
use peerchannel_wire::{ChannelName, Envelope, KeyFrame, NodeId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::Instrument as _;
use zeroize::Zeroizing;

use super::keys::Keys;
use crate::host::Host;
use crate::net::{Builtin, MemberStream, stream};
use crate::replay::{FrameReader, SessionError, write_frames};
use crate::types::StreamError;

/// Timeout for opening a session, and for inactivity within one. It allows for hole punching.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of sessions that are served at once, and of those of one member. Each may buffer a frame.
const SESSIONS_MAX: usize = 64;
const SESSIONS_PER_MEMBER_MAX: usize = 8;

/// Maximum number of entries in one session: more than a keyring holds.
const ENTRIES_MAX: usize = 1 << 18;

const OUT_OF_TURN: SessionError = SessionError::Violation("a frame out of turn");

/// Identifies a message key. A publisher can copy another's envelope, so its key counts only for its own messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Wanted {
    pub(super) publisher: NodeId,
    pub(super) channel: ChannelName,
    /// Encoded.
    pub(super) envelope: Bytes,
}

/// The result of a reconciliation.
#[derive(Debug)]
pub(super) struct Reconciled {
    /// The version of this node's keyring that the other member has.
    pub(super) version: u64,
    /// Why that member has not stored it.
    pub(super) failure: Option<String>,
}

/// Gives a member the entries that it lacks, and takes those that this node lacks.
pub(super) async fn reconcile(host: &Host, keys: &Keys, member: NodeId) -> Result<Reconciled, SessionError> {
    let mut session = Session::open(host, member).await?;
    let salt = rand::random();
    let (version, digests) =
        keys.with(|keyring, _| (keyring.entries().version(), keyring.entries().digests(&salt)));
    session.send(KeyFrame::Summary(salt, digests)).await?;
    let KeyFrame::Listing(buckets, ids) = session.receive().await? else { return Err(OUT_OF_TURN) };
    let (offered, wanted) = keys.with(|keyring, _| keyring.entries().difference(buckets, ids));
    session.send(KeyFrame::Wanted(wanted)).await?;
    session.send_entries(offered).await?;
    session.send(KeyFrame::Done { failure: None }).await?;
    Ok(Reconciled { version, failure: session.receive_entries(keys).await? })
}

/// Asks a member for the key in an envelope, and returns its candidates, or `None` if it may get the key later.
pub(super) async fn request(
    host: &Host,
    member: NodeId,
    Wanted { channel, envelope, .. }: &Wanted,
) -> Result<Option<Vec<Zeroizing<[u8; 32]>>>, SessionError> {
    let mut session = Session::open(host, member).await?;
    session.send(KeyFrame::Request(channel.clone(), envelope.clone())).await?;
    match session.receive().await? {
        KeyFrame::Keys(keys) => Ok(Some(keys.into_iter().map(Zeroizing::new).collect())),
        KeyFrame::Pending => Ok(None),
        _ => Err(OUT_OF_TURN),
    }
}

/// Serves sessions until the node leaves the mesh. A session over a limit is closed, and its member retries.
pub(super) async fn serve(keys: Arc<Keys>, mut streams: mpsc::Receiver<MemberStream>) {
    let mut tasks = JoinSet::new();
    let mut members = HashMap::<_, NodeId>::new();
    while let Some(stream) = streams.recv().await {
        while let Some(ended) = tasks.try_join_next_with_id() {
            members.remove(&ended.map_or_else(|error| error.id(), |(id, ())| id));
        }
        let member = stream.member();
        let keys = keys.clone();
        let open = members.values().filter(|other| **other == member).count();
        let session = async move {
            if let Err(error) = Session::new(stream).answer(&keys).await {
                tracing::debug!(node = %member.short(), %error, "a session about keys ended early");
            }
        };
        if members.len() < SESSIONS_MAX && open < SESSIONS_PER_MEMBER_MAX {
            members.insert(tasks.spawn(session.in_current_span()).id(), member);
        }
    }
}

struct Session(FrameReader<MemberStream>);

impl Session {
    fn new(stream: MemberStream) -> Self {
        Self(FrameReader::with_limit(stream, KEY_FRAME_MAX))
    }

    async fn open(host: &Host, member: NodeId) -> Result<Self, SessionError> {
        let channel = ChannelName::new(Builtin::Keys.channel()).map_err(StreamError::from)?;
        let open = async { stream::open(host.connect(member).await?, &channel).await };
        Ok(Self::new(timeout(TIMEOUT, open).await??))
    }

    async fn answer(mut self, keys: &Arc<Keys>) -> Result<(), SessionError> {
        match self.receive().await? {
            KeyFrame::Summary(salt, digests) => {
                let (buckets, ids) = keys.with(|keyring, _| keyring.entries().listing(&salt, &digests));
                self.send(KeyFrame::Listing(buckets, ids)).await?;
                let KeyFrame::Wanted(ids) = self.receive().await? else { return Err(OUT_OF_TURN) };
                self.receive_entries(keys).await?;
                self.send_entries(keys.with(|keyring, _| keyring.entries().select(ids))).await?;
                let failure = keys.save().await.err().map(|(_, error)| error.to_string());
                self.send(KeyFrame::Done { failure }).await?;
            }
            KeyFrame::Request(channel, envelope) => {
                let asked = self.0.stream().certificate().zip(Envelope::decode(&envelope, &channel));
                let reply = asked.map(|(by, envelope)| {
                    keys.with(|keyring, now| match &keyring.disclose(by, (&channel, &envelope), now)[..] {
                        [] if keyring.awaits_grant(&envelope) => KeyFrame::Pending,
                        found => KeyFrame::Keys(found.iter().map(|key| **key).collect()),
                    })
                });
                self.send(reply.unwrap_or(KeyFrame::Keys(Vec::new()))).await?;
            }
            _ => return Err(OUT_OF_TURN),
        }
        // The other end may drop the stream as soon as it has read the last frame.
        let _ = timeout(TIMEOUT, self.0.stream().finish()).await;
        Ok(())
    }

    async fn send_entries(&mut self, entries: Vec<Bytes>) -> Result<(), SessionError> {
        for entry in entries {
            self.send(KeyFrame::Entry(entry)).await?;
        }
        Ok(())
    }

    /// Adds the other member's entries, and returns why it cannot store its keyring, if so.
    async fn receive_entries(&mut self, keys: &Keys) -> Result<Option<String>, SessionError> {
        for _ in 0..ENTRIES_MAX {
            let entry = match self.receive().await? {
                KeyFrame::Entry(entry) => entry,
                KeyFrame::Done { failure } => return Ok(failure),
                _ => return Err(OUT_OF_TURN),
            };
            // The other member may have a later release, or have evicted other entries.
            if let Err(fault) = keys.with(|keyring, now| keyring.insert(&entry, now)) {
                tracing::debug!(%fault, "an entry of the keyring is ignored");
            }
            // Entries may be ready continuously, and each costs a signature check.
            tokio::task::yield_now().await;
        }
        Err(SessionError::Violation("more entries than a keyring holds"))
    }

    async fn send(&mut self, frame: KeyFrame) -> Result<(), SessionError> {
        write_frames(self.0.stream(), &frame.encode()).await
    }

    async fn receive(&mut self) -> Result<KeyFrame, SessionError> {
        Ok(KeyFrame::decode(self.0.frame(TIMEOUT).await?)?)
    }
}
