//! The memory of a broker that holds retained messages.

use std::path::Path;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::Result;
use crate::client::Client;
use crate::systems::{Running, System};

const TOPICS: usize = 4000;
const PAYLOAD: [u8; 600] = [b'x'; 600];

/// The time that a broker gets to finish its background work before it is measured.
const SETTLE: Duration = Duration::from_secs(2);

const TIMEOUT: Duration = Duration::from_secs(60);

pub async fn print_table(binary: &Path) -> Result<()> {
    println!("\n| Resident memory, MB | Idle | With {TOPICS} retained messages | After a restart |");
    println!("|---|---:|---:|---:|");
    for (name, system, has_store) in [
        ("Mosquitto with persistence", System::Mosquitto, true),
        ("Listener with a store", System::Listeners(1), true),
        ("Listener without", System::Listeners(1), false),
    ] {
        let mut running = Running::start(system, binary, has_store).await?;
        let idle = measure(&running).await?;

        let mut publisher = Client::connect(running.first(), "publisher").await?;
        for topic in 0..TOPICS {
            timeout(TIMEOUT, publisher.publish(&format!("bench/{topic}"), &PAYLOAD, true)).await??;
        }
        timeout(TIMEOUT, read_all(&running)).await??;
        let full = measure(&running).await?;

        let mut restarted = String::new();
        if has_store {
            running.restart_first().await?;
            timeout(TIMEOUT, read_all(&running)).await??;
            restarted = measure(&running).await?;
        }
        println!("| {name} | {idle} | {full} | {restarted} |");
    }
    Ok(())
}

async fn read_all(running: &Running) -> Result<()> {
    let mut subscriber = Client::connect(running.first(), "subscriber").await?;
    subscriber.subscribe("bench/#", 1).await?;
    let mut received = 0;
    while received < TOPICS {
        received += subscriber.receive().await?.len();
    }
    Ok(())
}

async fn measure(running: &Running) -> Result<String> {
    sleep(SETTLE).await;
    let memory = running.memory()?;
    Ok(format!("{:.1} ({:.1})", memory.total, memory.anonymous))
}
