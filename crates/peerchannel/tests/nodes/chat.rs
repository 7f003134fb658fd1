//! Tests of sending and receiving messages between nodes on loopback.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use peerchannel::{
    Bytes, Config, DeliveryError, Incoming, IncomingDirect, Lane, PublishError, TypedIncoming, Verdict,
};
use tokio::task::unconstrained;

use crate::common::{self, HANG, at, join, next_message, next_text, pair, within};
use crate::world::World;

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_exchange_messages_in_both_directions() {
    let (ann, bob) = common::pair_with_password("chat").await;
    let mut at_ann = ann.channel("chat").subscribe();
    let mut at_bob = bob.channel("chat").subscribe();
    let published = ann.channel("chat").publish("hello").await.unwrap();
    assert_eq!(next_text(&mut at_bob).await, "ann: hello");
    within(published.committed()).await.unwrap();
    bob.channel("chat").publish("hi").await.unwrap();
    let message = next_message(&mut at_ann).await;
    assert_eq!(message.to_string(), "bob: hi");
    assert_eq!((message.from, message.epoch), (bob.node_id(), bob.epoch()));
    assert_eq!((message.sequence.get(), message.hops, message.lane), (1, 1, Lane::Reliable));
    assert!(!message.own);
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_now_works_without_a_runtime() {
    let (ann, bob) = common::pair_with_password("synchronous").await;
    let mut inbox = bob.channel("c").subscribe();
    let channel = ann.channel("c");
    let publish = move || {
        let oversized = channel.publish_now(&Bytes::new(), &vec![0; 2 << 20].into());
        assert!(matches!(oversized, Err(PublishError::Rejected(_))), "{oversized:?}");
        channel.publish_now(&"key".into(), &"value".into())
    };
    let published = std::thread::spawn(publish).join().unwrap().unwrap().unwrap();
    let message = next_message(&mut inbox).await;
    assert_eq!((&message.key[..], &message.payload[..]), (&b"key"[..], &b"value"[..]));
    assert_eq!(message.sequence, published.sequence);
    within(published.committed()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn delivery_count_reports_how_many_members_have_the_message() {
    let ann = join("reached").await.unwrap();
    let alone = ann.channel("c").publish("first").await.unwrap();
    let reached = within(alone.delivered_within(Duration::ZERO)).await.unwrap();
    assert_eq!(reached.to_string(), "reached 0 of 0");
    let bob = join("reached").resolver(at(&ann)).await.unwrap();
    let eve = join("reached").resolver(at(&ann)).await.unwrap();
    for mesh in [&ann, &bob, &eve] {
        within(async {
            while mesh.size().await.unwrap().members < 3 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await;
    }
    let last = ann.channel("c").publish("second").await.unwrap();
    let reached = within(last.delivered_within(HANG)).await.unwrap();
    assert_eq!((reached.to_string().as_str(), reached.is_everybody()), ("reached 2 of 2", true));
    // Holding a `Published` handle does not keep the mesh joined.
    within(ann.leave()).await;
    assert!(matches!(last.delivered().await, Err(DeliveryError::Left(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_published_offline_are_delivered_once_a_neighbor_connects() {
    let ann = join("alone").await.unwrap();
    let chat = ann.channel("chat");
    let mut last = None;
    for number in 0..10 {
        last = Some(chat.publish(number.to_string()).await.unwrap());
    }
    let bob = join("alone").resolver(at(&ann)).await.unwrap();
    let mut inbox = bob.channel("chat").subscribe();
    for number in 0..10 {
        assert_eq!(next_message(&mut inbox).await.text(), number.to_string());
    }
    within(last.unwrap().committed()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn five_nodes_get_every_message_once_and_in_order() {
    const EACH: usize = 200;
    let first = join("five").await.unwrap();
    let mut nodes = vec![first.clone()];
    for _ in 1..5 {
        nodes.push(join("five").resolver(at(&first)).await.unwrap());
    }
    let inboxes: Vec<_> = nodes.iter().map(|node| node.subscribe_all()).collect();
    for node in &nodes {
        within(node.wait_online()).await.unwrap();
    }
    let publishers: Vec<_> = nodes
        .iter()
        .map(|node| {
            let channel = node.channel("load");
            tokio::spawn(async move {
                for number in 0..EACH {
                    let body = format!("{number:04}").repeat(256);
                    channel.publish(body).await.unwrap();
                }
            })
        })
        .collect();
    for mut inbox in inboxes {
        let mut seen = BTreeMap::new();
        for _ in 0..4 * EACH {
            let message = next_message(&mut inbox).await;
            let expected = seen.entry(message.from).or_insert(0u64);
            *expected += 1;
            assert_eq!(message.sequence.get(), *expected);
        }
        assert!(inbox.try_next().is_none());
    }
    for publisher in publishers {
        publisher.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn max_size_message_arrives_and_larger_is_rejected() {
    let (ann, bob) = pair("large").await;
    let mut inbox = bob.channel("files").subscribe();
    let body = vec![7u8; 1 << 20];
    ann.channel("files").publish(body.clone()).await.unwrap();
    assert_eq!(next_message(&mut inbox).await.payload, body);
    let error = ann.channel("files").publish(vec![0u8; (1 << 20) + 1]).await.unwrap_err();
    assert!(error.to_string().contains("1048576"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn own_messages_come_back_only_with_echo() {
    let ann = join("echo").echo(true).await.unwrap();
    let bob = join("echo").resolver(at(&ann)).await.unwrap();
    let (mut at_ann, mut at_bob) = (ann.subscribe_all(), bob.subscribe_all());
    within(bob.wait_online()).await.unwrap();
    ann.channel("c").publish("mine").await.unwrap();
    assert!(next_message(&mut at_ann).await.own);
    assert!(!next_message(&mut at_bob).await.own);
    bob.channel("c").publish("his").await.unwrap();
    assert_eq!(next_message(&mut at_ann).await.text(), "his");
    assert!(at_bob.try_next().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn local_and_volatile_messages_arrive() {
    let (ann, bob) = pair("asides").await;
    let mut inbox = bob.channel("c").subscribe();
    ann.channel("c").publish_hop_limited(1, "near").await.unwrap();
    let near = next_message(&mut inbox).await;
    assert_eq!((near.lane, near.hops_left), (Lane::Local, Some(0)));
    ann.channel("c").publish_volatile("cursor", "3,4").await.unwrap();
    let cursor = next_message(&mut inbox).await;
    assert_eq!((cursor.lane, &cursor.key[..]), (Lane::Volatile, &b"cursor"[..]));
    let error = ann.channel("c").publish_volatile("cursor", vec![0u8; 2000]).await.unwrap_err();
    assert!(matches!(error, PublishError::DatagramTooLarge { size, limit } if size > limit), "{error}");
    assert!(ann.channel("c").publish_hop_limited(65, "far").await.is_err());
}

#[derive(Clone, PartialEq, prost::Message)]
struct Line {
    #[prost(string, tag = "1")]
    text: String,
}

#[tokio::test(flavor = "multi_thread")]
async fn typed_channel_decodes_protobuf_and_reports_invalid_payloads() {
    let (ann, bob) = pair("typed").await;
    let mut inbox = bob.channel_of::<Line>("lines").subscribe();
    ann.channel_of::<Line>("lines").publish(&Line { text: "typed".into() }).await.unwrap();
    ann.channel("lines").publish(&b"\xff\xff\xff"[..]).await.unwrap();
    let first = within(inbox.next()).await.unwrap();
    assert!(matches!(first, TypedIncoming::Message { body, .. } if body.text == "typed"));
    assert!(matches!(within(inbox.next()).await, Some(TypedIncoming::Invalid { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_reader_gets_count_of_missed_messages() {
    let mut config = Config::default();
    config.subscription_items = 10;
    let ann = join("slow").await.unwrap();
    let bob = join("slow").resolver(at(&ann)).config(config).await.unwrap();
    let (mut slow, mut quick) = (bob.channel("c").subscribe(), bob.channel("c").subscribe());
    within(bob.wait_online()).await.unwrap();
    let chat = ann.channel("c");
    // A fast subscriber gets every message, even if another subscriber on the same node lags.
    for number in 0..100 {
        chat.publish(number.to_string()).await.unwrap();
        assert_eq!(next_message(&mut quick).await.text(), number.to_string());
    }
    let Some(Incoming::Lagged(missed)) = within(slow.next()).await else { panic!("nothing missed") };
    assert_eq!(missed, 90);
    for number in 90..100 {
        assert_eq!(next_message(&mut slow).await.text(), number.to_string());
    }
    // After the lag report, the slow subscriber receives messages normally.
    chat.publish("later").await.unwrap();
    for reader in [&mut slow, &mut quick] {
        assert_eq!(next_message(reader).await.text(), "later");
        assert!(reader.try_next().is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_direct_message_reaches_its_member_only() {
    let (ann, bob) = pair("direct").await;
    let cy = join("direct").name("cy").resolver(at(&ann)).await.unwrap();
    within(cy.wait_online()).await.unwrap();
    let (mut at_ann, mut at_cy) = (ann.directs(), cy.directs());
    within(bob.send_direct(ann.node_id(), "just you")).await.unwrap();
    let Some(IncomingDirect::Direct(direct)) = within(at_ann.next()).await else {
        panic!("no direct message")
    };
    assert_eq!((direct.from, &direct.payload[..]), (bob.node_id(), &b"just you"[..]));
    assert!(at_cy.try_next().is_none());
    let stranger = peerchannel::Identity::generate().node_id();
    assert!(within(bob.send_direct(stranger, "nobody")).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn filter_drops_messages_and_its_panic_is_contained() {
    let ann = join("filter").await.unwrap();
    let filter = |message: &peerchannel::FilterView<'_>| match &message.payload[..] {
        b"barred" => Verdict::None,
        b"bug" => panic!("a bug of the application's"),
        _ => Verdict::LocalAndRemote,
    };
    let bob = join("filter").resolver(at(&ann)).filter(filter).await.unwrap();
    let (mut inbox, mut events) = (bob.subscribe_all(), bob.events());
    within(bob.wait_online()).await.unwrap();
    for text in ["barred", "bug", "fine"] {
        ann.channel("c").publish(text).await.unwrap();
    }
    assert_eq!(next_message(&mut inbox).await.text(), "fine");
    common::event(&mut events, "the panic", |e| matches!(e, peerchannel::MeshEvent::FilterPanicked)).await;
    assert_eq!(bob.stats().await.unwrap().filter_panics, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn filter_can_publish_only_in_another_mesh() {
    let (ann, bob) = pair("reentrant").await;
    let other = join("bridged").await.unwrap();
    let (own, bridged) = (bob.channel("copies"), other.channel("copies"));
    let (results, mut reported) = tokio::sync::mpsc::unbounded_channel();
    let filter = move |message: &peerchannel::FilterView<'_>| {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let polled = std::pin::pin!(own.publish("copy")).poll(&mut context);
        let _ = results.send([
            own.publish_now(&Bytes::new(), message.payload).err(),
            own.publish_now(&"key".into(), message.payload).err(),
            if let Poll::Ready(result) = polled { result.err() } else { None },
            bridged.publish_now(&Bytes::new(), message.payload).err(),
        ]);
        Verdict::LocalAndRemote
    };
    bob.set_filter(filter).await.unwrap();
    let refused = || Some(PublishError::Reentrant);
    for publisher in [&ann, &bob] {
        publisher.channel("c").publish("hello").await.unwrap();
        assert_eq!(within(reported.recv()).await, Some([refused(), refused(), refused(), None]));
    }
    bob.leave().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn filters_that_publish_in_each_others_mesh_do_not_deadlock() {
    let meshes = [join("east").await.unwrap(), join("west").await.unwrap()];
    let both_locked = std::sync::Arc::new(std::sync::Barrier::new(2));
    let (results, mut reported) = tokio::sync::mpsc::unbounded_channel();
    for (mesh, other) in meshes.iter().zip(meshes.iter().rev()) {
        let (copies, both_locked, results) = (other.channel("copies"), both_locked.clone(), results.clone());
        let filter = move |message: &peerchannel::FilterView<'_>| {
            both_locked.wait();
            let _ = results.send(copies.publish_now(&Bytes::new(), message.payload).err());
            Verdict::LocalAndRemote
        };
        mesh.channel("c").set_filter(filter).await.unwrap();
    }
    for channel in meshes.each_ref().map(|mesh| mesh.channel("c")) {
        std::thread::spawn(move || channel.publish_now(&Bytes::new(), &"hello".into()).map(drop));
    }
    assert_eq!(within(reported.recv()).await, Some(Some(PublishError::Reentrant)));
    assert_eq!(within(reported.recv()).await, Some(None));
    for mesh in meshes {
        mesh.leave().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn filter_can_take_a_request() {
    let (ann, bob) = pair("requests in a filter").await;
    let mut requests = bob.channel("ask").requests();
    let (taken, mut reported) = tokio::sync::mpsc::unbounded_channel();
    let filter = move |_: &peerchannel::FilterView<'_>| {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        if let Poll::Ready(Some(request)) = std::pin::pin!(requests.next()).poll(&mut context) {
            let _ = taken.send(request);
        }
        Verdict::LocalAndRemote
    };
    bob.channel("c").set_filter(filter).await.unwrap();
    let answer = async {
        while reported.is_empty() {
            bob.channel("c").publish("run the filter").await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        reported.recv().await.unwrap().reply("pong").await.unwrap();
    };
    let asking = ann.channel("ask").request(bob.node_id(), "ping").into_future();
    let (reply, ()) = within(async { tokio::join!(asking, answer) }).await;
    assert_eq!(reply.unwrap(), "pong");
    bob.leave().await;
}

/// The test runs on a single thread, so that the driver runs only while the test awaits a call.
#[tokio::test]
async fn new_filter_applies_to_later_publishes() {
    let ann = join("new filter").await.unwrap();
    let chat = ann.channel("c");
    ann.set_filter(|_: &peerchannel::FilterView<'_>| Verdict::None).await.unwrap();
    assert_eq!(chat.publish("for nobody").await.unwrap().sequence.get(), 0);
    ann.clear_filter().await.unwrap();
    assert_eq!(chat.publish("for all").await.unwrap().sequence.get(), 1);
    ann.leave().await;
    assert!(matches!(chat.publish("too late").await, Err(PublishError::Left(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_fails_when_offline_buffer_is_full() {
    let mut config = Config::default();
    config.mesh.max_message = 60_000;
    config.mesh.held_alone_bytes = 60_000;
    let ann = join("full").config(config).await.unwrap();
    let chat = ann.channel("chat");
    chat.publish(vec![0u8; 50_000]).await.unwrap();
    let error = chat.publish(vec![1u8; 50_000]).await.unwrap_err();
    assert!(error.to_string().contains("of 60000 bytes"), "{error}");
}

/// Polls a future once. Without `unconstrained`, a task that has used up tokio's cooperative budget
/// gets `Pending` before the future has done anything.
async fn poll_once<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    unconstrained(poll_fn(|cx| Poll::Ready(Pin::new(&mut *future).poll(cx)))).await
}

#[tokio::test(start_paused = true)]
async fn blocked_publishes_keep_order_and_can_be_cancelled() {
    const SIZE: usize = 100_000;
    const GIVEN_UP: u8 = 60;
    let mut config = Config::default();
    config.mesh.publish_window_bytes = 1 << 20;
    let mut world = World::new();
    let ann = world.join("ann").config(config).await.unwrap();
    let bob = world.join("bob").resolver(at(&ann)).await.unwrap();
    let mut inbox = bob.channel("c").subscribe();
    within(ann.wait_online()).await.unwrap();
    within(bob.wait_online()).await.unwrap();
    // Bob acknowledges nothing, so ann's window stays full.
    world.network.hold(bob.local_address());

    // Publishes twelve times the window. The first poll of a call fixes its position in the queue.
    let channel = ann.channel("c");
    let mut waiting = BTreeMap::new();
    for number in 0..120u8 {
        let mut call = Box::pin(channel.publish(vec![number; SIZE]));
        match poll_once(&mut call).await {
            Poll::Ready(accepted) => drop(accepted.unwrap()),
            Poll::Pending => drop(waiting.insert(number, call)),
        }
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(waiting.len() > 100, "{} wait", waiting.len());
    for call in waiting.values_mut() {
        assert!(poll_once(call).await.is_pending(), "the window is still full");
    }
    drop(waiting.remove(&GIVEN_UP).unwrap());

    // `try_publish` fails immediately, whether or not the queue has a free slot.
    let assert_busy = async || {
        let busy = within(channel.try_publish("now")).await.unwrap_err();
        assert!(busy.to_string().contains("try again"), "{busy}");
        assert!(channel.publish_now(&Bytes::new(), &"now".into()).unwrap().is_none());
    };
    assert_busy().await;
    let other = ann.channel("other");
    let mut crowd: Vec<_> = (0..1024).map(|_| Box::pin(other.publish("x"))).collect();
    for call in &mut crowd {
        assert!(poll_once(call).await.is_pending());
    }
    assert_busy().await;
    drop(crowd);

    world.network.restore(bob.local_address());
    // In reverse, so that the order of delivery cannot come from the order of polling.
    for call in waiting.into_values().rev() {
        within(call).await.unwrap();
    }
    within(channel.publish("end")).await.unwrap();
    for (sequence, number) in (1..).zip((0..120).filter(|number| *number != GIVEN_UP)) {
        let message = next_message(&mut inbox).await;
        assert_eq!((message.sequence.get(), message.payload[0]), (sequence, number));
    }
    assert_eq!(next_message(&mut inbox).await.text(), "end");
}

#[test]
fn chat_example_has_at_most_25_lines_and_appears_in_the_readme() {
    let example = include_str!("../../examples/chat.rs");
    let code: Vec<_> = example.lines().filter(|line| !line.is_empty() && !line.starts_with("//")).collect();
    assert!(code.len() <= 25, "{} lines", code.len());
    let readme = include_str!("../../README.md");
    assert!(code.iter().all(|line| readme.contains(line)), "the README shows another program");
}

#[tokio::test(flavor = "multi_thread")]
async fn ipv6_only_mesh_delivers_its_messages() {
    if std::net::UdpSocket::bind("[::1]:0").is_err() {
        return common::skip("ipv6_only_mesh_delivers_its_messages", "no IPv6");
    }
    let here = "[::1]:0".parse().unwrap();
    let ann = join("v6").listen(here).name("ann").await.unwrap();
    let bob = join("v6").listen(here).resolver(at(&ann)).await.unwrap();
    let mut inbox = bob.channel("chat").subscribe();
    ann.channel("chat").publish("hello").await.unwrap();
    assert_eq!(next_text(&mut inbox).await, "ann: hello");
    assert!(bob.status().await.unwrap().neighbors[0].address.is_ipv6());
}
