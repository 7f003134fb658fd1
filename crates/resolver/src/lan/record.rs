//! The DNS-SD service instance that announces a node on one link, and the contents of its TXT record.
//!
//! An instance is named `<name>._peerchannel._udp.local.`. Its SRV, A and AAAA records hold the node's
//! addresses on the link, which share one port. Its TXT record holds `v=1`, the mesh tag in `m=`, the node id
//! in `n=`, and further addresses in `a=`.

use std::net::{IpAddr, SocketAddr, SocketAddrV6};

use peerchannel_wire::limits::NODE_ADDRESSES_MAX;
use peerchannel_wire::{MeshKey, NodeId, is_dialable};
use simple_dns::rdata::TXT;

use crate::lan::link::LinkId;

const VERSION: &str = "1";

/// Maximum length in bytes of the address list (the `a=` value) in an mDNS TXT record. One TXT string holds
/// at most 255 bytes, including its key (RFC 6763 section 6.1).
const ADDRESSES_TEXT_MAX: usize = 250;

/// A blinded mesh identifier for mDNS, derived from the mesh key. An observer cannot link it to a mesh name
/// or to a directory's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tag([u8; 16]);

impl Tag {
    pub(super) fn of(mesh: MeshKey) -> Self {
        let derived = blake3::derive_key("peerchannel/1 lan tag", mesh.as_bytes());
        Self(std::array::from_fn(|i| derived[i]))
    }

    fn to_text(self) -> String {
        data_encoding::HEXLOWER.encode(&self.0)
    }

    fn parse(text: &str) -> Option<Self> {
        let bytes = data_encoding::HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()?;
        Some(Self(bytes.try_into().ok()?))
    }
}

/// The first label of an instance's DNS name, in lower case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct InstanceName(Box<[u8]>);

impl InstanceName {
    /// Derives a name that is unique per node and mesh, and reveals neither.
    pub(super) fn of(mesh: MeshKey, node: NodeId) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("peerchannel/1 lan instance");
        hasher.update(mesh.as_bytes()).update(node.as_bytes());
        Self::from_label(data_encoding::HEXLOWER.encode(&hasher.finalize().as_bytes()[..10]).as_bytes())
    }

    pub(super) fn from_label(label: &[u8]) -> Self {
        Self(label.to_ascii_lowercase().into())
    }

    pub(super) fn label(&self) -> &[u8] {
        &self.0
    }
}

/// The records of one node in one mesh, as announced on one link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Instance {
    pub(super) name: InstanceName,
    pub(super) properties: Properties,
    pub(super) port: u16,
    pub(super) ips: Vec<IpAddr>,
}

impl Instance {
    /// Returns the dialable addresses of the SRV, A and AAAA records. A link-local IPv6 address gets the
    /// scope of `link`.
    pub(super) fn addresses(&self, link: LinkId) -> Vec<SocketAddr> {
        let scoped = |ip: &IpAddr| match ip {
            IpAddr::V6(ip) if ip.is_unicast_link_local() => {
                SocketAddrV6::new(*ip, self.port, 0, link.index).into()
            }
            ip => SocketAddr::new(*ip, self.port),
        };
        self.ips.iter().map(scoped).filter(is_dialable).take(NODE_ADDRESSES_MAX).collect()
    }
}

/// The contents of an instance's TXT record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Properties {
    pub(super) tag: Tag,
    pub(super) node: NodeId,
    pub(super) further: Vec<SocketAddr>,
}

impl Properties {
    /// Builds the TXT record, without the addresses that do not fit into one string.
    pub(super) fn to_txt(&self) -> simple_dns::Result<TXT<'static>> {
        let further = further_addresses(&self.further);
        let all = [
            ("v", VERSION.to_owned()),
            ("m", self.tag.to_text()),
            ("n", self.node.to_string()),
            ("a", further),
        ];
        let mut present = all.iter().filter(|(_, value)| !value.is_empty());
        present.try_fold(TXT::new(), |txt, (key, value)| txt.with_attribute(key, Some(value.as_bytes())))
    }

    /// Parses a TXT record. Returns `None` if it is invalid or has another version.
    pub(super) fn parse(txt: &TXT<'_>) -> Option<Self> {
        let value = |wanted: &[u8]| {
            let (_, value) = txt.iter_raw().find(|(key, _)| key.eq_ignore_ascii_case(wanted))?;
            str::from_utf8(value?).ok()
        };
        if value(b"v") != Some(VERSION) {
            return None;
        }
        let further = value(b"a").unwrap_or_default().split(',').filter_map(|text| text.parse().ok());
        Some(Self {
            tag: Tag::parse(value(b"m")?)?,
            node: value(b"n")?.parse().ok()?,
            further: further.filter(is_dialable).take(NODE_ADDRESSES_MAX).collect(),
        })
    }
}

fn further_addresses(addresses: &[SocketAddr]) -> String {
    let mut text = String::new();
    for address in addresses {
        let more = address.to_string();
        if text.len() + 1 + more.len() > ADDRESSES_TEXT_MAX {
            break;
        }
        if !text.is_empty() {
            text.push(',');
        }
        text.push_str(&more);
    }
    text
}

#[cfg(test)]
impl Instance {
    /// Builds the instance of a numbered node in the mesh with the key `[mesh; 32]`, at 192.0.2.7:4000.
    pub(super) fn numbered(mesh: u8, number: usize) -> Self {
        let mesh = MeshKey::from_bytes([mesh; 32]);
        let node = NodeId::from_bytes(*blake3::hash(&number.to_be_bytes()).as_bytes());
        let properties = Properties { tag: Tag::of(mesh), node, further: Vec::new() };
        Self { name: InstanceName::of(mesh, node), properties, port: 4000, ips: vec![[192, 0, 2, 7].into()] }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(properties: &[(&str, &str)]) -> Option<Properties> {
        let add =
            |txt: TXT<'static>, (key, value): &(&str, &str)| txt.with_attribute(key, Some(value.as_bytes()));
        Properties::parse(&properties.iter().try_fold(TXT::new(), add).unwrap())
    }

    #[test]
    fn mdns_instance_name_and_mesh_tag_do_not_reveal_the_node_id_or_mesh_key() {
        let mesh = MeshKey::from_bytes([1; 32]);
        let name = InstanceName::of(mesh, NodeId::from_bytes([2; 32]));
        assert!(!name.label().windows(4).any(|digits| digits == b"0202"), "{name:?}");
        assert_ne!(Tag::of(mesh).to_text(), "01".repeat(16));
    }

    #[test]
    fn invalid_properties_are_ignored() {
        let (tag, node) = ("ab".repeat(16), "02".repeat(32));
        let check = |properties: &[(&str, &str)], good: bool| {
            assert_eq!(parse(properties).is_some(), good, "{properties:?}");
        };
        check(&[("v", "1"), ("m", &tag), ("n", &node)], true);
        check(&[("v", "1"), ("m", &tag), ("n", &node), ("a", "x,,:5,0.0.0.0:1")], true);
        check(&[("v", "2"), ("m", &tag), ("n", &node)], false);
        check(&[("v", "1"), ("m", "abc"), ("n", &node)], false);
        check(&[("v", "1"), ("m", &tag), ("n", "me")], false);
        check(&[("v", "1"), ("m", &tag)], false);
        check(&[], false);
    }

    #[test]
    fn link_local_address_gets_the_scope_of_its_link() {
        let ips = ["fe80::1", "2001:db8::7", "::"].map(|ip| ip.parse().unwrap()).into();
        let addresses = Instance { ips, ..Instance::numbered(1, 1) }.addresses(LinkId::v4(5));
        let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        assert_eq!(addresses, ["[fe80::1%5]:4000", "[2001:db8::7]:4000"]);
    }

    proptest! {
        #[test]
        fn arbitrary_announcement_yields_only_dialable_addresses(
            further in "[0-9a-f:.,\\[\\]%]{0,120}",
            port: u16,
            ip: [u8; 4],
        ) {
            let (tag, node) = ("ab".repeat(16), "02".repeat(32));
            let properties = parse(&[("v", "1"), ("m", &tag), ("n", &node), ("a", &further)]).unwrap();
            prop_assert!(properties.further.iter().all(is_dialable));
            let instance = Instance { port, ips: vec![ip.into()], ..Instance::numbered(1, 1) };
            prop_assert!(instance.addresses(LinkId::v4(1)).iter().all(is_dialable));
        }
    }

    #[test]
    fn announcement_omits_addresses_that_do_not_fit_in_one_txt_string() {
        let further = (1..=16).map(|i| format!("[2001:db8:1:2:3:4:5:{i:x}]:{i}").parse().unwrap()).collect();
        let properties = Properties { further, ..Instance::numbered(1, 1).properties };
        let parsed = Properties::parse(&properties.to_txt().unwrap()).unwrap();
        assert!((2..16).contains(&parsed.further.len()), "{}", parsed.further.len());
    }
}
