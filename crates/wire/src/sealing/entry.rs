//! The entries of a keyring.

use bytes::Bytes;
use prost::Message as _;

use super::Audience;
use crate::error::{DecodeError, limit};
use crate::expulsion::decode_name;
use crate::generated as proto;
use crate::id::{MeshId, Signature, array};
use crate::limits::{CERTIFICATE_CHAIN_MAX, KEY_ENTRY_MAX, MEMBER_CERTIFICATE_MAX};
use crate::name::MemberName;
use crate::transcript::Transcript;

const MEMBER: u8 = 1;
const GENERATION: u8 = 2;
const PARCEL: u8 = 3;

/// A hash that identifies an entry of a keyring, or a member in it.
pub type KeyId = [u8; 16];

/// The content of an entry. It has no secret in plain text.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyEntry {
    /// A member's certificate, followed by those of its inviters, in DER.
    Member(Vec<Bytes>),
    /// A generation of keys.
    Generation(KeyGeneration),
    /// Keys of a generation.
    Parcel(KeyParcel),
}

/// The announcement of a secret from which the keys of all channels are derived.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyGeneration {
    /// The member that created it.
    pub signer: KeyId,
    /// The value from which that member derives the secret.
    pub salt: [u8; 32],
    /// The public key of [`Audience::ROOT`].
    pub public_key: [u8; 32],
    /// The members that must get none of its secrets.
    pub exclusions: Vec<Exclusion>,
}

/// The scope of an [expulsion](crate::Expulsion), without its proof.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Exclusion {
    /// The member's name, in NFC.
    pub name: MemberName,
    /// It applies to certificates whose validity begins at or before this time, in seconds since 1970.
    pub through: u64,
    /// Whether it also applies to certificates without limits.
    pub is_unrestricted: bool,
}

impl Exclusion {
    /// Creates an exclusion.
    #[must_use]
    pub const fn new(name: MemberName, through: u64, is_unrestricted: bool) -> Self {
        Self { name, through, is_unrestricted }
    }
}

/// Public keys of a generation for publishers, and secrets for readers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyParcel {
    /// The member that made it.
    pub signer: KeyId,
    /// The entry of the generation.
    pub generation: KeyId,
    /// The public keys of some audiences.
    pub public_keys: Vec<(Audience, [u8; 32])>,
    /// For some members, their secrets, which only they can decrypt.
    pub grants: Vec<(KeyId, Bytes)>,
}

/// An entry with its encoding: a byte for the kind, the protobuf message, and a signature unless it is a member.
/// It is untrusted until the security crate has verified it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SignedKeyEntry {
    /// The hash of the kind and the message, so that a forwarder cannot make copies that count as new.
    pub id: KeyId,
    /// The content.
    pub entry: KeyEntry,
    /// The signer's signature over the [`transcript`](Self::transcript).
    pub signature: Option<Signature>,
    /// The encoding.
    pub encoded: Bytes,
}

impl SignedKeyEntry {
    /// Encodes an entry. `sign` returns the signer's signature over a transcript.
    pub fn new(mesh: &MeshId, entry: KeyEntry, sign: impl FnOnce(&[u8]) -> Signature) -> Self {
        let mut encoded = entry.encode();
        let id = id_of(&encoded);
        let signature =
            (!matches!(entry, KeyEntry::Member(_))).then(|| sign(transcript(mesh, &encoded).as_bytes()));
        encoded.extend(signature.iter().flat_map(Signature::as_bytes));
        Self { id, entry, signature, encoded: encoded.into() }
    }

    /// Encodes the entry for a member's certificates.
    #[must_use]
    pub fn member(chain: Vec<Bytes>) -> Self {
        let entry = KeyEntry::Member(chain);
        let encoded = entry.encode();
        Self { id: id_of(&encoded), entry, signature: None, encoded: encoded.into() }
    }

    /// Decodes an entry, and copies it out of its buffer.
    ///
    /// # Errors
    /// [`DecodeError`] if it is malformed, or of an unknown kind.
    pub fn decode(encoded: &[u8]) -> Result<Self, DecodeError> {
        limit("keyring entry", encoded.len(), KEY_ENTRY_MAX)?;
        if let Some(message) = encoded.strip_prefix(&[MEMBER]) {
            let chain = proto::KeyMember::decode(message)?.chain;
            limit("certificate chain", chain.len(), CERTIFICATE_CHAIN_MAX)?;
            limit("certificate", message.len(), MEMBER_CERTIFICATE_MAX)?;
            // It has no signature, so only its canonical encoding counts.
            return Ok(Self::member(chain));
        }
        let (signed, signature) = encoded.split_last_chunk().ok_or(DecodeError::Missing("signature"))?;
        let entry = match signed.split_first() {
            Some((&GENERATION, message)) => KeyEntry::Generation(KeyGeneration::decode(message)?),
            Some((&PARCEL, message)) => KeyEntry::Parcel(KeyParcel::decode(message)?),
            _ => return Err(DecodeError::Missing("a known kind of keyring entry")),
        };
        let (signature, encoded) = (Some(Signature::from_bytes(*signature)), Bytes::copy_from_slice(encoded));
        Ok(Self { id: id_of(signed), entry, signature, encoded })
    }

    /// Returns the bytes that the signer signs.
    #[must_use]
    pub fn transcript(&self, mesh: &MeshId) -> Transcript {
        transcript(mesh, self.encoded.split_last_chunk::<64>().map_or(&[], |(signed, _)| signed))
    }
}

fn id_of(signed: &[u8]) -> KeyId {
    let hash = blake3::derive_key("peerchannel/1 keyring entry id", signed);
    std::array::from_fn(|index| hash[index])
}

fn transcript(mesh: &MeshId, signed: &[u8]) -> Transcript {
    let mut transcript = Transcript::new("peerchannel/1 keyring entry", Some(mesh));
    transcript.part(signed);
    transcript
}

impl KeyEntry {
    fn encode(&self) -> Vec<u8> {
        let (kind, message) = match self {
            Self::Member(chain) => (MEMBER, proto::KeyMember { chain: chain.clone() }.encode_to_vec()),
            Self::Generation(generation) => (GENERATION, generation.encode()),
            Self::Parcel(parcel) => (PARCEL, parcel.encode()),
        };
        [&[kind][..], &message].concat()
    }
}

impl KeyGeneration {
    /// Encodes the generation without a signature.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let exclusion = |exclusion: &Exclusion| proto::KeyExclusion {
            name: exclusion.name.to_string(),
            through: exclusion.through,
            unrestricted: exclusion.is_unrestricted,
        };
        let [signer, salt, public_key] =
            [&self.signer[..], &self.salt, &self.public_key].map(Bytes::copy_from_slice);
        let exclusions = self.exclusions.iter().map(exclusion).collect();
        proto::KeyGeneration { signer, salt, public_key, exclusions }.encode_to_vec()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message = proto::KeyGeneration::decode(bytes)?;
        let exclusions = message.exclusions.iter().map(|exclusion| {
            Ok(Exclusion::new(decode_name(&exclusion.name)?, exclusion.through, exclusion.unrestricted))
        });
        Ok(Self {
            signer: array("signer", &message.signer)?,
            salt: array("salt", &message.salt)?,
            public_key: array("public key", &message.public_key)?,
            exclusions: exclusions.collect::<Result<_, DecodeError>>()?,
        })
    }
}

impl KeyParcel {
    fn encode(&self) -> Vec<u8> {
        let grant = |(member, sealed): &(KeyId, Bytes)| proto::KeyGrant {
            member: Bytes::copy_from_slice(member),
            sealed: sealed.clone(),
        };
        proto::KeyParcel {
            signer: Bytes::copy_from_slice(&self.signer),
            generation: Bytes::copy_from_slice(&self.generation),
            public_keys: self.public_keys.iter().map(|(it, key)| Audience::key_to_proto((it, key))).collect(),
            grants: self.grants.iter().map(grant).collect(),
        }
        .encode_to_vec()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let proto::KeyParcel { signer, generation, public_keys, grants } = proto::KeyParcel::decode(bytes)?;
        let grants = grants.into_iter().map(|grant| Ok((array("member", &grant.member)?, grant.sealed)));
        Ok(Self {
            signer: array("signer", &signer)?,
            generation: array("generation", &generation)?,
            public_keys: public_keys.into_iter().map(Audience::key_from_proto).collect::<Result<_, _>>()?,
            grants: grants.collect::<Result<_, DecodeError>>()?,
        })
    }
}
