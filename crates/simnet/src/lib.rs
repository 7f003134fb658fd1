//! A simulated UDP network in virtual time, which runs the whole stack thousands of times faster than real
//! time.
//!
//! A [`Network`] hands out [`Socket`]s that replace the OS's. Each pair of sockets has a delay. Datagrams are
//! jittered, lost, queued behind a slow line and dropped when too large, and every byte is counted. All
//! randomness comes from one seed. The clock is tokio's: on a current-thread runtime with time paused, a
//! simulated minute takes only as long as its computation.
//!
//! Like tokio's timers, the network ticks once a millisecond. A datagram arrives on the tick nearest to its
//! due time, so the rounding error is unbiased and averages a quarter of a millisecond.
//!
//! The crate knows nothing of QUIC or of meshes. The test supplies the delay between any two addresses.
//!
//! ```
//! use std::sync::Arc;
//! use std::time::Duration;
//!
//! use peerchannel_security::Identity;
//! use peerchannel_simnet::{Conditions, Network};
//! use peerchannel_transport::{Endpoint, EndpointConfig};
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let delay = |_, _| Duration::from_millis(40);
//! let network = Network::new(7, Conditions::default(), delay);
//! let (ann, bob) = (Identity::generate(), Identity::generate());
//! let at = |text: &str| network.socket(text.parse().expect("an address"));
//! let here = Endpoint::with_socket(&ann, EndpointConfig::default(), Arc::new(at("10.0.0.1:4000")))?;
//! let there = Endpoint::with_socket(&bob, EndpointConfig::default(), Arc::new(at("10.1.0.1:4000")))?;
//!
//! let begin = tokio::time::Instant::now();
//! here.connect(there.local_address(), Some(bob.node_id())).await?;
//! assert!(begin.elapsed() >= Duration::from_millis(80), "a round trip");
//! assert!(network.sent(here.local_address()).datagrams >= 2);
//! # Ok(())
//! # }
//! ```

mod line;
mod network;
mod traffic;

pub use network::{Conditions, Network, Socket};
pub use traffic::{HEADERS, Traffic};
