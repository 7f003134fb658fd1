//! The processes of Mosquitto and of listeners that the tests compare.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use super::script::ACL;
use crate::common::{ONLINE, Place, Proc, eventually, peerchannel, skip};

/// Returns Mosquitto's program, or reports the current test as skipped.
pub(super) fn find_mosquitto() -> Option<&'static str> {
    let is_installed = |program: &&str| Command::new(program).arg("-h").output().is_ok();
    let program = ["mosquitto", "/usr/sbin/mosquitto"].into_iter().find(is_installed);
    if program.is_none() {
        skip(std::thread::current().name().unwrap_or("differential"), "mosquitto is not installed");
    }
    program
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    /// With its program.
    Mosquitto(&'static str),
    Listener,
}

pub(super) struct Broker {
    process: Proc,
    pub(super) address: String,
}

impl Broker {
    /// Starts a broker that is alone, and saves its state in `place`. It has the script's ACL.
    pub(super) fn start(place: &Place, kind: Kind) -> Self {
        let Kind::Mosquitto(program) = kind else {
            let args = ["--resolver=none", "--listen=127.0.0.1:0", "--mqtt-neighbor-timeout=1ms"];
            return Self::of_listener(spawn_listener(place, "store", &args));
        };
        let directives = format!("acl_file {}\n", place.secret("acl", ACL).display());
        Self::mosquitto(place, program, &directives)
    }

    /// Like [`start`](Self::start), with lines of `mosquitto.conf` in place of the ACL.
    pub(super) fn configured(place: &Place, kind: Kind, directives: &str) -> Self {
        if let Kind::Mosquitto(program) = kind {
            return Self::mosquitto(place, program, directives);
        }
        let conf = format!("user root\nlistener 0 127.0.0.1\nallow_anonymous true\n{directives}");
        let mut command = listener_command(&place.path("store"));
        command.args(["--resolver=none", "--listen=127.0.0.1:0", "--mqtt-neighbor-timeout=1ms"]);
        command.arg("--mosquitto-conf").arg(place.secret("mosquitto.conf", &conf));
        Self::of_listener(Proc::start("mqtt", command))
    }

    fn mosquitto(place: &Place, program: &str, directives: &str) -> Self {
        // The reservation itself holds the TCP port at 127.0.0.1.
        let address = place.reserve_address().replace("127.0.0.1", "127.0.0.2");
        let (host, port) = address.split_once(':').unwrap();
        let conf = format!(
            "user root\nlistener {port} {host}\nallow_anonymous true\nmax_queued_messages 50000\n\
             set_tcp_nodelay true\nlog_type notice\npersistence true\npersistence_location {}\n{directives}",
            place.path("").display(),
        );
        let mut command = Command::new(program);
        command.arg("-c").arg(place.secret("mosquitto.conf", &conf));
        let process = Proc::start("mosquitto", command);
        eventually("Mosquitto listens", ONLINE, || TcpStream::connect(&address).is_ok());
        Self { process, address }
    }

    /// Waits until a listener accepts clients.
    pub(super) fn of_listener(process: Proc) -> Self {
        let address = format!("127.0.0.1:{}", crate::mqtt::ports(&process)[0]);
        Self { process, address }
    }

    /// Sends SIGTERM, after which Mosquitto saves its state.
    pub(super) fn terminate(&self) {
        self.process.terminate();
    }

    pub(super) fn wait_end(&mut self) {
        self.process.wait_end(ONLINE);
    }
}

/// Starts a listener with the script's ACL, and with `args` for its place in the mesh.
pub(super) fn spawn_listener(place: &Place, store: &str, args: &[&str]) -> Proc {
    let mut command = listener_command(&place.path(store));
    command.arg("--mqtt-listen=127.0.0.1:0").args(args);
    command.arg("--mqtt-acl-file").arg(place.secret(&format!("{store}.acl"), ACL));
    Proc::start(store, command)
}

fn listener_command(store: &Path) -> Command {
    let mut command = peerchannel(["mqtt", "m", "--open", "--json", "--store"]);
    command.arg(store);
    command
}
