//! The environment variables that describe a job to the command of `consume`.
//!
//! Every name has one prefix that no option's variable has, and consists of ASCII letters, digits and `_`. A
//! publisher therefore cannot set a variable that means something to a shell or to this program.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use data_encoding::BASE64;
use peerchannel::channel::Headers;
use peerchannel_work::Job;

use crate::json::headers_text;

const PREFIX: &str = "PEERCHANNEL_JOB_";

/// Returns the names and values of a job's variables.
pub(super) fn variables(group: &str, job: &Job) -> BTreeMap<String, String> {
    let published = job.published.duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut variables = header_variables(&job.headers);
    variables.extend([
        variable("GROUP", group),
        variable("CHANNEL", job.channel.as_str()),
        variable("FROM", job.from.to_string()),
        variable("NAME", job.name.as_str()),
        variable("EPOCH", job.epoch.get().to_string()),
        variable("SEQ", job.sequence.get().to_string()),
        variable("PUBLISHED", published.as_millis().to_string()),
        variable("ATTEMPT", job.attempt.to_string()),
        variable("HEADERS", headers_text(&job.headers)),
    ]);
    variables.extend((!job.key.is_empty()).then(|| variable("KEY", &job.key)));
    variables.extend(job.id.as_ref().map(|id| variable("ID", id)));
    variables
}

/// Returns a variable for each header. If several headers map to one variable, the first has it.
fn header_variables(headers: &Headers) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    for (name, value) in headers.iter() {
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_").to_ascii_uppercase();
        let (name, value) = variable(&format!("HEADER_{name}"), value);
        variables.entry(name).or_insert(value);
    }
    variables
}

/// Builds a variable. A value that an environment cannot hold as text is Base64, under another name.
fn variable(name: &str, value: impl AsRef<[u8]>) -> (String, String) {
    match std::str::from_utf8(value.as_ref()) {
        Ok(text) if !text.contains('\0') => (format!("{PREFIX}{name}"), text.to_owned()),
        _ => (format!("{PREFIX}{name}_BASE64"), BASE64.encode(value.as_ref())),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn binary_value_is_base64_under_another_name() {
        let check = |value: &[u8], name: &str, text: &str| {
            assert_eq!(variable("KEY", value), (name.to_owned(), text.to_owned()));
        };
        check(b"$(a)\n", "PEERCHANNEL_JOB_KEY", "$(a)\n");
        check(b"a\0", "PEERCHANNEL_JOB_KEY_BASE64", "YQA=");
        check(b"\xff", "PEERCHANNEL_JOB_KEY_BASE64", "/w==");
    }

    #[test]
    fn header_names_become_identifiers() {
        let mut headers = Headers::new();
        for (name, value) in [("a-b", "first"), ("A_B", "second"), ("x=%%\n\u{e9}", "() { :; }")] {
            headers.append(name, value).unwrap();
        }
        let variables = header_variables(&headers);
        let pairs: Vec<_> =
            variables.iter().map(|(name, value)| (&name[PREFIX.len()..], &value[..])).collect();
        assert_eq!(pairs, [("HEADER_A_B", "first"), ("HEADER_X_____", "() { :; }")]);
    }

    #[test]
    fn no_option_has_a_variable_with_the_prefix() {
        let options = crate::args::Layer::command();
        let mut names = options.get_arguments().filter_map(clap::Arg::get_long).peekable();
        assert!(names.peek().is_some() && names.all(|name| !name.starts_with("job-")));
    }
}
