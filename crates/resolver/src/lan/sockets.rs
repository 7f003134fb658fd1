//! The UDP sockets of mDNS, and their multicast group memberships.
//!
//! Each IP version has two sockets. One is bound to the mDNS port, which it shares with the machine's other
//! responders. The other has a port of its own, because unicast to a shared port reaches only one process.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use mio::net::UdpSocket;
use mio::{Interest, Registry, Token};
use socket_pktinfo::PktInfoUdpSocket;
use socket2::{Domain, SockRef, Socket, Type};

use crate::lan::link::{Family, Interfaces, LinkId};

const GROUP_V4: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 251);
const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0xfb);

/// The IP TTL of multicast packets (RFC 6762 section 11).
const HOP_LIMIT: u32 = 255;

/// Maximum size in bytes of an mDNS packet (RFC 6762 section 17). A longer one is truncated, and so
/// malformed.
pub(super) const PACKET_BYTES_MAX: usize = 9000;

/// Where a packet goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Destination {
    /// The multicast group on a link, from the mDNS port.
    Group(LinkId),
    /// The multicast group on a link, from the port that receives unicast answers.
    OneShot(LinkId),
    /// The sender of a one-shot query.
    Querier(SocketAddr),
}

/// The packets that one event causes.
#[derive(Debug, Default)]
pub(super) struct Transmits(Vec<(Destination, Vec<u8>)>);

impl Transmits {
    /// Adds a packet, unless it could not be encoded.
    pub(super) fn push(&mut self, to: Destination, packet: Option<Vec<u8>>) {
        self.0.extend(packet.map(|packet| (to, packet)));
    }
}

impl IntoIterator for Transmits {
    type Item = (Destination, Vec<u8>);
    type IntoIter = std::vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// The size and origin of a received packet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Arrival {
    pub(super) bytes: usize,
    pub(super) link: LinkId,
    pub(super) source: SocketAddr,
    pub(super) is_multicast: bool,
}

/// A link's membership of the multicast group.
#[derive(Debug)]
pub(super) struct Membership {
    // Linux limits a socket to 20 IPv4 groups, but delivers a group's packets to all sockets on the port once
    // any socket has joined. Beyond that limit, this socket holds the membership.
    _holder: Option<Socket>,
}

/// The sockets of the IP versions that the machine supports.
pub(super) struct Sockets {
    port: u16,
    pairs: Vec<Pair>,
}

struct Pair {
    family: Family,
    shared: Receiver,
    one_shot: Receiver,
}

/// Two handles of one non-blocking socket.
pub(super) struct Receiver {
    with_interface: PktInfoUdpSocket,
    polled: UdpSocket,
}

impl Sockets {
    /// Binds the sockets and registers them for `token`. Fails only if both IP versions fail.
    pub(super) fn bind(port: u16, registry: &Registry, token: Token) -> io::Result<Self> {
        let bind = |family| -> io::Result<Pair> {
            let [shared, one_shot] = [port, 0].map(|port| Receiver::bind(family, port, registry, token));
            Ok(Pair { family, shared: shared?, one_shot: one_shot? })
        };
        let pairs = match (bind(Family::V4), bind(Family::V6)) {
            (Ok(v4), Ok(v6)) => vec![v4, v6],
            (Ok(pair), Err(error)) | (Err(error), Ok(pair)) => {
                tracing::debug!(%error, family = ?pair.family, "mDNS runs on one IP version only");
                vec![pair]
            }
            (Err(error), Err(_)) => return Err(error),
        };
        Ok(Self { port, pairs })
    }

    /// Joins the multicast group on the link where the machine has the address `own`.
    pub(super) fn join(&self, link: LinkId, own: IpAddr) -> io::Result<Membership> {
        let join = |socket: &Socket| match own {
            IpAddr::V4(own) => socket.join_multicast_v4(&GROUP_V4, &own),
            IpAddr::V6(_) => socket.join_multicast_v6(&GROUP_V6, link.index),
        };
        match join(&SockRef::from(&self.pair(link.family)?.shared.polled)) {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                let holder = Socket::new(domain(link.family), Type::DGRAM, None)?;
                join(&holder)?;
                Ok(Membership { _holder: Some(holder) })
            }
            _ => Ok(Membership { _holder: None }),
        }
    }

    /// Sends a packet without blocking. Calls must not overlap, because they select the socket's interface.
    pub(super) fn send(&self, to: Destination, packet: &[u8], interfaces: &Interfaces) -> io::Result<()> {
        let (socket, link) = match to {
            Destination::Group(link) => (&self.pair(link.family)?.shared.polled, link),
            Destination::OneShot(link) => (&self.pair(link.family)?.one_shot.polled, link),
            Destination::Querier(querier) => {
                return self.pair(Family::of(querier.ip()))?.shared.polled.send_to(packet, querier).map(drop);
            }
        };
        let group: IpAddr = match interfaces.address_on(link).ok_or(io::ErrorKind::NetworkDown)? {
            IpAddr::V4(own) => SockRef::from(socket).set_multicast_if_v4(&own).map(|()| GROUP_V4.into())?,
            IpAddr::V6(_) => {
                SockRef::from(socket).set_multicast_if_v6(link.index).map(|()| GROUP_V6.into())?
            }
        };
        socket.send_to(packet, SocketAddr::new(group, self.port)).map(drop)
    }

    pub(super) fn receivers(&self) -> impl Iterator<Item = &Receiver> {
        self.pairs.iter().flat_map(|pair| [&pair.one_shot, &pair.shared])
    }

    /// Returns the mDNS port.
    pub(super) const fn port(&self) -> u16 {
        self.port
    }

    fn pair(&self, family: Family) -> io::Result<&Pair> {
        self.pairs.iter().find(|pair| pair.family == family).ok_or(io::ErrorKind::Unsupported.into())
    }
}

impl Receiver {
    fn bind(family: Family, port: u16, registry: &Registry, token: Token) -> io::Result<Self> {
        let with_interface = PktInfoUdpSocket::new(domain(family))?;
        if port != 0 {
            with_interface.set_reuse_address(true)?;
            // The BSDs need this option to share the port. Some Linux sandboxes lack it, and do not need it.
            #[cfg(unix)]
            let _ = with_interface.set_reuse_port(true);
        }
        let clone = with_interface.try_clone_std()?;
        let any: IpAddr = match family {
            Family::V4 => {
                with_interface.set_multicast_ttl_v4(HOP_LIMIT)?;
                Ipv4Addr::UNSPECIFIED.into()
            }
            Family::V6 => {
                with_interface.set_multicast_hops_v6(HOP_LIMIT)?;
                SockRef::from(&clone).set_only_v6(true)?;
                Ipv6Addr::UNSPECIFIED.into()
            }
        };
        with_interface.bind(&SocketAddr::new(any, port).into())?;
        with_interface.set_nonblocking(true)?;
        clone.set_nonblocking(true)?;
        let mut polled = UdpSocket::from_std(clone);
        registry.register(&mut polled, token, Interest::READABLE)?;
        Ok(Self { with_interface, polled })
    }

    /// Reads one packet into `buffer`. Returns `None` for an unusable packet, and an error if no packet
    /// waits.
    pub(super) fn receive(&self, buffer: &mut [u8]) -> io::Result<Option<Arrival>> {
        // `recv` reports an empty packet as an arbitrary error, so only the peek shows that none is left.
        let peeked = self.polled.peek_from(buffer);
        if peeked.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return peeked.map(|_| None);
        }
        let Ok((bytes, info)) = self.with_interface.recv(buffer) else { return peeked.map(|_| None) };
        let index = match info.addr_src {
            SocketAddr::V6(source) if source.scope_id() != 0 => source.scope_id(),
            _ => u32::try_from(info.if_index).unwrap_or(0),
        };
        let link = LinkId { index, family: Family::of(info.addr_src.ip()) };
        Ok(Some(Arrival { bytes, link, source: info.addr_src, is_multicast: info.addr_dst.is_multicast() }))
    }
}

const fn domain(family: Family) -> Domain {
    match family {
        Family::V4 => Domain::IPV4,
        Family::V6 => Domain::IPV6,
    }
}
