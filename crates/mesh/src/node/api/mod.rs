//! Public methods of `Node` that delegate to a single component. Each method calls the component, then routes
//! the resulting events.

pub(super) mod archive;
mod direct;
pub(super) mod members;
pub(super) mod neighbors;
pub(super) mod policy;
pub(super) mod publish;
pub(super) mod subscribe;
