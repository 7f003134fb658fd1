//! The forwarding of the library's logs and panics to the Worker.

use std::fmt::{self, Write as _};

use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Metadata, Subscriber, span};
use wasm_bindgen::prelude::*;

use crate::host;

/// Prepares the module. `level` is `off`, `error`, `warn` or `info`.
#[wasm_bindgen]
pub fn start(level: &str) {
    std::panic::set_hook(Box::new(|panic| host::crash(&panic.to_string())));
    // This fails only for a second call, which leaves the first level in effect.
    let _ = tracing::subscriber::set_global_default(Console(level.parse().unwrap_or(LevelFilter::WARN)));
}

/// Writes each event as one line, and ignores spans.
struct Console(LevelFilter);

impl Subscriber for Console {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= self.0 && metadata.target().starts_with("peerchannel")
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.0)
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            // Writing to a string cannot fail.
            let _ = match field.name() {
                "message" => write!(line, " {value:?}"),
                name => write!(line, " {name}={value:?}"),
            };
        });
        host::log(event.metadata().level().as_str(), line.trim_start());
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
