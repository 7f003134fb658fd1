//! Tests of idle connections with a peer that uses QUIC's own keep-alives and idle timeout, as releases up to
//! 0.2.0 do. They run on a simulated network.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use peerchannel_security::{Identity, Tls};
use peerchannel_simnet::{Conditions, Network, Socket};
use peerchannel_transport::{ALPN, Connection, DatagramSocket, Endpoint, EndpointConfig};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Side, TokioRuntime, TransportConfig, UdpPoller};
use tokio::time::{sleep, timeout};

/// A connection between an endpoint of this release and a released peer, 40 ms apart.
struct Mixed {
    network: Network,
    addresses: [SocketAddr; 2],
    ours: Connection,
    theirs: quinn::Connection,
    _endpoints: (Endpoint, quinn::Endpoint),
}

impl Mixed {
    /// Connects the two. `side` is that of the released peer.
    async fn new(side: Side, low_power: bool) -> Self {
        let network = Network::new(1, Conditions::default(), |_, _| Duration::from_millis(20));
        let addresses = [1, 2].map(|host| SocketAddr::from(([10, 0, 0, host], 4000)));
        let mut config = EndpointConfig::default();
        config.low_power = low_power;
        let socket = Arc::new(network.socket(addresses[0]));
        let endpoint = Endpoint::with_socket(&Identity::from_seed(&[1; 32]), config, socket).unwrap();

        let mut transport = TransportConfig::default();
        transport
            .keep_alive_interval(Some(Duration::from_millis(if side.is_client() { 2700 } else { 3000 })))
            .max_idle_timeout(Some(Duration::from_millis(6300).try_into().unwrap()));
        let (tls, transport) = (Tls::new(&Identity::from_seed(&[2; 32]), ALPN).unwrap(), Arc::new(transport));
        let crypto = QuicServerConfig::try_from(tls.server().unwrap()).unwrap();
        let mut server = quinn::ServerConfig::with_crypto(Arc::new(crypto));
        server.transport_config(transport.clone());
        let released = quinn::Endpoint::new_with_abstract_socket(
            quinn::EndpointConfig::default(),
            Some(server),
            Arc::new(QuinnSocket(network.socket(addresses[1]))),
            Arc::new(TokioRuntime),
        )
        .unwrap();

        let (ours, theirs) = if side.is_client() {
            let crypto = QuicClientConfig::try_from(tls.client(None).unwrap().0).unwrap();
            let mut client = quinn::ClientConfig::new(Arc::new(crypto));
            client.transport_config(transport);
            let dial = released.connect_with(client, addresses[0], "released.invalid").unwrap();
            tokio::join!(async { endpoint.accept().await.unwrap() }, dial)
        } else {
            let accept = async { released.accept().await.unwrap().await };
            tokio::join!(async { endpoint.connect(addresses[1], None).await.unwrap() }, accept)
        };
        sleep(Duration::from_secs(30)).await;
        Self { network, addresses, ours, theirs: theirs.unwrap(), _endpoints: (endpoint, released) }
    }

    fn is_open(&self) -> bool {
        !self.ours.is_closed() && self.theirs.close_reason().is_none()
    }
}

const CASES: [(Side, bool); 4] =
    [(Side::Client, false), (Side::Client, true), (Side::Server, false), (Side::Server, true)];

#[tokio::test(start_paused = true)]
async fn connection_stays_up_at_the_rate_of_the_released_peer() {
    for (side, low_power) in CASES {
        let mixed = Mixed::new(side, low_power).await;
        let before = mixed.addresses.map(|address| mixed.network.sent(address));
        sleep(Duration::from_secs(300)).await;
        assert!(mixed.is_open() && !mixed.ours.is_low_power(), "{side:?} {low_power}");
        for (address, before) in mixed.addresses.into_iter().zip(before) {
            let sent = mixed.network.sent(address) - before;
            assert!((99..=112).contains(&sent.datagrams), "{side:?} {low_power}: {sent:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn released_peer_may_be_silent_for_five_seconds_and_is_found_dead_within_9500_ms() {
    for (side, low_power) in CASES {
        for after in 0..8 {
            let mixed = Mixed::new(side, low_power).await;
            sleep(Duration::from_millis(after * 400)).await;
            mixed.network.hold(mixed.addresses[1]);
            sleep(Duration::from_secs(5)).await;
            mixed.network.restore(mixed.addresses[1]);
            sleep(Duration::from_millis(20_000 + after * 400)).await;
            assert!(mixed.is_open(), "{side:?} {low_power} {after}");

            // The released peer may have measured the pause as a round trip, which extends its own idle timeout.
            mixed.network.silence(mixed.addresses[1]);
            let closed = timeout(Duration::from_millis(9500), mixed.ours.closed()).await;
            assert!(closed.is_ok(), "{side:?} {low_power} {after}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn both_ends_of_a_broken_path_close_within_9500_ms() {
    for (side, low_power) in CASES {
        for after in 0..8 {
            let mixed = Mixed::new(side, low_power).await;
            sleep(Duration::from_millis(after * 400)).await;
            mixed.network.silence(mixed.addresses[1]);
            let both = async { tokio::join!(mixed.ours.closed(), mixed.theirs.closed()) };
            assert!(timeout(Duration::from_millis(9500), both).await.is_ok(), "{side:?} {low_power} {after}");
        }
    }
}

#[derive(Debug)]
struct QuinnSocket(Socket);

impl AsyncUdpSocket for QuinnSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.0.send(transmit.destination, transmit.contents);
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let (len, addr) = ready!(self.0.poll_recv(cx, &mut buffers[0]))?;
        meta[0] = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_address()
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
