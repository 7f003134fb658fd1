//! The license texts of the crates in a distributed binary.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::process::at;
use crate::root;

/// The beginnings of the names of files that have a license.
const LICENSE_FILES: [&str; 3] = ["LICEN", "COPYING", "NOTICE"];

/// Returns each distinct license text with the crates that have it. `messages` is the JSON output of the build of
/// `binary` for `target`.
pub(crate) fn of_artifacts(binary: &str, target: &str, messages: &str) -> Result<String, String> {
    let mut crates_by_text = BTreeMap::<String, BTreeSet<String>>::new();
    for message in messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        let is_linked = message["filenames"][0].as_str().is_some_and(|file| file.contains(target));
        let Some(manifest) = message["manifest_path"].as_str().map(Path::new) else { continue };
        let Some(folder) = manifest.parent().filter(|_| is_linked) else { continue };
        if folder.starts_with(root().join("crates")) {
            continue;
        }
        for text in license_texts(folder)? {
            let name = folder.file_name().unwrap_or_default().to_string_lossy();
            crates_by_text.entry(text).or_default().insert(name.into_owned());
        }
    }
    let mut notices =
        format!("{binary} contains these Rust crates, and Rust's standard library (MIT OR Apache-2.0).\n");
    for (text, crates) in crates_by_text {
        notices += &format!("\n==== {} ====\n\n{text}\n", Vec::from_iter(crates).join(", "));
    }
    Ok(notices)
}

/// Returns the contents of a crate's license files, or else the license that its manifest names.
fn license_texts(folder: &Path) -> Result<Vec<String>, String> {
    let mut texts = Vec::new();
    for entry in fs::read_dir(folder).map_err(at(folder))? {
        let file = entry.map_err(at(folder))?.path();
        let name = file.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
        if file.is_file() && LICENSE_FILES.iter().any(|start| name.starts_with(start)) {
            texts.push(String::from_utf8_lossy(&fs::read(&file).map_err(at(&file))?).trim().to_owned());
        }
    }
    if texts.is_empty() {
        let manifest = folder.join("Cargo.toml");
        let manifest = fs::read_to_string(&manifest).map_err(at(&manifest))?;
        texts.extend(manifest.lines().find(|line| line.starts_with("license")).map(str::to_owned));
    }
    Ok(texts)
}
