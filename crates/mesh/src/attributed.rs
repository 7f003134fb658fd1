//! Outputs together with the ids and headers of their messages.
//!
//! [`Delivery`](crate::Delivery) and the types that contain it are exhaustive, so a field for attributes
//! would break existing drivers. The attributes travel beside them instead.

use peerchannel_wire::Attributes;

use crate::batched::Batched;

/// An item of [`Node::take_attributed`](crate::Node::take_attributed).
#[derive(Debug)]
#[non_exhaustive]
pub struct Attributed {
    /// The output.
    pub item: Batched,
    /// The attributes of the message of an [`Output::Deliver`](crate::Output::Deliver), or of each item of
    /// an [`Output::History`](crate::Output::History), in order. Messages beyond the end of the list have
    /// none.
    ///
    /// Empty for [`Batched::Deliver`], whose [batch](crate::Deliveries::batch) holds the attributes.
    pub attributes: Vec<Attributes>,
}

impl From<Batched> for Attributed {
    fn from(item: Batched) -> Self {
        Self { item, attributes: Vec::new() }
    }
}
