//! The `tracing` and `metrics` target names that differ from the path of the module that uses them.
//!
//! Applications filter by target, as in `peerchannel::admit=debug`, so these targets must not change when
//! their code moves. Modules without a constant here use the default, their module path.

pub(crate) const ADDRESSES: &str = "peerchannel::addresses";
pub(crate) const ADMIT: &str = "peerchannel::admit";
pub(crate) const ANCHORS: &str = "peerchannel::anchors";
pub(crate) const CACHE: &str = "peerchannel::cache";
pub(crate) const CERTIFICATES: &str = "peerchannel::certificates";
pub(crate) const DIAL: &str = "peerchannel::driver::dial";
pub(crate) const EVENTS: &str = "peerchannel::log";
pub(crate) const METRICS: &str = "peerchannel::metrics";
pub(crate) const NETWORK: &str = "peerchannel::network";
pub(crate) const OUTPUTS: &str = "peerchannel::driver::outputs";
pub(crate) const REQUEST: &str = "peerchannel::request";
pub(crate) const REQUEST_EXCHANGE: &str = "peerchannel::request::exchange";
pub(crate) const RESOLVERS: &str = "peerchannel::resolvers";
