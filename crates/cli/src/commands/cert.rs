//! `cert`: a small certificate authority for a mesh, stored in one folder.
//!
//! ```text
//! ca.pem   the CA certificate: --ca of every member
//! ca.key   the private key of the CA: never distributed
//! crl.pem  the revocation list: --crl of every member
//! issued   the register: one line per issued certificate
//! ```
//!
//! These commands are optional: members accept the files of any existing CA.

mod authority;
mod crl;
mod reader;
mod register;
mod show;

use crate::args::{CaArgs, CertCommand, IssueArgs, RevokeArgs};
use crate::failure::Failure;
use crate::output::{say, tell};
use crate::printable::shell_word;

use self::authority::Authority;
use self::reader::Reader;

/// Runs a `cert` subcommand.
pub(super) fn run(command: &CertCommand) -> Result<(), Failure> {
    match command {
        CertCommand::Ca(args) => ca(args),
        CertCommand::Issue(args) => issue(args),
        CertCommand::Revoke(args) => revoke(args),
        CertCommand::Show { file, key_password_file } => {
            show::run(file, &Reader::new(key_password_file.as_deref())?)
        }
    }
}

fn ca(args: &CaArgs) -> Result<(), Failure> {
    let paths = Authority::create(&args.dir, &args.name, args.days, args.force)?;
    say(&paths.certificate.display().to_string())?;
    tell(&format!(
        "every member needs {} and {}; keep {} secret",
        paths.certificate.display(),
        paths.revocations.display(),
        paths.key.display()
    ));
    Ok(())
}

fn issue(args: &IssueArgs) -> Result<(), Failure> {
    let authority = Authority::open(&args.dir, &Reader::new(args.key_password_file.as_deref())?)?;
    let issued = authority.issue(args)?;
    say(&issued.certificate.display().to_string())?;
    let paths = authority.paths();
    tell(&format!(
        "give {} both files and these options: --ca {} --cert {} --key {} --crl {}",
        args.name,
        shell_word(&paths.certificate),
        shell_word(&issued.certificate),
        shell_word(&issued.key),
        shell_word(&paths.revocations),
    ));
    Ok(())
}

fn revoke(args: &RevokeArgs) -> Result<(), Failure> {
    let authority = Authority::open(&args.dir, &Reader::new(args.key_password_file.as_deref())?)?;
    let count = authority.revoke(&args.name)?;
    let list = &authority.paths().revocations;
    say(&list.display().to_string())?;
    if count == 0 {
        tell(&format!("{} is already revoked: the CRL was rewritten", args.name));
        return Ok(());
    }
    let certificates = if count == 1 { "certificate" } else { "certificates" };
    tell(&format!(
        "{count} {certificates} of {} revoked: members that read {} expel it within seconds; copy it to the others",
        args.name,
        list.display()
    ));
    Ok(())
}
