//! The rules for who gets which keys: the recipients of a message, and the content of a parcel.

use std::collections::BTreeSet;
use std::time::Duration;

use peerchannel_wire::limits::RECIPIENTS_MAX;
use peerchannel_wire::{
    Audience, ChannelName, ChannelPattern, Channels, Envelope, KeyId, KeyParcel, Right, Rights,
    SealedChannels,
};

use super::generation::{Generation, Source};
use super::roster::{Member, Roster};
use crate::certificate::Expelled;

/// Maximum number of grants and of public keys in one parcel, which then takes about 30 ms to make.
const PARCEL_ITEMS_MAX: usize = 128;

/// The size of the grants at which a parcel is complete, in bytes.
const PARCEL_BYTES: usize = 64 << 10;

/// The roster as of one moment.
#[derive(Clone, Copy)]
pub(super) struct Readers<'a> {
    pub(super) roster: &'a Roster,
    pub(super) sealed: &'a SealedChannels,
    pub(super) expelled: &'a Expelled,
    pub(super) me: &'a KeyId,
    pub(super) now: Duration,
}

impl Readers<'_> {
    /// Returns whether this member may seal with keys from `signer`.
    pub(super) fn trusts(self, signer: &KeyId) -> bool {
        let is_trusted = |it: &Member| !it.rights.is_restricted() && it.is_active(self.expelled, self.now);
        signer == self.me || self.roster.get(signer).is_some_and(is_trusted)
    }

    fn may_hold(self, generation: &Generation, member: &Member) -> bool {
        member.is_active(self.expelled, self.now) && !generation.excluded().applies_to(&member.lineage)
    }

    /// Returns the audiences to which a message is sealed, with their public keys. Returns `None` if that would leave
    /// out a reader, because it has no grant or its public key is not listed.
    pub(super) fn recipients(
        self,
        generation: &Generation,
        channel: &ChannelName,
    ) -> Option<Vec<(Audience, [u8; 32])>> {
        let public_key = |audience: &Audience| generation.public_key(audience, self.me, |it| self.trusts(it));
        // The narrowest key is the one that most future readers can derive.
        let mut path = std::iter::successors(Some(Audience::of_channel(channel)), Audience::parent);
        let mut recipients =
            vec![path.find_map(|audience| public_key(&audience).map(|key| (audience, key)))?];
        for member in self.roster.values() {
            if !member.rights.may_read(channel) || !self.may_hold(generation, member) {
                continue;
            }
            if member.id != *generation.signer() {
                generation.granted(&member.id)?;
            }
            let matching = patterns(&member.rights, Access::Read).filter(|pattern| pattern.matches(channel));
            let audiences: Vec<_> = matching.map(Audience::of_pattern).collect();
            let is_reached = |own| recipients.iter().any(|(other, _)| other.steps_from(own).is_some());
            if audiences.is_empty() || audiences.iter().any(is_reached) {
                continue;
            }
            let (audience, key) =
                audiences.into_iter().find_map(|it| public_key(&it).map(|key| (it, key)))?;
            recipients.retain(|(other, _)| audience.steps_from(other).is_none());
            if recipients.len() < RECIPIENTS_MAX {
                recipients.push((audience, key));
            }
        }
        Some(recipients)
    }

    /// Makes the next parcel for those of `members` that lack something, or returns `None` if none does.
    pub(super) fn parcel<'m>(
        self,
        generation: &Generation,
        members: impl Iterator<Item = &'m Member>,
    ) -> Option<KeyParcel> {
        let (own, creator) = (self.roster.get(self.me)?, self.roster.get(generation.signer())?);
        let lists_keys = !own.rights.is_restricted()
            && !creator.rights.is_restricted()
            && generation.excluded().covers(self.expelled);
        let (mut parcel, mut unlisted, mut bytes) = (KeyParcel::default(), BTreeSet::new(), 0);
        for member in members {
            if parcel.grants.len().max(unlisted.len()) >= PARCEL_ITEMS_MAX || bytes >= PARCEL_BYTES {
                break;
            }
            let lacks_grant = ![creator.id, own.id].contains(&member.id)
                && generation.granted(&member.id) != Some(Source::Authority);
            if !(lacks_grant || lists_keys) || !self.may_hold(generation, member) {
                continue;
            }
            if lists_keys {
                let is_unlisted = |it: &Audience| generation.listed_key(it, |it| self.trusts(it)).is_none();
                unlisted.extend(self.listed_audiences(&member.rights).filter(is_unlisted));
            }
            let audiences = if lacks_grant { self.granted_audiences(member, creator) } else { Vec::new() };
            if !audiences.is_empty()
                && let Some(grant) = generation.grant(member, &audiences, self.me)
            {
                bytes += grant.len();
                parcel.grants.push((member.id, grant));
            }
        }
        let with_key =
            |it: Audience| generation.public_key(&it, self.me, |it| self.trusts(it)).map(|key| (it, key));
        parcel.public_keys = unlisted.into_iter().filter_map(with_key).collect();
        (parcel.signer, parcel.generation) = (*self.me, *generation.id());
        Some(parcel).filter(|parcel| !parcel.grants.is_empty() || !parcel.public_keys.is_empty())
    }

    /// Returns the audiences whose public keys publishers need because of a member: those in which it reads, and
    /// those in which it publishes, for the readers that are invited later.
    fn listed_audiences(self, rights: &Rights) -> impl Iterator<Item = Audience> {
        let sealed = move |access| patterns(rights, access).filter(move |it| self.sealed.may_overlap(it));
        let publishing =
            sealed(Access::Publish).map(|pattern| Audience::of_pattern(pattern).literal_prefix());
        sealed(Access::Read).map(Audience::of_pattern).chain(publishing)
    }

    /// Returns the audiences whose secrets a member needs. A creator with limited rights is the only publisher.
    fn granted_audiences(self, member: &Member, creator: &Member) -> Vec<Audience> {
        if !member.rights.is_restricted() {
            return vec![Audience::ROOT];
        }
        let is_used = |read: &&ChannelPattern| {
            let read = Channels::Matching((*read).clone());
            let mut published = patterns(&creator.rights, Access::Publish);
            !creator.rights.is_restricted()
                || published.any(|it| read.may_overlap(&Channels::Matching(it.clone())))
        };
        let sealed = patterns(&member.rights, Access::Read).filter(|it| self.sealed.may_overlap(it));
        sealed.filter(is_used).map(Audience::of_pattern).collect()
    }
}

/// Returns whether a member with these rights can derive the secret of one of an envelope's recipients.
pub(super) fn addresses(envelope: &Envelope, rights: &Rights) -> bool {
    let derives = |own: Audience| envelope.recipients.iter().any(|it| it.audience.steps_from(&own).is_some());
    !rights.is_restricted() || patterns(rights, Access::Read).map(Audience::of_pattern).any(derives)
}

#[derive(Clone, Copy)]
enum Access {
    Read,
    Publish,
}

/// Returns the patterns of one kind. A member with all rights has none.
fn patterns(rights: &Rights, access: Access) -> impl Iterator<Item = &ChannelPattern> {
    rights.limits().into_iter().flatten().filter_map(move |right| match (right, access) {
        (Right::Read(pattern), Access::Read) | (Right::Publish(pattern), Access::Publish) => Some(pattern),
        _ => None,
    })
}
