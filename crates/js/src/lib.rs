//! The WebAssembly module of the npm package, which runs the calls of [`peerchannel_calls`] in a Worker.
//!
//! `lib/` has the TypeScript side, and `lib/protocol.ts` mirrors the commands.

#![cfg(target_family = "wasm")]

mod calls;
mod host;
mod log;

pub use self::calls::{call, release};
pub use self::log::start;
