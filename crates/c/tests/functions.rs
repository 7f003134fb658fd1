//! Tests of handles, buffers and bad arguments.

#![cfg(test)]
#![allow(unsafe_code, reason = "these tests call the functions as C does")]

use std::ffi::{CStr, CString, c_char, c_void};
use std::ptr::{null, null_mut};
use std::sync::mpsc;

use peerchannel_c::{
    Lengths, pc_call, pc_close, pc_next, pc_open, pc_release, pc_set_log, pc_status_text, pc_wait,
};
use serde_json::{Value, json};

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

fn start(node: i64, command: &Value, payload: &str) -> i64 {
    call(node, &CString::new(command.to_string()).unwrap(), payload)
}

/// Waits for a call that succeeds, and returns its reply and its payload.
fn reply(node: i64, call: i64) -> (Value, String) {
    let (status, text) = wait(node, call, 120_000);
    assert_eq!(status, 0, "{text}");
    let (json, payload) = text.split_once('\0').unwrap();
    (serde_json::from_str(json).unwrap(), payload.to_owned())
}

/// Runs a command that creates an object, and returns its handle.
fn create(node: i64, command: &Value) -> i64 {
    let object = start(node, command, "");
    reply(node, object);
    object
}

/// Joins a node whose only resolver is a custom one. Returns it with that resolver and its address.
fn node_with_resolver(name: &str) -> (i64, i64, Value) {
    let node = pc_open();
    let resolver = create(node, &json!({ "resolver": "a list" }));
    let native = json!({ "listen": "127.0.0.1:0", "customResolvers": [resolver] });
    let join = json!({ "join": { "mesh": "m", "open": true, "name": name, "native": native } });
    (node, resolver, reply(node, start(node, &join, "")).0["localAddress"].take())
}

/// Joins "ann" and "bob", who finds her through his custom resolver.
fn pair() -> (i64, i64) {
    let (ann, _, address) = node_with_resolver("ann");
    let (bob, resolver, own_address) = node_with_resolver("bob");
    let mut awaited = vec!["resolve", "register"];
    while !awaited.is_empty() {
        let query = start(bob, &json!({ "nextQuery": resolver }), "");
        let head = reply(bob, query).0;
        assert!(head["type"] == "resolve" || head["addresses"][0] == own_address, "{head}");
        create(bob, &json!({ "answerQuery": [query, { "nodes": [[address]] }] }));
        awaited.retain(|kind| head["type"] != *kind);
    }
    create(bob, &json!("waitMembers"));
    (ann, bob)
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
    check(cr#"{"join":{"mesh":"m","settings":{"maxMessage":1}}}"#, "max_message, ");
    check(cr#"{"join":{"mesh":"m","settings":{"trees":"maybe"}}}"#, "expected true or false");
    check(cr#"{"join":{"mesh":"m","open":true,"settings":{"slow_after":50}}}"#, "slow_after is 50ms");
    assert_eq!(wait(node, call(node, JOIN, ""), -1).0, 0);
    check(cr#"{"findMember":{"member":"bob","timeout":0}}"#, "unknown_member");
    check(cr#"{"publish":{"channel":"c","volatile":true,"due":1}}"#, "due time");
    check(cr#"{"files":{"channel":"f","replace":true}}"#, "needs a folder");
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
fn members_exchange_direct_messages_and_files_by_name() {
    let (ann, bob) = pair();
    let directs = create(ann, &json!("directs"));
    reply(bob, start(bob, &json!({ "sendDirect": { "member": "ann", "timeout": null } }), "psst"));
    let (head, text) = reply(ann, start(ann, &json!({ "readDirect": directs }), ""));
    assert_eq!((head["senderName"].as_str(), text.as_str()), (Some("bob"), "psst"));

    let folder = tempfile::tempdir().unwrap();
    let menu = folder.path().join("menu.txt");
    std::fs::write(&menu, "soup").unwrap();
    let inbox =
        create(ann, &json!({ "files": { "channel": "files", "folder": folder.path().join("inbox") } }));
    let outbox = create(bob, &json!({ "files": { "channel": "files" } }));
    let sending = start(bob, &json!({ "sendFile": { "files": outbox, "path": menu, "to": "ann" } }), "");
    let received = reply(ann, start(ann, &json!({ "nextFile": inbox }), "")).0;
    assert_eq!(std::fs::read_to_string(received["path"].as_str().unwrap()).unwrap(), "soup");
    assert_eq!(reply(bob, sending).0["hash"], received["hash"]);
    assert_eq!([pc_close(ann), pc_close(bob)], [0; 2]);
}

#[test]
fn message_carries_its_due_time_and_is_echoed_on_request() {
    let (ann, bob) = pair();
    let subscription =
        create(bob, &json!({ "subscribe": { "channels": "c", "start": "all", "echo": true } }));
    reply(bob, start(bob, &json!({ "publish": { "channel": "c", "due": 1500 } }), "tea"));
    create(bob, &json!("flush"));
    let read = || reply(bob, start(bob, &json!({ "readMessages": subscription }), "")).0.to_string();
    // The first batch may have only the end of the history.
    assert!((0..2).any(|_| read().contains(r#"["job-due-ms","1500"]"#)));
    assert_eq!([pc_close(ann), pc_close(bob)], [0; 2]);
}

#[test]
fn log_goes_to_a_callback_until_that_is_cleared() {
    type Records = mpsc::Sender<(i32, String)>;
    unsafe extern "C" fn record(context: *mut c_void, level: i32, _: *const c_char, message: *const c_char) {
        // SAFETY: The context is the sender below, which outlives the callback.
        let records = unsafe { &*context.cast::<Records>() };
        // SAFETY: The library passes a text with a NUL.
        let message = unsafe { CStr::from_ptr(message) };
        records.send((level, message.to_string_lossy().into_owned())).unwrap();
    }
    let (mut records, recorded): (Records, _) = mpsc::channel();
    let context = (&raw mut records).cast();
    // SAFETY: The last call of this test clears the callback.
    let set_log = |level, callback| unsafe { pc_set_log(level, callback, context) };
    let lose_message = || {
        let (node, ..) = node_with_resolver("alone");
        create(node, &json!({ "publish": { "channel": "c" } }));
        assert_eq!(pc_close(node), 0);
    };
    assert_eq!(set_log(5, Some(record)), status("INVALID_LEVEL"));
    assert_eq!(set_log(3, Some(record)), 0);
    lose_message();
    assert_eq!(set_log(0, None), 0);
    let logged: Vec<_> = recorded.try_iter().collect();
    assert!(logged.iter().any(|(level, text)| *level == 3 && text.contains("with 1 messages")), "{logged:?}");
    assert!(logged.iter().all(|(level, _)| *level >= 3), "{logged:?}");
    lose_message();
    assert_eq!(recorded.try_iter().count(), 0);
}

#[test]
fn pkg_config_file_has_the_version_of_the_crate() {
    assert!(include_str!("../peerchannel.pc").contains(concat!("Version: ", env!("CARGO_PKG_VERSION"))));
}
