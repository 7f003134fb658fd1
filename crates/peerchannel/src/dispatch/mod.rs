//! Delivery to subscriptions.

pub(crate) mod backlog;
pub(crate) mod feed;
pub(crate) mod items;
pub(crate) mod queue;
pub(crate) mod registry;
