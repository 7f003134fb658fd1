//! The result of a successful call.

use std::any::Any;
use std::sync::Arc;

use peerchannel::Bytes;
use serde_json::Value;

/// A handle of the library that the other language holds by id.
pub(crate) type Object = Arc<dyn Any + Send + Sync>;

/// The result of a successful call.
#[derive(Debug)]
pub struct Reply {
    /// One JSON value.
    pub json: String,
    /// The bytes that belong to it, if any.
    pub payload: Bytes,
    pub(crate) object: Option<Object>,
}

impl Reply {
    pub(crate) const fn new(json: String, payload: Bytes) -> Self {
        Self { json, payload, object: None }
    }

    /// Returns the reply of a call that only creates an object.
    pub(crate) fn of_object(object: impl Any + Send + Sync) -> Self {
        Self::from(Value::Null).with_object(object)
    }

    pub(crate) fn with_object(self, object: impl Any + Send + Sync) -> Self {
        Self { object: Some(Arc::new(object)), ..self }
    }
}

impl From<Value> for Reply {
    fn from(value: Value) -> Self {
        Self::new(value.to_string(), Bytes::new())
    }
}
