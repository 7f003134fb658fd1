//! [`Keyring`]: one member's replica of the keys of a mesh, which verifies what other members send.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_wire::limits::RECIPIENTS_MAX;
use peerchannel_wire::{
    ChannelName, DecodeError, Envelope, Exclusion, KeyEntry, KeyGeneration, KeyId, KeyParcel,
    MemberCertificate, MemberName, MeshId, Right, Rights, SealedChannels, SignedKeyEntry,
};
use thiserror::Error;
use zeroize::Zeroizing;

use super::crypto::{PrivateKey, Secret, derive};
use super::entries::{BUDGET, Charge, KeyEntries};
use super::generation::{Generation, Source};
use super::message::{Sealer, recover};
use super::readers::{Readers, addresses};
use super::rights_change::{RightsPlan, SetRightsFault};
use super::roster::{
    MEMBERS_MAX, Member, ReinstateFault, Roster, RosterEntry, displaced, reinstatable, replaced, successor,
};
use crate::certificate::{DATED_AHEAD_MAX, Expelled, Lineage, predates_roster};
use crate::{CLOCK_SKEW, CertificateFault, Certification, Identity, MemberCredential, verify};

/// The certificates, generations and grants that one member knows. It does no I/O, and `now` is the time since 1970.
///
/// Every member keeps and forwards every entry, since none has a secret in plain text. The certificates are the mesh's
/// *roster*, and the only entries unless it has sealed channels.
pub struct Keyring {
    mesh: MeshId,
    sealed: SealedChannels,
    certification: Certification,
    me: KeyId,
    signing_key: Identity,
    private_key: PrivateKey,
    roster: Roster,
    /// Whether the mesh may have enrolled members before it had a roster.
    predates_roster: bool,
    generations: BTreeMap<KeyId, Generation>,
    entries: KeyEntries,
    revision: u64,
    own_version: u64,
    evicted: u64,
    /// The cached result of `expelled`, with the revision, number of expulsions and minute that it is for.
    expelled: Option<([u64; 3], Arc<Expelled>)>,
}

/// Why an entry is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum KeyringFault {
    /// It is malformed, or from a later release.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// Its certificates are not those of a member.
    #[error(transparent)]
    Certificate(#[from] CertificateFault),
    /// Its signature is invalid.
    #[error("its signature is invalid")]
    Signature,
    /// Its signer or generation is not in the keyring.
    #[error("it refers to an unknown entry")]
    Dangling,
    /// Its signer may not hand out these keys.
    #[error("its signer lacks the right")]
    Forbidden,
}

/// The keys that may open the messages of one envelope.
#[derive(Default)]
#[non_exhaustive]
pub struct Candidates {
    /// The keys, which are secrets.
    pub keys: Vec<Zeroizing<[u8; 32]>>,
    /// Whether a trusted secret was tried, so that a message that none of the keys opens is invalid.
    pub is_conclusive: bool,
    /// Whether the keyring has the envelope's generation.
    pub is_known: bool,
    /// Whether the envelope is only for wider patterns than this member's, so that no grant will ever open it.
    pub is_for_wider_readers: bool,
}

/// Whether an entry has yet to be verified.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Remote,
    Local,
}

impl Keyring {
    /// Creates a keyring with only this member and the owner.
    ///
    /// # Errors
    /// [`CertificateFault`] if the credential has no usable Ed25519 key.
    pub fn new(
        mesh: MeshId,
        credential: &MemberCredential,
        certification: Certification,
    ) -> Result<Self, CertificateFault> {
        let signing_key = credential.key().ok_or(CertificateFault::WrongUsage)?;
        let private_key = PrivateKey::of_member(&signing_key).ok_or(CertificateFault::WrongUsage)?;
        let me = Member::read([0; 16], credential.chain())?.id;
        let (roster, generations, entries, expelled) = Default::default();
        let sealed = credential.sealed_channels().clone();
        let mut keyring = Self {
            mesh,
            sealed,
            certification,
            me,
            signing_key,
            private_key,
            roster,
            predates_roster: predates_roster(credential.authority()),
            generations,
            entries,
            revision: 0,
            own_version: 0,
            evicted: 0,
            expelled,
        };
        keyring.add_own(KeyEntry::Member(credential.chain().to_vec()), Duration::ZERO);
        keyring.insert_valid(credential.owner_entry().into_iter().collect(), Duration::ZERO);
        Ok(keyring)
    }

    /// Verifies and adds an entry from another member.
    ///
    /// # Errors
    /// [`KeyringFault`]. Nothing is changed.
    pub fn insert(&mut self, encoded: &[u8], now: Duration) -> Result<(), KeyringFault> {
        self.add(SignedKeyEntry::decode(encoded)?, Origin::Remote, now)
    }

    /// Adds the entries that this member has stored, without verifying their signatures again. Returns their ids.
    pub fn restore(&mut self, mut stored: Vec<Bytes>, now: Duration) -> BTreeSet<KeyId> {
        stored.sort_by_key(|encoded| encoded.first().copied());
        let mut ids = BTreeSet::new();
        for entry in stored.iter().filter_map(|encoded| SignedKeyEntry::decode(encoded).ok()) {
            ids.insert(entry.id);
            // A parcel can outlast its evicted generation on disk.
            let _ = self.add(entry, Origin::Local, now);
        }
        self.evicted = 0;
        ids
    }

    /// Adds those of some entries that are valid, in any order.
    pub fn insert_valid(&mut self, mut entries: Vec<Bytes>, now: Duration) {
        entries.sort_by_key(|encoded| encoded.first().copied());
        entries.iter().for_each(|entry| _ = self.insert(entry, now));
    }

    /// Adds this member's renewed certificates, which may have other rights.
    pub fn renew(&mut self, credential: &MemberCredential, now: Duration) {
        let Ok(own) = Member::read([0; 16], credential.chain()) else { return };
        let has_changed = std::mem::replace(&mut self.me, own.id) != own.id;
        self.add_own(KeyEntry::Member(credential.chain().to_vec()), now);
        if has_changed {
            // Its grants may have arrived before its entry.
            for generation in self.newest_first(|_| true) {
                self.reapply_parcels(&generation);
            }
            self.revision += 1;
        }
    }

    /// Returns how many entries a change of rights has replaced. The [roster](Self::roster) omits them.
    pub fn rights_changes(&mut self, now: Duration) -> usize {
        let expelled = self.expelled(now);
        replaced(&self.roster, &expelled).len()
    }

    /// Issues the certificates with which the member of a name gets other rights, and its invitees stay. Returns `None`
    /// if it has these rights. `credential` is this member's.
    ///
    /// # Errors
    /// [`SetRightsFault`].
    pub fn plan_rights(
        &mut self,
        credential: &MemberCredential,
        name: &MemberName,
        rights: &Rights,
        now: Duration,
    ) -> Result<Option<RightsPlan>, SetRightsFault> {
        let expelled = self.expelled(now);
        RightsPlan::new((&self.roster, &self.entries, &expelled), credential, &name.normalized(), rights, now)
    }

    /// Adds the certificates of a plan, and the member's grants. Call it before the plan's expulsion, so that they spread
    /// first, and again after it, which makes room for those that expire earlier than the ones they replace.
    pub fn add_planned(&mut self, plan: &RightsPlan, now: Duration) {
        let Some((own, invitees)) = plan.chains().split_first() else { return };
        // This member has issued the chain, so it is usable.
        let _ = self.welcome(own, 0, now);
        for chain in invitees {
            self.add_own(KeyEntry::Member(chain.clone()), now);
        }
    }

    /// Lists the members in the order of their names.
    pub fn roster(&mut self, now: Duration) -> Vec<RosterEntry> {
        self.describe(now, |_| true)
    }

    /// Returns whether the owner's roster must list everybody: the mesh has always had one, it has room, and no other
    /// member may invite.
    #[must_use]
    pub fn is_owners_roster_complete(&self) -> bool {
        let is_other_inviter =
            |member: &Member| !member.lineage.is_owner() && member.rights.holds(&Right::Invite);
        !self.predates_roster
            && self.roster.len() < MEMBERS_MAX
            && !self.roster.values().any(is_other_inviter)
    }

    /// Lists the members to which an expulsion of `name` by this member would apply, including expelled ones.
    pub fn affected_by(&mut self, name: &MemberName, now: Duration) -> Vec<RosterEntry> {
        let expulsion = self.expulsion_of(name);
        self.describe(now, |member| expulsion.applies_to(&member.lineage))
    }

    /// Returns whether an expulsion of `name` by this member would apply to this member.
    #[must_use]
    pub fn would_expel_itself(&self, name: &MemberName) -> bool {
        self.roster.get(&self.me).is_some_and(|own| self.expulsion_of(name).applies_to(&own.lineage))
    }

    fn expulsion_of(&self, name: &MemberName) -> Expelled {
        let mut expulsion = Expelled::default();
        expulsion.extend([Exclusion::new(name.normalized(), u64::MAX, !self.is_restricted(&self.me))]);
        expulsion
    }

    fn describe(&mut self, now: Duration, select: impl Fn(&Member) -> bool) -> Vec<RosterEntry> {
        let expelled = self.expelled(now);
        let replaced = replaced(&self.roster, &expelled);
        let selected = self.roster.values().filter(|member| select(member) && !replaced.contains(&member.id));
        let mut entries: Vec<_> = selected.map(|member| member.describe(&expelled, now)).collect();
        entries.sort_by(|a, b| (&a.name, a.expires).cmp(&(&b.name, b.expires)));
        entries
    }

    /// Adds certificates for members whose inviter was expelled, which keep their keys and rights. `credential` is
    /// this member's.
    ///
    /// # Errors
    /// The first name that cannot be reinstated, with the cause. Nothing is changed.
    pub fn reinstate(
        &mut self,
        credential: &MemberCredential,
        names: &[MemberName],
        now: Duration,
    ) -> Result<(), (MemberName, ReinstateFault)> {
        let expelled = self.expelled(now);
        let issue = |name: &MemberName| {
            let member = reinstatable(&self.roster, &name.normalized(), &expelled, now)?;
            let chain = self.entries.chain(&member.entry).unwrap_or_default();
            Ok(credential.reinstate(chain.first().ok_or(ReinstateFault::Unknown)?, now)?)
        };
        let chains = names.iter().map(|name| issue(name).map_err(|fault| (name.clone(), fault)));
        for chain in chains.collect::<Result<Vec<_>, _>>()? {
            self.add_own(KeyEntry::Member(chain), now);
        }
        Ok(())
    }

    /// Returns the entry that [reinstates](MemberCredential::reinstated) the holder of an expelled certificate, or
    /// [changes its rights](MemberCredential::with_changed_rights).
    pub fn reinstatement(&mut self, shown: &MemberCertificate, now: Duration) -> Option<Bytes> {
        let expelled = self.expelled(now);
        let holder = Member::read([0; 16], std::slice::from_ref(shown.own())).ok()?;
        let member = successor((&self.roster, &self.entries), &holder, &expelled, now)?;
        self.entries.select([member.entry]).pop()
    }

    /// Returns the rights that the holder of an expelled certificate has under the one that replaces it, if any does.
    pub fn current_rights(&mut self, shown: &MemberCertificate, now: Duration) -> Option<Rights> {
        let expelled = self.expelled(now);
        let holder = Member::read([0; 16], std::slice::from_ref(shown.own())).ok()?;
        Some(successor((&self.roster, &self.entries), &holder, &expelled, now)?.rights.clone())
    }

    /// Records that entries are on disk.
    pub fn note_saved(&mut self, ids: &BTreeSet<KeyId>) {
        self.entries.note_saved(ids);
    }

    /// Returns whether this member has all rights, and there is no generation that everybody may seal in.
    pub fn lacks_shared_generation(&mut self, now: Duration) -> bool {
        !self.sealed.is_empty() && !self.is_restricted(&self.me) && self.usable(now).is_empty()
    }

    /// Creates this member's generation for the expulsions that it knows, unless it has one. Its readers have yet to
    /// be [served](Self::serve).
    ///
    /// It depends on nothing else, so that all processes of a member agree on it. Others cannot predict it.
    pub fn create_generation(&mut self, now: Duration) {
        let mut header = KeyGeneration::default();
        (header.signer, header.exclusions) = (self.me, self.expelled(now).exclusions().collect());
        let key = self.signing_key.derive_key("peerchannel/1 generation salt");
        header.salt = *derive(&key, &[self.mesh.as_bytes(), &header.encode()[..]].concat());
        header.public_key = PrivateKey::derive(&self.root_secret(&header)).1;
        self.add_own(KeyEntry::Generation(header), now);
    }

    /// Returns the generations whose readers this member is responsible for, the newest first: its own, and any if it
    /// has all rights. While a budget is half used, it leaves out those that it can do without.
    pub fn served_generations(&mut self, now: Duration) -> Vec<KeyId> {
        let (expelled, is_unrestricted) = (self.expelled(now), !self.is_restricted(&self.me));
        self.newest_first(|it| {
            it.has_root_secret()
                && (is_unrestricted || *it.signer() == self.me)
                && self.can_afford(it, &expelled)
        })
    }

    /// Returns whether there is room for grants in a generation, or this member publishes in it.
    fn can_afford(&self, generation: &Generation, expelled: &Expelled) -> bool {
        let is_shared = !self.is_restricted(generation.signer());
        self.entries.used(is_shared && !self.is_restricted(&self.me)) < BUDGET / 2
            || ((is_shared || *generation.signer() == self.me) && generation.excluded().covers(expelled))
    }

    /// Adds one parcel for members that lack keys of a generation. Returns whether it did, so that more may be due.
    pub fn serve(&mut self, generation: &KeyId, now: Duration) -> bool {
        self.serve_members(generation, None, now)
    }

    /// Adds a member that this one has just enrolled, and grants it the secrets that it may have. Returns entries of
    /// at most `limit` bytes for it, the most needed first; it gets any others from its neighbors.
    ///
    /// # Errors
    /// [`CertificateFault`] if the certificates are unusable.
    pub fn welcome(
        &mut self,
        chain: &[Bytes],
        limit: usize,
        now: Duration,
    ) -> Result<Vec<Bytes>, CertificateFault> {
        let newcomer = Member::read([0; 16], chain)?.id;
        self.add_own(KeyEntry::Member(chain.to_vec()), now);
        if self.lacks_shared_generation(now) {
            self.create_generation(now);
        }
        let expelled = self.expelled(now);
        let (generations, mut needed) =
            (self.newest_first(|it| self.can_afford(it, &expelled)), BTreeSet::new());
        let earlier = self.entries.charges().map(|(id, _)| *id).collect::<BTreeSet<_>>();
        for generation in &generations {
            self.serve_members(generation, Some(&newcomer), now);
        }
        let mut ranked = Vec::new();
        for (id, charge) in self.entries.charges() {
            let rank = (earlier.contains(id) && *id != charge.generation, usize::MAX - charge.age);
            ranked.push((rank, *id));
            needed.insert(charge.signer);
        }
        let member = |it: &Member| ((!needed.contains(&it.id), 0), it.entry);
        ranked.extend(self.roster.values().map(member));
        ranked.sort_unstable();
        let mut bytes = 0;
        let fits = |id: &KeyId| {
            bytes += self.entries.select([*id]).iter().map(|entry| entry.len() + 4).sum::<usize>();
            bytes <= limit
        };
        Ok(self.entries.select(ranked.into_iter().map(|(_, id)| id).take_while(fits)))
    }

    /// Creates a key for messages in `channel`, or returns `None` if no generation reaches all its readers.
    pub fn sealer(&mut self, channel: &ChannelName, now: Duration) -> Option<Sealer> {
        let (usable, expelled) = (self.usable(now), self.expelled(now));
        usable.iter().find_map(|id| {
            let recipients = self.readers(&expelled, now).recipients(self.generations.get(id)?, channel)?;
            Sealer::new(id, channel, recipients)
        })
    }

    /// Returns this member's candidates for the key in an envelope.
    pub fn candidates(&mut self, channel: &ChannelName, envelope: &Envelope, now: Duration) -> Candidates {
        let mut candidates = self.recover(channel, envelope, None, now);
        candidates.is_for_wider_readers =
            self.roster.get(&self.me).is_some_and(|own| !addresses(envelope, &own.rights));
        candidates
    }

    /// Returns the candidates for the key in an envelope that a member, whose certificate was verified, may have.
    pub fn disclose(
        &mut self,
        to: &MemberCertificate,
        (channel, envelope): (&ChannelName, &Envelope),
        now: Duration,
    ) -> Vec<Zeroizing<[u8; 32]>> {
        let lineage = Lineage::of(to).ok().filter(|lineage| !self.expelled(now).applies_to(lineage));
        let lineage = lineage.filter(|_| to.rights().may_read(channel));
        lineage.map_or_default(|lineage| self.recover(channel, envelope, Some(&lineage), now).keys)
    }

    /// Returns whether the grants of a member with these rights open an envelope.
    #[must_use]
    pub fn addresses(envelope: &Envelope, rights: &Rights) -> bool {
        addresses(envelope, rights)
    }

    /// Returns whether another member may yet grant this one the secret of an envelope's generation. The owner is
    /// granted every secret from the start.
    #[must_use]
    pub fn awaits_grant(&self, envelope: &Envelope) -> bool {
        !self.is_owner() && self.named(envelope).any(|(_, generation)| !generation.has_root_secret())
    }

    /// Returns the encoded entries.
    #[must_use]
    pub const fn entries(&self) -> &KeyEntries {
        &self.entries
    }

    /// Returns a number that grows whenever the recipients of a message may have changed, except by an expulsion.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the [version](KeyEntries::version) at which this member last added an entry of its own.
    #[must_use]
    pub const fn own_version(&self) -> u64 {
        self.own_version
    }

    /// Returns how many entries have been evicted because the keyring was full.
    #[must_use]
    pub const fn evicted(&self) -> u64 {
        self.evicted
    }

    /// Returns whether this member is the mesh's owner.
    #[must_use]
    pub fn is_owner(&self) -> bool {
        self.roster.get(&self.me).is_some_and(|own| own.lineage.is_owner())
    }

    fn recover(
        &mut self,
        channel: &ChannelName,
        envelope: &Envelope,
        requester: Option<&Lineage>,
        now: Duration,
    ) -> Candidates {
        let (expelled, mut candidates) = (self.expelled(now), Candidates::default());
        let named = self.named(envelope);
        for (id, generation) in
            named.filter(|(_, it)| !requester.is_some_and(|by| it.excluded().applies_to(by)))
        {
            candidates.is_known = true;
            let is_trusted =
                |it: &KeyId| it == generation.signer() || self.readers(&expelled, now).trusts(it);
            for recipient in &envelope.recipients {
                for (secret, signer) in generation.secrets(&recipient.audience, &self.me) {
                    if candidates.keys.len() < RECIPIENTS_MAX {
                        candidates.keys.extend(recover(&secret, recipient, id, channel));
                        candidates.is_conclusive |= signer.is_some_and(is_trusted);
                    }
                }
            }
        }
        candidates
    }

    /// Returns the generations whose id begins like that in an envelope.
    fn named<'a>(&'a self, envelope: &'a Envelope) -> impl Iterator<Item = (&'a KeyId, &'a Generation)> {
        let first: KeyId = std::array::from_fn(|at| envelope.generation.get(at).copied().unwrap_or(0));
        self.generations.range(first..).take_while(|(id, _)| id.starts_with(&envelope.generation))
    }

    fn serve_members(&mut self, id: &KeyId, only: Option<&KeyId>, now: Duration) -> bool {
        let expelled = self.expelled(now);
        let members = self.roster.range(only.map_or([0; 16]..=[0xff; 16], |only| *only..=*only));
        let parcel = self.generations.get(id).and_then(|generation| {
            self.readers(&expelled, now).parcel(generation, members.map(|(_, member)| member))
        });
        let Some(parcel) = parcel else { return false };
        let (served, evicted): (Vec<_>, _) =
            (parcel.grants.iter().map(|(id, _)| *id).collect(), self.evicted);
        let (has_grants, is_added) = (!served.is_empty(), self.add_own(KeyEntry::Parcel(parcel), now));
        self.generations.entry(*id).and_modify(|it| it.note_served(served.into_iter().filter(|_| is_added)));
        // A full keyring may evict listed keys as fast as they are added.
        is_added && (has_grants || self.evicted == evicted)
    }

    /// Returns the generations that this member may seal in, the shared and newest ones first.
    fn usable(&mut self, now: Duration) -> Vec<KeyId> {
        let expelled = self.expelled(now);
        let readers = self.readers(&expelled, now);
        let mut usable =
            self.newest_first(|it| readers.trusts(it.signer()) && it.excluded().covers(&expelled));
        usable.sort_by_key(|id| self.generations.get(id).is_none_or(|it| self.is_restricted(it.signer())));
        usable
    }

    fn newest_first(&self, select: impl Fn(&Generation) -> bool) -> Vec<KeyId> {
        let mut selected: Vec<_> = self.generations.values().filter(|it| select(it)).collect();
        selected.sort_by_key(|it| std::cmp::Reverse(it.age()));
        selected.into_iter().map(|it| *it.id()).collect()
    }

    /// Returns the expulsions that this node has accepted, and those that the generations of members with all rights
    /// attest. A generation can arrive before its expulsion, and an expelled neighbor may withhold the latter.
    fn expelled(&mut self, now: Duration) -> Arc<Expelled> {
        let stamp = [self.revision, self.certification.expulsion_count(), now.as_secs() / 60];
        if let Some((_, expelled)) = self.expelled.as_ref().filter(|(known, _)| *known == stamp) {
            return expelled.clone();
        }
        let accepted = self.certification.expelled().clone();
        let (readers, mut expelled) = (self.readers(&accepted, now), accepted.clone());
        let attesting = self.generations.values().filter(|it| readers.trusts(it.signer()));
        // No expulsion can be dated later, and a later exclusion would bar its name for good.
        let latest = now.as_secs() + DATED_AHEAD_MAX + CLOCK_SKEW.as_secs();
        expelled
            .extend(attesting.flat_map(|it| it.excluded().exclusions()).filter(|it| it.through <= latest));
        self.expelled.insert((stamp, Arc::new(expelled))).1.clone()
    }

    const fn readers<'a>(&'a self, expelled: &'a Expelled, now: Duration) -> Readers<'a> {
        Readers { roster: &self.roster, sealed: &self.sealed, expelled, me: &self.me, now }
    }

    fn is_restricted(&self, member: &KeyId) -> bool {
        self.roster.get(member).is_none_or(|member| member.rights.is_restricted())
    }

    fn root_secret(&self, own: &KeyGeneration) -> Secret {
        derive(&self.signing_key.derive_key("peerchannel/1 generation secret"), &own.salt)
    }

    /// Returns whether the entry is new, and has not been evicted at once.
    fn add_own(&mut self, entry: KeyEntry, now: Duration) -> bool {
        let version = self.entries.version();
        let signed = SignedKeyEntry::new(&self.mesh, entry, |transcript| self.signing_key.sign(transcript));
        let is_added = self.add(signed, Origin::Local, now).is_ok() && self.entries.version() > version;
        if is_added {
            self.own_version = self.entries.version();
        }
        is_added
    }

    fn add(&mut self, signed: SignedKeyEntry, origin: Origin, now: Duration) -> Result<(), KeyringFault> {
        if self.entries.contains(&signed.id) {
            return Ok(());
        }
        let check_signer = |signer: &KeyId| {
            let member = self.roster.get(signer).ok_or(KeyringFault::Dangling)?;
            let is_valid = |it| verify(&member.signing_key, signed.transcript(&self.mesh).as_bytes(), it);
            let is_valid = origin == Origin::Local || signed.signature.as_ref().is_some_and(is_valid);
            let account = (!member.rights.is_restricted(), member.account);
            if is_valid { Ok(account) } else { Err(KeyringFault::Signature) }
        };
        let charge = match &signed.entry {
            KeyEntry::Member(chain) => {
                let member = Member::read(signed.id, chain)?;
                if origin == Origin::Remote {
                    self.certification.authorities().check_chain(chain)?;
                }
                self.add_member(member, signed.encoded, now);
                return Ok(());
            }
            _ if self.sealed.is_empty() => return Err(KeyringFault::Forbidden),
            KeyEntry::Generation(KeyGeneration { signer, exclusions, .. }) => {
                let account = check_signer(signer)?;
                Charge { account, signer: *signer, generation: signed.id, age: exclusions.len() }
            }
            KeyEntry::Parcel(KeyParcel { signer, generation, .. }) => {
                let age = self.generations.get(generation).ok_or(KeyringFault::Dangling)?.age();
                // Members with all rights serve every generation, which must not let a limited creator spend their budget.
                let own = check_signer(signer)?;
                let creator = self.entries.account(generation).filter(|creator| own.0 && !creator.0);
                Charge { account: creator.unwrap_or(own), signer: *signer, generation: *generation, age }
            }
            _ => return Ok(()),
        };
        self.apply(signed.id, signed.entry)?;
        self.entries.insert(signed.id, signed.encoded, Some(charge));
        while let Some((id, charge)) = self.entries.excess() {
            self.evict(&id, &charge);
        }
        if self.entries.contains(&signed.id) {
            self.entries.note_change();
            self.revision += 1;
        }
        Ok(())
    }

    fn apply(&mut self, id: KeyId, entry: KeyEntry) -> Result<(), KeyringFault> {
        // This member has one entry for each change of its rights.
        let own_key = self.signing_key.node_id();
        let is_own = |member: &KeyId| self.roster.get(member).is_some_and(|it| it.signing_key == own_key);
        match entry {
            KeyEntry::Generation(header) => {
                let root_secret = is_own(&header.signer).then(|| self.root_secret(&header));
                self.generations.insert(id, Generation::new(id, header, root_secret));
            }
            KeyEntry::Parcel(mut parcel) => {
                let generation =
                    self.generations.get_mut(&parcel.generation).ok_or(KeyringFault::Dangling)?;
                let signer = self.roster.get(&parcel.signer).ok_or(KeyringFault::Dangling)?;
                let is_authority = signer.id == *generation.signer() || !signer.rights.is_restricted();
                if generation.excluded().applies_to(&signer.lineage)
                    || !(is_authority || signer.rights.holds(&Right::Invite))
                {
                    return Err(KeyringFault::Forbidden);
                }
                let is_covered = |it: &Member| signer.rights.covers(&it.rights);
                parcel.grants.retain(|(to, _)| is_authority || self.roster.get(to).is_some_and(is_covered));
                parcel.public_keys.retain(|_| !signer.rights.is_restricted());
                let source = if is_authority { Source::Authority } else { Source::Inviter };
                generation.add(parcel, source, is_own, &self.private_key);
            }
            _ => {}
        }
        Ok(())
    }

    fn add_member(&mut self, member: Member, encoded: Bytes, now: Duration) {
        let is_active = |member: &Member| member.is_active(&self.certification.expelled(), now);
        match self.roster.get(&member.id) {
            Some(known) if !member.supersedes(known, &self.certification.expelled()) => return,
            Some(known) => {
                self.revision += u64::from(is_active(known) != is_active(&member));
                self.entries.remove(&known.entry);
            }
            None if self.roster.len() >= MEMBERS_MAX => {
                let signers: BTreeSet<_> = self.entries.charges().map(|(_, charge)| charge.signer).collect();
                let is_obsolete = |member: &Member| !is_active(member) && !signers.contains(&member.id);
                let displaced = displaced(&self.roster, &member, is_obsolete, &self.me);
                let Some(displaced) = displaced.filter(|_| is_active(&member)) else { return };
                self.remove_member(&displaced);
                self.revision += 1;
            }
            None => self.revision += 1,
        }
        self.entries.insert(member.entry, encoded, None);
        self.entries.note_change();
        self.roster.insert(member.id, member);
    }

    fn remove_member(&mut self, member: &KeyId) {
        let signed = self.entries.charges().filter(|(_, charge)| charge.signer == *member);
        for (id, charge) in signed.map(|(id, charge)| (*id, *charge)).collect::<Vec<_>>() {
            self.evict(&id, &charge);
        }
        if let Some(member) = self.roster.remove(member) {
            self.entries.remove(&member.entry);
            self.evicted += 1;
        }
    }

    /// Removes a parcel, or a generation with its parcels.
    fn evict(&mut self, id: &KeyId, Charge { generation, .. }: &Charge) {
        self.entries.remove(id);
        self.evicted += 1;
        if id != generation {
            return self.reapply_parcels(generation);
        }
        self.generations.remove(generation);
        for parcel in self.parcels_of(generation) {
            self.entries.remove(&parcel);
        }
    }

    fn parcels_of(&self, generation: &KeyId) -> Vec<KeyId> {
        let parcels =
            self.entries.charges().filter(|(id, it)| it.generation == *generation && *id != generation);
        parcels.map(|(id, _)| *id).collect()
    }

    fn reapply_parcels(&mut self, generation: &KeyId) {
        self.generations.entry(*generation).and_modify(Generation::clear_parcels);
        let parcels = self.entries.select(self.parcels_of(generation));
        for parcel in parcels.iter().filter_map(|it| SignedKeyEntry::decode(it).ok()) {
            // It was accepted before.
            let _ = self.apply(parcel.id, parcel.entry);
        }
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({} members, {} generations)", self.roster.len(), self.generations.len())
    }
}

impl fmt::Debug for Candidates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Candidates({} keys, redacted)", self.keys.len())
    }
}
