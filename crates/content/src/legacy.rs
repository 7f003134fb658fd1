//! What the receipts of version 0.1.0 prove.
//!
//! They name only the content, and such a member stores each content once, whatever its name. So only
//! the first name that it confirms counts as delivered.

use std::collections::BTreeMap;

use peerchannel::NodeId;

use crate::event::ContentEvent;
use crate::info::{Info, Key};
use crate::recent::Recent;

/// Members remembered per content.
const MEMBERS_MAX: usize = 256;

/// Per content that this node offers: the members that confirmed it, and the name that was counted.
#[derive(Default)]
pub(crate) struct LegacyReceipts(Recent<Key, BTreeMap<NodeId, String>>);

impl LegacyReceipts {
    /// The outcome for each of the files that one receipt covers. They have equal contents.
    pub(crate) fn confirm(&mut self, files: Vec<Info>, member: NodeId) -> Vec<ContentEvent> {
        let Some(first) = files.first() else { return Vec::new() };
        let members = self.0.entry(first.key());
        let stored = members.get(&member).unwrap_or(&first.name).clone();
        if members.len() < MEMBERS_MAX {
            members.insert(member, stored.clone());
        }
        let outcome = |info: Info| {
            if info.name == stored {
                ContentEvent::Delivered { info, member }
            } else {
                declined(info, member)
            }
        };
        files.into_iter().map(outcome).collect()
    }

    /// The members that will not store a newly published file, and may never answer its offer.
    pub(crate) fn declines(&mut self, info: &Info) -> Vec<ContentEvent> {
        let others = self.0.get(&info.key()).into_iter().flatten().filter(|(_, name)| **name != info.name);
        others.map(|(member, _)| declined(info.clone(), *member)).collect()
    }
}

fn declined(info: Info, member: NodeId) -> ContentEvent {
    let why = "that member runs version 0.1.0, which stores only one of several files with equal contents";
    ContentEvent::Declined { info, member, why: why.to_owned() }
}
