//! Integration tests with real endpoints on the loopback interface. They form one binary to save link time.

#![allow(missing_docs, clippy::unwrap_used, clippy::panic, reason = "tests")]

mod connections;
mod failures;
mod flush;
mod hostile;
mod idle;
mod lanes;
mod port;
mod released;
mod stopped;
mod support;
