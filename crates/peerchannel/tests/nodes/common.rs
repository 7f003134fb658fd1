//! Test helpers that start nodes on loopback and wait for their messages and events.

use std::io::Write as _;
use std::time::Duration;

use peerchannel::{Events, Incoming, Join, Mesh, MeshEvent, Message, Subscription};

pub(crate) const PASSWORD: &str = "violet anchor tundra pickle orbit lamp";

/// Prepares a loopback node of an open mesh. Its resolver finds no peers.
pub(crate) fn join(mesh: &str) -> Join {
    on_loopback(mesh).open()
}

/// Prepares a loopback node of a password mesh. Key stretching takes about 0.4 s of CPU.
pub(crate) fn join_with_password(mesh: &str) -> Join {
    on_loopback(mesh).password(PASSWORD)
}

fn on_loopback(mesh: &str) -> Join {
    Mesh::join(mesh).listen("127.0.0.1:0".parse().unwrap()).resolver("static:127.0.0.1:9")
}

/// Returns the URI of a static resolver that points to `mesh`.
pub(crate) fn at(mesh: &Mesh) -> String {
    format!("static:{}", mesh.local_address())
}

/// Starts two nodes of an open mesh and waits until they are neighbors.
pub(crate) async fn pair(mesh: &str) -> (Mesh, Mesh) {
    pair_of(join, mesh).await
}

/// Starts two nodes of a password mesh and waits until they are neighbors.
pub(crate) async fn pair_with_password(mesh: &str) -> (Mesh, Mesh) {
    pair_of(join_with_password, mesh).await
}

async fn pair_of(join: fn(&str) -> Join, mesh: &str) -> (Mesh, Mesh) {
    // Early events are buffered for only one second, so subscribe immediately.
    let ann = join(mesh).name("ann").await.unwrap();
    let mut at_ann = ann.events();
    let bob = join(mesh).name("bob").resolver(at(&ann)).await.unwrap();
    let mut at_bob = bob.events();
    for (node, events) in [(&ann, &mut at_ann), (&bob, &mut at_bob)] {
        within(node.wait_online()).await.unwrap();
        event(events, "the other", |e| matches!(e, MeshEvent::MemberUp { .. })).await;
    }
    (ann, bob)
}

/// Timeout after which a test counts as hung. It is five times the longest documented limit, which is ten
/// seconds for an admission.
pub(crate) const HANG: Duration = Duration::from_secs(50);

/// Awaits a future, and panics if it takes longer than `HANG`.
pub(crate) async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(HANG, future).await.expect("it hangs")
}

/// Reports that a test cannot run on this machine.
pub(crate) fn skip(name: &str, reason: &str) {
    eprintln!("SKIPPED {name}: {reason}");
    let Some(file) = std::env::var_os("PEERCHANNEL_SKIPS") else { return };
    let mut file = std::fs::OpenOptions::new().append(true).create(true).open(file).unwrap();
    file.write_all(format!("{name}: {reason}\n").as_bytes()).unwrap();
}

/// Records a measured duration and its documented limit, for `cargo xtask test --timings` to compare. This
/// function asserts nothing, because other tests share the machine.
pub(crate) fn timing(name: &str, stated: Duration, measured: Duration) {
    let Some(file) = std::env::var_os("PEERCHANNEL_TIMINGS") else { return };
    let mut file = std::fs::OpenOptions::new().append(true).create(true).open(file).unwrap();
    let measured = measured.as_secs_f64() * 1e3;
    file.write_all(format!("{name}\t{}\t{measured:.1}\n", stated.as_millis()).as_bytes()).unwrap();
}

pub(crate) async fn next_text(subscription: &mut Subscription) -> String {
    within(subscription.next()).await.expect("the mesh is joined").to_string()
}

/// Returns the next item, and panics unless it is a message.
pub(crate) async fn next_message(subscription: &mut Subscription) -> Message {
    match within(subscription.next()).await {
        Some(Incoming::Message(message)) => message,
        other => panic!("not a message: {other:?}"),
    }
}

/// Waits for the first event that matches the predicate.
pub(crate) async fn event(events: &mut Events, what: &str, is: impl Fn(&MeshEvent) -> bool) -> MeshEvent {
    let mut seen = Vec::new();
    let wanted = async {
        while let Some(event) = events.next().await {
            if is(&event) {
                return Some(event);
            }
            seen.push(event.to_string());
        }
        None
    };
    match tokio::time::timeout(HANG, wanted).await {
        Ok(Some(event)) => event,
        _ => panic!("no event of {what}, but {seen:?}"),
    }
}
