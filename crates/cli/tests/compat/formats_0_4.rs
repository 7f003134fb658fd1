//! Tests that the current build reads the files written by release 0.4.0 without losing any content.
//!
//! These tests use only the command. `fixtures/README.md` describes the files.

mod groups;
#[cfg(unix)]
mod init;
mod mqtt;
mod roster;

use serde_json::json;

use super::fixtures::Fixtures;
use super::{fields, json_lines, seed, sorted_lines, succeed};
use crate::common::Proc;

const RELEASE: &str = "0.4.0";

#[test]
fn every_store_is_intact() {
    let fixtures = Fixtures::copy(RELEASE);
    let of_init = "init/ann/.local/state/peerchannel/meshes/home/store";
    for store in ["archive", "club/store", "jobs", "mqtt", "gateway/peerchannel.store", of_init] {
        let verified = json_lines(&fixtures.run(&format!("store verify {store} --json")));
        assert_eq!(fields(&verified, &["intact", "damage"]), [json!([true, []])], "{store}");
    }
}

#[test]
fn redated_value_wins_and_its_copy_is_not_a_message() {
    let fixtures = Fixtures::copy(RELEASE);
    let exported = json_lines(&fixtures.run("store export archive --channel state"));
    assert_eq!(fields(&exported, &["payload"]), ["ahead", "redated", "redated"].map(|text| json!([text])));

    let archive = fixtures.start("node m --open --store archive", "none");
    assert_eq!(read(&fixtures, &archive, "m --open --channel state --latest"), "[door] ann: redated\n");
    let history = read(&fixtures, &archive, "m --open --channel state --history 9");
    assert_eq!(sorted_lines(&history), ["[door] ann: redated", "[door] cy: ahead"]);
}

#[test]
fn runs_of_an_outbox_are_read_in_order() {
    let fixtures = Fixtures::copy(RELEASE);
    let archive = fixtures.start("node m --open --store archive", "none");
    assert_eq!(read(&fixtures, &archive, "m --open --channel log --history 9"), "ann: one\nann: two\n");
}

#[test]
fn config_file_keeps_its_service_table_and_the_newer_keys() {
    Fixtures::copy(RELEASE).assert_config_is_kept("service.toml");
}

/// Returns all that `subscribe` with `args` gets from `archive`. A reported loss fails the test.
fn read(fixtures: &Fixtures, archive: &Proc, args: &str) -> String {
    succeed(fixtures.join(&format!("subscribe {args} --until-caught-up"), &seed(archive)), "")
}
