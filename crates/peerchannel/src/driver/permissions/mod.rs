//! The credentials of enrolled members, their renewal, and expulsions (docs/protocol.md section 12).
//!
//! Rights are enforced where each operation is: messages in the core, streams and requests in `net`, and history in
//! `replay`.

mod env;
mod expulsions;
mod renewal;

pub(crate) use self::env::Env;
pub(crate) use self::expulsions::ExpulsionStore;
pub(super) use self::expulsions::Expulsions;
pub(super) use self::renewal::{renew, serve_renewals};
