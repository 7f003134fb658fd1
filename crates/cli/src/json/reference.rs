//! [`Reference`]: the `ref` of a command, which its replies echo.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

/// Any JSON value. It is kept as text, because a parsed one takes up to a hundred times as much memory.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Reference(Box<RawValue>);

impl Reference {
    pub(crate) fn new(value: &Value) -> Self {
        Self(to_raw_value(value).expect("the keys of a JSON value are strings"))
    }

    pub(crate) fn text(&self) -> &str {
        self.0.get()
    }
}

impl PartialEq for Reference {
    fn eq(&self, other: &Self) -> bool {
        self.text() == other.text()
    }
}

impl Eq for Reference {}
