//! A common interface to the sources of history: local or remote, memory or archive.

use std::sync::Arc;
use std::time::Duration;

use peerchannel_catchup::Source;
use peerchannel_runtime::time::{Instant, timeout};
use peerchannel_store::Answer;
use peerchannel_wire::{PublisherRecord, ReplayReply, ReplayRequest, Rights, Tier};

use super::session::{FrameReader, SessionError, connect_with};
use super::unexpired::Unexpired;
use crate::host::Host;
use crate::net::MemberStream;
use crate::platform::{blocking_if, millis};
use crate::types::Left;

/// Timeout for opening a replay session, and for inactivity within one. It allows for NAT hole punching,
/// which takes some seconds.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time that a source may take to find its next stream or value for a listing (a guess).
pub(super) const SEARCH_MAX: Duration = Duration::from_secs(120);

/// Maximum number of watermarks of other archives that an archive reports. A cursor holds no more.
const COPIED_MAX: usize = 96;

/// The reply stream of one request.
pub(crate) struct Reading(Inner);

enum Inner {
    Local(Box<LocalAnswer>, std::vec::IntoIter<ReplayReply>),
    /// A remote member's replies, and how long the member may send only keepalives before the next reply.
    Remote(Box<FrameReader<MemberStream>>, Duration),
}

impl Reading {
    /// Sends a request to a source, and returns its replies.
    ///
    /// An archive measures the age in a scan from when it receives the request, so the time to open the session,
    /// which can be seconds, is added to it.
    pub(crate) async fn open(
        host: &Arc<Host>,
        source: Source,
        mut request: ReplayRequest,
    ) -> Result<Self, SessionError> {
        let Some(member) = source.member else {
            let answer = LocalAnswer::new(host.clone(), request, host.info().rights())?;
            return Ok(Self(Inner::Local(Box::new(answer), Vec::new().into_iter())));
        };
        let limit = if matches!(request, ReplayRequest::Read(..)) { SESSION_TIMEOUT } else { SEARCH_MAX };
        let began = Instant::now();
        let encode = |round_trip| {
            if let ReplayRequest::Scan(_, scan) = &mut request {
                scan.age_ms =
                    scan.age_ms.map(|age_ms| age_ms.saturating_add(millis(began.elapsed() + round_trip)));
            }
            request.encode()
        };
        let stream = timeout(SESSION_TIMEOUT, connect_with(host, member, encode)).await??;
        Ok(Self(Inner::Remote(Box::new(FrameReader::of_replies(stream)), limit)))
    }

    /// Returns the next frame other than a publisher's record, and the record that precedes it.
    pub(super) async fn next_with_publisher(
        &mut self,
    ) -> Result<(Option<PublisherRecord>, ReplayReply), SessionError> {
        match self.next().await? {
            ReplayReply::Publisher(publisher) => Ok((Some(publisher), self.next().await?)),
            frame => Ok((None, frame)),
        }
    }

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
            preamble.extend(copied.take(COPIED_MAX).map(|(_, watermark)| ReplayReply::Copied(*watermark)));
        }
        let (tier, answer) = match request {
            ReplayRequest::List(tier, query) => (tier, Answer::list(query)),
            ReplayRequest::Scan(tier, scan) => (tier, Answer::scan(*scan, host.now_ms())),
            ReplayRequest::Values(tier, query) => (tier, Answer::values(query)),
            ReplayRequest::ValuesAndDamage(query) => (Tier::Archive, Answer::values_and_damage(query)),
            ReplayRequest::Read(tier, ranges) => (tier, Answer::read(ranges)),
            ReplayRequest::Summary(tier, query) => (tier, Answer::summary(query)),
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
