//! Sealed channels: the encryption of messages, and the keyring that distributes their keys
//! (docs/protocol.md section 13).
//!
//! ```text
//!  generation's secret ─ derive along a pattern ─► audience's key pair ─ HPKE ─► message key ─ AES-GCM ─► payload
//!          └─ HPKE to each reader's certificate key ─► grants in the keyring
//! ```
//!
//! # Invariants
//! * A secret is given only to a member that may read all its channels, and that its generation does not exclude.
//! * A message is sealed only in a generation that excludes every member that this node knows to be expelled.
//! * Its public keys come from this member, or from one with all rights.
//! * Only [`KeyFolder`] does I/O.

mod crypto;
mod entries;
mod folder;
mod generation;
mod keyring;
mod message;
mod readers;
mod rights_change;
mod roster;
#[cfg(test)]
#[cfg(feature = "aws-lc-rs")]
mod tests;

pub use self::entries::KeyEntries;
pub use self::folder::KeyFolder;
pub use self::keyring::{Candidates, Keyring, KeyringFault};
pub use self::message::{MessageKey, Sealer};
pub use self::rights_change::{RightsPlan, SetRightsFault};
pub use self::roster::{ReinstateFault, RosterEntry, Standing};
