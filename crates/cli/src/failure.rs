//! The error type of the commands, which determines the nonzero exit status and the one-line error message.

use std::error::Error;
use std::fmt;

use peerchannel::error::FindMemberError;
use peerchannel::error::MissingRight;
use peerchannel::{IdentityError, JoinError, Left, PasswordError, StartError};

/// The shell's conventional exit status for an interrupted process.
pub(crate) const INTERRUPTED: u8 = 130;

/// A command failure. The message states the problem, the offending value and the remedy.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command line, a variable or the configuration is wrong: status 2.
    Usage(String),
    /// The invocation was valid but the operation failed: status 1.
    Runtime(String),
    /// The user interrupted the command, as at a prompt: status 130, with no message.
    Interrupted,
}

impl Failure {
    pub(crate) fn usage(text: impl Into<String>) -> Self {
        Self::Usage(text.into())
    }

    pub(crate) fn runtime(text: impl Into<String>) -> Self {
        Self::Runtime(text.into())
    }

    /// Returns the process's exit status.
    pub(crate) const fn status(&self) -> u8 {
        match self {
            Self::Runtime(_) => 1,
            Self::Usage(_) => 2,
            Self::Interrupted => INTERRUPTED,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Usage(text) | Self::Runtime(text) => f.write_str(text),
            Self::Interrupted => f.write_str("interrupted"),
        }
    }
}

/// Formats an error with its chain of sources: `cannot read key: permission denied`.
pub(crate) fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    // `#[error(transparent)]` repeats its source; so do a few foreign errors.
    while let Some(error) = cause {
        let next = error.to_string();
        if !text.ends_with(&next) {
            text = format!("{text}: {next}");
        }
        cause = error.source();
    }
    text
}

impl From<JoinError> for Failure {
    fn from(error: JoinError) -> Self {
        let option = match &error {
            JoinError::Start(StartError::Bind(_)) => "--listen: ",
            JoinError::Start(StartError::Advertise(_)) => "--advertise: ",
            JoinError::Resolver { .. } => "--",
            JoinError::WeakPasswordInPublic | JoinError::TicketInPublic => "--resolver dht: ",
            JoinError::NameOfCertificate { .. } => "--name: ",
            JoinError::Store(_) => "--store: ",
            JoinError::MemberFile(_) => "member file ",
            _ => "",
        };
        let text = format!("{option}{}", with_causes(&error));
        match error {
            JoinError::Password(PasswordError::WeakPassword { .. }) => Self::runtime(format!(
                "{text} (--allow-weak-password); `peerchannel key passphrase` generates a strong one"
            )),
            JoinError::Start(StartError::Identity(error)) => {
                Self::runtime(format!("--identity: {}", Self::from(error)))
            }
            JoinError::Name(_) => Self::usage(format!("name: {text}")),
            JoinError::NoCredential { .. }
            | JoinError::TwoCredentials
            | JoinError::NameOfCertificate { .. }
            | JoinError::Config(_)
            | JoinError::Resolver { .. }
            | JoinError::WeakPasswordInPublic
            | JoinError::Ticket(_)
            | JoinError::TicketForged
            | JoinError::TicketOfOtherMesh { .. }
            | JoinError::OptionOfNode { .. } => Self::usage(text),
            _ => Self::runtime(text),
        }
    }
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Identity(error) => error.into(),
            error => Self::runtime(with_causes(&error)),
        }
    }
}

impl From<IdentityError> for Failure {
    fn from(error: IdentityError) -> Self {
        Self::runtime(match &error {
            IdentityError::Malformed { path, line: 1, .. }
                if path.extension().is_none_or(|extension| extension != "epochs") =>
            {
                format!("{} is not an identity file: `peerchannel key new FILE` creates one", path.display())
            }
            _ => with_causes(&error),
        })
    }
}

impl From<MissingRight> for Failure {
    fn from(missing: MissingRight) -> Self {
        Self::runtime(missing.to_string())
    }
}

impl From<Left> for Failure {
    fn from(error: Left) -> Self {
        Self::runtime(with_causes(&error))
    }
}

/// The error for the member that `--to` names.
impl From<FindMemberError> for Failure {
    fn from(error: FindMemberError) -> Self {
        match error {
            FindMemberError::Ambiguous { name, nodes, .. } => {
                let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
                let count = ids.len();
                Self::runtime(format!(
                    "{count} members are called {name:?}: give --to one of {}",
                    ids.join(", ")
                ))
            }
            FindMemberError::Left(left) => left.into(),
            error => Self::runtime(error.to_string()),
        }
    }
}
