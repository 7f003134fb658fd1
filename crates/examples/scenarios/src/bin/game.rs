//! A real-time game with a lobby chat: players race to reach a star.
//!
//! `w`, `a`, `s` and `d` move the player, and any other line goes to the chat. Positions become stale
//! quickly, so they are volatile messages, which are never queued. The star's location and the chat are
//! reliable messages.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel::{History, Incoming, Printable};
use scenarios::{Result, join, stdin_lines};

#[tokio::main]
async fn main() -> Result {
    let mesh = join("arena").await?;
    let (lobby, positions) = (mesh.channel("lobby"), mesh.channel("positions"));
    let mut inbox = lobby.subscribe().history(History::Latest).await?;
    let (mut moves, mut lines) = (positions.subscribe(), stdin_lines());
    let mut ticks = tokio::time::interval(Duration::from_millis(50));
    let (mut me, mut star, mut players) = ((0, 0), (2, 1), BTreeMap::new());
    loop {
        tokio::select! {
            _ = ticks.tick() => drop(positions.publish_volatile("at", format!("{} {}", me.0, me.1)).await?),
            Some(Incoming::Message(position)) = moves.next() => {
                let line = format!("{} is at {}", position.name, position.text());
                if players.insert(position.from, line.clone()).as_ref() != Some(&line) {
                    println!("{}", Printable(&line));
                }
            }
            Some(item) = inbox.next() => match item {
                Incoming::Message(found) if !found.key.is_empty() => {
                    star = parse(&found.text()).unwrap_or(star);
                    println!("{} found the star! Next star: {} {}", Printable(found.name.as_str()), star.0, star.1);
                }
                other => println!("{other}"),
            },
            line = lines.next_line() => {
                match line?.as_deref() {
                    Some("w") => me.1 -= 1,
                    Some("s") => me.1 += 1,
                    Some("a") => me.0 -= 1,
                    Some("d") => me.0 += 1,
                    Some(text) => drop(lobby.publish(text.to_owned()).await?),
                    None => break,
                }
                if me == star {
                    star = ((me.0 * 7 + 3) % 20, (me.1 * 5 + 2) % 10);
                    lobby.publish_keyed("star", format!("{} {}", star.0, star.1)).await?;
                    println!("you found the star! Next star: {} {}", star.0, star.1);
                }
            }
        }
    }
    mesh.leave().await;
    Ok(())
}

fn parse(position: &str) -> Option<(i32, i32)> {
    let (x, y) = position.split_once(' ')?;
    Some((x.parse().ok()?, y.parse().ok()?))
}
