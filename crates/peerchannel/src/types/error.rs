//! One error type per operation, and [`enum@Error`], which wraps them for use with `?`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use peerchannel_mesh::{ConfigError, MetadataTooLong};
use peerchannel_security::{
    CertificateError, CredentialError, GrantError, IdentityError, PasswordError, StretchError,
};
use peerchannel_store::StoreError;
use peerchannel_transport::BindError;
use peerchannel_wire::{MissingRight, NameError, ParseTicketError, TicketError};
use thiserror::Error;

use super::message::Printable;

/// This node has left the mesh, or its last handle was dropped, so no further calls succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("this node has left the mesh: join it again")]
pub struct Left;

/// Why a mesh was not joined. Nothing is left behind, so the join can be retried.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum JoinError {
    /// No credential was chosen.
    #[error(
        "joining {mesh:?} needs a credential: give a password (`.password(..)`), a certificate \
         (`.certificate(..)`) or both, or choose a mesh that anyone can join by name (`.open()`); a ticket \
         (`.ticket(..)`) only locates the mesh, unless it is an admitting ticket"
    )]
    NoCredential {
        /// The mesh's name.
        mesh: String,
    },
    /// Both `open` and a credential were chosen.
    #[error("a mesh either has a credential or is open, not both: remove `.open()` or the credential")]
    TwoCredentials,
    /// The certificate files cannot be used.
    #[error(transparent)]
    Certificate(#[from] CertificateFileError),
    /// The certificate cannot be used for this node.
    #[error("the certificate cannot be used: {0}")]
    Delegation(#[from] CertificateError),
    /// The given name differs from the name in the certificate.
    #[error(
        "the certificate is for {certified:?}, not for {asked:?}: a member's name must match its certificate"
    )]
    NameOfCertificate {
        /// The name in the certificate.
        certified: String,
        /// The name that was given.
        asked: String,
    },
    /// The password is empty, too long or too easy to guess.
    #[error(transparent)]
    Password(#[from] PasswordError),
    /// A weak password was allowed together with a resolver whose records are public.
    #[error(
        "the DHT needs a strong password, because its public records allow offline guessing: use six random \
         words, or another resolver"
    )]
    WeakPasswordInPublic,
    /// The node has only a ticket as its credential, but one of the chosen resolvers needs the mesh password.
    #[error("a DHT lookup needs the password: join with the ticket and without this resolver")]
    TicketInPublic,
    /// Not enough memory to stretch the password.
    #[error(transparent)]
    Stretch(#[from] StretchError),
    /// The mesh name or member name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The configuration is invalid.
    #[error("invalid configuration: {0}")]
    Config(#[from] ConfigError),
    /// The text is not a valid ticket.
    #[error("the ticket cannot be used: {0}")]
    Ticket(#[from] ParseTicketError),
    /// The ticket's signature does not match the node that the ticket names as its inviter.
    #[error("the ticket was not signed by the inviter it names: ask for a new one")]
    TicketForged,
    /// The ticket has expired.
    #[error("the ticket has expired by this machine's clock: ask for a new one, or set the clock")]
    TicketExpired,
    /// The ticket is for another mesh.
    #[error("the ticket is for the mesh {ticket:?}, not {mesh:?}: join that one")]
    TicketOfOtherMesh {
        /// The mesh the ticket names.
        ticket: String,
        /// The mesh to be joined.
        mesh: String,
    },
    /// An unknown resolver, or one with an invalid address.
    #[error("resolver {resolver:?}: {why}")]
    Resolver {
        /// The resolver, as it was given.
        resolver: String,
        /// The problem, and the valid forms of a resolver.
        why: String,
    },
    /// The node could not be started.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The node has already joined this mesh.
    #[error("this node has already joined the mesh {mesh:?}: use that handle, or leave it first")]
    AlreadyJoined {
        /// The mesh's name.
        mesh: String,
    },
    /// A node-level option, such as the listen address, was set when joining on an existing node.
    #[error("{option} is a node option: set it on `NodeOptions`, not on `join`")]
    OptionOfNode {
        /// The option.
        option: &'static str,
    },
    /// The message store cannot be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Both a store and an outbox were chosen.
    #[error("a store includes an outbox: choose the store for an archive, or else only the outbox")]
    TwoStores,
    /// An intermittent node was given a store that archives.
    #[error("an intermittent node cannot be an archive: turn `intermittent` off, or choose only an outbox")]
    IntermittentArchive,
    /// A [standalone](crate::Join::standalone) node was given an outbox without an archive.
    #[error("a standalone node does not use an outbox: give it a store instead")]
    StandaloneOutbox,
    /// The options need a right that the certificate does not grant.
    #[error(transparent)]
    Forbidden(#[from] MissingRight),
    /// The member file cannot be read or written.
    #[error(transparent)]
    MemberFile(#[from] MemberFileError),
    /// The member file or credential is of another mesh.
    #[error("the member file is for the mesh {credential:?}, not {mesh:?}")]
    MemberOfOtherMesh {
        /// The mesh of the credential.
        credential: String,
        /// The mesh to join.
        mesh: String,
    },
    /// A member file, or a ticket that enrolls, was given together with another credential.
    #[error(
        "a member file or a ticket that enrolls is the whole credential: remove the password, certificate or `open`"
    )]
    MemberAndCredential,
    /// The ticket did not enroll this node.
    #[error(transparent)]
    Enroll(#[from] EnrollError),
    /// Rights apply, but `origin_auth` is off.
    #[error("rights need signed messages: leave origin_auth on")]
    RightsWithoutSignatures,
    /// An earlier run has learned that this member is expelled.
    #[error(
        "the certificate of {name:?} was revoked by an expulsion: with a member file, delete it and ask for a new \
         invitation, or for `peerchannel reinstate` if only its inviter was expelled; otherwise ask for a new \
         certificate"
    )]
    #[non_exhaustive]
    Expelled {
        /// The member's name.
        name: String,
    },
    /// A ticket that enrolls was given to a member that has enrolled with another one.
    #[error(
        "{} already holds the member {name:?}: delete it if that member was expelled or has expired, or name a new member file",
        path.as_ref().map_or("the credential".into(), |path| path.to_string_lossy())
    )]
    AlreadyEnrolled {
        /// The name of that member.
        name: String,
        /// Its file.
        path: Option<PathBuf>,
    },
    /// The member's certificate has expired before it was renewed.
    #[error(
        "this member's certificate has expired, so {name:?} cannot join: check this machine's clock, or delete the \
         member file and ask for a new invitation"
    )]
    #[non_exhaustive]
    Expired {
        /// The member's name.
        name: String,
    },
}

/// Why a node was not started. Nothing is left behind, so starting can be retried.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The UDP port could not be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// An address to advertise is not dialable.
    #[error("{0} cannot be advertised: it needs a port and the address of one host")]
    Advertise(SocketAddr),
    /// The identity file could not be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The runtime is shutting down.
    #[error("the async runtime cannot run blocking work: {0}")]
    Io(#[from] std::io::Error),
    /// The WebSocket listener's address or certificate could not be used.
    #[error("cannot listen for WebSockets on {address}")]
    WebSocket {
        /// The requested TCP address.
        address: SocketAddr,
        /// The cause.
        source: std::io::Error,
    },
}

/// Why a message was not published. Nothing was changed, so publishing can be retried.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The channel name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The mesh did not accept the message, for the given reason.
    #[error(transparent)]
    Rejected(#[from] peerchannel_mesh::PublishError),
    /// A volatile message that does not fit into one datagram of every link.
    #[error(
        "the volatile message has {size} bytes encoded, but a datagram on this path holds {limit}: send less"
    )]
    DatagramTooLarge {
        /// Its encoded size in bytes.
        size: usize,
        /// The smallest datagram size limit among the current links, in bytes.
        limit: usize,
    },
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
    /// There is no neighbor, and the message could not be written to the outbox.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The outbox has reached its size limit.
    #[error("the outbox is at its limit of {limit} bytes: wait until it is sent, or raise the limit")]
    OutboxFull {
        /// The limit in bytes.
        limit: u64,
    },
    /// The [`Codec`](crate::Codec) of a typed channel cannot represent the message.
    #[error("the message cannot be encoded: {0}")]
    Encode(String),
    /// A header or the message id is invalid.
    #[error(transparent)]
    Header(#[from] peerchannel_wire::HeaderError),
    /// The call came from a [`Filter`](crate::Filter) of the same mesh, or from other code that runs under
    /// the mesh's lock. Or it came from a filter of another mesh while this mesh's filter was calling into
    /// that one, directly or through further meshes.
    #[error("a filter cannot publish in its own mesh, or in a cycle of meshes: pass the message to a task")]
    Reentrant,
    /// This member may not publish in the channel.
    #[error(transparent)]
    Forbidden(#[from] MissingRight),
    /// The channel is sealed, and this member can neither use shared keys nor make its own.
    #[error(
        "there is no key for the sealed channel: this member is expelled, or its keyring is full; start the owner"
    )]
    NoKey,
    /// The job would be evicted from every known archive of its channel before it is due.
    #[error(
        "the job is due in {} s, but the archives keep this channel for only {} s: raise their age limit", .delay.as_secs(), .limit.as_secs()
    )]
    #[non_exhaustive]
    DueTooLate {
        /// The time until the job is due.
        delay: std::time::Duration,
        /// The longest age limit among the archives.
        limit: std::time::Duration,
    },
}

/// Why a message is not known to be committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CommitError {
    /// This node left the mesh before a custodian acknowledged the message.
    #[error("left the mesh before a custodian acknowledged the message: it may be lost")]
    Left,
    /// This member lost its right to the channel before a custodian acknowledged the message.
    #[error("this member has lost the right to publish in the channel: the message may be lost")]
    Forbidden,
}

/// Why a subscription cannot begin with history.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum HistoryError {
    /// The subscription is to all channels.
    #[error(
        "a subscription to all channels has no history: subscribe to one channel, or to the pattern \"#\""
    )]
    AllChannels,
    /// The cursor belongs to another channel.
    #[error("the cursor is for the channel {cursor:?}, not {channel:?}: use a cursor from that channel")]
    OtherChannel {
        /// The cursor's channel.
        cursor: String,
        /// The subscription's channel.
        channel: String,
    },
    /// The channel name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
    /// This member may not read the channel.
    #[error(transparent)]
    Forbidden(#[from] MissingRight),
}

/// Why the members that have a message could not be counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DeliveryError {
    /// Too many delivery queries are pending.
    #[error(transparent)]
    TooMany(#[from] peerchannel_mesh::TooManyCounts),
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
    /// This member lost its right to the channel before a custodian acknowledged the message.
    #[error("this member has lost the right to publish in the channel: the message may be lost")]
    Forbidden,
}

/// Why a direct message was not confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DirectError {
    /// The message was not sent or not acknowledged, for the given reason.
    #[error(transparent)]
    Failed(#[from] peerchannel_mesh::DirectError),
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
    /// This member may not send direct messages.
    #[error("this member lacks the right `publish:$direct`: it needs an invitation or a certificate with it")]
    Forbidden,
    /// The other member may not receive direct messages.
    #[error(
        "the other member lacks the right `read:$direct`: it needs an invitation or a certificate with it"
    )]
    RecipientForbidden,
}

/// Why a byte stream to a member was not opened.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StreamError {
    /// The channel name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The member is known to be unavailable, so it was not dialed.
    #[error(transparent)]
    Absent(#[from] peerchannel_mesh::DirectError),
    /// The member could not be reached; the text gives the cause.
    #[error("the member cannot be reached: {0}")]
    Unreachable(String),
    /// The member's application accepts no streams in this channel.
    #[error("the member's application accepts no streams in this channel: it must call `Channel::streams`")]
    NotTaken,
    /// The member's application has too many pending streams.
    #[error("the member's application has too many pending streams: try again later")]
    Busy,
    /// The member's release, or the settings of one of the two nodes, do not support streams.
    #[error("the member's release does not support byte streams, or one of the two nodes has disabled them")]
    Unsupported,
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
    /// One of the two members may not both read and publish in the channel.
    #[error(transparent)]
    Forbidden(#[from] MissingRight),
}

/// Why this node's metadata was not set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum MetadataError {
    /// The metadata exceeds the size limit.
    #[error(transparent)]
    TooLong(#[from] MetadataTooLong),
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
}

/// Why a node was not banned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum BanError {
    /// The ban was rejected, for the given reason.
    #[error(transparent)]
    Rejected(#[from] peerchannel_mesh::BanError),
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
}

/// Why the mesh password was not changed. The previous one stays in effect.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ChangePasswordError {
    /// The mesh does not use a password.
    #[error("this mesh has no password, and adding one would make it a different mesh")]
    NoPassword,
    /// The password is empty, too long or too easy to guess.
    #[error(transparent)]
    Password(#[from] PasswordError),
    /// Not enough memory to stretch the password.
    #[error(transparent)]
    Stretch(#[from] StretchError),
    /// The runtime is shut down.
    #[error("deriving the key from the password was interrupted: {0}")]
    Interrupted(#[from] std::io::Error),
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
}

/// Why certificate files cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CertificateFileError {
    /// A file cannot be read.
    #[error("{path}: cannot read it: {error}")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: std::io::Error,
    },
    /// A file has invalid contents.
    #[error("{path}: {error}")]
    Unusable {
        /// The file.
        path: PathBuf,
        /// The problem with its contents.
        error: CertificateError,
    },
    /// The certificate was replaced by one for a different name.
    #[error(
        "{path}: it is for {found:?}, and this node joined as {joined:?}: leave the mesh and join it again"
    )]
    OtherHolder {
        /// The file.
        path: PathBuf,
        /// The name in the new certificate.
        found: String,
        /// The name this node has in the mesh.
        joined: String,
    },
    /// A replacement of the certificate has other rights than the one with which the node joined.
    #[error("{}: the certificate has other rights than the one in use: restart to use it", path.display())]
    OtherRights {
        /// The file.
        path: PathBuf,
    },
}

impl CertificateFileError {
    pub(crate) fn path(&self) -> &Path {
        match self {
            Self::Unreadable { path, .. }
            | Self::Unusable { path, .. }
            | Self::OtherHolder { path, .. }
            | Self::OtherRights { path } => path,
        }
    }
}

/// Why the certificate files were not reloaded. Their previous contents stay in effect.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReloadError {
    /// A file cannot be used.
    #[error(transparent)]
    Files(#[from] CertificateFileError),
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
}

/// Why a ticket was not revoked.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RevokeError {
    /// The text is not a valid ticket.
    #[error(transparent)]
    Ticket(#[from] ParseTicketError),
    /// The ticket only locates the mesh, and grants no admission.
    #[error("this ticket only locates the mesh and grants no admission: there is nothing to revoke")]
    AdmitsNobody,
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
}

/// Why a ticket cannot be created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum InviteError {
    /// The ticket cannot be created, for the given reason.
    #[error(transparent)]
    Ticket(#[from] TicketError),
    /// An admitting ticket cannot be created, for the given reason.
    #[error(transparent)]
    Grant(#[from] GrantError),
    /// This node has left the mesh.
    #[error(transparent)]
    Left(#[from] Left),
}

/// A member file cannot be read or written.
#[derive(Debug, Error)]
#[error("{}: {error}", path.display())]
#[non_exhaustive]
pub struct MemberFileError {
    /// The file.
    pub path: PathBuf,
    /// The cause.
    pub error: CredentialError,
}

/// Why a ticket did not enroll this node. No member file was written.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum EnrollError {
    /// The ticket only locates a mesh, or admits to one with a password.
    #[error("the ticket does not enroll: ask for one from `peerchannel invite --name NAME`")]
    OtherTicket,
    /// The inviter did not answer.
    #[error(
        "the inviter does not answer: the ticket is used up, its inviter has stopped waiting, or none of its \
         addresses can be reached, which from another network needs a directory; ask for a new ticket"
    )]
    Unanswered,
    /// The ticket was made at a time that this machine's clock has not reached. It is still unused.
    #[error("this machine's clock is behind the inviter's: correct it, and use the same ticket again")]
    ClockBehind,
    /// The inviter refused, for this reason.
    #[error("the inviter refused: {}", Printable(.0))]
    Refused(String),
    /// The inviter sent certificates that members would refuse, for this reason.
    #[error("the inviter sent an unusable certificate: {0}")]
    Invalid(String),
}
