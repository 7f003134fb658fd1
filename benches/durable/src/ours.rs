//! The archive, publisher and reader with which this library is benchmarked. They use default options in an
//! open mesh.

use std::collections::VecDeque;
use std::path::Path;
use std::time::{Duration, Instant};

use peerchannel::{History, Incoming, Join, Mesh, Published, Role};

use crate::process::{Server, role};
use crate::{Result, WINDOW, check, payload};

fn join(resolver: &str) -> Result<Join> {
    Ok(Mesh::join("bench").open().listen("127.0.0.1:0".parse()?).resolver(resolver))
}

/// Starts [`archive`] in a process of its own.
pub(crate) fn server(folder: &Path) -> Result<Server> {
    Server::start(&mut role(&["archive", &folder.to_string_lossy(), "0"])?, "listening at")
}

pub(crate) async fn archive(folder: &str) -> Result {
    let mesh = join("none")?.store(folder).await?;
    println!("listening at {}", mesh.local_address());
    std::future::pending().await
}

async fn client(address: &str) -> Result<Mesh> {
    let mesh = join(&format!("static:{address}"))?.role(Role::Transient).await?;
    mesh.wait_members().await?;
    Ok(mesh)
}

pub(crate) async fn publish(address: &str, count: u64) -> Result<Duration> {
    let mesh = client(address).await?;
    let (channel, mut outstanding, began) = (mesh.channel("c"), VecDeque::new(), Instant::now());
    for number in 0..count + WINDOW {
        if number < count {
            outstanding.push_back(channel.publish(payload(number)).await?);
        }
        if let Some(oldest) = outstanding.pop_front_if(|_| number >= WINDOW) {
            oldest.stored(1).await?;
        }
    }
    let elapsed = began.elapsed();
    mesh.leave().await;
    Ok(elapsed)
}

/// Publishes messages one at a time, waiting for each to be confirmed before publishing the next.
pub(crate) async fn one_by_one(
    address: &str,
    count: u64,
    confirm: impl AsyncFn(Published) -> Result,
) -> Result<Duration> {
    let mesh = client(address).await?;
    let (channel, began) = (mesh.channel("c"), Instant::now());
    for number in 0..count {
        confirm(channel.publish(payload(number)).await?).await?;
    }
    let elapsed = began.elapsed();
    mesh.leave().await;
    Ok(elapsed)
}

pub(crate) async fn replay(address: &str, count: u64) -> Result<Duration> {
    let (mesh, began) = (client(address).await?, Instant::now());
    let mut history = mesh.channel("c").subscribe().history(History::Since(Duration::MAX)).await?;
    for number in 0..count {
        match history.next().await {
            Some(Incoming::Message(message)) => check(&message.payload, number)?,
            other => return Err(format!("{other:?} instead of message {number}").into()),
        }
    }
    Ok(began.elapsed())
}
