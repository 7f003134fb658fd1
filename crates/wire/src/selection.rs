//! The frames of selective members: the channels that one receives, and the labels that show whether it is needed.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::error::{DecodeError, limit};
use crate::generated as proto;
use crate::id::{Epoch, NodeId};
use crate::limits::{SELECTED_MAX, SELECTED_PATTERNS_MAX};
use crate::name::ChannelName;
use crate::pattern::{ChannelPattern, Channels};

/// Identifies the connected set of full members that a node belongs to or is linked to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct BackboneLabel {
    /// The oldest member of the set, or `None` if there is no such set.
    pub root: Option<(Epoch, NodeId)>,
    /// The number of links from a full sender to the root.
    pub distance: u32,
    /// Whether the sender has a neighbor that is a full member and a custodian.
    pub has_custodian: bool,
}

impl BackboneLabel {
    pub(crate) fn to_proto(self) -> proto::Backbone {
        proto::Backbone {
            root: self.root.map_or_default(|(_, node)| Bytes::copy_from_slice(node.as_bytes())),
            epoch: self.root.map_or(0, |(epoch, _)| epoch.get()),
            distance: self.distance,
            has_custodian: self.has_custodian,
        }
    }

    pub(crate) fn from_proto(label: &proto::Backbone) -> Result<Self, DecodeError> {
        let root = if label.root.is_empty() {
            None
        } else {
            Some((Epoch::decode(label.epoch)?, NodeId::decode("root", &label.root)?))
        };
        Ok(Self { root, distance: label.distance, has_custodian: label.has_custodian })
    }
}

pub(crate) fn to_proto(serial: u64, channels: &BTreeSet<Channels>) -> proto::Select {
    let mut select = proto::Select { serial, ..proto::Select::default() };
    for entry in channels {
        match entry {
            Channels::All => select.everything = true,
            Channels::Matching(pattern) => select.patterns.push(pattern.as_str().to_owned()),
            Channels::One(name) => select.channels.push(name.as_str().to_owned()),
        }
    }
    select
}

pub(crate) fn from_proto(select: &proto::Select) -> Result<BTreeSet<Channels>, DecodeError> {
    limit("channels", select.channels.len() + select.patterns.len(), SELECTED_MAX)?;
    limit("patterns", select.patterns.len(), SELECTED_PATTERNS_MAX)?;
    let mut channels = BTreeSet::new();
    if select.everything {
        channels.insert(Channels::All);
    }
    for name in &select.channels {
        let name = ChannelName::new(name)
            .map_err(|_| DecodeError::Invalid { field: "channels", why: "not a valid channel name" })?;
        channels.insert(Channels::One(name));
    }
    for pattern in &select.patterns {
        let pattern = ChannelPattern::decode(pattern)
            .map_err(|_| DecodeError::Invalid { field: "patterns", why: "not a valid pattern" })?;
        channels.insert(Channels::Matching(pattern));
    }
    Ok(channels)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{CHANNEL_NAME_MAX, CONTROL_FRAME_MAX};
    use crate::{ControlFrame, Extension};

    fn through_codec(extension: &Extension) -> Result<Option<Extension>, DecodeError> {
        let frame = extension.to_frame();
        assert!(frame.encode().len() <= CONTROL_FRAME_MAX);
        let ControlFrame::Direct { payload, .. } = frame else { panic!("{frame:?}") };
        Extension::decode(payload)
    }

    fn select(names: usize, patterns: usize) -> Extension {
        let name = |number| ChannelName::new(&format!("{number:0CHANNEL_NAME_MAX$}")).unwrap();
        let pattern = |number| ChannelPattern::new(&format!("{number}/#")).unwrap();
        let mut channels: BTreeSet<_> = (0..names).map(name).map(Channels::One).collect();
        channels.extend((0..patterns).map(pattern).map(Channels::Matching));
        Extension::Select { serial: 7, channels }
    }

    #[test]
    fn frames_of_the_feature_survive_encoding() {
        let spelled = Channels::named(ChannelName::new("é+").unwrap());
        let root = Some((Epoch::new(9).unwrap(), NodeId::from_bytes([1; 32])));
        for extension in [
            select(0, 0),
            select(SELECTED_MAX, 0),
            select(1, SELECTED_PATTERNS_MAX),
            Extension::Select { serial: 1, channels: [Channels::All, spelled].into() },
            Extension::Selected { serial: 7, complete: true },
            Extension::Backbone(BackboneLabel::default()),
            Extension::Backbone(BackboneLabel { root, distance: 3, has_custodian: true }),
        ] {
            assert_eq!(through_codec(&extension).unwrap(), Some(extension));
        }
    }

    #[test]
    fn selection_above_a_limit_is_rejected() {
        assert!(through_codec(&select(SELECTED_MAX, 1)).is_err());
        assert!(through_codec(&select(0, SELECTED_PATTERNS_MAX + 1)).is_err());
    }
}
