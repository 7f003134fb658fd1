//! An admission callback: a peer must know the password *and* be on an allowlist.
//!
//! `doorman KEYFILE [LIST]` prints its node id and address. `LIST` is a file with one allowed node id per
//! line, and is reread at each admission. Without it, the password is sufficient.

use std::fs::read_to_string;

use peerchannel::MeshEvent;
use scenarios::{Result, join, stdin_lines};

#[tokio::main]
async fn main() -> Result {
    let mut arguments = std::env::args().skip(1);
    let (key, allowlist) = (arguments.next().ok_or("usage: doorman KEYFILE [LIST]")?, arguments.next());
    let builder = join("club").identity(key).admit_if(move |peer| match &allowlist {
        Some(allowlist) => read_to_string(allowlist).is_ok_and(|ids| ids.contains(&peer.node.to_string())),
        None => true,
    });
    let mesh = builder.await?;
    println!("{} at {}", mesh.node_id(), mesh.local_address());
    let (mut events, mut lines) = (mesh.events(), stdin_lines());
    loop {
        tokio::select! {
            Some(event) = events.next() => match event {
                MeshEvent::NeighborUp { node, .. } => println!("admitted {node}"),
                MeshEvent::TurnedAway { .. } | MeshEvent::Refused { .. } => println!("{event}"),
                _ => {}
            },
            line = lines.next_line() => if line?.is_none() { break },
        }
    }
    mesh.leave().await;
    Ok(())
}
