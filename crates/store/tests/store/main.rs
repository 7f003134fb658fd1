//! Integration tests of the message store through its public API.

mod common;
mod damage;
mod faults;
mod format;
mod history;
mod limits;
mod scans;
mod tools;
mod writes;
