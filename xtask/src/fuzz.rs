//! Coverage-guided fuzzing of the targets in `crates/fuzz/` with libFuzzer.
//!
//! Stable Rust is enough: LLVM's instrumentation is enabled with `-C` options, as
//! `cargo fuzz run --sanitizer none` does. A sanitizer would only help with `unsafe` code, and the targets have none.
//! libFuzzer needs a C++ compiler.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::process::{self, cargo, is_runnable, target_dir};
use crate::root;

/// Compiler flags for the feedback that guides libFuzzer: edges, comparisons and their operands.
const INSTRUMENTED: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";

/// Default fuzzing time per target, in seconds.
const SECONDS: u32 = 60;

/// Timeout for one input, in seconds. The slowest inputs wait for the ten-second admission timeout.
const INPUT_SECONDS: u32 = 60;

/// Memory limit of the process, in MB. A node, its neighbors and libFuzzer's tables use a fifth of it.
const MEMORY_MB: u32 = 2048;

#[derive(Debug, PartialEq, Eq)]
struct Options<'a> {
    seconds: u32,
    keep: bool,
    targets: Vec<&'a str>,
}

fn options<'a>(args: &[&'a str]) -> Result<Options<'a>, String> {
    let mut options = Options { seconds: SECONDS, keep: false, targets: Vec::new() };
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        match *arg {
            "--keep" => options.keep = true,
            "--seconds" => {
                let seconds = args.next().and_then(|text| text.parse().ok()).filter(|seconds| *seconds > 0);
                options.seconds = seconds.ok_or("fuzz: --seconds needs a number of 1 or more")?;
            }
            unknown if unknown.starts_with('-') => {
                return Err(format!(
                    "fuzz: unknown option {unknown}: it takes --seconds, --keep and targets"
                ));
            }
            target => options.targets.push(target),
        }
    }
    Ok(options)
}

/// Runs `cargo xtask fuzz ARGS`.
pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    let options = options(args)?;
    if !["c++", "g++", "clang++"].iter().any(|compiler| is_runnable(compiler, "--version")) {
        return Err("fuzz: libFuzzer needs a C++ compiler: install one, for example with \
                    `apt-get install g++` or `xcode-select --install`"
            .into());
    }
    let place = target_dir()?.join("fuzz");
    process::run(&mut cargo(&["build", "--locked", "--package", "peerchannel-fuzz"]))?;
    let inputs = place.with_file_name("debug").join("peerchannel-fuzz");
    let all = targets(&inputs)?;
    if let Some(unknown) = options.targets.iter().find(|name| !all.iter().any(|(known, _)| known == *name)) {
        let names: Vec<&str> = all.iter().map(|(name, _)| name.as_str()).collect();
        return Err(format!("fuzz: unknown target {unknown}, expected one of: {}", names.join(", ")));
    }
    let engine = build(&place)?;
    let mut failed = Vec::new();
    for (name, length_max) in &all {
        if options.targets.is_empty() || options.targets.contains(&name.as_str()) {
            let (corpus, findings) = (place.join("corpus").join(name), place.join("findings"));
            fs::create_dir_all(&findings).map_err(|e| format!("{}: {e}", findings.display()))?;
            process::run(Command::new(&inputs).args(["unpack", name]).arg(&corpus))?;
            let mut command = Command::new(&engine);
            command.env("PEERCHANNEL_FUZZ", name).arg(&corpus).args([
                format!("-max_total_time={}", options.seconds),
                format!("-max_len={length_max}"),
                format!("-timeout={INPUT_SECONDS}"),
                format!("-rss_limit_mb={MEMORY_MB}"),
                format!("-artifact_prefix={}{}{name}-", findings.display(), std::path::MAIN_SEPARATOR),
                "-print_final_stats=1".to_owned(),
            ]);
            if process::run(&mut command).is_err() {
                failed.push(name.as_str());
            } else if options.keep {
                keep(&engine, &inputs, name, &corpus)?;
            }
        }
    }
    if failed.is_empty() {
        println!("fuzz: no findings");
        return Ok(());
    }
    Err(format!(
        "fuzz: {} failed. The inputs are in {}; `cargo run -p peerchannel-fuzz -- run TARGET FILE` shows \
         why. Turn each into a test before you fix it.",
        failed.join(", "),
        place.join("findings").display()
    ))
}

/// Returns the name and maximum input length of each target.
fn targets(inputs: &Path) -> Result<Vec<(String, String)>, String> {
    let output = Command::new(inputs).arg("list").stderr(Stdio::inherit()).output();
    let output = output.map_err(|e| format!("cannot start {}: {e}", inputs.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let row = |line: &str| {
        let mut columns = line.split('\t');
        Some((columns.next()?.to_owned(), columns.next()?.to_owned()))
    };
    Ok(text.lines().filter_map(row).collect())
}

/// Builds the libFuzzer binary. An explicit target triple keeps build scripts and macros uninstrumented.
fn build(place: &Path) -> Result<PathBuf, String> {
    let rustc = Command::new("rustc").arg("-vV").output().map_err(|e| format!("cannot start rustc: {e}"))?;
    let about = String::from_utf8_lossy(&rustc.stdout);
    let host = about.lines().find_map(|line| line.strip_prefix("host: ")).ok_or("rustc names no host")?;
    let mut command = cargo(&["build", "--release", "--manifest-path"]);
    command
        .arg(root().join("crates/fuzz/engine/Cargo.toml"))
        .args(["--target", host, "--target-dir"])
        .arg(place)
        .env("RUSTFLAGS", INSTRUMENTED)
        .env("CARGO_INCREMENTAL", "0");
    process::run(&mut command)?;
    Ok(place.join(host).join("release/peerchannel-fuzz-engine"))
}

/// Minimizes the corpus to the smallest inputs that preserve its coverage, and adds them to the committed
/// corpus.
fn keep(engine: &Path, inputs: &Path, name: &str, corpus: &Path) -> Result<(), String> {
    let few = corpus.with_file_name(format!("{name}-few"));
    let _ = fs::remove_dir_all(&few);
    fs::create_dir_all(&few).map_err(|e| format!("{}: {e}", few.display()))?;
    process::run(Command::new(engine).env("PEERCHANNEL_FUZZ", name).arg("-merge=1").arg(&few).arg(corpus))?;
    process::run(Command::new(inputs).args(["keep", name]).arg(&few))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_and_fuzz_targets_are_accepted_in_any_order() {
        let expected = Options { seconds: 900, keep: true, targets: vec!["core", "dns"] };
        assert_eq!(options(&["core", "--seconds", "900", "dns", "--keep"]), Ok(expected));
        for wrong in [&["--seconds"][..], &["--seconds", "0"], &["--second", "5"]] {
            assert!(options(wrong).is_err(), "{wrong:?}");
        }
    }
}
