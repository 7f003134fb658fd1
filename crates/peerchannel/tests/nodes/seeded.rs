//! Runs a test in virtual time, in a child process in which all randomness derives from a seed.
//!
//! Keys, the cores' seeds, hash map order and tokio's `select!` all use `getrandom`, which libfaketime replaces.
//! Without that library they differ from run to run.

use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;

use tokio::time::Instant;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

/// Environment variable that passes the seed to a child process.
const CHILD: &str = "PEERCHANNEL_CHILD_SEED";

/// Runs the body of the calling test once for each seed, by default only for seed 0.
pub(crate) fn seeded(body: impl Future<Output = ()>) {
    if child_seed().is_some() {
        return block_on(body);
    }
    // The test harness names each thread after its test.
    let thread = std::thread::current();
    let mut failed = Vec::new();
    for seed in seeds(0..1) {
        let output = child(thread.name().unwrap(), seed).output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        print!("{}", String::from_utf8_lossy(&output.stderr));
        // A child whose filter matches no test succeeds too.
        if !stdout.contains("ok. 1 passed") {
            println!("PEERCHANNEL_SEEDS={seed}..{} failed: {stdout}", seed + 1);
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "seeds {failed:?} failed");
}

/// Returns the seeds in `PEERCHANNEL_SEEDS`, or else `default`.
pub(crate) fn seeds(default: Range<u64>) -> Range<u64> {
    std::env::var("PEERCHANNEL_SEEDS").map_or(default, |seeds| {
        let (first, end) = seeds.split_once("..").expect("PEERCHANNEL_SEEDS is FIRST..END");
        first.parse().unwrap()..end.parse().unwrap()
    })
}

/// Returns the command that runs the test with the full name `test` as a child.
pub(crate) fn child(test: &str, seed: u64) -> Command {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args([test, "--exact", "--include-ignored", "--nocapture"]);
    child.env(CHILD, seed.to_string()).env("FAKERANDOM_SEED", weyl_constant(seed).to_string());
    child.envs(faketime().map(|path| ("LD_PRELOAD", path)));
    child
}

/// Returns the seed if this process is a child.
pub(crate) fn child_seed() -> Option<u64> {
    std::env::var(CHILD).ok().map(|seed| seed.parse().unwrap())
}

/// Runs a child's scenario in virtual time, and logs what `RUST_LOG` selects.
pub(crate) fn block_on<T>(scenario: impl Future<Output = T>) -> T {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let filter = EnvFilter::new(std::env::var("RUST_LOG").unwrap_or_else(|_| "off".to_owned()));
        let log = tracing_subscriber::fmt().with_env_filter(filter);
        log.with_timer(VirtualTime(Instant::now())).with_ansi(false).with_writer(std::io::stderr).init();
        scenario.await
    })
}

/// Timestamps log lines with virtual time.
struct VirtualTime(Instant);

impl FormatTime for VirtualTime {
    fn format_time(&self, line: &mut Writer<'_>) -> std::fmt::Result {
        write!(line, "{:8.3}", self.0.elapsed().as_secs_f64())
    }
}

/// Maps a test seed to a large odd number of at most 63 bits, for seeding libfaketime. That library uses its
/// seed as the increment of a Weyl sequence, so a small seed would make it return only zeros.
const fn weyl_constant(seed: u64) -> u64 {
    (2 * seed + 1).wrapping_mul(0x5851_f42d_4c95_7f2d) & (u64::MAX >> 1)
}

/// Returns the path of libfaketime, if it is installed in Debian's or Fedora's location.
pub(crate) fn faketime() -> Option<PathBuf> {
    let folders = [format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH), "/usr/lib64".to_owned()];
    let mut paths = folders.iter().map(|folder| PathBuf::from(folder).join("faketime/libfaketime.so.1"));
    paths.find(|path| path.exists())
}
