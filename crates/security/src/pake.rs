//! The password proof of admission: a CPace key exchange, followed by a key confirmation in each direction.
//!
//! The exchange uses suite CPACE-RISTR255-SHA512 of draft-irtf-cfrg-cpace-21 in initiator-responder mode. The
//! implementation is `pakery-cpace`, which is pinned and used only by this module. The tests check the
//! draft's vectors. CPace's inputs are:
//!
//! - PRS = the stretched password,
//! - CI = protocol label and mesh id,
//! - sid = a TLS exporter of the connection with context (attempt, opener, mesh id),
//! - ADa, ADb = role and both node ids, since the exporter alone does not cover the client's key
//!   (docs/protocol.md section 2).
//!
//! The intermediate session key (ISK) never leaves this module, and is wiped after use. It yields one BLAKE3
//! key per role for the confirmations over the admission transcript. Confirmations are compared in constant
//! time.

use pakery_cpace::{
    CpaceCiphersuite, CpaceInitiator, CpaceMode, CpaceOutput, CpaceResponder, InitiatorState,
};
use pakery_crypto::{Ristretto255Group, Sha512Hash};
use peerchannel_wire::{MeshId, NodeId};
use rand_core::CryptoRng;
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

const CHANNEL: &[u8] = b"peerchannel/1 admission";
const OPENER_CONFIRMS: &str = "peerchannel 2026 admission confirmation of the opener v1";
const RESPONDER_CONFIRMS: &str = "peerchannel 2026 admission confirmation of the responder v1";

/// CPACE-RISTR255-SHA512 (draft section 8.3 and appendix B.3).
struct Suite;

impl CpaceCiphersuite for Suite {
    type Group = Ristretto255Group;
    type Hash = Sha512Hash;
    const DSI: &'static [u8] = b"CPaceRistretto255";
    const HASH_BLOCK_SIZE: usize = 128;
    const FIELD_SIZE_BYTES: usize = 32;
}

/// The peer's share is not a point of the group, or is the identity element.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BadShare;

/// Which side of an admission a node is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Opened the control stream; CPace's party A.
    Opener,
    /// CPace's party B.
    Responder,
}

/// The values that both sides know before a CPace exchange: the mesh, the two node ids and a secret of the
/// TLS connection. The exchange yields equal keys only if both sides use the same values.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Binding<'a> {
    pub(crate) mesh: &'a MeshId,
    pub(crate) opener: &'a NodeId,
    pub(crate) responder: &'a NodeId,
    /// The output of the TLS exporter for the context (attempt, opener, mesh id).
    pub(crate) exporter: &'a [u8; 32],
}

impl Binding<'_> {
    fn channel(&self) -> Vec<u8> {
        [CHANNEL, self.mesh.as_bytes()].concat()
    }

    /// Returns the associated data for `role`: its label and both node ids.
    fn party(&self, role: Role) -> Vec<u8> {
        let label: &[u8] = match role {
            Role::Opener => b"opener",
            Role::Responder => b"responder",
        };
        [label, self.opener.as_bytes(), self.responder.as_bytes()].concat()
    }
}

/// The opener's CPace state while it waits for the responder's share.
pub(crate) struct OpenerPake {
    state: InitiatorState<Suite>,
    responder: Vec<u8>,
}

impl OpenerPake {
    /// Starts the exchange. Returns the share to send and the state for finishing it.
    pub(crate) fn start(
        binding: &Binding<'_>,
        password: &[u8; 32],
        rng: &mut impl CryptoRng,
    ) -> Result<([u8; 32], Self), BadShare> {
        let (share, state) = CpaceInitiator::<Suite>::start(
            password,
            &binding.channel(),
            binding.exporter,
            &binding.party(Role::Opener),
            rng,
        )
        .map_err(|_| BadShare)?;
        Ok((to_array(&share)?, Self { state, responder: binding.party(Role::Responder) }))
    }

    /// Ends the exchange with the responder's share.
    pub(crate) fn finish(self, share: &[u8; 32]) -> Result<SharedKey, BadShare> {
        let output =
            self.state.finish(share, &self.responder, CpaceMode::InitiatorResponder).map_err(|_| BadShare)?;
        Ok(SharedKey::new(&output))
    }
}

/// Runs the responder's side of the CPace exchange. Returns the share to send to the opener, and the derived
/// key. The opener derives the same key only if both sides have the same password.
pub(crate) fn respond(
    binding: &Binding<'_>,
    password: &[u8; 32],
    share: &[u8; 32],
    rng: &mut impl CryptoRng,
) -> Result<([u8; 32], SharedKey), BadShare> {
    let (own, output) = CpaceResponder::<Suite>::respond(
        share,
        password,
        &binding.channel(),
        binding.exporter,
        &binding.party(Role::Opener),
        &binding.party(Role::Responder),
        CpaceMode::InitiatorResponder,
        rng,
    )
    .map_err(|_| BadShare)?;
    Ok((to_array(&own)?, SharedKey::new(&output)))
}

/// The keys that a CPace exchange yields for key confirmation. Both sides have equal keys only if they agree
/// on password, mesh, node ids, roles and connection. A side learns whether the keys are equal only by
/// verifying the other side's confirmation.
pub(crate) struct SharedKey {
    opener: Zeroizing<[u8; 32]>,
    responder: Zeroizing<[u8; 32]>,
}

impl SharedKey {
    fn new(output: &CpaceOutput) -> Self {
        let derive = |context| Zeroizing::new(blake3::derive_key(context, output.isk.as_bytes()));
        Self { opener: derive(OPENER_CONFIRMS), responder: derive(RESPONDER_CONFIRMS) }
    }

    /// Computes the key confirmation of `role` over `transcript`.
    pub(crate) fn confirmation(&self, role: Role, transcript: &[u8]) -> [u8; 32] {
        let key = match role {
            Role::Opener => &self.opener,
            Role::Responder => &self.responder,
        };
        blake3::keyed_hash(key, transcript).into()
    }

    /// Verifies in constant time that the side with `role` has the same key and transcript.
    pub(crate) fn confirms(&self, role: Role, transcript: &[u8], confirmation: &[u8; 32]) -> bool {
        self.confirmation(role, transcript).ct_eq(confirmation).into()
    }
}

fn to_array(share: &[u8]) -> Result<[u8; 32], BadShare> {
    share.try_into().map_err(|_| BadShare)
}

#[cfg(test)]
mod tests;
