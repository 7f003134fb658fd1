//! Assembles the instances whose records arrive in several packets, and queries for the missing records.
//!
//! A node sends all records of an instance together. An mDNS reflector such as Avahi's instead answers from
//! its cache with only the records that were asked for, and so may a responder whose packet is full.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use peerchannel_wire::limits::NODE_ADDRESSES_MAX;

use crate::lan::link::LinkId;
use crate::lan::packet;
use crate::lan::record::{Instance, InstanceName, Properties};
use crate::lan::sockets::{Destination, Transmits};

/// Maximum number of incomplete instances (a guess). Further ones wait for the answer to a later query.
const PENDING_MAX: usize = 256;

/// Time after which an incomplete instance is dropped. It covers a few repetitions of a lost query.
const PENDING_FOR: Duration = Duration::from_secs(5);

/// Maximum number of follow-up queries after each query for all instances: two per incomplete instance.
const FOLLOW_UPS_MAX: usize = 2 * PENDING_MAX;

/// Minimum interval between queries for the same records (RFC 6762 section 5.2).
const REPEAT_AFTER: Duration = Duration::from_secs(1);

/// The A and AAAA records of a response, by the first label of their host name.
pub(super) type Hosts = BTreeMap<InstanceName, Vec<IpAddr>>;

/// The records of an instance that have arrived so far.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Parts {
    pub(super) properties: Option<Properties>,
    pub(super) endpoint: Option<Endpoint>,
    /// At most `NODE_ADDRESSES_MAX` addresses of the endpoint's host.
    ips: Vec<IpAddr>,
}

/// The contents of an SRV record.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// The first label of the host name.
    pub(super) host: InstanceName,
    pub(super) port: u16,
    pub(super) lifetime: Duration,
}

/// The records to query next for an incomplete instance.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Missing {
    /// The SRV or the TXT record.
    Description,
    /// The A or AAAA records of a host.
    AddressOf(InstanceName),
}

/// The incomplete instances on each link.
#[derive(Debug, Default)]
pub(super) struct Assembly {
    pending: BTreeMap<(LinkId, InstanceName), Pending>,
    follow_ups_left: usize,
}

#[derive(Debug)]
struct Pending {
    parts: Parts,
    expires: Instant,
    /// The last follow-up query, and its time.
    asked: Option<(Missing, Instant)>,
}

impl Parts {
    /// Takes the addresses of the endpoint's host from `hosts`, if it has any.
    pub(super) fn add_addresses(&mut self, hosts: &Hosts) {
        if let Some(ips) = self.endpoint.as_ref().and_then(|endpoint| hosts.get(&endpoint.host)) {
            self.ips = ips.iter().copied().take(NODE_ADDRESSES_MAX).collect();
        }
    }

    /// Returns the instance with its lifetime, or else what it lacks.
    pub(super) fn to_instance(&self, name: &InstanceName) -> Result<(Instance, Duration), Missing> {
        let (Some(properties), Some(endpoint)) = (&self.properties, &self.endpoint) else {
            return Err(Missing::Description);
        };
        if self.ips.is_empty() {
            return Err(Missing::AddressOf(endpoint.host.clone()));
        }
        let (name, properties, ips) = (name.clone(), properties.clone(), self.ips.clone());
        Ok((Instance { name, properties, port: endpoint.port, ips }, endpoint.lifetime))
    }

    fn merge(&mut self, newer: Self) {
        if newer.properties.is_some() {
            self.properties = newer.properties;
        }
        if newer.endpoint.is_some() {
            (self.endpoint, self.ips) = (newer.endpoint, newer.ips);
        }
    }
}

impl Assembly {
    /// Renews the budget of follow-up queries, because this process has queried for all instances.
    pub(super) const fn on_browse(&mut self) {
        self.follow_ups_left = FOLLOW_UPS_MAX;
    }

    /// Stores the records of an incomplete instance, and queries for the rest.
    pub(super) fn add(
        &mut self,
        now: Instant,
        link: LinkId,
        (name, parts): (InstanceName, Parts),
        transmits: &mut Transmits,
    ) {
        let key = (link, name.clone());
        let has_room = self.pending.len() < PENDING_MAX && self.follow_ups_left > 0;
        if !has_room && !self.pending.contains_key(&key) {
            return;
        }
        let new = Pending { parts: Parts::default(), expires: now + PENDING_FOR, asked: None };
        let pending = self.pending.entry(key).or_insert(new);
        pending.parts.merge(parts);
        let Err(missing) = pending.parts.to_instance(&name) else { return };
        let is_asked =
            pending.asked.as_ref().is_some_and(|(asked, at)| *asked == missing && now < *at + REPEAT_AFTER);
        if !is_asked && self.follow_ups_left > 0 {
            self.follow_ups_left -= 1;
            // The unicast answer is not rate limited, but a host firewall may admit only the multicast one.
            let query = packet::instance_query(&name, &missing);
            transmits.push(Destination::OneShot(link), query.clone());
            transmits.push(Destination::Group(link), query);
            pending.asked = Some((missing, now));
        }
    }

    /// Adds the addresses of a response on `link`. Removes and returns the instances that are now complete.
    pub(super) fn complete(&mut self, link: LinkId, hosts: &Hosts) -> Vec<(Instance, Duration)> {
        let mut instances = Vec::new();
        self.pending.retain(|(on, name), Pending { parts, .. }| {
            if *on != link {
                return true;
            }
            parts.add_addresses(hosts);
            parts.to_instance(name).map(|instance| instances.push(instance)).is_err()
        });
        instances
    }

    /// Drops the records of an instance, because newer ones have replaced or withdrawn them.
    pub(super) fn remove(&mut self, link: LinkId, name: &InstanceName) {
        self.pending.remove(&(link, name.clone()));
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.pending.retain(|_, pending| now < pending.expires);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists `count` instances without their records, and returns the number of follow-up queries.
    fn list(assembly: &mut Assembly, now: Instant, count: usize) -> usize {
        let mut transmits = Transmits::default();
        for number in 0..count {
            let listed = (Instance::numbered(1, number).name, Parts::default());
            assembly.add(now, LinkId::v4(2), listed, &mut transmits);
        }
        transmits.into_iter().filter(|(to, _)| matches!(to, Destination::Group(_))).count()
    }

    #[test]
    fn incomplete_answers_cause_bounded_state_and_queries() {
        let (mut assembly, start) = (Assembly::default(), Instant::now());
        assert_eq!(list(&mut assembly, start, 1000), 0, "nothing was asked");
        assembly.on_browse();
        let queries = [0, 0, 1, 2].map(|times| list(&mut assembly, start + times * REPEAT_AFTER, 1000));
        assert_eq!(queries, [PENDING_MAX, 0, FOLLOW_UPS_MAX - PENDING_MAX, 0]);
        assert_eq!(assembly.pending.len(), PENDING_MAX);
        assembly.expire(start + PENDING_FOR);
        assert!(assembly.pending.is_empty());
    }
}
