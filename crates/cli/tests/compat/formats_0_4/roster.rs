//! The roster of the mesh `club`, with its changes of rights and its reinstatement.

use std::fs;

use serde_json::{Value, json};

use super::{RELEASE, read};
use crate::common::{ONLINE, Proc, run};
use crate::compat::fixtures::Fixtures;
use crate::compat::{fields, seed, sorted_lines, succeed};

#[test]
fn roster_beside_a_member_file_lists_everybody() {
    let fixtures = Fixtures::copy(RELEASE);
    check_roster(&mut fixtures.start("node club --member-file club/owner.member", "none"));
}

#[test]
fn roster_in_a_store_lists_everybody() {
    let fixtures = Fixtures::copy(RELEASE);
    fs::remove_dir_all(fixtures.path("club/vault.member.keys")).unwrap();
    check_roster(&mut start_vault(&fixtures));
}

/// Checks the roster of a node that has no neighbor, and so has only its own files.
fn check_roster(node: &mut Proc) {
    node.send(&json!({ "cmd": "roster" }));
    let roster = node.wait("roster", ONLINE).event;
    let names = ["name", "rights", "inviters", "standing", "expires_ms"];
    let mut members = fields(roster["members"].as_array().unwrap(), &names);
    members.sort_by_key(Value::to_string);
    assert_eq!(
        members,
        [
            json!(["admin", "read:# invite", [], "expelled", 4_889_246_402_000_u64]),
            json!(["dropped", "read:new", ["admin"], "inviter_expelled", 4_889_160_006_000_u64]),
            json!(["guest", "read:new", [], "expelled", 4_889_246_404_000_u64]),
            json!(["kept", "read:new", [], "valid", 4_889_160_013_000_u64]),
            json!(["meter", "publish:new", [], "valid", 4_889_246_403_000_u64]),
            json!(["owner", "all", [], "valid", 4_889_332_800_000_u64]),
            json!(["sensor", "publish:new", [], "valid", 4_889_246_403_000_u64]),
            json!(["vault", "archive", [], "valid", 4_889_246_401_000_u64]),
        ]
    );
}

#[test]
fn reinstated_member_gets_its_certificate_from_the_roster() {
    let fixtures = Fixtures::copy(RELEASE);
    let vault = start_vault(&fixtures);
    let history = read(&fixtures, &vault, "club --member-file club/kept.member --channel new --history 9");
    assert_eq!(history, "sensor: after\n");
}

#[test]
fn member_that_was_offline_gets_its_changed_rights_from_the_roster() {
    let fixtures = Fixtures::copy(RELEASE);
    let vault = start_vault(&fixtures);
    let mut meter = fixtures.start("node club --member-file club/meter.member", &seed(&vault));
    assert_eq!(meter.wait("rights_changed", ONLINE).event["rights"], "publish:new");
    meter.send(&json!({ "cmd": "publish", "channel": "new", "payload": "hello", "stored": 1 }));
    assert_eq!(meter.wait("stored", ONLINE).event["channel"], "new");
}

#[test]
fn member_file_keeps_its_changed_rights() {
    let fixtures = Fixtures::copy(RELEASE);
    let vault = start_vault(&fixtures);
    let publish = |channel: &str| {
        let args =
            format!("publish club hello --channel {channel} --stored 1 --member-file club/sensor.member");
        fixtures.join(&args, &seed(&vault))
    };
    succeed(publish("new"), "");
    run(publish("old"), "", ONLINE).expect(1, &["publish:old"]);
}

#[test]
fn archive_keeps_the_messages_from_both_sides_of_a_change_of_rights() {
    let fixtures = Fixtures::copy(RELEASE);
    let vault = start_vault(&fixtures);
    let history = read(&fixtures, &vault, "club --member-file club/owner.member --match # --history 9");
    assert_eq!(sorted_lines(&history), ["[new] sensor: after", "[old] sensor: before"]);
}

fn start_vault(fixtures: &Fixtures) -> Proc {
    fixtures.start("node club --member-file club/vault.member --store club/store", "none")
}
