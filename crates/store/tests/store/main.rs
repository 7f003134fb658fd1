//! The message store through its public API.

mod common;
mod faults;
mod format;
mod history;
mod limits;
mod scans;
