//! Deferred verification of the batches that arrive directly from their publisher.
//!
//! The link authenticates such a batch, so this node delivers it without checking the signature. Other nodes
//! cannot rely on that link, so the store checks the signature when the batch is first read for one of them
//! (docs/decisions/0022-the-link-authenticates-its-publisher.md).

use std::sync::OnceLock;

use peerchannel_wire::{Batch, MeshId, NodeId, Sequence, Signature, StreamId};

/// Bytes that a deferred verification counts against the budget of an answer. An answer of 256 KiB then makes at
/// most 256 verifications, which take about 10 ms.
pub(super) const VERIFY_COST: usize = 1024;

/// A pure function that returns whether a signature is valid. Its arguments are the signer, the signed bytes and
/// the signature.
pub type VerifyFn = fn(&NodeId, &[u8], &Signature) -> bool;

/// What proves that a batch comes from its publisher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Proof {
    /// Its signature was verified, or the mesh does not sign messages.
    Signature,
    /// It arrived on a link to its publisher. That convinces only this node.
    Link,
}

/// The cached result of verifying one retained batch.
#[derive(Debug)]
pub(super) struct Validity(OnceLock<bool>);

impl Validity {
    pub(super) fn new(proof: Proof) -> Self {
        Self(if proof == Proof::Signature { true.into() } else { OnceLock::new() })
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.0.get() == Some(&true)
    }
}

/// Verifies retained batches on demand.
#[derive(Debug)]
pub(super) struct Verifier {
    mesh: MeshId,
    verify: VerifyFn,
    /// A batch with a bad signature that has yet to be removed. Any other is recorded when it is read again.
    invalid: OnceLock<(StreamId, Sequence)>,
}

impl Verifier {
    pub(super) const fn new(mesh: MeshId, verify: VerifyFn) -> Self {
        Self { mesh, verify, invalid: OnceLock::new() }
    }

    /// Returns whether a batch may be passed on, and verifies it if that has not been done yet.
    pub(super) fn check(&self, stream: &StreamId, batch: &Batch, validity: &Validity) -> bool {
        let is_valid = *validity.0.get_or_init(|| {
            let transcript = batch.transcript(&self.mesh, stream);
            batch
                .signature()
                .is_some_and(|signature| (self.verify)(&stream.origin, transcript.as_bytes(), signature))
        });
        if !is_valid {
            self.invalid.get_or_init(|| (stream.clone(), batch.first()));
        }
        is_valid
    }

    pub(super) fn take_invalid(&mut self) -> Option<(StreamId, Sequence)> {
        self.invalid.take()
    }
}
