//! Compatibility with the download receipts of members that run version 0.1.0.
//!
//! Such a receipt identifies only the content, not the file name. A member that runs 0.1.0 also stores each
//! content only once, even if it is offered under several names. So only the first file name that the member
//! confirms counts as delivered.

use std::collections::BTreeMap;

use peerchannel::NodeId;

use crate::event::ContentEvent;
use crate::info::{Info, Key};
use crate::recent::Recent;

/// Maximum number of members whose receipts are remembered for one content key.
const MEMBERS_MAX: usize = 256;

/// The receipts received from members that run version 0.1.0. For each content key, maps the id of each
/// confirming member to the file name that was reported as delivered to it.
#[derive(Default)]
pub(crate) struct LegacyReceipts(Recent<Key, BTreeMap<NodeId, String>>);

impl LegacyReceipts {
    /// Handles a receipt from `member` for `files`, which all have the same content. Returns one event per
    /// file: `Delivered` for the first name that the member confirmed, and `Declined` for every other name.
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
