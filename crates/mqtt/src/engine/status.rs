//! What a listener reports about itself: its record in the mesh, and the topics of `$SYS`.

use super::context::Context;
use crate::record::{Key, ListenerRecord, Run};
use crate::stats::BrokerStats;

/// Interval at which the record is written in any case, so that listeners of meshes that merge notice each other.
const REFRESH_INTERVAL_MS: u64 = 120_000;

#[derive(Debug)]
pub(super) struct Status {
    run: Run,
    record: ListenerRecord,
    next_refresh_ms: u64,
}

impl Status {
    pub(super) const fn new(run: Run, record: ListenerRecord) -> Self {
        Self { run, record, next_refresh_ms: 0 }
    }

    pub(super) const fn record(&self) -> &ListenerRecord {
        &self.record
    }

    pub(super) const fn stop(&mut self) {
        self.record.is_stopped = true;
    }

    /// Updates the record's counters, and has it written if they have changed or its refresh is due.
    pub(super) fn update(&mut self, cx: &mut Context, stats: &BrokerStats) {
        let BrokerStats { clients, sessions, received, sent, lost, .. } = *stats;
        let record = ListenerRecord { clients, sessions, received, sent, lost, ..self.record.clone() };
        if std::mem::replace(&mut self.record, record) != self.record || cx.now.ms >= self.next_refresh_ms {
            self.announce(cx);
        }
    }

    /// Has the record written.
    pub(super) fn announce(&mut self, cx: &mut Context) {
        self.next_refresh_ms = cx.now.ms + REFRESH_INTERVAL_MS;
        cx.save(Key::Listener(self.run));
    }
}

/// Returns the topics of `$SYS` with their payloads. They have Mosquitto's names.
pub(super) fn topics(stats: &BrokerStats, uptime_ms: u64) -> [(&'static str, String); 9] {
    [
        ("$SYS/broker/version", format!("peerchannel version {}", env!("CARGO_PKG_VERSION"))),
        ("$SYS/broker/uptime", format!("{} seconds", uptime_ms / 1000)),
        ("$SYS/broker/clients/connected", stats.clients.to_string()),
        ("$SYS/broker/clients/total", stats.sessions.to_string()),
        ("$SYS/broker/subscriptions/count", stats.subscriptions.to_string()),
        ("$SYS/broker/retained messages/count", stats.retained.to_string()),
        ("$SYS/broker/publish/messages/received", stats.received.to_string()),
        ("$SYS/broker/publish/messages/sent", stats.sent.to_string()),
        ("$SYS/broker/publish/messages/dropped", stats.lost.to_string()),
    ]
}
