//! A member's connection to each system, with default options. zenoh and NATS use plain TCP.

use bytes::Bytes;
use peerchannel::{Incoming, Mesh};
use serde::{Deserialize, Serialize};

use super::network::address;
use super::row::Row;
use crate::contender::Result;
use crate::contender::nats::Connection;
use crate::systems::System;

const PORT: u16 = 4555;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topic {
    Chat,
    Busy,
}

impl Topic {
    const ALL: [Self; 2] = [Self::Chat, Self::Busy];

    const fn name(self) -> &'static str {
        match self {
            Self::Chat => "chat",
            Self::Busy => "busy",
        }
    }
}

/// The numbers of messages that a member has received.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Counts {
    pub(super) delivered: u64,
    pub(super) duplicates: u64,
}

impl Counts {
    pub(super) const fn since(self, before: Self) -> Self {
        Self { delivered: self.delivered - before.delivered, duplicates: self.duplicates - before.duplicates }
    }
}

/// The callback of a reader.
pub(super) trait Deliver: Fn(Topic, &[u8]) + Clone + Send + Sync + 'static {}

impl<F: Fn(Topic, &[u8]) + Clone + Send + Sync + 'static> Deliver for F {}

pub(super) enum Client {
    Ours(Mesh),
    #[cfg(feature = "zenoh")]
    Zenoh(zenoh::Session),
    Nats(Connection),
}

impl Client {
    /// Connects a member, and subscribes to both topics if it has a callback.
    pub(super) async fn connect(
        system: System,
        row: &Row,
        number: u8,
        deliver: Option<impl Deliver>,
    ) -> Result<Self> {
        match system {
            System::Ours => join(number, deliver).await.map(Self::Ours),
            #[cfg(feature = "zenoh")]
            System::Zenoh => open_zenoh(number, deliver).await.map(Self::Zenoh),
            System::Nats => connect_nats(row, deliver).await.map(Self::Nats),
            _ => Err(format!("{} is not built in", system.name()).into()),
        }
    }

    /// Returns when the system has accepted the message.
    pub(super) async fn publish(&self, topic: Topic, body: Bytes) -> Result<()> {
        match self {
            Self::Ours(mesh) => drop(mesh.channel(topic.name()).publish(body).await?),
            #[cfg(feature = "zenoh")]
            Self::Zenoh(session) => {
                session
                    .put(topic.name(), body)
                    .congestion_control(zenoh::qos::CongestionControl::Block)
                    .await?;
            }
            Self::Nats(connection) => connection.send(topic.name(), &body).await?,
        }
        Ok(())
    }

    pub(super) async fn counts(&self) -> Result<Option<Counts>> {
        let Self::Ours(mesh) = self else { return Ok(None) };
        let stats = mesh.stats().await?.mesh;
        Ok(Some(Counts { delivered: stats.delivered, duplicates: stats.duplicates }))
    }
}

async fn join(number: u8, deliver: Option<impl Deliver>) -> Result<Mesh> {
    let node = peerchannel::Node::options().listen((address(number), PORT).into()).start().await?;
    let mesh = node.join("lines").open().resolver(format!("static:{}:{PORT}", address(0))).await?;
    let Some(deliver) = deliver else { return Ok(mesh) };
    for topic in Topic::ALL {
        let mut subscription = mesh.channel(topic.name()).subscribe();
        let deliver = deliver.clone();
        tokio::spawn(async move {
            while let Some(incoming) = subscription.next().await {
                if let Incoming::Message(message) = incoming {
                    deliver(topic, &message.payload);
                }
            }
        });
    }
    Ok(mesh)
}

/// Peers learn of each other through the first. This build has no shared memory, which would bypass the lines.
#[cfg(feature = "zenoh")]
async fn open_zenoh(number: u8, deliver: Option<impl Deliver>) -> Result<zenoh::Session> {
    let endpoint = |number| format!("tcp/{}:{PORT}", address(number));
    let first = if number == 0 { Vec::new() } else { vec![endpoint(0)] };
    let config = serde_json::json!({
        "mode": "peer",
        "listen": { "endpoints": [endpoint(number)] },
        "connect": { "endpoints": first },
        "scouting": { "multicast": { "enabled": false } },
    });
    let session = zenoh::open(zenoh::Config::from_json5(&config.to_string())?).await?;
    let Some(deliver) = deliver else { return Ok(session) };
    for topic in Topic::ALL {
        let deliver = deliver.clone();
        let subscriber = session.declare_subscriber(topic.name());
        subscriber.callback(move |sample| deliver(topic, &sample.payload().to_bytes())).background().await?;
    }
    Ok(session)
}

async fn connect_nats(row: &Row, deliver: Option<impl Deliver>) -> Result<Connection> {
    let server = format!("{}:4222", address(row.members));
    let Some(deliver) = deliver else { return Connection::open(&server, &[], |_, _| {}).await };
    Connection::open(&server, &Topic::ALL.map(Topic::name), move |subject, body| {
        deliver(if subject == Topic::Chat.name() { Topic::Chat } else { Topic::Busy }, body);
    })
    .await
}
