//! An offline-first sensor logger: no reading is lost to a network outage or a power failure.
//!
//! `logger` publishes each line as a reading; `logger collect` archives all sensors and prints them.

use std::time::{Duration, UNIX_EPOCH};

use peerchannel::{History, Incoming, Printable};
use scenarios::{Result, join, stdin_lines};

#[tokio::main]
async fn main() -> Result {
    let mut lines = stdin_lines();
    if std::env::args().any(|argument| argument == "collect") {
        let mesh = join("plant").store("plant-archive").await?;
        let mut readings = mesh.subscribe_matching("sensors/+")?.history(History::Last(1000)).await?;
        loop {
            tokio::select! {
                Some(item) = readings.next() => match item {
                    Incoming::Message(reading) => println!("{} {}", reading.channel, Printable(&reading.text())),
                    gap => println!("{gap}"),
                },
                line = lines.next_line() => if line?.is_none() { break },
            }
        }
        mesh.leave().await;
    } else {
        let mesh = join("plant").outbox("plant-outbox").await?;
        let channel = mesh.channel(format!("sensors/{}", mesh.name()));
        while let Some(value) = lines.next_line().await? {
            // The reading carries its own timestamp, because the publish time is set when the message is
            // sent, possibly days later. While offline, `publish` returns once the reading is on disk.
            channel.publish(format!("{} {value}", UNIX_EPOCH.elapsed()?.as_secs())).await?;
            println!("accepted {}", Printable(&value));
        }
        if tokio::time::timeout(Duration::from_secs(10), mesh.flush_outbox()).await.is_err() {
            println!("offline: the next run sends the readings");
        }
        mesh.leave().await;
    }
    Ok(())
}
