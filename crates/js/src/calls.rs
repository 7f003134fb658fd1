//! The entry points from JavaScript, and the tasks of running calls.

use std::cell::RefCell;
use std::collections::BTreeMap;

use peerchannel::Bytes;
use serde_json::Value;
use tokio::sync::oneshot;
use wasm_bindgen::prelude::*;

use crate::command::Command;
use crate::failure::Failure;
use crate::host;
use crate::objects::{self, Id};

/// The size limit of a call's task. Tens of thousands of calls may wait at once, each with the size of the
/// largest command that is not boxed, and the module never returns memory.
const CALL_BYTES_MAX: usize = 1536;

thread_local! {
    /// Dropping a sender cancels its call. The caller limits the number of calls.
    static RUNNING: RefCell<BTreeMap<Id, oneshot::Sender<()>>> = const { RefCell::new(BTreeMap::new()) };
}

/// The result of a call.
pub(crate) struct Reply {
    pub(crate) json: String,
    pub(crate) payload: Bytes,
}

impl From<Value> for Reply {
    fn from(value: Value) -> Self {
        Self { json: value.to_string(), payload: Bytes::new() }
    }
}

/// Starts a call. Calls begin to run in the order of this function's invocations.
#[wasm_bindgen]
pub fn call(id: f64, command: &str, payload: Vec<u8>) {
    let command = serde_json::from_str::<Command>(command).map_err(Failure::invalid);
    spawn_call(async move {
        let (cancel, cancelled) = oneshot::channel();
        RUNNING.with_borrow_mut(|running| running.insert(id as Id, cancel));
        let result = tokio::select! {
            biased;
            _ = cancelled => return,
            result = async { command?.run(id as Id, payload.into()).await } => result,
        };
        RUNNING.with_borrow_mut(|running| running.remove(&(id as Id)));
        match result {
            Ok(reply) => host::reply(id, &reply.json, &reply.payload),
            Err(failure) => host::reject(id, &failure.to_json()),
        }
    });
}

fn spawn_call<F: Future<Output = ()> + Send + 'static>(task: F) {
    const { assert!(size_of::<F>() <= CALL_BYTES_MAX, "box the large futures in `Command::run`") };
    peerchannel_runtime::spawn(task);
}

/// Cancels a call if it is still running, and drops the object that it created.
#[wasm_bindgen]
pub fn release(id: f64) {
    peerchannel_runtime::spawn(async move {
        RUNNING.with_borrow_mut(|running| running.remove(&(id as Id)));
        objects::remove(id as Id);
    });
}
