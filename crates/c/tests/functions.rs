//! Tests of handles, buffers and bad arguments.

#![cfg(test)]
#![allow(unsafe_code, reason = "these tests call the functions as C does")]

use std::ffi::CStr;
use std::ptr::{null, null_mut};

use peerchannel_c::{Lengths, pc_call, pc_close, pc_next, pc_open, pc_release, pc_status_text, pc_wait};

const JOIN: &CStr = cr#"{"join":{"mesh":"m","open":true,"echo":true,"resolvers":["none"],
    "native":{"listen":"127.0.0.1:0","standalone":true}}}"#;

/// Returns the value that the header gives a status.
fn status(name: &str) -> i64 {
    let (_, rest) = include_str!("../include/peerchannel.h").split_once(&format!("PC_{name} = ")).unwrap();
    rest.split([',', ' ']).next().unwrap().parse().unwrap()
}

fn call(node: i64, command: &CStr, payload: &str) -> i64 {
    // SAFETY: Both pointers come from references.
    unsafe { pc_call(node, command.as_ptr(), payload.as_ptr(), payload.len()) }
}

/// Returns the status, and the reply with its NUL.
fn wait(node: i64, call: i64, timeout_ms: i32) -> (i64, String) {
    let mut buffer = vec![0; 4096];
    let mut lengths = Lengths::default();
    // SAFETY: Both pointers come from references.
    let status = unsafe { pc_wait(node, call, timeout_ms, buffer.as_mut_ptr(), buffer.len(), &mut lengths) };
    buffer.truncate(lengths.json + 1 + lengths.payload);
    (status, String::from_utf8(buffer).unwrap())
}

/// Opens a node that has subscribed to a channel, and returns it with a running read.
fn reading_node() -> (i64, i64) {
    let node = pc_open();
    assert_eq!(wait(node, call(node, JOIN, ""), -1).0, 0);
    let subscription = call(node, cr#"{"subscribe":{"channels":"c"}}"#, "");
    assert_eq!(wait(node, subscription, -1).0, 0);
    let read = std::ffi::CString::new(format!(r#"{{"readMessages":{subscription}}}"#)).unwrap();
    assert_eq!(wait(node, call(node, &read, ""), -1).1, "[{}]\0", "the end of the history");
    (node, call(node, &read, ""))
}

#[test]
fn bad_pointers_and_text_give_a_status() {
    let node = pc_open();
    let mut lengths = Lengths::default();
    let members = call(node, c"\"members\"", "");
    #[allow(clippy::multiple_unsafe_ops_per_block, reason = "one reason holds for all")]
    // SAFETY: Each pointer is null or comes from a reference.
    let statuses = unsafe {
        [
            pc_call(node, null(), null(), 0),
            pc_call(node, JOIN.as_ptr(), null(), 1),
            pc_wait(node, members, 0, null_mut(), 1, &mut lengths),
            pc_wait(node, members, 0, null_mut(), 0, null_mut()),
        ]
    };
    assert_eq!(statuses, [status("NULL_POINTER"); 4]);
    assert_eq!(call(node, c"\"\xff\"", ""), status("INVALID_UTF8"));
    // SAFETY: The function returns static texts.
    let text = unsafe { CStr::from_ptr(pc_status_text(status("INVALID_UTF8"))) };
    assert!(text.to_string_lossy().contains("UTF-8"));
    assert_eq!(pc_close(node), 0);
}

#[test]
fn bad_commands_fail_with_their_cause() {
    let node = pc_open();
    let check = |command, cause| {
        let (result, error) = wait(node, call(node, command, ""), -1);
        assert_eq!(result, status("FAILED"), "{error}");
        assert!(error.contains(cause), "{error}");
    };
    check(c"{", "EOF");
    check(c"\"members\"", "has not joined");
    check(cr#"{"join":{"mesh":"m","pasword":"x"}}"#, "unknown field `pasword`");
    assert_eq!(wait(node, call(node, JOIN, ""), -1).0, 0);
    check(JOIN, "already joined");
    check(cr#"{"leave":-1}"#, "negative");
    check(cr#"{"readMessages":0}"#, "closed");
    check(cr#"{"publish":{"channel":"c","hops":1,"id":"x"}}"#, "hop-limited");
    assert_eq!(pc_close(node), 0);
}

#[test]
fn stale_and_foreign_handles_give_a_status() {
    let stale = status("STALE_HANDLE");
    let (node, read) = reading_node();
    let other = pc_open();
    assert_eq!([pc_release(other, read), wait(other, read, 0).0, pc_close(read), pc_close(-1)], [stale; 4]);
    assert_eq!(pc_release(node, read), 0);
    assert_eq!([pc_release(node, read), wait(node, read, -1).0], [stale; 2]);
    assert_eq!([pc_close(node), pc_close(other)], [0; 2]);
    assert_eq!([pc_close(node), call(node, JOIN, ""), pc_next(node, -1)], [stale; 3]);
}

#[test]
fn watched_call_is_announced_once_and_survives_a_small_buffer() {
    let (node, read) = reading_node();
    assert_eq!(wait(node, read, 0).0, status("TIMEOUT"));
    assert!(call(node, cr#"{"publish":{"channel":"c","receipt":false}}"#, "tea") >= 0);
    assert_eq!([pc_next(node, -1), pc_next(node, 0)], [read, status("TIMEOUT")]);

    let mut lengths = Lengths::default();
    // SAFETY: The capacity is 0, and the other pointer comes from a reference.
    assert_eq!(unsafe { pc_wait(node, read, 0, null_mut(), 0, &mut lengths) }, status("BUFFER_TOO_SMALL"));
    assert_eq!(lengths.payload, 3);
    assert!(wait(node, read, 0).1.ends_with("]\0tea"));
    assert_eq!(pc_close(node), 0);
}

#[test]
fn closing_ends_the_waits_of_other_threads() {
    let (node, read) = reading_node();
    std::thread::scope(|scope| {
        let waits = [scope.spawn(|| wait(node, read, -1).0), scope.spawn(|| pc_next(node, -1))];
        assert_eq!(pc_close(node), 0);
        assert_eq!(waits.map(|wait| wait.join().unwrap()), [status("STALE_HANDLE"); 2]);
    });
}

#[test]
fn pkg_config_file_has_the_version_of_the_crate() {
    assert!(include_str!("../peerchannel.pc").contains(concat!("Version: ", env!("CARGO_PKG_VERSION"))));
}
