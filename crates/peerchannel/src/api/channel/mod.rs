//! [`Channel`], a named topic inside a mesh. Each submodule has one group of its methods.

// Rustdoc lists the methods in the order of these modules. Blank lines stop rustfmt from sorting them.
mod broadcast;

mod message;

mod unicast;

mod settings;

use std::fmt;

use peerchannel_wire::{ChannelName, Channels, NameError, Rights};

pub use self::message::{DUE_HEADER, Publish};
use crate::driver::DriverHandle;
use crate::sealing::Sealers;

/// A named topic inside a mesh. Cheap to clone; counts as a handle of the mesh.
///
/// Channels need no setup: a channel exists as soon as it is published or subscribed to. Names are 1 to 127
/// bytes of UTF-8, case-sensitive. If the name is invalid, every publish fails, and subscriptions yield the
/// cause as [`Incomplete`](crate::Incomplete) and end. [`Mesh::try_channel`](crate::Mesh::try_channel) checks
/// the name first. A name is always literal: reading one that looks like a pattern logs a
/// [`PatternHint`](crate::channel::PatternHint).
///
/// In the examples, `ann` and `bob` are the [`Mesh`](crate::Mesh) handles of two members.
#[derive(Clone)]
pub struct Channel {
    driver: DriverHandle,
    name: Result<ChannelName, NameError>,
    // Maximum size in bytes of a message that this handle publishes or receives.
    largest: usize,
    // Whether this member's rights allowed it when the handle was made, so that a publish need not match patterns.
    may_publish: bool,
    is_sealed: bool,
}

impl Channel {
    pub(crate) fn new(driver: DriverHandle, name: Result<ChannelName, NameError>) -> Self {
        let may_publish = name.as_ref().is_ok_and(|name| driver.info().rights().may_publish(name));
        let is_sealed = name.as_ref().is_ok_and(|name| driver.info().sealed().contains(name));
        Self { driver, name, largest: usize::MAX, may_publish, is_sealed }
    }

    /// Returns whether only the channel's readers can decrypt its messages; see
    /// [`create_sealed_mesh`](crate::security::create_sealed_mesh).
    #[must_use]
    pub const fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    fn sealers(&self) -> Option<&Sealers> {
        self.is_sealed.then(|| self.driver.parts().sealing()).flatten().map(|sealing| sealing.sealers())
    }

    /// Returns this member's rights, like [`Mesh::rights`](crate::Mesh::rights).
    #[must_use]
    pub fn rights(&self) -> &Rights {
        self.driver.info().rights()
    }

    pub(crate) const fn driver(&self) -> &DriverHandle {
        &self.driver
    }

    /// Logs a warning if the name looks like a pattern, because a reader would then wait in vain.
    pub(crate) fn warn_of_pattern(&self) {
        if let Ok(name) = &self.name {
            self.driver.hints().check(&Channels::One(name.clone()));
        }
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { driver, name, largest, .. } = self;
        f.debug_struct("Channel").field("mesh", driver).field("name", name).field("largest", largest).finish()
    }
}
