//! The encryption and decryption of one message. Its plaintext is the length of its attributes as a varint, the
//! attributes, and the payload.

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
    /// used up. The result is a slice of `buffer`'s allocation.
    pub fn seal(
        &self,
        key: &[u8],
        attributes: &Attributes,
        payload: &[u8],
        buffer: &mut BytesMut,
    ) -> Option<Bytes> {
        let number = self.sealed.fetch_add(1, Ordering::Relaxed);
        let [.., high, middle, low] = (number < MESSAGES_MAX).then_some(number)?.to_be_bytes();
        let attributes = if attributes.is_empty() { Bytes::new() } else { attributes.to_bytes() };
        let start = self.envelope.len() + 3;
        reserve(buffer, key, start + 2 + attributes.len() + payload.len() + TAG_LEN);
        buffer.extend_from_slice(&self.envelope);
        buffer.extend_from_slice(&[high, middle, low]);
        match attributes.len() {
            length @ 0..0x80 => buffer.extend_from_slice(&[length as u8]),
            length => buffer.extend_from_slice(&[length as u8 | 0x80, (length >> 7) as u8]),
        }
        buffer.extend_from_slice(&attributes);
        buffer.extend_from_slice(payload);
        let tag = self.cipher.seal([high, middle, low], key, buffer.get_mut(start..)?)?;
        buffer.extend_from_slice(tag.as_ref());
        Some(buffer.split().freeze())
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
    /// The payload is a slice of `buffer`'s allocation.
    pub fn open(
        &self,
        key: &[u8],
        message: &SealedMessage<'_>,
        buffer: &mut BytesMut,
    ) -> Option<(Attributes, Bytes)> {
        reserve(buffer, key, message.ciphertext.len());
        buffer.extend_from_slice(message.ciphertext);
        let length = self.0.open(message.counter, key, buffer)?;
        buffer.truncate(length);
        let (start, length) = match **buffer {
            [length @ 0..0x80, ..] => (1, usize::from(length)),
            [low, high @ 0..0x80, ..] => (2, usize::from(low & 0x7f) | usize::from(high) << 7),
            _ => return None,
        };
        let attributes = match buffer.get(start..start + length)? {
            [] => Attributes::NONE,
            encoded => Attributes::from_bytes(encoded)?,
        };
        buffer.advance(start + length);
        Some((attributes, buffer.split().freeze()))
    }
}

/// Empties `buffer`, and makes room for `length` bytes. The value of a key may be kept for long, so it shares no
/// allocation.
fn reserve(buffer: &mut BytesMut, key: &[u8], length: usize) {
    buffer.clear();
    if !key.is_empty() {
        *buffer = BytesMut::with_capacity(length);
    } else if buffer.capacity() < length {
        *buffer = BytesMut::with_capacity(length.max(BUFFER_BYTES));
    }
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
