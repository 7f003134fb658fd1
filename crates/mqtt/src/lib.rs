//! An MQTT broker whose cluster is a Peer Channel mesh.
//!
//! A [`Broker`] serves MQTT 3.1.1 and 5 on one node, over TCP, TLS and WebSocket. Topics are the mesh's channels, so
//! its clients exchange messages with native members and with the clients of every other listener. Retained
//! messages, wills and persistent sessions are latest values, so a client can continue at any listener. A listener
//! that has no neighbor is a complete broker.
//!
//! The manual's page `docs/reference/mqtt.md` has the mapping, the guarantees and the limits.
//!
//! # Examples
//! ```
//! use peerchannel::Mesh;
//! use peerchannel_mqtt::{Broker, BrokerOptions};
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let join = Mesh::join("home").password("violet anchor tundra pickle orbit lamp").standalone();
//! # let join = Mesh::join("home").open().standalone().resolver("none").listen("127.0.0.1:0".parse()?);
//! let mesh = join.await?;
//! let broker = Broker::start(&mesh, BrokerOptions::default().listen("127.0.0.1:0".parse()?)).await?;
//! println!("listening at {}", broker.endpoints()[0]);
//!
//! // MQTT clients that have subscribed to `lamps/#` get this.
//! mesh.channel("lamps/kitchen").publish("on").await?;
//!
//! broker.stop().await;
//! mesh.leave().await;
//! # Ok(()) }
//! ```

mod broker;
mod endpoint;
mod mosquitto;
mod options;
mod start_error;
mod stats;
mod status;

mod codec;
mod files;
mod hash;
mod limits;
mod message;
mod order;
mod policy;
mod record;
mod topic;

mod auth;
mod driver;
mod engine;

#[doc(hidden)]
pub mod fuzz;

pub use self::broker::Broker;
pub use self::endpoint::{Endpoint, ParseEndpointError};
pub use self::mosquitto::MosquittoConf;
pub use self::options::BrokerOptions;
pub use self::start_error::StartError;
pub use self::stats::BrokerStats;
pub use self::status::{ListenerStatus, listeners};
