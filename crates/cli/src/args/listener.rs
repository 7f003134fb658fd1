//! The options of a node's WebSocket listener, and the parser of listen addresses.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use peerchannel::options::{TrustedProxy, WebSocketOptions, WebSocketUrl};
use serde::{Serialize, Serializer};

use super::paths::path;
use crate::failure::{Failure, with_causes};

pub(super) const BROWSERS: &str = "Browsers";

/// The options with which any member lets browsers in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct ListenerOptions {
    /// Accept WebSockets on this TCP address, so that browsers can join through this node
    #[arg(long, value_name = "ADDR:PORT", help_heading = BROWSERS, value_parser = parse_address)]
    pub(crate) ws_listen: Option<SocketAddr>,
    /// The ws:// or wss:// URL at which browsers reach --ws-listen; default: this machine's IP address
    #[arg(long, value_name = "URL", help_heading = BROWSERS)]
    #[serde(serialize_with = "optional_text")]
    pub(crate) ws_url: Option<WebSocketUrl>,
    /// Serve wss:// with this certificate chain, which is read again when it changes
    #[arg(long, value_name = "FILE", help_heading = BROWSERS, value_parser = path())]
    pub(crate) ws_cert: Option<PathBuf>,
    /// Unencrypted private key for --ws-cert, unless that file contains it
    #[arg(long, value_name = "FILE", help_heading = BROWSERS, value_parser = path())]
    pub(crate) ws_key: Option<PathBuf>,
    /// Take a browser's address from the X-Forwarded-For header of this reverse proxy (repeatable)
    #[arg(long, value_name = "ADDR[/PREFIX]", help_heading = BROWSERS)]
    #[serde(serialize_with = "texts")]
    pub(crate) ws_trusted_proxy: Vec<TrustedProxy>,
    /// Let the pages of this origin, or * for every website, join an --open mesh (repeatable)
    #[arg(long, value_name = "ORIGIN", help_heading = BROWSERS, value_parser = parse_origin)]
    pub(crate) ws_allow_origin: Vec<String>,
}

impl ListenerOptions {
    /// Fills the unset options from a source of lower precedence.
    pub(super) fn over(self, lower: Self) -> Self {
        let proxies = Some(self.ws_trusted_proxy).filter(|proxies| !proxies.is_empty());
        let origins =
            if self.ws_allow_origin.is_empty() { lower.ws_allow_origin } else { self.ws_allow_origin };
        Self {
            ws_allow_origin: origins,
            ws_listen: self.ws_listen.or(lower.ws_listen),
            ws_url: self.ws_url.or(lower.ws_url),
            // A key belongs to the certificate of its own source.
            ws_key: if self.ws_cert.is_some() { self.ws_key } else { self.ws_key.or(lower.ws_key) },
            ws_cert: self.ws_cert.or(lower.ws_cert),
            ws_trusted_proxy: proxies.unwrap_or(lower.ws_trusted_proxy),
        }
    }

    /// Returns the library's options, or `None` without a listener.
    pub(crate) fn build(self) -> Result<Option<WebSocketOptions>, Failure> {
        let Some(address) = self.ws_listen else {
            let needs = "--ws-url, --ws-cert, --ws-key, --ws-allow-origin and --ws-trusted-proxy need --ws-listen \
                         ADDR:PORT, also in a configuration file";
            return if self == Self::default() { Ok(None) } else { Err(Failure::usage(needs)) };
        };
        if self.ws_cert.is_some() && self.ws_url.as_ref().is_some_and(|url| !url.is_tls()) {
            return Err(Failure::usage("with --ws-cert, --ws-url must begin with wss://"));
        }
        let options = match (self.ws_cert, self.ws_key) {
            (Some(certificate), key) => {
                WebSocketOptions::new(address).certificate(&certificate, key.as_ref().unwrap_or(&certificate))
            }
            (None, Some(_)) => return Err(Failure::usage("--ws-key needs --ws-cert FILE")),
            (None, None) => WebSocketOptions::new(address),
        };
        let options = self.ws_allow_origin.into_iter().fold(options, WebSocketOptions::allow_origin);
        let options = self.ws_url.into_iter().fold(options, WebSocketOptions::url);
        Ok(Some(self.ws_trusted_proxy.into_iter().fold(options, WebSocketOptions::trusted_proxy)))
    }
}

fn parse_origin(text: &str) -> Result<String, &'static str> {
    if WebSocketOptions::is_origin(text) {
        Ok(text.to_owned())
    } else {
        Err("expected one such as https://app.example, or *")
    }
}

fn optional_text<S: Serializer>(value: &Option<impl Display>, serializer: S) -> Result<S::Ok, S::Error> {
    value.as_ref().map(ToString::to_string).serialize(serializer)
}

fn texts<S: Serializer>(values: &[impl Display], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(values.iter().map(ToString::to_string))
}

/// Parses a socket address to listen on or advertise.
pub(super) fn parse_address(text: &str) -> Result<SocketAddr, String> {
    peerchannel::options::parse_address(text).map_err(|error| with_causes(&error))
}
