//! A sans-IO state machine that validates a direct path between two peers by exchanging hole-punching probes
//! (docs/protocol.md section 8.4).
//! ```text
//!  A                                      B
//!  challenge a ─────────────────────────▶          the probes also open both NATs
//!              ◀───────────────────────── challenge b, response a
//!  accepts B's address
//!  challenge a, response b, ready ──────▶ accepts A's address, sends directly
//!  sends directly ◀────────────────────── response a, ready
//! ```
//!
//! Each challenge is derived from the address that it is sent to. A correct response therefore proves that
//! the peer receives datagrams at that address.
//!
//! Probes with the `ready` flag are padded to QUIC's minimum datagram size, to prove that the path can carry
//! QUIC. They are sent only to addresses that are already validated. Other probes are not padded.

use std::net::SocketAddr;

use peerchannel_wire::PathProbe;

/// Smallest datagram size in bytes that a path must carry to support QUIC (RFC 9000 section 14).
pub(crate) const QUIC_DATAGRAM: usize = 1200;

/// The MAC key that authenticates hole-punching probes. Each node generates its own key and gives it to the
/// peer. The peer then uses that key for the probes that it sends to the node.
pub(crate) type ProbeKey = [u8; 32];

/// This node's state in the hole-punching probe exchange with one peer.
pub(crate) struct Punch {
    key: ProbeKey,
    /// The secret key from which this node derives the challenges in its probes. It never leaves this node.
    secret: [u8; 32],
    peer_key: Option<ProbeKey>,
}

/// The result of handling a probe.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Outcome {
    /// The reply to send to the probe's source address.
    pub(crate) reply: Option<Vec<u8>>,
    /// Whether both peers have accepted the probed direct path.
    pub(crate) is_usable: bool,
}

impl Punch {
    pub(crate) const fn new(key: ProbeKey, secret: [u8; 32]) -> Self {
        Self { key, secret, peer_key: None }
    }

    pub(crate) const fn key(&self) -> ProbeKey {
        self.key
    }

    /// Returns the id that the peer puts into its probes, by which this node finds the matching probe key.
    /// The id is a hash of that key.
    pub(crate) fn route(&self) -> u64 {
        route(&self.key)
    }

    pub(crate) const fn set_peer_key(&mut self, key: ProbeKey) {
        self.peer_key = Some(key);
    }

    /// Builds the first hole-punching probe to send to the address `to`. Returns `None` until the peer has
    /// sent its key for authenticating probes.
    pub(crate) fn probe(&self, to: SocketAddr) -> Option<Vec<u8>> {
        self.seal(self.challenge(to), 0, false)
    }

    /// Handles a probe from the address `from`.
    ///
    /// If the probe proves that the peer receives datagrams at `from`, this function calls `accept`. The
    /// callback must return whether the connection accepts packets from that address.
    pub(crate) fn handle(
        &self,
        from: SocketAddr,
        probe: &PathProbe,
        accept: impl FnOnce() -> bool,
    ) -> Outcome {
        // `blake3::Hash` compares in constant time.
        if mac(&self.key, probe.challenge, probe.response, probe.ready) != probe.mac {
            return Outcome::default();
        }
        let challenge = self.challenge(from);
        let is_validated = probe.response == challenge;
        let ready = is_validated && accept();
        let has_question = !is_validated || (ready && !probe.ready);
        let reply = (probe.challenge != 0)
            .then(|| self.seal(if has_question { challenge } else { 0 }, probe.challenge, ready));
        Outcome { reply: reply.flatten(), is_usable: ready && probe.ready }
    }

    fn challenge(&self, to: SocketAddr) -> u64 {
        number(&blake3::keyed_hash(&self.secret, to.to_string().as_bytes())).max(1)
    }

    fn seal(&self, challenge: u64, response: u64, ready: bool) -> Option<Vec<u8>> {
        let key = self.peer_key.as_ref()?;
        let mac = mac(key, challenge, response, ready).into();
        let probe = PathProbe { route: route(key), challenge, response, ready, mac };
        Some(probe.encode(if ready { QUIC_DATAGRAM } else { 0 }))
    }
}

fn route(key: &ProbeKey) -> u64 {
    number(&blake3::keyed_hash(key, b"route"))
}

fn mac(key: &ProbeKey, challenge: u64, response: u64, ready: bool) -> blake3::Hash {
    blake3::keyed_hash(
        key,
        &[&challenge.to_le_bytes()[..], &response.to_le_bytes(), &[u8::from(ready)]].concat(),
    )
}

fn number(hash: &blake3::Hash) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESSES: [&str; 2] = ["192.0.2.1:1", "192.0.2.2:2"];

    fn at(side: usize) -> SocketAddr {
        ADDRESSES[side].parse().unwrap()
    }

    fn pair() -> [Punch; 2] {
        let mut pair = [Punch::new([1; 32], [2; 32]), Punch::new([3; 32], [4; 32])];
        pair[0].set_peer_key([3; 32]);
        pair[1].set_peer_key([1; 32]);
        pair
    }

    /// Runs a probe exchange that side 0 starts. Returns whether each side switched to the direct path, and
    /// the lengths of the datagrams.
    fn exchange(accepts: [bool; 2], mtu: usize) -> ([bool; 2], Vec<usize>) {
        let pair = pair();
        let (mut usable, mut lengths) = ([false; 2], Vec::new());
        let mut datagram = pair[0].probe(at(1));
        for side in [1, 0].into_iter().cycle().take(10) {
            let Some(bytes) = datagram.filter(|bytes| bytes.len() <= mtu) else { break };
            lengths.push(bytes.len());
            let outcome =
                pair[side].handle(at(1 - side), &PathProbe::decode(&bytes).unwrap(), || accepts[side]);
            usable[side] |= outcome.is_usable;
            datagram = outcome.reply;
        }
        (usable, lengths)
    }

    #[test]
    fn hole_punching_takes_two_small_and_two_padded_probes() {
        let (usable, lengths) = exchange([true; 2], 1500);
        assert_eq!(usable, [true; 2]);
        assert!(matches!(lengths[..], [..100, ..100, QUIC_DATAGRAM, QUIC_DATAGRAM]), "{lengths:?}");
    }

    #[test]
    fn direct_path_requires_both_sides_to_accept() {
        for accepts in [[true, false], [false, true], [false, false]] {
            let (usable, lengths) = exchange(accepts, 1500);
            assert!(usable == [false; 2] && lengths.len() <= 4, "{accepts:?}: {lengths:?}");
        }
    }

    #[test]
    fn path_with_small_mtu_is_not_used() {
        assert_eq!(exchange([true; 2], 1199).0, [false; 2]);
    }

    #[test]
    fn probe_response_from_an_unprobed_address_is_not_accepted() {
        let [a, b] = pair();
        let first = PathProbe::decode(&a.probe(at(1)).unwrap()).unwrap();
        let reply = PathProbe::decode(&b.handle(at(0), &first, || true).reply.unwrap()).unwrap();
        let outcome = a.handle("198.51.100.1:1".parse().unwrap(), &reply, || unreachable!());
        assert!(!outcome.is_usable && outcome.reply.unwrap().len() < 100);
    }

    #[test]
    fn tampered_probe_gets_no_reply() {
        let [a, b] = pair();
        let probe = PathProbe { ready: true, ..PathProbe::decode(&a.probe(at(1)).unwrap()).unwrap() };
        assert_eq!(b.handle(at(0), &probe, || unreachable!()), Outcome::default());
    }
}
