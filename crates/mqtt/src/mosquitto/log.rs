//! The directives that select what is published below `$SYS/broker/log`.

use super::{Objection, Value, limits};
use crate::engine::LogTopics;

#[derive(Debug, Clone, Default)]
pub(crate) struct LogConf {
    has_topic_destination: bool,
    /// The values of `log_type`. Without any, notices and warnings are logged.
    types: Vec<String>,
    hides_connections: bool,
}

impl LogConf {
    /// Applies a directive. Returns `false` if it does not concern the topics.
    pub(super) fn set(&mut self, name: &str, value: Value<'_>) -> Result<bool, Objection> {
        match (name, value.word()) {
            ("log_dest", "topic") => {
                self.has_topic_destination = true;
                return Ok(true);
            }
            ("log_type", word) => self.types.push(word.to_owned()),
            ("connection_messages", _) => self.hides_connections = !limits::switch(value)?,
            _ => return Ok(false),
        }
        Err(Objection::warning("it affects only log_dest topic, and --log sets the level on stderr"))
    }

    pub(crate) fn topics(&self) -> LogTopics {
        let has_type = |name: &str| {
            self.has_topic_destination
                && (self.types.is_empty() || self.types.iter().any(|it| it == name || it == "all"))
        };
        LogTopics {
            has_connections: has_type("notice") && !self.hides_connections,
            has_warnings: has_type("warning"),
        }
    }
}
