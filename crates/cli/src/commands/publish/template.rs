//! The key, id and headers that `publish` gives to each of its messages.

use peerchannel::channel::{Headers, Publish};
use peerchannel::{Bytes, Channel};

use crate::args::PublishArgs;
use crate::failure::Failure;

/// The values of `--keyed`, `--id` and `--header`.
pub(super) struct Template {
    /// The key; empty if the messages have none.
    pub(super) key: Bytes,
    id: Option<String>,
    headers: Headers,
}

impl Template {
    pub(super) fn new(args: &PublishArgs) -> Result<Self, Failure> {
        let mut headers = Headers::new();
        for (name, value) in &args.headers {
            headers.append(name, value).map_err(|error| Failure::usage(format!("--header: {error}")))?;
        }
        Ok(Self { key: args.keyed.clone().unwrap_or_default().into(), id: args.id.clone(), headers })
    }

    /// Builds the reliable message at position `number` of the input, from 1. Each position has its own id,
    /// so that readers drop a repeated run but no line of one run.
    pub(super) fn message(&self, channel: &Channel, number: u64, payload: Bytes) -> Publish {
        let message = channel.message(payload).key(self.key.clone()).headers(self.headers.clone());
        match &self.id {
            None => message,
            Some(id) if number == 1 => message.id(id),
            Some(id) => message.id(format!("{id}#{number}")),
        }
    }
}
