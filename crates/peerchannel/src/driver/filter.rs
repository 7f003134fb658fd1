//! Panic isolation for the application's propagation filter, so that a panic does not end the mesh.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use peerchannel_mesh::{Filter, FilterView, Verdict};

/// Counts the panics of all propagation filters of a mesh.
#[derive(Default)]
pub(super) struct FilterPanics {
    count: Arc<AtomicU64>,
    /// The number of panics at the time of the last report to the application.
    reported: u64,
}

impl FilterPanics {
    /// Wraps a filter so that its panics are caught and counted here.
    pub(super) fn guard(&self, filter: Box<dyn Filter>) -> Box<dyn Filter> {
        Box::new(Guarded { filter, panics: self.count.clone() })
    }

    /// Returns the total number of filter panics, if it has grown since the last call.
    pub(super) fn take_unreported(&mut self) -> Option<u64> {
        let count = self.count();
        (std::mem::replace(&mut self.reported, count) != count).then_some(count)
    }

    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}

/// A filter whose panics count as [`Verdict::None`], so the message is neither delivered nor forwarded.
struct Guarded {
    filter: Box<dyn Filter>,
    panics: Arc<AtomicU64>,
}

impl Filter for Guarded {
    fn judge(&mut self, message: &FilterView<'_>) -> Verdict {
        // A panic may leave the filter's own state inconsistent, but cannot affect the core's.
        let verdict = catch_unwind(AssertUnwindSafe(|| self.filter.judge(message)));
        verdict.unwrap_or_else(|_panic| {
            self.panics.fetch_add(1, Ordering::Relaxed);
            Verdict::None
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use peerchannel_mesh::Origination;
    use peerchannel_wire::{ChannelName, NodeId};

    use super::*;

    #[test]
    fn panicking_filter_stays_in_use_and_its_panic_is_counted() {
        let mut panics = FilterPanics::default();
        let judge = |view: &FilterView<'_>| {
            assert_ne!(&view.payload[..], b"bad", "the filter's own bug");
            Verdict::Local
        };
        let mut guarded = panics.guard(Box::new(judge));
        let mut verdict = |text: &'static [u8]| {
            guarded.judge(&FilterView {
                channel: &ChannelName::new("c").unwrap(),
                origin: NodeId::from_bytes([1; 32]),
                key: &Bytes::new(),
                payload: &Bytes::from_static(text),
                hops: 1,
                origination: Origination::Remote,
            })
        };
        assert_eq!(verdict(b"bad"), Verdict::None);
        assert_eq!(verdict(b"good"), Verdict::Local);
        assert_eq!([panics.take_unreported(), panics.take_unreported()], [Some(1), None]);
        assert_eq!(panics.count(), 1);
    }
}
