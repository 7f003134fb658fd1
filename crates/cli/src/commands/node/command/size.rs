//! Limits on the number of JSON values in a command. A parsed value takes up to a hundred times its bytes in the line.

use serde_json::Value;

/// Maximum number of values in a command. It fits the longest list of names or dead letters.
const VALUES_MAX: usize = 65_536;

/// Maximum number of values in a `ref`, which is kept until the command is answered (a guess).
const REFERENCE_VALUES_MAX: usize = 1024;

/// Checks a line before it is parsed.
pub(super) fn check_line(line: &[u8]) -> Result<(), String> {
    let mut values = 0;
    let mut is_in_string = false;
    let mut bytes = line.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            // One of these precedes every value of an array or object.
            b'[' | b'{' | b',' if !is_in_string => values += 1,
            _ => {}
        }
    }
    if values > VALUES_MAX {
        Err(format!("a command is limited to {VALUES_MAX} JSON values"))
    } else {
        Ok(())
    }
}

pub(super) fn check_reference(reference: &Value) -> Result<(), String> {
    if count(reference) > REFERENCE_VALUES_MAX {
        return Err(format!(
            "a `ref` is limited to {REFERENCE_VALUES_MAX} JSON values: use a number or a string"
        ));
    }
    Ok(())
}

/// The parser limits the depth of nesting.
fn count(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(count).sum::<usize>(),
        Value::Object(fields) => 1 + fields.values().map(count).sum::<usize>(),
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::node::command::Request;

    fn fault(reference: &str) -> Option<String> {
        let line = format!(r#"{{"cmd":"stats","ref":{reference}}}"#);
        Request::parse(line.as_bytes()).err().map(|malformed| malformed.detail)
    }

    #[test]
    fn many_small_values_are_refused_but_a_long_string_is_not() {
        let objects = |count| format!("[{}1]", r#"{"a":0},"#.repeat(count));
        assert_eq!(fault(&objects(500)), None);
        assert!(fault(&objects(600)).unwrap().contains("`ref` is limited"));
        assert!(fault(&objects(40_000)).unwrap().contains("a command is limited"));
        assert_eq!(fault(&format!(r#""\"{}""#, "[{,".repeat(40_000))), None);
    }

    #[test]
    fn error_does_not_repeat_a_long_field() {
        let line = format!(r#"{{"cmd":"{}"}}"#, "x".repeat(400_000));
        assert!(Request::parse(line.as_bytes()).unwrap_err().detail.len() < 1000);
    }
}
