//! A member with modified software, which records what it forwards and tries to decrypt it.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use peerchannel::filter::{FilterView, Verdict};
use peerchannel::security::MemberCredential;
use peerchannel::{ChannelName, Join, MeshId, NodeId};
use peerchannel_security::{Certification, KeyFolder, Keyring, MessageKey};
use peerchannel_wire::{Envelope, Epoch, SealedMessage};

/// The channels, keys and payloads that some nodes have seen.
#[derive(Clone, Default)]
pub(crate) struct Wiretap(Arc<Mutex<Vec<(ChannelName, Bytes, Bytes)>>>);

impl Wiretap {
    pub(crate) fn on(&self, join: Join) -> Join {
        let seen = self.0.clone();
        join.filter(move |view: &FilterView<'_>| {
            seen.lock().unwrap().push((view.channel.clone(), view.key.clone(), view.payload.clone()));
            Verdict::LocalAndRemote
        })
    }

    pub(crate) fn contains(&self, text: &str) -> bool {
        let has = |payload: &Bytes| payload.windows(text.len()).any(|bytes| bytes == text.as_bytes());
        self.0.lock().unwrap().iter().any(|(.., payload)| has(payload))
    }

    /// Returns the texts that a member can decrypt, if it ignores its expulsion and has the keyrings of `member_files`.
    pub(crate) fn decrypt(
        &self,
        mesh: MeshId,
        credential: &MemberCredential,
        member_files: &[&Path],
    ) -> BTreeSet<String> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let shown = credential.holder().delegate(&mesh, &NodeId::from_bytes([1; 32]), Epoch::new(1).unwrap());
        let certification = Certification::new(shown.unwrap(), credential.authorities().unwrap());
        let mut keyring = Keyring::new(mesh, credential, certification).unwrap();
        for file in member_files {
            keyring.restore(
                KeyFolder::new(file.with_added_extension("keys"), &mesh, credential).load().unwrap(),
                now,
            );
        }
        let open = |(channel, key, payload): &(ChannelName, Bytes, Bytes)| {
            let sealed = SealedMessage::split(payload)?;
            let keys = keyring.candidates(channel, &Envelope::decode(sealed.envelope, channel)?, now).keys;
            let (_, plain) =
                keys.iter().find_map(|it| MessageKey::new(it).open(key, &sealed, &mut BytesMut::new()))?;
            Some(String::from_utf8_lossy(&plain).into_owned())
        };
        self.0.lock().unwrap().iter().filter_map(open).collect()
    }
}
