//! Adds keys to the configuration file, and leaves what it has as it is.

use std::path::{Path, PathBuf};

use peerchannel::MeshName;
use toml::{Table, Value};

use super::{absolute, create_folder};
use crate::args::{ConfigFile, Layer, Settings, check_file, mesh_of, service, text_of_file};
use crate::failure::Failure;
use crate::new_file::{self, Readers};
use crate::output::tell;
use crate::printable::printable;

/// A configuration file, and the lines to put before its text. A line after the text could end up in a table.
pub(super) struct ConfigUpdate {
    path: PathBuf,
    text: String,
    keys: Table,
    added: String,
}

impl ConfigUpdate {
    /// Reads the file if it exists. Fails if it is for another mesh.
    pub(super) fn open(settings: &Settings, mesh: &MeshName) -> Result<Self, Failure> {
        let (path, text) = match &settings.config_file {
            ConfigFile::Named(path) | ConfigFile::Default(path) => (path, text_of_file(path)?),
            ConfigFile::Missing(path) => (path, String::new()),
            ConfigFile::None => {
                return Err(Failure::usage(
                    "there is no configuration file to write: name one with --config FILE",
                ));
            }
        };
        // The settings were read from this text, so it is valid.
        let keys: Table = text.parse().unwrap_or_default();
        if let Some(other) = keys.get("mesh").and_then(Value::as_str).and_then(mesh_of)
            && other != mesh.normalized()
        {
            return Err(Failure::runtime(format!(
                "{} is for the mesh {:?}, and `init` overwrites nothing: move that file away, or give the second mesh \
                 its own with --config FILE",
                settings.config_file,
                other.as_str()
            )));
        }
        Ok(Self { path: absolute(path)?, text, keys, added: String::new() })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Adds options for all commands.
    pub(super) fn add_shared(&mut self, options: &Layer) -> Result<(), Failure> {
        let mut table = options.to_table()?;
        if self.keys.contains_key("mesh") {
            table.remove("mesh");
        }
        let lines = self.lines(table, "")?;
        self.added.insert_str(0, &lines);
        Ok(())
    }

    /// Adds options for the service.
    pub(super) fn add_service(&mut self, options: &Layer) -> Result<(), Failure> {
        let lines = self.lines(options.to_table()?, &format!("{}.", service::TABLE))?;
        if !lines.is_empty() {
            self.added += &format!(
                "\n# Only `archive` and `mqtt` use these. Other commands connect to that process.\n{lines}"
            );
        }
        Ok(())
    }

    /// Returns a line for each option that the file lacks. Fails if it has another value.
    fn lines(&self, options: Table, prefix: &str) -> Result<String, Failure> {
        let service = self.keys.get(service::TABLE).and_then(Value::as_table).filter(|_| !prefix.is_empty());
        let mut lines = String::new();
        for (key, value) in options {
            let mut present = service.into_iter().flatten().chain(&self.keys);
            match present.find(|(name, _)| name.replace('_', "-") == key) {
                None => lines += &format!("{prefix}{key} = {value}\n"),
                Some((_, present)) if *present == value => {}
                Some((_, present)) => {
                    return Err(Failure::runtime(format!(
                        "{} has {key} = {present}, and `init` overwrites nothing: change it there, or omit --{key}",
                        self.path.display()
                    )));
                }
            }
        }
        Ok(lines)
    }

    /// Fails if the new lines contradict the file.
    pub(super) fn check(&self) -> Result<(), Failure> {
        check_file(&self.new_text()).map_err(|why| {
            let path = self.path.display();
            Failure::runtime(format!(
                "cannot add these lines to {path}, so edit it by hand: {why}\n{}",
                self.added
            ))
        })
    }

    fn new_text(&self) -> String {
        if self.text.is_empty() { self.added.clone() } else { format!("{}\n{}", self.added, self.text) }
    }

    pub(super) fn save(self) -> Result<(), Failure> {
        if self.added.is_empty() {
            return Ok(());
        }
        // The file may be a link into a repository of dotfiles.
        let target = self.path.canonicalize().unwrap_or_else(|_| self.path.clone());
        target.parent().map_or(Ok(()), create_folder)?;
        new_file::replace(&target, self.new_text().as_bytes(), Readers::Owner)?;
        let action = if self.text.is_empty() { "wrote" } else { "added to" };
        tell(&printable(&format!("{action} {}", self.path.display())));
        Ok(())
    }
}
