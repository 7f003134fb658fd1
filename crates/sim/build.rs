//! The build script, which computes a fingerprint of the code that determines a simulation run. Cached
//! results are reused only if the fingerprint is unchanged.
//!
//! The fingerprint hashes the build profile, the locked dependencies, and the sources of the simulator, the
//! core and the wire format. Code that only loads, evaluates or displays runs is excluded.

use std::fs;
use std::path::{Path, PathBuf};

/// The files and folders of this crate that the code fingerprint omits, because they cannot affect a
/// simulation run.
const EXCLUDED: [&str; 6] = ["bin", "plot", "report", "scenario", "suite", "lib.rs"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let own = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?);
    let mut files = Vec::new();
    // In a packaged crate the sibling crates are absent, and the lock file has their versions.
    for folder in [own.join("src"), own.join("../mesh/src"), own.join("../wire/src")] {
        println!("cargo::rerun-if-changed={}", folder.display());
        list(&folder, &mut files)?;
    }
    let lock = own.join("../../Cargo.lock");
    println!("cargo::rerun-if-changed={}", lock.display());
    files.push(lock);
    files.retain(|file| !EXCLUDED.iter().any(|part| file.starts_with(own.join("src").join(part))));
    files.sort();
    let mut hash = Fnv::default();
    for file in files {
        hash.add(file.strip_prefix(&own)?.to_string_lossy().as_bytes());
        hash.add(&fs::read(&file).unwrap_or_default());
    }
    println!("cargo::rustc-env=PEERCHANNEL_SIM_CODE={:016x}-{}", hash.0, std::env::var("PROFILE")?);
    Ok(())
}

fn list(folder: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    if !folder.is_dir() {
        return Ok(());
    }
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() { list(&path, files)? } else { files.push(path) }
    }
    Ok(())
}

/// FNV-1a, which is enough to detect an edit and needs no build dependency.
struct Fnv(u64);

impl Default for Fnv {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Fnv {
    fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}
