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

/// The result of reading a socket.
#[derive(Debug, Clone, Copy)]
pub(super) enum Read {
    Packet(Arrival),
    /// A packet without contents was removed.
    Empty,
    /// An error other than `WouldBlock`. Packets may still wait, and on Windows they cause no event.
    Failed,
    /// No packet waits, and the next one causes an event.
    Drained,
}

/// A link's membership of the multicast group. End it with [`Sockets::leave`].
#[derive(Debug)]
pub(super) enum Membership {
    /// The socket on the mDNS port has joined, when the machine had this address on the link.
    Shared(IpAddr),
    /// Another socket has joined. Linux limits a socket to 20 IPv4 groups, but delivers a group's packets to
    /// all sockets on the port once any socket has joined.
    Held(Socket),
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
        let shared = SockRef::from(&self.pair(link.family)?.shared.polled);
        let mut joined = join(&shared);
        if joined.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
            // The socket's membership may be that of an earlier interface with the same index.
            joined = self.leave(link, Membership::Shared(own)).and_then(|()| join(&shared));
        }
        if joined.is_ok() {
            return Ok(Membership::Shared(own));
        }
        let holder = Socket::new(domain(link.family), Type::DGRAM, None)?;
        join(&holder)?;
        Ok(Membership::Held(holder))
    }

    /// Leaves the multicast group on a link. A socket otherwise remains a member after the interface is gone,
    /// and cannot join on an interface that gets the same index.
    pub(super) fn leave(&self, link: LinkId, membership: Membership) -> io::Result<()> {
        let shared = SockRef::from(&self.pair(link.family)?.shared.polled);
        match membership {
            // The address may have moved to another interface, which must remain a member.
            #[cfg(target_os = "linux")]
            Membership::Shared(IpAddr::V4(_)) => {
                shared.leave_multicast_v4_n(&GROUP_V4, &socket2::InterfaceIndexOrAddress::Index(link.index))
            }
            #[cfg(not(target_os = "linux"))]
            Membership::Shared(IpAddr::V4(own)) => shared.leave_multicast_v4(&GROUP_V4, &own),
            Membership::Shared(IpAddr::V6(_)) => shared.leave_multicast_v6(&GROUP_V6, link.index),
            Membership::Held(holder) => {
                drop(holder);
                Ok(())
            }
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

    /// Reads one packet into `buffer`.
    pub(super) fn receive(&self, buffer: &mut [u8]) -> Read {
        // `recv` reports an empty packet as an arbitrary error, so only the peek shows that none is left.
        let peeked = self.polled.peek_from(buffer);
        if peeked.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return Read::Drained;
        }
        let Ok((bytes, info)) = self.with_interface.recv(buffer) else {
            return if matches!(peeked, Ok((0, _))) { Read::Empty } else { Read::Failed };
        };
        let index = match info.addr_src {
            SocketAddr::V6(source) if source.scope_id() != 0 => source.scope_id(),
            _ => u32::try_from(info.if_index).unwrap_or(0),
        };
        let link = LinkId { index, family: Family::of(info.addr_src.ip()) };
        Read::Packet(Arrival {
            bytes,
            link,
            source: info.addr_src,
            is_multicast: info.addr_dst.is_multicast(),
        })
    }
}

const fn domain(family: Family) -> Domain {
    match family {
        Family::V4 => Domain::IPV4,
        Family::V6 => Domain::IPV6,
    }
}
