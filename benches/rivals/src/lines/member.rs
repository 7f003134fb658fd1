//! A member's process, which publishes or reads.
//!
//! It prints a line when it has subscribed, and then reads the time at which the run starts. A reader prints its
//! [`Reading`] at the end.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::client::{Client, Counts, Topic};
use super::row::Row;
use crate::contender::Result;
use crate::systems::System;

pub(super) const WARM_UP: Duration = Duration::from_secs(6);
pub(super) const MEASURED: Duration = Duration::from_secs(14);

/// Time for which readers wait for the last chat messages.
const DRAIN: Duration = Duration::from_secs(5);

const CHAT_INTERVAL: Duration = Duration::from_millis(50);
const CHAT_BYTES: usize = 64;

/// The number of chat messages in the measured period.
pub(super) const CHAT_MESSAGES: usize = (MEASURED.as_millis() / CHAT_INTERVAL.as_millis()) as usize;

/// What a reader has received in the measured period.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Reading {
    pub(super) busy_bytes: usize,
    /// The delay of each chat message, from the time at which it was due.
    pub(super) chat_delays: Vec<Duration>,
    pub(super) counts: Option<Counts>,
}

/// Records the messages that a reader gets in the measured period.
#[derive(Default)]
struct Recorder {
    measured: OnceLock<Range<Duration>>,
    reading: Mutex<Reading>,
}

impl Recorder {
    fn record(&self, topic: Topic, body: &[u8]) {
        let now = clock();
        let Some(measured) = self.measured.get() else { return };
        let mut reading = self.reading.lock().unwrap_or_else(PoisonError::into_inner);
        if let (Topic::Chat, Some(due)) = (topic, body.first_chunk()) {
            let due = Duration::from_micros(u64::from_le_bytes(*due));
            if measured.contains(&due) {
                reading.chat_delays.push(now - due);
            }
        } else if measured.contains(&now) {
            reading.busy_bytes += body.len();
        }
    }
}

/// Returns the time on a clock that all processes share.
pub(super) fn clock() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}

pub(super) fn main(system: System, row: Row, number: u8) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let recorder = Arc::new(Recorder::default());
    let is_reader = number >= row.publishers;
    let deliver = {
        let recorder = recorder.clone();
        move |topic: Topic, body: &[u8]| recorder.record(topic, body)
    };
    let client =
        Arc::new(runtime.block_on(Client::connect(system, &row, number, is_reader.then_some(deliver)))?);
    println!("ready");
    let mut lines = io::stdin().lines();
    let start = Duration::from_micros(lines.next().ok_or("no start time")??.parse()?);
    if is_reader {
        let reading = runtime.block_on(read(&client, &recorder, start))?;
        println!("{}", serde_json::to_string(&reading)?);
    } else {
        // Each has a thread, because some systems block it under backpressure.
        std::thread::scope(|scope| {
            if number == 0 {
                scope.spawn(|| exit_on_error(runtime.block_on(publish_chat(&client, start))));
            }
            exit_on_error(runtime.block_on(publish_busy(&client, &row, start)));
        });
    }
    // The others may still need this member.
    lines.next();
    Ok(())
}

fn exit_on_error(published: Result<()>) {
    if let Err(error) = published {
        eprintln!("rivals: cannot publish: {error}");
        std::process::exit(1);
    }
}

async fn publish_chat(client: &Client, start: Duration) -> Result<()> {
    let mut due = start;
    while due < start + WARM_UP + MEASURED {
        sleep_until(due).await;
        let mut body = u64::try_from(due.as_micros())?.to_le_bytes().to_vec();
        body.resize(CHAT_BYTES, 0);
        client.publish(Topic::Chat, body.into()).await?;
        due += CHAT_INTERVAL;
    }
    Ok(())
}

async fn publish_busy(client: &Client, row: &Row, start: Duration) -> Result<()> {
    if row.offer == Some(0) {
        return Ok(());
    }
    let body = Bytes::from(vec![7; usize::try_from(row.bytes)?]);
    let interval = row.offer.map_or(Duration::ZERO, |mbit| Duration::from_micros(8) * row.bytes / mbit);
    let mut due = start;
    while clock() < start + WARM_UP + MEASURED {
        sleep_until(due).await;
        client.publish(Topic::Busy, body.clone()).await?;
        due += interval;
    }
    Ok(())
}

async fn read(client: &Client, recorder: &Recorder, start: Duration) -> Result<Reading> {
    let measured = recorder.measured.get_or_init(|| start + WARM_UP..start + WARM_UP + MEASURED);
    sleep_until(measured.start).await;
    let before = client.counts().await?;
    sleep_until(measured.end).await;
    let after = client.counts().await?;
    sleep(DRAIN).await;

    let counts = after.zip(before).map(|(after, before)| after.since(before));
    let reading = std::mem::take(&mut *recorder.reading.lock().unwrap_or_else(PoisonError::into_inner));
    Ok(Reading { counts, ..reading })
}

async fn sleep_until(time: Duration) {
    if let Some(remaining) = time.checked_sub(clock()) {
        sleep(remaining).await;
    }
}
