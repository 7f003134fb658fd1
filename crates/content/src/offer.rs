//! The identity of an offer, and the receipts that refer to it.
//!
//! Pieces are addressed by content, but delivery is not: the same bytes may be sent under two names, or
//! twice. Each call that offers a file therefore gets an id, which is preserved when the offer is repeated or
//! relayed.

use bao_tree::blake3::Hasher;
use peerchannel::NodeId;

use crate::disk::Attributes;
use crate::info::Info;
use crate::permissions::Modes;
use crate::versions::Version;

/// Identifies one call of `offer` or `offer_to`.
pub(crate) type OfferId = u64;

/// The node id and epoch of a notice's publisher.
pub(crate) type Author = (NodeId, u64);

/// A request to store a file.
#[derive(Debug, Clone)]
pub(crate) struct Offer {
    pub(crate) id: OfferId,
    pub(crate) info: Info,
    pub(crate) attributes: Attributes,
    /// The permissions of a folder's entries.
    pub(crate) modes: Modes,
    /// The time of the call, in nanoseconds since the Unix epoch. Versions up to 0.2.0 send none, and drop it
    /// when they relay an offer.
    pub(crate) offered: Option<i64>,
    /// Whether the member that repeats this offer also offers a newer version of the name.
    pub(crate) is_superseded: bool,
}

impl Offer {
    pub(crate) fn new(info: Info, attributes: Attributes) -> Self {
        Self {
            id: rand::random(),
            info,
            attributes,
            modes: Modes::default(),
            offered: None,
            is_superseded: false,
        }
    }

    /// Creates an offer that was received from version 0.1.0, which sends no offer id. The id is a hash of
    /// the sender, its epoch, the content key and the file name, so all receivers compute the same id.
    pub(crate) fn legacy(info: Info, (member, epoch): Author) -> Self {
        let mut hasher = Hasher::new();
        hasher.update(member.as_bytes()).update(&epoch.to_be_bytes());
        let mut id = [0; 8];
        hasher.update(&info.key()).update(info.name.as_bytes()).finalize_xof().fill(&mut id);
        Self { id: OfferId::from_be_bytes(id), ..Self::new(info, Attributes::default()) }
    }

    /// Returns the rank among the offers of this name. If the offer has no time, the modification time stands
    /// in, which is normally earlier. An offer with neither is older than all others.
    pub(crate) fn version(&self) -> Version {
        Version::new(self.offered.or(self.attributes.modified).unwrap_or(i64::MIN), self.info.id)
    }

    pub(crate) fn has_permissions_of(&self, other: &Self) -> bool {
        self.attributes.mode == other.attributes.mode && self.modes == other.modes
    }
}

/// The ids of the offers that a receiver reports as being fetched or stored.
#[derive(Debug, Clone, Default)]
pub(crate) struct Receipt {
    pub(crate) offers: Vec<OfferId>,
    /// Whether the receiver creates the symbolic links in a folder.
    pub(crate) creates_links: bool,
}

impl Receipt {
    /// Creates this node's receipt for `offers`.
    pub(crate) const fn new(offers: Vec<OfferId>) -> Self {
        Self { offers, creates_links: cfg!(unix) }
    }

    /// Returns whether the receipt applies to the offer `id`. Version 0.1.0 sends receipts without ids, and
    /// these apply to all offers of the content.
    pub(crate) fn covers(&self, id: OfferId) -> bool {
        self.offers.is_empty() || self.offers.contains(&id)
    }
}
