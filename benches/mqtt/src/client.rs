//! The least of an MQTT 3.1.1 client, so that the load generator takes little of the machine.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

pub const PUBLISH: u8 = 3;
pub const PUBACK: u8 = 4;

const DISCONNECT: u8 = 14;

const CLEAN_SESSION: u8 = 2;

/// The flags of a will with QoS 1.
const WILL: u8 = 0x0c;

/// The number of messages that [`Client::publish_all`] leaves unacknowledged.
const WINDOW: u16 = 100;

pub struct Client {
    stream: TcpStream,
    input: Vec<u8>,
}

impl Client {
    /// Connects with a clean session.
    pub async fn connect(address: SocketAddr, id: &str) -> io::Result<Self> {
        Self::connect_with_flags(address, id, CLEAN_SESSION, &[]).await
    }

    /// Connects with a persistent session.
    pub async fn resume(address: SocketAddr, id: &str) -> io::Result<Self> {
        Self::connect_with_flags(address, id, 0, &[]).await
    }

    /// Connects with a clean session and a will.
    pub async fn connect_with_will(address: SocketAddr, id: &str, topic: &str) -> io::Result<Self> {
        let will = [string(topic), string("offline")].concat();
        Self::connect_with_flags(address, id, CLEAN_SESSION | WILL, &will).await
    }

    async fn connect_with_flags(address: SocketAddr, id: &str, flags: u8, will: &[u8]) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut client = Self { stream, input: Vec::new() };
        // The keep-alive is ten minutes.
        client.request(0x10, &[&string("MQTT"), &[4, flags, 2, 88], &string(id), will]).await?;
        Ok(client)
    }

    pub async fn subscribe(&mut self, filter: &str, qos: u8) -> io::Result<()> {
        self.request(0x82, &[&[0, 1], &string(filter), &[qos]]).await
    }

    /// Publishes at QoS 1, and waits for the acknowledgement.
    pub async fn publish(&mut self, topic: &str, payload: &[u8], retain: bool) -> io::Result<()> {
        let control = PUBLISH << 4 | 1 << 1 | u8::from(retain);
        self.request(control, &[&string(topic), &[0, 1], payload]).await
    }

    /// Publishes at QoS 1 on each topic, and waits for all acknowledgements.
    pub async fn publish_all(
        &mut self,
        topics: impl Iterator<Item = String>,
        payload: &[u8],
        retain: bool,
    ) -> io::Result<()> {
        let control = PUBLISH << 4 | 1 << 1 | u8::from(retain);
        let mut packets = (1..=WINDOW)
            .cycle()
            .zip(topics)
            .map(|(pid, topic)| packet(control, &[&string(&topic), &pid.to_be_bytes(), payload]));
        let mut in_flight = 0;
        loop {
            let next: Vec<_> = packets.by_ref().take(usize::from(WINDOW) - in_flight).collect();
            in_flight += next.len();
            if in_flight == 0 {
                return Ok(());
            }
            self.write(&next.concat()).await?;
            self.read(4096, |kind, _| in_flight -= usize::from(kind == PUBACK)).await?;
        }
    }

    /// Publishes at QoS 0.
    pub async fn publish_unacknowledged(&mut self, topic: &str, payload: &[u8]) -> io::Result<()> {
        self.write(&packet(PUBLISH << 4, &[&string(topic), payload])).await
    }

    /// Sends DISCONNECT, and waits until the broker has closed the connection.
    pub async fn disconnect(mut self) -> io::Result<()> {
        self.write(&packet(DISCONNECT << 4, &[])).await?;
        self.stream.read_to_end(&mut self.input).await.map(drop)
    }

    /// Receives and acknowledges at least `count` messages.
    pub async fn receive_all(&mut self, count: usize) -> io::Result<()> {
        let mut received = 0;
        while received < count {
            received += self.receive().await?.len();
        }
        Ok(())
    }

    /// Reads once, acknowledges the messages, which must have QoS 1, and returns their payloads.
    pub async fn receive(&mut self) -> io::Result<Vec<Vec<u8>>> {
        let mut acknowledgements = Vec::new();
        let mut payloads = Vec::new();
        let acknowledge = |_, body: &[u8]| {
            let topic_length = usize::from(u16::from_be_bytes([body[0], body[1]]));
            let (pid, payload) = body[2 + topic_length..].split_at(2);
            acknowledgements.extend([PUBACK << 4, 2, pid[0], pid[1]]);
            payloads.push(payload.to_vec());
        };
        self.read(64 << 10, acknowledge).await?;
        self.write(&acknowledgements).await?;
        Ok(payloads)
    }

    /// Sends a packet, and checks the last byte of its reply: a return code, or the packet id 1.
    ///
    /// Reads nothing beyond the reply, which retained or queued messages may follow at once.
    async fn request(&mut self, control: u8, parts: &[&[u8]]) -> io::Result<()> {
        self.write(&packet(control, parts)).await?;
        let mut header = [0; 2];
        self.stream.read_exact(&mut header).await?;
        let mut body = vec![0; header[1].into()];
        self.stream.read_exact(&mut body).await?;
        // The type of a reply is the next after that of its request.
        let is_reply = header[0] >> 4 == (control >> 4) + 1;
        if is_reply && matches!(body.last(), Some(0 | 1)) {
            return Ok(());
        }
        Err(io::Error::other(format!("unexpected reply {header:?} {body:?}")))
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
