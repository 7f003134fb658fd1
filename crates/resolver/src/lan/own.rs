//! Detection of mDNS announcements from another process that has the same node identity as this one. Both
//! processes use the same mDNS instance name, so their announcements are distinguished by address.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};

use crate::resolver::Found;

/// Maximum number of this process's announced addresses to remember (a guess). Former addresses are kept too,
/// because mDNS caches still hold them after a network change.
const REMEMBERED_MAX: usize = 1024;

/// The addresses that this process has announced, without their IPv6 scopes.
#[derive(Debug, Default)]
pub(super) struct OwnAddresses(VecDeque<(IpAddr, u16)>);

impl OwnAddresses {
    pub(super) fn add(&mut self, addresses: &[SocketAddr]) {
        for address in addresses.iter().map(|address| (address.ip(), address.port())) {
            self.0.retain(|known| *known != address);
            self.0.push_front(address);
        }
        self.0.truncate(REMEMBERED_MAX);
    }

    /// Returns the addresses in `found` that this process has not announced, or `None` if there are none.
    ///
    /// `found` is an mDNS announcement under one of this process's own instance names. Any address in it that
    /// this process did not announce therefore belongs to another process with the same identity. The result
    /// omits the node id, because a node refuses to dial its own id.
    pub(super) fn foreign(&self, found: &Found) -> Option<Found> {
        let mut addresses = found.addresses.clone();
        addresses.retain(|address| !self.0.contains(&(address.ip(), address.port())));
        (!addresses.is_empty()).then_some(Found { node: None, addresses })
    }
}
