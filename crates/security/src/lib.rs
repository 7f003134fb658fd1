//! Identity, admission, signatures and TLS for Peer Channel meshes.
//!
//! A node is identified by its Ed25519 key pair, an [`Identity`]. The public key is its node id, and TLS
//! authenticates the keys at both ends of a connection. *Admission* then decides whether the peer is a
//! member, separately for each mesh and before anything else is read from the peer in that mesh. It is run by
//! two sans-IO state machines, one at each end of a control stream: an [`Opener`] and a [`Responder`]. They
//! have no sockets, clock or RNG. This example connects them in memory:
//!
//! ```
//! use std::time::Duration;
//!
//! use peerchannel_security::{
//!     Admission, Context, Gate, Identity, Offer, Opener, Output, Password, Reception, Responder,
//!     StretchedPassword,
//! };
//! use peerchannel_wire::MeshName;
//!
//! let (ann, bob) = (Identity::generate().node_id(), Identity::generate().node_id());
//! let words = Password::new("orbit velvet cactus thunder mango quill")?;
//! let mesh = Admission::password(StretchedPassword::stretch(&words, &MeshName::new("kitchen")?)?);
//!
//! let exporter = |context: &[u8]| Some(blake3::hash(context).into()); // TLS has the real one
//! let seen_by = |me, peer| Context {
//!     me, peer, offer: Offer::default(), unix_time: Duration::ZERO, exporter: &exporter,
//! };
//! let (now, mut gate) = (Duration::ZERO, Gate::new());
//! let mut opener = Opener::new(now, &seen_by(ann, bob), &mesh, 0, rand::random());
//! let mut responder = Responder::new(now, ann, [127, 0, 0, 1].into(), &mut gate, rand::random());
//! let mut members = 0;
//! for _ in 0..2 {
//!     while let Some(output) = opener.poll_output() {
//!         match output {
//!             Output::Send(frame) => {
//!                 let context = seen_by(bob, ann);
//!                 responder.handle(now, &frame, &mut Reception { context, meshes: &[&mesh], gate: &mut gate });
//!             }
//!             Output::Admitted(_) => members += 1,
//!             Output::Refused(refused) => println!("ann: {refused:?}"),
//!         }
//!     }
//!     while let Some(output) = responder.poll_output() {
//!         match output {
//!             Output::Send(frame) => opener.handle(&frame),
//!             Output::Admitted(_) => members += 1,
//!             Output::Refused(refused) => println!("bob: {refused:?}"),
//!         }
//!     }
//! }
//! # while let Some(output) = opener.poll_output() { members += u32::from(matches!(output, Output::Admitted(_))); }
//! assert_eq!(members, 2);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Identity
//!
//! [`Identity::generate`] creates an identity for the lifetime of the process. [`IdentityFile::open`] creates
//! or loads a persistent one, locks it while in use, and stores the last *epoch* of each mesh next to it. An
//! epoch numbers one join of one mesh. [`IdentityFile::next_epoch`] persists the epoch before it returns, so
//! a node never reuses one, even after a crash or when its clock goes back. [`EpochSource`] is the common
//! interface for both kinds of identity.
//!
//! # Admission
//!
//! An [`Admission`] is the credential of one mesh, used both to join and to admit others:
//!
//! - [`Admission::open`]: any node that knows the name. Not even knowledge of the name is proven.
//! - [`Admission::password`]: CPace, a balanced PAKE. Each attempt allows one online guess, and the traffic
//!   allows no offline attack. The password is stretched with Argon2id once per join
//!   ([`StretchedPassword::stretch`], which blocks for 0.2 to 0.6 s), and [`Password::check_strength`]
//!   rejects guessable passwords.
//! - [`Admission::certificate`]: an X.509 certificate from the mesh's [`Authorities`], which its
//!   [holder](CertificateHolder) delegates to the node.
//! - [`Admission::password_and_certificate`]: both a password and a certificate.
//!
//! In every mode, the application can also decline peers ([`Admission::with_rule`]).
//!
//! Every proof covers the mesh, both node ids, both roles and the TLS connection, so that it cannot be
//! relayed, reflected or replayed. The [`Gate`] rate-limits networks that guess passwords and reserves
//! capacity for the others. Limits: 10 s per attempt ([`ADMISSION_DEADLINE`]), frames of 1 KiB, 128
//! concurrent attempts.
//!
//! The *name* of a mesh is not a secret. [`mesh_tag`] and [`resolver_key`] hide it from casual observers, but
//! an attacker that sees either can test names offline, and finds a common word immediately. Members are
//! trusted with the password: each of them can admit other nodes.
//!
//! # Permissions
//!
//! A certificate can limit its holder's [rights](peerchannel_wire::Rights). A [`MemberCredential`] creates a mesh, and
//! issues and renews the certificates of the members that it invites. [`Certification`] verifies and applies
//! expulsions, and an [`ExpulsionFolder`] keeps them across restarts.
//!
//! A [`Keyring`] holds the roster and the keys that members replicate, and a [`KeyFolder`] stores it. In a mesh with
//! sealed channels, it creates the [`Sealer`] that encrypts a channel's messages, and recovers the [`MessageKey`] that decrypts them.
//!
//! # Signatures
//!
//! [`Identity::sign`] signs and [`verify`] checks the transcripts that the wire crate builds. Strict Ed25519
//! is the only acceptance rule, since members must never disagree about a batch.
//!
//! # Secrets
//!
//! Keys, passwords and everything derived from them are wiped from memory on drop, and `Debug` shows none of
//! them. Proofs are compared in constant time. The cryptography comes from `ed25519-dalek`,
//! `curve25519-dalek`, `pakery-cpace` (checked here against the vectors of draft-irtf-cfrg-cpace-21),
//! `hpke` (checked against those of RFC 9180), `argon2` and `blake3`. This crate has no `unsafe`.

mod admission;
mod certificate;
mod durable;
mod epoch;
mod exposure;
mod identity;
mod identity_file;
mod mesh_id;
mod network;
mod network_rates;
mod pake;
mod password;
mod recent;
mod sealing;
mod strength;
mod text;
mod tls;
mod token_bucket;
mod verify;

pub use admission::{
    ADMISSION_DEADLINE, Admission, AdmissionRule, Admitted, Applicant, Bans, Context, EXPORTER_LABEL,
    GRANT_USES_MAX, Gate, GrantError, Offer, Opener, Output, Reception, Refused, RefusedBy, Responder,
};
pub use certificate::{
    Authorities, CLOCK_SKEW, CertificateError, CertificateFault, CertificateHolder, Certification, Certified,
    CredentialError, Expiry, ExpulsionFault, ExpulsionFolder, HistoryTrust, Invitee, IssueError,
    MemberCredential, RESTRICTED_USAGE_OID, RIGHTS_OID, Revocations, TrustStore, TrustUpdate, X509File,
    rights_extension,
};
#[doc(hidden)]
pub use durable::{AtomicFile, rename};
pub use exposure::exposed_mode;
pub use identity::{Identity, IdentityError};
pub use identity_file::{EphemeralEpochs, EpochSource, IdentityFile};
pub use mesh_id::{mesh_id, mesh_tag, resolver_key};
pub use network::{NetworkShare, NetworkShares};
pub use network_rates::NetworkRates;
pub use password::{
    PASSWORD_BITS_MIN, PASSWORD_BYTES_MAX, Password, PasswordError, ResolverSecret, StretchError,
    StretchedPassword,
};
pub use sealing::{
    Candidates, KeyEntries, KeyFolder, Keyring, KeyringFault, MessageKey, ReinstateFault, RightsPlan,
    RosterEntry, Sealer, SetRightsFault, Standing,
};
pub use text::{Text, TextEncoding, TextError};
pub use tls::{PresentedNode, Tls, TlsError, node_id_from_spki};
pub use token_bucket::TokenBucket;
pub use verify::verify;

/// Compiles the README's example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
