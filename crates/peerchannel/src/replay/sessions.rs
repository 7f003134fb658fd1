//! The sessions that one catch-up or survey has open.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use peerchannel_catchup::{Failure, Input, Output, Source, Survey, Surveyor};
use peerchannel_runtime::time::sleep_until;
use peerchannel_wire::{PublisherRecord, ReplayQuery, ReplayReply};

use super::roster;
use super::session::SessionError;
use super::source::Reading;
use super::verify::Verifier;
use crate::host::Host;
use crate::platform::Clock;
use crate::types::StreamError;

/// A frame with the publisher's record before it, and the session that it came from.
type Received = Result<(Reading, Option<PublisherRecord>, ReplayReply), SessionError>;

type Frame = (usize, Source, Received);

pub(super) struct Sessions {
    host: Arc<Host>,
    idle: HashMap<usize, (Source, Reading)>,
    receiving: FuturesUnordered<BoxFuture<'static, Frame>>,
}

impl Sessions {
    pub(super) fn new(host: Arc<Host>) -> Self {
        Self { host, idle: HashMap::new(), receiving: FuturesUnordered::new() }
    }

    /// Executes an output that concerns sessions.
    pub(super) fn execute(&mut self, output: Output) {
        match output {
            Output::Ask { session, source, request } => {
                self.idle.remove(&session);
                let host = self.host.clone();
                let first = async move { receive(Reading::open(&host, source, request).await?).await };
                self.receiving.push(Box::pin(async move { (session, source, first.await) }));
            }
            Output::Receive(session) => {
                if let Some((source, reading)) = self.idle.remove(&session) {
                    self.receiving.push(Box::pin(async move { (session, source, receive(reading).await) }));
                }
            }
            Output::CloseSessions | Output::EndTurn => *self = Self::new(self.host.clone()),
            other => debug_assert!(false, "{other:?} is not executed"),
        }
    }

    /// Waits for the next frame of any session, which must be passed to [`accept`](Self::accept). Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Frame> {
        self.receiving.next().await
    }

    /// Converts a frame into an input. Its publisher's record goes to `verifier`.
    pub(super) fn accept(&mut self, (session, source, received): Frame, verifier: &mut Verifier) -> Input {
        let reply = received.and_then(|(reading, publisher, reply)| {
            if let Some(publisher) = publisher {
                verifier.learn(&self.host, source, publisher)?;
            }
            self.idle.insert(session, (source, reading));
            Ok(reply)
        });
        Input::Replied { session, reply: reply.map_err(|error| failure(source, &error)) }
    }
}

async fn receive(mut reading: Reading) -> Received {
    let (publisher, reply) = reading.next_with_publisher().await?;
    Ok((reading, publisher, reply))
}

/// Logs the error of a session, and returns its kind.
pub(super) fn failure(source: Source, error: &SessionError) -> Failure {
    tracing::debug!(?source, %error, "a session with a source of history failed");
    match error {
        SessionError::Stream(StreamError::NotTaken | StreamError::Unsupported) => Failure::Refused,
        SessionError::Violation(violation) => Failure::Violation(violation),
        _ => Failure::Unavailable,
    }
}

/// Lists every stream of every source that `query` selects.
pub(crate) async fn survey(host: Arc<Host>, query: ReplayQuery) -> Survey {
    let sources = roster::candidates(&host, &query.channels, &BTreeSet::new());
    let mut surveyor = Surveyor::new(query, sources, roster::describe_archives(&host));
    let mut sessions = Sessions::new(host);

    let clock = Clock::new();
    let mut input = Input::Timeout;
    loop {
        if let Some(survey) = surveyor.handle(clock.now(), input) {
            return survey;
        }
        while let Some(output) = surveyor.poll_output() {
            sessions.execute(output);
        }
        input = tokio::select! {
            biased;
            Some(frame) = sessions.next() => sessions.accept(frame, &mut Verifier::default()),
            () = sleep_until(clock.instant(surveyor.poll_timeout().unwrap_or_default())) => Input::Timeout,
        };
    }
}
