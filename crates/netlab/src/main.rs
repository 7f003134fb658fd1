//! The program behind `cargo xtask netlab`, which runs the network scenarios and prints their results as
//! Markdown tables.

#[cfg(target_os = "linux")]
mod tables;

use std::process::ExitCode;

#[cfg(target_os = "linux")]
fn main() -> ExitCode {
    let filter = tracing_subscriber::EnvFilter::try_from_default_env().unwrap_or_else(|_| "off".into());
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    let args: Vec<String> = std::env::args().skip(1).collect();
    match tables::print(&args) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(failed) => {
            eprintln!("netlab: {failed} rows failed");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("netlab: {error}");
            ExitCode::from(2)
        }
    }
}

#[cfg(not(target_os = "linux"))]
fn main() -> ExitCode {
    eprintln!("netlab: network namespaces need Linux");
    ExitCode::from(2)
}
