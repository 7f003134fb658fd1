//! The topics of `$SYS/broker`, with the names and formats that Mosquitto's exporters read (mosquitto(8)).

use crate::codec::Frame;
use crate::stats::BrokerStats;

/// The windows of the load averages, in minutes.
const WINDOWS: [u8; 3] = [1, 5, 15];

/// The counters that only `$SYS` reports.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub(super) sockets: u64,
    pub(super) clients_max: u64,
    pub(super) sessions_expired: u64,
    pub(super) received: Volume,
    pub(super) sent: Volume,
}

/// The traffic in one direction.
#[derive(Debug, Default)]
pub(super) struct Volume {
    packets: u64,
    bytes: u64,
    payload_bytes: u64,
}

impl Volume {
    /// Counts the whole packets in `bytes`.
    pub(super) fn count_packets(&mut self, mut bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        while let Ok(Some(frame)) = Frame::parse(bytes) {
            self.packets += 1;
            bytes = bytes.get(frame.len..).unwrap_or_default();
        }
    }

    pub(super) const fn count_payload(&mut self, payload: &[u8]) {
        self.payload_bytes += payload.len() as u64;
    }
}

/// The state of a listener at one time.
#[derive(Debug)]
pub(super) struct Sample<'a> {
    pub(super) stats: BrokerStats,
    pub(super) traffic: &'a Traffic,
    pub(super) shared_subscriptions: u64,
    pub(super) retained_bytes: u64,
    pub(super) uptime_ms: u64,
}

/// The moving averages of a counter's increase per minute.
#[derive(Debug, Clone, Copy, Default)]
struct Load {
    total: u64,
    averages: [f64; WINDOWS.len()],
}

impl Load {
    fn update(&mut self, total: u64, minutes: f64) {
        let rate = total.saturating_sub(self.total) as f64 / minutes;
        self.total = total;
        for (average, window) in self.averages.iter_mut().zip(WINDOWS) {
            *average = rate + (-minutes / f64::from(window)).exp() * (*average - rate);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Sys {
    loads: [Load; 9],
    sampled_ms: u64,
}

impl Sys {
    /// Returns each topic below `$SYS/broker/` with its payload.
    pub(super) fn topics(&mut self, sample: &Sample<'_>) -> Vec<(String, String)> {
        let mut topics = vec![
            ("version".to_owned(), format!("peerchannel version {}", env!("CARGO_PKG_VERSION"))),
            ("uptime".to_owned(), format!("{} seconds", sample.uptime_ms / 1000)),
        ];
        topics.extend(numbers(sample).map(|(topic, number)| (topic.to_owned(), number.to_string())));
        let elapsed_ms = sample.uptime_ms.saturating_sub(self.sampled_ms);
        self.sampled_ms = sample.uptime_ms;
        for (load, (name, total)) in self.loads.iter_mut().zip(totals(sample)) {
            if elapsed_ms > 0 {
                load.update(total, elapsed_ms as f64 / 60_000.0);
            }
            for (average, window) in load.averages.iter().zip(WINDOWS) {
                topics.push((format!("load/{name}/{window}min"), format!("{average:.2}")));
            }
        }
        topics
    }
}

fn numbers(sample: &Sample<'_>) -> impl Iterator<Item = (&'static str, u64)> {
    let Sample { stats, traffic, .. } = sample;
    let disconnected = stats.sessions.saturating_sub(stats.clients);
    [
        ("clients/connected", stats.clients),
        ("clients/active", stats.clients),
        ("clients/disconnected", disconnected),
        ("clients/inactive", disconnected),
        ("clients/total", stats.sessions),
        ("clients/maximum", traffic.clients_max),
        ("clients/expired", traffic.sessions_expired),
        ("subscriptions/count", stats.subscriptions),
        ("shared_subscriptions/count", sample.shared_subscriptions),
        ("retained messages/count", stats.retained),
        ("messages/stored", stats.retained),
        ("store/messages/count", stats.retained),
        ("store/messages/bytes", sample.retained_bytes),
        ("messages/received", traffic.received.packets),
        ("messages/sent", traffic.sent.packets),
        ("bytes/received", traffic.received.bytes),
        ("bytes/sent", traffic.sent.bytes),
        ("publish/messages/received", stats.received),
        ("publish/messages/sent", stats.sent),
        ("publish/messages/dropped", stats.lost),
        ("publish/bytes/received", traffic.received.payload_bytes),
        ("publish/bytes/sent", traffic.sent.payload_bytes),
    ]
    .into_iter()
}

/// Returns the counters that have load averages.
const fn totals(Sample { stats, traffic, .. }: &Sample<'_>) -> [(&'static str, u64); 9] {
    [
        ("messages/received", traffic.received.packets),
        ("messages/sent", traffic.sent.packets),
        ("bytes/received", traffic.received.bytes),
        ("bytes/sent", traffic.sent.bytes),
        ("publish/received", stats.received),
        ("publish/sent", stats.sent),
        ("publish/dropped", stats.lost),
        ("sockets", traffic.sockets),
        ("connections", stats.connects),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_approaches_the_rate_per_minute() {
        let mut load = Load::default();
        for step in 1..=30 {
            load.update(10 * step, 1.0 / 6.0);
        }
        assert_eq!(load.averages.map(|average| average.round() as u32), [60, 38, 17]);
    }
}
