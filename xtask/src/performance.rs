//! What was measured, kept: `benches/recorded.json` for the next comparison, and the table of
//! docs/performance.md for people.

mod comparison;
mod simulated;

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Map, Value, json};

use crate::root;

pub(crate) use comparison::Comparison;

/// Systems that are ours.
const OURS: [&str; 2] = ["ours", "unsigned"];

/// Where what was measured is kept.
const RECORDED: &str = "benches/recorded.json";

/// The columns, and what stands above them.
const COLUMNS: [(&str, &str); 7] = [
    ("raw", "raw QUIC"),
    ("ours", "ours"),
    ("unsigned", "ours, unsigned"),
    ("password", "ours, password"),
    ("iroh", "iroh-gossip"),
    ("gossipsub", "gossipsub"),
    ("zenoh", "zenoh"),
];

/// Between these lines of docs/performance.md stands the table.
const MARKS: [&str; 2] = ["<!-- measured: written by cargo xtask bench --record -->", "<!-- end -->"];

/// And between these what the simulator says.
const SIMULATED: [&str; 2] =
    ["<!-- simulated: taken from simulation.md by cargo xtask bench page -->", "<!-- end of it -->"];

/// Keeps the rows of a run in place of what was recorded of them before.
pub(crate) fn record(figures: &Path, args: &[&str]) -> Result<(), String> {
    let file = root().join(RECORDED);
    let mut recorded = read(&file).unwrap_or_else(|_| json!({}));
    let run = read(figures)?;
    let by = json!({
        "command": format!("cargo xtask bench {}", args.join(" ")).trim_end(),
        "commit": output("git", &["rev-parse", "--short", "HEAD"]),
        "date": output("date", &["+%Y-%m-%d"]),
        "machine": machine(),
        "void": run["void"],
    });
    let rows = recorded.as_object_mut().ok_or_else(|| format!("{RECORDED} is not a table of rows"))?;
    for row in array(&run["rows"]) {
        let name = row["row"].as_str().unwrap_or_default();
        rows.insert(name.to_owned(), json!({ "by": by, "row": row }));
    }
    let text = serde_json::to_string_pretty(&recorded).map_err(|e| e.to_string())? + "\n";
    fs::write(&file, text).map_err(|e| format!("{}: {e}", file.display()))?;
    println!("recorded: {RECORDED}");
    write_page()
}

/// Writes the table of docs/performance.md anew from what is recorded.
pub(crate) fn write_page() -> Result<(), String> {
    let page = root().join("docs/performance.md");
    let old = fs::read_to_string(&page).map_err(|e| format!("{}: {e}", page.display()))?;
    let new = with_tables(&old)?;
    fs::write(&page, new).map_err(|e| format!("{}: {e}", page.display()))?;
    println!("written: docs/performance.md");
    Ok(())
}

/// What was recorded, by row.
pub(crate) fn recorded() -> Result<Value, String> {
    read(&root().join(RECORDED))
}

/// Whether a recorded row was measured with `--quick`: other numbers than those of longer goes.
pub(crate) fn is_quick(entry: &Value) -> bool {
    text_of(&entry["by"]["command"]).split(' ').any(|word| word == "--quick")
}

/// Compares what a run left with what is recorded of these rows.
pub(crate) fn compare(figures: &Path, recorded: &Value, rows: &[&str]) -> Result<Comparison, String> {
    Ok(Comparison::new(&read(figures)?, recorded, rows))
}

/// One table a row, in the order of their names.
fn table(recorded: &Value) -> String {
    let empty = Map::new();
    let mut text = String::new();
    for (name, entry) in recorded.as_object().unwrap_or(&empty) {
        let (row, by) = (&entry["row"], &entry["by"]);
        let systems = array(&row["systems"]);
        let find = |name: &str| systems.iter().find(|system| system["system"] == name);
        let columns: Vec<&(&str, &str)> = COLUMNS.iter().filter(|(name, _)| find(name).is_some()).collect();
        let _ = writeln!(text, "\n### {name}\n\n{}.\n", row["title"].as_str().unwrap_or_default());
        let heads: String = columns.iter().map(|(_, head)| format!(" {head} |")).collect();
        let _ = writeln!(text, "| |{heads} wanted |\n|---|{}---|", "---:|".repeat(columns.len()));
        let mut lines: Vec<(&str, &str)> = Vec::new();
        for median in systems.iter().flat_map(|system| array(&system["medians"])) {
            let line = (text_of(&median["metric"]), text_of(&median["title"]));
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
        for (metric, title) in lines {
            let median =
                |system: &str| array(&find(system)?["medians"]).iter().find(|m| m["metric"] == metric);
            let cells: String = columns.iter().map(|(name, _)| cell(median(name), find(name))).collect();
            let wanted = OURS.iter().filter_map(|system| median(system)?["wanted"].as_str());
            let mut wanted: Vec<&str> = wanted.collect();
            wanted.dedup();
            let _ = writeln!(text, "| {title} |{cells} {} |", wanted.join(", unsigned "));
        }
        let void = array(&by["void"]).iter().any(|void| void == name);
        let slow = if void {
            "; **void** for the wanted numbers: raw QUIC had less than 70 % of the rate that they assume"
        } else {
            ""
        };
        let _ = writeln!(
            text,
            "\n`{}`, commit {}, {}, {}{slow}.",
            text_of(&by["command"]),
            text_of(&by["commit"]),
            text_of(&by["date"]),
            text_of(&by["machine"])
        );
    }
    text
}

/// A number; bold where it is not as wanted. It says so where not all goes of the system have one.
fn cell(median: Option<&Value>, system: Option<&Value>) -> String {
    let Some(median) = median else { return " – |".to_owned() };
    let shown = text_of(&median["shown"]);
    let goes = system.map_or(&[][..], |system| array(&system["goes"]));
    let useful = goes.iter().filter(|go| go["failed"].is_null()).count();
    let some = if useful < goes.len() { format!(" ({useful} of {})", goes.len()) } else { String::new() };
    if median["as_wanted"] == false { format!(" **{shown}**{some} |") } else { format!(" {shown}{some} |") }
}

/// The page with both tables as they are now.
fn with_tables(page: &str) -> Result<String, String> {
    let measured = with_table(page, MARKS, &table(&recorded()?));
    let simulated = simulated::table()?;
    let both = measured.and_then(|page| with_table(&page, SIMULATED, &simulated));
    both.ok_or_else(|| "docs/performance.md has lost its marks".to_owned())
}

fn with_table(page: &str, marks: [&str; 2], table: &str) -> Option<String> {
    let (before, rest) = page.split_once(marks[0])?;
    let (_, after) = rest.split_once(marks[1])?;
    Some(format!("{before}{}\n{table}\n{}{after}", marks[0], marks[1]))
}

fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = info.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or(std::env::consts::ARCH, |(_, model)| model);
    format!("{cores} cores of {model}, {}", std::env::consts::OS)
}

fn output(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).current_dir(root()).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default()
}

fn read(file: &Path) -> Result<Value, String> {
    let bytes = fs::read(file).map_err(|e| format!("{}: {e}", file.display()))?;
    serde_json::from_slice(&bytes).map_err(|e| format!("{}: {e}", file.display()))
}

fn array(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text_of(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_keeps_its_words_and_says_how_many_goes_gave_a_result() {
        let median = json!([{ "metric": "m", "title": "deliveries/s", "shown": "4", "as_wanted": false,
            "wanted": ">= 0.5x raw" }]);
        let (good, failed) = (json!({ "figures": {} }), json!({ "failed": "it hangs" }));
        let system = |name: &str, goes| json!({ "system": name, "medians": median, "goes": goes });
        let row = json!({ "title": "2 nodes", "systems": [
            system("ours", [good.clone(), good.clone()]),
            system("iroh", [good, failed.clone()]),
            { "system": "zenoh", "medians": [], "goes": [failed] },
        ]});
        let recorded = json!({ "r": { "row": row, "by": { "commit": "abc", "void": ["r"] } } });
        let page = format!("# Speed\n{}\nold\n{}\nNotes", MARKS[0], MARKS[1]);
        let page = with_table(&page, MARKS, &table(&recorded)).unwrap();
        assert!(
            page.starts_with("# Speed\n") && page.ends_with("\nNotes") && !page.contains("old"),
            "{page}"
        );
        assert!(page.contains("| deliveries/s | **4** | **4** (1 of 2) | – | >= 0.5x raw |"), "{page}");
        assert!(page.contains("commit abc") && page.contains("**void** for the wanted"), "{page}");
    }

    #[test]
    fn the_page_shows_what_is_recorded() {
        let page = fs::read_to_string(root().join("docs/performance.md")).unwrap();
        assert!(page == with_tables(&page).unwrap(), "`cargo xtask bench page` writes it anew");
    }
}
