//! The responder of `node --json`: reports the requests of the served channels, and sends the answers that
//! the client gives for them.
//!
//! Each request has a task, which waits for the answer or for the requester's cancellation. The library
//! bounds the unanswered requests of a channel.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};

use peerchannel::error::ReplyError;
use peerchannel::{ChannelName, IncomingRequest, Mesh, Requests};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::json::{Line, Reference, RequestLine};
use crate::output::{Closed, Lines};

/// Maximum number of served channels (a guess).
const CHANNELS_MAX: usize = 256;

/// The client's answer to a request: the reply, or the reason for failing it.
#[derive(Debug)]
struct Answer {
    result: Result<Vec<u8>, String>,
    reference: Option<Reference>,
}

#[derive(Debug)]
pub(super) struct Responder {
    // The least recently served channel comes first, so that a busy channel cannot starve the others.
    listeners: Vec<(ChannelName, Requests)>,
    unanswered: BTreeMap<u64, oneshot::Sender<Answer>>,
    // Each task returns the number of its request.
    tasks: JoinSet<u64>,
    last_number: u64,
    lines: Lines,
}

impl Responder {
    pub(super) fn new(lines: Lines) -> Self {
        Self {
            listeners: Vec::new(),
            unanswered: BTreeMap::new(),
            tasks: JoinSet::new(),
            last_number: 0,
            lines,
        }
    }

    /// Accepts requests in a channel, and declines them while `concurrency` are unanswered.
    pub(super) fn serve(
        &mut self,
        mesh: &Mesh,
        channel: ChannelName,
        concurrency: Option<usize>,
    ) -> Result<(), String> {
        if self.position(&channel).is_some() {
            return Err(format!("{:?} is already served: send stop_serving first", channel.as_str()));
        }
        if self.listeners.len() >= CHANNELS_MAX {
            return Err(format!("{CHANNELS_MAX} channels are served, which is the limit"));
        }
        let requests = mesh.channel(channel.as_str()).requests();
        let requests = match concurrency {
            Some(limit) => requests.concurrency(limit),
            None => requests,
        };
        self.listeners.push((channel, requests));
        Ok(())
    }

    /// Refuses further requests in a channel. Those that were reported can still be answered.
    pub(super) fn stop_serving(&mut self, channel: &ChannelName) -> Result<(), String> {
        let index = self.position(channel).ok_or_else(|| format!("{:?} is not served", channel.as_str()))?;
        drop(self.listeners.remove(index));
        Ok(())
    }

    /// Waits for the next request. Cancel safe.
    pub(super) async fn next(&mut self) -> (ChannelName, IncomingRequest) {
        poll_fn(|context| self.poll(context)).await
    }

    /// Reports a request to the client, and waits for its answer in the background.
    pub(super) async fn report(
        &mut self,
        channel: &ChannelName,
        request: IncomingRequest,
    ) -> Result<(), Closed> {
        self.last_number += 1;
        let number = self.last_number;
        self.lines.line(RequestLine::request(number, channel, &request).text()).await?;
        let (sender, answer) = oneshot::channel();
        self.unanswered.insert(number, sender);
        let lines = self.lines.clone();
        self.tasks.spawn(async move {
            // If stdout is closed, the main task stops the node.
            let _ = respond(number, request, answer, &lines).await;
            number
        });
        Ok(())
    }

    /// Replies to a request or fails it, and reports the outcome once it is known.
    pub(super) async fn answer(
        &mut self,
        number: u64,
        result: Result<Vec<u8>, String>,
        reference: Option<Reference>,
    ) -> Result<(), Closed> {
        let answer = Answer { result, reference };
        let unsent = match self.unanswered.remove(&number) {
            Some(sender) => sender.send(answer).err(),
            None => Some(answer),
        };
        match unsent {
            Some(answer) => self.lines.line(answer.too_late(number).text()).await,
            None => Ok(()),
        }
    }

    /// Stops serving, and waits until the answers that the client has given are sent. Cancel safe.
    pub(super) async fn finish(&mut self) {
        self.listeners.clear();
        while self.tasks.len() > self.unanswered.len()
            && let Some(Ok(number)) = self.tasks.join_next().await
        {
            self.unanswered.remove(&number);
        }
    }

    /// Drops the unanswered requests. Call it after leaving the mesh: dropping a request is an answer, but a
    /// requester that loses its worker can ask another.
    pub(super) async fn shutdown(&mut self) {
        self.tasks.shutdown().await;
    }

    fn position(&self, channel: &ChannelName) -> Option<usize> {
        let channel = channel.normalized();
        self.listeners.iter().position(|(other, _)| other.normalized() == channel)
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<(ChannelName, IncomingRequest)> {
        while let Poll::Ready(Some(Ok(number))) = self.tasks.poll_join_next(context) {
            self.unanswered.remove(&number);
        }
        for index in 0..self.listeners.len() {
            let (channel, requests) = &mut self.listeners[index];
            let polled = pin!(requests.next()).poll(context);
            if let Poll::Ready(Some(request)) = polled {
                let channel = channel.clone();
                self.listeners[index..].rotate_left(1);
                return Poll::Ready((channel, request));
            }
        }
        Poll::Pending
    }
}

impl Answer {
    const fn command(&self) -> &'static str {
        if self.result.is_ok() { "reply" } else { "fail" }
    }

    /// Builds the error for an answer to a request that does not wait for one.
    fn too_late(self, number: u64) -> Line {
        let error = self.command();
        let detail = format!("request {number} is unknown, answered or cancelled");
        Line::error_because(self.reference, error, "unknown_request", &detail)
    }
}

/// Sends the client's answer to the requester, or reports that the requester has cancelled.
async fn respond(
    number: u64,
    mut request: IncomingRequest,
    mut pending: oneshot::Receiver<Answer>,
    lines: &Lines,
) -> Result<(), Closed> {
    let answer = tokio::select! {
        answer = &mut pending => answer,
        () = request.cancelled() => {
            drop(request);
            pending.close();
            lines.line(RequestLine::RequestCancelled { request: number }.text()).await?;
            let Ok(answer) = pending.try_recv() else { return Ok(()) };
            return lines.line(answer.too_late(number).text()).await;
        }
    };
    let Ok(answer) = answer else { return Ok(()) };
    let cmd = answer.command();
    let reference = answer.reference;
    let sent = match answer.result {
        Ok(payload) => request.reply(payload).await,
        Err(reason) => request.fail(reason).await,
    };
    let line = match (sent, reference) {
        (Ok(()), None) => return Ok(()),
        (Ok(()), Some(reference)) => Line::Ok { reference, cmd },
        (Err(error @ ReplyError::TooLarge { .. }), reference) => Line::error(reference, "too_large", &error),
        (Err(error), reference) => {
            Line::error_because(reference, cmd, "lost", &error).with_code(error.code())
        }
    };
    lines.line(line.text()).await
}
