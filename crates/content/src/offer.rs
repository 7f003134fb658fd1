//! The identity of an offer, and the receipts that refer to it.
//!
//! Pieces are addressed by content, but delivery is not: the same bytes may be sent under two names, or
//! twice. Each call that offers a file therefore gets an id, which is preserved when the offer is repeated or
//! relayed.

use bao_tree::blake3::Hasher;
use peerchannel::NodeId;

use crate::disk::Attributes;
use crate::info::Info;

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
}

impl Offer {
    pub(crate) fn new(info: Info, attributes: Attributes) -> Self {
        Self { id: rand::random(), info, attributes }
    }

    /// Creates an offer that was received from version 0.1.0, which sends no offer id. The id is a hash of
    /// the sender, its epoch, the content key and the file name, so all receivers compute the same id.
    pub(crate) fn legacy(info: Info, (member, epoch): Author) -> Self {
        let mut hasher = Hasher::new();
        hasher.update(member.as_bytes()).update(&epoch.to_be_bytes());
        let mut id = [0; 8];
        hasher.update(&info.key()).update(info.name.as_bytes()).finalize_xof().fill(&mut id);
        Self { id: OfferId::from_be_bytes(id), info, attributes: Attributes::default() }
    }
}

/// The ids of the offers that a receiver reports as being fetched or stored.
#[derive(Debug, Clone, Default)]
pub(crate) struct Receipt(pub(crate) Vec<OfferId>);

impl Receipt {
    /// Returns whether the receipt applies to the offer `id`. Version 0.1.0 sends receipts without ids, and
    /// these apply to all offers of the content.
    pub(crate) fn covers(&self, id: OfferId) -> bool {
        self.0.is_empty() || self.0.contains(&id)
    }
}
