//! The functions that the Worker provides, in `lib/worker/host.ts`.

use wasm_bindgen::prelude::*;

#[wasm_bindgen(raw_module = "peerchannel-host")]
extern "C" {
    /// Completes a call. Both arguments are copied.
    pub(crate) fn reply(id: f64, json: &str, payload: &[u8]);

    /// Fails a call with a [`Failure`](peerchannel_calls::Failure) in JSON.
    pub(crate) fn reject(id: f64, json: &str);

    pub(crate) fn log(level: &str, text: &str);

    /// Reports a panic, after which the module is unusable.
    pub(crate) fn crash(text: &str);
}
