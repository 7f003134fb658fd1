//! A small, configurable authoritative name server on loopback.
//!
//! The CLI tests also include this file.

// Each test binary uses a part of this.
#![allow(dead_code)]

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use hickory_proto::op::{Message, OpCode, ResponseCode};
use hickory_proto::rr::rdata::{A, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record};

/// Maximum UDP response size, as clients request it (RFC 9715). Longer responses use TCP.
const DATAGRAM_MAX: usize = 1232;

/// Interval at which the threads check whether the test has ended.
const PAUSE: Duration = Duration::from_millis(100);

/// A name server whose zone may change while it runs.
pub(crate) struct DnsServer {
    pub(crate) address: SocketAddr,
    state: Arc<State>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct State {
    zone: Mutex<Vec<Record>>,
    questions: Mutex<Vec<String>>,
    silent: AtomicBool,
    over: AtomicBool,
}

impl DnsServer {
    /// Serves an empty zone: no name exists.
    pub(crate) fn start() -> Self {
        // Retry in the rare case that the port is free for UDP but not for TCP.
        let (socket, listener) = std::iter::repeat_with(|| {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            let listener = TcpListener::bind(socket.local_addr().unwrap()).ok()?;
            Some((socket, listener))
        })
        .flatten()
        .next()
        .unwrap();
        let (address, state) = (socket.local_addr().unwrap(), Arc::<State>::default());
        let (by_datagram, by_stream) = (state.clone(), state.clone());
        let threads = vec![
            std::thread::spawn(move || by_datagram.serve_datagrams(&socket)),
            std::thread::spawn(move || by_stream.serve_streams(&listener)),
        ];
        Self { address, state, threads }
    }

    /// Replaces the zone.
    pub(crate) fn serve(&self, zone: impl IntoIterator<Item = Record>) {
        *self.state.zone.lock().unwrap() = zone.into_iter().collect();
    }

    /// Sets whether the server ignores all queries.
    pub(crate) fn set_silent(&self, silent: bool) {
        self.state.silent.store(silent, Ordering::Relaxed);
    }

    /// Returns the queries received since the last call, as `NAME TYPE`.
    pub(crate) fn take_questions(&self) -> Vec<String> {
        std::mem::take(&mut self.state.questions.lock().unwrap())
    }
}

impl Drop for DnsServer {
    fn drop(&mut self) {
        self.state.over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

impl State {
    fn serve_datagrams(&self, socket: &UdpSocket) {
        socket.set_read_timeout(Some(PAUSE)).unwrap();
        let mut question = [0; 4096];
        while !self.over.load(Ordering::Relaxed) {
            let Ok((length, client)) = socket.recv_from(&mut question) else { continue };
            let Some(answer) = self.answer(&question[..length]) else { continue };
            let mut bytes = answer.to_vec().unwrap();
            if bytes.len() > DATAGRAM_MAX {
                bytes = answer.truncate().to_vec().unwrap();
            }
            socket.send_to(&bytes, client).unwrap();
        }
    }

    fn serve_streams(&self, listener: &TcpListener) {
        listener.set_nonblocking(true).unwrap();
        while !self.over.load(Ordering::Relaxed) {
            let Ok((mut client, _)) = listener.accept() else {
                std::thread::sleep(PAUSE / 10);
                continue;
            };
            client.set_nonblocking(false).unwrap();
            client.set_read_timeout(Some(PAUSE)).unwrap();
            // Messages are length-prefixed.
            let mut length = [0; 2];
            while client.read_exact(&mut length).is_ok() {
                let mut question = vec![0; usize::from(u16::from_be_bytes(length))];
                client.read_exact(&mut question).unwrap();
                let Some(answer) = self.answer(&question) else { break };
                let bytes = answer.to_vec().unwrap();
                let length = u16::try_from(bytes.len()).unwrap().to_be_bytes();
                client.write_all(&[&length[..], &bytes].concat()).unwrap();
            }
        }
    }

    fn answer(&self, question: &[u8]) -> Option<Message> {
        let question = Message::from_vec(question).ok()?;
        let query = question.queries.first()?.clone();
        self.questions.lock().unwrap().push(format!("{} {}", query.name(), query.query_type()));
        if self.silent.load(Ordering::Relaxed) {
            return None;
        }
        let zone = self.zone.lock().unwrap();
        let of_name: Vec<&Record> = zone.iter().filter(|record| record.name == *query.name()).collect();
        let mut answer = Message::response(question.metadata.id, OpCode::Query);
        answer.metadata.authoritative = true;
        answer.metadata.recursion_desired = question.metadata.recursion_desired;
        if of_name.is_empty() {
            answer.metadata.response_code = ResponseCode::NXDomain;
        }
        let fitting = of_name.into_iter().filter(|record| record.record_type() == query.query_type());
        answer.add_answers(fitting.cloned().collect::<Vec<_>>());
        answer.add_query(query);
        Some(answer)
    }
}

fn name(text: &str) -> Name {
    Name::from_ascii(text).unwrap()
}

/// Builds an SRV record that points `owner` to `target` and `port`.
pub(crate) fn srv(owner: &str, ttl: u32, priority: u16, port: u16, target: &str) -> Record {
    Record::from_rdata(name(owner), ttl, RData::SRV(SRV::new(priority, 0, port, name(target))))
}

/// Builds an A record for 127.0.0.`last`.
pub(crate) fn a(owner: &str, ttl: u32, last: u8) -> Record {
    Record::from_rdata(name(owner), ttl, RData::A(A::new(127, 0, 0, last)))
}

/// Builds a TXT record with these strings.
pub(crate) fn txt(owner: &str, ttl: u32, strings: &[&str]) -> Record {
    let strings = TXT::try_new(strings.iter().map(|string| string.as_bytes())).unwrap();
    Record::from_rdata(name(owner), ttl, RData::TXT(strings))
}
