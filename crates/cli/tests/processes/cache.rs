//! End-to-end tests of the cache of keys that repeated commands share, and of what they must not assume.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::common::{ONLINE, PASSWORD, Place, Proc, Ran, eventually, peerchannel, run};

/// A password of the same length as [`PASSWORD`].
const OTHER_PASSWORD: &str = "copper lantern misty walnut fable drum";

/// Builds a `publish` whose default cache is in the test's folder.
fn publish(place: &Place, resolver: &str) -> Command {
    let mut command = publish_without_credential(place, resolver);
    command.arg(place.credential());
    command
}

fn publish_without_credential(place: &Place, resolver: &str) -> Command {
    let mut command = peerchannel(["publish", "m", "hello", "--channel", "c", "--listen", "127.0.0.1:0"]);
    command.args(["--resolver", resolver]).env("XDG_RUNTIME_DIR", place.path(""));
    command
}

fn succeed_silently(command: Command) {
    let ran = run(command, "", ONLINE);
    ran.expect(0, &[]);
    assert_eq!(ran.stderr, "");
}

fn run_logged(mut command: Command) -> Ran {
    command.args(["--log", "peerchannel::cache=debug"]);
    run(command, "", ONLINE)
}

fn uses_cached_key(command: Command) -> bool {
    let ran = run_logged(command);
    ran.expect(0, &[]);
    ran.stderr.contains("key_recalled")
}

fn folder(place: &Place) -> PathBuf {
    place.path(&format!("peerchannel-{}", rustix::process::geteuid().as_raw()))
}

fn files(place: &Place) -> Vec<PathBuf> {
    fs::read_dir(folder(place)).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}

/// Starts a member of a password mesh, and returns it with its resolver.
fn member(place: &Place) -> (Proc, String) {
    let member = place.node("ann", &[]);
    let resolver = format!("static:{}", member.addr());
    (member, resolver)
}

fn directory(place: &Place) -> (Proc, String) {
    let mut command = peerchannel(["resolver", "serve", "--json", "--listen", &place.reserve_address()]);
    command.current_dir(place.path(""));
    let directory = Proc::start("directory", command);
    let resolver = directory.wait("listening", ONLINE).event["resolver"].as_str().unwrap().to_owned();
    (directory, resolver)
}

/// Starts a node whose default cache is in the test's folder, and waits until it has joined.
fn node_with_cache(place: &Place, more: &[&str]) -> Proc {
    let mut command = peerchannel(["node", "m", "--json", "--resolver", "none", "--listen", "127.0.0.1:0"]);
    command.arg(place.credential()).args(more).env("XDG_RUNTIME_DIR", place.path(""));
    let node = Proc::start("node", command);
    node.addr();
    node
}

#[test]
fn key_is_reused_until_the_password_file_changes() {
    let place = Place::new();
    let (_ann, at_ann) = member(&place);
    assert!(!uses_cached_key(publish(&place, &at_ann)));
    assert!(uses_cached_key(publish(&place, &at_ann)));

    place.secret("password", OTHER_PASSWORD);
    let (_bob, at_bob) = member(&place);
    assert!(!uses_cached_key(publish(&place, &at_bob)));
    assert!(uses_cached_key(publish(&place, &at_bob)));
    assert_eq!(files(&place).len(), 1, "the old key is gone");
}

#[test]
fn cached_key_does_not_make_a_weak_password_acceptable() {
    let place = Place::new();
    place.secret("password", "hunter2");
    let ann = place.node_with("ann", &[], &["--allow-weak-password"]);
    let at_ann = format!("static:{}", ann.addr());
    let mut allowed = publish(&place, &at_ann);
    allowed.arg("--allow-weak-password");
    succeed_silently(allowed);
    assert_eq!(files(&place).len(), 1);
    run(publish(&place, &at_ann), "", ONLINE).expect(1, &["too weak"]);
}

#[test]
fn damaged_or_exposed_key_is_derived_again() {
    let place = Place::new();
    let (_ann, at_ann) = member(&place);
    succeed_silently(publish(&place, &at_ann));
    let file = files(&place).remove(0);
    let entry = fs::read(&file).unwrap();

    let mut damaged = entry.clone();
    damaged[entry.len() / 2] ^= 1;
    fs::write(&file, damaged).unwrap();
    succeed_silently(publish(&place, &at_ann));
    assert_eq!(fs::read(&file).unwrap(), entry);

    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    assert!(!uses_cached_key(publish(&place, &at_ann)));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

    fs::set_permissions(folder(&place), Permissions::from_mode(0o755)).unwrap();
    assert!(!uses_cached_key(publish(&place, &at_ann)));
    fs::remove_file(&file).unwrap();
    succeed_silently(publish(&place, &at_ann));
    assert!(files(&place).is_empty());
}

#[test]
fn nothing_is_cached_if_turned_off_or_for_a_password_from_a_variable() {
    let place = Place::new();
    let (_ann, at_ann) = member(&place);
    let [mut flag, mut variable, mut file, mut missing] = [(); 4].map(|()| publish(&place, &at_ann));
    flag.arg("--no-cache");
    variable.env("PEERCHANNEL_NO_CACHE", "1");
    file.arg("--config").arg(place.secret("config.toml", "no-cache = true"));
    missing.arg("--cache-dir").arg(place.path("no/such/folder"));
    let mut from_variable = publish_without_credential(&place, &at_ann);
    from_variable.env("PEERCHANNEL_PASSWORD", PASSWORD);
    [flag, variable, file, missing, from_variable].into_iter().for_each(succeed_silently);
    assert!(!folder(&place).exists() && !place.path("no").exists());
}

#[test]
fn long_running_node_caches_no_key() {
    let place = Place::new();
    let _node = node_with_cache(&place, &[]);
    assert!(!folder(&place).exists());
}

#[test]
fn transient_node_removes_its_key_when_the_password_changes() {
    let place = Place::new();
    let _node = node_with_cache(&place, &["--transient"]);
    assert_eq!(files(&place).len(), 1);
    place.secret("password", OTHER_PASSWORD);
    eventually("the old key is gone", ONLINE, || files(&place).is_empty());
}

#[test]
fn call_does_not_reach_a_member_that_has_moved_to_another_directory() {
    let (place, elsewhere) = (Place::open(), Place::open());
    let ((service, first), (_other_service, second)) = (directory(&place), directory(&elsewhere));
    let (identity, address) = (place.path("ann.key"), place.reserve_address());
    let start = |resolver: &str| {
        let identity = identity.to_str().unwrap();
        let ann =
            place.node_at("ann", &["--resolver", resolver, "--identity", identity, "--listen", &address]);
        succeed_silently(publish(&place, resolver));
        ann
    };
    let expect_no_member = || {
        let mut command = publish(&place, &first);
        command.args(["--timeout", "1s"]);
        run(command, "", ONLINE).expect(1, &["no member"]);
    };
    let mut ann = start(&first);
    // By now the directory names her in its first answer.
    succeed_silently(publish(&place, &first));
    ann.terminate();
    ann.wait_end(ONLINE);

    let _ann = start(&second);
    expect_no_member();
    service.crash();
    expect_no_member();
}

#[test]
fn members_waits_for_further_answers_however_old_its_first_neighbor_is() {
    let place = Place::open();
    let (_ann, at_ann) = member(&place);
    // Older than the longest wait for a member list to settle.
    std::thread::sleep(Duration::from_secs(3));
    let command = peerchannel(["members", "m", "--open", "--listen", "127.0.0.1:0", "--resolver", &at_ann]);
    let started = Instant::now();
    run(command, "", ONLINE).expect(0, &[]);
    // A lower bound, which a slow machine cannot break.
    assert!(started.elapsed() >= Duration::from_millis(400), "the quiet period was skipped");
}
