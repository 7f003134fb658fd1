//! Several meshes in one process: `rooms kitchen garden` joins both, with one port and one identity.
//!
//! The input line `kitchen: hello` publishes `hello` to the mesh `kitchen`.

use std::collections::HashMap;

use peerchannel::Node;
use scenarios::{Result, configure, stdin_lines};

#[tokio::main]
async fn main() -> Result {
    let listen = std::env::var("LISTEN").unwrap_or("[::]:0".into()).parse()?;
    let node = Node::options().listen(listen).start().await?;
    let mut rooms = HashMap::new();
    for room in std::env::args().skip(1) {
        let mesh = configure(node.join(&room)).await?;
        let mut inbox = mesh.channel("chat").subscribe();
        rooms.insert(room.clone(), mesh);
        tokio::spawn(async move {
            while let Some(item) = inbox.next().await {
                println!("[{room}] {item}");
            }
        });
    }
    let mut lines = stdin_lines();
    while let Some(line) = lines.next_line().await? {
        match line.split_once(": ").and_then(|(room, text)| Some((rooms.get(room)?, text))) {
            Some((mesh, text)) => drop(mesh.channel("chat").publish(text.to_owned()).await?),
            None => println!("expected ROOM: TEXT"),
        }
    }
    for mesh in rooms.values() {
        mesh.leave().await;
    }
    Ok(())
}
