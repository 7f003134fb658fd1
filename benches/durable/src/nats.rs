//! A NATS server with one JetStream stream in file storage, and its clients.

use std::collections::VecDeque;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use async_nats::jetstream::consumer::push::OrderedConfig;
use async_nats::jetstream::context::{Context, ContextBuilder};
use async_nats::jetstream::stream::{Config, StorageType};
use futures_util::StreamExt as _;

use crate::process::Server;
use crate::{Result, WINDOW, check, payload};

/// Returns the server command. Debian installs the server outside the `PATH` of ordinary users.
fn program() -> Command {
    let debian = Path::new("/usr/sbin/nats-server");
    Command::new(if debian.exists() { debian } else { Path::new("nats-server") })
}

pub(crate) fn version() -> Result<String> {
    let output =
        program().arg("--version").output().map_err(|error| format!("install nats-server: {error}"))?;
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

pub(crate) fn server(folder: &Path) -> Result<Server> {
    let mut command = program();
    command.args(["--jetstream", "--addr", "127.0.0.1", "--port", "-1", "--store_dir"]).arg(folder);
    Server::start(&mut command, "Listening for client connections")
}

async fn connect(address: &str) -> Result<Context> {
    let client = async_nats::connect(address).await?;
    Ok(ContextBuilder::new()
        .timeout(Duration::from_secs(60))
        .max_ack_inflight(2 * WINDOW as usize)
        .build(client))
}

pub(crate) async fn publish(address: &str, count: u64) -> Result<Duration> {
    let context = connect(address).await?;
    let stream = Config { name: "c".into(), storage: StorageType::File, ..Config::default() };
    context.create_stream(stream).await?;
    let (mut outstanding, began) = (VecDeque::new(), Instant::now());
    for number in 0..count + WINDOW {
        if number < count {
            outstanding.push_back(context.publish("c", payload(number)).await?);
        }
        if let Some(oldest) = outstanding.pop_front_if(|_| number >= WINDOW) {
            oldest.await?;
        }
    }
    Ok(began.elapsed())
}

pub(crate) async fn replay(address: &str, count: u64) -> Result<Duration> {
    let (stream, began) = (connect(address).await?.get_stream("c").await?, Instant::now());
    // An ordered push consumer: faster than a pull consumer without acknowledgements.
    let config = OrderedConfig { deliver_subject: "replay".into(), ..Default::default() };
    let mut messages = stream.create_consumer(config).await?.messages().await?;
    for number in 0..count {
        check(&messages.next().await.ok_or("the consumer ended")??.payload, number)?;
    }
    Ok(began.elapsed())
}
