//! Tests that run every fuzz target on its known inputs, and on a few thousand mutations of them.
//!
//! The tests catch regressions of bugs that fuzzing found, and need neither libFuzzer nor a C++ compiler.
//! `cargo xtask fuzz` searches for new inputs.
#![allow(clippy::unwrap_used, clippy::panic)] // Tests.

use std::panic::{AssertUnwindSafe, catch_unwind};

use chacha20::ChaCha8Rng;
use peerchannel_fuzz::Target;
use rand_core::{Rng as _, SeedableRng as _};

/// Runs a target's known inputs and `mutants` mutated copies. The seed is fixed, so failures are
/// reproducible.
fn replay(name: &str, mutants: usize) {
    let target = Target::named(name).unwrap();
    let known = target.known().unwrap();
    assert!(!known.is_empty());
    let mut rng = ChaCha8Rng::seed_from_u64(0x70_65_65_72);
    let mut below = |bound: usize| usize::try_from(rng.next_u64() % bound.max(1) as u64).unwrap();
    let mut changed = Vec::new();
    for _ in 0..mutants {
        let mut input = known[below(known.len())].clone();
        for _ in 0..=below(4) {
            let at = below(input.len());
            match below(5) {
                0 => input.truncate(at),
                1 => input.extend(known[below(known.len())].iter().take(64)),
                2 => input.insert(at.min(input.len()), u8::try_from(below(256)).unwrap()),
                3 if !input.is_empty() => drop(input.remove(at)),
                _ => {
                    if let Some(byte) = input.get_mut(at) {
                        *byte ^= 1 << below(8);
                    }
                }
            }
        }
        changed.push(input);
    }
    for input in known.iter().chain(&changed) {
        if catch_unwind(AssertUnwindSafe(|| (target.run)(input))).is_err() {
            let hex: String = input.iter().map(|byte| format!("{byte:02x}")).collect();
            panic!(
                "{name} fails for this input; as a line of crates/fuzz/corpora/{name}.txt it is replayed: {hex}"
            );
        }
    }
}

#[test]
fn frame_fuzz_target_passes_on_known_and_mutated_inputs() {
    replay("frames", 50_000);
}

#[test]
fn admission_fuzz_target_passes_on_known_and_mutated_inputs() {
    replay("admission", 2000);
}

#[test]
fn ticket_fuzz_target_passes_on_known_and_mutated_inputs() {
    replay("tickets", 20_000);
}

#[test]
fn certificate_fuzz_target_passes_on_known_and_mutated_inputs() {
    replay("certificates", 1000);
}

#[test]
fn core_fuzz_target_passes_on_known_and_mutated_inputs() {
    replay("core", 2000);
}

#[test]
fn directory_fuzz_target_passes_on_known_and_mutated_inputs() {
    replay("directory", 5000);
}

#[test]
fn relay_fuzz_target_passes_on_known_and_mutated_inputs() {
    replay("relay", 5000);
}

#[test]
fn replay_session_fuzz_target_passes_on_known_and_mutated_inputs() {
    replay("replay", 1000);
}

#[test]
fn diagnostics_fuzz_target_passes_on_known_and_mutated_inputs() {
    replay("diagnostics", 5000);
}

#[test]
fn mqtt_fuzz_target_passes_on_known_and_mutated_inputs() {
    replay("mqtt", 2000);
}

#[test]
fn permissions_fuzz_target_passes_on_known_and_mutated_inputs() {
    replay("permissions", 2000);
}

#[test]
fn sealing_fuzz_target_passes_on_known_and_mutated_inputs() {
    replay("sealing", 500);
}

#[test]
fn dns_fuzz_target_passes_on_known_and_mutated_inputs() {
    replay("dns", 100);
}

#[test]
fn endpoint_fuzz_target_passes_on_known_and_mutated_inputs() {
    replay("endpoint", 100);
}

#[test]
fn every_target_is_replayed() {
    let replayed = [
        "frames",
        "admission",
        "tickets",
        "certificates",
        "core",
        "directory",
        "replay",
        "diagnostics",
        "relay",
        "mqtt",
        "permissions",
        "sealing",
        "dns",
        "endpoint",
    ];
    let all: Vec<&str> = Target::ALL.iter().map(|target| target.name).collect();
    assert_eq!(all, replayed);
}
