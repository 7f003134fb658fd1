//! The allowlist of meshes that a directory serves.

use peerchannel_security::{mesh_id, resolver_key};
use peerchannel_wire::{CredentialKind, MeshKey, MeshName};

/// Returns the directory keys for a mesh name, one per credential kind. For use in
/// [`ServerConfig::meshes`](crate::ServerConfig::meshes).
#[must_use]
pub fn mesh_keys(name: &MeshName) -> [MeshKey; 4] {
    use CredentialKind::{Certificate, Open, Password, PasswordAndCertificate};
    [Open, Password, Certificate, PasswordAndCertificate]
        .map(|kind| MeshKey::from_bytes(resolver_key(&mesh_id(name, kind))))
}
