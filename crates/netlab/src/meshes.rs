//! Scenarios for meshes without a directory service. Their members find each other through one public member,
//! a DHT, a ticket, or LAN discovery.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use mainline::Dht;
use peerchannel::{Config, Incoming, Mesh, Path};

use crate::machine::Pending;
use crate::member::{MESH, Member, STEP_TIMEOUT};
use crate::{Access, Host, Lab, Result};

const PASSWORD: &str = "violet anchor tundra pickle orbit lamp";
const DHT_PORT: u16 = 6881;

/// Number of messages that each member publishes in [`outlive_the_public_member`]. `PAUSE` is the interval
/// between them.
const MESSAGES: u64 = 10;
const PAUSE: Duration = Duration::from_millis(300);

/// The result of [`outlive_the_public_member`].
#[derive(Debug, Clone, Copy)]
pub struct Survival {
    /// Time from the last member's start until every member had the minimum number of neighbors.
    pub formed_after: Duration,
    /// The lowest number of links of any member once the mesh had formed.
    pub degree_min: usize,
    /// Number of deliveries. Every message arrived exactly once and in order.
    pub deliveries: u64,
}

/// Has `count` members behind home NATs join through one public member. Once all have the minimum number of
/// neighbors, they start publishing. The public member is killed while they publish.
pub fn outlive_the_public_member(count: usize) -> Result<Survival> {
    let mut lab = Lab::new()?;
    let host = lab.public()?;
    let public = Member::join(&host, "none")?;
    let hosts = (0..count).map(|_| lab.host(Access::Home)).collect::<Result<Vec<_>>>()?;
    let members = hosts
        .iter()
        .map(|home| Member::join(home, &static_resolver(&host, &public)))
        .collect::<Result<Vec<_>>>()?;

    let (started, wanted) = (Instant::now(), Config::default().mesh.neighbors_low.min(count));
    let mut degree_min = usize::MAX;
    for member in &members {
        let is_linked = move |status: &peerchannel::Status| {
            status.neighbors.iter().filter(|link| !matches!(link.path, Path::Relayed { .. })).count()
                >= wanted
        };
        degree_min =
            degree_min.min(member.until("the minimum degree", STEP_TIMEOUT, is_linked)?.neighbors.len());
    }
    let formed_after = started.elapsed();

    let due = (count as u64 - 1) * MESSAGES;
    let received: Vec<_> = members.iter().map(|member| receive(member, due)).collect();
    let published: Vec<_> = members.iter().map(publish).collect();
    sleep(PAUSE * 3);
    drop(public);
    published.into_iter().try_for_each(Pending::wait)?;
    let deliveries = received.into_iter().map(Pending::wait).sum::<Result<u64>>()?;
    Ok(Survival { formed_after, degree_min, deliveries })
}

fn publish(member: &Member) -> Pending<()> {
    member.start("publishing", STEP_TIMEOUT, async |mesh| {
        for number in 0..MESSAGES {
            mesh.channel("all").publish(number.to_string()).await?;
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    })
}

fn receive(member: &Member, due: u64) -> Pending<u64> {
    let mut subscription = member.mesh().channel("all").subscribe();
    member.start("all messages", STEP_TIMEOUT, async move |_| {
        let mut next = BTreeMap::new();
        for _ in 0..due {
            let item = subscription.next().await;
            let Some(Incoming::Message(message)) = item else { return Err(format!("{item:?}").into()) };
            let expected: &mut u64 = next.entry(message.from).or_default();
            if message.text() != expected.to_string() {
                return Err(format!("message {} in place of {expected}", message.text()).into());
            }
            *expected += 1;
        }
        Ok(next.values().sum())
    })
}

/// Links two members behind symmetric NATs, with a public member as their relay. The mesh has a password, and
/// the second member has only a ticket from the first. Returns the time until they are linked.
pub fn relay_through_a_member() -> Result<Duration> {
    let mut lab = Lab::new()?;
    let (host, homes) = (lab.public()?, [lab.host(Access::Symmetric)?, lab.host(Access::Symmetric)?]);
    let join = |resolver: &str| Mesh::join(MESH).password(PASSWORD).resolver(resolver);
    let public = Member::join_with(&host, join("none"))?;
    let ann = Member::join_with(&homes[0], join(&static_resolver(&host, &public)))?;
    ann.until("a relay", STEP_TIMEOUT, |status| !status.relays.is_empty())?;
    let ticket = ann.start("a ticket", STEP_TIMEOUT, async |mesh| Ok(mesh.invite(None).await?)).wait()?;
    let bob = Member::join_with(&homes[1], Mesh::join_ticket(ticket).password(PASSWORD))?;
    let linked_after = bob.link_to(&ann, STEP_TIMEOUT)?;
    ann.talk_to(&bob)?;
    bob.talk_to(&ann)?;
    let node = ann.mesh().node_id();
    bob.until("a relayed path", STEP_TIMEOUT, move |status| {
        status.neighbors.iter().any(|link| link.node == node && matches!(link.path, Path::Relayed { .. }))
    })?;
    Ok(linked_after)
}

/// Has two members behind home NATs find each other through a private DHT, which is the only public host. The
/// second member starts after `delay`. Returns the time from its start until they are linked.
pub fn meet_through_a_dht(delay: Duration) -> Result<Duration> {
    let mut lab = Lab::new()?;
    let (host, homes) = (lab.public()?, [lab.host(Access::Home)?, lab.host(Access::Home)?]);
    let (bootstrap_address, _nodes) = start_dht(&host)?;
    let join = || Mesh::join(MESH).password(PASSWORD).resolver(format!("dht:{bootstrap_address}"));
    let ann = Member::join_with(&homes[0], join())?;
    sleep(delay);
    let bob = Member::join_with(&homes[1], join())?;
    let linked_after = bob.link_to(&ann, STEP_TIMEOUT * 2)?;
    ann.talk_to(&bob)?;
    bob.talk_to(&ann)?;
    Ok(linked_after)
}

/// Starts four DHT nodes, each with its own IP address (BEP 42). Returns the first node's address and the
/// nodes.
fn start_dht(host: &Host) -> Result<(String, Vec<Dht>)> {
    let [a, b, c, _] = host.ip.octets();
    let addresses = [201, 202, 203, 204].map(|last| Ipv4Addr::new(a, b, c, last));
    addresses.iter().try_for_each(|address| host.ip(&format!("addr add {address}/24 dev e0")))?;
    host.enter(move || {
        let (bootstrap_address, mut nodes) = (format!("{}:{DHT_PORT}", addresses[0]), Vec::new());
        for address in addresses {
            let mut builder = Dht::builder();
            builder.server_mode().bind_address(address).public_ip(address).port(DHT_PORT).no_bootstrap();
            if !nodes.is_empty() {
                builder.bootstrap(&[&bootstrap_address]);
            }
            nodes.push(builder.build()?);
        }
        Ok((bootstrap_address, nodes))
    })
}

/// Has two hosts on one LAN discover each other by multicast, and returns the time that this takes. Both
/// hosts have the same 16 container bridges and no default route. The second host also advertises an address
/// that is not its own.
pub fn lan_with_container_bridges() -> Result<Duration> {
    let mut lab = Lab::new()?;
    let first = lab.host(Access::Home)?;
    let hosts = [lab.beside(&first)?, first];
    for host in &hosts {
        let bridge = |n| {
            format!(
                "link add br-{n} type bridge\nlink add v{n} type veth peer name w{n}\nlink set v{n} master br-{n} up
                 link set w{n} up\naddr add 172.{}.0.1/16 dev br-{n}\nlink set br-{n} up",
                16 + n
            )
        };
        host.ip(&(0..16).map(bridge).chain(["route del default".to_owned()]).collect::<Vec<_>>().join("\n"))?;
    }
    let ann = Member::join(&hosts[0], "lan")?;
    let bob = Member::join_with(&hosts[1], Mesh::join(MESH).open().advertise("198.51.100.1:9".parse()?))?;
    let linked_after = ann.link_to(&bob, STEP_TIMEOUT)?;
    let advertised = ann.until("a status", STEP_TIMEOUT, |_| true)?.advertised;
    if advertised.first().map(std::net::SocketAddr::ip) != Some(hosts[0].ip.into()) {
        return Err(format!("the LAN address is not advertised first: {advertised:?}").into());
    }
    Ok(linked_after)
}

/// Returns a static resolver URI for a public member.
fn static_resolver(host: &Host, member: &Member) -> String {
    format!("static:{}:{}", host.ip, member.mesh().local_address().port())
}
