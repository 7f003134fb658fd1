//! Tests of who can open which message, with keyrings that exchange their entries directly.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use peerchannel_wire::{
    Attributes, Audience, ChannelName, Envelope, Epoch, Exclusion, Expulsion, KeyEntry, KeyGeneration,
    KeyParcel, MemberCertificate, MemberName, MeshId, MeshName, SealedMessage, SignedKeyEntry,
};

use super::entries::BUDGET;
use super::roster::Member;
use super::{KeyFolder, Keyring, KeyringFault, MessageKey, SetRightsFault};
use crate::{Certification, Identity, Invitee, MemberCredential};

const NOW: Duration = Duration::from_secs(1_800_000_000);
const MESH: MeshId = MeshId::from_bytes([1; 32]);

struct Node {
    credential: MemberCredential,
    certification: Certification,
    keyring: Keyring,
}

fn name(text: &str) -> MemberName {
    MemberName::new(text).unwrap()
}

fn channel(text: &str) -> ChannelName {
    ChannelName::new(text).unwrap()
}

impl Node {
    fn new(credential: MemberCredential) -> Self {
        let shown =
            credential.holder().delegate(&MESH, &Identity::generate().node_id(), Epoch::new(1).unwrap());
        let certification = Certification::new(shown.unwrap(), credential.authorities().unwrap());
        Self {
            keyring: Keyring::new(MESH, &credential, certification.clone()).unwrap(),
            credential,
            certification,
        }
    }

    fn owner() -> Self {
        let (mesh, sealed) = (MeshName::new("m").unwrap(), ["#".parse().unwrap()]);
        Self::new(MemberCredential::create_sealed(&mesh, &name("owner"), sealed, NOW).unwrap())
    }

    fn invite(&mut self, member: &str, rights: &str) -> Self {
        let (key, invitee) = (Identity::generate(), Invitee::new(name(member), rights.parse().unwrap()));
        let issued = self.credential.enroll(&invitee, *key.node_id().as_bytes(), None, NOW).unwrap();
        let entries = self.keyring.welcome(&issued.chain, 1 << 20, NOW).unwrap();
        let mut node = Self::new(MemberCredential::unverified(&key, issued).unwrap());
        entries.iter().for_each(|entry| node.keyring.insert(entry, NOW).unwrap());
        node
    }

    fn learn(&mut self, other: &Self) {
        let (salt, own) = ([7; 32], self.keyring.entries());
        let (buckets, ids) = own.listing(&salt, &other.keyring.entries().digests(&salt));
        let (offered, _) = other.keyring.entries().difference(buckets, ids);
        offered.iter().for_each(|entry| _ = self.keyring.insert(entry, NOW));
    }

    fn expel(&self, member: &str) {
        let node = Identity::generate();
        let signer = (node.node_id(), Arc::new(Self::owner().shown()), NOW.as_secs());
        self.certification
            .expel(&Expulsion::new(&MESH, (&name(member), NOW.as_secs()), signer, |it| node.sign(it)));
    }

    fn shown(&self) -> MemberCertificate {
        (*self.certification.own()).clone()
    }

    fn rotate(&mut self) {
        self.keyring.create_generation(NOW);
        for generation in self.keyring.served_generations(NOW) {
            while self.keyring.serve(&generation, NOW) {}
        }
    }

    fn try_seal(&mut self, to: &str) -> Option<(ChannelName, Bytes)> {
        let sealer = self.keyring.sealer(&channel(to), NOW)?;
        Some((channel(to), sealer.seal(b"", &Attributes::NONE, b"secret", &mut BytesMut::new())?))
    }

    fn seal(&mut self, to: &str) -> (ChannelName, Bytes) {
        self.try_seal(to).unwrap()
    }

    fn opens(&mut self, message: &(ChannelName, Bytes)) -> bool {
        self.keyring
            .candidates(&message.0, &envelope(message), NOW)
            .keys
            .iter()
            .any(|key| opens(key, message))
    }

    fn discloses(&mut self, to: &Self, claimed: &str, message: &(ChannelName, Bytes)) -> bool {
        let Some(envelope) =
            Envelope::decode(SealedMessage::split(&message.1).unwrap().envelope, &channel(claimed))
        else {
            return false;
        };
        self.keyring
            .disclose(&to.shown(), (&channel(claimed), &envelope), NOW)
            .iter()
            .any(|key| opens(key, message))
    }

    fn id(&self) -> [u8; 16] {
        Member::read([0; 16], self.credential.chain()).unwrap().id
    }

    fn sign(&self, entry: KeyEntry) -> SignedKeyEntry {
        SignedKeyEntry::new(&MESH, entry, |transcript| self.credential.key().unwrap().sign(transcript))
    }
}

fn envelope((channel, payload): &(ChannelName, Bytes)) -> Envelope {
    Envelope::decode(SealedMessage::split(payload).unwrap().envelope, channel).unwrap()
}

fn opens(key: &zeroize::Zeroizing<[u8; 32]>, (_, payload): &(ChannelName, Bytes)) -> bool {
    let opened =
        MessageKey::new(key).open(b"", &SealedMessage::split(payload).unwrap(), &mut BytesMut::new());
    opened.is_some_and(|(_, plain)| plain == "secret")
}

#[test]
fn exactly_the_members_with_the_right_can_open_a_message() {
    let mut owner = Node::owner();
    let rights = [
        "publish:# publish:$x/#",
        "archive invite expel",
        "all",
        "read:#",
        "read:a/#",
        "read:a",
        "read:a/b",
        "read:+",
        "read:+/b",
        "read:a/+/c read:+/+/c",
        "read:+/b/#",
        "read:$x/+",
        "read:\u{e9}/#",
        "read:~ read:~/#",
    ];
    let mut nodes: Vec<_> =
        rights.iter().map(|rights| owner.invite(&rights.replace(' ', ""), rights)).collect();
    nodes.iter_mut().for_each(|node| node.learn(&owner));
    for is_shared in [true, false] {
        if !is_shared {
            nodes[0].expel("somebody");
            assert!(nodes[0].try_seal("a").is_none());
            nodes[0].rotate();
        }
        for to in
            ["a", "a/b", "a/b/c", "a/x/c", "b", "b/b", "$x/b", "$x/b/c", "a/+", "a/#", "e\u{301}/1", "~"]
        {
            let (publisher, readers) = nodes.split_first_mut().unwrap();
            let message = publisher.seal(to);
            assert_eq!(publisher.opens(&message), !is_shared, "the publisher in {to}");
            for reader in readers {
                reader.learn(publisher);
                let rights = reader.credential.rights().clone();
                assert_eq!(reader.opens(&message), rights.may_read(&message.0), "{rights} in {to}");
            }
        }
    }
}

#[test]
fn later_reader_opens_earlier_messages_or_gets_their_keys() {
    let mut owner = Node::owner();
    let mut sensor = owner.invite("sensor", "publish:sensors/7/#");
    let (message, other) = (sensor.seal("sensors/7/heat"), sensor.seal("sensors/7/door"));
    let mut admin = owner.invite("admin", "read:sensors/# invite");
    assert!(admin.opens(&message) && admin.invite("ann", "read:sensors/7/#").opens(&message));
    let mut narrow = admin.invite("narrow", "read:sensors/+/heat");
    assert!(!narrow.opens(&message) && admin.discloses(&narrow, "sensors/7/heat", &message));
    assert!(
        !admin.discloses(&narrow, "sensors/7/door", &other)
            && !admin.discloses(&narrow, "sensors/7/heat", &other)
    );

    // No member with all rights has listed the narrow pattern, so the sensor needs keys of its own.
    sensor.learn(&admin);
    assert!(sensor.try_seal("sensors/7/heat").is_none());
    sensor.rotate();
    narrow.learn(&sensor);
    assert!(narrow.opens(&sensor.seal("sensors/7/heat")));
}

#[test]
fn expelled_member_gets_nothing_from_those_that_know_only_the_generation() {
    let mut owner = Node::owner();
    let mut guest = owner.invite("guest", "read:a invite");
    let (mut ann, mut sensor) = (owner.invite("ann", "read:a"), owner.invite("sensor", "publish:a"));
    let (mut friend, before) = (guest.invite("friend", "read:a"), sensor.seal("a"));
    owner.learn(&guest);
    owner.expel("guest");
    owner.rotate();
    sensor.learn(&owner);
    let after = sensor.seal("a");
    for node in [&mut ann, &mut guest, &mut friend] {
        node.learn(&sensor);
    }
    assert!(ann.opens(&before) && ann.opens(&after) && guest.opens(&before));
    for out in [&mut guest, &mut friend] {
        assert!(!out.opens(&after) && !ann.discloses(out, "a", &after));
    }
}

#[test]
fn concurrent_expulsions_need_a_generation_that_excludes_both() {
    let mut owner = Node::owner();
    let mut guests = ["x", "y"].map(|guest| owner.invite(guest, "read:a"));
    let (mut second, mut sensor) = (owner.invite("second", "all"), owner.invite("sensor", "publish:a"));
    for (admin, guest) in [(&mut owner, "x"), (&mut second, "y")] {
        admin.expel(guest);
        admin.rotate();
        sensor.learn(admin);
    }
    assert!(sensor.try_seal("a").is_none());
    sensor.rotate();
    let message = sensor.seal("a");
    for node in guests.iter_mut().chain([&mut owner]) {
        node.learn(&sensor);
        assert_eq!(node.opens(&message), node.keyring.is_owner());
    }
}

#[test]
fn publisher_never_seals_to_keys_of_a_limited_or_expelled_member() {
    let mut owner = Node::owner();
    let (mut spy, mut thief) = (owner.invite("spy", "publish:a invite expel"), owner.invite("thief", "all"));
    let mut sensor = owner.invite("sensor", "publish:#");
    owner.expel("thief");
    sensor.expel("thief");
    for hostile in [&mut spy, &mut thief] {
        hostile.learn(&owner);
        hostile.expel("thief");
        hostile.rotate();
        sensor.learn(hostile);
        assert!(sensor.try_seal("a").is_none());
    }
    owner.rotate();
    sensor.learn(&owner);
    let prefix = envelope(&sensor.seal("a")).generation;
    let mut entries =
        owner.keyring.entries().all().into_iter().map(|it| SignedKeyEntry::decode(&it).unwrap());
    let generation = entries.find(|entry| entry.id.starts_with(&prefix)).unwrap().id;
    for hostile in [&spy, &thief] {
        let mut parcel = KeyParcel::default();
        (parcel.signer, parcel.generation) = (hostile.id(), generation);
        parcel.public_keys.push((Audience::of_channel(&channel("b")), [9; 32]));
        let _ = sensor.keyring.insert(&hostile.sign(KeyEntry::Parcel(parcel)).encoded, NOW);
        assert!(owner.opens(&sensor.seal("b")));
    }
}

#[test]
fn forged_and_foreign_entries_are_refused() {
    let mut owner = Node::owner();
    let spy = owner.invite("spy", "none");
    let mut forged = KeyGeneration::default();
    forged.signer = owner.id();
    let forged = spy.sign(KeyEntry::Generation(forged));
    assert_eq!(owner.keyring.insert(&forged.encoded, NOW), Err(KeyringFault::Signature));
    let padded = [spy.credential.chain(), owner.credential.chain()].concat();
    for chain in [Node::owner().invite("stranger", "all").credential.chain(), &padded] {
        let refused = owner.keyring.insert(&spy.sign(KeyEntry::Member(chain.to_vec())).encoded, NOW);
        assert!(matches!(refused, Err(KeyringFault::Certificate(_))), "{refused:?}");
    }
}

#[test]
#[ignore = "slow"]
fn flood_evicts_only_the_entries_of_its_inviter() {
    let mut owner = Node::owner();
    let (mut sensor, mut hostile) = (owner.invite("sensor", "publish:a"), owner.invite("hostile", "invite"));
    sensor.expel("somebody");
    sensor.rotate();
    let message = sensor.seal("a");
    owner.learn(&sensor);
    let puppet = hostile.invite("puppet", "none");
    owner.learn(&hostile);
    let mut junk = KeyGeneration::default();
    (junk.signer, junk.exclusions) =
        (puppet.id(), vec![Exclusion::new(name(&"x".repeat(64)), 1, false); 8000]);
    for salt in 0..64 {
        junk.salt[0] = salt;
        owner.keyring.insert(&puppet.sign(KeyEntry::Generation(junk.clone())).encoded, NOW).unwrap();
    }
    assert!(owner.keyring.evicted() > 0 && owner.keyring.entries().used(false) <= BUDGET);
    assert!(owner.opens(&message));
}

#[test]
fn serving_the_generations_of_a_limited_member_counts_against_that_member() {
    let mut owner = Node::owner();
    let mut sensor = owner.invite("sensor", "publish:a");
    sensor.expel("somebody");
    sensor.rotate();
    owner.invite("ann", "read:a");
    owner.learn(&sensor);
    let used = [true, false].map(|is_unrestricted| owner.keyring.entries().used(is_unrestricted));
    owner.rotate();
    assert!(owner.keyring.entries().used(true) == used[0] && owner.keyring.entries().used(false) > used[1]);
}

#[test]
fn excess_of_grants_evicts_no_generation() {
    let mut owner = Node::owner();
    let message = owner.invite("sensor", "publish:a").seal("a");
    owner.expel("somebody");
    owner.rotate();
    let mut parcel = KeyParcel::default();
    (parcel.signer, parcel.generation) = (owner.id(), owner.keyring.served_generations(NOW)[0]);
    for member in 0..50 {
        parcel.grants = vec![([member; 16], vec![0; 700_000].into())];
        owner.keyring.insert(&owner.sign(KeyEntry::Parcel(parcel.clone())).encoded, NOW).unwrap();
    }
    assert!(owner.keyring.evicted() > 0 && owner.opens(&message));
}

#[test]
fn member_regains_its_entry_from_an_expelled_inviter_that_certified_its_key() {
    let mut owner = Node::owner();
    let (mut victim, hostile) = (owner.invite("victim", "read:a"), owner.invite("hostile", "read:a invite"));
    // Of two chains with the same expiry, the one with the larger id wins.
    let rank = |chain: &[Bytes]| hostile.sign(KeyEntry::Member(chain.to_vec())).id;
    let key = *victim.credential.key().unwrap().node_id().as_bytes();
    let forged = (1..10_000).find_map(|extra| {
        let mut invitee = Invitee::new(name("victim"), "read:a".parse().unwrap());
        invitee.lifetime += Duration::from_secs(extra);
        let chain = hostile.credential.enroll(&invitee, key, None, NOW).unwrap().chain;
        (rank(&chain) > rank(victim.credential.chain())).then(|| hostile.sign(KeyEntry::Member(chain)))
    });
    for node in [&mut owner, &mut victim] {
        node.keyring.insert(&forged.as_ref().unwrap().encoded, NOW).unwrap();
        node.expel("hostile");
    }
    owner.rotate();
    victim.learn(&owner);
    assert!(!victim.opens(&owner.seal("a")));
    victim.keyring.renew(&victim.credential, NOW);
    owner.learn(&victim);
    owner.rotate();
    victim.learn(&owner);
    assert!(victim.opens(&owner.seal("a")));
}

/// Has an inviter certify another member's name and key, with a start of validity at `since`.
fn plant(inviter: &Node, of: &Node, since: Duration) -> Bytes {
    let invitee = Invitee::new(of.credential.name().clone(), "none".parse().unwrap());
    let key = *of.credential.key().unwrap().node_id().as_bytes();
    let issued = inviter.credential.enroll(&invitee, key, Some(since.as_secs() - 1), NOW).unwrap();
    SignedKeyEntry::member(issued.chain).encoded
}

#[test]
fn later_certificate_from_an_inviter_cannot_date_a_change_of_rights() {
    for since in [NOW, NOW + Duration::from_hours(20)] {
        let mut owner = Node::owner();
        let inviter = owner.invite("inviter", "invite");
        let ann = owner.invite("ann", "read:a");
        owner.keyring.insert(&plant(&inviter, &ann, since), NOW).unwrap();
        let plan =
            owner.keyring.plan_rights(&owner.credential, &name("ann"), &"read:b".parse().unwrap(), NOW);
        assert_eq!(plan.unwrap_err(), SetRightsFault::Ambiguous);
    }
}

#[test]
fn only_a_member_that_could_expel_another_changes_its_rights() {
    let mut owner = Node::owner();
    let inviter = owner.invite("inviter", "invite");
    let admin = owner.invite("admin", "invite expel");
    let limited = owner.invite("limited", "read:a");
    let unlimited = owner.invite("unlimited", "all");
    for (issuer, member, is_adopted) in
        [(&inviter, &limited, false), (&admin, &limited, true), (&admin, &unlimited, false)]
    {
        let entry = plant(issuer, member, NOW);
        assert_eq!(member.credential.with_changed_rights(&entry, NOW).is_some(), is_adopted);
    }
}

#[test]
fn member_with_new_rights_keeps_its_expiry_and_its_earlier_keys() {
    let mut owner = Node::owner();
    let mut ann = owner.invite("ann", "read:a read:b");
    let earlier = owner.seal("a");
    let later = NOW + Duration::from_hours(24);
    let rights = "read:a read:c".parse().unwrap();
    let plan = owner.keyring.plan_rights(&owner.credential, &name("ann"), &rights, later).unwrap().unwrap();
    owner.keyring.add_planned(&plan, later);
    let node = Identity::generate();
    let signer = (node.node_id(), Arc::new(owner.shown()), later.as_secs());
    owner
        .certification
        .expel(&Expulsion::new(&MESH, (&name("ann"), plan.through()), signer, |it| node.sign(it)));
    owner.rotate();

    let entry = owner.keyring.reinstatement(&ann.shown(), later).unwrap();
    let changed = ann.credential.with_changed_rights(&entry, later).unwrap();
    assert_eq!((changed.rights(), changed.expires()), (&rights, ann.credential.expires()));
    ann.learn(&owner);
    ann.keyring.renew(&changed, later);
    assert!(ann.opens(&earlier) && ann.opens(&owner.seal("c")));
    assert!(!ann.opens(&owner.seal("b")));
}

#[test]
fn exclusion_that_no_expulsion_could_have_is_ignored() {
    let mut owner = Node::owner();
    let (mut ann, admin) = (owner.invite("ann", "read:a"), owner.invite("admin", "all"));
    let mut forged = KeyGeneration::default();
    (forged.signer, forged.exclusions) = (admin.id(), vec![Exclusion::new(name("ann"), u64::MAX, true)]);
    owner.keyring.insert(&admin.sign(KeyEntry::Generation(forged)).encoded, NOW).unwrap();
    owner.expel("somebody");
    owner.rotate();
    ann.learn(&owner);
    assert!(ann.opens(&owner.seal("a")));
}

#[test]
fn later_administrator_awaits_the_grant_that_the_owner_has() {
    let mut owner = Node::owner();
    let (mut sensor, mut admin) = (owner.invite("sensor", "publish:a"), owner.invite("admin", "all"));
    sensor.expel("somebody");
    sensor.rotate();
    let envelope = envelope(&sensor.seal("a"));
    admin.learn(&sensor);
    owner.learn(&sensor);
    assert!(admin.keyring.awaits_grant(&envelope) && !owner.keyring.awaits_grant(&envelope));
    owner.rotate();
    admin.learn(&owner);
    assert!(!admin.keyring.awaits_grant(&envelope));
}

#[test]
fn message_is_bound_to_its_key_and_keeps_its_attributes() {
    let mut owner = Node::owner();
    owner.rotate();
    let mut attributes = Attributes::NONE;
    attributes.headers.append("name", "v".repeat(4000)).unwrap();
    let sealer = owner.keyring.sealer(&channel("a"), NOW).unwrap();
    let [first, second] =
        [(); 2].map(|()| sealer.seal(b"k", &attributes, b"x", &mut BytesMut::new()).unwrap());
    assert_ne!(first[first.len() - 17..], second[second.len() - 17..]);
    let key = MessageKey::new(
        &owner.keyring.candidates(&channel("a"), &envelope(&(channel("a"), first.clone())), NOW).keys[0],
    );
    let open = |with: &[u8]| key.open(with, &SealedMessage::split(&first).unwrap(), &mut BytesMut::new());
    assert_eq!((open(b"k"), open(b"other")), (Some((attributes, "x".into())), None));
}

#[test]
fn processes_share_a_folder_and_damage_is_contained() {
    let (mut owner, folder) = (Node::owner(), tempfile::tempdir().unwrap());
    let mut ann = owner.invite("ann", "read:a");
    let open = || KeyFolder::new(folder.path().join("keys"), &MESH, &ann.credential);
    let (mut first, mut second, entries) = (open(), open(), ann.keyring.entries().all());
    first.append(&entries[..1]).unwrap();
    second.append(&entries[2..]).unwrap();
    first.replace(&entries[..2]).unwrap();
    let (stored, mut reopened) = (open().load().unwrap(), open());
    assert_eq!(stored.len(), entries.len());
    assert!(
        KeyFolder::new(folder.path().join("keys"), &MESH, &Node::owner().credential)
            .load()
            .unwrap()
            .is_empty()
    );
    ann = Node::new(ann.credential);
    let restored = ann.keyring.restore(stored, NOW);
    ann.keyring.note_saved(&restored);
    assert!(ann.opens(&owner.seal("a")) && ann.keyring.entries().unsaved().is_empty());

    reopened.load().unwrap();
    reopened.replace(&entries).unwrap();
    let file = std::fs::read_dir(folder.path().join("keys")).unwrap().next().unwrap().unwrap().path();
    let content = std::fs::read(&file).unwrap();
    std::fs::write(&file, &content[..content.len() - 5]).unwrap();
    let mut damaged = KeyFolder::new(folder.path().join("keys"), &MESH, &ann.credential);
    let intact = damaged.load().unwrap();
    assert!(intact == entries[..entries.len() - 1] && damaged.damaged().eq([file.clone()]));
    damaged.replace(&intact).unwrap();
    assert!(!file.exists() && file.with_added_extension("damaged").exists());
}

#[test]
fn member_with_only_its_credential_seals_for_the_owner() {
    let mut owner = Node::owner();
    let mut inviter = owner.invite("inviter", "publish:a invite");
    let mut sensor = Node::new(inviter.invite("sensor", "publish:a").credential);
    sensor.rotate();
    let message = sensor.seal("a");
    owner.learn(&sensor);
    assert!(owner.opens(&message));
}

#[test]
fn inviter_cannot_hide_the_sealed_channels() {
    let (owner, key) = (Node::owner(), Identity::generate());
    let invitee = Invitee::new(name("ann"), "publish:a".parse().unwrap());
    let mut issued = owner.credential.enroll(&invitee, *key.node_id().as_bytes(), None, NOW).unwrap();
    let mut authority = issued.authority.to_vec();
    let at = authority.windows(3).position(|bytes| bytes == b"\x0a\x01#").unwrap();
    authority[at + 2] = b'x';
    issued.authority = authority.into();
    let refused = MemberCredential::unverified(&key, issued).unwrap_err();
    assert!(refused.to_string().contains("not self-signed"), "{refused}");
}
