//! Reading of a message payload from a file or stdin, byte for byte and up to a size limit.

use std::fs::File;
use std::io::{self, Read};

use crate::args::Payload;
use crate::failure::Failure;
use crate::signals::Stop;

/// Reads a payload of at most `limit` bytes. If the payload is larger, the error includes `advice` as the
/// remedy.
pub(crate) async fn read(
    payload: Payload,
    limit: usize,
    advice: &str,
    stop: &mut Stop,
) -> Result<Vec<u8>, Failure> {
    let source = match &payload {
        Payload::Argument(_) => "MESSAGE".to_owned(),
        Payload::File(path) => format!("--file {}", path.display()),
        Payload::Stdin => "stdin".to_owned(),
    };
    let reading = tokio::task::spawn_blocking(move || match payload {
        Payload::Argument(bytes) => Ok(bytes),
        Payload::File(path) => read_beyond(File::open(path)?, limit),
        Payload::Stdin => read_beyond(io::stdin(), limit),
    });
    let read = tokio::select! {
        read = reading => read.map_err(io::Error::other).and_then(|read| read),
        () = stop.requested() => return Err(Failure::runtime("stopped before anything was sent")),
    };
    let bytes = read.map_err(|error| Failure::runtime(format!("{source}: cannot read it: {error}")))?;
    if bytes.len() > limit {
        return Err(Failure::runtime(format!("{source}: longer than {limit} bytes: {advice}")));
    }
    Ok(bytes)
}

/// Reads all of `source`, but at most `limit + 1` bytes. The extra byte lets the caller detect oversized
/// input.
fn read_beyond(source: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take((limit as u64).saturating_add(1)).read_to_end(&mut bytes)?;
    Ok(bytes)
}
