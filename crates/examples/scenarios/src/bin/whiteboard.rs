//! A shared whiteboard with editable notes and presence.
//!
//! `plan: buy paint` creates or updates the note `plan`, and `plan:` deletes it. A line without a colon sets
//! the status that other members see beside your name.

use peerchannel::{History, Incoming, MeshEvent, Printable};
use scenarios::{Result, join, stdin_lines};

#[tokio::main]
async fn main() -> Result {
    let mesh = join("whiteboard").await?;
    let board = mesh.channel("notes");
    let mut notes = board.subscribe().history(History::Latest).await?;
    let (mut events, mut lines) = (mesh.events(), stdin_lines());
    loop {
        tokio::select! {
            Some(item) = notes.next() => match item {
                Incoming::Message(note) => {
                    let line = format!("{}: {} ({})", note.key_text(), note.text(), note.name);
                    println!("{}", Printable(&line));
                }
                gap => println!("{gap}"),
            },
            Some(event) = events.next() => match event {
                MeshEvent::MemberUp { .. } | MeshEvent::MemberChanged { .. } | MeshEvent::MemberDown { .. } => {
                    println!("[{event}]");
                }
                _ => {}
            },
            line = lines.next_line() => match line? {
                Some(line) => match line.split_once(':') {
                    Some((note, text)) => drop(board.publish_keyed(note.to_owned(), text.trim().to_owned()).await?),
                    None => mesh.set_metadata(line).await?,
                },
                None => break,
            },
        }
    }
    mesh.leave().await;
    Ok(())
}
