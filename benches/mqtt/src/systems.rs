//! The brokers' processes, on loopback.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::Result;
use crate::client::Client;

/// Mosquitto's settings, which give it the same window as the listener, and let it drop nothing.
const MOSQUITTO: &str = "allow_anonymous true
set_tcp_nodelay true
max_inflight_messages 256
max_queued_messages 0
log_type error
";

#[derive(Clone, Copy)]
pub enum System {
    Mosquitto,
    Listeners(usize),
}

/// The resident memory of a process, in MB.
pub struct Memory {
    pub total: f64,
    /// Without mapped files, such as the program itself.
    pub anonymous: f64,
}

pub struct Running {
    brokers: Vec<Broker>,
    system: System,
    binary: PathBuf,
    has_store: bool,
    /// The mesh address of the first listener.
    seed: SocketAddr,
    folder: TempDir,
}

struct Broker {
    command: Command,
    child: Child,
    address: SocketAddr,
}

impl Running {
    pub async fn start(system: System, binary: &Path, has_store: bool) -> Result<Self> {
        let mut running = Self {
            brokers: Vec::new(),
            system,
            binary: binary.to_owned(),
            has_store,
            seed: UdpSocket::bind("127.0.0.1:0")?.local_addr()?,
            folder: tempfile::tempdir()?,
        };
        for _ in 0..if let System::Listeners(count) = system { count } else { 1 } {
            running.add().await?;
        }
        Ok(running)
    }

    /// Starts another broker, and waits until it accepts clients.
    pub async fn add(&mut self) -> Result<()> {
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let index = self.brokers.len();
        let mut command = match self.system {
            System::Mosquitto => mosquitto(address, self.folder.path(), self.has_store)?,
            System::Listeners(_) => {
                let mut command = listener(&self.binary, address, self.seed, index == 0);
                if self.has_store {
                    command.arg(format!("--store={}/{index}", self.folder.path().display()));
                }
                command
            }
        };
        let child = command.stdout(Stdio::null()).spawn().map_err(|error| format!("{command:?}: {error}"))?;
        self.brokers.push(Broker { command, child, address });
        wait_for(address).await
    }

    pub fn first(&self) -> SocketAddr {
        self.brokers[0].address
    }

    pub fn last(&self) -> SocketAddr {
        self.brokers[self.brokers.len() - 1].address
    }

    /// Stops the first broker with SIGTERM, and starts it again.
    pub async fn restart_first(&mut self) -> Result<()> {
        let broker = &mut self.brokers[0];
        kill_process(Pid::from_child(&broker.child), Signal::TERM)?;
        broker.child.wait()?;
        broker.child = broker.command.spawn()?;
        wait_for(broker.address).await
    }

    /// Stops the first broker with SIGKILL.
    pub fn kill_first(&mut self) {
        self.brokers.remove(0);
    }

    /// Returns the bytes that the first broker has caused to be written to disk.
    pub fn written_bytes(&self) -> Result<f64> {
        let io = std::fs::read_to_string(format!("/proc/{}/io", self.brokers[0].child.id()))?;
        let value = io.lines().find_map(|line| line.strip_prefix("write_bytes:"));
        Ok(value.ok_or("the kernel does not report write_bytes")?.trim().parse()?)
    }

    /// Returns the memory of the first broker.
    pub fn memory(&self) -> Result<Memory> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.brokers[0].child.id()))?;
        let megabytes = |field: &str| -> Result<f64> {
            let value = status.lines().find_map(|line| line.strip_prefix(field));
            let value = value.ok_or_else(|| format!("the kernel does not report {field}"))?;
            Ok(value.trim_end_matches("kB").trim().parse::<f64>()? * 1024.0 / 1e6)
        };
        Ok(Memory { total: megabytes("VmRSS:")?, anonymous: megabytes("RssAnon:")? })
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

fn mosquitto(address: SocketAddr, folder: &Path, has_store: bool) -> Result<Command> {
    let mut settings = format!("listener {} 127.0.0.1\n{MOSQUITTO}", address.port());
    if has_store {
        // Started as root, Mosquitto would change to a user that cannot write to the folder.
        settings += &format!("user root\npersistence true\npersistence_location {}/\n", folder.display());
    }
    let file = folder.join("mosquitto.conf");
    std::fs::write(&file, settings)?;
    let mut command = Command::new("mosquitto");
    command.arg("-c").arg(file);
    Ok(command)
}

/// Returns the command of a listener that is the member at `seed`, or joins it.
fn listener(binary: &Path, address: SocketAddr, seed: SocketAddr, is_seed: bool) -> Command {
    let mut command = Command::new(binary);
    command.args(["mqtt", "bench", "--open", "--no-config", "--log", "error"]);
    command.args(["--mqtt-listen", &address.to_string()]);
    if is_seed {
        command.args(["--listen", &seed.to_string(), "--resolver", "none"]);
    } else {
        command.args(["--listen", "127.0.0.1:0", "--resolver", &seed.to_string()]);
    }
    command
}

async fn wait_for(address: SocketAddr) -> Result<()> {
    // A listener first reads the retained messages.
    for _ in 0..6000 {
        if Client::connect(address, "probe").await.is_ok() {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Err(format!("no broker answers at {address}").into())
}
