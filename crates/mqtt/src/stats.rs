//! A listener's counters, and their export through the `metrics` crate.

use peerchannel::Mesh;

/// Defines [`BrokerStats`] together with the names and descriptions of its metrics.
macro_rules! stats {
    (gauges { $($gauge:ident: $gauge_about:literal,)* } counters { $($counter:ident: $counter_about:literal,)* }) => {
        /// The state of a listener, and its counters since it started.
        ///
        /// Each field is also a metric, named `peerchannel_mqtt_FIELD`. Counters end in `_total`.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct BrokerStats {
            $(#[doc = concat!($gauge_about, ".")] pub $gauge: u64,)*
            $(#[doc = concat!($counter_about, ".")] pub $counter: u64,)*
        }

        impl BrokerStats {
            /// Returns the name and the value of each field.
            pub fn fields(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
                [$((stringify!($gauge), self.$gauge),)* $((stringify!($counter), self.$counter),)*].into_iter()
            }
        }

        /// Returns a function that updates the metrics of a listener.
        pub(crate) fn exporter(mesh: &Mesh) -> impl Fn(&BrokerStats) + Send + use<> {
            let labels = [("mesh", mesh.mesh_name().to_string()), ("node", mesh.node_id().short())];
            $(let $gauge = {
                const NAME: &str = concat!("peerchannel_mqtt_", stringify!($gauge));
                metrics::describe_gauge!(NAME, $gauge_about);
                metrics::gauge!(NAME, &labels)
            };)*
            $(let $counter = {
                const NAME: &str = concat!("peerchannel_mqtt_", stringify!($counter), "_total");
                metrics::describe_counter!(NAME, $counter_about);
                metrics::counter!(NAME, &labels)
            };)*
            move |stats| {
                $($gauge.set(stats.$gauge as f64);)*
                $($counter.absolute(stats.$counter);)*
            }
        }
    };
}

stats! {
    gauges {
        clients: "Connected clients",
        sessions: "Sessions that this listener holds, connected or not",
        subscriptions: "Subscriptions of those sessions",
        retained: "Retained messages",
        queued_bytes: "Memory of the messages that wait for clients",
        held_bytes: "Bytes that the store keeps beyond its limits, because sessions wait for them",
        bridges: "Bridges that this listener has connected to other brokers",
    }
    counters {
        connects: "Accepted CONNECT packets",
        refused: "Connections that were refused, or sent no valid CONNECT in time",
        disconnected: "Clients that the listener disconnected for an error, a timeout or a limit",
        received: "Messages that clients have published",
        sent: "Messages that were sent to clients",
        rejected: "Publishes and subscriptions that were denied or exceeded a limit",
        lost: "Messages that a subscriber should have got but did not; a loss of unknown size counts as 1",
        unconfirmed: "Clients that were disconnected because their messages or sessions could not be stored",
        adopted: "Sessions that were taken over from another listener or an earlier run",
        replays: "Replays of history for sessions",
    }
}
