//! The fuzz target of the session logic. It is public only for the crate `peerchannel-fuzz`.
//!
//! An input is a script for two engines that share a log in place of a mesh. Three clients send arbitrary bytes or
//! valid packets, move between the engines, and are interleaved with commits, replays, crashes and time.

#![allow(clippy::panic, clippy::unwrap_used, reason = "it is how a fuzz target reports a bug")]

use bytes::Bytes;
use mqtt_proto::v5::{self, Packet};
use mqtt_proto::{Pid, QoS, QosPid};

use crate::auth::Login;
use crate::codec::{Frame, Version};
use crate::engine::{
    Accepted, ConnectionId, Engine, Flow, Liveness, Now, Placement, Rejection, Setup, Uplink, Written,
};
use crate::hash::hash;
use crate::message::{Exchange, Message, Position, Publication};
use crate::record::{CheckpointRecord, Key, ListenerRecord, Run};

const TOPICS: [&str; 4] = ["a", "a/b", "$x", "/"];
const FILTERS: [&str; 4] = ["#", "a/+", "a", "$share/g/a"];

/// Runs one input.
///
/// # Panics
/// If an engine panics, sends an invalid packet, or keeps a session after all have ended.
pub fn run(mut input: &[u8]) {
    let (clients, messages, records, now) = Default::default();
    let mut world =
        World { engines: [1, 2].map(engine), clients, messages, records, last_run: 2, now, jobs: 0 };
    while let [step, argument, rest @ ..] = input {
        input = rest;
        let client = usize::from(step >> 4) % world.clients.len();
        if step % 16 == 0 {
            let (bytes, rest) = input.split_at(input.len().min(usize::from(*argument)));
            input = rest;
            world.send(client, bytes);
        } else {
            world.step(client, step % 16, *argument);
        }
        world.settle();
    }
    world.finish();
}

/// Returns inputs that reach the main states.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let offline = [
        1, 0x04, 3, 0x08, 9, 0, 2, 0, 0x11, 0x02, 0x14, 0x04, 0x14, 0x18, 9, 0, 10, 2, 11, 0, 1, 0x05, 12, 0,
    ];
    let exchange =
        [1, 0x0e, 3, 0x08, 4, 0x08, 9, 0, 5, 1, 6, 1, 9, 0, 7, 1, 13, 0, 1, 0x04, 12, 0, 14, 0, 10, 200];
    let connect = [0, 14, 0x10, 12, 0, 4, b'M', b'Q', b'T', b'T', 4, 2, 0, 9, 0, 0, 0, 2, 0xc0, 0];
    vec![offline.to_vec(), exchange.to_vec(), connect.to_vec()]
}

/// What an engine has published since it was last asked.
#[derive(Debug, Default)]
struct Outbox {
    run: Run,
    is_busy: bool,
    count: u64,
    messages: Vec<(v5::Publish, Position)>,
    records: Vec<(Key, Bytes)>,
}

impl Uplink for Outbox {
    fn publish(&mut self, publication: &Publication<'_>, _: Placement) -> Result<Accepted, Rejection> {
        if self.is_busy {
            return Err(Rejection::Busy);
        }
        self.count += 1;
        let series = hash(&[&self.run.to_be_bytes(), publication.packet.topic_name.as_bytes()]);
        let id = Position { series, number: self.count };
        self.messages.push((publication.packet.clone(), id));
        Ok(Accepted { id, epoch: 0, is_pending: true })
    }

    fn write(&mut self, key: Option<Key>, value: Bytes) -> Result<(), Rejection> {
        self.records.extend(key.map(|key| (key, value)));
        Ok(())
    }

    fn confirm_again(&mut self, _: Exchange) {}

    fn series(&self) -> u64 {
        self.run
    }
}

fn engine(run: Run) -> Engine<Outbox> {
    let listener =
        ListenerRecord { node: Bytes::copy_from_slice(&run.to_be_bytes()), ..ListenerRecord::default() };
    let setup = Setup {
        run,
        listener,
        checkpoint: CheckpointRecord::default(),
        sessions_max: 8,
        packet_max: 512,
        rules: Default::default(),
        sys_interval_ms: 10_000,
    };
    Engine::new(setup, Outbox { run, ..Outbox::default() })
}

#[derive(Clone, Copy)]
struct Client {
    engine: usize,
    connection: ConnectionId,
    /// `None` until the client has sent a whole CONNECT.
    version: Option<Version>,
}

struct World {
    engines: [Engine<Outbox>; 2],
    clients: [Option<Client>; 3],
    messages: Vec<(v5::Publish, Position)>,
    records: Vec<(Key, Bytes)>,
    last_run: Run,
    now: Now,
    jobs: u64,
}

impl World {
    fn step(&mut self, client: usize, step: u8, argument: u8) {
        let bit = |index: u8| argument >> index & 1 == 1;
        let (side, pick) = (usize::from(bit(0)), usize::from(argument % 4));
        let (pid, qos) = (
            Pid::try_from(u16::from(argument % 8).max(1)).unwrap(),
            QoS::from_u8((argument >> 2) % 4 % 3).unwrap(),
        );
        let packet: Packet = match step {
            1 => {
                self.close(client);
                let connection = self.engines[side].open("fuzz", 0, Default::default());
                self.clients[client] = Some(Client { engine: side, connection, version: Some(Version::V5) });
                connect(argument).into()
            }
            2 => return self.close(client),
            3 => {
                let options = v5::SubscriptionOptions::new(qos);
                v5::Subscribe::new(pid, vec![(FILTERS[pick].try_into().unwrap(), options)]).into()
            }
            4 => {
                let qos_pid = [QosPid::Level0, QosPid::Level1(pid), QosPid::Level2(pid)][qos as usize];
                let packet = v5::Publish::new(
                    qos_pid,
                    TOPICS[pick].try_into().unwrap(),
                    vec![0; usize::from(bit(6))].into(),
                );
                v5::Publish { retain: bit(4), dup: bit(5), ..packet }.into()
            }
            5 => v5::Pubrec::new_success(pid).into(),
            6 => v5::Pubrel::new_success(pid).into(),
            7 if bit(4) => v5::Puback::new_success(pid).into(),
            7 => v5::Pubcomp::new_success(pid).into(),
            8 => v5::Unsubscribe::new(pid, vec![FILTERS[pick].try_into().unwrap()]).into(),
            _ => return self.disturb(side, step, argument),
        };
        self.send(client, packet.encode().unwrap().as_ref());
    }

    fn disturb(&mut self, side: usize, step: u8, argument: u8) {
        let runs = self.engines.each_mut().map(|engine| engine.uplink().run.to_be_bytes());
        let engine = &mut self.engines[side];
        match step {
            9 => self.commit(side, argument & 2 == 0),
            10 => {
                self.now.ms += u64::from(argument) * 500;
                self.now.wall_ms = self.now.ms;
                for engine in &mut self.engines {
                    engine.set_time(self.now);
                    engine.tick();
                    engine.review(|node| {
                        if runs.iter().any(|run| run == node) { Liveness::Alive } else { Liveness::Failed }
                    });
                }
            }
            11 => engine.checkpoint(0, Bytes::new),
            12 if let Some(replay) = engine.begin_replay() => {
                self.messages.iter().for_each(|logged| engine.on_replayed(&replay, message(logged)));
                engine.end_replay(&replay, argument & 2 == 0);
            }
            13 => {
                self.last_run += 1;
                *engine = self::engine(self.last_run);
                engine.set_time(self.now);
                self.records.iter().for_each(|record| engine.on_record(written(record)));
                self.clients.iter_mut().for_each(|client| _ = client.take_if(|client| client.engine == side));
            }
            14 if let Some(logged) = self.messages.last() => {
                self.jobs += 1;
                engine.on_job(&FILTERS[3].try_into().unwrap(), self.jobs, message(logged));
            }
            15 => engine.uplink().is_busy = argument & 2 == 0,
            _ => {}
        }
    }

    fn send(&mut self, index: usize, bytes: &[u8]) {
        let open = || Client {
            engine: 0,
            connection: self.engines[0].open("fuzz", 0, Default::default()),
            version: None,
        };
        let Client { engine, connection, .. } = *self.clients[index].get_or_insert_with(open);
        let engine = &mut self.engines[engine];
        if let Flow::Authenticate { user, .. } = engine.receive(connection, bytes) {
            engine.authenticate(connection, Ok(Login::Anonymous(user)));
        }
    }

    fn close(&mut self, client: usize) {
        if let Some(Client { engine, connection, .. }) = self.clients[client].take() {
            self.engines[engine].remove(connection);
        }
    }

    /// Passes an engine's writes to the other one, and confirms them.
    fn commit(&mut self, side: usize, is_stored: bool) {
        let (ticket, _) = self.engines[side].batches().commit().unwrap();
        let outbox = self.engines[side].uplink();
        let (messages, records) = (std::mem::take(&mut outbox.messages), std::mem::take(&mut outbox.records));
        messages.iter().for_each(|logged| _ = self.engines[1 - side].on_message(message(logged)));
        records.iter().for_each(|record| self.engines[1 - side].on_record(written(record)));
        self.messages.extend(messages);
        self.records.extend(records);
        self.engines[side].confirm(ticket, is_stored);
    }

    /// Lets each client receive, and checks that what it gets is MQTT.
    fn settle(&mut self) {
        self.engines.iter_mut().for_each(|engine| engine.flush(drop));
        for Client { engine, connection, version } in self.clients.iter_mut().flatten() {
            let (engine, mut output) = (&mut self.engines[*engine], Vec::new());
            engine.receive(*connection, &[]);
            engine.transmit(*connection, &mut output);
            engine.flush(drop);
            let mut rest = &output[..];
            while let Some(frame) = Frame::parse(rest).unwrap() {
                let packet;
                (packet, rest) = rest.split_at(frame.len);
                // The codec cannot decode a PUBLISH with several subscription identifiers.
                if *version == Some(Version::V5)
                    && let Err(fault) = frame.decode(packet, Version::V5)
                {
                    assert!(frame.is_publish() && fault.text.contains("twice"), "{packet:?}: {fault:?}");
                }
            }
            assert!(rest.is_empty(), "{output:?}");
        }
    }

    /// Ends all connections, and lets every session expire that can.
    fn finish(mut self) {
        (0..self.clients.len()).for_each(|client| self.close(client));
        for engine in &mut self.engines {
            engine.set_time(Now { ms: 1 << 50, wall_ms: 1 << 50 });
            engine.tick();
            engine.flush(drop);
            let stats = engine.stats();
            assert_eq!(stats.clients, 0);
            assert_eq!(engine.is_empty(), stats.sessions == 0);
        }
    }
}

fn connect(argument: u8) -> v5::Connect {
    let bit = |index: u8| argument >> index & 1 == 1;
    let mut connect = v5::Connect::new(["ann", "bob"][usize::from(bit(1))].into(), 10);
    connect.clean_start = !bit(2);
    connect.properties.session_expiry_interval = (bit(2) || bit(4)).then_some(60);
    connect.properties.receive_max = bit(5).then_some(1);
    connect.properties.max_packet_size = bit(6).then_some(8);
    connect.last_will = bit(3).then(|| {
        let mut will = v5::LastWill::new(QoS::Level1, TOPICS[0].try_into().unwrap(), "gone".into());
        will.properties.delay_interval = bit(7).then_some(5);
        will
    });
    connect
}

fn message((packet, id): &(v5::Publish, Position)) -> Message {
    Message { id: Some(*id), ..Message::new(packet.clone(), 0) }
}

fn written((key, value): &(Key, Bytes)) -> Written {
    Written { key: *key, value: value.clone(), wall_ms: 0 }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    #[test]
    #[ignore = "slow"]
    fn random_scripts_keep_the_invariants() {
        for seed in 0..300 {
            let mut rng = chacha20::ChaCha8Rng::seed_from_u64(seed);
            let input: Vec<u8> = (0..200)
                .flat_map(|_| [rng.random_range(0..3) << 4 | rng.random_range(1..16), rng.random()])
                .collect();
            assert!(std::panic::catch_unwind(|| super::run(&input)).is_ok(), "seed {seed}");
        }
    }
}
