//! A common interface to the sources of history: local or remote, memory or archive.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use futures_util::future::{Either, select, select_ok};
use peerchannel_catchup::Source;
use peerchannel_runtime::time::{Instant, sleep, timeout};
use peerchannel_store::Answer;
use peerchannel_wire::{NodeId, PublisherRecord, ReplayReply, ReplayRequest, Rights, Tier};

use super::session::{FrameReader, SessionError, connect, connect_with, write_frames};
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

/// Time that a direct connection to a member gets before a neighbor is asked to pass the request on as well.
const DIRECT_HEAD_START: Duration = Duration::from_secs(1);

/// Time that each such neighbor gets before the next one is asked as well, as in RFC 8305.
const GATEWAY_HEAD_START: Duration = Duration::from_millis(250);

/// Maximum number of neighbors that are asked to pass one request on.
const GATEWAYS_MAX: u32 = 8;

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
    /// Sends a request to a source, and returns its replies. A member that this node cannot reach is asked through a
    /// neighbor.
    pub(crate) async fn open(
        host: &Arc<Host>,
        source: Source,
        request: ReplayRequest,
    ) -> Result<Self, SessionError> {
        let opened = Self::open_on_any_path(host, source, request).await;
        if let (Some(archive), Tier::Archive) = (source.member, source.tier)
            && opened.as_ref().is_err_and(SessionError::is_unreachable)
        {
            host.warn_of_untrusted_gateways(archive);
        }
        opened
    }

    async fn open_on_any_path(
        host: &Arc<Host>,
        source: Source,
        request: ReplayRequest,
    ) -> Result<Self, SessionError> {
        let gateways = source.member.map(|member| (member, host.members().gateways_to(member, source.tier)));
        let Some((member, gateways)) = gateways.filter(|(_, gateways)| !gateways.is_empty()) else {
            return Self::open_directly(host, source, request).await;
        };
        let began = Instant::now();
        let direct = Box::pin(Self::open_directly(host, source, request.clone()));
        let attempts = (0..GATEWAYS_MAX).zip(gateways).map(|(turn, gateway)| {
            let request = request.clone();
            Box::pin(async move {
                sleep(DIRECT_HEAD_START + turn * GATEWAY_HEAD_START).await;
                Self::open_through(host, (gateway, member), request, began).await
            })
        });
        let forwarded = select_ok(attempts).map_ok(|(reading, _)| reading);
        match select(direct, forwarded).await {
            Either::Left((Err(error), forwarded)) if error.is_unreachable() => forwarded.await.or(Err(error)),
            Either::Right((Err(_), direct)) => direct.await,
            Either::Left((opened, _)) | Either::Right((opened, _)) => opened,
        }
    }

    async fn open_through(
        host: &Host,
        (gateway, member): (NodeId, NodeId),
        mut request: ReplayRequest,
        began: Instant,
    ) -> Result<Self, SessionError> {
        let stream =
            timeout(SESSION_TIMEOUT, connect(host, gateway, &ReplayRequest::Forward(member))).await??;
        let mut frames = FrameReader::of_replies(stream);
        add_delay(&mut request, began.elapsed());
        write_frames(frames.stream(), &request.encode()).await?;
        frames.reply(SESSION_TIMEOUT, SESSION_TIMEOUT).await?;
        Ok(Self(Inner::Remote(Box::new(frames), SESSION_TIMEOUT)))
    }

    /// Like [`open`](Self::open), without the help of a neighbor.
    pub(crate) async fn open_directly(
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
            add_delay(&mut request, began.elapsed() + round_trip);
            request.encode()
        };
        let stream = timeout(SESSION_TIMEOUT, connect_with(host, member, encode)).await??;
        Ok(Self(Inner::Remote(Box::new(FrameReader::of_replies(stream)), limit)))
    }

    /// Sends a further request in a remote session whose answer has ended.
    pub(super) async fn ask_again(&mut self, request: &ReplayRequest) -> Result<(), SessionError> {
        match &mut self.0 {
            Inner::Remote(frames, _) => write_frames(frames.stream(), &request.encode()).await,
            Inner::Local(..) => Err(SessionError::Violation("a request out of turn")),
        }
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

/// Adds the time to open a session, which can be seconds, to the age in a scan. An archive measures that age from when
/// it receives the request.
fn add_delay(request: &mut ReplayRequest, delay: Duration) {
    if let ReplayRequest::Scan(_, scan) = request {
        scan.age_ms = scan.age_ms.map(|age_ms| age_ms.saturating_add(millis(delay)));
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
        if let ReplayRequest::List(Tier::Memory, query) = &request {
            preamble.extend(host.memory()?.evicted_ms(&query.channels).map(ReplayReply::Evicted));
        }
        let (tier, answer) = match request {
            ReplayRequest::List(tier, query) => (tier, Answer::list(query)),
            ReplayRequest::Scan(tier, scan) => (tier, Answer::scan(*scan, host.now_ms())),
            ReplayRequest::Values(tier, query) => (tier, Answer::values(query)),
            ReplayRequest::ValuesAndDamage(query) => (Tier::Archive, Answer::values_and_damage(query)),
            ReplayRequest::Lookup(tier, lookup) => (tier, Answer::lookup(lookup)),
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
