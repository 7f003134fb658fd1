//! Clocks, network interfaces and files.

pub(crate) mod addresses;
pub(crate) mod anchors;
pub(crate) mod blocking;
pub(crate) mod clock;
pub(crate) mod contacts;
pub(crate) mod network;
pub(crate) mod pause;
pub(crate) mod sleep;
