//! Tests of the generated service code, and of the rejection of unsupported services.
//!
//! The tests of `crates/examples/classic-chat` run the generated code between nodes.
#![allow(clippy::unwrap_used, clippy::panic, reason = "test helpers fail by panicking")]

use std::fs;
use std::path::Path;

/// Generates code for a contract and returns it.
fn generate(name: &str, proto: &str) -> Result<String, peerchannel_build::Error> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join(format!("{name}.proto"));
    fs::write(&file, proto)?;
    peerchannel_build::compile_with(&[&file], &[folder.path()], |config| {
        config.out_dir(folder.path());
    })?;
    Ok(fs::read_to_string(folder.path().join(format!("{name}.rs")))?)
}

/// Fails when the generator's output changes. If the change is intended, copy the new output over the golden
/// file.
#[test]
fn generated_service_matches_golden_file() {
    let generated = generate("chat", include_str!("generated/chat.proto")).unwrap();
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/generated/chat.rs");
    if generated != fs::read_to_string(&golden).unwrap_or_default().replace("\r\n", "\n") {
        let new = Path::new(env!("CARGO_TARGET_TMPDIR")).join("chat.rs");
        fs::write(&new, generated).unwrap();
        panic!("{} is not what is generated: see {}", golden.display(), new.display());
    }
}

#[test]
fn file_as_windows_saves_it_generates_the_same_code() {
    let plain = include_str!("generated/chat.proto").replace("\r\n", "\n");
    let saved = format!("\u{feff}{}", plain.replace('\n', "\r\n"));
    assert_eq!(generate("chat", &saved).unwrap(), generate("chat", &plain).unwrap());
    let error = generate("chat", "\u{feff}syntax = \"proto3\";\nmesage M {}").unwrap_err().to_string();
    assert!(error.contains("chat.proto:2:"), "{error}");
}

#[test]
fn unsupported_service_is_rejected_with_reason() {
    let check = |service: &str, expected: &[&str]| {
        let proto = format!(
            "syntax = \"proto3\"; package p; import \"google/protobuf/empty.proto\"; message M {{}}\n{service}"
        );
        let error = generate("p", &proto).unwrap_err().to_string();
        assert_eq!(error.lines().count(), expected.len(), "{error}");
        for expected in expected {
            assert!(error.contains(expected), "{expected:?} is not in: {error}");
        }
    };
    check(
        "service S { rpc In(stream M) returns (M); rpc Out(M) returns (stream M); }",
        &["p.S.In: streaming methods are not supported", "p.S.Out: streaming methods are not supported"],
    );
    check(
        "service S { rpc Serve(M) returns (google.protobuf.Empty); }",
        &["p.S.Serve: a function `serve` already exists: rename the method"],
    );
    check(
        "service S { rpc A(M) returns (M); rpc AAll(M) returns (M); }",
        &["p.S.AAll: a function `a_all` already exists"],
    );
    check("service S { rpc Say(Line) returns (M); }", &["p.proto:2:"]);
    check(
        &format!("service {} {{}}", "S".repeat(126)),
        &["the name has 128 bytes, the limit for a channel is 127"],
    );
}
