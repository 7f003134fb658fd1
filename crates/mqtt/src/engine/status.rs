//! What a listener reports about itself: its record in the mesh, and the topics of `$SYS`.

use super::context::Context;
use super::publisher::{Publisher, Uplink};
use super::sessions::Sessions;
use super::sys::{Sample, Sys};
use crate::record::{BridgeRecord, Key, ListenerRecord, Run};
use crate::stats::BrokerStats;

/// Interval between updates of the record, if it has changed.
const INTERVAL_MS: u64 = 10_000;

/// Interval at which the record is written in any case, so that listeners of meshes that merge notice each other.
const REFRESH_INTERVAL_MS: u64 = 120_000;

#[derive(Debug)]
pub(crate) struct Status {
    run: Run,
    record: ListenerRecord,
    sys: Sys,
    /// 0 if there are no topics of `$SYS`.
    sys_interval_ms: u64,
    next_sys_ms: u64,
    next_update_ms: u64,
    next_refresh_ms: u64,
}

impl Status {
    pub(super) fn new(run: Run, record: ListenerRecord, sys_interval_ms: u64) -> Self {
        Self {
            run,
            record,
            sys: Sys::default(),
            sys_interval_ms,
            next_sys_ms: 0,
            next_update_ms: 0,
            next_refresh_ms: 0,
        }
    }

    pub(super) const fn record(&self) -> &ListenerRecord {
        &self.record
    }

    pub(super) const fn stop(&mut self) {
        self.record.is_stopped = true;
    }

    pub(crate) const fn set_epoch(&mut self, epoch: u64) {
        self.record.epoch = epoch;
    }

    pub(super) fn bridge(&mut self, name: &str) -> Option<&mut BridgeRecord> {
        self.record.bridges.iter_mut().find(|bridge| bridge.name == name)
    }

    pub(super) const fn is_due(&self, now_ms: u64) -> bool {
        now_ms >= self.next_update_ms
    }

    pub(super) const fn is_sys_due(&self, now_ms: u64) -> bool {
        self.sys_interval_ms > 0 && now_ms >= self.next_sys_ms
    }

    /// Updates the topics of `$SYS`.
    pub(super) fn publish_sys(
        &mut self,
        cx: &mut Context,
        stats: BrokerStats,
        sessions: &mut Sessions,
        publisher: &mut Publisher<impl Uplink>,
    ) {
        self.next_sys_ms = cx.now.ms + self.sys_interval_ms;
        let sample = Sample {
            stats,
            traffic: &cx.traffic,
            shared_subscriptions: sessions.hub().shares().filters().count() as u64,
            retained_bytes: publisher.retained().payload_bytes() as u64,
            uptime_ms: cx.now.ms,
        };
        for (topic, text) in self.sys.topics(&sample) {
            publisher.publish_status(cx, sessions, &format!("$SYS/broker/{topic}"), text);
        }
    }

    /// Updates the record's counters, and has it written if they have changed or its refresh is due.
    pub(super) fn update(&mut self, cx: &mut Context, stats: &BrokerStats) {
        self.next_update_ms = cx.now.ms + INTERVAL_MS;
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
