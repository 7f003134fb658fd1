//! The traffic of one TCP or UDP port, counted by nftables.

use serde_json::Value;

use crate::contender::Result;
use crate::spawn::{is_isolated, system_program};

/// Two counters in the firewall of this process's network namespace.
#[derive(Debug)]
pub(crate) struct PortMeter(());

/// Bytes with their IP headers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Traffic {
    pub(crate) received: u64,
    pub(crate) sent: u64,
}

impl PortMeter {
    pub(crate) fn is_installed() -> bool {
        system_program("nft").arg("--version").output().is_ok()
    }

    /// Begins to count. Fails outside the run's own network namespace, so that it never changes a host's firewall.
    pub(crate) fn start(port: u16) -> Result<Self> {
        if !is_isolated() {
            return Err("counting a port's bytes needs a network namespace".into());
        }
        nft(&format!(
            "add table ip rivals; add counter ip rivals received; add counter ip rivals sent; \
             add chain ip rivals input {{ type filter hook input priority 0; }}; \
             add rule ip rivals input th dport {port} counter name received; \
             add rule ip rivals input th sport {port} counter name sent"
        ))?;
        Ok(Self(()))
    }

    pub(crate) fn read(self) -> Result<Traffic> {
        Ok(Traffic { received: bytes("received")?, sent: bytes("sent")? })
    }
}

fn bytes(counter: &str) -> Result<u64> {
    let listing: Value = serde_json::from_slice(&nft(&format!("list counter ip rivals {counter}"))?)?;
    Ok(listing["nftables"][1]["counter"]["bytes"].as_u64().ok_or("nft listed no counter")?)
}

fn nft(commands: &str) -> Result<Vec<u8>> {
    let output = system_program("nft").args(["--json", commands]).output();
    let output = output.map_err(|error| format!("install nftables: {error}"))?;
    if !output.status.success() {
        return Err(format!("nft: {}", String::from_utf8_lossy(&output.stderr).trim()).into());
    }
    Ok(output.stdout)
}
