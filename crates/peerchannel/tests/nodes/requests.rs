//! Tests of requests: replies, failures, cancellation, limits and quorums.

use std::time::Duration;

use peerchannel::{Bytes, Config, Identity, Mesh, REQUEST_MAX, ReplyError, RequestError};
use tokio::task::JoinHandle;

use crate::common::{HANG, at, join, pair, within};

/// The default request timeout: long enough for a busy machine, and short enough for a test to let it expire.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers every request in a channel with the requester's name, the responder's name and the payload.
fn answer_all(mesh: &Mesh, channel: &str) -> JoinHandle<()> {
    let (mut requests, name) = (mesh.channel(channel).requests(), mesh.name().clone());
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            let reply = format!("{} to {name}: {}", request.name, String::from_utf8_lossy(&request.payload));
            tokio::spawn(async move { request.reply(reply).await });
        }
    })
}

/// Sends a request from a background task.
fn ask(from: &Mesh, to: &Mesh) -> JoinHandle<Result<Bytes, RequestError>> {
    tokio::spawn(from.channel("c").request(to.node_id(), "x").within(HANG).into_future())
}

/// Sends a request that does not wait for a listener or for capacity.
async fn ask_now(from: &Mesh, to: &Mesh) -> Result<Bytes, RequestError> {
    within(from.channel("c").request(to.node_id(), "x").within(HANG).no_wait().into_future()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn responder_can_identify_the_sender_of_a_request_and_reply_to_it() {
    let (ann, bob) = pair("answers").await;
    let longest = "n".repeat(127);
    answer_all(&bob, &longest);
    let reply = within(ann.channel(longest).request(bob.node_id(), "hello").into_future()).await.unwrap();
    assert_eq!(reply, "ann to bob: hello");

    let mut requests = bob.channel("c").requests();
    let largest = Bytes::from(vec![7; REQUEST_MAX]);
    let asking = ann.channel("c").request(bob.node_id(), largest.clone()).within(HANG);
    let asking = tokio::spawn(asking.into_future());
    let request = within(requests.next()).await.unwrap();
    assert!(request.payload == largest);
    within(request.reply(largest.clone())).await.unwrap();
    assert!(within(asking).await.unwrap().unwrap() == largest);
}

#[tokio::test(flavor = "multi_thread")]
async fn leave_after_requests_releases_the_port() {
    let (ann, bob) = pair("port after requests").await;
    answer_all(&bob, "c");
    within(ask(&ann, &bob)).await.unwrap().unwrap();
    // A reused session survives the first expiry check, and the second one comes after a leave's deadline.
    tokio::time::sleep(Duration::from_millis(50)).await;
    within(ask(&ann, &bob)).await.unwrap().unwrap();
    within(ann.leave()).await;
    std::net::UdpSocket::bind(ann.local_address()).expect("no idle session holds the port");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_request_returns_its_specific_cause() {
    let (ann, bob) = pair("no answers").await;
    let refused = async || ask_now(&ann, &bob).await.unwrap_err();
    assert_eq!(refused().await, RequestError::NotTaken);
    drop(bob.channel("c").requests());
    assert_eq!(refused().await, RequestError::NotTaken, "taken no longer");
    let to = |node, payload: Vec<u8>| within(ann.channel("c").request(node, payload).no_wait().into_future());
    assert!(matches!(to(Identity::generate().node_id(), vec![]).await, Err(RequestError::Absent(_))));
    let (size, limit) = (REQUEST_MAX + 1, REQUEST_MAX);
    assert_eq!(to(bob.node_id(), vec![0; size]).await, Err(RequestError::TooLarge { size, limit }));

    let mut requests = bob.channel("c").requests();
    let asking = ask(&ann, &bob);
    drop(within(requests.next()).await.unwrap());
    assert_eq!(within(asking).await.unwrap(), Err(RequestError::Unanswered));

    let asking = ask(&ann, &bob);
    within(within(requests.next()).await.unwrap().fail("no such clock")).await.unwrap();
    assert_eq!(within(asking).await.unwrap(), Err(RequestError::Failed("no such clock".into())));

    let asking = ask(&ann, &bob);
    let reply = within(within(requests.next()).await.unwrap().reply(vec![0; size])).await;
    assert!(matches!(reply, Err(ReplyError::TooLarge { .. })), "{reply:?}");
    assert!(matches!(within(asking).await.unwrap(), Err(RequestError::Failed(_))));

    let asking = ask(&ann, &bob);
    let unanswered = within(requests.next()).await.unwrap();
    within(bob.leave()).await;
    let gone = within(asking).await.unwrap().unwrap_err();
    assert!(matches!(gone, RequestError::Gone(_)) && gone.may_have_arrived(), "{gone}");
    drop(unanswered);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn responder_is_notified_of_request_cancellation() {
    let (ann, bob) = pair("cancelled").await;
    let mut requests = bob.channel("c").requests();
    let request = ann.channel("c").request(bob.node_id(), "x");
    let (late, ()) = within(async {
        tokio::join!(request.into_future(), async {
            requests.next().await.unwrap().cancelled().await;
        })
    })
    .await;
    assert_eq!(late, Err(RequestError::TimedOut(DEFAULT_TIMEOUT)));

    let asking = ask(&ann, &bob);
    let mut request = within(requests.next()).await.unwrap();
    asking.abort();
    within(request.cancelled()).await;
    assert!(matches!(within(request.reply("late")).await, Err(ReplyError::Gone(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_above_concurrency_limit_are_queued() {
    let (ann, bob) = pair("turns").await;
    let mut requests = bob.channel("c").requests();
    let asking: Vec<_> = (0..40).map(|_| ask(&ann, &bob)).collect();
    let mut open = Vec::new();
    while open.len() < 8 {
        open.push(within(requests.next()).await.unwrap());
    }
    // The ninth request is delivered only after one of the first eight is answered.
    assert!(tokio::time::timeout(Duration::from_millis(200), requests.next()).await.is_err());
    let answering = tokio::spawn(async move {
        loop {
            for request in open.drain(..) {
                request.reply("y").await.unwrap();
            }
            let Some(request) = requests.next().await else { break };
            open.push(request);
        }
    });
    for asked in asking {
        assert_eq!(within(asked).await.unwrap().unwrap(), "y");
    }
    answering.abort();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn requests_above_memory_budget_are_refused() {
    let (ann, bob) = pair("busy").await;
    let mut requests = bob.channel("c").requests();
    let mut open = Vec::new();
    // Four members with 8 MiB each exhaust the channel's request budget.
    for name in ["cem", "dana", "eve", "fay"] {
        let asking = join("busy").name(name).resolver(at(&bob)).await.unwrap();
        within(asking.wait_members()).await.unwrap();
        for _ in 0..8 {
            let request = asking.channel("c").request(bob.node_id(), vec![0; REQUEST_MAX]).within(HANG);
            let asked = tokio::spawn(request.into_future());
            open.push((within(requests.next()).await.unwrap(), asked));
        }
    }
    assert_eq!(ask_now(&ann, &bob).await, Err(RequestError::Busy));
    assert_eq!(bob.stats().await.unwrap().requests_refused, 1);
    let (request, asked) = open.pop().unwrap();
    within(request.reply("done")).await.unwrap();
    assert_eq!(within(asked).await.unwrap().unwrap(), "done");
    let asked = ask(&ann, &bob);
    within(within(requests.next()).await.unwrap().reply("room again")).await.unwrap();
    assert_eq!(within(asked).await.unwrap().unwrap(), "room again");
}

/// Starts members with two neighbors each, and waits until all know each other.
async fn ring(mesh: &str, names: &[&str]) -> Vec<Mesh> {
    let mut config = Config::default();
    (config.mesh.neighbors_low, config.mesh.neighbors_target) = (2, 2);
    (config.mesh.neighbors_high, config.mesh.dialable_high, config.mesh.full_mesh_members_max) = (2, 2, 1);
    let mut nodes: Vec<Mesh> = Vec::new();
    for name in names {
        let node = join(mesh).name(*name).config(config.clone());
        let node = match nodes.last() {
            Some(last) => node.resolver(at(last)).await,
            None => node.await,
        };
        nodes.push(node.unwrap());
    }
    for node in &nodes {
        within(async {
            while node.size().await.unwrap().members < names.len() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await;
    }
    nodes
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn requests_to_any_or_all_members_also_reach_non_neighbors() {
    let nodes = ring("any and all", &["ann", "bob", "cem", "dana", "eve"]).await;
    let ann = &nodes[0];
    let question = ann.channel("c");
    assert!(ann.status().await.unwrap().neighbors.len() < 4, "not everybody is a neighbor");

    let nobody = within(question.request_any("x").into_future()).await;
    assert_eq!(nobody.unwrap_err(), RequestError::NotTaken);
    // One member stays silent, one fails, one answers, and one does not serve the channel.
    let mut failing = nodes[2].channel("c").requests();
    tokio::spawn(async move {
        while let Some(request) = failing.next().await {
            request.fail("no").await.ok();
        }
    });
    // The order is random, and members that do not serve the channel must never mask the failure.
    for _ in 0..10 {
        let failed = within(question.request_any("x").within(HANG).into_future()).await;
        assert_eq!(failed.unwrap_err(), RequestError::Failed("no".into()));
    }
    let silent = nodes[1].channel("c").requests();
    answer_all(&nodes[3], "c");
    // Requests rotate over the two free workers, and the silent member gets none.
    let reply = within(async {
        loop {
            match question.request_any("x").within(HANG).await {
                Ok(reply) => break reply,
                Err(error) => assert_eq!(error, RequestError::Failed("no".into())),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    assert_eq!((reply.from, &reply.body[..]), (nodes[3].node_id(), &b"ann to dana: x"[..]));

    let all = within(question.request_all("x").into_future()).await.unwrap();
    assert_eq!(all.replies.len(), 1);
    let why = |n: usize| &all.failures.iter().find(|(node, _)| *node == nodes[n].node_id()).unwrap().1;
    assert_eq!(
        [why(1), why(2), why(4)],
        [
            &RequestError::TimedOut(DEFAULT_TIMEOUT),
            &RequestError::Failed("no".into()),
            &RequestError::NotTaken
        ]
    );
    let one = within(question.request_all("x").quorum(1).within(HANG).into_future()).await.unwrap();
    assert_eq!(one.replies, all.replies);
    // The request fails as soon as a quorum of two is no longer possible.
    drop(silent);
    let none = within(question.request_all("x").quorum(2).within(HANG).into_future()).await.unwrap_err();
    assert!(matches!(none, RequestError::NoQuorum { quorum: 2, .. }), "{none}");
}
