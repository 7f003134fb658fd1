//! Interprets the receipts of version 0.1.0.
//!
//! These receipts name only the content, and a 0.1.0 member stores each content once, whatever its name. So
//! only the first name that it confirms counts as delivered.

use std::collections::BTreeMap;

use peerchannel::NodeId;

use crate::event::ContentEvent;
use crate::info::{Info, Key};
use crate::recent::Recent;

/// Maximum number of members tracked per content.
const MEMBERS_MAX: usize = 256;

/// Maps the key of content that this node offers to the members that confirmed it, each with the file name
/// that counted as delivered.
#[derive(Default)]
pub(crate) struct LegacyReceipts(Recent<Key, BTreeMap<NodeId, String>>);

impl LegacyReceipts {
    /// Returns an event for each of `files`, which have equal content and share one receipt from `member`.
    /// The first name that the member confirmed is `Delivered`, and any other name is `Declined`.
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

    /// Returns a `Declined` event for each member that already has this content under another name. Such a
    /// member may never answer the new offer.
    pub(crate) fn declines(&mut self, info: &Info) -> Vec<ContentEvent> {
        let others = self.0.get(&info.key()).into_iter().flatten().filter(|(_, name)| **name != info.name);
        others.map(|(member, _)| declined(info.clone(), *member)).collect()
    }
}

fn declined(info: Info, member: NodeId) -> ContentEvent {
    let why = "that member runs version 0.1.0, which stores only one of several files with equal contents";
    ContentEvent::Declined { info, member, why: why.to_owned() }
}
