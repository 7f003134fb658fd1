//! The options of `cert`.

use std::path::PathBuf;
use std::time::SystemTime;

use clap::{Args, Subcommand};

use super::duration::parse_date;

/// Longest validity of a certificate: a century. Beyond, somebody mistook the unit.
const DAYS_MAX: i64 = 36_500;

/// `cert`.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Example:
  peerchannel cert ca plant-ca
  peerchannel cert issue plant-ca ann
  peerchannel chat plant --ca plant-ca/ca.pem --crl plant-ca/crl.pem --cert plant-ca/ann.pem --key plant-ca/ann.key
  peerchannel cert revoke plant-ca ann

Private keys are readable by their owner only, and nothing is overwritten without --force.
Certificates of any other authority do as well.")]
pub(crate) enum CertCommand {
    /// Make an authority in a folder: ca.pem, ca.key, crl.pem
    Ca(CaArgs),
    /// Issue a certificate and its private key: DIR/NAME.pem, DIR/NAME.key
    Issue(IssueArgs),
    /// Revoke all certificates of a name, in DIR/crl.pem
    Revoke(RevokeArgs),
    /// Print what is in a file with certificates or revocation lists
    Show {
        /// The file, in PEM, DER or PKCS#12
        file: PathBuf,
        /// The passphrase of a PKCS#12 file is the first line of this file
        #[arg(long, value_name = "FILE")]
        key_password_file: Option<PathBuf>,
    },
}

/// `cert ca`.
#[derive(Debug, Args)]
pub(crate) struct CaArgs {
    /// The folder, made if it is missing
    pub(crate) dir: PathBuf,
    /// What the authority is called
    #[arg(long, value_name = "NAME", default_value = "peerchannel authority")]
    pub(crate) name: String,
    /// For how many days it is valid
    #[arg(long, value_name = "N", default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=DAYS_MAX))]
    pub(crate) days: u32,
    /// Replace the authority that is there: its certificates are worth nothing any more
    #[arg(long)]
    pub(crate) force: bool,
}

/// `cert issue`.
#[derive(Debug, Args)]
pub(crate) struct IssueArgs {
    /// The authority's folder
    pub(crate) dir: PathBuf,
    /// The member's name, as all others will see it
    pub(crate) name: String,
    /// A host name that the certificate is for too (repeatable); meshes do not need any
    #[arg(long, value_name = "HOST")]
    pub(crate) dns: Vec<String>,
    /// The first day it is valid, as 2027-01-31 (UTC); default: now
    #[arg(long, value_name = "DATE", value_parser = parse_date)]
    pub(crate) starts: Option<SystemTime>,
    /// For how many days it is valid
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=DAYS_MAX))]
    pub(crate) days: u32,
    /// The passphrase of an encrypted ca.key is the first line of this file
    #[arg(long, value_name = "FILE")]
    pub(crate) key_password_file: Option<PathBuf>,
    /// Replace the certificate and the key of that name that are there
    #[arg(long)]
    pub(crate) force: bool,
}

/// `cert revoke`.
#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// The authority's folder
    pub(crate) dir: PathBuf,
    /// The name that was given to `cert issue`
    pub(crate) name: String,
    /// The passphrase of an encrypted ca.key is the first line of this file
    #[arg(long, value_name = "FILE")]
    pub(crate) key_password_file: Option<PathBuf>,
}
