//! Member records: a node's signed self-description, and its status as reported by others.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use crate::address::{NodeAddress, socket_to_proto, sockets_from_proto};
use crate::archive_scope::ArchiveScope;
use crate::certificate::MemberCertificate;
use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::{Epoch, MeshId, NodeId, Signature};
use crate::limits::{MEMBER_FACTS_MAX, MEMBER_METADATA_MAX, NODE_ADDRESSES_MAX};
use crate::name::MemberName;
use crate::rights::{Right, Rights};
use crate::transcript::Transcript;
use crate::websocket_url::WebSocketUrl;

const CONTEXT: &str = "peerchannel/1 member";

/// A node's self-description in one mesh.
///
/// Of two records of one node, the one with the higher (epoch, incarnation) is newer. Only the node itself
/// increments its incarnation, to announce a change or to refute a report that it failed (SWIM section 4.2).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberFacts {
    /// The node.
    pub node: NodeId,
    /// The node's epoch.
    pub epoch: Epoch,
    /// The version of the record within the epoch.
    pub incarnation: u32,
    /// The node's display name.
    pub name: MemberName,
    /// The addresses at which the node can be dialed, best first. May be empty; at most 16.
    pub addresses: Vec<SocketAddr>,
    /// Application-defined metadata: at most 512 bytes, and possibly empty.
    pub metadata: Bytes,
    /// Whether the node has accepted an inbound connection in this epoch.
    pub dialable: bool,
    /// Whether the node is suspended: it has no links, but does not count as failed.
    pub suspended: bool,
    /// The node's certificate, which proves its membership and its name. Present only in meshes that require
    /// certificates.
    pub certificate: Option<Arc<MemberCertificate>>,
}

impl MemberFacts {
    /// Creates the content of a member record with a name, but without addresses or metadata.
    #[must_use]
    pub const fn new(node: NodeId, epoch: Epoch, incarnation: u32, name: MemberName) -> Self {
        Self {
            node,
            epoch,
            incarnation,
            name,
            addresses: Vec::new(),
            metadata: Bytes::new(),
            dialable: false,
            suspended: false,
            certificate: None,
        }
    }

    /// Encodes the facts for signing. Addresses beyond the 16th and metadata beyond the 512th byte are
    /// dropped.
    #[must_use]
    pub fn unsigned(self) -> UnsignedMember {
        self.unsigned_with_instance(None)
    }

    /// Encodes the facts like [`unsigned`](Self::unsigned), and adds the random [instance
    /// id](MemberRecord::instance) of this process.
    #[must_use]
    pub fn unsigned_with_instance(self, instance: Option<NonZeroU32>) -> UnsignedMember {
        self.encode(instance, false)
    }

    /// Encodes the facts like [`unsigned_with_instance`](Self::unsigned_with_instance), and marks the node as
    /// an [archive](MemberRecord::is_archive).
    #[must_use]
    pub fn unsigned_archive(self, instance: Option<NonZeroU32>) -> UnsignedMember {
        self.encode(instance, true)
    }

    fn encode(mut self, instance: Option<NonZeroU32>, archive: bool) -> UnsignedMember {
        self.addresses.truncate(NODE_ADDRESSES_MAX);
        self.metadata.truncate(MEMBER_METADATA_MAX);
        let encoded = proto::MemberFacts {
            node: Bytes::copy_from_slice(self.node.as_bytes()),
            epoch: self.epoch.get(),
            incarnation: self.incarnation,
            name: self.name.as_str().to_owned(),
            addresses: self.addresses.iter().map(socket_to_proto).collect(),
            metadata: self.metadata.clone(),
            dialable: self.dialable,
            suspended: self.suspended,
            certificate: self.certificate.as_ref().map(|certificate| certificate.to_proto()),
            instance: instance.map_or(0, NonZeroU32::get),
            archive,
            ..Default::default()
        }
        .encode_to_vec();
        UnsignedMember {
            facts: self,
            instance,
            archive,
            scope: None,
            websocket_url: None,
            intermittent: false,
            selective: false,
            client: None,
            encoded: encoded.into(),
        }
    }
}

/// The kind of a *client*: a short-lived node that links to one or two members, and advertises no address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Client {
    /// It only publishes. Its record travels with its messages, and it has no member table.
    Unlisted,
    /// All members list it.
    Listed,
}

/// The encoded content of a member record that is not signed yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsignedMember {
    websocket_url: Option<Box<WebSocketUrl>>,
    intermittent: bool,
    selective: bool,
    client: Option<Client>,
    archive: bool,
    scope: Option<Box<ArchiveScope>>,
    instance: Option<NonZeroU32>,
    facts: MemberFacts,
    encoded: Bytes,
}

impl UnsignedMember {
    /// Adds to the record the id of this archive's store and the channels that it stores. Does nothing if the
    /// record already has them. Omits the channel list if it does not fit.
    #[must_use]
    pub fn with_scope(self, scope: &ArchiveScope) -> Self {
        let without_ages = ArchiveScope::new(scope.store, scope.channels.clone());
        for scope in [scope.clone(), without_ages, ArchiveScope::new(scope.store, Vec::new())] {
            let field = proto::MemberFacts { scope: Some(scope.to_proto()), ..Default::default() };
            if let Some(encoded) = self.encode_with(&field)
                && scope.channels.len() <= ArchiveScope::ADVERTISED_MAX
                && self.scope.is_none()
            {
                return Self { scope: Some(Box::new(scope)), encoded, ..self };
            }
        }
        self
    }

    /// Adds the URL at which the node accepts WebSockets, unless the record would become too large.
    #[must_use]
    pub fn with_websocket_url(self, url: &WebSocketUrl) -> Self {
        match self.encode_with(&proto::MemberFacts { websocket_url: url.to_string(), ..Default::default() }) {
            Some(encoded) => Self { websocket_url: Some(Box::new(url.clone())), encoded, ..self },
            None => self,
        }
    }

    /// Marks the node as [intermittent](MemberRecord::is_intermittent), unless the record would become too
    /// large.
    #[must_use]
    pub fn intermittent(self) -> Self {
        match self.encode_with(&proto::MemberFacts { intermittent: true, ..Default::default() }) {
            Some(encoded) => Self { intermittent: true, encoded, ..self },
            None => self,
        }
    }

    /// Marks the node as [selective](MemberRecord::is_selective), unless the record would become too large.
    #[must_use]
    pub fn selective(self) -> Self {
        match self.encode_with(&proto::MemberFacts { selective: true, ..Default::default() }) {
            Some(encoded) => Self { selective: true, encoded, ..self },
            None => self,
        }
    }

    /// Marks the node as a [client](MemberRecord::client), unless the record would become too large.
    #[must_use]
    pub fn client(self, client: Client) -> Self {
        let unlisted = client == Client::Unlisted;
        match self.encode_with(&proto::MemberFacts { client: true, unlisted, ..Default::default() }) {
            Some(encoded) => Self { client: Some(client), encoded, ..self },
            None => self,
        }
    }

    /// Returns the encoded facts with more fields, if they fit. Concatenated protobuf messages merge.
    fn encode_with(&self, fields: &proto::MemberFacts) -> Option<Bytes> {
        let encoded = [&self.encoded[..], &fields.encode_to_vec()].concat();
        (encoded.len() <= MEMBER_FACTS_MAX).then(|| encoded.into())
    }

    /// Returns the bytes that the node must sign.
    #[must_use]
    pub fn transcript(&self, mesh: &MeshId) -> Transcript {
        transcript(mesh, &self.encoded)
    }

    /// Attaches the signature.
    #[must_use]
    pub fn sign(self, signature: Signature) -> MemberRecord {
        MemberRecord(Arc::new(Signed {
            facts: self.facts,
            instance: self.instance,
            archive: self.archive,
            scope: self.scope,
            websocket_url: self.websocket_url,
            intermittent: self.intermittent,
            selective: self.selective,
            client: self.client,
            encoded: self.encoded,
            signature,
        }))
    }
}

/// A member's description of itself (`MemberFacts`), with the member's signature. Immutable and cheap to
/// clone: all tables and frames share one allocation.
#[derive(Debug, Clone)]
pub struct MemberRecord(Arc<Signed>);

impl PartialEq for MemberRecord {
    /// Compares the signature and the encoded bytes, which determine the facts.
    fn eq(&self, other: &Self) -> bool {
        let same = || self.0.signature == other.0.signature && self.0.encoded == other.0.encoded;
        Arc::ptr_eq(&self.0, &other.0) || same()
    }
}

impl Eq for MemberRecord {}

#[derive(Debug)]
struct Signed {
    websocket_url: Option<Box<WebSocketUrl>>,
    intermittent: bool,
    selective: bool,
    client: Option<Client>,
    archive: bool,
    scope: Option<Box<ArchiveScope>>,
    instance: Option<NonZeroU32>,
    facts: MemberFacts,
    encoded: Bytes,
    signature: Signature,
}

impl MemberRecord {
    /// Returns the facts, which are untrusted until the signature is verified.
    #[must_use]
    pub fn facts(&self) -> &MemberFacts {
        &self.0.facts
    }

    /// Returns the random id of the process that signed the record. It distinguishes copies of an identity
    /// that share an epoch. `None` in records of older releases.
    #[must_use]
    pub fn instance(&self) -> Option<NonZeroU32> {
        self.0.instance
    }

    /// Returns whether the node stores messages on disk and serves them. The claim counts only with the right to
    /// be an archive.
    #[must_use]
    pub fn is_archive(&self) -> bool {
        self.0.archive && self.rights().holds(&Right::Archive)
    }

    /// Returns the rights in the node's certificate. Without a certificate it has all.
    #[must_use]
    pub fn rights(&self) -> &Rights {
        static ALL: Rights = Rights::ALL;
        self.facts().certificate.as_ref().map_or(&ALL, |certificate| certificate.rights())
    }

    /// Returns an archive's store id and channels. `None` in records of release 0.2.0.
    #[must_use]
    pub fn archive_scope(&self) -> Option<&ArchiveScope> {
        self.0.scope.as_deref().filter(|_| self.is_archive())
    }

    /// Returns the URL at which the node accepts WebSockets, if it does.
    #[must_use]
    pub fn websocket_url(&self) -> Option<&WebSocketUrl> {
        self.0.websocket_url.as_deref()
    }

    /// Returns whether the node may stop at any time, like a browser tab, so that publishers must not wait
    /// for it.
    #[must_use]
    pub fn is_intermittent(&self) -> bool {
        self.0.intermittent
    }

    /// Returns whether the node receives only the channels that it selects.
    #[must_use]
    pub fn is_selective(&self) -> bool {
        self.0.selective
    }

    /// Returns which kind of client the node is, or `None` for an ordinary member.
    #[must_use]
    pub fn client(&self) -> Option<Client> {
        self.0.client
    }

    /// Encodes the record for storage in a file.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.to_proto().encode_to_vec()
    }

    /// Parses what [`to_bytes`](Self::to_bytes) returned. The signature is not checked.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        Self::from_field(Some(&proto::MemberRecord::decode(bytes)?))
    }

    /// Returns the node's signature.
    #[must_use]
    pub fn signature(&self) -> &Signature {
        &self.0.signature
    }

    /// Returns the bytes that the member's signature must cover.
    #[must_use]
    pub fn transcript(&self, mesh: &MeshId) -> Transcript {
        transcript(mesh, &self.0.encoded)
    }

    /// Returns the node's id and advertised addresses, or `None` if none of them is dialable.
    #[must_use]
    pub fn address(&self) -> Option<NodeAddress> {
        NodeAddress::new(self.0.facts.node, self.0.facts.addresses.iter().copied())
    }

    /// Returns the size of the encoded facts and the signature, in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.0.encoded.len() + 64
    }

    /// Returns the facts as their author encoded and signed them.
    pub(crate) fn encoded_facts(&self) -> &[u8] {
        &self.0.encoded
    }

    pub(crate) fn to_proto(&self) -> proto::MemberRecord {
        proto::MemberRecord {
            facts: self.0.encoded.clone(),
            signature: Bytes::copy_from_slice(self.0.signature.as_bytes()),
        }
    }

    pub(crate) fn from_field(message: Option<&proto::MemberRecord>) -> Result<Self, DecodeError> {
        let message = message.ok_or(DecodeError::Missing("member"))?;
        let signature = Signature::decode(&message.signature)?;
        limit("member facts", message.facts.len(), MEMBER_FACTS_MAX)?;
        // A copy: a record lives long and must not pin the frame it came in.
        let encoded = Bytes::copy_from_slice(&message.facts);
        let facts = proto::MemberFacts::decode(encoded.clone())?;
        let (instance, archive) = (NonZeroU32::new(facts.instance), facts.archive);
        let scope = facts.scope.as_ref().filter(|scope| scope.channels.len() <= ArchiveScope::ADVERTISED_MAX);
        let scope = scope.and_then(ArchiveScope::from_proto).map(Box::new);
        // An invalid URL is no error, because earlier releases forward records without checking it.
        let websocket_url = Some(&facts.websocket_url).filter(|url| !url.is_empty());
        let websocket_url = websocket_url.and_then(|url| url.parse().ok()).map(Box::new);
        let intermittent = facts.intermittent;
        let selective = facts.selective;
        let client = facts.client.then_some(if facts.unlisted { Client::Unlisted } else { Client::Listed });
        let facts = facts_from(facts)?;
        let signed = Signed {
            websocket_url,
            intermittent,
            selective,
            client,
            archive,
            scope,
            instance,
            facts,
            encoded,
            signature,
        };
        Ok(Self(Arc::new(signed)))
    }
}

fn facts_from(facts: proto::MemberFacts) -> Result<MemberFacts, DecodeError> {
    limit("metadata", facts.metadata.len(), MEMBER_METADATA_MAX)?;
    Ok(MemberFacts {
        node: NodeId::decode("node", &facts.node)?,
        epoch: Epoch::decode(facts.epoch)?,
        incarnation: facts.incarnation,
        name: MemberName::new(&facts.name)
            .map_err(|_| DecodeError::Invalid { field: "name", why: "not a valid member name" })?,
        addresses: sockets_from_proto(&facts.addresses)?,
        metadata: facts.metadata,
        dialable: facts.dialable,
        suspended: facts.suspended,
        certificate: facts.certificate.map(MemberCertificate::from_proto).transpose()?.map(Arc::new),
    })
}

/// The status of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberStatus {
    /// The member is in the mesh.
    Alive,
    /// The member left gracefully.
    Left,
    /// The member stopped responding. If it is in fact alive, it can refute this status by publishing a
    /// record with a higher incarnation.
    Failed,
}

/// A member record and the member's status according to the sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The member's status.
    pub status: MemberStatus,
    /// The member's record.
    pub record: MemberRecord,
}

impl Member {
    pub(crate) fn to_proto(&self) -> proto::Member {
        proto::Member { status: status_to_proto(self.status).into(), record: Some(self.record.to_proto()) }
    }

    /// Decodes a member record and status that a neighbor forwarded. Returns `None` rather than an error if
    /// the record's signed content is invalid. The neighbor is not to blame: it did not write that content,
    /// and may run a release that considers it valid.
    pub(crate) fn from_proto(message: &proto::Member) -> Result<Option<Self>, DecodeError> {
        let status = status_from_proto(message.status)?;
        let record = message.record.as_ref().ok_or(DecodeError::Missing("member"))?;
        Signature::decode(&record.signature)?;
        Ok(MemberRecord::from_field(Some(record)).ok().map(|record| Self { status, record }))
    }
}

pub(crate) fn status_to_proto(status: MemberStatus) -> proto::MemberStatus {
    match status {
        MemberStatus::Alive => proto::MemberStatus::Alive,
        MemberStatus::Left => proto::MemberStatus::Left,
        MemberStatus::Failed => proto::MemberStatus::Failed,
    }
}

pub(crate) fn status_from_proto(status: i32) -> Result<MemberStatus, DecodeError> {
    match proto::MemberStatus::try_from(status) {
        Ok(proto::MemberStatus::Alive) => Ok(MemberStatus::Alive),
        Ok(proto::MemberStatus::Left) => Ok(MemberStatus::Left),
        Ok(proto::MemberStatus::Failed) => Ok(MemberStatus::Failed),
        Ok(proto::MemberStatus::Unspecified) | Err(_) => {
            Err(DecodeError::Invalid { field: "status", why: "unknown" })
        }
    }
}

fn transcript(mesh: &MeshId, encoded: &[u8]) -> Transcript {
    let mut transcript = Transcript::new(CONTEXT, Some(mesh));
    transcript.part(encoded);
    transcript
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_carries_the_websocket_url_and_ignores_an_invalid_one() {
        let url: WebSocketUrl = "wss://a.example".parse().unwrap();
        let facts =
            MemberFacts::new(NodeId::from_bytes([1; 32]), Epoch::new(1).unwrap(), 0, MemberName::default());
        let mut unsigned = facts.unsigned().intermittent().with_websocket_url(&url);
        let decode = |unsigned: &UnsignedMember| {
            let bytes = unsigned.clone().sign(Signature::from_bytes([0; 64])).to_bytes();
            let record = MemberRecord::from_bytes(&bytes).unwrap();
            (record.websocket_url().cloned(), record.is_intermittent())
        };
        assert_eq!(decode(&unsigned), (Some(url), true));
        let invalid = proto::MemberFacts { websocket_url: "file:///a".to_owned(), ..Default::default() };
        unsigned.encoded = unsigned.encode_with(&invalid).unwrap();
        assert_eq!(decode(&unsigned), (None, true));
    }

    fn statement(facts: &[u8]) -> proto::Member {
        let signature = Bytes::from_static(&[7; 64]);
        let record = proto::MemberRecord { facts: Bytes::copy_from_slice(facts), signature };
        proto::Member { status: proto::MemberStatus::Alive.into(), record: Some(record) }
    }

    /// Returns valid facts followed by an unknown field of `size` bytes.
    fn facts_with_unknown(size: usize) -> Vec<u8> {
        let node = NodeId::from_bytes([1; 32]);
        let facts = MemberFacts::new(node, Epoch::new(1).unwrap(), 0, MemberName::default());
        let mut encoded = facts.unsigned().encoded.to_vec();
        let room = u16::try_from(size).unwrap();
        // Field 100, length-delimited, with a two-byte length.
        encoded.extend([0xa2, 0x06, room.to_le_bytes()[0] | 0x80, u8::try_from(room >> 7).unwrap()]);
        encoded.resize(encoded.len() + size, 0);
        encoded
    }

    #[test]
    fn unknown_fields_are_preserved_up_to_limit() {
        let kept = Member::from_proto(&statement(&facts_with_unknown(1000))).unwrap().unwrap();
        assert!(kept.record.encoded_len() > 1000);
        let huge = statement(&facts_with_unknown(MEMBER_FACTS_MAX));
        let error = MemberRecord::from_field(huge.record.as_ref()).unwrap_err();
        assert!(matches!(error, DecodeError::TooLong { field: "member facts", .. }), "{error}");
    }

    #[test]
    fn invalid_forwarded_member_record_is_skipped_without_error() {
        let metadata = Bytes::from(vec![1; MEMBER_METADATA_MAX + 1]);
        let too_much = proto::MemberFacts { metadata, ..Default::default() }.encode_to_vec();
        for facts in [facts_with_unknown(MEMBER_FACTS_MAX), too_much, vec![], vec![0xff; 9]] {
            assert_eq!(Member::from_proto(&statement(&facts)), Ok(None));
        }
        // The forwarder writes these fields itself, so they are errors.
        let mut unsigned = statement(&facts_with_unknown(0));
        unsigned.record.as_mut().unwrap().signature = Bytes::new();
        assert!(Member::from_proto(&unsigned).is_err());
        assert!(Member::from_proto(&proto::Member { status: 99, ..statement(&[]) }).is_err());
        assert!(Member::from_proto(&proto::Member { record: None, ..statement(&[]) }).is_err());
    }
}
