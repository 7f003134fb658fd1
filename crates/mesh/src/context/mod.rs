//! The `context` files.

mod health;
mod jobs;
mod ranges;
mod rng;
mod stream_list;
mod timeline;
mod timers;
mod token_bucket;

pub use self::health::STOPPED;
pub(crate) use self::health::{Health, LATE};
pub(crate) use self::jobs::{Job, Jobs};
pub(crate) use self::ranges::{Span, united, without};
pub(crate) use self::rng::Chance;
pub(crate) use self::stream_list::{StreamList, lower_bound};
pub(crate) use self::timeline::{Moment, Timeline};
pub(crate) use self::timers::{Timer, Timers};
pub(crate) use self::token_bucket::Allowance;
