//! Tests of node identities that are restored from a backup or used by two processes at once.

use peerchannel::{Identity, Join, Mesh, MeshEvent};
use peerchannel_security::{IdentityFile, mesh_id};
use peerchannel_wire::{CredentialKind, MeshName};

use crate::common::{at, event, next_message, within};

fn join() -> Join {
    Mesh::join("epochs").listen("127.0.0.1:0".parse().unwrap()).resolver("none").open()
}

fn join_at(seed: &Mesh) -> Join {
    Mesh::join("epochs").listen("127.0.0.1:0".parse().unwrap()).resolver(at(seed)).open()
}

fn is_conflict(event: &MeshEvent) -> bool {
    matches!(event, MeshEvent::IdentityConflict { .. })
}

#[tokio::test(flavor = "multi_thread")]
async fn identity_restored_from_backup_moves_to_a_higher_epoch() {
    let seed = join().await.unwrap();
    let mut inbox = seed.channel("c").subscribe();
    let folder = tempfile::tempdir().unwrap();
    let (path, image) = (folder.path().join("id"), folder.path().join("image"));
    let mesh = mesh_id(&MeshName::new("epochs").unwrap(), CredentialKind::Open);
    IdentityFile::open(&path).unwrap().next_epoch(&mesh, seed.epoch().get() + 86_400_000).unwrap();
    std::fs::copy(&path, &image).unwrap();

    let mut epochs = Vec::new();
    for path in [&path, &image] {
        let node = join_at(&seed).identity(path).await.unwrap();
        let published = node.channel("c").publish("hello").await.unwrap();
        within(published.committed()).await.unwrap();
        assert_eq!(published.delivered().await.unwrap().members, 1);
        assert_eq!(next_message(&mut inbox).await.epoch, node.epoch());
        epochs.push(node.epoch());
        node.leave().await;
    }
    assert!(epochs[0] < epochs[1]);
    assert!(IdentityFile::open(&image).unwrap().next_epoch(&mesh, 0).unwrap() > epochs[1]);
}

/// Runs two nodes with one identity against a seed node, stops the second, and checks that the first
/// recovers.
pub(crate) async fn check_clones(seed: &Mesh, join: impl Fn() -> Join) {
    let mut inbox = seed.channel("c").subscribe();
    let identity = Identity::generate();
    let first = join().identity_key(identity.clone()).await.unwrap();
    let mut at_first = first.events();
    within(first.channel("c").publish("before").await.unwrap().committed()).await.unwrap();
    let second = join().identity_key(identity).await.unwrap();
    event(&mut second.events(), "the conflict", is_conflict).await;
    event(&mut at_first, "the conflict", is_conflict).await;
    let held = first.channel("c").publish("held").await.unwrap();
    second.leave().await;

    event(&mut at_first, "the rejoin", |event| matches!(event, MeshEvent::Rejoined { .. })).await;
    within(held.committed()).await.unwrap();
    assert_eq!(held.delivered().await.unwrap().members, 1);
    within(first.channel("c").publish("after").await.unwrap().committed()).await.unwrap();
    for expected in ["before", "held", "after"] {
        assert_eq!(next_message(&mut inbox).await.text(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cloned_identity_is_reported_and_survivor_recovers() {
    let seed = join().await.unwrap();
    check_clones(&seed, || join_at(&seed)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clones_that_dial_each_other_report_the_conflict() {
    let identity = Identity::generate();
    let first = join().identity_key(identity.clone()).await.unwrap();
    let mut at_first = first.events();
    let second = join_at(&first).identity_key(identity).await.unwrap();
    event(&mut second.events(), "the conflict", is_conflict).await;
    event(&mut at_first, "the conflict", is_conflict).await;
}

#[tokio::test]
async fn nodes_restored_from_one_backup_with_a_future_epoch_get_different_epochs() {
    let mesh = mesh_id(&MeshName::new("epochs").unwrap(), CredentialKind::Open);
    let mut epochs = std::collections::BTreeSet::new();
    for _ in 0..4 {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("id");
        IdentityFile::open(&path).unwrap().next_epoch(&mesh, 1 << 44).unwrap();
        epochs.insert(join().identity(path).await.unwrap().epoch());
    }
    assert!(epochs.len() > 1, "{epochs:?}");
}
