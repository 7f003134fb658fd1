//! The brokers' processes, on loopback.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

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

pub struct Running {
    processes: Vec<(Child, SocketAddr)>,
    folder: TempDir,
}

impl Running {
    pub async fn start(system: System, binary: &Path, has_store: bool) -> Result<Self> {
        let mut running = Self { processes: Vec::new(), folder: tempfile::tempdir()? };
        let (folder, seed) =
            (running.folder.path().to_owned(), UdpSocket::bind("127.0.0.1:0")?.local_addr()?);
        for index in 0..if let System::Listeners(count) = system { count } else { 1 } {
            let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
            let mut command;
            if let System::Mosquitto = system {
                let file = folder.join("mosquitto.conf");
                std::fs::write(&file, format!("listener {} 127.0.0.1\n{MOSQUITTO}", address.port()))?;
                command = Command::new("mosquitto");
                command.arg("-c").arg(file);
            } else {
                let [listen, resolver] = if index == 0 {
                    [seed.to_string(), "none".into()]
                } else {
                    ["127.0.0.1:0".into(), seed.to_string()]
                };
                command = Command::new(binary);
                command.args([
                    "mqtt",
                    "bench",
                    "--open",
                    "--no-config",
                    "--log",
                    "error",
                    "--listen",
                    &listen,
                ]);
                command.args(["--resolver", &resolver, "--mqtt-listen", &address.to_string()]);
                command.args(has_store.then(|| format!("--store={}/{index}", folder.display())));
            }
            let child =
                command.stdout(Stdio::null()).spawn().map_err(|error| format!("{command:?}: {error}"))?;
            running.processes.push((child, address));
            wait_for(address).await?;
        }
        Ok(running)
    }

    pub fn first(&self) -> SocketAddr {
        self.processes[0].1
    }

    pub fn last(&self) -> SocketAddr {
        self.processes[self.processes.len() - 1].1
    }

    pub fn resident_bytes(&self) -> Result<f64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.processes[0].0.id()))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).ok_or("no VmRSS")?;
        Ok(line.trim_end_matches("kB").trim().parse::<f64>()? * 1024.0)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        for (child, _) in &mut self.processes {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

async fn wait_for(address: SocketAddr) -> Result<()> {
    for _ in 0..200 {
        if Client::connect(address, "probe").await.is_ok() {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Err(format!("no broker answers at {address}").into())
}
