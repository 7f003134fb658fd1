//! The public handles.

pub(crate) mod approach;
pub(crate) mod channel;
pub(crate) mod join;
pub(crate) mod mesh;
pub(crate) mod node;
pub(crate) mod publisher;
pub(crate) mod request;
pub(crate) mod streams;
pub(crate) mod subscription;
pub(crate) mod typed;
