//! What the programs have in common: who one is, and what one types.

use std::env::var;

use peerchannel::{Join, Mesh};
use tokio::io::{AsyncBufReadExt, BufReader, Lines, Stdin, stdin};

/// What `main` returns.
pub type Result<T = (), E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

/// Joins as the environment says: `NAME`, `PASSWORD`, and where members do not find each other by
/// themselves, `LISTEN` (an address and a port) and `RESOLVER`.
///
/// # Panics
/// If `LISTEN` is something else.
pub fn join(mesh: &str) -> Join {
    let join = dressed(Mesh::join(mesh));
    match var("LISTEN") {
        Ok(address) => join.listen(address.parse().expect("LISTEN is ADDRESS:PORT")),
        Err(_) => join,
    }
}

/// A join with what the environment says, but for `LISTEN`: that is the node's.
pub fn dressed(mut join: Join) -> Join {
    if let Ok(name) = var("NAME") {
        join = join.name(name);
    }
    if let Ok(password) = var("PASSWORD") {
        join = join.password(password);
    }
    if let Ok(resolver) = var("RESOLVER") {
        join = join.resolver(resolver);
    }
    join
}

/// The lines that somebody types, or a pipe brings.
pub fn typed() -> Lines<BufReader<Stdin>> {
    BufReader::new(stdin()).lines()
}

/// Runs the example of the getting-started guide.
#[cfg(doctest)]
#[doc = include_str!("../../../../docs/getting-started.md")]
struct GettingStarted;

/// Runs the example of the resolver guide.
#[cfg(doctest)]
#[doc = include_str!("../../../../docs/custom-resolver.md")]
struct CustomResolver;

/// Compiles the example of the guide to durable channels.
#[cfg(doctest)]
#[doc = include_str!("../../../../docs/durable-channels.md")]
struct DurableChannels;
