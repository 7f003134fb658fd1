//! Tests that equivalent spellings of names and passwords are normalized, and that meshes with unnormalized
//! names stay joinable.

use std::time::Duration;

use peerchannel::resolver::ResolverUri;
use peerchannel::{History, Mesh, Ticket};
use tokio::time::{Instant, sleep};

use crate::world::{World, next_message, within};

const NFC: &str = "k\u{fc}che";
const NFD: &str = "ku\u{308}che";

fn at(mesh: &Mesh) -> ResolverUri {
    format!("static:{}", mesh.local_address()).parse().unwrap()
}

#[tokio::test(start_paused = true)]
async fn equivalent_mesh_names_join_the_same_mesh() {
    for names in
        [[NFC, NFD], [NFD, NFC], ["net.p2p://Kitchen/", "kitchen"], ["kitchen", "net.p2p://kitchen/"]]
    {
        let mut world = World::new();
        let first = world.join_mesh(names[0], "ann").open().await.unwrap();
        let second = world.join_mesh(names[1], "bob").open().resolver(at(&first)).await.unwrap();
        within(second.wait_online()).await.unwrap();
        assert_eq!(first.mesh_name(), &first.mesh_name().normalized());
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_join_simultaneously_agree_on_the_normalized_mesh_name() {
    let mut world = World::new();
    let [ann, bob] = ["static:10.0.0.2:4000", "static:10.0.0.1:4000"]
        .map(|other| world.join_mesh(NFD, "").open().resolver(other));
    let (ann, bob) = tokio::try_join!(ann, bob).unwrap();
    within(ann.wait_online()).await.unwrap();
    assert_eq!([ann.mesh_name().as_str(), bob.mesh_name().as_str()], [NFC; 2]);
}

#[tokio::test(start_paused = true)]
async fn node_can_join_a_mesh_with_an_unnormalized_name_by_name_or_by_ticket() {
    let mut world = World::new();
    let old = world.join_mesh(NFD, "old").open().literal_name().await.unwrap();
    let ticket: Ticket = old.invite(None).await.unwrap().parse().unwrap();
    let began = Instant::now();
    for join in [
        world.join_mesh(NFD, "").resolver(at(&old)),
        world.join_mesh(NFC, "").ticket(&ticket),
        world.join_mesh(&ticket, ""),
    ] {
        let new = join.open().await.unwrap();
        within(new.wait_online()).await.unwrap();
        assert_eq!(new.mesh_id(), old.mesh_id());
    }
    assert!(began.elapsed() < Duration::from_secs(4));
}

#[tokio::test(start_paused = true)]
async fn equivalent_channel_names_address_one_channel() {
    let mut world = World::new();
    let ann = world.join(NFD).await.unwrap();
    assert_eq!(ann.name().as_str(), NFC);
    let bob = world.behind(Some(&ann), "bob").await.unwrap();
    within(bob.wait_online()).await.unwrap();
    let mut live = bob.channel(NFC).subscribe().history(History::Last(0)).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    ann.channel(NFD).publish("1").await.unwrap();
    assert_eq!(next_message(&mut live).await.text(), "1");
    let cursor = live.cursor().unwrap();
    ann.channel(NFD).publish("2").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    // After this delay, the ended stream is no longer advertised to new members.
    ann.leave().await;
    sleep(Duration::from_secs(200)).await;

    for (name, history, expected) in
        [(NFC, History::Last(5), "12"), (NFD, History::Last(5), "12"), (NFC, History::From(cursor), "2")]
    {
        let late = world.behind(Some(&bob), "late").await.unwrap();
        let mut past = late.channel(name).subscribe().history(history).await.unwrap();
        for text in expected.chars() {
            assert_eq!(next_message(&mut past).await.text(), text.to_string(), "{name:?}");
        }
    }
    let ann = world.behind(Some(&bob), "ann").await.unwrap();
    within(ann.wait_members()).await.unwrap();
    let mut requests = bob.channel(NFC).requests();
    let answer = async { requests.next().await.unwrap().reply("pong").await.unwrap() };
    let (reply, ()) =
        within(async { tokio::join!(ann.channel(NFD).request(bob.node_id(), "ping"), answer) }).await;
    assert_eq!(reply.unwrap(), "pong");
}

#[tokio::test(start_paused = true)]
async fn node_adopts_an_unnormalized_mesh_name_from_a_member_or_from_its_store() {
    let (mut world, folder) = (World::new(), tempfile::tempdir().unwrap());
    let old = world.join_mesh(NFD, "old").open().literal_name().await.unwrap();
    old.channel("#k\u{fc}che").publish("held").await.unwrap();
    let new = world.join_mesh(NFD, "new").open().resolver(at(&old)).await.unwrap();
    assert_eq!(next_message(&mut new.channel("#ku\u{308}che").subscribe()).await.text(), "held");

    let first = world.join_mesh(NFD, "").open().literal_name().store(folder.path()).await.unwrap();
    first.leave().await;
    let again = world.join_mesh(NFD, "").open().store(folder.path()).await.unwrap();
    assert_eq!(again.mesh_id(), first.mesh_id());
}
