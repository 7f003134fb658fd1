//! The outbox's view of the mesh, from which it decides whether to remove, keep or resend a sent batch.
//!
//! The view combines archives' receipts, the member table, the core's state and *surveys*. A survey asks
//! archives and other members which messages of a publisher they hold.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerchannel_catchup::{Cut, Survey};
use peerchannel_wire::{ChannelName, Channels, NodeId, ReplayQuery, StreamRange, Tier};
use tokio::task::JoinSet;
use tracing::Instrument as _;

use super::lineage::Lineage;
use super::settlement::{Facts, Trace};
use crate::archive::{Custody, Receipts};
use crate::host::{Archives, Host};
use crate::replay;

/// Maximum number of concurrent surveys, which ask other members which messages they hold.
///
/// Several run at once, so that one unresponsive archive does not delay the others. The number stays low
/// because each survey opens a session to every source, and a member accepts only 16 sessions from one node.
const SURVEYS_MAX: usize = 4;

/// Selects the messages to ask other members about: the node id under which this outbox published them, and
/// their channel (`None` for all channels).
type Subject = (NodeId, Option<ChannelName>);

/// Queries that ask other members which of this outbox's messages they hold. Tracks the queries in progress
/// and caches the results.
#[derive(Default)]
pub(super) struct Surveys {
    done: BTreeMap<Subject, Survey>,
    running: BTreeSet<Subject>,
    tasks: JoinSet<(Subject, Survey)>,
}

impl Surveys {
    /// Waits until one of the running queries completes, and caches its result. Cancel safe.
    pub(super) async fn progress(&mut self) {
        match self.tasks.join_next().await {
            Some(Ok((subject, survey))) => {
                self.running.remove(&subject);
                self.done.insert(subject, survey);
            }
            Some(Err(_)) => *self = Self::default(),
            None => std::future::pending().await,
        }
    }

    /// Discards the cached results, so that the members are queried again. Returns `false` and does nothing
    /// while any query is running.
    pub(super) fn expire(&mut self) -> bool {
        if self.running.is_empty() {
            self.done.clear();
        }
        self.running.is_empty()
    }

    /// Returns the cached result for `subject`. If there is none, returns `None` and starts the query, unless
    /// it is already running or `SURVEYS_MAX` queries are.
    fn of(&mut self, host: &Arc<Host>, subject: &Subject) -> Option<&Survey> {
        if !self.done.contains_key(subject)
            && self.running.len() < SURVEYS_MAX
            && self.running.insert(subject.clone())
        {
            let host = host.clone();
            let subject = subject.clone();
            let survey = async move {
                let channels = subject.1.clone().map_or(Channels::All, Channels::One);
                let query = ReplayQuery { publisher: Some(subject.0), ..ReplayQuery::new(channels) };
                (subject, replay::survey(host, query).await)
            };
            self.tasks.spawn(survey.in_current_span());
        }
        self.done.get(subject)
    }
}

/// A view of the mesh that the outbox consults to decide whether to remove, keep or resend its sent batches.
/// The outbox creates a new view each time it reviews those batches.
pub(super) struct Inquiry<'a> {
    host: &'a Arc<Host>,
    receipts: &'a Receipts,
    lineage: &'a Lineage,
    /// The queries that ask other members which messages they hold. `None` while this node is offline or
    /// leaving.
    surveys: Option<&'a mut Surveys>,
    archives: Archives,
    /// The core's stream positions, loaded on first use.
    positions: Option<Cut>,
}

impl<'a> Inquiry<'a> {
    pub(super) fn new(
        host: &'a Arc<Host>,
        receipts: &'a Receipts,
        lineage: &'a Lineage,
        surveys: Option<&'a mut Surveys>,
    ) -> Self {
        let archives = lineage.without_forgotten(host.members().archives());
        Self { host, receipts, lineage, surveys, archives, positions: None }
    }
}

impl Facts for Inquiry<'_> {
    fn custody(&mut self, range: &StreamRange) -> Custody {
        let custody = self.receipts.custody(self.host, &self.archives, range);
        if let Custody::Stored(store) = custody {
            self.lineage.note_receipt(store, &range.stream().channel);
        }
        custody
    }

    fn expects_archive(&mut self, channel: &ChannelName) -> bool {
        self.lineage.expects_archive(&self.archives, channel)
    }

    fn has_live_archive(&mut self, channel: &ChannelName) -> bool {
        let channels = Channels::One(channel.clone());
        self.host.keeps(&channels) || self.archives.live(&channels).next().is_some()
    }

    fn is_retained(&mut self, range: &StreamRange) -> bool {
        self.host.memory().is_ok_and(|memory| memory.contains(range.stream(), range.last()))
    }

    fn has_passed(&mut self, range: &StreamRange) -> bool {
        let positions = self.positions.get_or_insert_with(|| {
            self.host.memory().map_or_default(|memory| memory.positions(&Channels::All))
        });
        positions.get(range.stream()).is_some_and(|at| range.last() <= *at)
    }

    fn trace(&mut self, range: &StreamRange) -> Option<Trace> {
        let stream = range.stream();
        let last = range.last();
        let has_live_archive = self.has_live_archive(&stream.channel);
        let is_absent = self.archives.absent(&Channels::One(stream.channel.clone())).next().is_some();
        let expects_archive = is_absent || self.expects_archive(&stream.channel);
        let surveys = self.surveys.as_mut()?;
        let survey = surveys.of(self.host, &(stream.origin, None))?;
        let mut trace = Trace {
            is_stored: survey.has(Tier::Archive, stream, last),
            is_delivered: survey.has(Tier::Memory, stream, last),
            custodian_answered: survey.has_custodian(),
            archives_answered: false,
            expects_archive,
        };
        if !trace.is_stored && has_live_archive {
            let survey = surveys.of(self.host, &(stream.origin, Some(stream.channel.clone())))?;
            trace.is_stored = survey.has(Tier::Archive, stream, last);
            trace.archives_answered = survey.is_archived() && !is_absent;
            trace.expects_archive |= survey.may_be_archived();
        }
        Some(trace)
    }
}
