//! Tests of how much traffic an idle connection causes, and of how soon a dead peer is detected. They run on
//! a simulated network.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_security::Identity;
use peerchannel_simnet::{Conditions, Network, Traffic};
use peerchannel_transport::{Connection, ConnectionLost, Endpoint, EndpointConfig};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::support::framed;

const DIALER: &str = "10.0.0.1:4000";
const ACCEPTOR: &str = "10.1.0.1:4000";

/// Two connected nodes, `rtt` apart.
struct Idle {
    network: Network,
    dialer: SocketAddr,
    acceptor: SocketAddr,
    at_dialer: Connection,
    at_acceptor: Connection,
    endpoints: [Endpoint; 2],
}

impl Idle {
    async fn new(rtt: Duration, conditions: Conditions) -> Self {
        Self::with(rtt, conditions, [false; 2]).await
    }

    /// `low_power` is the setting of the dialer and of the acceptor.
    async fn with(rtt: Duration, conditions: Conditions, low_power: [bool; 2]) -> Self {
        let network = Network::new(1, conditions, move |_, _| rtt / 2);
        let (dialer, acceptor) = (DIALER.parse().unwrap(), ACCEPTOR.parse().unwrap());
        let identities = [1, 2].map(|seed| Identity::from_seed(&[seed; 32]));
        let endpoint = |index: usize, address| {
            let mut config = EndpointConfig::default();
            config.low_power = low_power[index];
            Endpoint::with_socket(&identities[index], config, Arc::new(network.socket(address))).unwrap()
        };
        let endpoints = [endpoint(0, dialer), endpoint(1, acceptor)];
        let dial = endpoints[0].connect(acceptor, Some(identities[1].node_id()));
        let (at_dialer, at_acceptor) = tokio::join!(dial, endpoints[1].accept());
        let (at_dialer, at_acceptor) = (at_dialer.unwrap(), at_acceptor.unwrap());
        // Allow MTU discovery to finish.
        sleep(Duration::from_secs(30)).await;
        Self { network, dialer, acceptor, at_dialer, at_acceptor, endpoints }
    }

    /// Returns the traffic that the dialer and the acceptor send in five minutes.
    async fn five_minutes(&self) -> [Traffic; 2] {
        let sent = || [self.dialer, self.acceptor].map(|address| self.network.sent(address));
        let [a, b] = sent();
        sleep(Duration::from_secs(300)).await;
        let [c, d] = sent();
        [c - a, d - b]
    }
}

#[tokio::test(start_paused = true)]
async fn peers_without_traffic_send_one_packet_per_keep_alive_interval() {
    for rtt in [2, 40, 100, 200] {
        let idle = Idle::new(Duration::from_millis(rtt), Conditions::default()).await;
        for sent in idle.five_minutes().await {
            // 300 s / 2.7 s; 41 B/s if both sides sent keep-alives.
            assert!(sent.datagrams <= 112, "rtt {rtt} ms: {sent:?}");
            assert!(sent.bytes / 300 <= 24, "rtt {rtt} ms: {sent:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn connection_setup_with_mtu_discovery_costs_about_10_kb() {
    let ethernet = Idle::new(Duration::from_millis(80), Conditions::default()).await;
    let sent = [ethernet.dialer, ethernet.acceptor].map(|address| ethernet.network.sent(address));
    let bytes = sent.each_ref().map(|sent| sent.bytes);
    // Half a minute of keep-alives included.
    assert!(bytes[0] < 6500 && bytes[1] < 5200, "{sent:?}");
    assert_eq!(ethernet.at_dialer.stats().path_mtu, 1452);
    assert_eq!(ethernet.at_acceptor.stats().path_mtu, 1452);

    let tunnel = Conditions { datagram_max: 1392, ..Conditions::default() };
    let tunnel = Idle::new(Duration::from_millis(80), tunnel).await;
    assert_eq!(tunnel.at_dialer.stats().path_mtu, 1325, "WireGuard's 1420 less headers");
    let least = Conditions { datagram_max: 1200, ..Conditions::default() };
    let least = Idle::new(Duration::from_millis(80), least).await;
    assert_eq!(least.at_dialer.stats().path_mtu, 1200, "the least that QUIC needs");
}

#[tokio::test(start_paused = true)]
async fn dead_peer_is_detected_within_9500_ms() {
    for rtt in [2, 100, 350] {
        for dies in [DIALER, ACCEPTOR] {
            for after in 0..8 {
                let idle = Idle::new(Duration::from_millis(rtt), Conditions::default()).await;
                sleep(Duration::from_millis(after * 400)).await;
                let begin = Instant::now();
                idle.network.silence(dies.parse().unwrap());
                let other = if dies == DIALER { &idle.at_acceptor } else { &idle.at_dialer };
                timeout(Duration::from_secs(60), other.closed()).await.unwrap();
                let after = begin.elapsed();
                assert!(after <= Duration::from_millis(9500), "rtt {rtt} ms, {dies} dies: {after:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn connection_survives_five_seconds_of_silence() {
    for rtt in [2, 200] {
        for pauses in [DIALER, ACCEPTOR] {
            for after in 0..8 {
                let idle = Idle::new(Duration::from_millis(rtt), Conditions::default()).await;
                sleep(Duration::from_millis(after * 400)).await;
                idle.network.hold(pauses.parse().unwrap());
                sleep(Duration::from_secs(5)).await;
                idle.network.restore(pauses.parse().unwrap());
                sleep(Duration::from_secs(20)).await;
                assert!(
                    !idle.at_acceptor.is_closed() && !idle.at_dialer.is_closed(),
                    "rtt {rtt} ms, {pauses}"
                );
            }
        }
    }
}

/// Which of the dialer and the acceptor ask for low power.
const LOW_POWER_ENDS: [[bool; 2]; 3] = [[true, false], [false, true], [true, true]];

#[tokio::test(start_paused = true)]
async fn either_end_can_ask_for_low_power() {
    for ends in LOW_POWER_ENDS {
        let idle = Idle::with(Duration::from_millis(80), Conditions::default(), ends).await;
        assert!(idle.at_dialer.is_low_power() && idle.at_acceptor.is_low_power(), "{ends:?}");
        for sent in idle.five_minutes().await {
            // 300 s / 27 s. Fewer would let a NAT mapping expire.
            assert!((11..=12).contains(&sent.datagrams), "{ends:?}: {sent:?}");
        }
        assert!(!idle.at_dialer.is_closed() && !idle.at_acceptor.is_closed(), "{ends:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn low_power_connection_is_agreed_and_kept_despite_loss() {
    for ends in LOW_POWER_ENDS {
        let lossy = Conditions { loss: 0.15, ..Conditions::default() };
        let idle = Idle::with(Duration::from_millis(40), lossy, ends).await;
        sleep(Duration::from_secs(3600)).await;
        for connection in [&idle.at_dialer, &idle.at_acceptor] {
            assert!(connection.is_low_power() && !connection.is_closed(), "{ends:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn idle_low_power_connection_survives_five_seconds_and_times_out_within_33500_ms() {
    for ends in LOW_POWER_ENDS {
        for after in 0..14 {
            let idle = Idle::with(Duration::from_millis(350), Conditions::default(), ends).await;
            sleep(Duration::from_secs(after * 2)).await;
            idle.network.hold(idle.dialer);
            sleep(Duration::from_secs(5)).await;
            idle.network.restore(idle.dialer);
            sleep(Duration::from_secs(49)).await;
            assert!(!idle.at_dialer.is_closed() && !idle.at_acceptor.is_closed(), "{ends:?} {after}");

            idle.network.silence(idle.dialer);
            let both = async { tokio::join!(idle.at_dialer.closed(), idle.at_acceptor.closed()) };
            let lost = timeout(Duration::from_millis(33_500), both).await;
            assert_eq!(
                lost,
                Ok((ConnectionLost::IdleTimeout, ConnectionLost::IdleTimeout)),
                "{ends:?} {after}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn unanswered_data_times_out_a_low_power_connection_after_6300_ms() {
    let idle = Idle::with(Duration::from_millis(40), Conditions::default(), [false, true]).await;
    idle.network.silence(idle.acceptor);
    let mut control = idle.at_dialer.open_control().await.unwrap();
    control.send(framed(b"hello")).await.unwrap();
    let sent = Instant::now();
    assert_eq!(idle.at_dialer.closed().await, ConnectionLost::IdleTimeout);
    assert!((6300..6310).contains(&sent.elapsed().as_millis()), "{:?}", sent.elapsed());
}

#[tokio::test(start_paused = true)]
async fn keep_alives_of_all_connections_leave_at_the_same_tick() {
    let idle = Idle::new(Duration::from_millis(40), Conditions::default()).await;
    let [dialer, acceptor] = &idle.endpoints;
    let mut connections = Vec::new();
    for _ in 0..3 {
        sleep(Duration::from_millis(700)).await;
        let (dialed, accepted) = tokio::join!(dialer.connect(idle.acceptor, None), acceptor.accept());
        connections.push((dialed.unwrap(), accepted.unwrap()));
    }
    sleep(Duration::from_secs(60)).await;
    let tick = dialer.ticks().after(Instant::now());
    sleep_until(tick + Duration::from_millis(5)).await;
    let before = idle.network.sent(idle.dialer).datagrams;
    sleep_until(tick + Duration::from_millis(2995)).await;
    assert_eq!(idle.network.sent(idle.dialer).datagrams, before);
    sleep_until(tick + Duration::from_millis(3005)).await;
    assert_eq!(idle.network.sent(idle.dialer).datagrams, before + 4);
}
