//! The host machine: clocks, network interfaces and small files.
//!
//! This layer owns the interface watcher, the detection of pauses and sleep, the user's cache, and the
//! anchor, run and contact file formats. It only reports what it observes; the driver decides how a mesh reacts.
//! File access blocks, so async code runs it through [`blocking()`].

pub(crate) mod addresses;
mod alarm;
pub(crate) mod anchors;
mod blocking;
mod cache;
mod clock;
mod contacts;
mod host;
pub(crate) mod network;
mod own_thread;
mod pause;
pub(crate) mod runs;
mod sleep;

pub use self::cache::Cache;
pub use self::contacts::{Contacts, ContactsError};
pub use self::host::{ParseAddressError, parse_address};

pub(crate) use self::alarm::Alarm;
pub(crate) use self::blocking::{blocking, blocking_if};
pub(crate) use self::cache::KeyCache;
pub(crate) use self::clock::{Clock, WallClock, millis, unix_time, wall_ms};
pub(crate) use self::own_thread::OwnThread;
pub(crate) use self::pause::PauseWatch;
pub(crate) use self::sleep::SleepClock;
