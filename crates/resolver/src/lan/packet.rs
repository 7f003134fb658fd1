//! The mDNS packets of the service type `_peerchannel._udp.local.`, encoded and decoded with `simple-dns`.
//!
//! Decoding discards everything that concerns other services. It groups the SRV, TXT and address records of a
//! packet by instance, and leaves the instances that lack some to `assembly`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use simple_dns::rdata::{A, AAAA, PTR, RData, SRV};
use simple_dns::{
    CLASS, Label, Name, OPCODE, Packet, PacketFlag, ParsingOptions, QTYPE, Question, RCODE, ResourceRecord,
    TYPE, WritingOptions,
};

use crate::lan::assembly::{Endpoint, Hosts, Missing, Parts};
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
    /// The instances that are mentioned without all of their records.
    pub(super) incomplete: Vec<(InstanceName, Parts)>,
    /// All address records, which may complete an instance of an earlier response.
    pub(super) hosts: Hosts,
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
        let packet = parse(bytes)?;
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
        let mut response = Self::default();
        let (mut mentioned, mut invalid) = (BTreeMap::<_, Parts>::new(), BTreeSet::new());
        for record in records() {
            if let Some(name) = listed_instance(record) {
                if record.ttl == 0 {
                    response.withdrawn.push(name);
                } else {
                    mentioned.entry(name).or_default();
                }
            }
        }
        for record in records().filter(|record| record.ttl > 0) {
            let owner = record.name.get_labels();
            if let Some((ip, host)) = ip_of(record).zip(child_of(owner, &HOST_DOMAIN)) {
                response.hosts.entry(host).or_default().push(ip);
            }
            let Some(name) = child_of(owner, &SERVICE_TYPE) else { continue };
            match &record.rdata {
                RData::TXT(txt) => match Properties::parse(txt) {
                    Some(properties) => mentioned.entry(name).or_default().properties = Some(properties),
                    None => _ = invalid.insert(name),
                },
                RData::SRV(service) => match endpoint_of(service, record.ttl) {
                    Some(endpoint) => mentioned.entry(name).or_default().endpoint = Some(endpoint),
                    None => _ = invalid.insert(name),
                },
                _ => {}
            }
        }
        for (name, mut parts) in mentioned.into_iter().filter(|(name, _)| !invalid.contains(name)) {
            parts.add_addresses(&response.hosts);
            match parts.to_instance(&name) {
                Ok(instance) => response.instances.push(instance),
                Err(_) => response.incomplete.push((name, parts)),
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
    encode(&packet)
}

/// Encodes a query for the records that an instance lacks.
pub(super) fn instance_query(name: &InstanceName, missing: &Missing) -> Option<Vec<u8>> {
    let (owner, kinds) = match missing {
        Missing::Description => (child(name, &SERVICE_TYPE), [TYPE::SRV, TYPE::TXT]),
        Missing::AddressOf(host) => (child(host, &HOST_DOMAIN), [TYPE::A, TYPE::AAAA]),
    };
    let mut packet = Packet::new_query(0);
    packet.questions.extend(kinds.map(|kind| question(owner.clone(), kind)));
    encode(&packet)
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
    encode(&packet)
}

/// Parses by the rules of mDNS, which allows several questions and has a flag in the top bit of the class.
fn parse(bytes: &[u8]) -> Option<Packet<'_>> {
    Packet::parse_with(bytes, ParsingOptions::new().mdns(true).with_derived_budget(bytes.len())).ok()
}

fn encode(packet: &Packet<'_>) -> Option<Vec<u8>> {
    packet.build_bytes_vec_with(WritingOptions::new().mdns(true).compression(true)).ok()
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

fn endpoint_of(service: &SRV<'_>, ttl: u32) -> Option<Endpoint> {
    let host = child_of(service.target.get_labels(), &HOST_DOMAIN)?;
    Some(Endpoint { host, port: service.port, lifetime: Duration::from_secs(ttl.min(HOST_TTL).into()) })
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

    /// Returns a response with only those records of an instance that have one of the `kinds`.
    pub(super) fn with_only(instance: &Instance, kinds: &[TYPE]) -> Self {
        let bytes = instance_response(instance, Purpose::Multicast).unwrap();
        let mut packet = parse(&bytes).unwrap();
        packet.answers.retain(|record| kinds.contains(&record.rdata.type_code()));
        Self::of(&packet)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;
    use proptest::test_runner::RngSeed;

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
            hosts: [(instance().name, instance().ips)].into(),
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
        let expected = Response { incomplete: vec![(name.clone(), Parts::default())], ..Response::default() };
        assert_eq!(Response::with_only(&instance(), &[TYPE::PTR]), expected);
        for missing in [Missing::Description, Missing::AddressOf(name.clone())] {
            let query = Query::decoded(&instance_query(&name, &missing).unwrap());
            assert!(query.asks_for(&name) && !query.asks_for(&Instance::numbered(1, 2).name));
        }
    }

    #[test]
    fn query_lists_the_known_instances_that_fit_into_one_packet() {
        let names: Vec<_> = (0..100).map(|number| Instance::numbered(1, number).name).collect();
        let bytes = browse_query(names.iter()).unwrap();
        assert!((QUERY_BYTES_MAX - 35..=QUERY_BYTES_MAX).contains(&bytes.len()), "{}", bytes.len());
        let query = Query::decoded(&bytes);
        assert!(!query.asks_for(&names[0]) && query.asks_for(&names[99]));
    }

    /// Returns a packet of each kind that a node sends.
    fn packets() -> Vec<Vec<u8>> {
        let (instance, name) = (instance(), instance().name);
        let query = Query::decoded(&browse_query([].iter()).unwrap());
        let purposes = [Purpose::Multicast, Purpose::Goodbye, Purpose::OneShot(&query)];
        let others = [
            browse_query([&name].into_iter()),
            instance_query(&name, &Missing::Description),
            instance_query(&name, &Missing::AddressOf(name.clone())),
            type_response(Purpose::Multicast),
        ];
        let responses = purposes.map(|purpose| instance_response(&instance, purpose));
        responses.into_iter().chain(others).map(Option::unwrap).collect()
    }

    #[derive(Debug, Clone)]
    enum Mutation {
        Replace(u8),
        Insert(u8),
        Remove,
        Truncate,
        /// Writes a compression pointer to this offset, which may form a loop.
        Point(u8),
    }

    impl Mutation {
        fn any() -> impl Strategy<Value = Self> {
            prop_oneof![
                6 => any::<u8>().prop_map(Self::Replace),
                1 => any::<u8>().prop_map(Self::Insert),
                1 => Just(Self::Remove),
                1 => Just(Self::Truncate),
                2 => any::<u8>().prop_map(Self::Point),
            ]
        }

        /// Changes `bytes`, which is not empty before or afterwards.
        fn apply(&self, bytes: &mut Vec<u8>, at: usize) {
            match *self {
                Self::Replace(byte) => bytes[at] = byte,
                Self::Insert(byte) => bytes.insert(at, byte),
                Self::Remove if bytes.len() > 1 => _ = bytes.remove(at),
                Self::Remove | Self::Truncate => bytes.truncate(at + 1),
                Self::Point(to) => drop(bytes.splice(at..bytes.len().min(at + 2), [0xc0, to])),
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::with_cases(20_000)
        })]

        #[test]
        #[ignore = "slow"]
        fn mutated_packet_is_rejected_or_can_be_answered(
            mut bytes in prop::sample::select(packets()),
            mutations in prop::collection::vec((any::<Index>(), Mutation::any()), 1..4),
        ) {
            for (at, mutation) in mutations {
                let at = at.index(bytes.len());
                mutation.apply(&mut bytes, at);
            }
            match Message::decode(&bytes) {
                Some(Message::Query(query)) => {
                    let answer = instance_response(&instance(), Purpose::OneShot(&query)).unwrap();
                    prop_assert_eq!(&Response::decoded(&answer).instances[0].0, &instance());
                }
                Some(Message::Response(response)) => {
                    for (instance, lifetime) in response.instances {
                        prop_assert!(lifetime.as_secs() <= HOST_TTL.into());
                        let again = instance_response(&instance, Purpose::Multicast).unwrap();
                        prop_assert_eq!(&Response::decoded(&again).instances[0].0, &instance);
                    }
                    for (name, parts) in response.incomplete {
                        let query = instance_query(&name, &parts.to_instance(&name).unwrap_err()).unwrap();
                        prop_assert_eq!(Query::decoded(&query).named.len(), 1);
                    }
                }
                None => {}
            }
        }
    }
}
