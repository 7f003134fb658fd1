//! A closed-loop workload, in which every message must reach every subscriber.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::client::{Client, PUBACK, PUBLISH, packet, string};

const PAYLOAD: [u8; 256] = [b'x'; 256];

/// Maximum number of deliveries that are published but not received. It keeps the brokers' queues short.
const OUTSTANDING_MAX: usize = 20_000;

const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone, Copy)]
pub struct Workload {
    pub publishers: usize,
    pub subscribers: usize,
    /// The number of messages of each publisher, on a topic of its own.
    pub messages: usize,
    pub qos: u8,
    pub window: usize,
}

impl Workload {
    /// Returns the deliveries per second, from the first publish to the last delivery.
    pub async fn run(self, publish_at: SocketAddr, subscribe_at: SocketAddr) -> crate::Result<f64> {
        let credit = Arc::new(Semaphore::new(OUTSTANDING_MAX.max(self.window * self.subscribers)));
        let (mut tasks, mut publishers) = (JoinSet::new(), Vec::new());
        for index in 0..self.subscribers {
            let mut client = Client::connect(subscribe_at, &format!("subscriber-{index}")).await?;
            client.subscribe(if self.publishers == 1 { "bench/0" } else { "bench/#" }, self.qos).await?;
            tasks.spawn(self.receive(client, credit.clone()));
        }
        for index in 0..self.publishers {
            publishers.push(Client::connect(publish_at, &format!("publisher-{index}")).await?);
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
        let began = Instant::now();
        for (index, client) in publishers.into_iter().enumerate() {
            tasks.spawn(self.publish(client, format!("bench/{index}"), credit.clone()));
        }
        // The clients stay connected until the end.
        let mut done = Vec::new();
        while let Some(client) = tokio::time::timeout(TIMEOUT, tasks.join_next()).await? {
            done.push(client??);
        }
        Ok((self.publishers * self.messages * self.subscribers) as f64 / began.elapsed().as_secs_f64())
    }

    async fn publish(self, mut client: Client, topic: String, credit: Arc<Semaphore>) -> io::Result<Client> {
        let (topic, mut sent, mut acknowledged) = (string(&topic), 0, 0);
        while acknowledged < self.messages {
            let count = (self.window - (sent - acknowledged)).min(self.messages - sent);
            credit.acquire_many((count * self.subscribers) as u32).await.map_err(io::Error::other)?.forget();
            let message = |number: usize| {
                let pid = (number as u16 % 30_000 + 1).to_be_bytes();
                packet(PUBLISH << 4 | self.qos << 1, &[&topic, &pid[..2 * usize::from(self.qos)], &PAYLOAD])
            };
            client.write(&(sent..sent + count).flat_map(message).collect::<Vec<_>>()).await?;
            sent += count;
            if self.qos == 0 {
                acknowledged = sent;
                tokio::task::yield_now().await;
            } else {
                client.read(1024, |kind, _| acknowledged += usize::from(kind == PUBACK)).await?;
            }
        }
        Ok(client)
    }

    async fn receive(self, mut client: Client, credit: Arc<Semaphore>) -> io::Result<Client> {
        let mut missing = self.publishers * self.messages;
        while missing > 0 {
            let (mut count, mut acknowledgements) = (0, Vec::new());
            let handle = |kind, body: &[u8]| {
                count += usize::from(kind == PUBLISH);
                if kind == PUBLISH && self.qos == 1 {
                    let pid = &body[body.len() - PAYLOAD.len() - 2..];
                    acknowledgements.extend([PUBACK << 4, 2, pid[0], pid[1]]);
                }
            };
            client.read(64 << 10, handle).await?;
            client.write(&acknowledgements).await?;
            credit.add_permits(count);
            missing = missing.checked_sub(count).ok_or_else(|| io::Error::other("a message came twice"))?;
        }
        Ok(client)
    }
}
