//! Test helpers that extract command and field names from the JSON parser's error messages. The names are
//! compared with docs/reference/json.md.

use std::collections::BTreeSet;

use super::command::Request;

/// Returns the names of all commands.
pub(crate) fn commands() -> BTreeSet<String> {
    expected(r#"{"cmd":"no such command"}"#)
}

/// Returns the field names of a command.
pub(crate) fn fields(command: &str) -> BTreeSet<String> {
    expected(&format!(r#"{{"cmd":"{command}","no such field":0}}"#))
}

/// Returns the parse error for a line, if any.
pub(crate) fn fault(line: &str) -> Option<String> {
    Request::parse(line.as_bytes()).err().map(|malformed| malformed.detail)
}

/// Returns the valid names that the parse error for `line` lists. The error gives the unknown name first and
/// then the valid ones, each in backticks.
fn expected(line: &str) -> BTreeSet<String> {
    let fault = fault(line).unwrap();
    assert!(fault.contains("no such"), "{fault}");
    fault.split('`').skip(3).step_by(2).map(ToOwned::to_owned).collect()
}
