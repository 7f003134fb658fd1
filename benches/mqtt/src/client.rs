//! The least of an MQTT 3.1.1 client, so that the load generator takes little of the machine.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

pub const PUBLISH: u8 = 3;
pub const PUBACK: u8 = 4;

pub struct Client {
    stream: TcpStream,
    input: Vec<u8>,
}

impl Client {
    pub async fn connect(address: SocketAddr, id: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut client = Self { stream, input: Vec::new() };
        // A clean session with a keep-alive of ten minutes.
        client.request(0x10, &[&string("MQTT"), &[4, 2, 2, 88], &string(id)]).await?;
        Ok(client)
    }

    pub async fn subscribe(&mut self, filter: &str, qos: u8) -> io::Result<()> {
        self.request(0x82, &[&[0, 1], &string(filter), &[qos]]).await
    }

    /// Sends a packet, and checks the return code of its reply.
    async fn request(&mut self, control: u8, parts: &[&[u8]]) -> io::Result<()> {
        self.write(&packet(control, parts)).await?;
        let mut code = None;
        while code.is_none() {
            self.read(64, |_, body| code = body.last().copied()).await?;
        }
        if code <= Some(1) { Ok(()) } else { Err(io::Error::other(format!("refused with {code:?}"))) }
    }

    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await
    }

    /// Reads once, and passes the type and the body of each complete packet to `handle`.
    pub async fn read(&mut self, capacity: usize, mut handle: impl FnMut(u8, &[u8])) -> io::Result<()> {
        self.input.reserve(capacity);
        if self.stream.read_buf(&mut self.input).await? == 0 {
            return Err(io::Error::other("the broker has closed a connection"));
        }
        let mut rest = &self.input[..];
        // No packet of the benchmark needs more than two bytes for its length.
        while let Some((control, len, body)) = match rest {
            [control, low @ 0x80..=0xff, high, body @ ..] => {
                Some((control, usize::from(low & 0x7f) | usize::from(*high) << 7, body))
            }
            [control, len @ 0..0x80, body @ ..] => Some((control, usize::from(*len), body)),
            _ => None,
        } && body.len() >= len
        {
            handle(control >> 4, &body[..len]);
            rest = &body[len..];
        }
        self.input.drain(..self.input.len() - rest.len());
        Ok(())
    }
}

pub fn packet(control: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let [low, high] = [body.len() & 0x7f, body.len() >> 7].map(|part| part as u8);
    let header: &[u8] = if high == 0 { &[control, low] } else { &[control, low | 0x80, high] };
    [header, &body].concat()
}

pub fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}
