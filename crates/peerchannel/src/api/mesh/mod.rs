//! [`Mesh`], the handle of a joined mesh. Each submodule has the methods of one topic.

// Rustdoc lists the methods in the order of these modules. Blank lines stop rustfmt from sorting them.
mod lifecycle;

mod flush;

mod messaging;

mod membership;

mod access;

mod permissions;

mod monitoring;

use std::marker::PhantomData;

use super::channel::Channel;
use super::subscription::Subscription;
use crate::driver::DriverHandle;

/// A joined mesh, of which this node is a member until it leaves.
///
/// Cheap to clone. Dropping the last handle (including channels and subscriptions) leaves abruptly, which
/// other members detect as a crash. [`leave`](Self::leave) leaves gracefully.
///
/// In the examples, `ann` and `bob` are the handles of two members of one mesh, and `loopback` is
/// `127.0.0.1:0`.
#[derive(Clone)]
pub struct Mesh {
    driver: DriverHandle,
}

impl Mesh {
    pub(super) const fn driver(&self) -> &DriverHandle {
        &self.driver
    }

    pub(super) const fn new(driver: DriverHandle) -> Self {
        Self { driver }
    }
}

impl std::fmt::Debug for Mesh {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.driver.fmt(f)
    }
}

#[allow(dead_code)]
const fn is_send_and_sync<T: Send + Sync>(_: PhantomData<T>) {}
const _: () = is_send_and_sync(PhantomData::<Mesh>);

#[allow(dead_code)]
const fn is_unwind_safe<T: std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
const _: () = is_unwind_safe::<(Mesh, Channel, Subscription, super::Published)>();
