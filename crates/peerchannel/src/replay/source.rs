//! A common interface to the sources of history: local or remote, memory or archive.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_runtime::time::timeout;
use peerchannel_store::Answer;
use peerchannel_wire::{Channels, NodeId, ReplayReply, ReplayRequest, Rights, Tier};

use super::ledger::ARCHIVES_MAX;
use super::session::{FrameReader, SessionError, connect_with};
use super::unexpired::Unexpired;
use crate::host::{Archive, Archives, FEW_ARCHIVES, Host};
use crate::net::MemberStream;
use crate::platform::blocking_if;
use crate::types::Left;

/// Timeout for opening a replay session, and for inactivity within one. It allows for NAT hole punching,
/// which takes some seconds.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time that a source may take to find its next stream or value for a listing (a guess).
pub(super) const SEARCH_MAX: Duration = Duration::from_secs(120);

/// The memory or the archive of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Source {
    /// The member, or `None` for this node.
    pub(crate) member: Option<NodeId>,
    pub(crate) tier: Tier,
}

impl Source {
    /// Returns the sources for `channels`, cheapest first.
    pub(super) fn all(host: &Host, archives: &Archives, channels: &Channels) -> Vec<Self> {
        let mut sources = vec![Self { member: None, tier: Tier::Memory }];
        sources.extend(Self::archives(host, archives, channels));
        let others = archives.live(&Channels::All).filter(|archive| !archive.may_store(channels));
        sources
            .extend(others.map(Self::of).take(FEW_ARCHIVES.saturating_sub(archives.live(channels).count())));
        let mut members = host.members().neighbors();
        if members.len() < host.config().neighbors_low && !host.knows_archive(channels) {
            members.extend(host.members().older_than_neighbors());
        }
        sources.extend(members.into_iter().map(|node| Self { member: Some(node), tier: Tier::Memory }));
        sources
    }

    /// Returns this node's archive and every live archive that may store `channels`.
    pub(crate) fn archives(host: &Host, archives: &Archives, channels: &Channels) -> Vec<Self> {
        let own = host.archive().map(|_| Self { member: None, tier: Tier::Archive });
        own.into_iter().chain(archives.live(channels).map(Self::of)).collect()
    }

    pub(super) fn of(archive: &Archive) -> Self {
        Self { member: Some(archive.node()), tier: Tier::Archive }
    }

    pub(super) fn is_neighbor(self) -> bool {
        self.member.is_some() && self.tier == Tier::Memory
    }

    /// Sends a request to this source, and returns its replies. The closure `request` builds the request,
    /// given whether the source is a member's memory or its archive.
    pub(crate) async fn ask(
        self,
        host: &Arc<Host>,
        request: impl FnOnce(Tier) -> ReplayRequest,
    ) -> Result<Reading, SessionError> {
        self.ask_when_open(host, |_| request(self.tier)).await
    }

    /// Opens a session, calls `request` with the measured round-trip time, and sends the result.
    pub(super) async fn ask_when_open(
        self,
        host: &Arc<Host>,
        request: impl FnOnce(Duration) -> ReplayRequest,
    ) -> Result<Reading, SessionError> {
        let Some(member) = self.member else {
            let answer = LocalAnswer::new(host.clone(), request(Duration::ZERO), host.info().rights())?;
            return Ok(Reading(Inner::Local(Box::new(answer), Vec::new().into_iter())));
        };
        let mut limit = SEARCH_MAX;
        let encode = |round_trip| {
            let request = request(round_trip);
            if matches!(request, ReplayRequest::Read(..)) {
                limit = SESSION_TIMEOUT;
            }
            request.encode()
        };
        let stream = timeout(SESSION_TIMEOUT, connect_with(host, member, encode)).await??;
        Ok(Reading(Inner::Remote(Box::new(FrameReader::of_replies(stream)), limit)))
    }
}

/// The reply stream of one request.
pub(crate) struct Reading(Inner);

enum Inner {
    Local(Box<LocalAnswer>, std::vec::IntoIter<ReplayReply>),
    /// A remote member's replies, and how long the member may send only keepalives before the next reply.
    Remote(Box<FrameReader<MemberStream>>, Duration),
}

impl Reading {
    /// Returns the next frame. [`ReplayReply::End`] is the last.
    pub(crate) async fn next(&mut self) -> Result<ReplayReply, SessionError> {
        // Yield to the executor: frames may be ready continuously, and each may cost a signature check.
        tokio::task::coop::consume_budget().await;
        match &mut self.0 {
            Inner::Remote(frames, limit) => frames.reply(SESSION_TIMEOUT, *limit).await,
            Inner::Local(answer, page) => loop {
                match page.next() {
                    Some(frame) => return Ok(frame),
                    None => *page = answer.page().await?.into_iter(),
                }
            },
        }
    }
}

/// This node's answer to a local or remote request.
pub(crate) struct LocalAnswer {
    host: Arc<Host>,
    tier: Tier,
    /// Frames to send at the start of the reply, before any results.
    preamble: Vec<ReplayReply>,
    // The state that produces the reply pages. `None` while a page is being built, and after a failure.
    answer: Option<Answer>,
}

impl LocalAnswer {
    pub(crate) fn new(
        host: Arc<Host>,
        request: ReplayRequest,
        reader: &Rights,
    ) -> Result<Self, SessionError> {
        let mut preamble = Vec::new();
        if let ReplayRequest::Scan(Tier::Archive, scan) = &request
            && scan.streams.is_empty()
        {
            let copied = host.copied().borrow();
            let copied = copied.iter().filter(|(channels, _)| channels.covers(&scan.query.channels));
            preamble.extend(copied.take(ARCHIVES_MAX).map(|(_, watermark)| ReplayReply::Copied(*watermark)));
        }
        let (tier, answer) = match request {
            ReplayRequest::List(tier, query) => (tier, Answer::list(query)),
            ReplayRequest::Scan(tier, scan) => (tier, Answer::scan(*scan, host.now_ms())),
            ReplayRequest::Values(tier, query) => (tier, Answer::values(query)),
            ReplayRequest::ValuesAndDamage(query) => (Tier::Archive, Answer::values_and_damage(query)),
            ReplayRequest::Read(tier, ranges) => (tier, Answer::read(ranges)),
            _ => return Err(SessionError::Violation("a request out of turn")),
        };
        Ok(Self { host, tier, preamble, answer: Some(answer.for_reader(reader)) })
    }

    pub(crate) async fn page(&mut self) -> Result<Vec<ReplayReply>, SessionError> {
        let mut answer = self.answer.take().ok_or(SessionError::Violation("a read after a failure"))?;
        let (answer, page) = match (self.tier, self.host.archive().cloned()) {
            (Tier::Archive, None) => {
                return Err(SessionError::Failed("this member is no archive".to_owned()));
            }
            (Tier::Archive, Some(store)) => {
                blocking_if(store.may_block(), move || {
                    let page = answer.page(&*store);
                    (answer, page)
                })
                .await?
            }
            (Tier::Memory, Some(store)) => {
                tokio::task::yield_now().await;
                let host = self.host.clone();
                blocking_if(store.may_block(), move || {
                    let page = answer.page(&Unexpired { memory: host.memory()?, store: &store });
                    Ok::<_, Left>((answer, page))
                })
                .await??
            }
            (Tier::Memory, None) => {
                tokio::task::yield_now().await;
                let page = answer.page(&self.host.memory()?);
                (answer, page)
            }
        };
        self.answer = page.is_ok().then_some(answer);
        Ok(self.preamble.drain(..).chain(page?).collect())
    }
}
