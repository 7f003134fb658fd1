//! Claims of docs/parity.md that no other test covers, checked through the public API with full nodes on a
//! simulated network in virtual time.

mod channels;
mod people;
mod shape;
mod standing;
