//! A DNS query for the nodes listed under one name. It reads the name's SRV and TXT records, and resolves the
//! hosts in the SRV records.
//!
//! Nodes are reported as they become known, so a caller need not wait for the slowest record.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hickory_resolver::TokioResolver;
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::RData;
use peerchannel_wire::is_dialable;
use peerchannel_wire::limits::NODE_ADDRESSES_MAX;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::dns::servers::{Servers, is_denial};
use crate::dns_name::DnsName;
use crate::ended::without_result;
use crate::host::HOST_ADDRESSES_MAX;
use crate::resolver::{Found, ResolverError};

/// Maximum number of SRV hosts to resolve for one name, and also the maximum number of TXT records to read.
/// The limit is twice the number of peers that a node asks a resolver for, because some of the listed hosts
/// may be down.
const HOSTS_MAX: usize = 32;

/// Upper bound on an answer's TTL. Even if a zone sets an excessive TTL, the resolver finds a host's new
/// address within this time.
const TTL_MAX: Duration = Duration::from_secs(3600);

/// How long to wait for an AAAA answer before falling back to IPv4. Some DNS forwarders drop AAAA queries
/// (RFC 4074 section 4.1).
///
/// The delay applies twice. If a combined A and AAAA lookup takes longer than the delay, the resolver also
/// queries the A records alone. If the combined lookup is still unanswered after a second delay, the resolver
/// uses only the A records.
const AAAA_WAIT: Duration = Duration::from_millis(750);

/// The result that a DNS query has produced so far, if any. A caller gets this partial result if it stops
/// waiting before the query ends.
pub(super) type Progress = Option<Result<Vec<Listed>, ResolverError>>;

pub(super) struct Query {
    name: DnsName,
    /// A description of the DNS resolver, for use in error messages.
    what: String,
    servers: Arc<Servers>,
    answer: Mutex<Answer>,
    progress: watch::Sender<Progress>,
    /// The resolver's cached answer, for later callers.
    latest: watch::Sender<Option<Answer>>,
}

#[derive(Debug, Clone)]
pub(super) struct Answer {
    pub(super) listed: Vec<Listed>,
    /// When the shortest TTL among the records expires.
    pub(super) until: Instant,
    /// The time at which a node was last added to this answer after the caller had stopped waiting. It is
    /// `None` if no node was added that late, or once a later caller has used the answer.
    pub(super) late: Option<Instant>,
}

/// A node with its SRV priority. Lower values are preferred (RFC 2782).
#[derive(Debug, Clone)]
pub(super) struct Listed {
    pub(super) priority: u16,
    pub(super) place: Found,
}

impl Query {
    pub(super) async fn new(
        name: DnsName,
        what: String,
        progress: watch::Sender<Progress>,
        latest: watch::Sender<Option<Answer>>,
    ) -> Result<Self, ResolverError> {
        let only = match name.server_host() {
            Some(host) => Some(host.lookup().await.map_err(|reason| ResolverError::Machine { reason })?),
            None => None,
        };
        let servers = Servers::new(only).map_err(|error| ResolverError::Machine {
            reason: format!("the system's name servers are not known: {error}"),
        })?;
        let answer = Answer { listed: Vec::new(), until: Instant::now() + TTL_MAX, late: None };
        Ok(Self { name, what, servers: Arc::new(servers), answer: Mutex::new(answer), progress, latest })
    }

    /// Runs the query, reports the final result, and caches a complete answer for its TTL.
    pub(super) async fn run(self) {
        let outcome = match self.name.port() {
            Some(port) => self.find_addresses(port).await,
            None => {
                let (hosts, nodes) = tokio::join!(self.find_hosts(), self.find_nodes());
                hosts.and(nodes)
            }
        };
        let answer = self.answer().clone();
        match outcome {
            // One record type is enough; the other may be missing or fail.
            Err(error) if answer.listed.is_empty() => {
                self.fail(if is_denial(&error) { self.absence() } else { error.to_string() });
            }
            _ => {
                self.progress.send_replace(Some(Ok(answer.listed.clone())));
                self.latest.send_modify(|latest| {
                    *latest =
                        Some(Answer { late: latest.as_ref().and_then(|partial| partial.late), ..answer });
                });
            }
        }
    }

    /// Resolves the name's A and AAAA records, treating each address as one node.
    async fn find_addresses(&self, port: u16) -> Result<(), NetError> {
        let query = |dns| addresses(dns, self.name.name().to_owned());
        let (ips, until) = self.servers.ask(query, || self.note_denial()).await?;
        let place = |ip| Listed { priority: 0, place: Found::at(SocketAddr::new(ip, port)) };
        self.add(until, ips.into_iter().map(place));
        Ok(())
    }

    /// Looks up the SRV records and resolves their hosts.
    async fn find_hosts(&self) -> Result<(), NetError> {
        let query = |dns: TokioResolver| {
            let service = self.name.service();
            async move { dns.srv_lookup(service).await }
        };
        let records = self.servers.ask(query, || self.note_denial()).await?;
        self.add(records.valid_until(), []);
        let mut hosts: Vec<_> = data(&records)
            .filter_map(|data| if let RData::SRV(host) = data { Some(host.clone()) } else { None })
            // "Decidedly not available at this domain" (RFC 2782).
            .filter(|host| !host.target.is_root() && host.port != 0)
            .collect();
        hosts.sort_by_cached_key(|host| (host.priority, rand::random::<u32>()));
        hosts.truncate(HOSTS_MAX);
        // Aborted with the set.
        let mut lookups = JoinSet::new();
        for host in hosts {
            let (servers, target) = (self.servers.clone(), host.target.to_string());
            lookups
                .spawn(async move { (servers.ask(|dns| addresses(dns, target.clone()), || {}).await, host) });
        }
        while let Some(lookup) = lookups.join_next().await {
            match lookup {
                Ok((Ok((ips, until)), host)) => {
                    let addresses = ips.into_iter().map(|ip| SocketAddr::new(ip, host.port));
                    let addresses = addresses.filter(is_dialable).collect();
                    self.add(
                        until,
                        [Listed { priority: host.priority, place: Found { node: None, addresses } }],
                    );
                }
                Ok((Err(error), host)) => {
                    tracing::debug!(host = %host.target, %error, "a host of an SRV record has no address");
                    // Do not cache the answer: this host may resolve next time, regardless of the other
                    // records' TTL.
                    self.add(Instant::now(), []);
                }
                Err(error) => drop(without_result("look-up", &error)),
            }
        }
        Ok(())
    }

    /// Looks up the nodes listed in TXT records.
    async fn find_nodes(&self) -> Result<(), NetError> {
        let query = |dns: TokioResolver| {
            let service = self.name.service();
            async move { dns.txt_lookup(service).await }
        };
        let records = self.servers.ask(query, || {}).await?;
        let texts = data(&records).filter_map(|data| match data {
            RData::TXT(text) => {
                node_of(text.txt_data.iter().filter_map(|part| std::str::from_utf8(part).ok()))
            }
            _ => None,
        });
        self.add(records.valid_until(), texts.take(HOSTS_MAX).map(|place| Listed { priority: 0, place }));
        Ok(())
    }

    /// Adds nodes to this query's answer, and sends the updated answer to the waiting `resolve` call. The
    /// answer replaces any negative result that was sent earlier. If that call has stopped waiting, the
    /// answer is cached for the next call.
    fn add(&self, until: Instant, listed: impl IntoIterator<Item = Listed>) {
        let mut answer = self.answer();
        let before = answer.listed.len();
        answer.until = answer.until.min(until);
        answer.listed.extend(listed.into_iter().filter(Listed::is_dialable));
        if answer.listed.len() > before && self.progress.is_closed() {
            let now = Instant::now();
            self.latest.send_replace(Some(Answer {
                listed: answer.listed.clone(),
                until: now,
                late: Some(now),
            }));
        }
        self.progress.send_replace((!answer.listed.is_empty()).then(|| Ok(answer.listed.clone())));
    }

    fn note_denial(&self) {
        if self.answer().listed.is_empty() {
            self.fail(format!("{} at one name server, and another does not answer", self.absence()));
        }
    }

    fn fail(&self, reason: String) {
        self.progress.send_replace(Some(Err(ResolverError::Unreachable { what: self.what.clone(), reason })));
    }

    fn absence(&self) -> String {
        match self.name.port() {
            Some(_) => format!("{} has no address", self.name.name()),
            None => format!("{} has no SRV and no TXT records", self.name.service()),
        }
    }

    fn answer(&self) -> MutexGuard<'_, Answer> {
        self.answer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Listed {
    fn is_dialable(&self) -> bool {
        !self.place.addresses.is_empty() && self.place.addresses.iter().all(is_dialable)
    }
}

/// Resolves a host to at most 16 addresses, and returns them with their expiry.
async fn addresses(dns: TokioResolver, host: String) -> Result<(Vec<IpAddr>, Instant), NetError> {
    let ipv4_alone = async {
        sleep(AAAA_WAIT).await;
        // Shares the running query or its cached answer.
        let found = dns.ipv4_lookup(host.as_str()).await;
        sleep(AAAA_WAIT).await;
        found
    };
    let found = tokio::select! {
        biased;
        both = dns.lookup_ip(host.as_str()) => both?.as_lookup().clone(),
        Ok(found) = ipv4_alone => found,
    };
    Ok((data(&found).filter_map(RData::ip_addr).take(HOST_ADDRESSES_MAX).collect(), found.valid_until()))
}

fn data(lookup: &Lookup) -> impl Iterator<Item = &RData> {
    lookup.answers().iter().map(|record| &record.data)
}

/// Parses the strings of a TXT record. Returns `None` if they do not describe a valid node.
fn node_of<'a>(strings: impl Iterator<Item = &'a str>) -> Option<Found> {
    let (mut is_ours, mut node, mut addresses) = (false, None, Vec::<SocketAddr>::new());
    for (key, value) in strings.filter_map(|string| string.split_once('=')) {
        match key {
            "v" if value == "1" => is_ours = true,
            // An invalid node id makes the whole record unusable.
            "n" => node = Some(value.parse().ok()?),
            "a" => {
                addresses.extend(value.split(',').filter_map(|text| text.trim().parse::<SocketAddr>().ok()));
            }
            _ => {}
        }
    }
    addresses.retain(is_dialable);
    addresses.truncate(NODE_ADDRESSES_MAX);
    (is_ours && !addresses.is_empty()).then_some(Found { node, addresses })
}

#[cfg(test)]
mod tests {
    use peerchannel_wire::NodeId;

    use super::*;

    #[test]
    fn txt_record_parsing_skips_invalid_values() {
        let key = "02".repeat(32);
        let node = format!("n={key}");
        let read = |strings: &[&str]| node_of(strings.iter().copied());
        let found = read(&["v=1", &node, "a=192.0.2.7:4000,[2001:db8::7]:4000"]).unwrap();
        assert_eq!(found.node, Some(NodeId::from_bytes([2; 32])));
        assert_eq!(found.addresses.len(), 2);
        assert_eq!(
            read(&["v=1", "a=192.0.2.7:4000, x, 0.0.0.0:1"]),
            Some(Found::at("192.0.2.7:4000".parse().unwrap()))
        );
        let many = format!("a={}", ["192.0.2.7:4000"; 40].join(","));
        assert_eq!(read(&["v=1", &many]).unwrap().addresses.len(), NODE_ADDRESSES_MAX);
        for strings in [
            &["v=spf1 include:example.org -all"][..],
            &["a=192.0.2.7:4000"],
            &["v=2", "a=192.0.2.7:4000"],
            &["v=1", "n=me", "a=192.0.2.7:4000"],
            &["v=1", "a=224.0.0.1:5"],
            &["v=1"],
            &[],
        ] {
            assert_eq!(read(strings), None, "{strings:?}");
        }
    }
}
