//! Public methods of `Node` that one component implements. Each calls it, then routes its events.

pub(super) mod archive;
mod direct;
pub(super) mod members;
pub(super) mod neighbors;
pub(super) mod policy;
pub(super) mod publish;
pub(super) mod subscribe;
