//! The `direct` files.

mod hole_punching;
mod messages;

pub(crate) use self::hole_punching::Introductions;
pub(crate) use self::messages::{DIRECT_IDLE, Directs, is_direct};
