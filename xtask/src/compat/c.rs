//! The comparison of the C interface with that of a release.
//!
//! A program that is compiled with the release's header is linked with the current library, and makes the calls of
//! that release's transcript. The library is the one that the tests have built.

mod driver;
mod header;
mod transcript;

use std::fs;
use std::path::Path;
use std::process::Command;

use self::driver::Driver;
use self::header::Header;
use super::Outcome;
use super::release::Release;
use crate::bindings::{build_library, scratch};
use crate::process::{self, at};
use crate::root;

const INCLUDE: &str = "crates/c/include";
const HEADER: &str = "peerchannel.h";

pub(super) fn check(release: &Release) -> Result<Outcome, String> {
    let old_include = release.source()?.join(INCLUDE);
    if !old_include.exists() {
        return Ok(Outcome::Passed);
    }
    if !cfg!(target_os = "linux") {
        return Ok(Outcome::Skipped("needs Linux".to_owned()));
    }
    let folder = scratch()?;
    let probe = folder.path().join("probe.c");
    let probe_object = probe.with_extension("o");
    let old_header = Header::parse(&read(&old_include.join(HEADER))?)?;
    fs::write(&probe, old_header.probe()).map_err(at(&probe))?;
    process::run(cc(&root().join(INCLUDE)).arg("-c").arg(&probe).arg("-o").arg(&probe_object)).map_err(
        |_| format!("{HEADER} has lost or changed a declaration, see the compiler's report above"),
    )?;

    let library = build_library()?;
    let program = folder.path().join("driver");
    let mut link = cc(&old_include);
    link.arg(root().join("xtask/compat/driver.c")).args([&probe_object, &library]).arg("-o").arg(&program);
    process::run(&mut link).map_err(|_| "the C library lacks a function, see the linker's report above")?;

    let file = root().join(format!("xtask/compat/calls-{}.jsonl", release.version()));
    let mut command = Command::new(program);
    command.current_dir(folder.path()).env("LD_LIBRARY_PATH", library.with_file_name(""));
    transcript::replay(&read(&file)?, &mut Driver::start(&mut command)?)
        .map_err(|error| format!("{}: {error}", file.display()))?;
    Ok(Outcome::Passed)
}

/// Returns the command of a C compiler that finds the header in `include`.
fn cc(include: &Path) -> Command {
    let mut cc = Command::new("cc");
    cc.args(["-std=c11", "-Werror", "-Wno-deprecated-declarations", "-I"]).arg(include);
    cc
}

fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(at(path))
}
