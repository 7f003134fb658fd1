//! The entry points from JavaScript.

use std::sync::{Arc, LazyLock};

use peerchannel_calls::{Dispatcher, Id};
use wasm_bindgen::prelude::*;

use crate::host;

static DISPATCHER: LazyLock<Arc<Dispatcher>> = LazyLock::new(Arc::default);

/// Starts a call. Calls begin to run in the order of this function's invocations.
#[wasm_bindgen]
pub fn call(id: f64, command: String, payload: Vec<u8>) {
    peerchannel_runtime::spawn(async move {
        match DISPATCHER.call(id as Id, &command, payload.into()).result().await {
            Some(Ok(reply)) => host::reply(id, &reply.json, &reply.payload),
            Some(Err(failure)) => host::reject(id, &failure.to_json()),
            None => {}
        }
    });
}

/// Cancels a call if it is still running, and drops the object that it created.
#[wasm_bindgen]
pub fn release(id: f64) {
    peerchannel_runtime::spawn(async move { DISPATCHER.release(id as Id) });
}
