//! Stand-ins for the WebSocket types in a build with `--cfg peerchannel_omit="websocket"`. They have the same
//! API as the real types, but connecting and listening always fail.
#![allow(missing_docs, clippy::missing_errors_doc, reason = "documented in the complete build")]
#![allow(clippy::unused_async, reason = "the signatures are those of the complete build")]

mod no_listener;

use peerchannel_transport::Endpoint;
use peerchannel_wire::WebSocketUrl;

pub use self::no_listener::WebSocketListener;
use crate::{WebSocketError, WebSocketLink};

const REASON: &str = "this program was built with `--cfg peerchannel_omit=\"websocket\"`";

impl WebSocketLink {
    /// Always fails, because this build has no WebSocket support. Cancel safe.
    pub async fn connect(_: &Endpoint, host: &str, _: u16) -> Result<Self, WebSocketError> {
        Err(WebSocketError::new(host, REASON.to_owned()))
    }

    /// Always fails, because this build has no WebSocket support. Cancel safe.
    pub async fn connect_to(_: &Endpoint, url: &WebSocketUrl) -> Result<Self, WebSocketError> {
        Err(WebSocketError::new(url.host(), REASON.to_owned()))
    }
}
