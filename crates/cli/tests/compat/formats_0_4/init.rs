//! The home folders of two machines that `init` has set up.

use std::fs;
use std::process::Command;

use serde_json::json;

use super::RELEASE;
use crate::common::{Place, Proc};
use crate::compat::fixtures::Fixtures;
use crate::compat::mqtt_client::Client;
use crate::compat::{fields, json_lines, succeed};

const CONFIG: &str = "init/ann/.config/peerchannel/config.toml";

#[test]
fn service_starts_from_its_unit_and_serves_both_machines() {
    let fixtures = Fixtures::copy(RELEASE);
    let ports = Place::open();
    let address = ports.reserve_address();
    let home = fixtures.path("init/ann");
    let config = fixtures.read(CONFIG).replace("/home/ann", home.to_str().unwrap());
    fs::write(fixtures.path(CONFIG), config.replace("[::]:4555", &address)).unwrap();

    let unit = fixtures.read("init/ann/.config/systemd/user/peerchannel.service");
    let start = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap().replace('"', "");
    let (_, args) = start.split_once(' ').unwrap();
    let args = format!("{} --json --resolver none", args.replace(":1883", ":0"));
    let service = Proc::start("service", command(&fixtures, "ann", &args));
    Client::start(&service, "device").publish("chat", "from a device");

    // On its own machine, a command finds the service by the configuration file.
    let members = "members --all --json --listen 127.0.0.1:0 --resolver none";
    let listed = &json_lines(&succeed(command(&fixtures, "ann", members), ""))[0];
    let archive = listed["members"].as_array().unwrap().iter().find(|member| member["archive"] == true);
    assert_eq!(archive.unwrap()["node"], "e850161eee8e15b47da42d68f90db1f5856b1079f629b7c0371d4c88d61b0821");
    assert_eq!(
        fields(listed["roster"].as_array().unwrap(), &["name", "rights", "standing"]),
        [json!(["ann", "all", "valid"]), json!(["kitchen", "all", "valid"])]
    );

    let subscribe =
        format!("sub -c chat --history 9 --until-caught-up --listen 127.0.0.1:0 --resolver static:{address}");
    assert_eq!(succeed(command(&fixtures, "kitchen", &subscribe), ""), "ann: hello\nann: from a device\n");
}

/// Builds a command of a user, who has no other configuration than the files in the home folder.
fn command(fixtures: &Fixtures, user: &str, args: &str) -> Command {
    let home = fixtures.path("init").join(user);
    let mut command = fixtures.command(args);
    command.env_remove("PEERCHANNEL_NO_CONFIG");
    command.env("XDG_CONFIG_HOME", home.join(".config")).env("XDG_STATE_HOME", home.join(".local/state"));
    command
}
