//! An admission callback: a peer must know the password *and* be on an allowlist.
//!
//! `doorman KEYFILE [LIST]` prints its node id and address. `LIST` is a file with one allowed node id per
//! line, and is reread at each admission. Without it, the password is sufficient.

use std::fs::read_to_string;

use peerchannel::MeshEvent;
use scenarios::{Result, join, typed};

#[tokio::main]
async fn main() -> Result {
    let mut arguments = std::env::args().skip(1);
    let (key, list) = (arguments.next().ok_or("KEYFILE [LIST]")?, arguments.next());
    let door = join("club").identity(key).admit_if(move |guest| match &list {
        Some(list) => read_to_string(list).is_ok_and(|ids| ids.contains(&guest.node.to_string())),
        None => true,
    });
    let mesh = door.await?;
    println!("{} at {}", mesh.node_id(), mesh.local_address());
    let (mut events, mut lines) = (mesh.events(), typed());
    loop {
        tokio::select! {
            Some(event) = events.next() => match event {
                MeshEvent::NeighborUp { node, .. } => println!("welcome {node}"),
                MeshEvent::TurnedAway { .. } | MeshEvent::Refused { .. } => println!("{event}"),
                _ => {}
            },
            line = lines.next_line() => if line?.is_none() { break },
        }
    }
    mesh.leave().await;
    Ok(())
}
