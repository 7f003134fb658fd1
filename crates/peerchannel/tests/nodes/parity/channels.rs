//! Tests of channel features: send-only and receive-only handles, size limits and filters.

use std::sync::{Arc, Mutex};

use peerchannel::{FilterView, GapReason, Incoming, MeshEvent, Origination, PublishError, Verdict};

use crate::world::{World, next_message, within};

#[tokio::test(start_paused = true)]
async fn channels_share_the_links_and_do_not_mix() {
    let (ann, bob) = World::new().pair().await;
    let mut inboxes = ["a", "b", "c"].map(|name| (name, bob.channel(name).subscribe()));
    for (name, _) in &inboxes {
        ann.channel(name).publish(*name).await.unwrap();
    }
    for (name, inbox) in &mut inboxes {
        assert_eq!(next_message(inbox).await.text(), *name);
        assert!(inbox.try_next().is_none());
    }
    assert_eq!(bob.status().await.unwrap().neighbors.len(), 1, "one link for all of them");
}

#[tokio::test(start_paused = true)]
async fn messages_sent_through_a_publisher_handle_reach_a_subscription() {
    let (ann, bob) = World::new().pair().await;
    // The compiler ensures that neither half has the other's methods.
    let (prices, mut inbox) = (ann.channel("prices").publisher(), bob.channel("prices").subscribe());
    prices.publish("7").await.unwrap();
    prices.publish_keyed("tea", "8").await.unwrap();
    assert_eq!(next_message(&mut inbox).await.text(), "7");
    assert_eq!(&next_message(&mut inbox).await.key[..], b"tea");
    prices.publish_hop_limited(1, "9").await.unwrap();
    assert_eq!(next_message(&mut inbox).await.text(), "9");
}

#[tokio::test(start_paused = true)]
async fn channel_size_limit_applies_to_send_and_receive() {
    let (ann, bob) = World::new().pair().await;
    let small = bob.channel("c").max_message(10);
    let (mut inbox, mut whole) = (small.subscribe(), bob.channel("c").subscribe());
    for text in ["fits", "that is too long", "fits too"] {
        ann.channel("c").publish(text).await.unwrap();
    }
    assert_eq!(next_message(&mut inbox).await.text(), "fits");
    let Some(Incoming::Gap(gap)) = within(inbox.next()).await else { panic!("the second was taken") };
    assert_eq!((gap.first.get(), gap.last.get(), gap.reason), (2, 2, GapReason::TooLarge));
    assert_eq!(next_message(&mut inbox).await.text(), "fits too");
    // The size limit applies per handle, although the handles share the mesh.
    for _ in 0..3 {
        next_message(&mut whole).await;
    }
    let refused = small.publish("more than ten bytes").await.unwrap_err();
    assert!(matches!(refused, PublishError::Rejected(_)) && refused.to_string().contains("10"), "{refused}");
    small.publish("ten bytes.").await.unwrap();
}

/// In a line of three nodes, the middle node's filters decide what reaches the last one.
#[tokio::test(start_paused = true)]
async fn mesh_and_channel_filters_both_apply() {
    let line = World::new().line(&["ann", "bob", "cy"]).await;
    let [ann, bob, cy] = line.as_slice() else { panic!() };
    let seen = Arc::new(Mutex::new(Vec::new()));
    let judged = seen.clone();
    bob.set_filter(move |message: &FilterView<'_>| {
        let key = String::from_utf8_lossy(message.key).into_owned();
        judged.lock().unwrap().push((message.origination, key, message.hops));
        if message.payload.starts_with(b"spam") { Verdict::None } else { Verdict::LocalAndRemote }
    })
    .await
    .unwrap();
    let private = |message: &FilterView<'_>| match &message.payload[..] {
        b"bug" => panic!("a bug of the application's"),
        _ => Verdict::Local,
    };
    bob.channel("staff").set_filter(private).await.unwrap();

    let (mut at_bob, mut at_cy, mut events) = (bob.subscribe_all(), cy.subscribe_all(), bob.events());
    let (staff, all) = (ann.channel("staff"), ann.channel("all"));
    for text in ["spam", "bug", "for bob"] {
        staff.publish_keyed("k", text).await.unwrap();
    }
    assert_eq!(next_message(&mut at_bob).await.text(), "for bob");
    all.publish("for all").await.unwrap();
    assert_eq!(next_message(&mut at_bob).await.text(), "for all");
    let message = next_message(&mut at_cy).await;
    assert_eq!((message.text().as_ref(), message.hops), ("for all", 2));
    while !matches!(within(events.next()).await, Some(MeshEvent::FilterPanicked)) {}
    bob.channel("all").publish("mine").await.unwrap();
    let (local, remote) = (Origination::Local, Origination::Remote);
    let expected = [(remote, "k", 1), (remote, "k", 1), (remote, "k", 1), (remote, "", 1), (local, "", 0)];
    let seen: Vec<_> = seen.lock().unwrap().clone();
    assert_eq!(seen, expected.map(|(origination, key, hops)| (origination, key.to_owned(), hops)));
    assert_eq!(next_message(&mut at_cy).await.text(), "mine");

    // After the channel's filter is cleared, the mesh's filter still applies.
    bob.channel("staff").clear_filter().await.unwrap();
    staff.publish("spam again").await.unwrap();
    staff.publish("open again").await.unwrap();
    loop {
        // Messages that Bob filtered are reported as a gap.
        match within(at_cy.next()).await.unwrap() {
            Incoming::Message(message) => break assert_eq!(message.text(), "open again"),
            Incoming::Gap(gap) => assert_eq!(gap.reason, GapReason::Filtered),
            other @ Incoming::Lagged(_) => panic!("{other}"),
            other => panic!("{other}"),
        }
    }
}
