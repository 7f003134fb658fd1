//! What an operator does with a group: manage it, watch it, and restore or purge its archive.

use super::*;
use crate::common::eventually;

#[test]
fn dead_letters_are_listed_retried_and_dropped() {
    let place = Place::open();
    let (_archive, at) = archive(&place, NO_SEED, "archive");
    store(&place, &at, 1..=3);
    catch_up(&place, &at, "--channel c --attempts 1", "exit 3").expect(0, &[]);
    let group = |words: &str| ran(&place, &at, &format!("group {words} --group g"), "");
    let listed = succeeds(group("dead-letters m --limit 2"));
    assert!(listed.ends_with("and 1 more: raise --limit to list them\n"), "{listed}");
    let first = listed.lines().nth(1).unwrap().split(' ').next().unwrap();
    assert_eq!(succeeds(group(&format!("drop m --letter {first}"))), "dropped 1 of 3 dead letters\n");
    group(&format!("retry m --letter {first}")).expect(1, &["the group has no dead letter"]);
    group("retry m").expect(2, &["give either --all or --letter"]);
    assert_eq!(succeeds(group("retry m --all")), "sent back 2 of 2 dead letters\n");

    let mut node = place.node("node", &[&at]);
    node.send(&json!({"cmd": "group", "action": "pause", "group": "other"}));
    assert_eq!(node.wait("error", ONLINE).event["code"], "unknown_group");
    node.send(&json!({"cmd": "group", "action": "pause", "group": "g"}));
    assert_eq!(node.wait("group_changed", ONLINE).event["action"], "pause");
    catch_up(&place, &at, "--channel c", RECORD).expect(1, &["the group is paused"]);
    assert!(succeeds(ran(&place, &at, "groups m", "")).contains("\ng: paused"));
    succeeds(group("resume m"));
    catch_up(&place, &at, "--channel c", RECORD).expect(0, &[]);
    assert_eq!(recorded(&place), [2, 3]);
    assert!(succeeds(group("show m")).ends_with("dead letters  0\nstate         caught up\n"));
}

#[test]
fn metrics_show_the_backlog_of_a_group_without_workers() {
    let place = Place::open();
    let (_archive, at) = archive(&place, NO_SEED, "archive");
    succeeds(ran(&place, &at, "publish m later --channel c --due 1h --stored 1", ""));
    assert_eq!(succeeds(catch_up(&place, &at, "--channel c", "cat")), "");
    store(&place, &at, 1..=2);
    let words = ["groups", "m", "--json", "--watch", "200ms", "--metrics", "127.0.0.1:0"];
    let monitor = Proc::start("monitor", command(&place, &at, &words));
    let address = metrics_address(&monitor);
    let labels = r#"{mesh="m",group="g",channel="c"}"#;
    wait_metric(&address, &format!("peerchannel_group_backlog{labels} 3"));
    wait_metric(&address, &format!("peerchannel_group_scheduled{labels} 1"));
    succeeds(ran(&place, &at, "group delete m --group g", ""));
    wait_metric(&address, &format!("peerchannel_group_backlog{labels} 0"));
}

#[test]
fn restore_from_a_backup_is_reported_once() {
    let place = Place::open();
    let (original, at) = archive(&place, NO_SEED, "archive");
    // With so many streams, the cursor depends on its archive.
    let mut producer = place.node("producer", &[&at]);
    for number in 1..=300 {
        producer
            .send(&json!({"cmd": "publish", "channel": format!("c/{number}"), "payload": "0", "stored": 1}));
    }
    eventually("all are stored", ONLINE * 3, || producer.all("stored").len() == 300);
    producer.crash();
    catch_up(&place, &at, "--match c/# --concurrency 8", "true").expect(0, &[]);
    store(&place, &at, [1]);
    let mut backup = peerchannel(["store", "backup"]);
    backup.args([place.path("archive"), place.path("backup")]);
    succeeds(run(backup, "", ONLINE));
    original.crash();

    let (_restored, at) = archive(&place, NO_SEED, "backup");
    catch_up(&place, &at, "--match c/#", RECORD).expect(1, &["replaced"]);
    store(&place, &at, [2]);
    catch_up(&place, &at, "--match c/#", RECORD).expect(0, &[]);
    assert_eq!(recorded(&place), [1, 2]);
}

#[test]
fn purge_drops_the_jobs_that_the_dispatcher_holds() {
    let place = Place::open();
    let (_archive, at) = archive(&place, NO_SEED, "archive");
    let script = format!("until [ -e go ]; do sleep 0.1; done; {RECORD}");
    let worker = Proc::start("worker", worker(&place, &at, "--channel c --json", &script));
    store(&place, &at, 1..=700);
    eventually("a job runs", ONLINE, || {
        let listed: Value = serde_json::from_str(&succeeds(ran(&place, &at, "groups m --json", ""))).unwrap();
        listed["groups"][0]["workers"][0]["running"] == 1
    });
    let mut purge = peerchannel(["store", "purge", "--channel", "c"]);
    purge.arg(place.path("archive"));
    succeeds(run(purge, "", ONLINE));
    worker.wait_stderr("dropping the jobs that were purged", ONLINE);
    store(&place, &at, [701]);
    std::fs::write(place.path("go"), "").unwrap();
    eventually("the new job has run", ONLINE, || recorded(&place).contains(&701));
    assert_eq!(recorded(&place), [1, 701]);
}

#[test]
#[cfg(target_os = "linux")]
fn payload_ends_only_through_the_watchdog_so_that_a_killed_worker_cannot_truncate_it() {
    let place = Place::open();
    let (_archive, at) = archive(&place, NO_SEED, "archive");
    succeeds(ran(&place, &at, "publish m --channel c --stored 1", &"x".repeat(500_000)));
    // The payload exceeds the pipe's buffer, so the worker is still writing when the watchdog stops.
    let script = "leader=$(cut -d ' ' -f 5 /proc/$$/stat); kill -s STOP $leader; timeout 1 cat > /dev/null; echo $?; \
                  kill -s CONT $leader; cat > /dev/null; echo ended";
    assert_eq!(succeeds(catch_up(&place, &at, "--channel c", script)), "124\nended\n");
}

#[test]
fn lone_worker_with_a_store_needs_no_other_member() {
    let place = Place::open();
    let (first_run, at) = archive(&place, NO_SEED, "archive");
    store(&place, &at, 1..=3);
    first_run.crash();
    let options = format!("--channel c --store {}", place.path("archive").display());
    for last in 4..=5 {
        succeeds(ran(&place, NO_SEED, &format!("publish m {last} --timeout 100ms {options}"), ""));
        catch_up(&place, NO_SEED, &options, RECORD).expect(0, &[]);
        assert_eq!(recorded(&place), Vec::from_iter(1..=last));
    }
}

#[test]
fn lone_worker_that_cannot_empty_its_outbox_has_not_caught_up() {
    let place = Place::open();
    succeeds(ran(&place, NO_SEED, "publish m 1 --channel c --store store --timeout 100ms", ""));
    catch_up(&place, NO_SEED, "--channel c --store store --keep c", RECORD).expect(0, &[]);
    for message in ["2 --channel c", "3 --channel other"] {
        succeeds(ran(&place, NO_SEED, &format!("publish m {message} --store store --timeout 100ms"), ""));
    }
    catch_up(&place, NO_SEED, "--channel c --store store --keep c", RECORD).expect(1, &["did not catch up"]);
    catch_up(&place, NO_SEED, "--channel c --store store", RECORD).expect(0, &[]);
    assert_eq!(recorded(&place), [1, 2]);
}

#[test]
fn group_that_has_used_an_archive_fails_in_a_mesh_that_has_never_seen_it() {
    let place = Place::open();
    let at = place.reserve_address();
    let catch_up = |group: &str| {
        let words =
            ["consume", "m", "--channel", "c", "--group", group, "--command", "cat", "--until-caught-up"];
        let mut worker = command(&place, &at, &words);
        worker.env("XDG_STATE_HOME", place.path("state"));
        run(worker, "", ONLINE * 3)
    };
    let folder = place.path("archive");
    let archive = place
        .node_at("archive", &["--listen", &at, "--resolver", "none", "--store", folder.to_str().unwrap()]);
    catch_up("g").expect(0, &[]);
    archive.crash();
    let _member = place.node_at("member", &["--listen", &at, "--resolver", "none"]);
    catch_up("g").expect(1, &["the group has used an archive, but none was found"]);
    catch_up("new").expect(0, &["no archive of the channel was found"]);
    ran(&place, &at, "subscribe m --channel c --history 9 --until-caught-up", "")
        .expect(0, &["no archive was found"]);
}
