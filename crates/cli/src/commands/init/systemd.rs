//! Runs this machine's service as a systemd unit: of the system for root, and otherwise of the user.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::process::Command;

use super::create_folder;
use crate::args::{config_folder, default_path};
use crate::failure::Failure;
use crate::new_file::{self, Readers};
use crate::output::tell;
use crate::printable::{printable, shell_word};

const NAME: &str = "peerchannel.service";
const PACKAGED: &str = "/usr/lib/systemd/system/peerchannel.service";

/// A unit file that may not have been written yet.
pub(super) struct Unit {
    path: PathBuf,
    text: String,
    /// The arguments of `peerchannel`.
    arguments: Vec<OsString>,
}

impl Unit {
    /// Prepares the unit that runs `arguments` with the configuration file `config`. Fails if a different one exists.
    pub(super) fn new(mut arguments: Vec<OsString>, config: &Path) -> Result<Self, Failure> {
        let program = std::env::current_exe()
            .map_err(|error| Failure::runtime(format!("cannot find this program's path: {error}")))?;
        let config_home = config_folder().and_then(|folder| Some(folder.parent()?.to_owned()));
        let config_home =
            config_home.ok_or_else(|| Failure::usage("a service needs a user with a home folder"))?;
        if default_path().as_deref() != Some(config) {
            arguments.extend(["--config".into(), config.into()]);
        }
        let folder = if is_root() { "/etc/systemd/system".into() } else { config_home.join("systemd/user") };
        let unit =
            Self { path: folder.join(NAME), text: unit_text(&program, &arguments, &config_home), arguments };
        if unit.path.exists() && !unit.is_written() {
            return Err(Failure::runtime(format!(
                "{} is a different service, and `init` overwrites nothing: run `{} disable --now peerchannel`, and \
                 delete that file",
                unit.path.display(),
                with_scope("systemctl"),
            )));
        }
        Ok(unit)
    }

    pub(super) fn is_written(&self) -> bool {
        let size = self.path.metadata().map(|metadata| metadata.len());
        size.is_ok_and(|size| size == self.text.len() as u64)
            && std::fs::read(&self.path).is_ok_and(|text| text == self.text.as_bytes())
    }

    /// Writes, enables and starts the unit. Without systemd, prints what to run instead, and returns `false`.
    pub(super) async fn start(self, is_config_changed: bool) -> Result<bool, Failure> {
        if let Err(why) = systemctl(&["show-environment"]).await {
            let words: Vec<_> = self.arguments.iter().map(shell_word).collect();
            tell(&format!(
                "warning: the service is not running, because systemd is unavailable ({why}); run this now, and have \
                 it started at boot:\n  peerchannel {}",
                words.join(" ")
            ));
            return Ok(false);
        }
        let mut steps = vec![&["daemon-reload"][..], &["enable", "--now", NAME]];
        // `enable --now` would leave the Debian package's service running, whose unit this one overrides.
        let overrides_package = !self.is_written() && is_root() && Path::new(PACKAGED).exists();
        if overrides_package || (is_config_changed && self.is_written()) {
            steps.push(&["restart", NAME]);
        }
        if !self.is_written() {
            self.path.parent().map_or(Ok(()), create_folder)?;
            new_file::replace(&self.path, self.text.as_bytes(), Readers::All)?;
        }
        for arguments in steps {
            let started = systemctl(arguments).await;
            started
                .map_err(|why| Failure::runtime(format!("cannot start {}: {why}", self.path.display())))?;
        }
        tell(&printable(&format!("started {}; `{}` prints its log", self.path.display(), log_command())));
        if !is_root()
            && let Err(why) = run("loginctl", &["--no-ask-password", "enable-linger"]).await
        {
            tell(&format!(
                "warning: the service runs only while you are logged in ({why}); `sudo loginctl enable-linger $USER` \
                 starts it at boot"
            ));
        }
        Ok(true)
    }
}

/// Returns the command that prints the service's log.
pub(super) fn log_command() -> String {
    format!("{} -u peerchannel", with_scope("journalctl"))
}

fn with_scope(program: &str) -> String {
    if is_root() { program.to_owned() } else { format!("{program} --user") }
}

fn unit_text(program: &Path, arguments: &[OsString], config_home: &Path) -> String {
    // Only arguments are subject to the expansion of variables.
    let arguments: Vec<_> = arguments.iter().map(|word| quoted(word).replace('$', "$$")).collect();
    let mut variable = OsString::from("XDG_CONFIG_HOME=");
    variable.push(config_home);
    format!(
        "[Unit]\n\
         Description=Peer Channel\n\
         Wants=network-online.target\n\
         After=network-online.target\n\
         StartLimitIntervalSec=0\n\
         \n\
         [Service]\n\
         ExecStart={} {}\n\
         Environment={}\n\
         NoNewPrivileges=yes\n\
         Restart=on-failure\n\
         RestartSec=5\n\
         \n\
         [Install]\n\
         WantedBy={}\n",
        quoted(program.as_os_str()),
        arguments.join(" "),
        quoted(&variable),
        if is_root() { "multi-user.target" } else { "default.target" },
    )
}

/// Quotes one word as systemd.syntax(7) requires, and escapes the specifiers of systemd.unit(5).
fn quoted(word: &OsStr) -> String {
    let mut text = String::from('"');
    for byte in word.as_encoded_bytes() {
        match byte {
            b'%' => text += "%%",
            b' '..=b'~' if !b"\"\\".contains(byte) => text.push(char::from(*byte)),
            _ => text += &format!("\\x{byte:02x}"),
        }
    }
    text + "\""
}

async fn systemctl(arguments: &[&str]) -> Result<(), String> {
    let scope = if is_root() { "--system" } else { "--user" };
    run("systemctl", &[&[scope], arguments].concat()).await
}

async fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output().await;
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(format!("{program}: {}", printable(&said.trim().replace('\n', " "))))
}

#[cfg(unix)]
fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

#[cfg(not(unix))]
const fn is_root() -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_a_unit_stay_text() {
        let text = unit_text(Path::new("/a b/pc"), &["$x%h\"\nUser=y".into()], Path::new("/c%"));
        assert!(text.contains("\nExecStart=\"/a b/pc\" \"$$x%%h\\x22\\x0aUser=y\"\n"), "{text}");
        assert!(text.contains("\nEnvironment=\"XDG_CONFIG_HOME=/c%%\"\n"), "{text}");
    }
}
