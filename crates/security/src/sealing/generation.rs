//! What this member knows of one generation: its public keys, who has been granted secrets, and its own secrets.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use peerchannel_wire::{Audience, KeyGeneration, KeyId, KeyParcel};
use zeroize::Zeroizing;

use super::crypto::{PrivateKey, Secret, descend, encapsulate};
use super::roster::Member;
use crate::certificate::Expelled;

/// Maximum number of grants of each [`Source`] that this member keeps per generation, for each of its entries in the
/// roster. One honest grant suffices.
const GRANTS_MAX: usize = 4;

/// How far the signer of a parcel is trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// An inviter with limited rights. Its secrets are tried on messages, but never used to seal.
    Inviter,
    /// The generation's creator, or a member with all rights.
    Authority,
}

pub(super) struct Generation {
    id: KeyId,
    signer: KeyId,
    root_key: [u8; 32],
    excluded: Expelled,
    age: usize,
    /// The secret of [`Audience::ROOT`], which has been checked against `root_key`.
    root_secret: Option<Secret>,
    parcels: Parcels,
    /// The members to which this process has granted secrets. It outlasts evictions, so that none is repeated.
    served: BTreeSet<KeyId>,
}

/// The content of a generation's parcels.
#[derive(Default)]
struct Parcels {
    /// By audience and signer.
    public_keys: BTreeMap<Audience, BTreeMap<KeyId, [u8; 32]>>,
    granted: BTreeMap<KeyId, Source>,
    /// This member's own, with the authorities' first.
    grants: Vec<Grant>,
}

struct Grant {
    /// The entry of this member that it is for.
    member: KeyId,
    signer: KeyId,
    source: Source,
    secrets: Vec<(Audience, Secret)>,
}

impl Generation {
    pub(super) fn new(id: KeyId, header: KeyGeneration, root_secret: Option<Secret>) -> Self {
        let KeyGeneration { signer, public_key: root_key, exclusions, .. } = header;
        let (age, mut excluded) = (exclusions.len(), Expelled::default());
        excluded.extend(exclusions);
        let (parcels, served) = Default::default();
        Self { id, signer, root_key, excluded, age, root_secret, parcels, served }
    }

    pub(super) const fn id(&self) -> &KeyId {
        &self.id
    }

    pub(super) const fn signer(&self) -> &KeyId {
        &self.signer
    }

    pub(super) const fn excluded(&self) -> &Expelled {
        &self.excluded
    }

    /// Returns the number of its exclusions. A later generation has at least as many.
    pub(super) const fn age(&self) -> usize {
        self.age
    }

    pub(super) const fn has_root_secret(&self) -> bool {
        self.root_secret.is_some()
    }

    /// Adds a verified parcel, and opens with `key` the grants for the members that `is_own` selects.
    pub(super) fn add(
        &mut self,
        parcel: KeyParcel,
        source: Source,
        is_own: impl Fn(&KeyId) -> bool,
        key: &PrivateKey,
    ) {
        for (audience, key) in parcel.public_keys {
            self.parcels.public_keys.entry(audience).or_default().insert(parcel.signer, key);
        }
        for (member, sealed) in parcel.grants {
            let known = self.parcels.granted.entry(member).or_insert(source);
            *known = source.max(*known);
            if is_own(&member)
                && self.wants_grant(&member, &parcel.signer, source)
                && let Some(secrets) = self.open_grant(&sealed, key)
            {
                self.keep(Grant { member, signer: parcel.signer, source, secrets });
            }
        }
    }

    fn wants_grant(&self, member: &KeyId, signer: &KeyId, source: Source) -> bool {
        let grants = || self.parcels.grants.iter().filter(|grant| grant.member == *member);
        self.root_secret.is_none()
            && grants().all(|grant| grant.signer != *signer)
            && grants().filter(|grant| grant.source == source).count() < GRANTS_MAX
    }

    fn keep(&mut self, mut grant: Grant) {
        if let Some((_, root)) = grant.secrets.pop_if(|(audience, _)| *audience == Audience::ROOT) {
            self.root_secret = Some(root).filter(|root| PrivateKey::derive(root).1 == self.root_key);
            return;
        }
        self.parcels.grants.push(grant);
        self.parcels.grants.sort_by_key(|grant| std::cmp::Reverse(grant.source));
    }

    /// Forgets the parcels, so that those that remain after an eviction can be added again.
    pub(super) fn clear_parcels(&mut self) {
        self.parcels = Parcels::default();
    }

    /// Returns the most trusted source that has granted secrets to a member.
    pub(super) fn granted(&self, member: &KeyId) -> Option<Source> {
        self.served
            .get(member)
            .map(|_| Source::Authority)
            .or_else(|| self.parcels.granted.get(member).copied())
    }

    /// Returns the candidates for an audience's secret, the most trusted first. Each comes with the authority that
    /// granted it, or `None` if an inviter did; `me` stands for a secret that this member has checked itself.
    pub(super) fn secrets<'a>(
        &'a self,
        audience: &'a Audience,
        me: &'a KeyId,
    ) -> impl Iterator<Item = (Secret, Option<&'a KeyId>)> {
        let from = |ancestor, secret| Some(descend(secret, audience.steps_from(ancestor)?));
        static ROOT: Audience = Audience::ROOT;
        let checked = self.root_secret.iter().filter_map(move |root| Some((from(&ROOT, root)?, Some(me))));
        let granted = self.parcels.grants.iter().filter_map(move |grant| {
            let secret = grant.secrets.iter().find_map(|(ancestor, secret)| from(ancestor, secret))?;
            Some((secret, (grant.source == Source::Authority).then_some(&grant.signer)))
        });
        checked.chain(granted)
    }

    /// Returns the public key that a trusted member has listed for an audience.
    pub(super) fn listed_key(
        &self,
        audience: &Audience,
        trusts: impl Fn(&KeyId) -> bool,
    ) -> Option<[u8; 32]> {
        let mut listed = self.parcels.public_keys.get(audience).into_iter().flatten();
        let listed = listed.find(|(signer, _)| trusts(signer)).map(|(_, key)| *key);
        listed.or_else(|| (*audience == Audience::ROOT).then_some(self.root_key))
    }

    /// Returns an audience's public key, from a trusted member's list or secret.
    pub(super) fn public_key(
        &self,
        audience: &Audience,
        me: &KeyId,
        trusts: impl Fn(&KeyId) -> bool,
    ) -> Option<[u8; 32]> {
        let mut secrets = self.secrets(audience, me);
        let secret = secrets.find(|(_, signer)| signer.is_some_and(&trusts));
        secret.map(|(secret, _)| PrivateKey::derive(&secret).1).or_else(|| self.listed_key(audience, trusts))
    }

    /// Encrypts the secrets of `audiences` for a member. Returns `None` unless this member has all of them.
    pub(super) fn grant(&self, to: &Member, audiences: &[Audience], me: &KeyId) -> Option<Bytes> {
        let secrets = audiences.iter().map(|audience| Some(self.secrets(audience, me).next()?.0));
        let secrets: Vec<_> = secrets.collect::<Option<_>>()?;
        let plain =
            Zeroizing::new(Audience::encode_keys(audiences.iter().zip(secrets.iter().map(|it| &**it))));
        let (encapsulation, mut context) = encapsulate(&to.public_key, &self.grant_info())?;
        Some([&encapsulation[..], &context.seal(&plain, b"").ok()?].concat().into())
    }

    pub(super) fn note_served(&mut self, members: impl Iterator<Item = KeyId>) {
        self.served.extend(members);
    }

    fn open_grant(&self, sealed: &[u8], key: &PrivateKey) -> Option<Vec<(Audience, Secret)>> {
        let (encapsulation, ciphertext) = sealed.split_first_chunk()?;
        let plain = key.decapsulate(encapsulation, &self.grant_info())?.open(ciphertext, b"").ok()?;
        let secrets = Audience::decode_keys(&Zeroizing::new(plain)).ok()?;
        Some(secrets.into_iter().map(|(audience, secret)| (audience, secret.into())).collect())
    }

    fn grant_info(&self) -> Vec<u8> {
        [b"peerchannel/1 key grant", &self.id[..]].concat()
    }
}
