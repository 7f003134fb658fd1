//! The libFuzzer binary, which runs the fuzz target that `PEERCHANNEL_FUZZ` names.
#![no_main]

use std::sync::OnceLock;

use libfuzzer_sys::fuzz_target;
use peerchannel_fuzz::Target;

static TARGET: OnceLock<&Target> = OnceLock::new();

fn named() -> &'static Target {
    let name = std::env::var("PEERCHANNEL_FUZZ").unwrap_or_default();
    Target::named(&name).unwrap_or_else(|| {
        eprintln!("PEERCHANNEL_FUZZ={name:?} is no target: start this by `cargo xtask fuzz`");
        std::process::exit(2)
    })
}

fuzz_target!(|input: &[u8]| (TARGET.get_or_init(named).run)(input));
