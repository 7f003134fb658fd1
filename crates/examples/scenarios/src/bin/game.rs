//! A real-time game with a lobby chat: players race to reach a star.
//!
//! `w`, `a`, `s` and `d` move the player, and any other line goes to the chat. Positions become stale
//! quickly, so they are volatile messages, which are never queued. The star's location and the chat are
//! reliable messages.

use std::collections::BTreeMap;
use std::time::Duration;

use peerchannel::{History, Incoming, Printable};
use scenarios::{Result, join, typed};

#[tokio::main]
async fn main() -> Result {
    let mesh = join("arena").await?;
    let (lobby, places) = (mesh.channel("lobby"), mesh.channel("places"));
    let mut news = lobby.subscribe().history(History::Latest).await?;
    let (mut seen, mut lines) = (places.subscribe(), typed());
    let mut ticks = tokio::time::interval(Duration::from_millis(50));
    let (mut me, mut star, mut players) = ((0, 0), (2, 1), BTreeMap::new());
    loop {
        tokio::select! {
            _ = ticks.tick() => drop(places.publish_volatile("at", format!("{} {}", me.0, me.1)).await?),
            Some(Incoming::Message(place)) = seen.next() => {
                let line = format!("{} is at {}", place.name, place.text());
                if players.insert(place.from, line.clone()).as_ref() != Some(&line) {
                    println!("{}", Printable(&line));
                }
            }
            Some(item) = news.next() => match item {
                Incoming::Message(found) if !found.key.is_empty() => {
                    star = parse(&found.text()).unwrap_or(star);
                    println!("{} found the star! The next is at {} {}", Printable(found.name.as_str()), star.0, star.1);
                }
                said => println!("{said}"),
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
                    println!("you found the star! The next is at {} {}", star.0, star.1);
                }
            }
        }
    }
    mesh.leave().await;
    Ok(())
}

fn parse(place: &str) -> Option<(i32, i32)> {
    let (x, y) = place.split_once(' ')?;
    Some((x.parse().ok()?, y.parse().ok()?))
}
