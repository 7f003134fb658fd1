//! Integration tests of the wire protocol's frames: golden encodings, malformed input and round trips.

// The workspace allows these in tests; clippy sees that only inside `#[test]` functions.
#![allow(clippy::unwrap_used, clippy::panic)]

mod corpus;
mod golden;
mod hostile;
mod roundtrip;
