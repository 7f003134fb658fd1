//! The `epochs` files.

mod notices;
mod recovery;

pub(crate) use self::notices::NoticeFilter;
pub(crate) use self::recovery::{REDIAL_DISPLACED, Recovery};
