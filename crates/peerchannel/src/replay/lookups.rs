//! Lookups of the latest values of named keys. Opening a session takes several round trips, so one is kept for the next
//! lookup.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use peerchannel_catchup::Source;
use peerchannel_runtime::time::Instant;
use peerchannel_store::ValueKey;
use peerchannel_wire::limits::LOOKUP_KEYS_MAX;
use peerchannel_wire::{Channels, Lookup, ReplayQuery, ReplayReply, ReplayRequest};

use super::session::SessionError;
use super::source::Reading;
use super::values::{Stop, Value, read_values};
use super::verify::Verifier;
use crate::host::Host;

/// How long an unused session stays open (a guess). It counts against the sessions that its member accepts.
const IDLE_MAX: Duration = Duration::from_secs(2);

/// The open sessions that no lookup uses. A source has at most as many as there were concurrent lookups.
#[derive(Default)]
pub(crate) struct Lookups(Mutex<Vec<Idle>>);

struct Idle {
    source: Source,
    reading: Reading,
    stop: Stop,
    until: Instant,
}

impl Lookups {
    /// Fetches one source's values of `keys`, each from a publish time on, and passes those that `select` accepts to the
    /// core. `select` may also see other values, and some twice.
    pub(crate) async fn learn(
        &self,
        host: &Arc<Host>,
        source: Source,
        keys: &[(ValueKey, u64)],
        mut select: impl FnMut(&Value) -> bool,
    ) -> Result<(), SessionError> {
        for keys in keys.chunks(LOOKUP_KEYS_MAX) {
            let mut lookup = Lookup::default();
            lookup.keys.extend(keys.iter().cloned());
            let last = lookup.keys.keys().next_back().cloned();
            let request = ReplayRequest::Lookup(source.tier, lookup);
            // An earlier release or a gateway has ended the session after its first answer.
            if let Some(mut reading) = self.take(source)
                && reading.ask_again(&request).await.is_ok()
                && self.read(host, (source, reading), last.as_ref(), &mut select).await.is_ok()
            {
                continue;
            }
            let reading = Reading::open(host, source, request).await?;
            self.read(host, (source, reading), last.as_ref(), &mut select).await?;
        }
        Ok(())
    }

    async fn read(
        &self,
        host: &Arc<Host>,
        (source, mut reading): (Source, Reading),
        last: Option<&ValueKey>,
        select: impl FnMut(&Value) -> bool,
    ) -> Result<(), SessionError> {
        let query = ReplayQuery::new(Channels::All);
        let stop =
            read_values(host, (source, &mut reading), query, last, select, Verifier::default()).await?;
        if source.member.is_some() {
            self.lock().push(Idle { source, reading, stop, until: Instant::now() + IDLE_MAX });
        }
        Ok(())
    }

    fn take(&self, source: Source) -> Option<Reading> {
        let mut idle = self.lock();
        let index = idle.iter().rposition(|idle| idle.source == source)?;
        let Idle { mut reading, stop, .. } = idle.remove(index);
        // The end of a lookup comes with its last value, but an earlier release searches on.
        let has_ended =
            stop == Stop::AtEnd || matches!(reading.next().now_or_never(), Some(Ok(ReplayReply::End(_))));
        has_ended.then_some(reading)
    }

    /// Closes the sessions that have been unused for long enough. Returns when to call this again, apart from after each
    /// lookup.
    pub(crate) fn close_idle(&self) -> Option<Instant> {
        let now = Instant::now();
        let mut idle = self.lock();
        idle.retain(|idle| idle.until > now);
        idle.first().map(|oldest| oldest.until)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Idle>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
