//! `cargo demo`: the demo with its default size, built from the library alone.

use std::error::Error as _;
use std::process::ExitCode;

const NODES: u16 = 8;

#[tokio::main]
async fn main() -> ExitCode {
    if std::env::args_os().len() > 1 {
        eprintln!("error: this demo takes no arguments: `cargo peerchannel` builds the command, which does");
        return ExitCode::from(2);
    }
    let Err(error) = peerchannel_demo::run(NODES, None).await else {
        return ExitCode::SUCCESS;
    };
    eprintln!("error: {error}");
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        eprintln!("caused by: {cause}");
    }
    ExitCode::FAILURE
}
