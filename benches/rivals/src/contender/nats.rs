//! The benchmark adapter for core NATS: one server, and clients over plain TCP.
//!
//! It speaks the [client protocol](https://docs.nats.io/reference/reference-protocols/nats-protocol) itself,
//! because counting a client's bytes needs its local port, which `async-nats` does not reveal.

use std::io::BufRead as _;
use std::process::{Child, Command, Stdio};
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
        let mut command = system_program("nats-server");
        let server = Arc::new(Server::start(command.args(["--addr", "127.0.0.1", "--port", "-1"]))?);
        let mut clients = Vec::new();
        for ear in ears {
            clients.push(Client::connect(server.clone(), ear).await?);
        }
        Ok(clients)
    }
}

/// A connection that keeps its server running.
#[derive(Debug)]
pub(crate) struct Client {
    connection: Connection,
    _server: Arc<Server>,
}

impl Client {
    async fn connect(server: Arc<Server>, ear: Ear) -> Result<Self> {
        let subjects: &[&str] = if ear.interest() == Interest::Both { &[FIRST, SECOND] } else { &[FIRST] };
        let connection = Connection::open(&server.address, subjects, move |_, body| ear.hear(body)).await?;
        Ok(Self { connection, _server: server })
    }
}

impl Node for Client {
    async fn publish(&self, body: Bytes) -> Result<()> {
        self.connection.send(FIRST, &body).await
    }

    async fn publish_second(&self, body: Bytes) -> Result<()> {
        self.connection.send(SECOND, &body).await
    }

    fn port(&self) -> Option<u16> {
        Some(self.connection.port)
    }
}

/// A connection to a server.
#[derive(Debug)]
pub(crate) struct Connection {
    writer: Arc<Mutex<OwnedWriteHalf>>,
    port: u16,
    _reading: JoinSet<Result<()>>,
}

impl Connection {
    /// Subscribes to `subjects`. `deliver` gets the subject and the body of each message.
    pub(crate) async fn open(
        address: &str,
        subjects: &[&str],
        deliver: impl Fn(&str, &[u8]) + Send + 'static,
    ) -> Result<Self> {
        let mut stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let port = stream.local_addr()?.port();
        stream.write_all(b"CONNECT {\"verbose\":false,\"echo\":false}\r\n").await?;
        for (id, subject) in (1..).zip(subjects) {
            stream.write_all(format!("SUB {subject} {id}\r\n").as_bytes()).await?;
        }
        let (reader, writer) = stream.into_split();
        let writer = Arc::new(Mutex::new(writer));
        let mut reading = JoinSet::new();
        reading.spawn(read(BufReader::new(reader), writer.clone(), deliver));
        Ok(Self { writer, port, _reading: reading })
    }

    pub(crate) async fn send(&self, subject: &str, body: &[u8]) -> Result<()> {
        let head = format!("PUB {subject} {}\r\n", body.len());
        Ok(self.writer.lock().await.write_all(&[head.as_bytes(), body, b"\r\n"].concat()).await?)
    }
}

/// Delivers a connection's messages, and answers the server's pings.
async fn read(
    mut reader: BufReader<OwnedReadHalf>,
    writer: Arc<Mutex<OwnedWriteHalf>>,
    deliver: impl Fn(&str, &[u8]),
) -> Result<()> {
    let mut line = String::new();
    while reader.read_line(&mut line).await? > 0 {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["MSG", subject, .., size] => {
                let size = size.parse()?;
                let mut body = vec![0; size + "\r\n".len()];
                reader.read_exact(&mut body).await?;
                deliver(subject, &body[..size]);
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
pub(crate) struct Server {
    child: Child,
    address: String,
}

impl Server {
    /// Runs a command of `nats-server`, and returns when that accepts clients.
    pub(crate) fn start(command: &mut Command) -> Result<Self> {
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        let child = command.spawn().map_err(|error| format!("install nats-server: {error}"))?;
        let mut server = Self { child, address: String::new() };
        let log = std::io::BufReader::new(server.child.stderr.as_mut().ok_or("the server has no log")?);
        let address = log
            .lines()
            .map_while(std::io::Result::ok)
            .find_map(|line| Some(line.split_once("Listening for client connections on ")?.1.to_owned()));
        server.address = address.ok_or("nats-server did not start: is it installed?")?;
        Ok(server)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
