//! Tests of crashes, partitions and full disks.

use std::time::{Duration, UNIX_EPOCH};

use mqtt_proto::QoS::{Level0, Level1, Level2};
use mqtt_proto::v5::{self, Packet, Publish};
use peerchannel::security::{Invitee, MemberRole, create_sealed_mesh};
use peerchannel::store::{Limits, SimulatedDisk, StoreOptions};
use peerchannel_mqtt::{Broker, BrokerOptions};
use peerchannel_simnet::Conditions;

use crate::client::{Client, clean, persistent, text};
use crate::protocol::with_will;
use crate::site::{Listener, Site, numbers, wait};

#[tokio::test(start_paused = true)]
async fn lone_listener_keeps_sessions_queues_and_retained_messages_across_crashes() {
    let mut site = Site::new();
    let mut listener = site.stored().await;
    Client::subscriber(&listener, persistent("away"), "t/#", Level1).await.disconnect().await;
    for round in 0..3 {
        let mut publisher = Client::connect(&listener, clean("publisher")).await;
        publisher.retain("state", &round.to_string()).await;
        for number in 50 * round..50 * round + 50 {
            let publish = publisher.message(&format!("t/{}", number % 7), number.to_string(), Level1);
            publisher.send(publish).await;
        }
        for _ in 0..50 {
            assert!(matches!(publisher.reply().await, Some(Packet::Puback(_))));
        }
        wait(2 * round as u64).await;
        listener = site.restart(listener).await;
    }
    let mut away = Client::resume(&listener, "away").await;
    assert_eq!(away.rest().await, numbers(0..150));
    assert_eq!(Client::subscriber(&listener, clean(""), "state", Level0).await.rest().await, ["2"]);
    let listener = site.restart(listener).await;
    assert!(Client::resume(&listener, "away").await.rest().await.is_empty());
    assert_eq!(listener.stats().lost, 0);
}

#[tokio::test(start_paused = true)]
async fn queue_stays_in_order_when_the_listener_restarts_with_its_clock_set_back() {
    let mut site = Site::new();
    let mut listener = site.stored().await;
    Client::subscriber(&listener, persistent("away"), "lamp", Level1).await.disconnect().await;
    for (text, hours_back) in [("on", 1), ("off", 2), ("dim", 2)] {
        Client::connect(&listener, clean("switch")).await.publish("lamp", text, Level1).await;
        wait(2).await;
        let disk = site.kill(listener).unwrap();
        let booted = UNIX_EPOCH + Duration::from_secs(1_800_000_000 - 3600 * hours_back);
        let began = tokio::time::Instant::now();
        let join = site.join().wall_clock(move || booted + began.elapsed());
        let mesh = join.store_with(StoreOptions::on_disk(disk.clone())).standalone().await.unwrap();
        let broker = Broker::start(&mesh, BrokerOptions::default()).await.unwrap();
        listener = Listener { broker, mesh, disk: Some(disk) };
    }
    Client::connect(&listener, clean("switch")).await.publish("lamp", "bright", Level1).await;
    assert_eq!(Client::resume(&listener, "away").await.rest().await, ["on", "off", "dim", "bright"]);
}

#[tokio::test(start_paused = true)]
async fn session_continues_at_another_listener_after_a_crash() {
    for disk in [|| None, || Some(SimulatedDisk::default())] {
        let mut site = Site::new();
        let (first, second) = (site.listener(disk()).await, site.listener(disk()).await);
        let mut client = Client::subscriber(&first, persistent("client"), "a", Level1).await;
        let mut publisher = Client::connect(&first, clean("publisher")).await;
        for number in 0..6 {
            publisher.publish("a", number.to_string(), Level1).await;
        }
        client.texts(3).await;
        wait(2).await;
        site.kill(first);
        let mut client = Client::resume(&second, "client").await;
        Client::connect(&second, clean("publisher")).await.publish("a", "6", Level1).await;
        assert_eq!(client.texts(4).await, numbers(3..7));
        assert!(client.rest().await.is_empty());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn qos_2_is_exactly_once_whenever_the_listener_crashes() {
    for crash_ms in [0, 1, 3, 6, 12, 25, 50] {
        let mut site = Site::new();
        let (first, second) = (site.stored().await, site.stored().await);
        let mut subscriber = Client::subscriber(&first, persistent("subscriber"), "a", Level2).await;
        let mut publisher = Client::subscriber(&first, persistent("publisher"), "unused", Level0).await;
        let publish = publisher.message("a", "once", Level2);
        publisher.send(publish.clone()).await;
        // The subscriber delivers a message unless it holds its packet identifier (MQTT 5 section 4.3.3).
        let (mut held, mut delivered) = (Vec::new(), Vec::new());
        let mut read = async |client: &mut Client, ms| {
            let deadline = tokio::time::Instant::now() + Duration::from_millis(ms);
            while let Ok(Some(packet)) = tokio::time::timeout_at(deadline, client.next()).await {
                if let Packet::Publish(publish) = packet {
                    delivered.extend((!held.contains(&publish.qos_pid.pid())).then(|| text(&publish)));
                    held.push(publish.qos_pid.pid());
                    client.acknowledge(&publish).await;
                } else if let Packet::Pubrel(pubrel) = packet {
                    held.retain(|pid| *pid != Some(pubrel.pid));
                    client.send(v5::Pubcomp::new_success(pubrel.pid)).await;
                }
            }
        };
        read(&mut subscriber, crash_ms).await;
        let disk = site.kill(first);
        wait(1).await;
        let mut subscriber = Client::resume(&second, "subscriber").await;
        let mut publisher = Client::resume(&second, "publisher").await;
        assert_eq!(publisher.try_publish(Publish { dup: true, ..publish }).await, Some(0));
        let _first = site.listener(disk).await;
        read(&mut subscriber, 40_000).await;
        assert_eq!((delivered, held), (vec!["once".to_owned()], vec![]), "crash after {crash_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn repeated_qos_2_message_is_found_on_a_topic_that_its_session_does_not_read() {
    let mut site = Site::new();
    let other = site.stored().await;
    let partial =
        StoreOptions::on_disk(SimulatedDisk::default()).keep("other".parse().unwrap(), Limits::default());
    let _partial = site.join().store_with(partial).await.unwrap();
    let first = site.listener_with(None, BrokerOptions::default().copies(2)).await;
    Client::subscriber(&other, persistent("other"), "unused", Level1).await.disconnect().await;
    let mut publisher = Client::subscriber(&first, persistent("publisher"), "unused", Level1).await;
    let mut early = Client::subscriber(&other, clean("early"), "a", Level0).await;
    // These messages never get their copies, and keep the listener from saving the session.
    let mut blocker = Client::connect(&first, clean("blocker")).await;
    for _ in 0..5 {
        let publish = blocker.message("b", "x", Level1);
        blocker.send(publish).await;
        wait(1).await;
    }
    let publish = publisher.message("a", "once", Level2);
    publisher.send(publish.clone()).await;
    assert_eq!(early.texts(1).await, ["once"]);
    site.kill(first);
    wait(300).await;

    // This listener begins to read after the message.
    let second = site.listener(None).await;
    let mut late = Client::subscriber(&second, clean("late"), "a", Level0).await;
    let mut publisher = Client::resume(&second, "publisher").await;
    assert_eq!(publisher.try_publish(Publish { dup: true, ..publish }).await, Some(0));
    assert!(late.rest().await.is_empty());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn messages_acknowledged_in_a_partition_arrive_even_if_everything_restarts_first() {
    let mut site = Site::new();
    let (remote, home) = (site.stored().await, site.stored().await);
    let _client = Client::subscriber(&home, persistent("client"), "a", Level1).await;
    let mut publisher = Client::connect(&remote, clean("publisher")).await;
    site.isolate(&remote);
    for number in 0..3 {
        publisher.publish("a", number.to_string(), Level1).await;
    }
    let disk = site.kill(remote);
    wait(300).await;
    let home = site.restart(home).await;
    let mut client = Client::resume(&home, "client").await;
    assert!(client.rest().await.is_empty());
    wait(300).await;
    let _remote = site.listener(disk).await;
    assert_eq!(client.texts(3).await, numbers(0..3));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn session_gets_old_messages_that_arrive_after_it_moved_to_a_listener_that_started_alone() {
    let mut site = Site::new();
    let (remote, home) = (site.stored().await, site.stored().await);
    Client::subscriber(&home, persistent("client"), "a", Level1).await.disconnect().await;
    let mut publisher = Client::connect(&remote, clean("publisher")).await;
    site.isolate(&remote);
    for number in 0..3 {
        publisher.publish("a", number.to_string(), Level1).await;
    }
    let disk = site.kill(remote);
    // A listener that starts now does not know that an archive is missing.
    wait(2 * 3600).await;
    site.isolate(&home);
    let late = site.listener(None).await;
    site.heal();
    wait(60).await;
    let mut watcher = Client::subscriber(&late, clean("watcher"), "b", Level1).await;
    let (mut near, mut far) =
        (Client::connect(&late, clean("")).await, Client::connect(&home, clean("")).await);
    let publishing = async {
        for number in 0..100 {
            near.publish("b", format!("near {number}"), Level1).await;
            far.publish("b", format!("far {number}"), Level1).await;
        }
    };
    let (mut client, (), mut texts) =
        tokio::join!(Client::resume(&late, "client"), publishing, watcher.texts(200));
    texts.extend(watcher.rest().await);
    for publisher in ["near ", "far "] {
        let sent: Vec<_> = texts.iter().filter_map(|text| text.strip_prefix(publisher)).collect();
        assert_eq!(sent, numbers(0..100), "other clients notice nothing");
    }
    wait(60).await;
    let _remote = site.listener(disk).await;
    assert_eq!(client.texts(3).await, numbers(0..3));
    assert!(client.rest().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn will_is_published_once_when_its_listener_fails() {
    let mut site = Site::new();
    let (first, second, third) =
        (site.listener(None).await, site.listener(None).await, site.listener(None).await);
    let _device = Client::connect(&first, with_will(clean("device"), 0)).await;
    let _moving = Client::connect(&first, with_will(clean("moving"), 0)).await;
    let mut watcher = Client::subscriber(&second, clean("watcher"), "status", Level1).await;
    wait(2).await;
    site.kill(first);
    let _moved = Client::connect(&third, clean("moving")).await;
    wait(60).await;
    assert_eq!(watcher.rest().await, ["gone"]);
}

#[tokio::test(start_paused = true)]
async fn will_of_a_failed_listener_is_published_only_if_that_listener_had_the_right() {
    for (topic, expected) in [("status", &["gone"][..]), ("other", &[])] {
        let mut site = Site::new();
        let credential = create_sealed_mesh("mqtt", "owner", ["#".parse().unwrap()]).unwrap();
        let owner = site.join_without_credential().member(credential).standalone().await.unwrap();
        let rights = format!("read:# read:$mqtt/# publish:$mqtt/# publish:{topic}").parse().unwrap();
        let invitee = Invitee::new(peerchannel::MemberName::new("rogue").unwrap(), rights);
        let invitation = owner.invite_member(invitee).await.unwrap();
        let rogue = site.join_without_credential().ticket(invitation.ticket()).ignore_own_rights();
        let start = async |mesh| Listener {
            broker: Broker::start(&mesh, BrokerOptions::default()).await.unwrap(),
            mesh,
            disk: None,
        };
        let (rogue, honest) = (start(rogue.standalone().await.unwrap()).await, start(owner).await);
        let _device = Client::connect(&rogue, with_will(clean("device"), 0)).await;
        let mut watcher = Client::subscriber(&honest, clean("watcher"), "status", Level1).await;
        wait(2).await;
        site.kill(rogue);
        wait(60).await;
        assert_eq!(watcher.rest().await, expected, "{topic}");
    }
}

#[tokio::test(start_paused = true)]
async fn listener_that_may_only_publish_keeps_its_sessions_and_can_be_allowed_to_read() {
    let mut site = Site::new();
    let credential = create_sealed_mesh("mqtt", "owner", []).unwrap();
    let owner = site.join_without_credential().member(credential).await.unwrap();
    let rights = MemberRole::Mqtt.add_to(&"publish:sensors/#".parse().unwrap()).unwrap();
    let invitation = owner.invite_member(Invitee::new(peerchannel::MemberName::new("site").unwrap(), rights));
    let invitation = invitation.await.unwrap();
    let mesh = site.join_without_credential().ticket(invitation.ticket()).standalone().await.unwrap();
    let broker = Broker::start(&mesh, BrokerOptions::default()).await.unwrap();
    let listener = Listener { broker, mesh, disk: None };
    let mut inbox = owner.channel("sensors/a").subscribe();
    Client::connect(&listener, persistent("device")).await.disconnect().await;
    wait(2).await;
    Client::resume(&listener, "device").await.retain("sensors/a", "21").await;
    assert_eq!(inbox.next().await.unwrap().message().unwrap().text(), "21");

    let rights = MemberRole::Mqtt.add_to(&"publish:sensors/# read:cmd/#".parse().unwrap()).unwrap();
    owner.set_rights("site", &rights).await.unwrap();
    wait(5).await;
    let mut client = Client::subscriber(&listener, persistent("reader"), "cmd/b", Level1).await;
    owner.channel("cmd/b").publish("later").await.unwrap();
    assert_eq!(client.rest().await, ["later"]);

    owner.channel("cmd/a").publish_keyed("retained", "secret").await.unwrap();
    wait(1).await;
    assert_eq!(Client::subscriber(&listener, clean(""), "cmd/#", Level0).await.rest().await, ["secret"]);
    owner
        .set_rights("site", &MemberRole::Mqtt.add_to(&"read:cmd/b".parse().unwrap()).unwrap())
        .await
        .unwrap();
    wait(5).await;
    assert!(Client::subscriber(&listener, clean(""), "cmd/#", Level0).await.rest().await.is_empty());
    assert_eq!(listener.stats().lost, 0);
}

/// Returns a listener that must download the queue of the session `away`, which has subscribed to `t/#`. The queue has
/// three messages, and `large_after` of them precede one on `channel` that takes 20 s to download.
async fn behind_a_slow_link(site: &mut Site, channel: &str, large_after: usize) -> [Listener; 2] {
    let first = site.stored().await;
    Client::subscriber(&first, persistent("away"), "t/#", Level1).await.disconnect().await;
    let mut publisher = Client::connect(&first, clean("publisher")).await;
    for number in 0..=3 {
        if number == large_after {
            wait(1).await;
            publisher.publish(channel, "x".repeat(1_000_000), Level1).await;
            wait(1).await;
        }
        if number < 3 {
            publisher.publish(&format!("t/{number}"), number.to_string(), Level1).await;
        }
    }
    wait(300).await;
    let second = site.listener(None).await;
    wait(60).await;
    [first, second]
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn queued_messages_wait_neither_for_other_topics_nor_for_later_messages() {
    for (channel, large_after) in [("other", 1), ("other", 3), ("t/large", 3)] {
        let mut site = Site::with_conditions(Conditions { uplink: Some(400_000), ..Conditions::default() });
        let [_first, second] = behind_a_slow_link(&mut site, channel, large_after).await;
        let began = tokio::time::Instant::now();
        assert_eq!(Client::resume(&second, "away").await.texts(3).await, numbers(0..3));
        assert!(began.elapsed().as_secs() < 4, "{channel} after {large_after}: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn subscription_made_during_a_replay_gets_its_messages() {
    let mut site = Site::with_conditions(Conditions { uplink: Some(400_000), ..Conditions::default() });
    let [first, second] = behind_a_slow_link(&mut site, "t/large", 3).await;
    let mut client = Client::resume(&second, "away").await;
    assert_eq!(client.texts(3).await, numbers(0..3));
    client.subscribe("new", v5::SubscriptionOptions::new(Level1)).await;
    Client::connect(&first, clean("publisher")).await.publish("new", "3", Level1).await;
    client.disconnect().await;

    wait(60).await;
    let mut client = Client::resume(&second, "away").await;
    wait(60).await;
    let mut lengths: Vec<_> = client.rest().await.iter().map(String::len).collect();
    lengths.sort_unstable();
    assert_eq!(lengths, [1, 1_000_000]);
}

#[tokio::test(start_paused = true)]
async fn partition_publishes_only_the_wills_of_the_minority_whose_clients_then_reconnect() {
    let mut site = Site::new();
    let (remote, home, _third) =
        (site.listener(None).await, site.listener(None).await, site.listener(None).await);
    let mut far = Client::connect(&remote, with_will(clean("far"), 0)).await;
    let _near = Client::connect(&home, with_will(clean("near"), 0)).await;
    let mut watcher = Client::subscriber(&home, clean("watcher"), "status", Level1).await;
    wait(2).await;
    site.isolate(&remote);
    wait(60).await;
    site.heal();
    assert_eq!(far.dismissal().await, 0x98);
    assert_eq!((watcher.rest().await, home.stats().clients), (vec!["gone".into()], 2));
}

#[tokio::test(start_paused = true)]
async fn message_is_not_acknowledged_without_its_copies() {
    let mut site = Site::new();
    let listener = site.stored().await;
    let two_copies =
        Site::new().listener_with(Some(SimulatedDisk::default()), BrokerOptions::default().copies(2)).await;
    listener.disk.as_ref().unwrap().set_full(true);
    for listener in [&listener, &two_copies] {
        let mut client = Client::subscriber(listener, clean("client"), "a", Level0).await;
        let publish = client.message("a", "x".repeat(500_000), Level1);
        client.send(publish).await;
        assert_eq!((client.dismissal().await, listener.stats().unconfirmed), (0x97, 1));
    }
    listener.disk.as_ref().unwrap().set_full(false);
    Client::connect(&listener, clean("client")).await.publish("a", "again", Level1).await;
}

#[tokio::test(start_paused = true)]
async fn lone_listener_stores_what_it_missed_as_soon_as_its_disk_has_room() {
    let mut site = Site::new();
    let listener = site.stored().await;
    Client::subscriber(&listener, persistent("client"), "a", Level1).await.disconnect().await;
    let mut publisher = Client::connect(&listener, clean("publisher")).await;
    publisher.publish("a", "0", Level1).await;
    listener.disk.as_ref().unwrap().set_full(true);
    let (large, waiting) =
        (publisher.message("b", "x".repeat(500_000), Level0), publisher.message("a", "1", Level1));
    publisher.send(large).await;
    publisher.send(waiting).await;
    wait(4).await;
    listener.disk.as_ref().unwrap().set_full(false);
    let began = tokio::time::Instant::now();
    assert!(matches!(publisher.reply().await, Some(Packet::Puback(_))) && began.elapsed().as_secs() < 3);
    publisher.publish("a", "2", Level1).await;
    let listener = site.restart(listener).await;
    Client::connect(&listener, clean("publisher")).await.publish("a", "3", Level1).await;
    assert_eq!(Client::resume(&listener, "client").await.rest().await, numbers(0..4));
    assert_eq!(listener.stats().lost, 0);
}

#[tokio::test(start_paused = true)]
async fn stopped_listener_tells_its_clients_and_hands_over_their_exact_positions() {
    let mut site = Site::new();
    let (first, second) = (site.listener(None).await, site.listener(None).await);
    let mut client = Client::subscriber(&first, persistent("client"), "a", Level1).await;
    for payload in ["read", "unread"] {
        client.publish("a", payload, Level1).await;
    }
    client.receive().await;
    client.publish("b", "", Level1).await;
    assert_eq!(tokio::join!(client.dismissal(), first.broker.stop()).0, 0x8b);
    first.mesh.leave().await;
    assert_eq!(Client::resume(&second, "client").await.rest().await, ["unread"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn records_of_a_failed_listener_are_deleted_once_they_are_obsolete() {
    let mut site = Site::new();
    let first = site.stored().await;
    let mut connect = with_will(persistent("device"), 0);
    connect.properties.session_expiry_interval = Some(60);
    let _device = Client::subscriber(&first, connect, "a", Level1).await;
    let disk = site.kill(first).map(StoreOptions::on_disk).unwrap();
    // The clock gains two days while the listener runs.
    let began = tokio::time::Instant::now();
    let clock = move || UNIX_EPOCH + Duration::from_secs(1_800_000_000) + began.elapsed() * 250;
    let mesh = site.join().wall_clock(clock).store_with(disk).standalone().await.unwrap();
    let _broker = Broker::start(&mesh, BrokerOptions::default()).await.unwrap();
    wait(700).await;
    let mut values =
        mesh.subscribe_matching("$mqtt/#").unwrap().history(peerchannel::History::Latest).await.unwrap();
    let mut keys = Vec::new();
    while let Some(item) = values.next_in_history().await {
        keys.extend(item.message().map(|message| message.key_text().into_owned()));
    }
    let run = keys[0].rsplit('/').next().unwrap();
    assert_eq!(keys, [format!("listener/{run}"), format!("floor/{run}")]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn session_that_resumes_without_its_archive_gets_the_rest_when_that_returns() {
    let mut site = Site::new();
    let archive = site.stored().await;
    Client::subscriber(&archive, persistent("client"), "#", Level1).await.disconnect().await;
    Client::connect(&archive, clean("publisher")).await.publish("a", "stored", Level1).await;
    wait(20).await;
    let other = site.listener(None).await;
    let disk = site.kill(archive);
    wait(15).await;
    let mut client = Client::resume(&other, "client").await;
    wait(30).await;
    Client::connect(&other, clean("publisher")).await.publish("b", "live", Level1).await;
    assert_eq!(client.rest().await, ["live"]);
    let _archive = site.listener(disk).await;
    assert_eq!(client.texts(1).await, ["stored"]);
    wait(60).await;
    assert_eq!((client.rest().await.len(), other.stats().lost), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn second_listener_on_one_node_replays_its_own_messages() {
    let Listener { broker, mesh, .. } = Site::new().listener(None).await;
    Client::connect(&broker, persistent("publisher")).await.publish("a", "before", Level1).await;
    Client::subscriber(&broker, persistent("client"), "a", Level1).await.disconnect().await;
    broker.stop().await;
    let broker = Broker::start(&mesh, BrokerOptions::default()).await.unwrap();
    Client::connect(&broker, clean("publisher")).await.publish("a", "after", Level1).await;
    assert_eq!(Client::resume(&broker, "client").await.rest().await, ["after"]);
}

#[tokio::test(start_paused = true)]
async fn repeated_qos_2_message_still_needs_its_copies() {
    let mut site = Site::new();
    let listener =
        site.listener_with(Some(SimulatedDisk::default()), BrokerOptions::default().copies(2)).await;
    // Like every archive, it keeps the sessions.
    let partial =
        StoreOptions::on_disk(SimulatedDisk::default()).keep("other".parse().unwrap(), Limits::default());
    let _partial = site.join().store_with(partial).await.unwrap();
    wait(2).await;
    let mut client = Client::connect(&listener, persistent("client")).await;
    let publish = client.message("a", "once", Level2);
    assert_eq!(client.try_publish(publish.clone()).await, None);
    let mut client = Client::resume(&listener, "client").await;
    assert_eq!(client.try_publish(Publish { dup: true, ..publish }).await, None);
}

#[tokio::test(start_paused = true)]
async fn message_that_no_archive_keeps_is_refused_if_copies_are_required() {
    let store =
        StoreOptions::on_disk(SimulatedDisk::default()).keep("kept".parse().unwrap(), Limits::default());
    let mesh = Site::new().join().store_with(store).standalone().await.unwrap();
    let broker = Broker::start(&mesh, BrokerOptions::default().copies(1)).await.unwrap();
    let mut client = Client::connect(&broker, clean("client")).await;
    let publish = client.message("other", "", Level1);
    assert_eq!(client.try_publish(publish).await, Some(0x83));
    client.publish("kept", "", Level1).await;
}

#[tokio::test(start_paused = true)]
async fn new_subscription_of_a_lagging_session_gets_no_older_messages() {
    for earlier_qos in [None, Some(Level0)] {
        let mut site = Site::new();
        let listener = site.stored().await;
        let mut panel = Client::subscriber(&listener, persistent("panel"), "news", Level1).await;
        if let Some(qos) = earlier_qos {
            panel.subscribe("door", v5::SubscriptionOptions::new(qos)).await;
        }
        panel.disconnect().await;
        let mut publisher = Client::connect(&listener, clean("publisher")).await;
        publisher.publish("news", "news", Level1).await;
        wait(5).await;
        publisher.publish("door", "old", Level1).await;

        // The panel acknowledges nothing, so it still lags after the second restart.
        let listener = site.restart(listener).await;
        let mut panel = Client::open(&listener);
        panel.send(persistent("panel")).await;
        let filters = vec![("door".try_into().unwrap(), v5::SubscriptionOptions::new(Level1))];
        let subscribe = v5::Subscribe::new(panel.pid(), filters);
        panel.send(subscribe).await;
        wait(3).await;
        Client::connect(&listener, clean("publisher")).await.publish("door", "new", Level1).await;
        let listener = site.restart(listener).await;
        let mut received = Client::resume(&listener, "panel").await.rest().await;
        received.sort();
        assert_eq!(received, ["new", "news"], "{earlier_qos:?}");
    }
}

mod full {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[ignore = "large"]
    async fn idle_sessions_are_written_again_before_tombstones_can_evict_them() {
        let mut site = Site::new();
        let (stopped, listener) = (site.listener(None).await, site.listener(None).await);
        Client::connect(&stopped, persistent("orphan")).await.disconnect().await;
        Client::connect(&listener, persistent("local")).await.disconnect().await;
        stopped.broker.stop().await;
        stopped.mesh.leave().await;
        wait(30).await;
        let records = listener.mesh.channel("$mqtt/state").subscribe();
        let mut records = records.history_with_echo(peerchannel::History::Last(0)).await.unwrap();
        let mut sessions = 0;
        for number in 0..=16_400 {
            Client::connect(&listener, with_will(clean(&number.to_string()), 0)).await.disconnect().await;
            wait(15 * u64::from(number == 16_400)).await;
            let keys = std::iter::from_fn(|| records.try_next()?.message()).map(|message| message.key);
            sessions += keys.filter(|key| key.starts_with(b"session/")).count();
        }
        assert_eq!(sessions, 2);
    }
}
