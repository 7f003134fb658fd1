//! The callback with which an application can decline a peer that has a valid credential.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use peerchannel_wire::{MemberName, NodeId};

/// A peer that has proved the mesh's credential, and that the application's admission rule may still decline.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applicant {
    /// The node's id, authenticated by its key.
    pub node: NodeId,
    /// The name in the node's certificate, or `None` if the mesh uses no certificates.
    pub name: Option<MemberName>,
}

impl Applicant {
    /// Creates an applicant from a node id and the name in its certificate.
    #[must_use]
    pub const fn new(node: NodeId, name: Option<MemberName>) -> Self {
        Self { node, name }
    }
}

/// An application callback that can decline a node even though its credential is valid. The callback runs
/// synchronously during each admission, so it must be fast. If it panics, the node is declined.
#[derive(Clone)]
pub struct AdmissionRule(Arc<dyn Fn(&Applicant) -> bool + Send + Sync>);

impl AdmissionRule {
    /// Creates a rule that admits an applicant if `admits` returns `true`.
    pub fn new(admits: impl Fn(&Applicant) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(admits))
    }

    /// Returns whether the rule admits `applicant`.
    #[must_use]
    pub fn admits(&self, applicant: &Applicant) -> bool {
        // A panic may leave the callback's own state inconsistent, but cannot affect ours.
        catch_unwind(AssertUnwindSafe(|| (self.0)(applicant))).unwrap_or_else(|_panic| {
            tracing::error!(node = %applicant.node.short(), "the admission rule panicked: declined");
            false
        })
    }
}

impl fmt::Debug for AdmissionRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdmissionRule")
    }
}
