//! The replay of a transcript, which lists a release's JSON commands and the replies that programs rely on.
//!
//! Each line is a JSON object with some of these fields. Empty lines, and those that begin with `#`, are ignored.
//!
//! | Field | Meaning |
//! |---|---|
//! | `node`, `call`, `payload` | Starts a call at the node of that name, which is opened at its first use. |
//! | `as` | Names the call. Its handle becomes the variable of that name. |
//! | `wait` | Instead of starting a call, continues with the one of that name. |
//! | `reply` or `error` | Waits for the call, which must succeed or fail with this JSON. |
//! | `replyPayload` | The payload of that reply. By default it is empty. |
//!
//! A text that begins with `$` is a variable, and its first use in a reply sets it. In a reply, `"<text>"` and
//! `"<number>"` stand for any value of that type. Objects may have further members, and arrays further elements.

use std::collections::BTreeMap;

use serde_json::Value;

use super::driver::{Call, Driver};

const PC_OK: i64 = 0;
const PC_FAILED: i64 = -1;

/// Makes the calls of a transcript, and fails at the first reply that differs.
pub(super) fn replay(transcript: &str, driver: &mut Driver) -> Result<(), String> {
    let mut replay =
        Replay { driver, nodes: BTreeMap::new(), calls: BTreeMap::new(), variables: Variables::default() };
    for (index, line) in transcript.lines().enumerate() {
        if !line.is_empty() && !line.starts_with('#') {
            replay.step(line).map_err(|error| format!("line {}: {error}", index + 1))?;
        }
    }
    Ok(())
}

struct Replay<'a> {
    driver: &'a mut Driver,
    nodes: BTreeMap<String, i64>,
    calls: BTreeMap<String, Call>,
    variables: Variables,
}

impl Replay<'_> {
    fn step(&mut self, line: &str) -> Result<(), String> {
        let step: Value = serde_json::from_str(line).map_err(|error| error.to_string())?;
        let call = match step["wait"].as_str() {
            Some(name) => *self.calls.get(name).ok_or_else(|| format!("no call is named {name}"))?,
            None => self.start(&step)?,
        };
        let (status, expected) = match (step.get("reply"), step.get("error")) {
            (Some(reply), _) => (PC_OK, reply),
            (None, Some(error)) => (PC_FAILED, error),
            (None, None) if step["as"].is_string() => return Ok(()),
            (None, None) => return Err("the call has neither a name nor an expected reply".to_owned()),
        };
        let reply = self.driver.wait(call)?;
        if reply.status != status || !self.variables.matches(expected, &reply.json) {
            return Err(format!(
                "expected status {status} and {expected}, got {} and {}",
                reply.status, reply.json
            ));
        }
        let payload = step["replyPayload"].as_str().unwrap_or_default();
        if reply.payload != payload {
            return Err(format!("expected the payload {payload:?}, got {:?}", reply.payload));
        }
        Ok(())
    }

    fn start(&mut self, step: &Value) -> Result<Call, String> {
        let name = step["node"].as_str().ok_or("the call has no node")?;
        if !self.nodes.contains_key(name) {
            self.nodes.insert(name.to_owned(), self.driver.open()?);
        }
        let command = self.variables.expand(&step["call"]);
        let call =
            self.driver.call(self.nodes[name], &command, step["payload"].as_str().unwrap_or_default())?;
        if let Some(name) = step["as"].as_str() {
            self.calls.insert(name.to_owned(), call);
            self.variables.0.insert(format!("${name}"), call.handle.into());
        }
        Ok(call)
    }
}

/// The value of each variable, by its name with the `$`.
#[derive(Default)]
struct Variables(BTreeMap<String, Value>);

impl Variables {
    fn expand(&self, value: &Value) -> Value {
        match value {
            Value::String(text) => self.0.get(text).unwrap_or(value).clone(),
            Value::Array(elements) => elements.iter().map(|element| self.expand(element)).collect(),
            Value::Object(members) => {
                members.iter().map(|(name, member)| (name, self.expand(member))).collect()
            }
            _ => value.clone(),
        }
    }

    /// Returns whether `actual` has all that `expected` has, and sets the variables that have no value yet.
    fn matches(&mut self, expected: &Value, actual: &Value) -> bool {
        match (expected, actual) {
            (Value::String(text), _) if text == "<text>" => actual.is_string(),
            (Value::String(text), _) if text == "<number>" => actual.is_number(),
            (Value::String(text), _) if text.starts_with('$') => {
                self.0.entry(text.clone()).or_insert_with(|| actual.clone()) == actual
            }
            (Value::Array(expected), Value::Array(actual)) => {
                expected.len() <= actual.len()
                    && expected.iter().zip(actual).all(|(expected, actual)| self.matches(expected, actual))
            }
            (Value::Object(expected), Value::Object(actual)) => expected.iter().all(|(name, expected)| {
                actual.get(name).is_some_and(|actual| self.matches(expected, actual))
            }),
            _ => expected == actual,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reply_may_grow_but_not_shrink_or_change() {
        let expected = json!({ "id": "<text>", "list": ["<number>", null] });
        let matches = |actual| Variables::default().matches(&expected, &actual);
        assert!(matches(json!({ "id": "a", "list": [1, null, 3], "more": true })));
        assert!(!matches(json!({ "list": [1, null] })));
        assert!(!matches(json!({ "id": "a", "list": [1] })));
        assert!(!matches(json!({ "id": 1, "list": [1, null] })));
        assert!(!matches(json!({ "id": "a", "list": [1, 2] })));
    }

    #[test]
    fn variable_keeps_its_first_value() {
        let mut variables = Variables::default();
        assert!(variables.matches(&json!(["$id"]), &json!([7])));
        assert!(!variables.matches(&json!("$id"), &json!(8)));
        assert_eq!(variables.expand(&json!({ "to": ["$id", "x"] })), json!({ "to": [7, "x"] }));
    }
}
