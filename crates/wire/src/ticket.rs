//! Tickets: invitations that name a mesh and ways to reach it.
//!
//! A ticket lists a few nodes of a mesh with their addresses, and is signed by its issuer. Without a grant,
//! the holder still needs the mesh's credential. With one, the ticket is a secret that admits its holder
//! (docs/protocol.md section 2.9). The text form begins with `pc1`, consists of lower-case letters and
//! digits, and has a checksum that distinguishes a typo from a forgery.

use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;

use bytes::Bytes;
use data_encoding::{Encoding, Specification};
use prost::Message as _;
use thiserror::Error;

use crate::address::NodeAddress;
use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::grant::{Grant, GrantTerms};
use crate::id::{NodeId, Signature, array};
use crate::limits::{
    TICKET_DIRECTORIES_MAX, TICKET_DIRECTORY_MAX, TICKET_NODES_MAX, TICKET_TEXT_MAX, TICKET_WEBSOCKETS_MAX,
};
use crate::name::MeshName;
use crate::transcript::Transcript;
use crate::websocket_url::WebSocketUrl;

const CONTEXT: &str = "peerchannel/1 ticket";

/// The prefix of tickets of every version. The version number follows it.
const PREFIX: &str = "pc";
const VERSION: u32 = 1;

/// Size in bytes of the BLAKE3 checksum in a ticket's text. One mistyped ticket in four billion passes the
/// checksum by chance. Such a ticket still fails signature verification.
const CHECKSUM_LEN: usize = 4;

/// Maximum size in bytes of a ticket's encoded content. Base32 makes 8 characters of 5 bytes, and the prefix,
/// signature and checksum take less than 80 bytes.
const CONTENT_MAX: usize = TICKET_TEXT_MAX / 8 * 5 - 80;

/// The signed content of a ticket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TicketFacts {
    /// The mesh.
    pub mesh: MeshName,
    /// Nodes to dial: 1 to 8.
    pub nodes: Vec<NodeAddress>,
    /// The node that issues and signs the ticket.
    pub inviter: NodeId,
    /// Expiry time in milliseconds since 1970 UTC, or `None` for never.
    pub expires_ms: Option<u64>,
    /// Admits the holder to a mesh with a password. Requires an expiry time.
    pub grant: Option<Grant>,
}

impl TicketFacts {
    /// Encodes the facts for the inviter to sign.
    ///
    /// # Errors
    /// [`TicketError`] if the ticket would name no node or more than 8.
    pub fn unsigned(self) -> Result<UnsignedTicket, TicketError> {
        self.unsigned_with_directories([])
    }

    /// Encodes the facts like [`unsigned`](Self::unsigned), and adds the URIs of the mesh's directory
    /// services. Only the first two URIs of at most 512 bytes are included.
    ///
    /// # Errors
    /// As `unsigned`.
    pub fn unsigned_with_directories(
        self,
        directories: impl IntoIterator<Item = String>,
    ) -> Result<UnsignedTicket, TicketError> {
        let fitting = directories.into_iter().filter(|uri| uri.len() <= TICKET_DIRECTORY_MAX);
        let directories: Vec<String> = fitting.take(TICKET_DIRECTORIES_MAX).collect();
        if self.nodes.is_empty() {
            return Err(TicketError::NoNodes);
        }
        if self.nodes.len() > TICKET_NODES_MAX {
            return Err(TicketError::TooManyNodes(self.nodes.len()));
        }
        if self.grant.is_some() && self.expires_ms.is_none() {
            return Err(TicketError::EndlessGrant);
        }
        let encoded = proto::TicketContent {
            version: VERSION,
            mesh_name: self.mesh.as_str().to_owned(),
            nodes: self.nodes.iter().map(NodeAddress::to_proto).collect(),
            inviter: Bytes::copy_from_slice(self.inviter.as_bytes()),
            expires_ms: self.expires_ms.unwrap_or(0),
            grant: self.grant.map(Grant::to_proto),
            directories: directories.clone(),
            websocket_urls: Vec::new(),
            enrollment: Bytes::new(),
        }
        .encode_to_vec();
        let (websocket_urls, encoded) = (Vec::new(), encoded.into());
        Ok(UnsignedTicket { facts: self, directories, websocket_urls, enrollment: None, encoded })
    }
}

/// The reason that a ticket cannot be created from a `TicketFacts` value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TicketError {
    /// The ticket has no node to dial.
    #[error("a ticket needs at least one node with an address that can be dialed")]
    NoNodes,
    /// The ticket has too many nodes.
    #[error("a ticket names at most 8 nodes, not {0}: choose the ones most likely to be up")]
    TooManyNodes(usize),
    /// The ticket has a grant but no expiry time.
    #[error("an admitting ticket needs an expiry time")]
    EndlessGrant,
}

/// A ticket that is not signed yet.
#[derive(Clone, PartialEq, Eq)]
pub struct UnsignedTicket {
    facts: TicketFacts,
    directories: Vec<String>,
    websocket_urls: Vec<WebSocketUrl>,
    enrollment: Option<[u8; 32]>,
    encoded: Bytes,
}

/// Omits the encoding, which contains any secret.
impl fmt::Debug for UnsignedTicket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnsignedTicket").field("facts", &self.facts).finish_non_exhaustive()
    }
}

/// Omits the encoding, which contains any secret.
impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket").field("facts", &self.facts).finish_non_exhaustive()
    }
}

impl UnsignedTicket {
    /// Adds the secret for which the inviter issues a certificate. Call this before adding WebSocket URLs.
    #[must_use]
    pub fn with_enrollment(mut self, secret: [u8; 32]) -> Self {
        let field =
            proto::TicketContent { enrollment: Bytes::copy_from_slice(&secret), ..Default::default() };
        self.encoded = [&self.encoded[..], &field.encode_to_vec()].concat().into();
        self.enrollment = Some(secret);
        self
    }

    /// Adds the URLs of members that accept WebSockets, best first. Only the first four distinct ones are
    /// included, and only as many as the ticket's text has room for.
    #[must_use]
    pub fn with_websocket_urls(mut self, urls: impl IntoIterator<Item = WebSocketUrl>) -> Self {
        for url in urls {
            // Concatenated protobuf messages merge.
            let field = proto::TicketContent { websocket_urls: vec![url.to_string()], ..Default::default() };
            let encoded = [&self.encoded[..], &field.encode_to_vec()].concat();
            let fits = self.websocket_urls.len() < TICKET_WEBSOCKETS_MAX && encoded.len() <= CONTENT_MAX;
            if fits && !self.websocket_urls.contains(&url) {
                self.websocket_urls.push(url);
                self.encoded = encoded.into();
            }
        }
        self
    }

    /// Returns the bytes that the ticket's inviter must sign.
    #[must_use]
    pub fn transcript(&self) -> Transcript {
        transcript(&self.encoded)
    }

    /// Attaches the signature.
    #[must_use]
    pub fn sign(self, signature: Signature) -> Ticket {
        let Self { facts, directories, websocket_urls, enrollment, encoded } = self;
        Ticket { facts, directories, websocket_urls, enrollment, encoded, signature }
    }
}

/// A signed invitation. Parsing verifies the checksum and validates the facts. The security crate verifies
/// the signature, using [`transcript`](Self::transcript) and [`signature`](Self::signature).
#[derive(Clone, PartialEq, Eq)]
pub struct Ticket {
    facts: TicketFacts,
    directories: Vec<String>,
    websocket_urls: Vec<WebSocketUrl>,
    enrollment: Option<[u8; 32]>,
    encoded: Bytes,
    signature: Signature,
}

impl Ticket {
    /// Returns the content, which is untrusted until the signature is verified.
    #[must_use]
    pub const fn facts(&self) -> &TicketFacts {
        &self.facts
    }

    /// Returns the URIs of the mesh's directory services, as the inviter wrote them.
    #[must_use]
    pub fn directories(&self) -> &[String] {
        &self.directories
    }

    /// Returns the URLs of members that accept WebSockets, through which a browser can join.
    #[must_use]
    pub fn websocket_urls(&self) -> &[WebSocketUrl] {
        &self.websocket_urls
    }

    /// Returns the inviter's signature.
    #[must_use]
    pub const fn signature(&self) -> &Signature {
        &self.signature
    }

    /// Returns the bytes that the inviter's signature must cover.
    #[must_use]
    pub fn transcript(&self) -> Transcript {
        transcript(&self.encoded)
    }

    /// Returns whether the ticket has expired at `now_ms` (milliseconds since 1970 UTC).
    #[must_use]
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.facts.expires_ms.is_some_and(|expires| expires <= now_ms)
    }

    /// Returns the terms and the secret of the ticket's grant, if it has one.
    #[must_use]
    pub fn grant(&self) -> Option<(GrantTerms, [u8; 32])> {
        let TicketFacts { inviter, expires_ms, grant, .. } = &self.facts;
        let Grant { id, uses, secret } = (*grant)?;
        Some((GrantTerms { id, inviter: *inviter, expires_ms: (*expires_ms)?, uses }, secret))
    }

    /// Returns the secret for which the inviter issues a certificate, if the ticket enrolls its holder.
    #[must_use]
    pub const fn enrollment(&self) -> Option<&[u8; 32]> {
        self.enrollment.as_ref()
    }

    fn decode(bytes: Bytes) -> Result<Self, ParseTicketError> {
        let message = proto::Ticket::decode(bytes).map_err(DecodeError::from)?;
        let content = proto::TicketContent::decode(message.content.clone()).map_err(DecodeError::from)?;
        if content.version != VERSION {
            return Err(ParseTicketError::Version(content.version.to_string()));
        }
        limit("directories", content.directories.len(), TICKET_DIRECTORIES_MAX)?;
        content.directories.iter().try_for_each(|uri| limit("directory", uri.len(), TICKET_DIRECTORY_MAX))?;
        limit("WebSocket URLs", content.websocket_urls.len(), TICKET_WEBSOCKETS_MAX)?;
        let enrollment = Some(&content.enrollment).filter(|secret| !secret.is_empty());
        Ok(Self {
            facts: facts_from_proto(&content)?,
            enrollment: enrollment.map(|secret| array("enrollment", secret)).transpose()?,
            // A later release may allow more kinds of URL.
            websocket_urls: content.websocket_urls.iter().filter_map(|url| url.parse().ok()).collect(),
            directories: content.directories,
            encoded: message.content,
            signature: Signature::decode(&message.signature)?,
        })
    }
}

fn facts_from_proto(content: &proto::TicketContent) -> Result<TicketFacts, DecodeError> {
    limit("nodes", content.nodes.len(), TICKET_NODES_MAX)?;
    if content.nodes.is_empty() {
        return Err(DecodeError::Missing("node"));
    }
    let nodes: Result<Vec<_>, _> = content.nodes.iter().map(NodeAddress::from_proto).collect();
    Ok(TicketFacts {
        mesh: MeshName::new(&content.mesh_name)
            .map_err(|_| DecodeError::Invalid { field: "mesh name", why: "not a valid mesh name" })?,
        nodes: nodes?,
        inviter: NodeId::decode("inviter", &content.inviter)?,
        expires_ms: (content.expires_ms != 0).then_some(content.expires_ms),
        grant: content.grant.as_ref().map(Grant::from_proto).transpose()?,
    })
}

/// The text form: `pc1`, then base32 (RFC 4648, lower case, no padding) of the encoded
/// ticket and a checksum.
impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let body = proto::Ticket {
            content: self.encoded.clone(),
            signature: Bytes::copy_from_slice(self.signature.as_bytes()),
        }
        .encode_to_vec();
        let sum = checksum(&body);
        let bytes = [&body[..], &sum[..]].concat();
        write!(f, "{PREFIX}{VERSION}{}", BASE32.encode_display(&bytes))
    }
}

impl From<Ticket> for String {
    fn from(ticket: Ticket) -> Self {
        ticket.to_string()
    }
}

impl From<&Ticket> for String {
    fn from(ticket: &Ticket) -> Self {
        ticket.to_string()
    }
}

/// The reason that a text could not be parsed as a ticket.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ParseTicketError {
    /// The text does not begin with `pc` and a version.
    #[error("a ticket begins with \"pc1\", this text with {0:?}: paste the whole ticket")]
    Prefix(String),
    /// The ticket has an unsupported version.
    #[error("the ticket has version {0}, this program knows version 1: update it, or ask for a new ticket")]
    Version(String),
    /// A character that no ticket contains.
    #[error("the ticket is damaged: {character:?} at position {position} cannot be in a ticket")]
    Character {
        /// The character.
        character: char,
        /// The character's position, counted in characters from 1.
        position: usize,
    },
    /// The checksum does not match: the text is mistyped or truncated.
    #[error("the ticket is damaged: a character was mistyped or is missing; copy it again")]
    Checksum,
    /// The text has this number of characters, which is more than any ticket has.
    #[error("a ticket has at most {TICKET_TEXT_MAX} characters, this text has {0}")]
    TooLong(usize),
    /// The checksum matches, but the content is invalid: a bug in the program that wrote it.
    #[error("the ticket is intact but not valid: {0}")]
    Invalid(#[from] DecodeError),
}

impl FromStr for Ticket {
    type Err = ParseTicketError;

    /// Parses a ticket as pasted from mail or chat. Ignores case, and white space and `>` anywhere in the
    /// text. Also ignores surrounding quotes, backticks or brackets, a `ticket:` prefix and a final period.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() > TICKET_TEXT_MAX {
            return Err(ParseTicketError::TooLong(text.len()));
        }
        let (skipped, text) = strip_wrapping(text);
        let not_a_ticket = || ParseTicketError::Prefix(text.chars().take(8).collect());
        let compact: String = text.chars().filter(|c| !is_layout(*c)).collect();
        let head = compact.get(..PREFIX.len() + 1).ok_or_else(not_a_ticket)?.to_ascii_lowercase();
        let version = head.strip_prefix(PREFIX).ok_or_else(not_a_ticket)?;
        if !version.bytes().all(|b| b.is_ascii_digit()) {
            return Err(not_a_ticket());
        }
        if version != "1" {
            return Err(ParseTicketError::Version(version.to_owned()));
        }
        let coded = &compact[head.len()..];
        let mut rest = text.chars().enumerate().filter(|(_, c)| !is_layout(*c)).skip(head.len());
        if let Some((index, character)) = rest.find(|(_, c)| !is_base32(*c)) {
            return Err(ParseTicketError::Character { character, position: skipped + index + 1 });
        }
        let bytes = BASE32.decode(coded.as_bytes()).map_err(|_| ParseTicketError::Checksum)?;
        let (body, sum) = bytes.split_last_chunk::<CHECKSUM_LEN>().ok_or(ParseTicketError::Checksum)?;
        if *sum != checksum(body) {
            return Err(ParseTicketError::Checksum);
        }
        Self::decode(Bytes::copy_from_slice(body))
    }
}

/// Strips quotes and labels around a pasted ticket. Returns the number of leading characters removed, and the
/// rest.
fn strip_wrapping(text: &str) -> (usize, &str) {
    const LABEL: &str = "ticket:";
    let is_wrapping =
        |c: char| is_layout(c) || "\"'`<()\u{ab}\u{bb}\u{2018}\u{2019}\u{201c}\u{201d}\u{201e}".contains(c);
    let mut rest = text.trim_start_matches(is_wrapping);
    while let Some((_, after)) =
        rest.split_at_checked(LABEL.len()).filter(|(label, _)| label.eq_ignore_ascii_case(LABEL))
    {
        rest = after.trim_start_matches(is_wrapping);
    }
    let skipped = text[..text.len() - rest.len()].chars().count();
    (skipped, rest.trim_end_matches(|c| is_wrapping(c) || c == '.'))
}

/// Returns whether mail and chat programs insert `character` when they quote or wrap a long word.
const fn is_layout(character: char) -> bool {
    character.is_whitespace() || matches!(character, '>' | '\u{ad}' | '\u{200b}' | '\u{feff}')
}

/// Base32 of RFC 4648 in lower case, without padding; upper case is read as lower case.
static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
    let mut specification = Specification::new();
    specification.symbols.push_str("abcdefghijklmnopqrstuvwxyz234567");
    specification.translate.from.push_str("ABCDEFGHIJKLMNOPQRSTUVWXYZ");
    specification.translate.to.push_str("abcdefghijklmnopqrstuvwxyz");
    #[expect(clippy::expect_used, reason = "a constant, checked by every test here")]
    specification.encoding().expect("the alphabet has 32 different symbols")
});

const fn is_base32(character: char) -> bool {
    character.is_ascii_alphabetic() || matches!(character, '2'..='7')
}

fn checksum(body: &[u8]) -> [u8; CHECKSUM_LEN] {
    let hash = blake3::derive_key("peerchannel/1 ticket checksum", body);
    std::array::from_fn(|i| hash[i])
}

fn transcript(encoded: &[u8]) -> Transcript {
    // No mesh id: it depends on the kind of credential, which the inviter need not know.
    let mut transcript = Transcript::new(CONTEXT, None);
    transcript.part(encoded);
    transcript
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use proptest::prelude::*;

    use super::*;

    fn node(byte: u8) -> NodeAddress {
        let addresses = ["192.0.2.7:4000", "[2001:db8::7]:4000"].map(|a| a.parse::<SocketAddr>().unwrap());
        NodeAddress::new(NodeId::from_bytes([byte; 32]), addresses).unwrap()
    }

    fn facts() -> TicketFacts {
        TicketFacts {
            mesh: MeshName::new("kitchen").unwrap(),
            nodes: vec![node(1), node(2)],
            inviter: NodeId::from_bytes([1; 32]),
            expires_ms: Some(1_800_000_000_000),
            grant: None,
        }
    }

    fn grant(uses: u32) -> Grant {
        let id = crate::GrantId::from_bytes([0xff; 16]);
        Grant { id, uses: std::num::NonZeroU32::new(uses), secret: [0xee; 32] }
    }

    fn ticket() -> Ticket {
        facts().unsigned().unwrap().sign(Signature::from_bytes([7; 64]))
    }

    #[test]
    fn ticket_round_trips_as_text() {
        let text = ticket().to_string();
        assert!(text.starts_with("pc1"), "{text}");
        assert!(text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit()), "{text}");
        assert_eq!(text.parse(), Ok(ticket()));
        assert_eq!(ticket().transcript(), facts().unsigned().unwrap().transcript());
    }

    #[test]
    fn ticket_parser_ignores_case_and_white_space() {
        let text = ticket().to_string();
        let (a, b) = text.split_at(40);
        assert_eq!(format!("  {a}\r\n  {b}\n").parse(), Ok(ticket()));
        assert_eq!(text.to_uppercase().parse(), Ok(ticket()));
    }

    #[test]
    fn quoting_around_pasted_ticket_is_ignored() {
        let text = ticket().to_string();
        let (a, b) = text.split_at(40);
        for form in [
            "\"T\"",
            "'T'",
            "`T`",
            "```\nT\n```",
            "T.",
            "ticket:T",
            "\u{201c}ticket: T\u{201d}.",
            "<T>",
            "\u{feff}T",
        ] {
            assert_eq!(form.replace('T', &text).parse(), Ok(ticket()), "{form}");
        }
        assert_eq!(format!("> > ticket:{a}\r\n> > {b}\r\n>").parse(), Ok(ticket()));
        let damaged = format!("\"{a}.{b}\"").parse::<Ticket>();
        assert_eq!(damaged, Err(ParseTicketError::Character { character: '.', position: 42 }));
    }

    #[test]
    fn invalid_ticket_text_has_specific_errors() {
        let text = ticket().to_string();
        let check = |text: &str, error: ParseTicketError| {
            assert_eq!(text.parse::<Ticket>(), Err(error), "{text}");
        };
        check("", ParseTicketError::Prefix(String::new()));
        check("pc", ParseTicketError::Prefix("pc".into()));
        check("hello world", ParseTicketError::Prefix("hello wo".into()));
        check("pcé", ParseTicketError::Prefix("pcé".into()));
        check("pc1", ParseTicketError::Checksum);
        check(&text.replacen("pc1", "pc2", 1), ParseTicketError::Version("2".into()));
        check(&text.replacen("pc1", "pc1 0", 1), ParseTicketError::Character { character: '0', position: 5 });
        check(&text[..text.len() - 1], ParseTicketError::Checksum);
        check(&"a".repeat(TICKET_TEXT_MAX + 1), ParseTicketError::TooLong(TICKET_TEXT_MAX + 1));
    }

    #[test]
    fn ticket_of_a_newer_version_is_rejected_with_an_error_that_names_the_version() {
        let content = proto::TicketContent { version: 2, ..Default::default() }.encode_to_vec();
        let body = proto::Ticket { content: content.into(), signature: Bytes::new() }.encode_to_vec();
        assert_eq!(Ticket::decode(body.into()), Err(ParseTicketError::Version("2".into())));
    }

    #[test]
    fn ticket_carries_the_first_four_distinct_websocket_urls() {
        let url = |port| WebSocketUrl::at(([192, 0, 2, 1], port).into());
        let unsigned = facts().unsigned().unwrap().with_websocket_urls([1, 2, 1, 3, 4, 5].map(url));
        let ticket = unsigned.sign(Signature::from_bytes([0; 64]));
        assert_eq!(ticket.websocket_urls(), [1, 2, 3, 4].map(url));
        assert_eq!(ticket.to_string().parse(), Ok(ticket));
    }

    #[test]
    fn a_ticket_names_one_to_eight_nodes() {
        let none = TicketFacts { nodes: vec![], ..facts() };
        assert_eq!(none.unsigned(), Err(TicketError::NoNodes));
        let many = TicketFacts { nodes: vec![node(1); 9], ..facts() };
        assert_eq!(many.unsigned(), Err(TicketError::TooManyNodes(9)));
        let content = proto::TicketContent {
            nodes: vec![node(1).to_proto(); 9],
            mesh_name: "kitchen".into(),
            ..Default::default()
        };
        let error = DecodeError::TooLong { field: "nodes", length: 9, limit: 8 };
        assert_eq!(facts_from_proto(&content), Err(error));
    }

    #[test]
    fn the_largest_ticket_fits_its_limit() {
        let addresses = (1..=16).map(|port| SocketAddr::from(([0x20; 16], 60_000 + port)));
        let node = NodeAddress::new(NodeId::from_bytes([9; 32]), addresses).unwrap();
        let facts = TicketFacts {
            mesh: MeshName::new(&"m".repeat(190)).unwrap(),
            nodes: vec![node; TICKET_NODES_MAX],
            inviter: NodeId::from_bytes([1; 32]),
            expires_ms: Some(u64::MAX),
            grant: Some(grant(u32::MAX)),
        };
        let ticket = facts.unsigned().unwrap().sign(Signature::from_bytes([7; 64]));
        let text = ticket.to_string();
        assert!(text.len() <= TICKET_TEXT_MAX, "{}", text.len());
        assert_eq!(text.parse(), Ok(ticket));
    }

    #[test]
    fn ticket_with_grant_round_trips_only_with_an_expiry() {
        let facts = TicketFacts { grant: Some(grant(3)), ..facts() };
        let ticket = facts.clone().unsigned().unwrap().sign(Signature::from_bytes([7; 64]));
        let again: Ticket = ticket.to_string().parse().unwrap();
        let (terms, secret) = again.grant().unwrap();
        assert_eq!((terms.inviter, terms.expires_ms, secret), (facts.inviter, 1_800_000_000_000, [0xee; 32]));
        assert_eq!(terms.uses.map(std::num::NonZeroU32::get), Some(3));
        assert!(!format!("{ticket:?}").contains("238"), "{ticket:?}");
        let endless = TicketFacts { expires_ms: None, ..facts };
        assert_eq!(endless.unsigned(), Err(TicketError::EndlessGrant));
    }

    #[test]
    fn ticket_expires_at_expiry_time() {
        assert!(!ticket().is_expired(1_799_999_999_999));
        assert!(ticket().is_expired(1_800_000_000_000));
        let forever = TicketFacts { expires_ms: None, ..facts() };
        let forever = forever.unsigned().unwrap().sign(Signature::from_bytes([0; 64]));
        assert!(!forever.is_expired(u64::MAX));
    }

    proptest! {
        #[test]
        fn one_wrong_character_is_always_noticed(at: prop::sample::Index, other in "[a-z2-7]") {
            let text = ticket().to_string();
            let index = at.index(text.len());
            let mut damaged = text.clone();
            damaged.replace_range(index..=index, &other);
            prop_assume!(damaged != text);
            prop_assert!(damaged.parse::<Ticket>().is_err());
        }

        #[test]
        fn arbitrary_text_never_panics(text in ".{0,200}", tail in "[a-z2-7]{0,200}") {
            let _ = text.parse::<Ticket>();
            let _ = format!("pc1{tail}").parse::<Ticket>();
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = Ticket::decode(bytes.into());
        }
    }
}
