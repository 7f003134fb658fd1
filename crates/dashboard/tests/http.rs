//! Tests of the dashboard's server, which send HTTP requests as a browser or another local user would.
#![allow(clippy::unwrap_used)] // Helpers of tests.

use std::time::Duration;

use peerchannel::{Incoming, Join, Mesh, Role};
use peerchannel_dashboard::{Dashboard, DemoAction};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

const JSON: &str = "Content-Type: application/json\r\n";

struct Server {
    host: String,
    token: String,
    mesh: Mesh,
}

fn join() -> Join {
    Mesh::join("m").open().listen("127.0.0.1:0".parse().unwrap())
}

impl Server {
    async fn start(dashboard: Dashboard) -> Self {
        let url = dashboard.url();
        let (host, token) = (dashboard.local_address().to_string(), url.rsplit('/').nth(1).unwrap());
        let mesh = join().resolver("none").role(Role::Transient).await.unwrap();
        tokio::spawn(dashboard.serve(mesh.clone()));
        Self { host, token: token.to_owned(), mesh }
    }

    /// Sends a raw request, replacing `TOKEN` and `HOST` with the server's values.
    async fn send(&self, request: &str, headers: &str, body: &str) -> TcpStream {
        let head =
            format!("{request} HTTP/1.1\r\n{headers}Connection: close\r\nContent-Length: {}", body.len());
        let head = head.replace("TOKEN", &self.token).replace("HOST", &self.host);
        let mut stream = TcpStream::connect(&self.host).await.unwrap();
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
        stream
    }

    async fn response(&self, request: &str, headers: &str, body: &str) -> (u16, String) {
        let (mut stream, mut response) = (self.send(request, headers, body).await, String::new());
        timeout(Duration::from_secs(60), stream.read_to_string(&mut response)).await.unwrap().unwrap();
        (response[9..12].parse().unwrap(), response)
    }

    async fn post(&self, path: &str, body: &str) -> (u16, String) {
        self.response(&format!("POST /TOKEN/{path}"), &format!("Host: HOST\r\n{JSON}"), body).await
    }
}

#[tokio::test]
async fn token_host_and_origin_are_checked_on_every_path() {
    let server = Server::start(Dashboard::bind(0).await.unwrap()).await;
    assert!(server.host.starts_with("127.0.0.1:") && server.token.len() == 32);
    let cases = [
        ("GET /TOKEN/", "Host: HOST\r\n", 200),
        ("GET /TOKEN", "Host: HOST\r\n", 307),
        ("GET /TOKEN/api/topology", "Host: localhost:9000\r\nOrigin: http://localhost:9000\r\n", 200),
        ("GET /TOKEN/../Cargo.toml", "Host: HOST\r\n", 404),
        ("GET /", "Host: HOST\r\n", 403),
        ("GET /api/topology", "Host: HOST\r\n", 403),
        ("GET /TOKEN0/", "Host: HOST\r\n", 403),
        ("GET /00000000000000000000000000000000/api/updates", "Host: HOST\r\n", 403),
        ("GET /TOKEN/", "", 403),
        ("GET /TOKEN/", "Host: rebound.example\r\n", 403),
        ("GET /TOKEN/", "Host: localhost.example\r\n", 403),
        ("GET /TOKEN/", "Host: rebound.example@localhost\r\n", 403),
        ("GET /TOKEN/api/updates", "Host: HOST\r\nOrigin: http://127.0.0.1:1\r\n", 403),
        ("POST /TOKEN/api/publish", "Host: HOST\r\nOrigin: null\r\n", 403),
        ("POST /TOKEN/api/publish", "Host: HOST\r\nOrigin: https://other.example\r\n", 403),
        ("POST /TOKEN/api/publish", "Host: HOST\r\nContent-Type: text/plain\r\n", 415),
        ("POST /TOKEN/api/demo/add", "Host: HOST\r\n", 404),
    ];
    for (request, headers, expected) in cases {
        let (status, response) = server.response(request, headers, "").await;
        assert_eq!(status, expected, "{request} with {headers}: {response}");
        assert!(response.contains("content-security-policy: default-src 'none'"), "{response}");
        assert!(status != 403 || !response.contains(&server.token), "{response}");
    }
}

#[tokio::test]
async fn public_url_adds_only_its_host_origin_and_prefix() {
    let public = "https://ops.example:8443/a/b".parse().unwrap();
    let dashboard = Dashboard::bind(0).await.unwrap().with_public_url(public);
    assert!(dashboard.url().starts_with("https://ops.example:8443/a/b/"));
    assert!(!dashboard.is_plain_http_beyond_loopback());
    let server = Server::start(dashboard).await;
    for (path, headers, expected, text) in [
        ("/a/b/TOKEN/", "Host: ops.example\r\nOrigin: https://ops.example:8443\r\n", 200, "main.js"),
        ("/TOKEN/", "Host: HOST\r\nOrigin: https://ops.example:8443\r\n", 200, "x-accel-buffering: no"),
        ("/TOKEN/", "Host: HOST\r\nOrigin: http://HOST\r\n", 200, "main.js"),
        ("/TOKEN", "Host: OPS.example:8443\r\n", 307, &format!("location: {}/", server.token)),
        ("/a/b/", "Host: ops.example\r\n", 403, "token"),
        ("/a/TOKEN/", "Host: ops.example\r\n", 403, "token"),
        ("/TOKEN/", "Host: 192.0.2.7\r\n", 403, "--public-url"),
        ("/TOKEN/", "Host: other.example\r\nX-Forwarded-Host: ops.example\r\n", 403, "--public-url"),
        ("/TOKEN/", "Host: ops.example\r\nOrigin: https://ops.example\r\n", 403, "--public-url"),
        ("/TOKEN/", "Host: ops.example:8443\r\nOrigin: http://ops.example:8443\r\n", 403, "--public-url"),
    ] {
        let (status, response) = server.response(&format!("GET {path}"), headers, "").await;
        assert!(status == expected && response.contains(text), "{path} with {headers}: {response}");
    }
}

#[tokio::test]
async fn history_endpoint_warns_of_a_pattern_in_another_syntax() {
    let server = Server::start(Dashboard::bind(0).await.unwrap()).await;
    let ann = join().resolver(format!("static:{}", server.mesh.local_address())).await.unwrap();
    ann.wait_members().await.unwrap();
    for (channel, warns) in [("s/*/t", true), ("s.+.t", true), ("s/+/t", false)] {
        let query = format!(r#"{{"channel":"{channel}","view":"last"}}"#);
        let (status, response) = server.post("api/history", &query).await;
        assert_eq!((status, response.contains(r#"\"s/+/t\""#)), (200, warns), "{response}");
    }
}

#[tokio::test]
async fn publish_endpoint_returns_confirmation_or_explains_error() {
    let server = Server::start(Dashboard::bind(0).await.unwrap()).await;
    let ann = join().resolver(format!("static:{}", server.mesh.local_address())).await.unwrap();
    let mut inbox = ann.channel("c").subscribe();
    ann.wait_members().await.unwrap();

    let (status, response) = server.post("api/publish", r#"{"channel":"c","text":"<b>é"}"#).await;
    assert!(status == 200 && response.ends_with(r#"{"confirmed":true}"#), "{response}");
    assert_eq!(inbox.next().await.and_then(Incoming::message).unwrap().text(), "<b>é");

    let too_large = format!(r#"{{"channel":"c","text":"{}"}}"#, "x".repeat(1_100_000));
    for (body, expected, cause) in [
        (r#"{"channel":"","text":"x"}"#, 400, "invalid channel"),
        (r#"{"channel":"c"}"#, 422, "missing field `text`"),
        (&too_large, 422, "1048576"),
    ] {
        let (status, response) = server.post("api/publish", body).await;
        assert!(status == expected && response.contains(cause), "{response}");
    }
}

#[tokio::test]
async fn server_limits_the_number_of_pages_that_receive_updates() {
    let server = Server::start(Dashboard::bind(0).await.unwrap()).await;
    let mut pages = Vec::new();
    for _ in 0..32 {
        let mut page =
            BufReader::new(server.send("GET /TOKEN/api/updates", "Host: HOST\r\n", "").await).lines();
        let update =
            async { while !page.next_line().await.unwrap().unwrap().starts_with(r#"data: {"time":"#) {} };
        timeout(Duration::from_secs(60), update).await.unwrap();
        pages.push(page);
    }
    assert_eq!(server.response("GET /TOKEN/api/updates", "Host: HOST\r\n", "").await.0, 429);
}

#[tokio::test]
async fn connections_without_the_token_do_not_keep_out_those_with_it() {
    let server = Server::start(Dashboard::bind(0).await.unwrap()).await;
    let mut page = BufReader::new(server.send("GET /TOKEN/api/updates", "Host: HOST\r\n", "").await).lines();
    assert_eq!(page.next_line().await.unwrap().unwrap(), "HTTP/1.1 200 OK");
    let mut strangers = Vec::new();
    for _ in 0..128 {
        strangers.push(TcpStream::connect(&server.host).await.unwrap());
    }
    // Each request restarts a connection's idle timeout. Writing to an evicted connection fails.
    let renew = async {
        for _ in 0..30 {
            for stranger in &mut strangers {
                let _ = stranger.write_all(b"GET / HTTP/1.1\r\n\r\n").await;
            }
            sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        () = renew => panic!("the request with the token got no answer"),
        (status, _) = server.response("GET /TOKEN/", "Host: HOST\r\n", "") => assert_eq!(status, 200),
    }
    // The oldest connection has presented the token, so it still receives updates.
    let updates = async {
        for _ in 0..3 {
            while !page.next_line().await.unwrap().unwrap().starts_with("data: ") {}
        }
    };
    timeout(Duration::from_secs(60), updates).await.unwrap();
}

#[tokio::test]
async fn server_forwards_demo_actions_to_the_application_and_returns_its_reply() {
    let mut dashboard = Dashboard::bind(0).await.unwrap();
    let mut requests = dashboard.demo_controls();
    let server = Server::start(dashboard).await;
    let node = server.mesh.node_id();
    tokio::spawn(async move {
        while let Some(request) = requests.recv().await {
            let outcome =
                if request.action == DemoAction::Kill(node) { Err("not this one".into()) } else { Ok(()) };
            request.reply.send(outcome).unwrap();
        }
    });
    assert_eq!(server.post("api/demo/add", "{}").await.0, 200);
    assert_eq!(server.post("api/demo/kill", r#"{"node":"ann"}"#).await.0, 400);
    let (status, response) = server.post("api/demo/kill", &format!(r#"{{"node":"{node}"}}"#)).await;
    assert!(status == 409 && response.contains("not this one"), "{response}");
}

#[tokio::test]
async fn server_shutdown_closes_stalled_connection() {
    let dashboard = Dashboard::bind(0).await.unwrap();
    let url = dashboard.url();
    let host = url.split('/').nth(2).unwrap();
    let server = tokio::spawn(dashboard.serve(join().resolver("none").await.unwrap()));
    // Once the first request is answered, the second, incomplete one is being read.
    let mut stream = TcpStream::connect(host).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\n\r\nGET / HT").await.unwrap();
    stream.read_u8().await.unwrap();
    server.abort();
    assert!(timeout(Duration::from_secs(60), stream.read_to_end(&mut Vec::new())).await.is_ok());
}
