//! Integration tests of the core, in virtual time.
//!
//! `rules` drives one node against scripted peers (`stage`). `meshes` connects several nodes over
//! simulated links (`world`).
#![allow(clippy::unwrap_used, reason = "tests")]

mod effort;
mod grown;
mod memory;
mod meshes;
mod pinned;
mod rules;
mod stage;
mod transcript;
mod world;
