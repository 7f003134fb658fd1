//! The cache of the peers that a mesh's resolvers last named, for a node without an identity file.
//!
//! There is one file per mesh and set of resolvers, in the format of the [anchor file](super::super::anchors).

use peerchannel_mesh::Candidate;
use peerchannel_wire::MeshId;

use super::{Cache, file_name};
use crate::platform::{addresses, anchors};

/// The resolvers for which cached peers stand in.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PeerScope {
    /// The resolvers' URIs, sorted.
    pub(crate) resolvers: Vec<String>,
    /// Whether the resolvers' answers depend on the network that the machine is on.
    pub(crate) is_local: bool,
}

/// The cached peers of one mesh and scope. All methods but `new` block on file I/O.
#[derive(Clone)]
pub(crate) struct PeerCache {
    cache: Cache,
    mesh: MeshId,
    name: String,
    is_local: bool,
}

impl PeerCache {
    pub(crate) fn new(cache: Cache, mesh: MeshId, scope: &PeerScope) -> Self {
        let resolvers = scope.resolvers.iter().map(String::as_bytes);
        let parts: Vec<&[u8]> = resolvers.chain([mesh.as_bytes().as_slice()]).collect();
        Self { cache, mesh, name: file_name("peers", &parts), is_local: scope.is_local }
    }

    /// Returns the cached peers, each with its node id.
    pub(crate) fn load(&self) -> Vec<Candidate> {
        let content = self.cache.with_folder(|folder| folder.read(&self.name)).unwrap_or_default();
        let mut peers = anchors::decode(&String::from_utf8_lossy(&content), &self.mesh);
        if self.is_local && !peers.is_empty() {
            // A peer on the previous LAN may still be reachable, but a mesh on this LAN is another mesh.
            let is_on_link = addresses::on_link();
            peers.iter_mut().for_each(|peer| peer.addresses.retain(|address| is_on_link(address.ip())));
            peers.retain(|peer| !peer.addresses.is_empty());
        }
        peers
    }

    pub(crate) fn store(&self, peers: &[Candidate]) {
        let text = anchors::encode(Vec::new(), &self.mesh, peers);
        self.cache.with_folder(|folder| folder.write(&self.name, text.as_bytes()));
    }

    pub(crate) fn clear(&self) {
        self.cache.with_folder(|folder| folder.remove(&self.name));
    }
}

#[cfg(all(test, unix))]
mod tests {
    use peerchannel_wire::NodeId;

    use super::*;

    fn peer(addresses: &[&str]) -> Candidate {
        let addresses = addresses.iter().map(|address| address.parse().unwrap()).collect();
        Candidate { node: Some(NodeId::from_bytes([7; 32])), addresses }
    }

    fn open(parent: &tempfile::TempDir, mesh: u8, resolver: &str) -> PeerCache {
        let scope = PeerScope { resolvers: vec![resolver.to_owned()], is_local: resolver == "lan" };
        let cache = Cache::new().folder(parent.path().join("cache"));
        PeerCache::new(cache, MeshId::from_bytes([mesh; 32]), &scope)
    }

    #[test]
    fn peers_are_returned_only_for_their_mesh_and_resolvers() {
        let (parent, peers) = (tempfile::tempdir().unwrap(), [peer(&["198.51.100.7:4000"])]);
        open(&parent, 1, "service:a:1").store(&peers);
        assert_eq!(open(&parent, 1, "service:a:1").load(), peers);
        assert_eq!(open(&parent, 2, "service:a:1").load(), []);
        assert_eq!(open(&parent, 1, "service:b:1").load(), []);
        open(&parent, 1, "service:a:1").clear();
        assert_eq!(open(&parent, 1, "service:a:1").load(), []);
    }

    #[test]
    fn peer_of_another_lan_is_not_returned() {
        let parent = tempfile::tempdir().unwrap();
        let cache = open(&parent, 1, "lan");
        cache.store(&[peer(&["198.51.100.7:4000"]), peer(&["198.51.100.8:4000", "127.0.0.1:4000"])]);
        assert_eq!(cache.load(), [peer(&["127.0.0.1:4000"])]);
    }
}
