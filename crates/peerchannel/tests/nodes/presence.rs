//! Tests of presence: member lists, metadata and suspension.

use peerchannel::{Features, MemberInfo, MemberStatus, Mesh, MeshEvent, MetadataError};

use crate::common::{at, event, join, next_text, pair, within};

async fn of(mesh: &Mesh, other: &Mesh) -> MemberInfo {
    let members = mesh.members().await.unwrap();
    members.into_iter().find(|member| member.node == other.node_id()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_reaches_current_and_later_members() {
    let (ann, bob) = pair("presence").await;
    let mut at_bob = bob.events();
    ann.set_metadata("at lunch").await.unwrap();
    let changed = event(&mut at_bob, "a change", |e| matches!(e, MeshEvent::MemberChanged { .. })).await;
    assert_eq!(changed.to_string(), "ann: at lunch");
    assert_eq!(of(&bob, &ann).await.metadata, "at lunch");
    assert_eq!(of(&ann, &ann).await.metadata, "at lunch");

    let cy = join("presence").name("cy").resolver(at(&bob)).await.unwrap();
    let mut at_cy = cy.events();
    let is_ann = |e: &MeshEvent| matches!(e, MeshEvent::MemberUp { node, .. } if *node == ann.node_id());
    let up = event(&mut at_cy, "ann", is_ann).await;
    let MeshEvent::MemberUp { suspended, metadata, .. } = up else { panic!() };
    assert_eq!((suspended, &metadata[..]), (false, &b"at lunch"[..]));
    let known = event(&mut at_cy, "the members", |e| matches!(e, MeshEvent::MembersKnown { .. })).await;
    let MeshEvent::MembersKnown { size } = known else { panic!() };
    assert!(size.complete && size.members == 3, "{size:?}");
    assert_eq!(of(&cy, &ann).await.metadata, "at lunch");
    assert_eq!(cy.size().await.unwrap(), size);

    let dan = join("presence").name("dan").resolver(at(&bob)).await.unwrap();
    let members = dan.wait_members().await.unwrap();
    let mut names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["ann", "bob", "cy", "dan"]);

    let error = ann.set_metadata(vec![0; 513]).await.unwrap_err();
    assert!(matches!(error, MetadataError::TooLong(_)), "{error}");
    assert_eq!(of(&ann, &ann).await.metadata, "at lunch", "nothing changed");
}

#[tokio::test(flavor = "multi_thread")]
async fn suspended_member_stays_alive_and_catches_up() {
    let (ann, bob) = pair("a break").await;
    let mut inbox = bob.channel("c").subscribe();
    let (mut at_ann, mut at_bob) = (ann.events(), bob.events());
    ann.channel("c").publish("before").await.unwrap();
    assert_eq!(next_text(&mut inbox).await, "ann: before");

    bob.suspend().await.unwrap();
    event(&mut at_bob, "offline", |e| *e == MeshEvent::Offline).await;
    let changed = |suspended| move |event: &MeshEvent| matches!(event, MeshEvent::MemberChanged { suspended: is, .. } if *is == suspended);
    event(&mut at_ann, "a break", changed(true)).await;
    let seen = of(&ann, &bob).await;
    assert_eq!((seen.status, seen.suspended), (MemberStatus::Alive, true));
    assert!(bob.status().await.unwrap().suspended);
    let cy = join("a break").name("cy").resolver(at(&ann)).await.unwrap();
    let is_bob = |e: &MeshEvent| matches!(e, MeshEvent::MemberUp { node, .. } if *node == bob.node_id());
    let reported = event(&mut cy.events(), "bob", is_bob).await;
    assert!(matches!(reported, MeshEvent::MemberUp { suspended: true, .. }), "{reported:?}");
    cy.leave().await;
    ann.channel("c").publish("meanwhile").await.unwrap();
    // The message is buffered until the node has a neighbor.
    bob.channel("d").publish("from the break").await.unwrap();

    let mut of_bob = ann.channel("d").subscribe();
    bob.resume().await.unwrap();
    within(bob.wait_online()).await.unwrap();
    assert_eq!(next_text(&mut inbox).await, "ann: meanwhile");
    assert_eq!(next_text(&mut of_bob).await, "bob: from the break");
    event(&mut at_ann, "the end of the break", changed(false)).await;
    assert!(!bob.status().await.unwrap().suspended);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_without_optional_features_gets_messages() {
    let ann = join("old and new").name("ann").offer(Features::NONE).await.unwrap();
    let bob = join("old and new").name("bob").resolver(at(&ann)).await.unwrap();
    let mut inbox = ann.channel("c").subscribe();
    within(bob.wait_online()).await.unwrap();
    bob.set_metadata("new").await.unwrap();
    bob.channel("c").publish("hello").await.unwrap();
    assert_eq!(next_text(&mut inbox).await, "bob: hello");
    bob.suspend().await.unwrap();
    event(&mut bob.events(), "offline", |e| *e == MeshEvent::Offline).await;
    bob.resume().await.unwrap();
    within(bob.wait_online()).await.unwrap();
    bob.channel("c").publish("again").await.unwrap();
    assert_eq!(next_text(&mut inbox).await, "bob: again");
}
