//! The C library, which runs the calls of [`peerchannel_calls`] for programs in other languages.
//!
//! `include/peerchannel.h` documents the functions. Only the module that defines them uses `unsafe`: it checks the
//! caller's pointers, and turns every panic into a status.

#[allow(unsafe_code, reason = "exported symbols, and the caller's pointers")]
mod exports;
mod log;
mod node;
mod replies;
mod status;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use self::exports::*;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
