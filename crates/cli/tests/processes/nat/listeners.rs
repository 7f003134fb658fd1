//! End-to-end tests of addresses whose meaning depends on the host's network settings.

use std::net::{Ipv4Addr, Ipv6Addr, TcpStream};

use super::{lab, on};
use crate::common::{ONLINE, Proc, eventually, run};
use crate::finding::dns_server::{DnsServer, a};

#[test]
fn port_alone_accepts_ipv4_and_ipv6_where_sockets_default_to_ipv6_only() {
    let Some(mut lab) = lab() else { return };
    let host = lab.unplugged().unwrap();
    host.enter(|| Ok(std::fs::write("/proc/sys/net/ipv6/bindv6only", "1")?)).unwrap();
    let lines = [
        "resolver serve --store memory --listen localhost:4400 --relay-listen :8001 --metrics :8002 \
         --relay-listen 0.0.0.0:8003 --relay-listen [::]:8003",
        "dashboard m --open --resolver none --http-listen :8004",
        "demo --dashboard --nodes 2 --http-listen :8005 --public-url https://ops.example.org/demo",
    ];
    let mut servers = lines.map(|line| Proc::start("server", on(&host, line)));
    servers.iter_mut().for_each(Proc::expect_text);
    for port in 8001..=8005 {
        eventually(&format!("port {port} accepts both families"), ONLINE, || {
            let connect = move || {
                TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
                Ok(TcpStream::connect((Ipv6Addr::LOCALHOST, port))?)
            };
            host.enter(connect).is_ok()
        });
    }
    servers[2].wait_stderr("https://ops.example.org/demo", ONLINE);
    run(on(&host, "demo --http-listen :8006"), "", ONLINE).expect(2, &["--dashboard"]);
}

#[test]
fn name_server_may_be_a_host_name() {
    let Some(mut lab) = lab() else { return };
    let host = lab.unplugged().unwrap();
    let server = host.enter(|| Ok(DnsServer::start())).unwrap();
    server.serve([a("mesh.test.", 60, 1)]);
    let ann = Proc::start("ann", on(&host, "node m --open --name ann -r none --listen localhost:4555"));
    ann.addr();
    let line = format!("members m --open -t 45s -r dns:mesh.test:4555@localhost:{}", server.address.port());
    let ran = run(on(&host, &line), "", ONLINE);
    ran.expect(0, &[]);
    assert!(ran.stdout.contains("ann"), "{ran:?}");
}
