//! Tests of generated service code between real nodes.

use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use chat::{ChatHandler, ChatProxy, Count, Line, Of};
use peerchannel::service::{Caller, Failure};
use peerchannel::{Mesh, RequestError};

/// The code generator's golden output, compiled as an application would, under this workspace's lints.
mod chat {
    include!("../../../../build/tests/generated/chat.rs");
}

/// A handler that records chat lines and reports each call to the test.
struct Member {
    heard: Mutex<Vec<(String, String)>>,
    sender: Sender<String>,
}

impl Member {
    fn new() -> (Self, Receiver<String>) {
        let (sender, receiver) = channel();
        (Self { heard: Mutex::default(), sender }, receiver)
    }
}

impl ChatHandler for Member {
    async fn say(&self, from: Caller, line: Line) {
        self.sender.send(format!("{from}: {}", line.text)).unwrap();
        self.heard.lock().unwrap().push((from.to_string(), line.text));
    }

    async fn leave(&self, from: Caller) {
        self.sender.send(format!("{from} leaves")).unwrap();
    }

    async fn heard(&self, _: Caller, of: Of) -> Result<Count, Failure> {
        if of.author.is_empty() {
            return Err(Failure::new("author is required"));
        }
        let heard = self.heard.lock().unwrap();
        Ok(Count { lines: u32::try_from(heard.iter().filter(|(from, _)| *from == of.author).count())? })
    }
}

async fn join(name: &str, seed: Option<&Mesh>) -> Mesh {
    let seed =
        seed.map_or("static:127.0.0.1:9".to_owned(), |seed| format!("static:{}", seed.local_address()));
    let join = Mesh::join("services").listen("127.0.0.1:0".parse().unwrap()).open().name(name).resolver(seed);
    join.await.unwrap()
}

/// Waits until the nodes are fully connected, since a node receives only messages published after it joins.
async fn wait_fully_connected(nodes: &[&Mesh]) {
    for node in nodes {
        while node.status().await.unwrap().neighbors.len() < nodes.len() - 1 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_way_calls_broadcast_and_requests_get_replies() {
    // Five times the longest documented duration of any step.
    let within = Duration::from_secs(50);
    let ann = join("ann", None).await;
    let (bob, cem) = (join("bob", Some(&ann)).await, join("cem", Some(&ann)).await);
    let (bob_handler, bob_calls) = Member::new();
    let (cem_handler, cem_calls) = Member::new();
    tokio::spawn(bob_handler.serve(&bob));
    tokio::spawn(cem_handler.serve(&cem));

    tokio::time::timeout(within, wait_fully_connected(&[&ann, &bob, &cem]))
        .await
        .expect("the nodes did not connect");
    let chat = ChatProxy::new(&ann);
    for text in ["hello", "anybody?"] {
        chat.say(&Line { text: text.into() }).await.unwrap();
    }
    chat.leave().await.unwrap();
    for calls in [bob_calls, cem_calls] {
        for expected in ["ann: hello", "ann: anybody?", "ann leaves"] {
            assert_eq!(calls.recv_timeout(within).unwrap(), expected);
        }
    }

    let lines = |author: &str| Of { author: author.into() };
    let of_ann = chat.heard(bob.node_id(), &lines("ann")).within(within).await;
    assert_eq!(of_ann, Ok(Count { lines: 2 }));
    let no_author = chat.heard(bob.node_id(), &lines("")).within(within).await;
    assert_eq!(no_author, Err(RequestError::Failed("author is required".into())));
    let any = chat.heard_any(&lines("ann")).within(within).await.unwrap();
    assert_eq!(any.body, Count { lines: 2 });
    let both = chat.heard_all(&lines("dana")).quorum(2).within(within).await.unwrap();
    assert_eq!(both.replies.iter().map(|reply| reply.body.lines).collect::<Vec<_>>(), [0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_method_is_refused_without_side_effects() {
    let within = Duration::from_secs(50);
    let ann = join("ann", None).await;
    let bob = join("bob", Some(&ann)).await;
    let (bob_handler, bob_calls) = Member::new();
    tokio::spawn(bob_handler.serve_in(&bob.channel("room 5")));
    tokio::time::timeout(within, wait_fully_connected(&[&ann, &bob]))
        .await
        .expect("the nodes did not connect");
    let room = ann.channel("room 5");
    let later = peerchannel::service::Proxy::new(room.clone());
    later.tell("Shout", &Line { text: "HELLO".into() }).await.unwrap();
    room.publish("no call at all").await.unwrap();
    ChatProxy::in_channel(room).say(&Line { text: "hello".into() }).await.unwrap();
    assert_eq!(bob_calls.recv_timeout(within).unwrap(), "ann: hello");
    let refused = later.ask::<Count>(bob.node_id(), "Count", &Line::default()).within(within).await;
    let Err(RequestError::Failed(why)) = refused else { panic!("{refused:?}") };
    assert!(why.contains("\"Count\", which this release of the service does not have"), "{why}");
}
