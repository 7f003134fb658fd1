//! The `history` files.

mod coverage;
mod fetch;
mod gather;
mod part;
mod reader;
mod serve;

pub(crate) use self::gather::Histories;
pub use self::gather::History;
pub use self::reader::Reader;
