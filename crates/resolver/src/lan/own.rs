//! Detection of mDNS announcements from another process that has the same node identity as this one. Both
//! processes use the same mDNS instance name, so their announcements are distinguished by address.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};

/// Maximum number of this process's announced addresses to remember (a guess). Former addresses are kept too,
/// because mDNS caches still hold them after a network change.
const REMEMBERED_MAX: usize = 1024;

/// The addresses that this process has announced, without their IPv6 scopes.
#[derive(Debug, Default)]
pub(super) struct OwnAddresses(VecDeque<(IpAddr, u16)>);

impl OwnAddresses {
    pub(super) fn add(&mut self, addresses: impl Iterator<Item = SocketAddr>) {
        for address in addresses.map(|address| (address.ip(), address.port())) {
            self.0.retain(|known| *known != address);
            self.0.push_front(address);
        }
        self.0.truncate(REMEMBERED_MAX);
    }

    /// Removes the addresses that this process has announced from `addresses`.
    pub(super) fn remove_from(&self, addresses: &mut Vec<SocketAddr>) {
        addresses.retain(|address| !self.0.contains(&(address.ip(), address.port())));
    }
}
