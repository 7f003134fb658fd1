//! The parts of a mesh that checks of certificates and expulsions act on.

use peerchannel_security::Identity;

use crate::host::{Host, SharedCore};
use crate::net::Listeners;
use crate::sealing::Roster;

/// What the driver lends to each call. The driver executes the core's outputs afterwards.
pub(crate) struct Env<'a> {
    pub(super) core: &'a SharedCore,
    pub(super) host: &'a Host,
    pub(super) listeners: &'a Listeners,
    pub(super) identity: &'a Identity,
    pub(super) roster: Option<&'a Roster>,
}

impl<'a> Env<'a> {
    pub(crate) const fn new(
        core: &'a SharedCore,
        host: &'a Host,
        listeners: &'a Listeners,
        identity: &'a Identity,
        roster: Option<&'a Roster>,
    ) -> Self {
        Self { core, host, listeners, identity, roster }
    }
}
