//! The options of `cert`.

use std::path::PathBuf;
use std::time::SystemTime;

use clap::{Args, Subcommand};

use super::duration::{parse_date, parse_days};
use super::permissions::RightsArgs;

/// Subcommands of `cert`.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Example:
  peerchannel cert ca plant-ca
  peerchannel cert issue plant-ca ann
  peerchannel chat plant --ca plant-ca/ca.pem --crl plant-ca/crl.pem --cert plant-ca/ann.pem --key plant-ca/ann.key
  peerchannel cert revoke plant-ca ann

Private keys are readable by their owner only, and nothing is overwritten without --force.
Certificates from any other CA also work.")]
pub(crate) enum CertCommand {
    /// Create a certificate authority (CA) in a folder: ca.pem, ca.key, crl.pem
    Ca(CaArgs),
    /// Issue a certificate and its private key: DIR/NAME.pem, DIR/NAME.key
    Issue(IssueArgs),
    /// Revoke all certificates issued to a name, and update DIR/crl.pem
    Revoke(RevokeArgs),
    /// Print the certificates or revocation lists in a file
    Show {
        /// The file, in PEM, DER or PKCS#12
        file: PathBuf,
        /// Read the passphrase of a PKCS#12 file from the first line of this file
        #[arg(long, value_name = "FILE")]
        key_password_file: Option<PathBuf>,
    },
}

/// Arguments of `cert ca`.
#[derive(Debug, Args)]
pub(crate) struct CaArgs {
    /// The CA's folder; created if missing
    pub(crate) dir: PathBuf,
    /// The CA's name
    #[arg(long, value_name = "NAME", default_value = "peerchannel authority")]
    pub(crate) name: String,
    /// Validity period in days, or with a unit, such as 2 weeks or 10y
    #[arg(long, value_name = "N", default_value_t = 3650, value_parser = parse_days)]
    pub(crate) days: u32,
    /// Replace an existing CA; the new one does not validate the old one's certificates
    #[arg(long)]
    pub(crate) force: bool,
}

/// Arguments of `cert issue`.
#[derive(Debug, Args)]
#[command(after_help = "Without an option that grants a right, the certificate has all rights.")]
pub(crate) struct IssueArgs {
    /// The CA's folder
    pub(crate) dir: PathBuf,
    /// The member's name, as other members see it
    pub(crate) name: String,
    /// Add a DNS name to the certificate (repeatable); meshes do not need one
    #[arg(long, value_name = "HOST")]
    pub(crate) dns: Vec<String>,
    #[command(flatten)]
    pub(crate) rights: RightsArgs,
    /// First day of validity in UTC, such as 2027-01-31; default: now
    #[arg(long, value_name = "DATE", value_parser = parse_date)]
    pub(crate) starts: Option<SystemTime>,
    /// Validity period in days, or with a unit, such as 2 weeks or 10y
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = parse_days)]
    pub(crate) days: u32,
    /// Read the passphrase of an encrypted ca.key from the first line of this file
    #[arg(long, value_name = "FILE")]
    pub(crate) key_password_file: Option<PathBuf>,
    /// Overwrite an existing certificate and key of that name
    #[arg(long)]
    pub(crate) force: bool,
}

/// Arguments of `cert revoke`.
#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// The CA's folder
    pub(crate) dir: PathBuf,
    /// The name that was given to `cert issue`
    pub(crate) name: String,
    /// Read the passphrase of an encrypted ca.key from the first line of this file
    #[arg(long, value_name = "FILE")]
    pub(crate) key_password_file: Option<PathBuf>,
}
