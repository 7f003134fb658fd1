//! The benchmark adapter for core NATS: one server, and clients over plain TCP.
//!
//! It speaks the [client protocol](https://docs.nats.io/reference/reference-protocols/nats-protocol) itself,
//! because counting a client's bytes needs its local port, which `async-nats` does not reveal.

use std::io::BufRead as _;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use super::{Contender, FIRST, Interest, Node, Result, SECOND};
use crate::spawn::system_program;
use crate::tally::Ear;

/// NATS with default settings.
#[derive(Debug)]
pub(crate) struct Nats;

impl Contender for Nats {
    type Node = Client;

    const WARM_UP: Duration = super::SHORT_WARM_UP;

    async fn start(&self, ears: Vec<Ear>) -> Result<Vec<Client>> {
        let server = Arc::new(Server::start()?);
        let mut clients = Vec::new();
        for ear in ears {
            clients.push(Client::connect(server.clone(), ear).await?);
        }
        Ok(clients)
    }
}

/// A connection to the server.
#[derive(Debug)]
pub(crate) struct Client {
    writer: Arc<Mutex<OwnedWriteHalf>>,
    port: u16,
    _reading: JoinSet<Result<()>>,
    _server: Arc<Server>,
}

impl Client {
    async fn connect(server: Arc<Server>, ear: Ear) -> Result<Self> {
        let mut stream = TcpStream::connect(&server.address).await?;
        stream.set_nodelay(true)?;
        let port = stream.local_addr()?.port();
        let greeting = format!("CONNECT {{\"verbose\":false,\"echo\":false}}\r\nSUB {FIRST} 1\r\n");
        stream.write_all(greeting.as_bytes()).await?;
        if ear.interest() == Interest::Both {
            stream.write_all(format!("SUB {SECOND} 2\r\n").as_bytes()).await?;
        }
        let (reader, writer) = stream.into_split();
        let writer = Arc::new(Mutex::new(writer));
        let mut reading = JoinSet::new();
        reading.spawn(read(BufReader::new(reader), writer.clone(), ear));
        Ok(Self { writer, port, _reading: reading, _server: server })
    }

    async fn send(&self, subject: &str, body: &[u8]) -> Result<()> {
        let head = format!("PUB {subject} {}\r\n", body.len());
        Ok(self.writer.lock().await.write_all(&[head.as_bytes(), body, b"\r\n"].concat()).await?)
    }
}

impl Node for Client {
    async fn publish(&self, body: Bytes) -> Result<()> {
        self.send(FIRST, &body).await
    }

    async fn publish_second(&self, body: Bytes) -> Result<()> {
        self.send(SECOND, &body).await
    }

    fn port(&self) -> Option<u16> {
        Some(self.port)
    }
}

/// Delivers a connection's messages, and answers the server's pings.
async fn read(
    mut reader: BufReader<OwnedReadHalf>,
    writer: Arc<Mutex<OwnedWriteHalf>>,
    ear: Ear,
) -> Result<()> {
    let mut line = String::new();
    while reader.read_line(&mut line).await? > 0 {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["MSG", .., size] => {
                let mut body = vec![0; size.parse::<usize>()? + "\r\n".len()];
                reader.read_exact(&mut body).await?;
                ear.hear(&body);
            }
            ["PING"] => writer.lock().await.write_all(b"PONG\r\n").await?,
            _ => {}
        }
        line.clear();
    }
    Ok(())
}

/// The server's process, which is killed when this is dropped.
#[derive(Debug)]
struct Server {
    child: Child,
    address: String,
}

impl Server {
    fn start() -> Result<Self> {
        let mut command = system_program("nats-server");
        command.args(["--addr", "127.0.0.1", "--port", "-1"]).stdout(Stdio::null()).stderr(Stdio::piped());
        let child = command.spawn().map_err(|error| format!("install nats-server: {error}"))?;
        let mut server = Self { child, address: String::new() };
        let log = std::io::BufReader::new(server.child.stderr.as_mut().ok_or("the server has no log")?);
        let address = log
            .lines()
            .map_while(std::io::Result::ok)
            .find_map(|line| Some(line.split_once("Listening for client connections on ")?.1.to_owned()));
        server.address = address.ok_or("nats-server did not start")?;
        Ok(server)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
