//! Tests for the claims in docs/reference/parity.md that no other test covers. They use the public API, with full nodes
//! on a simulated network in virtual time.

mod channels;
mod people;
mod shape;
mod standing;
