//! End-to-end tests of two jobs of the guides, with their commands, and of the tickets of a first member.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use peerchannel_netlab::{Access, Host};

use super::{in_namespace, lab, service};
use crate::common::{ONLINE, PASSWORD, Place, Proc, Ran, eventually, run};

const GUIDES: &str = concat!(
    include_str!("../../../../../docs/guides/sensors.md"),
    include_str!("../../../../../docs/guides/files.md"),
);

/// Stands in for `systemctl` and `loginctl`. The test itself runs the unit that it has been told to start.
const SYSTEMCTL: &str = "#!/bin/sh\necho \"$*\" >> \"$HOME/systemctl.log\"\n";

/// Puts the command at `path`. The ordinary user could not follow a symbolic link into another user's private home
/// folder, where the checkout is under `sudo`.
fn install(path: &Path) {
    let built = env!("CARGO_BIN_EXE_peerchannel");
    if fs::hard_link(built, path).is_err() {
        // If this process wrote the file, another test's child could inherit it open, which prevents running it.
        assert!(Command::new("cp").arg(built).arg(path).status().unwrap().success());
    }
}

/// A host with an ordinary user's empty home folder.
struct Machine {
    host: Host,
    home: Place,
}

impl Machine {
    fn new(host: Host) -> Self {
        let home = Place::open();
        fs::create_dir(home.path("bin")).unwrap();
        install(&home.path("bin/peerchannel"));
        for name in ["bin/systemctl", "bin/loginctl"] {
            fs::set_permissions(home.secret(name, SYSTEMCTL), fs::Permissions::from_mode(0o700)).unwrap();
        }
        Self { host, home }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = in_namespace(&self.host);
        command.args(["unshare", "--map-user=1000", "--map-group=1000", "sh", "-c", &format!("exec {line}")]);
        for variable in ["PEERCHANNEL_NO_CONFIG", "XDG_CONFIG_HOME", "XDG_STATE_HOME"] {
            command.env_remove(variable);
        }
        let path = format!("{}:{}", self.path("bin").display(), std::env::var("PATH").unwrap());
        command.env("PATH", path).env("HOME", self.path("")).current_dir(self.path(""));
        command
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path(name)
    }

    fn run(&self, line: &str) -> Ran {
        run(self.command(line), "", ONLINE)
    }

    fn start(&self, line: &str) -> Proc {
        let mut process = Proc::start("command", self.command(line));
        process.expect_text();
        process
    }

    /// Waits until the unit has been enabled, and starts its command.
    fn start_unit(&self) -> Proc {
        let log = || fs::read_to_string(self.path("systemctl.log")).unwrap_or_default();
        eventually("the unit is enabled", ONLINE, || {
            log().contains("--user enable --now peerchannel.service")
        });
        let unit = fs::read_to_string(self.path(".config/systemd/user/peerchannel.service")).unwrap();
        self.start(unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap())
    }

    fn configure(&self, text: &str) {
        fs::create_dir_all(self.path(".config/peerchannel")).unwrap();
        self.home.secret(".config/peerchannel/config.toml", text);
    }
}

/// Returns the first command in the guides' `console` blocks that begins with `start`.
fn guide(start: &str) -> &'static str {
    let blocks = GUIDES.split("```").filter_map(|block| block.strip_prefix("console\n"));
    blocks.flat_map(str::lines).find(|line| line.starts_with(start)).unwrap()
}

/// Waits for the first `count` lines of a process's stdout.
fn printed(process: &Proc, count: usize) -> Vec<String> {
    process.wait_until("its lines", ONLINE, |lines| {
        Some(lines.get(..count)?.iter().map(|seen| seen.event["line"].as_str().unwrap().to_owned()).collect())
    })
}

fn assert_succeeds(process: &mut Proc) {
    assert!(process.wait_end(ONLINE).0.success(), "{}", process.stderr());
}

#[test]
fn sensors_on_three_machines_have_a_history_after_one_command_on_each() {
    let Some(mut lab) = lab() else { return };
    let host = lab.host(Access::Home).unwrap();
    let [kitchen, garage] = [(); 2].map(|()| Machine::new(lab.beside(&host).unwrap()));
    let first = Machine::new(host);
    let mut init = first.start(guide("peerchannel init home"));
    let archive = first.start_unit();
    let lines = printed(&init, 2);
    // The check has a short time limit, which a stalled machine can miss.
    eventually("a second mesh of that name is refused", ONLINE, || {
        let ran = kitchen.run("peerchannel init home");
        if ran.status.success() {
            fs::remove_dir_all(kitchen.path(".config")).unwrap();
        }
        ran.status.code() == Some(1) && ran.stderr.contains("already running on this network")
    });
    for (machine, line) in [&kitchen, &garage].into_iter().zip(lines) {
        machine.run(&line).expect(0, &["joined the mesh \"home\""]);
    }
    assert_succeeds(&mut init);
    assert!(init.stderr().contains("keeps every channel for 30 days"), "{}", init.stderr());

    kitchen.run(guide("peerchannel pub -c sensors")).expect(0, &[]);
    assert!(first.run(guide("peerchannel channels")).stdout.contains("ago  sensors/kitchen"));
    archive.crash();
    let _archive = first.start_unit();
    let history = garage.run(guide("peerchannel sub --match"));
    history.expect(0, &[]);
    assert_eq!(history.stdout, "[sensors/kitchen] kitchen: 21.5\n");

    let config = || fs::read(first.path(".config/peerchannel/config.toml")).unwrap();
    let before = config();
    first.run("peerchannel init --archive").expect(0, &[]);
    first.run("peerchannel init other").expect(1, &["overwrites nothing"]);
    first.run("peerchannel init --keep '#,age=1d'").expect(1, &["overwrites nothing"]);
    assert_eq!(config(), before);
}

#[test]
fn machine_joins_through_two_nats_after_mistakes_that_leave_its_line_unused() {
    let Some(mut lab) = lab() else { return };
    let (_directory, uri) = service(&lab.public().unwrap(), "");
    let [first, second] =
        [Access::Home, Access::Symmetric].map(|access| Machine::new(lab.host(access).unwrap()));
    let mut init = first.start(&format!("peerchannel init home --archive --resolver {uri} --invite second"));
    let _archive = first.start_unit();
    let line = printed(&init, 1).remove(0);
    first.run(&line).expect(1, &["probably for another machine"]);
    second.run(&line[..80]).expect(2, &["the start of a ticket"]);
    second.run(&line).expect(0, &["joined the mesh"]);
    assert_succeeds(&mut init);
    second.run("peerchannel pub -c c hello --stored 1").expect(0, &[]);
}

#[test]
fn service_gets_the_mqtt_options_unless_its_port_is_taken() {
    let Some(mut lab) = lab() else { return };
    let machine = Machine::new(lab.host(Access::Home).unwrap());
    let _mosquitto = machine.host.enter(|| Ok(TcpListener::bind("127.0.0.1:1883")?)).unwrap();
    machine.run("peerchannel init home --mqtt").expect(1, &["give another --mqtt-listen"]);
    assert!(!machine.path(".config").exists());
    machine.home.secret("acl", "topic readwrite #");
    let mut init =
        machine.start("peerchannel init home --mqtt-listen :1884 --mqtt-allow-anonymous --mqtt-acl-file acl");
    let broker = machine.start_unit();
    assert_succeeds(&mut init);
    assert!(printed(&broker, 1)[0].contains(":1884"));
    let unit = fs::read_to_string(machine.path(".config/systemd/user/peerchannel.service")).unwrap();
    assert!(unit.contains("\"--mqtt-acl-file\" \"/"), "{unit}");
}

#[test]
fn init_keeps_an_existing_file_and_credential() {
    let Some(mut lab) = lab() else { return };
    let machine = Machine::new(lab.host(Access::Home).unwrap());
    machine.configure("# mine\n[tuning]\nmax_message = 1000\n");
    machine.home.secret("pass", PASSWORD);
    machine.run("peerchannel init").expect(2, &["name the new mesh"]);
    machine.run("peerchannel init ops -p pass --invite x").expect(2, &["run the same `init`"]);
    machine.run("peerchannel init ops -p pass").expect(0, &["added to"]);
    let text = fs::read_to_string(machine.path(".config/peerchannel/config.toml")).unwrap();
    assert!(text.starts_with("mesh = \"ops\"\npassword-file = \"/"), "{text}");
    assert!(text.ends_with("# mine\n[tuning]\nmax_message = 1000\n"), "{text}");
    assert!(!machine.path(".config/peerchannel/members").exists());
}

#[test]
fn init_can_be_repeated_and_never_switches_to_another_mesh() {
    let Some(mut lab) = lab() else { return };
    let machine = Machine::new(lab.host(Access::Home).unwrap());
    machine.home.secret("pass", PASSWORD);
    machine.run("env PEERCHANNEL_PASSWORD_FILE=pass peerchannel init home").expect(2, &["does not save"]);
    machine.run("peerchannel init home --keep '#,age=1m'").expect(2, &["write age=30d"]);
    machine.configure("[service] # mine\nlisten = ':4000'");
    machine.run("peerchannel init home --seal 'x/#'").expect(0, &["created the mesh"]);
    machine.run("peerchannel init home --seal 'x/#'").expect(0, &[]);
    machine.run("peerchannel init home --seal 'y/#'").expect(2, &["only for a new mesh"]);
    machine.run("peerchannel init home -p pass").expect(1, &["would lead to a different mesh"]);

    let mut init = machine.start("peerchannel init --archive");
    let _archive = machine.start_unit();
    assert_succeeds(&mut init);
    machine.run("peerchannel init --keep '#,age=30d'").expect(0, &["added to"]);
    assert!(fs::read_to_string(machine.path("systemctl.log")).unwrap().contains("restart"));

    let other = Machine::new(lab.beside(&machine.host).unwrap());
    let ticket = machine.run("peerchannel invite").stdout;
    other.home.secret("ticket", &ticket);
    other.run("peerchannel init home --ticket-file ticket").expect(2, &["creates none"]);
    other.configure(&format!("resolver = '{}'", ticket.trim()));
    other.run("peerchannel init home").expect(2, &["creates none"]);
    other.run("peerchannel init work").expect(1, &["is for the mesh \"home\""]);
}

/// Sends a folder with the guide's command.
fn send_folder(sender: &Machine, receiver: &Machine) {
    fs::create_dir_all(sender.path("photos/summer")).unwrap();
    fs::write(sender.path("photos/summer/beach.jpg"), vec![7; 300_000]).unwrap();
    let mut sending = sender.start(guide("peerchannel send-file --invite"));
    receiver.run(&printed(&sending, 1)[0]).expect(0, &[]);
    assert_succeeds(&mut sending);
    assert_eq!(fs::read(receiver.path("photos/summer/beach.jpg")).unwrap(), vec![7; 300_000]);
}

#[test]
fn folder_crosses_two_nats_with_one_command_on_each_side() {
    let Some(mut lab) = lab() else { return };
    let (_directory, uri) = service(&lab.public().unwrap(), "");
    let [sender, receiver] =
        [Access::Home, Access::Symmetric].map(|access| Machine::new(lab.host(access).unwrap()));
    sender.configure(&format!("mesh = 'home'\nopen = true\nresolver = ['lan', '{uri}']"));
    send_folder(&sender, &receiver);
}

#[test]
fn folder_crosses_a_lan_without_any_configuration() {
    let Some(mut lab) = lab() else { return };
    let host = lab.host(Access::Home).unwrap();
    let receiver = Machine::new(lab.beside(&host).unwrap());
    send_folder(&Machine::new(host), &receiver);
    assert_eq!(fs::read_dir(receiver.path(".local/state/peerchannel/tickets")).unwrap().count(), 0);
}

#[test]
fn printed_command_admits_one_receiver_which_may_run_it_again() {
    let Some(mut lab) = lab() else { return };
    let host = lab.host(Access::Home).unwrap();
    let [friend, stranger] = [(); 2].map(|()| Machine::new(lab.beside(&host).unwrap()));
    let sender = Machine::new(host);
    sender.home.secret("letter", "dear friend");
    let mut sending = sender.start("peerchannel send-file --invite letter");
    let line = printed(&sending, 1).remove(0);
    friend.run(&format!("{line} --max-size 1")).expect(1, &["is declined", "run the same command again"]);
    stranger.run(&line).expect(1, &["another receiver has used this command"]);
    let start: String = line.chars().take(120).collect();
    stranger.run(&start).expect(2, &["the start of a ticket"]);
    stranger.run(&line.replace(&start, &format!("{start} "))).expect(2, &["in several pieces"]);
    let ticket = line.rsplit(' ').next().unwrap();
    stranger.run(&format!("peerchannel init {ticket}")).expect(2, &["this ticket is for files"]);
    friend.run(&format!("env PEERCHANNEL_PASSWORD=unrelated {line}")).expect(0, &[]);
    assert_succeeds(&mut sending);
}

#[test]
fn receiver_waits_for_every_file_of_the_ticket() {
    let Some(mut lab) = lab() else { return };
    let host = lab.host(Access::Home).unwrap();
    let friend = Machine::new(lab.beside(&host).unwrap());
    let sender = Machine::new(host);
    for name in ["a", "b", "c"] {
        sender.home.secret(name, name);
    }
    let mut sending = sender.start("peerchannel send-file --invite a b c");
    let ran = friend.run(&printed(&sending, 1)[0]);
    ran.expect(0, &[]);
    assert_eq!(ran.stdout.lines().count(), 3, "{ran:?}");
    assert_succeeds(&mut sending);
}

#[test]
fn tickets_of_a_first_member_work_behind_nats() {
    let Some(mut lab) = lab() else { return };
    let (_directory, uri) = service(&lab.public().unwrap(), "");
    let [ann, bob] = [Access::Home; 2].map(|access| Machine::new(lab.host(access).unwrap()));
    ann.home.secret("pass", PASSWORD);
    for (mesh, option) in [("a", "--admit"), ("b", "--uses 1")] {
        let mut invite = ann.start(&format!("peerchannel invite {mesh} -p pass -r {uri} {option}"));
        let ticket = printed(&invite, 1).remove(0);
        let guest = bob.start(&format!("peerchannel sub {ticket} -c c --json"));
        assert_succeeds(&mut invite);
        ann.run(&format!("peerchannel pub {mesh} hello -c c -p pass -r {uri}")).expect(0, &[]);
        guest.wait_from(0, "message", ONLINE, |event| event["payload"] == "hello");
    }
}
