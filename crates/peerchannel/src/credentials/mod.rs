//! Certificates and their files, renewal, expulsions and tickets (docs/protocol.md sections 2 and 12).
//!
//! Rights are enforced where each operation is: messages in the core, streams and requests in `net`, and history in
//! `replay`.

mod certificate_files;
mod certificate_source;
mod certificates;
mod env;
mod expulsions;
pub(crate) mod invite;
mod own;
mod reinstatement;
mod renewal;

pub use self::certificate_files::CertificateFiles;
pub(crate) use self::certificate_files::{Delegate, Loaded, Reloader};
pub(crate) use self::certificate_source::CertificateSource;
pub(crate) use self::certificates::Certificates;
pub(crate) use self::env::Env;
pub(crate) use self::expulsions::ExpulsionStore;
pub(crate) use self::invite::Invitation;
pub(crate) use self::reinstatement::accept_reinstatement;
pub(crate) use self::renewal::{renew, serve_renewals};
