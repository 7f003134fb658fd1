//! The key, id and headers that `publish` gives to each of its messages.

use std::time::SystemTime;

use peerchannel::channel::{Headers, Publish};
use peerchannel::{Bytes, Channel};

use crate::args::{ID_MAX, PublishArgs};
use crate::failure::Failure;

/// Maximum length of `--id` in bytes for lines of stdin. It leaves room for `#` and the 20 digits of a `u64`.
const LINES_ID_MAX: usize = ID_MAX - 21;

/// The values of `--keyed`, `--id`, `--header` and `--due`.
pub(super) struct Template {
    /// The key; empty if the messages have none.
    pub(super) key: Bytes,
    id: Option<String>,
    headers: Headers,
    due: Option<SystemTime>,
}

impl Template {
    pub(super) fn new(args: &PublishArgs) -> Result<Self, Failure> {
        let mut headers = Headers::new();
        for (name, value) in &args.headers {
            headers.append(name, value).map_err(|error| Failure::usage(format!("--header: {error}")))?;
        }
        Ok(Self {
            key: args.keyed.clone().unwrap_or_default().into(),
            id: args.id.clone(),
            headers,
            due: args.due,
        })
    }

    /// Fails if the id is too long to append a line number to it.
    pub(super) fn check_for_lines(&self) -> Result<(), Failure> {
        match self.id.as_ref().map_or(0, String::len) {
            0..=LINES_ID_MAX => Ok(()),
            size => Err(Failure::usage(format!(
                "--id: expected at most {LINES_ID_MAX} bytes, not {size}, to leave room for the number of \
                 each line of stdin"
            ))),
        }
    }

    /// Builds the reliable message at position `number` of the input, from 1. Each position has its own id,
    /// so that readers drop a repeated run but no line of one run.
    pub(super) fn message(&self, channel: &Channel, number: u64, payload: Bytes) -> Publish {
        let mut message = channel.message(payload).key(self.key.clone()).headers(self.headers.clone());
        if let Some(time) = self.due {
            message = message.due(time);
        }
        match &self.id {
            None => message,
            Some(id) if number == 1 => message.id(id),
            Some(id) => message.id(format!("{id}#{number}")),
        }
    }
}
