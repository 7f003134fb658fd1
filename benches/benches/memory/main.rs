//! A benchmark of what a mesh costs as it ages, while one-shot publishers come and go.
//!
//! An archive, a subscriber and the worker of a consumer group run with default settings in this process, on a
//! simulated network in virtual time. Every 5 s, a new node joins, publishes one message and leaves. The benchmark
//! prints the members' memory over time, and compares the costs of the aged mesh with those of the fresh one.
//!
//! `--calls N` sets the number of calls, and `--quick` makes 1,600. With `--one-identity`, all calls have the same
//! identity, as with a member file.

mod costs;
mod usage;
mod world;

use std::error::Error;

use self::costs::Costs;
use self::world::{Identities, World};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// Number of rows in the table of memory.
const ROWS: u32 = 10;

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result {
    let mut calls: u32 = 100_000;
    let mut identities = Identities::New;
    let mut arguments = std::env::args().skip(1);
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--quick" => calls = 1600,
            "--calls" => calls = arguments.next().ok_or("--calls needs a number")?.parse()?,
            "--one-identity" => identities = Identities::One,
            // Cargo passes this to every benchmark.
            "--bench" => {}
            _ => return Err(format!("{argument} is none of --quick, --calls and --one-identity").into()),
        }
    }

    let mut world = World::start(identities).await?;
    let fresh = Costs::measure(&mut world).await?;
    println!("| Calls | Memory of three members, MiB |\n|---:|---:|");
    for number in 1..=calls {
        world.call().await?;
        if number % calls.div_ceil(ROWS) == 0 {
            println!("| {number} | {:.1} |", usage::anonymous_kib()? / 1024.0);
        }
    }
    let aged = Costs::measure(&mut world).await?;
    println!();
    aged.print_beside(&fresh);
    Ok(())
}
