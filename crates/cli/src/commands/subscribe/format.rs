//! The three output formats of `subscribe`.

use peerchannel::{Incoming, IncompleteReason};

use super::selection::Selection;
use crate::args::SubscribeArgs;
use crate::json::Line;
use crate::printable::printable;

pub(super) enum Format {
    Text { shows_channel: bool },
    Json,
    Raw { delimiter: String },
}

impl Format {
    pub(super) fn new(args: &SubscribeArgs, selections: &[Selection]) -> Self {
        if args.raw {
            // A single message needs no delimiter, so it is written exactly as it was sent.
            let default = if args.count == Some(1) { "" } else { "\n" };
            Self::Raw { delimiter: args.delimiter.as_deref().unwrap_or(default).to_owned() }
        } else if args.json {
            Self::Json
        } else {
            Self::Text { shows_channel: !matches!(selections, [Selection::Channel(_)]) }
        }
    }

    /// Returns the bytes to write to stdout for an item, if any.
    pub(super) fn bytes(&self, incoming: Incoming) -> Option<Vec<u8>> {
        let mut line = match (self, incoming) {
            (Self::Raw { delimiter }, incoming) => {
                return Some([&incoming.message()?.payload[..], delimiter.as_bytes()].concat());
            }
            (Self::Json, incoming) => Line::from_incoming(incoming).text(),
            (Self::Text { shows_channel }, Incoming::Message(message)) => {
                let channel = shows_channel.then(|| printable(message.channel.as_str()));
                let key = (!message.key.is_empty()).then(|| printable(&message.key_text()));
                let about: Vec<String> = channel.into_iter().chain(key).collect();
                if about.is_empty() {
                    message.to_string()
                } else {
                    format!("[{}] {message}", about.join(" "))
                }
            }
            // It marks no missing message, and stderr has it.
            (Self::Text { .. }, Incoming::Incomplete(report))
                if report.reason == IncompleteReason::KeyMissing =>
            {
                return None;
            }
            (Self::Text { .. }, notice) => notice.to_string(),
        };
        line.push('\n');
        Some(line.into_bytes())
    }
}
