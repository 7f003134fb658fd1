//! The WebAssembly module of the npm package: one node in one mesh, driven by calls from JavaScript.
//!
//! The module runs in a Worker. A *call* has an id, a command in JSON and a payload. It runs as a task and
//! gets one reply, unless it is released first. A call may create an *object*, such as a subscription, which
//! later commands name by that call's id.
//!
//! The module sends nothing unasked, except logs. A reader that stops asking therefore leaves its messages in
//! the library's bounded queue, which reports the overflow.
//!
//! `lib/` has the TypeScript side, and `lib/protocol.ts` mirrors [`command::Command`].

#![cfg(target_family = "wasm")]

mod calls;
mod command;
mod failure;
mod host;
mod join;
mod log;
mod objects;
mod publish;
mod request;
mod subscription;
mod values;

pub use self::calls::{call, release};
pub use self::log::start;
