//! Recording of a benchmark run's results in docs/internals/performance.md.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::root;

const PAGE: &str = "docs/internals/performance.md";

/// Systems in the order of their columns, with their headings.
const COLUMNS: [(&str, &str); 8] = [
    ("raw", "raw quinn"),
    ("zenoh", "zenoh"),
    ("nats", "NATS"),
    ("iroh", "iroh-gossip"),
    ("gossipsub", "gossipsub"),
    ("ours", "ours"),
    ("unsigned", "ours, unsigned"),
    ("password", "ours, password"),
];

/// Replaces one section of docs/internals/performance.md with the results of a run of `cargo xtask bench ARGS`.
pub(crate) fn record(section: &str, figures: &Path, args: &[&str]) -> Result<(), String> {
    let read = |file: &Path| fs::read_to_string(file).map_err(|e| format!("{}: {e}", file.display()));
    let run = serde_json::from_str(&read(figures)?).map_err(|e| format!("{}: {e}", figures.display()))?;
    let command = [&["cargo xtask bench"], args].concat().join(" ");
    let text = format!("{}\n`{command}` at commit {}, on {}.\n", table(&run), commit(), machine());
    let page = root().join(PAGE);
    let new = replace(&read(&page)?, section, &text)
        .ok_or_else(|| format!("{PAGE} has no marks for `{section}`"))?;
    fs::write(&page, new).map_err(|e| format!("{}: {e}", page.display()))?;
    println!("written: {PAGE}");
    Ok(())
}

/// Renders a Markdown table with one line per benchmark row and metric.
fn table(run: &Value) -> String {
    let rows = array(&run["rows"]);
    let is_measured = |name: &str| rows.iter().any(|row| !medians(row, name).is_empty());
    let columns: Vec<_> = COLUMNS.into_iter().filter(|(name, _)| is_measured(name)).collect();
    let headings: String = columns.iter().map(|(_, heading)| format!(" {heading} |")).collect();
    let mut text = format!("| Row | Metric |{headings}\n|---|---|{}\n", "---:|".repeat(columns.len()));
    for row in rows {
        let mut name = format!("`{}`", text_of(&row["row"]));
        for metric in medians(row, "ours") {
            let of = |system| medians(row, system).iter().find(|median| median["metric"] == metric["metric"]);
            let cells: String = columns.iter().map(|(system, _)| cell(of(system))).collect();
            let (name, title) = (std::mem::take(&mut name), text_of(&metric["title"]));
            let _ = writeln!(text, "| {name} | {title} |{cells}");
        }
    }
    text
}

fn medians<'a>(row: &'a Value, system: &str) -> &'a [Value] {
    array(&row["systems"])
        .iter()
        .find(|found| found["system"] == system)
        .map_or(&[], |found| array(&found["medians"]))
}

fn cell(median: Option<&Value>) -> String {
    match median {
        None => " |".to_owned(),
        Some(median) => format!(" {} |", text_of(&median["shown"])),
    }
}

fn replace(page: &str, section: &str, text: &str) -> Option<String> {
    let (begin, end) = (format!("<!-- {section}: written by cargo xtask bench --record -->"), "<!-- end -->");
    let (before, rest) = page.split_once(&begin)?;
    let (_, after) = rest.split_once(end)?;
    Some(format!("{before}{begin}\n\n{text}\n{end}{after}"))
}

fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = info.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or(std::env::consts::ARCH, |(_, model)| model);
    format!("{cores} cores of {model}, {}", std::env::consts::OS)
}

fn commit() -> String {
    let output = Command::new("git").args(["rev-parse", "--short", "HEAD"]).current_dir(root()).output();
    output.map_or_default(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn array(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text_of(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn table_has_each_system_without_targets() {
        let ours = json!({ "metric": "rate", "title": "per second", "shown": "2", "met": false, "target": "0.5 (>= 1)" });
        let raw = json!({ "metric": "rate", "shown": "4" });
        let systems = json!([{ "system": "ours", "medians": [ours] }, { "system": "raw", "medians": [raw] }]);
        let table = table(&json!({ "rows": [{ "row": "flood", "systems": systems }] }));
        assert_eq!(table.lines().last(), Some("| `flood` | per second | 4 | 2 |"));
    }

    #[test]
    fn replacing_one_section_keeps_the_others() {
        let page = fs::read_to_string(root().join(PAGE)).unwrap();
        for (section, other) in [("comparison", "`resolver` | resolves/s"), ("resolver", "`flood-256-10` |")]
        {
            let new = replace(&page, section, "new figures\n").unwrap();
            assert!(new.contains("new figures") && new.contains(other), "{section}");
        }
    }
}
