//! Outside programs, such as nginx, that a test runs on a host of the lab.

use std::fs;
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use peerchannel_netlab::{Host, Lab};

use crate::common::{ONLINE, Place, eventually, skip};

/// A server process, killed when it is dropped.
pub(super) struct Daemon(Child);

impl Daemon {
    /// Starts `command`, and waits until `host` accepts TCP connections on `port`.
    pub(super) fn start(host: &Host, mut command: Command, port: u16) -> Self {
        let daemon = Self(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap());
        eventually(&format!("{command:?} listens"), ONLINE, || {
            host.enter(move || Ok(TcpStream::connect(("127.0.0.1", port))?)).is_ok()
        });
        daemon
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns a lab, or reports a skip if there are no namespaces or one of `programs` is not installed.
pub(super) fn lab_with(programs: &[&str]) -> Option<Lab> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed =
        |program: &str| std::env::split_paths(&path).any(|folder| folder.join(program).exists());
    if let Some(missing) = programs.iter().find(|program| !is_installed(program)) {
        skip(&super::test_name(), &format!("{missing} is not installed"));
        return None;
    }
    super::lab()
}

/// Builds a command that runs `line` on `host` without proxy variables, and with `hosts` as its only source
/// of host names. `line` is split at spaces.
pub(super) fn with_hosts(host: &Host, place: &Place, hosts: &str, line: &str) -> Command {
    let [hosts_file, switch] =
        ["hosts", "nsswitch"].map(|name| place.path(&format!("{name}-{}", host.namespace())));
    if !hosts_file.exists() {
        fs::write(&hosts_file, format!("{hosts}\n")).unwrap();
        fs::write(&switch, "hosts: files\n").unwrap();
    }
    // `ip netns exec` gives the command a mount namespace of its own.
    let script =
        r#"mount --bind "$1" /etc/hosts && mount --bind "$2" /etc/nsswitch.conf && shift 2 && exec "$@""#;
    let mut command = super::in_namespace(host);
    command.args(["sh", "-c", script, "sh"]).args([hosts_file, switch]).args(line.split_whitespace());
    command
}
