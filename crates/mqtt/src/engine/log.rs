//! The lines that a listener publishes to its own clients below `$SYS/broker/log`, in Mosquitto's topics.

use std::fmt::Arguments;

use mqtt_proto::QosPid;
use mqtt_proto::v5::Publish;

use crate::message::Message;

/// The kinds of lines that are published.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LogTopics {
    pub(crate) has_connections: bool,
    pub(crate) has_warnings: bool,
}

#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) topics: LogTopics,
    /// The lines of the current call of the engine.
    messages: Vec<Message>,
}

impl Log {
    pub(super) fn note_connection(&mut self, wall_ms: u64, text: Arguments<'_>) {
        if self.topics.has_connections {
            self.push("$SYS/broker/log/N", wall_ms, text);
        }
    }

    pub(super) fn note_warning(&mut self, wall_ms: u64, text: Arguments<'_>) {
        if self.topics.has_warnings {
            self.push("$SYS/broker/log/W", wall_ms, text);
        }
    }

    fn push(&mut self, topic: &'static str, wall_ms: u64, text: Arguments<'_>) {
        let topic = topic.try_into().expect("the topic has no wildcard");
        let line = format!("{}: {text}", wall_ms / 1000);
        self.messages.push(Message::new(Publish::new(QosPid::Level0, topic, line.into()), wall_ms));
    }

    pub(super) fn take_messages(&mut self) -> Vec<Message> {
        std::mem::take(&mut self.messages)
    }
}
