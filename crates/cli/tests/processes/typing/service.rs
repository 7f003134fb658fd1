//! End-to-end tests of one configuration file for a service and the daily commands.

use super::{assert_prints, enter, start, write_default_file};
use crate::common::{ONLINE, Place, Proc, Ran};

fn configure(place: &Place, prefix: &str) {
    let keys = [
        "store = 'history'".to_owned(),
        "keep = ['sensors/#,age=30d']".to_owned(),
        "identity = 'node.key'".to_owned(),
        format!("listen = '{}'", place.reserve_address()),
    ];
    let keys = keys.map(|line| format!("{prefix}{line}\n")).concat();
    write_default_file(place, &format!("mesh = 'home'\nopen = true\nresolver = 'none'\n{keys}"));
}

/// Runs a daily command, which would otherwise listen on every interface.
fn daily(place: &Place, line: &str) -> Ran {
    enter(place, &format!("{line} -l localhost:0"))
}

fn start_archive(place: &Place) -> Proc {
    let archive = start(place, "archive");
    let rule = "keeps the channels that match \"sensors/#\" for 30 days, up to 10.00 GiB";
    archive.wait_from(0, "NOT JSON", ONLINE, |event| event["line"] == rule);
    archive
}

#[test]
fn daily_commands_work_beside_the_archive() {
    for prefix in ["", "service."] {
        let place = Place::open();
        configure(&place, prefix);
        let _archive = start_archive(&place);
        assert_prints(&daily(&place, "pub -c sensors/hall 19 --stored 1"), &["stored by an archive"]);
        assert_prints(&daily(&place, "sub --match 'sensors/#' --since 30d --until-caught-up"), &["19"]);
        assert_prints(&daily(&place, "members"), &["(this node)"]);
        assert_prints(&daily(&place, "channels"), &["ago  sensors/hall"]);
        let doctor = daily(&place, "doctor home");
        assert!(!doctor.stdout.contains("FAIL"), "{doctor:?}");
        enter(&place, "archive").expect(1, &["in use", "comes from the configuration file"]);
    }
}

#[test]
fn command_that_starts_first_does_not_take_the_store_of_the_service() {
    let place = Place::open();
    configure(&place, "service.");
    let subscriber = start(&place, "sub -c sensors/hall --history 1 --json -l localhost:0");
    subscriber.wait_stderr("cannot be reached", ONLINE);
    let _archive = start_archive(&place);
    daily(&place, "pub -c sensors/hall 19 --stored 1").expect(0, &[]);
    subscriber.wait_from(0, "message", ONLINE, |event| event["payload"] == "19");
}

#[test]
fn shown_configuration_is_a_valid_file_with_the_same_service() {
    let place = Place::open();
    configure(&place, "service.");
    let shown = enter(&place, "config show");
    assert_prints(&shown, &["service.listen = "]);
    write_default_file(&place, &shown.stdout);
    start_archive(&place);
}
