//! The mDNS packets of the service type `_peerchannel._udp.local.`, encoded and decoded with `simple-dns`.
//!
//! Decoding discards everything that concerns other services. An instance counts only if one packet has its
//! SRV, TXT and address records (RFC 6763 section 12), so no partial records are ever stored.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use simple_dns::rdata::{A, AAAA, PTR, RData, SRV};
use simple_dns::{
    CLASS, Label, Name, OPCODE, Packet, PacketFlag, QTYPE, Question, RCODE, ResourceRecord, TYPE,
};

use crate::lan::record::{Instance, InstanceName, Properties};

/// The service type under which nodes announce themselves.
const SERVICE_TYPE: [&str; 3] = ["_peerchannel", "_udp", "local"];

/// The name under which browsers list the service types of a network (RFC 6763 section 9).
const ALL_TYPES: [&str; 4] = ["_services", "_dns-sd", "_udp", "local"];

/// The domain of an instance's host name, whose first label is the instance's name.
const HOST_DOMAIN: [&str; 1] = ["local"];

/// TTL in seconds of SRV, A and AAAA records (RFC 6762 section 10).
pub(super) const HOST_TTL: u32 = 120;

/// TTL in seconds of PTR and TXT records (RFC 6762 section 10).
const OTHER_TTL: u32 = 4500;

/// Maximum TTL in seconds in the response to a one-shot query (RFC 6762 section 6.7).
const ONE_SHOT_TTL: u32 = 10;

/// Maximum size in bytes of a query, which fits into an Ethernet frame with IPv6 and UDP headers.
const QUERY_BYTES_MAX: usize = 1452;

/// A received packet, reduced to what concerns the service type.
#[derive(Debug)]
pub(super) enum Message {
    Query(Query),
    Response(Response),
}

/// A query with at least one question that a node might answer.
#[derive(Debug)]
pub(super) struct Query {
    id: u16,
    /// The first such question, which a unicast response repeats.
    question: Question<'static>,
    /// Whether the query asks for the service types of the network.
    pub(super) lists_types: bool,
    /// Whether the query asks for all instances.
    pub(super) browses: bool,
    /// The instances whose records the query asks for by name.
    named: BTreeSet<InstanceName>,
    /// The instances that the querier has cached (RFC 6762 section 7.1).
    known: BTreeSet<InstanceName>,
}

/// The instances in a response.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Response {
    /// The valid instances, each with its lifetime of at most `HOST_TTL`.
    pub(super) instances: Vec<(Instance, Duration)>,
    /// The instances that are withdrawn by a TTL of zero (RFC 6762 section 10.1).
    pub(super) withdrawn: Vec<InstanceName>,
    /// The instances that are listed without all of their records.
    pub(super) incomplete: Vec<InstanceName>,
}

/// The purpose of a response, which determines its header and its TTLs.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// A multicast answer or announcement.
    Multicast,
    /// The withdrawal of an announcement.
    Goodbye,
    /// The unicast answer to a one-shot query.
    OneShot(&'a Query),
}

impl Message {
    /// Decodes a packet. Returns `None` if it is malformed, or is a query that no node would answer.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let packet = Packet::parse(bytes).ok()?;
        if packet.opcode() != OPCODE::StandardQuery || packet.rcode() != RCODE::NoError {
            None
        } else if packet.has_flags(PacketFlag::RESPONSE) {
            Some(Self::Response(Response::of(&packet)))
        } else {
            Query::of(&packet).map(Self::Query)
        }
    }
}

impl Query {
    /// Returns whether the query asks for the records of an instance.
    pub(super) fn asks_for(&self, name: &InstanceName) -> bool {
        self.named.contains(name) || (self.browses && !self.known.contains(name))
    }

    fn of(packet: &Packet<'_>) -> Option<Self> {
        let (mut first, mut lists_types, mut browses, mut named) = (None, false, false, BTreeSet::new());
        for question in &packet.questions {
            let asks = |types: &[TYPE]| match question.qtype {
                QTYPE::TYPE(asked) => types.contains(&asked),
                other => other == QTYPE::ANY,
            };
            let name = question.qname.get_labels();
            let instance = child_of(name, &SERVICE_TYPE).filter(|_| asks(&[TYPE::SRV, TYPE::TXT]));
            let host = child_of(name, &HOST_DOMAIN).filter(|_| asks(&[TYPE::A, TYPE::AAAA]));
            if let Some(instance) = instance.or(host) {
                named.insert(instance);
            } else if asks(&[TYPE::PTR]) && is_named(name, &SERVICE_TYPE) {
                browses = true;
            } else if asks(&[TYPE::PTR]) && is_named(name, &ALL_TYPES) {
                lists_types = true;
            } else {
                continue;
            }
            first.get_or_insert(question);
        }
        let question = first?.clone().into_owned();
        let fresh = packet.answers.iter().filter(|record| record.ttl >= OTHER_TTL / 2);
        let known = fresh.filter_map(listed_instance).collect();
        Some(Self { id: packet.id(), question, lists_types, browses, named, known })
    }
}

impl Response {
    fn of(packet: &Packet<'_>) -> Self {
        let records = || packet.answers.iter().chain(&packet.additional_records);
        let live = || records().filter(|record| record.ttl > 0);
        let mut response = Self::default();
        let mut described = BTreeSet::new();
        for record in live() {
            let RData::TXT(txt) = &record.rdata else { continue };
            let Some(name) = child_of(record.name.get_labels(), &SERVICE_TYPE) else { continue };
            let Some(properties) = Properties::parse(txt) else {
                described.insert(name);
                continue;
            };
            let service = live().find_map(|other| match &other.rdata {
                RData::SRV(service) if other.name == record.name => Some((service, other.ttl)),
                _ => None,
            });
            let Some((service, ttl)) = service else { continue };
            let ips: Vec<_> = live().filter(|other| other.name == service.target).filter_map(ip_of).collect();
            if !ips.is_empty() && described.insert(name.clone()) {
                let lifetime = Duration::from_secs(ttl.min(HOST_TTL).into());
                response.instances.push((Instance { name, properties, port: service.port, ips }, lifetime));
            }
        }
        for (name, ttl) in records().filter_map(|record| Some((listed_instance(record)?, record.ttl))) {
            if ttl == 0 {
                response.withdrawn.push(name);
            } else if !described.contains(&name) {
                response.incomplete.push(name);
            }
        }
        response
    }
}

/// Encodes a query for all instances, with as many of the `known` ones as fit into one packet.
pub(super) fn browse_query<'a>(known: impl Iterator<Item = &'a InstanceName>) -> Option<Vec<u8>> {
    // The sizes of the header with the question, and of a compressed PTR record without its label.
    const HEAD_BYTES: usize = 41;
    const RECORD_BYTES: usize = 15;
    let mut packet = Packet::new_query(0);
    packet.questions.push(question(domain(&SERVICE_TYPE), TYPE::PTR));
    let mut bytes = HEAD_BYTES;
    let fitting = known.take_while(|name| {
        bytes += RECORD_BYTES + name.label().len();
        bytes <= QUERY_BYTES_MAX
    });
    packet.answers.extend(fitting.map(|name| pointer(&SERVICE_TYPE, child(name, &SERVICE_TYPE))));
    packet.build_bytes_vec_compressed().ok()
}

/// Encodes a query for the SRV and TXT records of one instance.
pub(super) fn instance_query(name: &InstanceName) -> Option<Vec<u8>> {
    let mut packet = Packet::new_query(0);
    packet.questions.extend([TYPE::SRV, TYPE::TXT].map(|kind| question(child(name, &SERVICE_TYPE), kind)));
    packet.build_bytes_vec_compressed().ok()
}

/// Encodes a response with all records of an instance.
pub(super) fn instance_response(instance: &Instance, purpose: Purpose<'_>) -> Option<Vec<u8>> {
    let (name, host) = (child(&instance.name, &SERVICE_TYPE), child(&instance.name, &HOST_DOMAIN));
    let unique = |name, ttl, rdata| ResourceRecord::new(name, CLASS::IN, ttl, rdata).with_cache_flush(true);
    let service = SRV { priority: 0, weight: 0, port: instance.port, target: host.clone() };
    let mut records = vec![
        pointer(&SERVICE_TYPE, name.clone()),
        unique(name.clone(), HOST_TTL, RData::SRV(service)),
        unique(name, OTHER_TTL, RData::TXT(instance.properties.to_txt().ok()?)),
    ];
    records.extend(instance.ips.iter().map(|ip| {
        let rdata = match *ip {
            IpAddr::V4(ip) => RData::A(A { address: ip.into() }),
            IpAddr::V6(ip) => RData::AAAA(AAAA { address: ip.into() }),
        };
        unique(host.clone(), HOST_TTL, rdata)
    }));
    response(records, purpose)
}

/// Encodes a response that lists the service type.
pub(super) fn type_response(purpose: Purpose<'_>) -> Option<Vec<u8>> {
    response(vec![pointer(&ALL_TYPES, domain(&SERVICE_TYPE))], purpose)
}

fn response(records: Vec<ResourceRecord<'_>>, purpose: Purpose<'_>) -> Option<Vec<u8>> {
    let mut packet = Packet::new_reply(0);
    packet.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
    packet.answers = records;
    match purpose {
        Purpose::Multicast => {}
        Purpose::Goodbye => packet.answers.iter_mut().for_each(|record| record.ttl = 0),
        Purpose::OneShot(query) => {
            packet.set_id(query.id);
            packet.questions.push(query.question.clone());
            for record in &mut packet.answers {
                (record.ttl, record.cache_flush) = (ONE_SHOT_TTL, false);
            }
        }
    }
    packet.build_bytes_vec_compressed().ok()
}

fn question(name: Name<'_>, kind: TYPE) -> Question<'_> {
    Question::new(name, kind.into(), CLASS::IN.into(), false)
}

fn pointer<'a>(from: &[&'a str], to: Name<'a>) -> ResourceRecord<'a> {
    ResourceRecord::new(domain(from), CLASS::IN, OTHER_TTL, RData::PTR(PTR(to)))
}

fn domain<'a>(labels: &[&'a str]) -> Name<'a> {
    name_of(labels.iter().map(|label| label.as_bytes()))
}

fn child<'a>(name: &'a InstanceName, parent: &[&'a str]) -> Name<'a> {
    name_of(std::iter::once(name.label()).chain(parent.iter().map(|label| label.as_bytes())))
}

fn name_of<'a>(labels: impl Iterator<Item = &'a [u8]>) -> Name<'a> {
    Name::new_with_labels(&labels.map(Label::new_unchecked).collect::<Vec<_>>())
}

fn is_named(name: &[Label<'_>], expected: &[&str]) -> bool {
    name.len() == expected.len()
        && name.iter().zip(expected).all(|(label, text)| label.as_ref().eq_ignore_ascii_case(text.as_bytes()))
}

/// Returns the first label of `name` if the rest of it is `parent`.
fn child_of(name: &[Label<'_>], parent: &[&str]) -> Option<InstanceName> {
    let (first, rest) = name.split_first()?;
    is_named(rest, parent).then(|| InstanceName::from_label(first.as_ref()))
}

/// Returns the instance that a PTR record of the service type points to.
fn listed_instance(record: &ResourceRecord<'_>) -> Option<InstanceName> {
    match &record.rdata {
        RData::PTR(PTR(to)) if is_named(record.name.get_labels(), &SERVICE_TYPE) => {
            child_of(to.get_labels(), &SERVICE_TYPE)
        }
        _ => None,
    }
}

fn ip_of(record: &ResourceRecord<'_>) -> Option<IpAddr> {
    match &record.rdata {
        RData::A(a) => Some(IpAddr::V4(a.address.into())),
        RData::AAAA(aaaa) => Some(IpAddr::V6(aaaa.address.into())),
        _ => None,
    }
}

#[cfg(test)]
impl Query {
    /// Decodes a query that this module encoded.
    pub(super) fn decoded(bytes: &[u8]) -> Self {
        let Some(Message::Query(query)) = Message::decode(bytes) else { panic!("not a query") };
        query
    }
}

#[cfg(test)]
impl Response {
    /// Decodes a response that this module encoded.
    pub(super) fn decoded(bytes: &[u8]) -> Self {
        let Some(Message::Response(response)) = Message::decode(bytes) else { panic!("not a response") };
        response
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    fn instance() -> Instance {
        let mut instance = Instance::numbered(1, 1);
        instance.ips.push("2001:db8::7".parse().unwrap());
        instance.properties.further.push("198.51.100.1:9".parse().unwrap());
        instance
    }

    #[test]
    fn responses_round_trip() {
        let decoded = |purpose| Response::decoded(&instance_response(&instance(), purpose).unwrap());
        let living_for = |secs| Response {
            instances: vec![(instance(), Duration::from_secs(secs))],
            ..Response::default()
        };
        let query = Query::decoded(&browse_query([].iter()).unwrap());
        assert_eq!(decoded(Purpose::Multicast), living_for(120));
        assert_eq!(decoded(Purpose::OneShot(&query)), living_for(10));
        let withdrawn = vec![instance().name];
        assert_eq!(decoded(Purpose::Goodbye), Response { withdrawn, ..Response::default() });
    }

    #[test]
    fn instance_without_its_records_is_incomplete() {
        let name = instance().name;
        let bytes = response(vec![pointer(&SERVICE_TYPE, child(&name, &SERVICE_TYPE))], Purpose::Multicast);
        let expected = Response { incomplete: vec![name.clone()], ..Response::default() };
        assert_eq!(Response::decoded(&bytes.unwrap()), expected);
        let query = Query::decoded(&instance_query(&name).unwrap());
        assert!(query.asks_for(&name) && !query.asks_for(&Instance::numbered(1, 2).name));
    }

    #[test]
    fn query_lists_the_known_instances_that_fit_into_one_packet() {
        let names: Vec<_> = (0..100).map(|number| Instance::numbered(1, number).name).collect();
        let bytes = browse_query(names.iter()).unwrap();
        assert!((QUERY_BYTES_MAX - 35..=QUERY_BYTES_MAX).contains(&bytes.len()), "{}", bytes.len());
        let query = Query::decoded(&bytes);
        assert!(!query.asks_for(&names[0]) && query.asks_for(&names[99]));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4096))]

        #[test]
        fn damaged_packet_yields_only_instances_that_can_be_encoded(
            changes in prop::collection::vec(any::<(Index, u8)>(), 0..4),
            cut: Option<Index>,
        ) {
            let mut bytes = instance_response(&instance(), Purpose::Multicast).unwrap();
            for (at, byte) in changes {
                *at.get_mut(&mut bytes) = byte;
            }
            bytes.truncate(cut.map_or(usize::MAX, |at| at.index(bytes.len())));
            if let Some(Message::Response(response)) = Message::decode(&bytes) {
                for (instance, _) in response.instances {
                    let again = Response::decoded(&instance_response(&instance, Purpose::Multicast).unwrap());
                    prop_assert_eq!(&again.instances[0].0, &instance);
                }
            }
        }
    }
}
