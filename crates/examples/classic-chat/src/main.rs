//! The classic Peer Channel chat sample, ported from WCF. docs/reference/wcf.md explains it.

use chat::{ChatHandler, ChatProxy, Line};
use peerchannel::resolver::{BoxFuture, Found, MeshKey, Resolver, ResolverError};
use peerchannel::{Mesh, Result, service::Caller};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

mod chat {
    peerchannel::include_proto!("chat");
}

struct Screen;
impl ChatHandler for Screen {
    async fn join(&self, from: Caller) {
        println!("[{from} joined]");
    }
    async fn chat(&self, from: Caller, line: Line) {
        println!("[{from}] {}", line.text);
    }
    async fn leave(&self, from: Caller) {
        println!("[{from} left]");
    }
}

#[derive(Debug)]
struct HostsFile(String);
impl Resolver for HostsFile {
    fn resolve(&self, _: MeshKey, _: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        let hosts = std::fs::read_to_string(&self.0).unwrap_or_default();
        let found = hosts.lines().filter_map(|host| host.parse().ok()).map(Found::at).collect();
        Box::pin(std::future::ready(Ok(found)))
    }
    fn describe(&self) -> String {
        format!("the hosts in {}", self.0)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let set = |name| std::env::var(name).expect(name);
    let join = Mesh::join("chatmesh").name(set("NAME")).listen(set("LISTEN").parse().expect("HOST:PORT"));
    let mesh = join.password(set("PASSWORD")).custom_resolver(HostsFile(set("HOSTS"))).await?;
    let chat = ChatProxy::new(&mesh);
    tokio::spawn(Screen.serve(&mesh));
    chat.join().await?;
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(text) = lines.next_line().await? {
        chat.chat(&Line { text }).await?;
    }
    chat.leave().await?;
    mesh.leave().await;
    Ok(())
}
