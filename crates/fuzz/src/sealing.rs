//! A fuzz target for sealed channels: payloads, frames, keyring entries and the keyring's files.
//!
//! The first input byte selects the parser. Genuine objects are fuzzed by XORing the input onto them.

use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use peerchannel_security::{
    Certification, Identity, Invitee, KeyFolder, Keyring, MemberCredential, MessageKey,
};
use peerchannel_wire::{
    Attributes, Audience, ChannelName, Envelope, Epoch, KeyEntry, KeyFrame, MemberName, MeshId, MeshName,
    NodeId, SealedChannels, SealedMessage, SignedKeyEntry,
};

use crate::certificates::UNIX_TIME;
use crate::permissions::changed;

const MESH: MeshId = MeshId::from_bytes([1; 32]);
const PLAINTEXT: &[u8] = b"21.5";

struct Genuine {
    owner: MemberCredential,
    entries: Vec<Bytes>,
    channel: ChannelName,
    /// A payload with two recipients.
    payload: Bytes,
}

static GENUINE: LazyLock<Genuine> = LazyLock::new(|| genuine().expect("fixed parameters"));

fn genuine() -> Option<Genuine> {
    let (mesh, name) = (MeshName::new("m").ok()?, MemberName::new("ann").ok()?);
    let owner = MemberCredential::create_sealed(&mesh, &name, ["#".parse().ok()?], UNIX_TIME).ok()?;
    let (invitee, key) = (Invitee::new(name, "read:+/b".parse().ok()?), Identity::from_seed(&[2; 32]));
    let issued = owner.enroll(&invitee, *key.node_id().as_bytes(), None, UNIX_TIME).ok()?;
    let (mut keyring, channel) = (keyring_of(&owner)?, ChannelName::new("a/b").ok()?);
    let entries = keyring.welcome(&issued.chain, usize::MAX, UNIX_TIME).ok()?;
    let payload =
        keyring.sealer(&channel, UNIX_TIME)?.seal(b"", &Attributes::NONE, PLAINTEXT, &mut BytesMut::new())?;
    Some(Genuine { owner, entries, channel, payload })
}

fn keyring_of(member: &MemberCredential) -> Option<Keyring> {
    let shown = member.holder().delegate(&MESH, &NodeId::from_bytes([3; 32]), Epoch::new(1)?).ok()?;
    Keyring::new(MESH, member, Certification::new(shown, member.authorities().ok()?)).ok()
}

pub(crate) fn run(input: &[u8]) {
    let Some((kind, bytes)) = input.split_first() else { return };
    match kind % 4 {
        0 => parsers(bytes),
        1 => drop(message(bytes)),
        2 => drop(entry(usize::from(kind / 4), bytes)),
        _ => drop(stored_entry(usize::from(kind / 4), bytes)),
    }
}

fn parsers(bytes: &[u8]) {
    let copy = Bytes::copy_from_slice(bytes);
    let _ = (SealedChannels::decode(bytes), Audience::decode_keys(bytes), SignedKeyEntry::decode(bytes));
    let _ = (KeyFolder::parse(&copy), KeyFrame::decode(copy));
    if let Some(envelope) = Envelope::decode(bytes, &GENUINE.channel) {
        assert_eq!(envelope.encode(), bytes);
    }
}

/// No change of a payload yields another plaintext.
fn message(input: &[u8]) -> Option<()> {
    let Genuine { owner, entries, channel, payload } = &*GENUINE;
    let payload = changed(payload, input);
    let sealed = SealedMessage::split(&payload)?;
    let (envelope, mut keyring) = (Envelope::decode(sealed.envelope, channel)?, keyring_of(owner)?);
    keyring.restore(entries.clone(), UNIX_TIME);
    let keys = keyring.candidates(channel, &envelope, UNIX_TIME).keys;
    let (_, plaintext) =
        keys.iter().find_map(|key| MessageKey::new(key).open(b"", &sealed, &mut BytesMut::new()))?;
    assert_eq!(plaintext, PLAINTEXT);
    Some(())
}

/// No change of a signed entry is accepted.
fn entry(index: usize, input: &[u8]) -> Option<()> {
    let Genuine { owner, entries, .. } = &*GENUINE;
    let (earlier, rest) = entries.split_at(index % entries.len());
    let (genuine, mut keyring) = (SignedKeyEntry::decode(rest.first()?).ok()?, keyring_of(owner)?);
    keyring.restore(earlier.to_vec(), UNIX_TIME);
    let encoded = changed(&genuine.encoded, input);
    keyring.insert(&encoded, UNIX_TIME).ok()?;
    assert!(matches!(genuine.entry, KeyEntry::Member(_)) || encoded == genuine.encoded);
    Some(())
}

/// Skips the signatures, so that the code behind them gets what a hostile signer could send.
fn stored_entry(index: usize, input: &[u8]) -> Option<()> {
    let Genuine { owner, entries, channel, .. } = &*GENUINE;
    let (mut entries, mut keyring) = (entries.clone(), keyring_of(owner)?);
    let entry = entries.get_mut(index % GENUINE.entries.len())?;
    *entry = changed(entry, input).into();
    keyring.restore(entries, UNIX_TIME);
    for generation in keyring.served_generations(UNIX_TIME) {
        keyring.serve(&generation, UNIX_TIME);
    }
    keyring.sealer(channel, UNIX_TIME).map(drop)
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let Genuine { entries, channel, payload, .. } = &*GENUINE;
    let envelope = SealedMessage::split(payload).map_or_default(|sealed| sealed.envelope);
    let frames =
        [KeyFrame::Listing(1, vec![[1; 16]]), KeyFrame::Request(channel.clone(), payload.slice(..20))];
    let frames = frames.map(|frame| frame.encode().slice(1..));
    let plain = [envelope, b"peerchannel-keys 1\n\0\0\0\x01\x01"].into_iter();
    let plain = plain.chain(frames.iter().chain(entries).map(AsRef::as_ref));
    let masks = [1, 2, 3, 6, 7, 10, 11, 14, 15].map(|kind| [&[kind][..], &[0; 300]].concat());
    plain.map(|bytes| [&[0], bytes].concat()).chain(masks).collect()
}
