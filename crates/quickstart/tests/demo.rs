//! Tests of the README's first command.

use std::process::Command;

#[test]
fn demo_checks_the_deliveries_of_eight_nodes() {
    let ran = Command::new(env!("CARGO_BIN_EXE_demo")).output().unwrap();
    let stdout = String::from_utf8_lossy(&ran.stdout);
    assert!(ran.status.success(), "{stdout}{}", String::from_utf8_lossy(&ran.stderr));
    assert!(stdout.contains("delivered  15,120, each checked"), "{stdout}");
    assert!(stdout.ends_with("exactly once and in order.\n"), "{stdout}");
}

#[test]
fn arguments_are_rejected_with_the_command_that_takes_them() {
    let ran = Command::new(env!("CARGO_BIN_EXE_demo")).args(["--nodes", "4"]).output().unwrap();
    assert_eq!(ran.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&ran.stderr).contains("`cargo peerchannel`"));
}
