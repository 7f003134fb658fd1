//! The `publish/receipts` files.

pub(super) mod aggregation;
pub(super) mod queries;
pub(super) mod roll_call;
