//! The import of `mosquitto.db` when a listener starts.
//!
//! It adds only the topics and sessions that the mesh lacks, so it can be repeated after a failure. A latest value
//! named by the file's hash records that it is complete.

use std::io;
use std::path::Path;
use std::time::Duration;

use mqtt_proto::QoS;
use mqtt_proto::v5::Publish;
use peerchannel::channel::{ChannelName, Channels};
use peerchannel::{Channel, History};
use tokio::time::sleep;

use super::commit;
use super::shared::Shared;
use crate::engine::{Audience, Rejection};
use crate::files::invalid;
use crate::message::{Position, RETAINED_KEY, unix_ms};
use crate::mosquitto::MosquittoConf;
use crate::mosquitto::database::{self, Database, SavedSession};
use crate::record::{FlightRecord, IMPORTS_PREFIX, SessionRecord};
use crate::start_error::StartError;
use crate::topic::{self, OVERFLOW_CHANNEL};

/// Bytes after which the import waits until they are stored. Each message counts [`MESSAGE_BYTES`] more.
const UNSTORED_MAX: usize = 2 << 20;
const MESSAGE_BYTES: usize = 512;

/// Delay before a message is offered again under backpressure.
const RETRY_DELAY: Duration = Duration::from_millis(10);

pub(crate) async fn run(shared: &Shared, path: &Path, conf: &MosquittoConf) -> Result<(), StartError> {
    let fail =
        |problem: String| invalid(path)(format!("{problem}; to start without its contents, rename it"));
    // A listener up to 0.4.0 runs without finding such a file, which may thus be months old.
    let may_be_stale = conf.has_absolute_database && shared.with(|engine| engine.knows_listeners());
    let warn_of_stale = || {
        tracing::warn!(
            "{path:?} is not imported, because a listener has run before and it may be outdated; to import it, \
             remove the leading slash of persistence_file"
        );
    };
    // This blocks once, at the start, as parsing does. Another thread would make a seeded run irreproducible.
    let bytes = match std::fs::read(path) {
        Ok(bytes) if bytes.is_empty() => return Ok(()),
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(_) if may_be_stale => {
            warn_of_stale();
            return Ok(());
        }
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Err(invalid(path)(format!(
                "{error}; Mosquitto's sessions and retained messages are in it, so let the listener's group read it: \
                 `chgrp GROUP FILE` and `chmod g+r FILE`"
            )));
        }
        Err(error) => return Err(fail(error.to_string())),
    };
    let marker = shared.mesh().channel(format!("{IMPORTS_PREFIX}{}", &blake3::hash(&bytes).to_hex()[..32]));
    if has_value(&marker).await? {
        return Ok(());
    }
    if may_be_stale {
        warn_of_stale();
        return Ok(());
    }
    let mut database = database::parse(&bytes, unix_ms(shared.mesh().wall_time()) / 1000).map_err(fail)?;
    drop(bytes);
    for session in database.sessions.values_mut() {
        session.expiry_s = session.expiry_s.min(conf.limits.expiry_max_s);
    }
    // A client may have published through an endpoint that has no ACL.
    if conf.policies().any(|policy| policy.files.acl.is_none()) {
        for (_, source) in &mut database.retained {
            *source = None;
        }
    }
    let mut importer =
        Importer { shared, unstored: 0, failures: shared.with(|engine| engine.batches().failures()) };
    let Tally { retained, sessions, queued, existing } = importer.import(database).await.map_err(fail)?;
    // With this key, a store never evicts the value.
    let published =
        marker.message("imported").key(RETAINED_KEY).await.map_err(|error| fail(error.to_string()))?;
    let copies = usize::from(shared.mesh().store_status().is_some());
    published.stored_within(copies, commit::STORE_TIMEOUT).await.map_err(|error| fail(error.to_string()))?;
    tracing::warn!(
        "imported {retained} retained messages, and {sessions} sessions with {queued} queued messages, from {path:?}, \
         which is no longer needed; {existing} topics and sessions existed already, and are unchanged"
    );
    Ok(())
}

async fn has_value(channel: &Channel) -> Result<bool, StartError> {
    let mut values =
        channel.subscribe().history_with_echo(History::Latest).await.map_err(|_| StartError::Left)?;
    while let Some(item) = values.next_in_history().await {
        if item.message().is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[derive(Default)]
struct Tally {
    retained: usize,
    sessions: usize,
    queued: usize,
    existing: usize,
}

struct Importer<'a> {
    shared: &'a Shared,
    unstored: usize,
    /// The engine's count of failed batches when the import began.
    failures: u64,
}

impl Importer<'_> {
    async fn import(&mut self, database: Database) -> Result<Tally, String> {
        let mesh = self.shared.mesh();
        let is_unkept = |channel: &str| {
            let is_kept = |name| mesh.has_archive_for(&Channels::One(name));
            mesh.store_status().is_some() && !ChannelName::new(channel).is_ok_and(is_kept)
        };
        let mut topics = database.retained.iter().map(|(message, _)| &*message.topic_name);
        if let Some(topic) = topics.find(|topic| is_unkept(&topic::channel_of(topic))) {
            return Err(format!("no --keep rule covers the retained message on {topic:?}: add --keep '#'"));
        }
        if is_unkept(OVERFLOW_CHANNEL) && database.sessions.values().any(|session| !session.queue.is_empty())
        {
            return Err(format!("its queues would not be stored: add --keep '{OVERFLOW_CHANNEL}'"));
        }
        let (mut tally, epoch) = (Tally::default(), mesh.epoch());
        for (message, source) in database.retained {
            if self.shared.with(|engine| engine.import().has_retained(&message.topic_name)) {
                tally.existing += 1;
            } else {
                self.publish(message, Audience::Subscribers(source)).await?;
                tally.retained += 1;
            }
        }
        let beginning = self.shared.with(|engine| engine.import().begin_sessions(mesh.epoch() != epoch));
        let (mut records, mut unreleased) = (Vec::new(), Vec::new());
        for (client_id, mut session) in database.sessions {
            if self.shared.with(|engine| engine.import().has_session(&client_id)) {
                tally.existing += 1;
                continue;
            }
            let (messages, pids): (Vec<_>, Vec<_>) =
                std::mem::take(&mut session.unreleased).into_iter().unzip();
            let received_pids = pids.into_iter().map(u32::from).collect();
            let record = self.publish_queue(&client_id, session, &mut tally).await?;
            records.push((client_id, SessionRecord { received_pids, ..record }));
            unreleased.extend(messages);
        }
        for message in unreleased {
            self.publish(message, Audience::Subscribers(None)).await?;
        }
        self.flush().await?;
        tally.sessions = records.len();
        for (client_id, record) in records {
            let dropped =
                self.shared.with(|engine| engine.import().add_session(&client_id, record, &beginning));
            if dropped > 0 {
                tracing::warn!(client = ?client_id, "{dropped} subscriptions exceed a limit, and are not imported");
            }
        }
        self.flush().await?;
        Ok(tally)
    }

    /// Publishes the messages that wait for a client, and returns the record of its session.
    async fn publish_queue(
        &mut self,
        client_id: &str,
        SavedSession { expiry_s, subscriptions, queue, releasing, .. }: SavedSession,
        tally: &mut Tally,
    ) -> Result<SessionRecord, String> {
        let mut record =
            SessionRecord { expiry_s, subscriptions, received_count: rand::random(), ..Default::default() };
        let release = |pid: u16| FlightRecord { pid: pid.into(), stream: 0, sequence: 0, is_received: true };
        record.progress.flights.extend(releasing.into_iter().map(release));
        let mut dropped = 0;
        for (message, pid) in queue {
            if message.qos_pid.qos() == QoS::Level0 || message.topic_name.is_sys() {
                dropped += 1;
                continue;
            }
            let Position { series: stream, number: sequence } =
                self.publish(message, Audience::Client(client_id)).await?;
            let flight = |pid: u16| FlightRecord { pid: pid.into(), stream, sequence, is_received: false };
            record.progress.flights.extend(pid.map(flight));
            tally.queued += 1;
        }
        if dropped > 0 {
            tracing::warn!(client = ?client_id, "{dropped} queued messages with QoS 0 or of $SYS are not imported");
        }
        Ok(record)
    }

    async fn publish(&mut self, message: Publish, audience: Audience<'_>) -> Result<Position, String> {
        self.unstored += MESSAGE_BYTES + message.payload.len();
        if self.unstored > UNSTORED_MAX {
            self.flush().await?;
        }
        // Backpressure ends when the mesh has taken the earlier messages, or the node has left it.
        loop {
            match self.shared.with(|engine| engine.import().publish(message.clone(), &audience)) {
                Ok(position) => return Ok(position),
                Err(Rejection::Busy | Rejection::Crowded) => sleep(RETRY_DELAY).await,
                Err(
                    Rejection::Refused(_, problem) | Rejection::Full(problem) | Rejection::Oversized(problem),
                ) => {
                    return Err(format!(
                        "the message on {:?} cannot be imported: {problem}",
                        &*message.topic_name
                    ));
                }
            }
        }
    }

    async fn flush(&mut self) -> Result<(), String> {
        commit::flush(self.shared).await;
        self.unstored = 0;
        if self.shared.with(|engine| engine.batches().failures()) > self.failures {
            return Err("its messages were not stored in time: check the disk, and start again to continue"
                .to_owned());
        }
        Ok(())
    }
}
