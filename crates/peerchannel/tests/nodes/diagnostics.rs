//! Tests of the diagnostics reports that members request from each other.

use std::time::Duration;

use peerchannel::{Config, DiagnosticsError, Features, Identity, PathKind};
use tokio::time::{Instant, sleep};

use crate::world::{World, next_message, within};

#[tokio::test(start_paused = true)]
async fn non_neighbor_reports_its_links_and_counters() {
    let line = World::new().line(&["ann", "bob", "cleo"]).await;
    let [ann, bob, cleo] = &line[..] else { unreachable!() };
    let mut inbox = cleo.channel("c").subscribe();
    sleep(Duration::from_secs(2)).await;
    ann.channel("c").publish(vec![0; 10_000]).await.unwrap();
    next_message(&mut inbox).await;

    let report = ann.inspect(cleo.node_id()).report().await.unwrap();
    assert_eq!(
        (report.version.as_str(), report.published, report.delivered),
        (env!("CARGO_PKG_VERSION"), 0, 1)
    );
    assert!(report.uptime >= Duration::from_secs(2), "{report:?}");
    let [link] = &report.links[..] else { panic!("{report:?}") };
    assert_eq!((link.neighbor, link.path), (bob.node_id(), PathKind::Direct));
    assert!(link.bytes_in > 10_000 && link.bytes_out < 10_000, "{link:?}");
    assert!((20..30).contains(&link.rtt.as_millis()), "{link:?}");

    assert_eq!(ann.inspect(ann.node_id()).report().await.unwrap().published, 1);
}

#[tokio::test(start_paused = true)]
async fn diagnostics_report_includes_the_backlog_of_a_slow_reader() {
    let mut world = World::new();
    let mut config = Config::default();
    config.subscription_items = 10;
    let ann = world.behind(None, "ann").await.unwrap();
    let bob = world.behind(Some(&ann), "bob").config(config).await.unwrap();
    let unread = bob.channel("c").subscribe();
    within(ann.wait_members()).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    for _ in 0..25 {
        ann.channel("c").publish("x").await.unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    let mut inspector = ann.inspect(bob.node_id());
    let report = inspector.report().await.unwrap();
    assert!(report.backlogged && report.backlog_bytes > 0 && report.dropped == 15, "{report:?}");
    drop(unread);
    assert!(!inspector.report().await.unwrap().backlogged);
}

#[tokio::test(start_paused = true)]
async fn opening_new_streams_does_not_bypass_the_rate_limit_on_reports() {
    let (ann, bob) = World::new().pair().await;
    sleep(Duration::from_secs(2)).await;
    let (mut inspector, began) = (ann.inspect(bob.node_id()), Instant::now());
    for _ in 0..21 {
        inspector.report().await.unwrap();
    }
    assert!(began.elapsed() >= Duration::from_secs(5), "{:?}", began.elapsed());
    drop(inspector);

    // Opening a new stream for each report is still limited by the member's two slots.
    let (mut answered, mut refused, began) = (0, 0, Instant::now());
    while began.elapsed() < Duration::from_secs(5) {
        match ann.inspect(bob.node_id()).report().await {
            Ok(_) => answered += 1,
            Err(DiagnosticsError::Busy) => refused += 1,
            Err(error) => panic!("{error}"),
        }
    }
    assert!((10..=42).contains(&answered) && refused > 0, "{answered} answered, {refused} refused");
}

#[tokio::test(start_paused = true)]
async fn inspector_gets_a_fresh_report_after_an_expired_session_or_a_cancelled_call() {
    let (ann, bob) = World::new().pair().await;
    sleep(Duration::from_secs(2)).await;
    let mut inspector = ann.inspect(bob.node_id());
    inspector.report().await.unwrap();
    sleep(Duration::from_secs(100)).await;
    assert!(inspector.report().await.unwrap().uptime > Duration::from_secs(100));
    assert!(tokio::time::timeout(Duration::from_millis(1), inspector.report()).await.is_err());
    sleep(Duration::from_secs(20)).await;
    assert!(inspector.report().await.unwrap().uptime > Duration::from_secs(120), "a stale reply was read");
}

#[tokio::test(start_paused = true)]
async fn failed_diagnostics_request_returns_its_specific_cause() {
    let mut world = World::new();
    let mut config = Config::default();
    config.diagnostics = false;
    let ann = world.behind(None, "ann").await.unwrap();
    let private = world.behind(Some(&ann), "private").config(config).await.unwrap();
    let old =
        world.behind(Some(&ann), "old").offer(Features::SUPPORTED & !Features::BYTE_STREAMS).await.unwrap();
    let strict = world.behind(Some(&ann), "strict").await.unwrap();
    sleep(Duration::from_secs(2)).await;

    assert_eq!(ann.inspect(private.node_id()).report().await, Err(DiagnosticsError::Disabled));
    assert_eq!(private.inspect(private.node_id()).report().await.unwrap().links.len(), 1);
    assert_eq!(ann.inspect(old.node_id()).report().await, Err(DiagnosticsError::Unsupported));
    let stranger = ann.inspect(Identity::generate().node_id()).report().await;
    assert!(matches!(stranger, Err(DiagnosticsError::Unreachable(_))), "{stranger:?}");

    let mut inspector = ann.inspect(strict.node_id());
    inspector.report().await.unwrap();
    strict.ban(ann.node_id(), Duration::from_secs(60)).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    let banned = inspector.report().await;
    assert!(matches!(banned, Err(DiagnosticsError::Unreachable(_))), "{banned:?}");
}
