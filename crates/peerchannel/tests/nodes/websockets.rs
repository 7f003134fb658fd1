//! Tests of members that join through a WebSocket listener, and of intermittent members, which is what a
//! browser is. `crates/js/tests` runs real browsers.

use std::net::SocketAddr;
use std::time::Duration;

use peerchannel::options::{WebSocketOptions, WebSocketUrl};
use peerchannel::{
    Config, History, Join, JoinError, Mesh, MeshEvent, Path, Role, SimulatedDisk, StartError, StoreOptions,
    Ticket,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::common::{at, event, join, join_with_password, next_message, within};
use crate::world::{self, World};

fn listening(join: Join, port: u16) -> Join {
    join.websocket(WebSocketOptions::new(([127, 0, 0, 1], port).into()))
}

async fn url_of(mesh: &Mesh) -> WebSocketUrl {
    mesh.status().await.unwrap().websocket_url.unwrap()
}

fn intermittent() -> Config {
    let mut config = Config::default();
    config.mesh.intermittent = true;
    config
}

/// Returns whether a listener upgrades the request of a page.
async fn upgrades(mesh: &Mesh, origin: &str) -> bool {
    let url = url_of(mesh).await.to_string();
    let host = url.split('/').nth(2).unwrap();
    let mut socket = TcpStream::connect(host).await.unwrap();
    let request = format!(
        "GET /peerchannel HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\nUpgrade: websocket\r\n\
         Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a\r\n\r\n"
    );
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    socket.read_exact(&mut status).await.unwrap();
    status.ends_with(b"101")
}

#[tokio::test]
async fn page_of_another_site_cannot_reach_an_open_mesh_unless_it_is_allowed() {
    let options = || WebSocketOptions::new(([127, 0, 0, 1], 0).into());
    let open = join("ws").websocket(options().allow_origin("https://app.example/")).await.unwrap();
    assert!(!upgrades(&open, "https://other.example").await);
    assert!(upgrades(&open, "https://app.example").await && upgrades(&open, "http://localhost:5173").await);
    let guarded = join_with_password("ws").websocket(options()).await.unwrap();
    assert!(upgrades(&guarded, "https://other.example").await);
    for origin in ["app.example", "https://app.example/page"] {
        assert!(join("ws").websocket(options().allow_origin(origin)).await.is_err());
    }
}

#[tokio::test]
async fn member_joins_by_url_and_exchanges_messages() {
    let host = listening(join_with_password("ws"), 0).await.unwrap();
    let mut inbox = host.channel("c").subscribe();
    let guest = join_with_password("ws").resolver(url_of(&host).await.to_string()).await.unwrap();
    within(guest.wait_online()).await.unwrap();
    guest.channel("c").publish("hello").await.unwrap();
    assert_eq!(next_message(&mut inbox).await.text(), "hello");
    assert!(matches!(guest.status().await.unwrap().neighbors[0].path, Path::Relayed { .. }));
    assert_eq!(host.stats().await.unwrap().websockets, 1);
}

#[tokio::test]
async fn ticket_of_any_member_names_the_listeners() {
    let host = listening(join("ws"), 0).await.unwrap();
    let proxied: WebSocketUrl = "wss://chat.example.org/mesh".parse().unwrap();
    let options = WebSocketOptions::new(([127, 0, 0, 1], 0).into()).url(proxied.clone());
    let inviter = join("ws").resolver(at(&host)).websocket(options).await.unwrap();
    within(inviter.wait_members()).await.unwrap();
    let ticket: Ticket = inviter.invite(None).await.unwrap().parse().unwrap();
    assert_eq!(ticket.websocket_urls(), [proxied, url_of(&host).await]);
}

#[tokio::test]
async fn listener_that_restarts_with_another_key_is_found_again() {
    let first = listening(join("ws"), 0).await.unwrap();
    let url = url_of(&first).await;
    let guest = join("ws").resolver(url.to_string()).await.unwrap();
    within(guest.wait_online()).await.unwrap();
    let mut events = guest.events();
    first.leave().await;
    let second = listening(join("ws"), url.port()).await.unwrap();
    let is_second =
        |event: &_| matches!(event, MeshEvent::NeighborUp { node, .. } if *node == second.node_id());
    event(&mut events, "a link to the new process", is_second).await;
}

#[tokio::test]
async fn start_fails_with_the_cause_if_the_port_or_the_certificate_is_unusable() {
    let host = listening(join("ws"), 0).await.unwrap();
    let taken = WebSocketOptions::new(([127, 0, 0, 1], url_of(&host).await.port()).into());
    let missing = WebSocketOptions::new(([127, 0, 0, 1], 0).into()).certificate("no-such.pem", "no-such.key");
    for (options, cause) in [(taken, "already in use"), (missing, "no-such.")] {
        let Err(JoinError::Start(StartError::WebSocket { source, .. })) = join("ws").websocket(options).await
        else {
            panic!("no error for {cause}");
        };
        assert!(cfg!(windows) || source.to_string().contains(cause), "{source}");
    }
}

#[tokio::test]
async fn ordinary_request_reaches_the_http_handler_from_its_first_byte() {
    const REQUEST: &[u8] = b"GET /page HTTP/1.1\r\nHost: a\r\n\r\n";
    let options = WebSocketOptions::new(([127, 0, 0, 1], 0).into()).serve_http(|mut connection| async move {
        let mut request = [0; REQUEST.len()];
        connection.read_exact(&mut request).await.unwrap();
        connection.write_all(&request).await.unwrap();
    });
    let host = join("ws").websocket(options).await.unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], url_of(&host).await.port()));
    let (mut client, mut echoed) = (TcpStream::connect(address).await.unwrap(), Vec::new());
    client.write_all(REQUEST).await.unwrap();
    within(client.read_to_end(&mut echoed)).await.unwrap();
    assert_eq!(echoed, REQUEST);
}

#[tokio::test]
async fn ticket_names_no_intermittent_member() {
    let host = join("ws").await.unwrap();
    let tab = join("ws").resolver(at(&host)).config(intermittent()).await.unwrap();
    let inviter = join("ws").resolver(at(&tab)).await.unwrap();
    within(tab.wait_members()).await.unwrap();
    let mut events = inviter.events();
    while inviter.members().await.unwrap().len() < 3 {
        within(events.next()).await;
    }
    let ticket: Ticket = inviter.invite(None).await.unwrap().parse().unwrap();
    let named: Vec<_> = ticket.facts().nodes.iter().map(|address| address.node()).collect();
    assert_eq!(named, [host.node_id(), inviter.node_id()]);
}

#[tokio::test]
async fn intermittent_node_cannot_be_an_archive() {
    let store = StoreOptions::on_disk(SimulatedDisk::default());
    let joined = join("ws").config(intermittent()).store_with(store).await;
    assert!(matches!(joined, Err(JoinError::IntermittentArchive)));
}

#[tokio::test(start_paused = true)]
async fn silent_intermittent_member_does_not_delay_history() {
    let mut world = World::new();
    let custodian = world.behind(None, "custodian").role(Role::Custodian).await.unwrap();
    let tab = world.behind(Some(&custodian), "tab").config(intermittent()).await.unwrap();
    let reader = world.behind(Some(&custodian), "reader").await.unwrap();
    sleep(Duration::from_secs(10)).await;
    custodian.channel("c").publish_keyed("key", "value").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    world.network.silence(tab.local_address());
    let start = Instant::now();
    let mut latest = reader.channel("c").subscribe().history(History::Latest).await.unwrap();
    assert_eq!(world::next_message(&mut latest).await.text(), "value");
    assert!(start.elapsed() < Duration::from_millis(500), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn intermittent_member_never_commits_a_message() {
    let mut world = World::new();
    let tab = world.behind(None, "tab").config(intermittent()).role(Role::Custodian).await.unwrap();
    let mut inbox = tab.channel("c").subscribe();
    tab.channel("c").take_custody().await.unwrap();
    let publisher = world.behind(Some(&tab), "publisher").await.unwrap();
    let members = world::within(publisher.wait_members()).await.unwrap();
    assert!(members.iter().all(|member| member.intermittent != member.own));
    let published = publisher.channel("c").publish("hello").await.unwrap();
    world::next_message(&mut inbox).await;
    assert!(timeout(Duration::from_secs(120), published.committed()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn silent_member_stalls_a_publisher_only_if_it_is_not_intermittent() {
    let mut stalls = Vec::new();
    for config in [Config::default(), intermittent()] {
        let mut world = World::new();
        // Retention is too small to cover what the silent member misses.
        let mut small = Config::default();
        (small.mesh.retention_bytes, small.mesh.max_message) = (1 << 20, 1 << 16);
        (small.mesh.publish_window_bytes, small.mesh.held_alone_bytes) = (1 << 18, 1 << 18);
        let publisher = world.behind(None, "publisher").config(small).await.unwrap();
        let _custodian = world.behind(Some(&publisher), "custodian").role(Role::Custodian).await.unwrap();
        let tab = world.behind(Some(&publisher), "tab").config(config).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        world.network.silence(tab.local_address());
        let mut longest = Duration::ZERO;
        for _ in 0..128 {
            let start = Instant::now();
            world::within(publisher.channel("c").publish(vec![0; 1 << 15])).await.unwrap();
            longest = longest.max(start.elapsed());
        }
        stalls.push(longest);
    }
    assert!(stalls[0] > Duration::from_secs(2) && stalls[1] < Duration::from_millis(300), "{stalls:?}");
}
