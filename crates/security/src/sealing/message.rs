//! The encryption and decryption of one message.
//!
//! The plaintext is the payload, so that the cipher can read it without a copy. If the counter has [`HAS_ATTRIBUTES`],
//! the length of the attributes and the attributes precede it.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf as _, Bytes, BytesMut};
use peerchannel_wire::{Attributes, Audience, ChannelName, Envelope, KeyId, Recipient, SealedMessage};
use zeroize::Zeroizing;

use super::crypto::{Cipher, PrivateKey, Secret, TAG_LEN, encapsulate};

/// Maximum number of messages under one key. Even at 1 MiB each, a distinguisher's advantage stays below 2^-50.
const MESSAGES_MAX: u64 = 1 << 22;

/// Size of the buffers that small messages share, as those of a received batch do.
const BUFFER_BYTES: usize = 16 << 10;

/// Size of the largest message whose buffer is kept for reuse.
const SHARED_BYTES_MAX: usize = 64 << 10;

/// A flag in the first byte of the counter. As part of the nonce, it is authenticated.
const HAS_ATTRIBUTES: u8 = 0x80;

/// Encrypts the messages of one channel under one key.
pub struct Sealer {
    envelope: Vec<u8>,
    cipher: Cipher,
    sealed: AtomicU64,
}

impl Sealer {
    /// Creates a key, and its envelope for audiences with their public keys. Returns `None` if one is invalid.
    pub(super) fn new(
        generation: &KeyId,
        channel: &ChannelName,
        audiences: Vec<(Audience, [u8; 32])>,
    ) -> Option<Self> {
        let (info, mut key, mut recipients) = (info(generation, channel), Secret::default(), Vec::new());
        for (audience, public_key) in audiences {
            let (encapsulation, mut context) = encapsulate(&public_key, &info)?;
            let wrapped = if recipients.is_empty() {
                context.export(b"", &mut key[..]).ok()?;
                None
            } else {
                Some(context.seal(&key[..], b"").ok()?.try_into().ok()?)
            };
            recipients.push(Recipient::new(audience, encapsulation, wrapped));
        }
        recipients.first()?;
        let envelope = Envelope::new(*generation.first_chunk()?, recipients).encode();
        Some(Self { envelope, cipher: Cipher::new(&key), sealed: AtomicU64::new(0) })
    }

    /// Returns the sealed payload of a message, which is bound to its `key`. Returns `None` once this sealer is
    /// used up. The result may be a slice of `buffer`'s allocation.
    pub fn seal(
        &self,
        key: &[u8],
        attributes: &Attributes,
        payload: &[u8],
        buffer: &mut BytesMut,
    ) -> Option<Bytes> {
        let number = self.sealed.fetch_add(1, Ordering::Relaxed);
        let [.., high, middle, low] = (number < MESSAGES_MAX).then_some(number)?.to_be_bytes();
        let counter = [if attributes.is_empty() { high } else { high | HAS_ATTRIBUTES }, middle, low];
        let joined;
        let plaintext = if attributes.is_empty() {
            payload
        } else {
            let encoded = attributes.to_bytes();
            joined = [&u16::try_from(encoded.len()).ok()?.to_be_bytes(), &encoded[..], payload].concat();
            &joined
        };
        let mut sealed =
            allocate(buffer, key, self.envelope.len() + counter.len() + plaintext.len() + TAG_LEN);
        let (envelope, rest) = sealed.split_at_mut(self.envelope.len());
        envelope.copy_from_slice(&self.envelope);
        let (start, ciphertext) = rest.split_first_chunk_mut()?;
        *start = counter;
        self.cipher.seal(counter, key, plaintext, ciphertext)?;
        Some(sealed.freeze())
    }
}

/// The key of the messages that share an envelope.
pub struct MessageKey(Cipher);

impl MessageKey {
    /// Creates a key from its bytes.
    #[must_use]
    pub fn new(key: &Zeroizing<[u8; 32]>) -> Self {
        Self(Cipher::new(key))
    }

    /// Returns the attributes and the payload of a message, or `None` if it was not sealed with this key for `key`.
    /// The payload may be a slice of `buffer`'s allocation.
    pub fn open(
        &self,
        key: &[u8],
        message: &SealedMessage<'_>,
        buffer: &mut BytesMut,
    ) -> Option<(Attributes, Bytes)> {
        let mut plaintext = allocate(buffer, key, message.ciphertext.len());
        let length = self.0.open(message.counter, key, message.ciphertext, &mut plaintext)?;
        plaintext.truncate(length);
        if message.counter[0] & HAS_ATTRIBUTES == 0 {
            return Some((Attributes::NONE, plaintext.freeze()));
        }
        let length = usize::from(plaintext.try_get_u16().ok()?);
        let attributes = Attributes::from_bytes(plaintext.get(..length)?)?;
        plaintext.advance(length);
        Some((attributes, plaintext.freeze()))
    }
}

/// Returns `length` bytes, from `buffer` if possible. Its allocation is reused once all its messages are dropped, while
/// it is still in the CPU's cache. A large message and the value of a key, which may be kept for long, get their own.
fn allocate(buffer: &mut BytesMut, key: &[u8], length: usize) -> BytesMut {
    if !key.is_empty() || length > SHARED_BYTES_MAX {
        return BytesMut::zeroed(length);
    }
    buffer.clear();
    if !buffer.try_reclaim(length) {
        *buffer = BytesMut::with_capacity(length.max(BUFFER_BYTES));
    }
    buffer.resize(length, 0);
    buffer.split()
}

/// Recovers a message's key with the secret of one recipient's audience. A wrong secret may give a wrong key.
pub(super) fn recover(
    secret: &Secret,
    recipient: &Recipient,
    generation: &KeyId,
    channel: &ChannelName,
) -> Option<Secret> {
    let (private, _) = PrivateKey::derive(secret);
    let mut context = private.decapsulate(&recipient.encapsulation, &info(generation, channel))?;
    let mut key = Secret::default();
    match &recipient.wrapped {
        None => context.export(b"", &mut key[..]).ok()?,
        Some(wrapped) => key.copy_from_slice(Zeroizing::new(context.open(wrapped, b"").ok()?).get(..32)?),
    }
    Some(key)
}

/// Binds a key to its channel, so that a request under the name of another channel yields nothing useful.
fn info(generation: &KeyId, channel: &ChannelName) -> Vec<u8> {
    [b"peerchannel/1 message key", &generation[..], channel.as_str().as_bytes()].concat()
}

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sealer(redacted)")
    }
}

impl fmt::Debug for MessageKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MessageKey(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    fn open(key: &[u8], hex: &str, buffer: &mut BytesMut) -> Option<(Attributes, Bytes)> {
        let envelope = [&[1][..], &[0; 8], &[1, 0], &[0; 32]].concat();
        let payload = [envelope, HEXLOWER.decode(hex.as_bytes()).unwrap()].concat();
        MessageKey::new(&[7; 32].into()).open(key, &SealedMessage::split(&payload)?, buffer)
    }

    /// Archives hold such messages. Another implementation encrypted these as docs/protocol.md section 13.2 says.
    #[test]
    fn messages_of_version_1_open_unless_their_flag_is_changed() {
        let (plain, attributed) = (
            "000001582dd50c5bf462f887f4b79aa17309d42bf56eb904",
            "800002551c5f1b8110db25350cf90b9361fa447c79ee4a79bbaf22daeb78",
        );
        let buffer = &mut BytesMut::new();
        assert_eq!(open(b"", plain, buffer), Some((Attributes::NONE, "hello".into())));
        let (attributes, payload) = open(b"k", attributed, buffer).unwrap();
        assert_eq!((attributes.id.unwrap().as_str(), &payload[..]), ("id", &b"hello"[..]));
        assert_eq!(open(b"", &plain.replacen('0', "8", 1), buffer), None);
        assert_eq!(open(b"k", &attributed.replacen('8', "0", 1), buffer), None);
    }

    #[test]
    fn buffer_is_reused_only_after_its_messages_are_dropped() {
        let buffer = &mut BytesMut::new();
        let first = allocate(buffer, b"", BUFFER_BYTES).as_ptr();
        let kept = allocate(buffer, b"", BUFFER_BYTES);
        assert_eq!(kept.as_ptr(), first);
        assert_ne!(allocate(buffer, b"", BUFFER_BYTES).as_ptr(), first);
        assert!(allocate(buffer, b"", SHARED_BYTES_MAX + 1).freeze().is_unique());
        assert!(allocate(buffer, b"key", 1).freeze().is_unique());
    }
}
