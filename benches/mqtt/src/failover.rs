//! The pause that clients see when their listener is killed, and they reconnect to another.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use crate::Result;
use crate::client::Client;
use crate::systems::{Running, System};

const TOPIC: &str = "bench/failover";

/// The time between an acknowledgement and the next message.
const INTERVAL: Duration = Duration::from_millis(50);

/// The time from the clients' start to the kill, and from the kill to the end of a run.
const HALF_RUN: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
enum Role {
    Publisher,
    Subscriber { filter: &'static str },
}

/// Each name is also the client's id.
const CLIENTS: [(&str, Role); 3] = [
    ("Acknowledgements to a publisher", Role::Publisher),
    ("A subscription", Role::Subscriber { filter: TOPIC }),
    ("A shared subscription", Role::Subscriber { filter: "$share/workers/bench/failover" }),
];

pub async fn print_table(binary: &Path, runs: usize) -> Result<()> {
    println!("\n| Longest pause in a failover, s | Two listeners | Three listeners |\n|---|---:|---:|");
    let two = longest_pauses(binary, 2, runs).await?;
    let three = longest_pauses(binary, 3, runs).await?;
    for (index, (name, _)) in CLIENTS.iter().enumerate() {
        println!("| {name} | {:.1} | {:.1} |", two[index].as_secs_f64(), three[index].as_secs_f64());
    }
    Ok(())
}

/// Returns the longest pause of each of [`CLIENTS`] in any run.
async fn longest_pauses(binary: &Path, listeners: usize, runs: usize) -> Result<[Duration; CLIENTS.len()]> {
    let mut longest = [Duration::ZERO; CLIENTS.len()];
    for _ in 0..runs {
        let mut running = Running::start(System::Listeners(listeners), binary, true).await?;
        let mut clients = Vec::new();
        for (id, role) in CLIENTS {
            let mut client = Client::resume(running.first(), id).await?;
            if let Role::Subscriber { filter } = role {
                client.subscribe(filter, 1).await?;
            }
            clients.push(run_client(client, id, role, running.last()));
        }
        let tasks: Vec<_> = clients.into_iter().map(tokio::spawn).collect();
        sleep(HALF_RUN).await;
        running.kill_first();
        for (longest, task) in longest.iter_mut().zip(tasks) {
            let pause = timeout(2 * HALF_RUN, task).await.map_err(|_| "a client did not recover")???;
            *longest = pause.max(*longest);
        }
    }
    Ok(longest)
}

/// Uses `client` until its listener fails, and then the one at `next`. Returns the longest pause from then on.
async fn run_client(mut client: Client, id: &str, role: Role, next: SocketAddr) -> io::Result<Duration> {
    let began = Instant::now();
    let mut done = HashSet::new();
    let mut last_progress = began;
    let error = loop {
        match role.step(&mut client, &mut done).await {
            Ok(()) => last_progress = Instant::now(),
            Err(error) => break error,
        }
    };
    if began.elapsed() < HALF_RUN - Duration::from_secs(1) {
        return Err(error);
    }

    // The publisher ends last, so that the subscribers get messages until they end.
    let end = match role {
        Role::Publisher => Instant::now() + HALF_RUN + Duration::from_secs(1),
        Role::Subscriber { .. } => Instant::now() + HALF_RUN,
    };
    let mut client = Client::resume(next, id).await?;
    let mut longest = Duration::ZERO;
    while last_progress < end {
        role.step(&mut client, &mut done).await?;
        longest = longest.max(last_progress.elapsed());
        last_progress = Instant::now();
    }
    // The newest messages of a shared subscription may still be out of order.
    match (0..done.len() * 9 / 10).find(|number| !done.contains(&payload(*number))) {
        Some(number) => Err(io::Error::other(format!("{id}: message {number} is missing"))),
        None => Ok(longest),
    }
}

fn payload(number: usize) -> Vec<u8> {
    format!("{number:256}").into_bytes()
}

impl Role {
    /// Publishes the next message, or receives until one is new, and adds it to `done`.
    async fn step(self, client: &mut Client, done: &mut HashSet<Vec<u8>>) -> io::Result<()> {
        let count = done.len();
        match self {
            Self::Publisher => {
                sleep(INTERVAL).await;
                client.publish(TOPIC, &payload(count), false).await?;
                done.insert(payload(count));
            }
            Self::Subscriber { .. } => {
                while done.len() == count {
                    done.extend(client.receive().await?);
                }
            }
        }
        Ok(())
    }
}
