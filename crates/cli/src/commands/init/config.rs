//! Adds keys to the configuration file, and leaves what it has as it is.

use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use peerchannel::MeshName;
use toml::{Table, Value};

use super::{absolute, create_folder};
use crate::args::{ConfigFile, Layer, Settings, check_file, service, text_of_file};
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
    /// The lines to put after the header `[service]`, if the text has one.
    added_to_table: String,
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
        if let Some(other) = settings.mesh_of_file()
            && other != mesh.normalized()
        {
            return Err(Failure::runtime(format!(
                "{} is for the mesh {:?}, and `init` overwrites nothing: move that file away, or give the second mesh \
                 its own with --config FILE",
                settings.config_file,
                other.as_str()
            )));
        }
        Ok(Self { path: absolute(path)?, text, keys, added: String::new(), added_to_table: String::new() })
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
        let prefix = format!("{}.", service::TABLE);
        let lines = self.lines(options.to_table()?, &prefix)?;
        if self.text.lines().any(is_service_header) {
            self.added_to_table =
                lines.split_inclusive('\n').map(|line| line.trim_start_matches(&prefix)).collect();
        } else if !lines.is_empty() {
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
        let mut text = self.added.clone();
        if !text.is_empty() && !self.text.is_empty() {
            text.push('\n');
        }
        for line in self.text.lines() {
            text.extend([line, "\n"]);
            if is_service_header(line) {
                text += &self.added_to_table;
            }
        }
        text
    }

    /// Writes the file, and returns whether anything was added.
    pub(super) fn save(self) -> Result<bool, Failure> {
        if self.added.is_empty() && self.added_to_table.is_empty() {
            return Ok(false);
        }
        // The file may be a link into a repository of dotfiles.
        let target = self.path.canonicalize().unwrap_or_else(|_| self.path.clone());
        let before = target.metadata().ok();
        if before.is_some() && text_of_file(&target)? != self.text {
            return Err(Failure::runtime(format!(
                "{} has changed meanwhile: run this again",
                self.path.display()
            )));
        }
        target.parent().map_or(Ok(()), create_folder)?;
        new_file::replace(&target, self.new_text().as_bytes(), Readers::Owner)?;
        if let Some(before) = &before {
            restore_access(&target, before).map_err(|error| {
                Failure::runtime(format!(
                    "cannot restore the owner and mode of {}: {error}",
                    target.display()
                ))
            })?;
        }
        let action = if before.is_some() { "added to" } else { "wrote" };
        tell(&printable(&format!("{action} {}", self.path.display())));
        Ok(true)
    }
}

fn is_service_header(line: &str) -> bool {
    line.split('#').next().is_some_and(|code| code.trim() == "[service]")
}

fn restore_access(path: &Path, before: &Metadata) -> io::Result<()> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::{MetadataExt as _, chown};

        chown(path, Some(before.uid()), Some(before.gid()))?;
    }
    fs::set_permissions(path, before.permissions())
}
