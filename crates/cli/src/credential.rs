//! Loading of the credential for joining a mesh: certificate files and the mesh password. The password comes
//! from a file, a variable or a prompt, never from the command line.

mod certificate;
mod member;

use std::env::VarError;
use std::fmt;
use std::io::ErrorKind;
use std::path::PathBuf;

use data_encoding::HEXLOWER;
use peerchannel::{CertificateFiles, Ticket};
use zeroize::Zeroizing;

pub(crate) use self::member::member_file;
use crate::args::{CUT_TICKET, MeshOptions, Settings, Temporary, is_start_of_ticket};
use crate::failure::Failure;
use crate::private_file;
use crate::signals::Stop;

/// The environment variable that holds the mesh password if no credential option is given.
pub(crate) const VARIABLE: &str = "PEERCHANNEL_PASSWORD";

/// The credential with which to join.
#[derive(Debug)]
pub(crate) enum Credential {
    /// No credential: anyone who knows the mesh name can join.
    Open,
    /// A ticket that grants admission. The ticket itself is passed to the library as a resolver.
    Ticket,
    /// The mesh's password.
    Password(Secret),
    /// A member file, which a ticket may create.
    Member(PathBuf),
    /// A certificate.
    Certificate(CertificateFiles),
    /// A password and a certificate.
    Both(Secret, CertificateFiles),
}

/// A password that is redacted in `Debug` output and zeroized on drop.
pub(crate) struct Secret(pub(crate) Zeroizing<String>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl Credential {
    /// Loads the credential for a mesh. Prompts only with `--ask-password`.
    pub(crate) async fn find(
        mesh: &str,
        options: &MeshOptions,
        settings: &Settings,
        stop: &mut Stop,
    ) -> Result<Self, Failure> {
        match options.temporary {
            Some(Temporary::Host) => {
                let password = HEXLOWER.encode(&rand::random::<[u8; 16]>());
                return Ok(Self::Password(Secret(Zeroizing::new(password))));
            }
            Some(Temporary::Guest) => return Ok(Self::Ticket),
            None => {}
        }
        if options.open {
            return Ok(Self::Open);
        }
        if let Some(path) = &options.member_file {
            return Ok(Self::Member(path.clone()));
        }
        let certificate = certificate::files(options)?;
        let chosen =
            options.has_credential() || certificate.is_some() || std::env::var_os(VARIABLE).is_some();
        if !chosen && tickets(options).any(|ticket| ticket.grant().is_some()) {
            return Ok(Self::Ticket);
        }
        if !chosen {
            return Err(Failure::usage(missing(mesh, options) + &settings.credential_note()));
        }
        if options.has_credential() || certificate.is_none() {
            let password = Secret(password(mesh, options, stop).await?);
            return Ok(match certificate {
                None => Self::Password(password),
                Some(files) => Self::Both(password, files),
            });
        }
        Ok(certificate.map_or(Self::Open, Self::Certificate))
    }
}

/// Returns the error message for options without a credential.
fn missing(mesh: &str, options: &MeshOptions) -> String {
    if is_start_of_ticket(mesh) {
        return CUT_TICKET.to_owned();
    }
    if tickets(options).next().is_some() {
        return format!(
            "this ticket locates {mesh:?} but grants no admission: add the mesh's credential \
             (--password-file FILE or --ask-password; --member-file; --ca, --cert and --key; or --open), or, for a \
             password mesh, use a ticket from `peerchannel invite MESH --admit --ask-password`"
        );
    }
    format!(
        "joining {mesh:?} needs a credential: --password-file FILE, --password-env VAR or --ask-password; \
         --ca, --cert and --key for a certificate mesh; an admitting --ticket-file; a --member-file from \
         `peerchannel create` or `peerchannel enroll`; or --open for a mesh that anyone can join by name. \
         `peerchannel init` sets up a machine once, so that commands need none of these"
    )
}

/// Returns the tickets among the resolver options. Skips malformed tickets, which are reported later, when
/// joining.
fn tickets(options: &MeshOptions) -> impl Iterator<Item = Ticket> {
    options.resolver.iter().filter_map(|uri| uri.parse().ok())
}

/// Reads the password from the configured source.
async fn password(mesh: &str, options: &MeshOptions, stop: &mut Stop) -> Result<Zeroizing<String>, Failure> {
    if let Some(path) = &options.password_file {
        return private_file::read("--password-file", path);
    }
    if let Some(name) = &options.password_env {
        let named = variable_text(name);
        let password = std::env::var(name).map_err(|error| {
            let why = match error {
                VarError::NotPresent => "is not set: give the name of a variable that holds the password",
                VarError::NotUnicode(_) => "is not valid UTF-8",
            };
            Failure::runtime(format!("--password-env: {named} {why}"))
        })?;
        return not_empty(Zeroizing::new(password), &named);
    }
    if options.ask_password {
        return not_empty(ask(mesh, stop).await?, "what was typed");
    }
    match std::env::var(VARIABLE) {
        Ok(password) => not_empty(Zeroizing::new(password), &format!("the variable {VARIABLE}")),
        Err(_) => Err(Failure::usage(format!("the variable {VARIABLE} is not valid UTF-8"))),
    }
}

/// Prompts for the password. The prompt cannot be cancelled, so it runs on a blocking thread. If a signal
/// arrives, this function restores the terminal settings.
async fn ask(mesh: &str, stop: &mut Stop) -> Result<Zeroizing<String>, Failure> {
    let terminal = terminal::State::save();
    let text = format!("Password for {mesh}: ");
    let typed = tokio::task::spawn_blocking(move || rpassword::prompt_password(text));
    let typed = tokio::select! {
        typed = typed => typed.unwrap_or_else(|error| Err(std::io::Error::other(error))),
        () = stop.requested() => {
            terminal.restore();
            return Err(Failure::Interrupted);
        }
    };
    typed.map(Zeroizing::new).map_err(|error| match error.kind() {
        // Ctrl-C, read as a key.
        ErrorKind::Interrupted => Failure::Interrupted,
        _ => Failure::runtime(format!(
            "cannot prompt for a password ({error}): use --password-file or --password-env"
        )),
    })
}

#[cfg(unix)]
mod terminal {
    //! Saves and restores the terminal settings around a prompt that disables echo.

    use std::fs::File;

    use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};

    pub(super) struct State(Option<(File, Termios)>);

    impl State {
        pub(super) fn save() -> Self {
            let terminal = File::open("/dev/tty").ok();
            Self(terminal.and_then(|terminal| tcgetattr(&terminal).ok().map(|state| (terminal, state))))
        }

        pub(super) fn restore(&self) {
            if let Some((terminal, state)) = &self.0 {
                // Best effort: there is no fallback if this fails.
                let _ = tcsetattr(terminal, OptionalActions::Now, state);
            }
        }
    }
}

#[cfg(not(unix))]
mod terminal {
    //! A no-op: the console restores its settings when the process exits.

    pub(super) struct State;

    impl State {
        pub(super) const fn save() -> Self {
            Self
        }

        pub(super) const fn restore(&self) {}
    }
}

/// Returns the text by which an error message refers to the environment variable `name`. If `name` does not
/// look like a variable name, it is omitted, because the user may have passed the password itself.
fn variable_text(name: &str) -> String {
    let is_name = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
    if name.chars().all(is_name) { format!("the variable {name}") } else { "that variable".to_owned() }
}

fn not_empty(password: Zeroizing<String>, place: &str) -> Result<Zeroizing<String>, Failure> {
    if password.is_empty() {
        return Err(Failure::runtime(format!(
            "the password in {place} is empty: `peerchannel key passphrase` generates one"
        )));
    }
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_given_as_variable_name_is_not_echoed() {
        assert_eq!(variable_text("OPS_PASSWORD_2"), "the variable OPS_PASSWORD_2");
        assert_eq!(variable_text("hunter2"), "that variable");
    }

    #[test]
    fn password_file_must_have_exactly_one_line() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("p");
        let with = |content: &[u8]| {
            std::fs::write(&path, content).unwrap();
            private_file::read("--password-file", &path)
                .map(|text| text.to_string())
                .map_err(|failure| failure.to_string())
        };
        assert_eq!(with(b"six words\n").as_deref(), Ok("six words"));
        assert_eq!(with(b" six words \r\n").as_deref(), Ok(" six words "));
        assert_eq!(with(b"\nsix words\n \n").as_deref(), Ok("six words"));
        assert!(with(b"").unwrap_err().contains("is empty"));
        assert!(with(b"\n").unwrap_err().contains("is empty"));
        assert!(with(b"a\nb\n").unwrap_err().contains("more than one line"));
        assert!(with(b"\xff").unwrap_err().contains("UTF-8"));
        assert!(with(&[b'a'; 70_000]).unwrap_err().contains("too long"));
        assert!(
            private_file::read("--password-file", &folder.path().join("absent"))
                .unwrap_err()
                .to_string()
                .contains("absent")
        );
    }
}
