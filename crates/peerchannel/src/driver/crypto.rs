//! Execution of the signing and verification jobs that the core requests.
//!
//! The driver executes the jobs before it waits for more input, so messages that are published in the
//! meantime share the next signature. It spreads a backlog of verifications over the runtime's workers, and
//! returns the results in their original order.

use std::collections::VecDeque;
use std::sync::Arc;

use peerchannel_mesh::{Input, JobId};
use peerchannel_security::verify;
use peerchannel_wire::{MemberRecord, NodeId, Signature, Transcript};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::context::Context;
use super::credentials::Credentials;

/// Minimum number of verifications per spawned task: about 0.4 ms of work.
const PART_MIN: usize = 8;

/// A signature operation that the core has requested.
#[derive(Debug)]
pub(super) enum Job {
    Sign {
        job: JobId,
        transcript: Transcript,
    },
    Verify {
        job: JobId,
        claim: SignatureCheck,
    },
    /// Verifies a member record, which may require the mesh's certificate authorities.
    VerifyMember {
        job: JobId,
        record: MemberRecord,
    },
}

impl Job {
    /// Executes the job and returns its result for the core.
    pub(super) fn execute(self, cx: &Context, credentials: &mut Credentials) -> Input {
        match self {
            Self::Sign { job, transcript } => {
                Input::Signed { job, signature: cx.node.state().identity().sign(transcript.as_bytes()) }
            }
            Self::Verify { job, claim } => Input::Verified { job, valid: claim.is_valid() },
            Self::VerifyMember { job, record } => credentials.verify_member(cx, job, &record),
        }
    }
}

/// A signature to verify, with its signer and the signed data.
#[derive(Debug)]
pub(super) struct SignatureCheck {
    pub(super) signer: NodeId,
    pub(super) transcript: Transcript,
    pub(super) signature: Signature,
}

impl SignatureCheck {
    fn is_valid(&self) -> bool {
        verify(&self.signer, self.transcript.as_bytes(), &self.signature)
    }
}

/// Executes up to `count_max` verifications from the front of the queue in parallel, and returns their
/// results. Does nothing if the queue has too few verifications to be worth splitting between two workers.
pub(super) async fn verify_backlog(jobs: &mut VecDeque<Job>, count_max: usize) -> Vec<Input> {
    let count = jobs.iter().take(count_max).take_while(|job| matches!(job, Job::Verify { .. })).count();
    let parts = match count / PART_MIN {
        0 | 1 => 1,
        parts => parts.min(Handle::current().metrics().num_workers()),
    };
    if parts == 1 {
        return Vec::new();
    }
    let claim = |job| if let Job::Verify { job, claim } = job { Some((job, claim)) } else { None };
    let (ids, claims): (Vec<JobId>, Vec<SignatureCheck>) = jobs.drain(..count).filter_map(claim).unzip();
    let results = verify_in_parts(claims.into(), parts).await;
    ids.into_iter().zip(results).map(|(job, valid)| Input::Verified { job, valid }).collect()
}

/// Verifies the signatures in `parts` parallel tasks, and returns whether each one is valid.
async fn verify_in_parts(claims: Arc<[SignatureCheck]>, parts: usize) -> Vec<bool> {
    let size = claims.len().div_ceil(parts);
    let mut tasks = JoinSet::new();
    for start in (0..claims.len()).step_by(size) {
        let claims = claims.clone();
        tasks.spawn(async move {
            (start, claims[start..].iter().take(size).map(SignatureCheck::is_valid).collect::<Vec<_>>())
        });
    }
    let mut results = vec![None; claims.len()];
    while let Some(done) = tasks.join_next().await {
        let Ok((start, part)) = done else { continue };
        for (result, valid) in results[start..].iter_mut().zip(part) {
            *result = Some(valid);
        }
    }
    // A runtime that shuts down cancels tasks, and the core needs every answer.
    results
        .into_iter()
        .zip(claims.iter())
        .map(|(valid, claim)| valid.unwrap_or_else(|| claim.is_valid()))
        .collect()
}

#[cfg(test)]
mod tests {
    use peerchannel_security::Identity;
    use peerchannel_wire::{ChannelName, Epoch, MeshId, Sequence, StreamId, UnsignedBatch};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 3)]
    async fn parallel_verification_preserves_order() {
        let identity = Identity::from_seed(&[1; 32]);
        let signer = identity.node_id();
        let stream = StreamId {
            origin: signer,
            epoch: Epoch::new(1).unwrap(),
            channel: ChannelName::new("c").unwrap(),
        };
        let batch = UnsignedBatch::new(Sequence::ZERO.next(), 0, vec!["x".into()]).unwrap();
        let transcript = batch.transcript(&MeshId::from_bytes([2; 32]), &stream);
        let genuine: Vec<bool> = (0..41).map(|n| n % 3 != 0 && n != 40).collect();
        let claim = |genuine: &bool| {
            let signature = identity.sign(if *genuine { transcript.as_bytes() } else { b"other" });
            SignatureCheck { signer, transcript: transcript.clone(), signature }
        };
        assert_eq!(verify_in_parts(genuine.iter().map(claim).collect(), 3).await, genuine);
    }
}
