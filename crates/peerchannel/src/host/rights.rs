//! [`OwnRights`]: this node's rights, which an administrator can change while it is joined.

use std::sync::OnceLock;

use peerchannel_wire::Rights;

/// The rights at the join, followed by each change. Handles lend out references, so no entry is ever removed.
#[derive(Debug)]
pub(super) struct OwnRights {
    rights: Rights,
    next: OnceLock<Box<Self>>,
}

impl OwnRights {
    pub(super) const fn new(rights: Rights) -> Self {
        Self { rights, next: OnceLock::new() }
    }

    pub(super) fn current(&self) -> &Rights {
        &self.last().rights
    }

    pub(super) fn have_changed(&self) -> bool {
        self.next.get().is_some()
    }

    /// Only one task may call this.
    pub(super) fn change(&self, rights: Rights) {
        self.last().next.get_or_init(|| Box::new(Self::new(rights)));
    }

    fn last(&self) -> &Self {
        let mut entry = self;
        while let Some(next) = entry.next.get() {
            entry = next;
        }
        entry
    }
}
