//! The steps of this node's own offers: dating, recording and announcing them, and reporting their delivery.

use std::io;
use std::path::Path;
use std::sync::Arc;

use peerchannel::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Done, Exchange, blocking};
use crate::event::ContentEvent;
use crate::frames::News;
use crate::give::give;
use crate::object::Object;
use crate::offer::Receipt;
use crate::shares::Role;
use crate::stamp::RESOLUTION;
use crate::versions::{Record, Version, Versions};

/// The read permissions of the group and of other users.
const SHARED_READ: u32 = 0o044;

impl Exchange {
    /// Offers an object to the member `with`, or to all members if `None`.
    pub(super) fn share(&mut self, object: Arc<Object>, with: Option<NodeId>, called: i64) {
        let time = after(self.last_offered.get(&object.info.name).copied(), called);
        let Some(folder) = self.options.folder.clone().filter(|_| self.options.replace) else {
            return self.announce_offer(object, with, time);
        };
        self.is_recording = true;
        self.tasks.spawn(async move {
            let offered = object.clone();
            let time = blocking(move || record(&offered, &folder, time)).await;
            Done::Recorded { object, with, time }
        });
    }

    pub(super) fn recorded(&mut self, object: Arc<Object>, with: Option<NodeId>, time: io::Result<i64>) {
        self.is_recording = false;
        match time {
            Ok(time) => self.announce_offer(object, with, time),
            Err(error) => {
                self.unread
                    .push_back(ContentEvent::Failed { info: object.info.clone(), why: error.to_string() });
            }
        }
    }

    fn announce_offer(&mut self, object: Arc<Object>, with: Option<NodeId>, time: i64) {
        *self.last_offered.entry(object.info.name.clone()) = time;
        let offer = object.offer(time);
        let key = offer.info.key();
        let role = if let Some(member) = with {
            let (channel, object, events) = (self.channel.clone(), object.clone(), self.events.clone());
            let (delivering, withdrawn) = oneshot::channel();
            let (recipient, offer) = (self.queues.recipient(member, key), offer.clone());
            self.tasks.spawn(async move {
                tokio::select! {
                    receipt = give(&channel, recipient, (&offer, &object), &events) => Done::Given { key, member, receipt },
                    _ = withdrawn => Done::Nothing,
                }
            });
            Role::Direct { member, _delivering: delivering }
        } else {
            // Relays will echo this offer back, and it must not be downloaded.
            self.inbox.mark_stored(&offer);
            self.publish_notice(News::offer(&offer), Receipt::default());
            self.legacy.declines(&offer.info).into_iter().for_each(|event| self.report(event));
            Role::Published
        };
        self.shares.insert(offer, object, role, Instant::now());
    }

    pub(super) fn delivered(&mut self, objects: &[Arc<Object>], member: NodeId, receipt: &Receipt) {
        for object in objects.iter().filter(|object| !receipt.creates_links && object.links() > 0) {
            tracing::warn!(
                member = %member.short(),
                folder = object.info.name,
                links = object.links(),
                "the receiver runs Windows or an older version, and stores each symbolic link as a file \
                 that contains its target"
            );
        }
        for object in
            objects.iter().filter(|object| !receipt.creates_links && object.withheld() & SHARED_READ != 0)
        {
            tracing::warn!(
                member = %member.short(),
                name = object.info.name,
                "the receiver runs Windows or an older version, and ignores permissions: its copy of a \
                 private file may be readable by other users"
            );
        }
        let files: Vec<_> = objects.iter().map(|object| object.info.clone()).collect();
        let Some(id) = files.first().map(|info| info.id) else { return };
        let outcomes = if receipt.offers.is_empty() {
            tracing::warn!(
                member = %member.short(),
                "the receiver runs an older version, which stores nothing if it received the same bytes before"
            );
            self.legacy.confirm(files, member)
        } else {
            files.into_iter().map(|info| ContentEvent::Delivered { info, member }).collect()
        };
        for outcome in outcomes {
            self.report(ContentEvent::Has { id, member });
            self.report(outcome);
        }
    }
}

/// Returns the time of a version that follows `previous`, even if the clock is coarse or steps back.
fn after(previous: Option<i64>, now: i64) -> i64 {
    previous.map_or(now, |previous| now.max(previous.saturating_add(RESOLUTION)))
}

/// Records an object that is offered from the download folder, so that no older version replaces it. Returns
/// the time of the offer, which is later than that of the version that the name held.
///
/// # Errors
/// Also if a download has replaced the object since it was hashed. Offering it would swap the two versions.
fn record(object: &Object, folder: &Path, time: i64) -> io::Result<i64> {
    let (info, path) = (&object.info, folder.join(&object.info.name));
    let is_same = |real| object.path().canonicalize().is_ok_and(|offered| offered == real);
    if !path.canonicalize().is_ok_and(is_same) {
        return Ok(time);
    }
    let versions = Versions::lock(folder)?;
    let held = versions.get(&info.name)?;
    let time = after(held.map(|held| held.time), time);
    let version = Version::new(time, info.id);
    let Ok(present) = Object::open(&path).map(|(present, _)| Version::new(time, present.info.id)) else {
        return Ok(time);
    };
    if present == version {
        versions.record(&info.name, Record { version, kind: info.kind, original: None })?;
    } else if held.is_some_and(|held| held.has_content_of(present)) {
        return Err(io::Error::other("a received version replaced it before it was offered"));
    }
    Ok(time)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::info::Kind;

    #[test]
    fn own_offer_follows_the_held_version_unless_that_replaced_it() {
        let folder = tempfile::tempdir().unwrap();
        let (folder, path) = (folder.path(), folder.path().join("app"));
        let open = |content| {
            fs::write(&path, content).unwrap();
            Object::open(&path).unwrap().0
        };
        let (own, received) = (open("own"), open("received"));
        let held = Record { version: received.offer(50).version(), kind: Kind::File, original: None };
        Versions::lock(folder).unwrap().record("app", held).unwrap();
        assert!(record(&own, folder, 1).unwrap_err().to_string().contains("replaced it"));
        assert_eq!(record(&open("edited"), folder, 1).unwrap(), 50 + RESOLUTION);
    }
}
