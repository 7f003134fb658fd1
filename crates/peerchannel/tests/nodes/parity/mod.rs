//! What docs/parity.md promises and no other test shows: whole nodes on a simulated network, in
//! virtual time, through the public API alone.

mod channels;
mod people;
mod shape;
mod standing;
