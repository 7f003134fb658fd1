//! The functions of `include/peerchannel.h`.
//!
//! Each `no_mangle` is sound because no other symbol of the library begins with `pc_`.

use std::ffi::{CStr, CString, c_char, c_void};
use std::mem::MaybeUninit;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::slice;
use std::time::Duration;

use peerchannel::Bytes;
use tracing::Level;

use crate::log::{self, Record};
use crate::node::Node;
use crate::status::Status;

/// `pc_lengths`.
#[derive(Debug, Default, Clone, Copy)]
#[repr(C)]
pub struct Lengths {
    /// The bytes of the JSON text, without its NUL.
    pub json: usize,
    /// The bytes of the payload.
    pub payload: usize,
}

/// Creates a node, and returns its handle.
#[unsafe(no_mangle)]
pub extern "C" fn pc_open() -> i64 {
    guarded(|| {
        #[cfg(unix)]
        register_exit_handler();
        Node::open()
    })
}

/// Starts a call, and returns its handle.
///
/// # Safety
/// `command` is null or ends with a NUL. `payload` is null or points to `payload_length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pc_call(
    node: i64,
    command: *const c_char,
    payload: *const u8,
    payload_length: usize,
) -> i64 {
    guarded(|| {
        if command.is_null() || (payload.is_null() && payload_length > 0) {
            return Err(Status::NullPointer);
        }
        // SAFETY: It is not null, and the caller promises the NUL. It is not used after this function.
        let command = unsafe { CStr::from_ptr(command) };
        let command = command.to_str().map_err(|_| Status::InvalidUtf8)?;
        let payload = if payload_length == 0 {
            Bytes::new()
        } else {
            // SAFETY: It is not null, and the caller promises the length. The bytes are copied at once.
            Bytes::copy_from_slice(unsafe { slice::from_raw_parts(payload, payload_length) })
        };
        Node::find(node.cast_unsigned())?.call(command, payload)
    })
}

/// Waits for a call, and copies its JSON text, a NUL and its payload into `buffer`.
///
/// # Safety
/// `buffer` is null or has room for `capacity` bytes. `lengths` is null or writable, and is not in `buffer`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pc_wait(
    node: i64,
    call: i64,
    timeout_ms: i32,
    buffer: *mut u8,
    capacity: usize,
    lengths: *mut Lengths,
) -> i64 {
    guarded(|| {
        if lengths.is_null() || (buffer.is_null() && capacity > 0) {
            return Err(Status::NullPointer);
        }
        Node::find(node.cast_unsigned())?.replies().read(
            call.cast_unsigned(),
            timeout(timeout_ms),
            |outcome| {
                let json = outcome.json.as_bytes();
                // SAFETY: It is not null, and the caller promises that it is writable.
                unsafe { lengths.write(Lengths { json: json.len(), payload: outcome.payload.len() }) };
                let size = json.len() + 1 + outcome.payload.len();
                if size > capacity {
                    return Err(Status::BufferTooSmall);
                }
                // SAFETY: The capacity is not 0, so it is not null, and the caller promises that many bytes. They
                // need not be initialized.
                let buffer = unsafe { slice::from_raw_parts_mut(buffer.cast::<MaybeUninit<u8>>(), size) };
                buffer[..json.len()].write_copy_of_slice(json);
                buffer[json.len()].write(0);
                buffer[json.len() + 1..].write_copy_of_slice(&outcome.payload);
                if outcome.is_failure { Err(Status::Failed) } else { Ok(0) }
            },
        )
    })
}

/// Waits until a call finishes for which [`pc_wait`] has timed out, and returns its handle.
#[unsafe(no_mangle)]
pub extern "C" fn pc_next(node: i64, timeout_ms: i32) -> i64 {
    guarded(|| Node::find(node.cast_unsigned())?.replies().next(timeout(timeout_ms)))
}

/// Cancels a call if it is running, and frees its reply and its object.
#[unsafe(no_mangle)]
pub extern "C" fn pc_release(node: i64, call: i64) -> i64 {
    guarded(|| Node::find(node.cast_unsigned())?.release(call.cast_unsigned()).map(|()| 0))
}

/// Releases all calls, leaves the mesh and stops the node's threads.
#[unsafe(no_mangle)]
pub extern "C" fn pc_close(node: i64) -> i64 {
    guarded(|| Node::close(node.cast_unsigned()).map(|()| 0))
}

/// `pc_log_callback`.
pub type LogCallback = unsafe extern "C" fn(*mut c_void, i32, *const c_char, *const c_char);

/// The levels of `pc_log_level`, in its order.
const LEVELS: [Level; 5] = [Level::TRACE, Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];

/// Passes the log records of `level` and above to `callback`, or sends the log to stderr again if that is null.
///
/// # Safety
/// Another thread may call `callback` with `context` until the next call of this function has returned.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pc_set_log(level: i32, callback: Option<LogCallback>, context: *mut c_void) -> i64 {
    guarded(|| {
        let Some(callback) = callback else {
            log::clear_callback();
            return Ok(0);
        };
        let level =
            usize::try_from(level).ok().and_then(|index| LEVELS.get(index)).ok_or(Status::InvalidLevel)?;
        // A pointer cannot be sent to another thread, and the library only passes this one on.
        let context = context.expose_provenance();
        let forward = move |record: &Record| {
            let level =
                (0..).zip(LEVELS).find(|(_, level)| *level == record.level).map_or(0, |(number, _)| number);
            let target = CString::new(record.target).unwrap_or_default();
            let text = CString::new(record.text.as_str()).unwrap_or_default();
            let context = std::ptr::with_exposed_provenance_mut(context);
            // SAFETY: The caller promises that the callback may be called. Both texts outlive the call.
            unsafe { callback(context, level, target.as_ptr(), text.as_ptr()) };
        };
        log::set_callback(*level, forward).map(|()| 0)
    })
}

/// Returns a static text that describes a status.
#[unsafe(no_mangle)]
pub extern "C" fn pc_status_text(status: i64) -> *const c_char {
    Status::text(status).as_ptr()
}

/// Lets the nodes that are still open at `exit` send their messages. On Windows, a library's exit handlers run after
/// its threads have been stopped.
#[cfg(unix)]
fn register_exit_handler() {
    // SAFETY: This is the function's declaration in the C standard, and any function may be registered.
    unsafe extern "C" {
        safe fn atexit(handler: extern "C" fn()) -> std::ffi::c_int;
    }
    extern "C" fn flush() {
        log::stop_callback();
        // There is no caller to tell of a panic.
        let _ = catch_unwind(Node::flush_at_exit);
    }
    static REGISTERED: std::sync::Once = std::sync::Once::new();
    REGISTERED.call_once(|| _ = atexit(flush));
}

/// Runs the body of a function, and returns its handle or its status.
fn guarded(body: impl FnOnce() -> Result<u64, Status>) -> i64 {
    // The tables that outlive a panic are never left half changed.
    match catch_unwind(AssertUnwindSafe(body)).unwrap_or(Err(Status::Internal)) {
        Ok(handle) => handle.cast_signed(),
        Err(status) => status as i64,
    }
}

/// A negative timeout means no limit.
fn timeout(millis: i32) -> Duration {
    u64::try_from(millis).map_or(Duration::MAX, Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_becomes_a_status() {
        assert_eq!(guarded(|| panic!("a bug")), Status::Internal as i64);
    }
}
