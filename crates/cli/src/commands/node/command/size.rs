//! The limit on the number of JSON values in a command. A parsed value takes up to a hundred times its bytes in the line.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::json::Reference;

/// Maximum number of values in a command, apart from its `ref`. It fits the longest list of names or dead letters.
const VALUES_MAX: usize = 65_536;

/// The fields of a command, and its `ref`.
type Parsed = (Map<String, Value>, Option<Reference>);

#[derive(Deserialize)]
struct WithReference {
    #[serde(rename = "ref")]
    reference: Reference,
}

/// Parses a line, unless it has too many values.
pub(super) fn parse_line(line: &[u8]) -> Result<Parsed, String> {
    let malformed = |error: serde_json::Error| format!("not a JSON object: {error}");
    let values = count_values(line);
    if values <= VALUES_MAX {
        let mut object: Map<String, Value> = serde_json::from_slice(line).map_err(malformed)?;
        let reference = object.remove("ref").as_ref().map(Reference::new);
        return Ok((object, reference));
    }
    match serde_json::from_slice(line) {
        Ok(WithReference { reference })
            if values <= VALUES_MAX + count_values(reference.text().as_bytes()) =>
        {
            Ok((parse_without_reference(line).map_err(malformed)?, Some(reference)))
        }
        _ => Err(format!("a command is limited to {VALUES_MAX} JSON values")),
    }
}

fn parse_without_reference(line: &[u8]) -> serde_json::Result<Map<String, Value>> {
    let mut fields: BTreeMap<String, &RawValue> = serde_json::from_slice(line)?;
    fields.remove("ref");
    fields.into_iter().map(|(name, text)| Ok((name, serde_json::from_str(text.get())?))).collect()
}

fn count_values(text: &[u8]) -> usize {
    let mut values = 0;
    let mut is_in_string = false;
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            // One of these precedes every value of an array or object.
            b'[' | b'{' | b',' if !is_in_string => values += 1,
            _ => {}
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use crate::commands::node::command::Request;

    fn fault(field: &str, value: &str) -> Option<String> {
        let line = format!(r#"{{"cmd":"stats","{field}":{value}}}"#);
        Request::parse(line.as_bytes()).err().map(|malformed| malformed.detail)
    }

    #[test]
    fn many_small_values_are_refused_except_in_a_reference() {
        let objects = format!("[{}1]", r#"{"a":0},"#.repeat(40_000));
        assert_eq!(fault("ref", &objects), None);
        assert!(fault("other", &objects).unwrap().contains("a command is limited"));
        assert!(fault("other", &format!(r#"{objects},"ref":1"#)).unwrap().contains("a command is limited"));
    }

    #[test]
    fn long_string_is_one_value() {
        let string = format!(r#""\"{}""#, "[{,".repeat(40_000));
        assert!(fault("other", &string).unwrap().contains("unknown field"));
    }

    #[test]
    fn error_does_not_repeat_a_long_field() {
        let line = format!(r#"{{"cmd":"{}"}}"#, "x".repeat(400_000));
        assert!(Request::parse(line.as_bytes()).unwrap_err().detail.len() < 1000);
    }
}
