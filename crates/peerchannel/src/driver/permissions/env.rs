//! The parts of a mesh that checks of certificates and expulsions act on.

use peerchannel_security::Identity;

use crate::driver::host::{Host, SharedCore};
use crate::driver::sealing::Sealing;
use crate::net::Listeners;

/// What the driver lends to each call. The driver executes the core's outputs afterwards.
pub(crate) struct Env<'a> {
    pub(crate) core: &'a SharedCore,
    pub(crate) host: &'a Host,
    pub(crate) listeners: &'a Listeners,
    pub(crate) identity: &'a Identity,
    pub(crate) sealing: Option<&'a Sealing>,
}

impl<'a> Env<'a> {
    pub(crate) const fn new(
        core: &'a SharedCore,
        host: &'a Host,
        listeners: &'a Listeners,
        identity: &'a Identity,
        sealing: Option<&'a Sealing>,
    ) -> Self {
        Self { core, host, listeners, identity, sealing }
    }
}
