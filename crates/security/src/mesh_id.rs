//! Identifiers derived from a mesh's name: mesh id, mesh tag and resolver key.
//!
//! Each has its own BLAKE3 context for domain separation. None is a secret: an attacker that sees one can
//! test names against it, and immediately finds a low-entropy name ("family", "office"). They only hide the
//! name from honest directories and casual observers. Access control is the job of the credential. See
//! docs/protocol.md section 2.

use peerchannel_wire::{CredentialKind, MeshId, MeshName, NodeId};

const MESH_ID: &str = "peerchannel 2026 mesh id v1";
const RESOLVER_KEY: &str = "peerchannel 2026 resolver key v1";

/// Derives the mesh id from a name and a kind of credential.
///
/// The same name yields a different mesh for each kind, so a node that requires a password never joins nodes
/// that do not.
#[must_use]
pub fn mesh_id(name: &MeshName, kind: CredentialKind) -> MeshId {
    // One byte of kind, then the name: unambiguous because the kind has a fixed length.
    let mut hasher = blake3::Hasher::new_derive_key(MESH_ID);
    hasher.update(&[kind_byte(kind)]);
    hasher.update(name.as_str().as_bytes());
    MeshId::from_bytes(hasher.finalize().into())
}

/// Derives the tag that an opener sends instead of the mesh id. The tag is a hash of the mesh id, keyed by
/// `exporter`, a secret of the TLS connection.
///
/// Only the peer can check the tag, and only on this connection. However, the peer can also test guessed mesh
/// names against the tag offline. A low-entropy mesh name is therefore not hidden from the nodes that this
/// node dials.
#[must_use]
pub fn mesh_tag(mesh: &MeshId, exporter: &[u8; 32]) -> [u8; 32] {
    blake3::keyed_hash(exporter, mesh.as_bytes()).into()
}

/// Derives the key under which a mesh is registered with directories and on the LAN.
///
/// The key hides the name unless the name is guessed. It is constant, so a directory can see which nodes
/// share a mesh.
#[must_use]
pub fn resolver_key(mesh: &MeshId) -> [u8; 32] {
    blake3::derive_key(RESOLVER_KEY, mesh.as_bytes())
}

/// Returns the TLS exporter context for the mesh tag, the keyed hash by which an opener names a mesh.
///
/// The context consists of the admission's attempt number and the opener's id. It omits the mesh id, which
/// the responder does not know yet. It includes the opener's id so that an attacker cannot send a tag back to
/// the node that made it: the tag would match no mesh there.
pub(crate) fn tag_context(attempt: u32, opener: &NodeId) -> [u8; 36] {
    let mut context = [0; 36];
    context[..4].copy_from_slice(&attempt.to_be_bytes());
    context[4..].copy_from_slice(opener.as_bytes());
    context
}

/// Returns the TLS exporter context from which the session id of a password key exchange is derived:
/// (attempt, opener, mesh id).
///
/// The opener's id ensures that two admissions in opposite directions on one connection get different session
/// ids. The context is longer than the one from `tag_context`, so the two are never equal.
pub(crate) fn proof_context(attempt: u32, opener: &NodeId, mesh: &MeshId) -> [u8; 68] {
    let mut context = [0; 68];
    context[..36].copy_from_slice(&tag_context(attempt, opener));
    context[36..].copy_from_slice(mesh.as_bytes());
    context
}

fn kind_byte(kind: CredentialKind) -> u8 {
    match kind {
        CredentialKind::Open => 1,
        CredentialKind::Password => 2,
        CredentialKind::Certificate => 3,
        CredentialKind::PasswordAndCertificate => 4,
        // An unknown kind gets an id that no admission uses, so its mesh cannot be joined.
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> MeshName {
        MeshName::new(text).unwrap()
    }

    #[test]
    fn mesh_id_depends_on_name_and_credential_kind() {
        let open = mesh_id(&name("kitchen"), CredentialKind::Open);
        assert_ne!(open, mesh_id(&name("kitchen"), CredentialKind::Password));
        assert_ne!(open, mesh_id(&name("cellar"), CredentialKind::Open));
        assert_eq!(open, mesh_id(&name("Kitchen"), CredentialKind::Open));
    }

    #[test]
    fn derived_ids_match_golden_values() {
        // Golden values: nodes of different releases must derive the same ids.
        let hex = |bytes: &[u8]| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
        let mesh = mesh_id(&name("kitchen"), CredentialKind::Password);
        assert_eq!(hex(mesh.as_bytes()), "b1ca40e909a0c7f5fa4a03bfc2d9d36493a2f34a090b730cf479a2e1c26b41ad");
        assert_eq!(
            hex(&resolver_key(&mesh)),
            "65e62f83d32f444c663b5d9d6ac89dc02d6f3810892b9c77fda7943ccbcdae59"
        );
        assert_eq!(
            hex(&mesh_tag(&mesh, &[7; 32])),
            "fcdfacc2f1e9277336a7022646c39e2f844b29a27189ccc8ef95bcb2f9599ce2"
        );
    }

    #[test]
    fn mesh_tag_differs_per_connection() {
        let mesh = mesh_id(&name("kitchen"), CredentialKind::Open);
        assert_ne!(mesh_tag(&mesh, &[1; 32]), mesh_tag(&mesh, &[2; 32]));
        assert_ne!(&mesh_tag(&mesh, &[1; 32]), mesh.as_bytes());
        assert_ne!(&resolver_key(&mesh), mesh.as_bytes());
    }
}
