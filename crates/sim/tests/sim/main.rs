//! Integration tests of the simulator, and of the core in simulated meshes of up to 1,000 nodes.

mod command;
mod constants;
mod meshes;
mod messages;
mod runs;
mod scenarios;
mod sybils;
