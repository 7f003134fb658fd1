//! The driver's exchange with the core: feeding it inputs, and dispatching its outputs and events.

use peerchannel_mesh::{Attributed, Batched, Candidate, DialId, Event, Input, Node, Output};
use peerchannel_wire::{Attributes, Position, StreamId};
use tracing::field::display;

use super::context::Context;
use super::crypto::{Job, SignatureCheck};
use super::history::Gathered;
use super::queues::JOBS_PER_WAKE;
use super::tasks::{Done, Purpose};
use super::{Driver, access, delivery, links, rejoin};
use crate::net::{self, DialError};
use crate::types::Reached;

impl Driver {
    /// Passes an input to the core and executes the resulting outputs.
    pub(super) fn feed(&mut self, input: Input) {
        self.subscriptions.sync_interest(&self.cx, &mut self.tasks);
        self.drain_after(Some(input));
    }

    /// Executes the core's outputs and feeds back the inputs that they cause, until none are left.
    pub(super) fn drain(&mut self) {
        self.drain_after(None);
    }

    /// Executes up to [`JOBS_PER_WAKE`] signature jobs, and feeds their results to the core.
    pub(super) async fn execute_jobs(&mut self) {
        // Frames must not wait for the jobs that follow them.
        self.links.flush();
        let results = self.queues.verify_backlog().await;
        let budget = JOBS_PER_WAKE - results.len();
        for result in results {
            self.feed(result);
        }
        for _ in 0..budget {
            self.links.flush();
            let Some(job) = self.queues.pop_job() else { return };
            let result = job.execute(&self.cx, &mut self.credentials);
            self.feed(result);
        }
    }

    fn drain_after(&mut self, mut input: Option<Input>) {
        loop {
            self.queues.refill(&self.cx, input.take());
            while let Some(Attributed { item, attributes, .. }) = self.queues.pop_output() {
                match item {
                    Batched::Output(output) => self.execute(output, attributes),
                    Batched::Deliver(deliveries) => delivery::deliver_batch(&self.cx, deliveries),
                }
            }
            input = self.links.pop_input();
            if input.is_none()
                && !self.publishing.resume_if_ready(&self.cx.core)
                && !self.cx.core.with(Node::send_waiting)
            {
                return;
            }
        }
    }

    fn execute(&mut self, output: Output, mut attributes: Vec<Attributes>) {
        let Self { cx, tasks, links, queues, .. } = self;
        match output {
            Output::Dial { dial: id, candidate } => tasks.spawn(Purpose::Dial(id), dial(cx, id, candidate)),
            Output::Knock(address) => cx.node.state().endpoint().knock(address),
            Output::Establish { link, number } => links.establish(link, number),
            Output::Control { link, frame } => links.send_control(link, frame),
            Output::Data { link, frame } => links.send_data(link, &frame),
            Output::Finish { link, farewell } => links.finish(link, farewell),
            Output::Close { link, cause } => links.close(link, links::close_reason(cause)),
            Output::Resolve => {
                let lookup = self.discovery.resolve();
                tasks.spawn(Purpose::Resolve, async move { Done::Resolved(lookup.await) });
            }
            Output::Sign { job, transcript } => queues.push_job(Job::Sign { job, transcript }),
            Output::Verify { job, signer, transcript, signature } => {
                queues.push_job(Job::Verify { job, claim: SignatureCheck { signer, transcript, signature } });
            }
            Output::VerifyMember { job, record } => queues.push_job(Job::VerifyMember { job, record }),
            Output::Deliver(first) => {
                delivery::deliver(cx, first, attributes.pop().unwrap_or_default(), queues);
            }
            Output::History { token, past } => {
                self.subscriptions.histories().gathered(cx, tasks, token, Gathered { past, attributes });
            }
            Output::Event(event) => self.handle_event(event),
        }
    }

    fn handle_event(&mut self, event: Event) {
        let Self { cx, tasks, notifier, .. } = self;
        if let Event::NeighborUp { node, .. }
        | Event::MemberUp { node, .. }
        | Event::MemberChanged { node, .. }
        | Event::MemberDown { node, .. } = event
        {
            cx.note_websocket_listener(node);
        }
        let histories = self.subscriptions.histories();
        if notifier.observe(cx, &event) {
            histories.archives_changed(cx, tasks);
        }
        match event {
            Event::MembersKnown { .. } => {
                histories.members_known(cx, tasks);
                notifier.emit(cx, event);
            }
            Event::HistoryIncomplete { token, reason } => histories.mark_incomplete(token, reason),
            Event::Committed { channel, through } => {
                if let Some(runs) = &self.runs {
                    let epoch = cx.core.with(|core, _| core.epoch());
                    let stream = StreamId { origin: cx.info.node(), epoch, channel: channel.clone() };
                    runs.note_committed(Position { stream, contiguous: through });
                }
                cx.core.committed(&channel, through);
            }
            event if self.runs.as_ref().is_some_and(|runs| runs.is_about_former_member(&event)) => {}
            Event::PublishReady => self.publishing.set_ready(),
            Event::DirectDone { token, result } => self.replies.direct_done(cx, token, result),
            Event::Reached { token, members, of } => self.replies.counted(token, Reached { members, of }),
            Event::GrantRevoked(revocation) => access::revoke_ticket(cx, &revocation),
            Event::ExpulsionReceived(expulsion) => {
                if let Some(certificates) = self.credentials.certificates_mut() {
                    certificates.receive_expulsion(*expulsion);
                }
            }
            Event::Direct { from, .. } if !self.links.allows_direct(cx, from) => {}
            Event::EpochStale { known } => rejoin::raise_epoch(cx, tasks, known),
            Event::Misbehaved { node, .. } => access::penalize(cx, node),
            // The application receives `Left` as its last event, once the driver has shut down.
            Event::Left => self.shutdown.note_core_left(),
            event => notifier.emit(cx, event),
        }
    }
}

/// Returns the task that dials a candidate.
fn dial(cx: &Context, id: DialId, candidate: Candidate) -> impl Future<Output = Done> + Send + use<> {
    let node = candidate.node.map(|node| display(node.short()));
    tracing::debug!(event = "dialing", node, addresses = ?candidate.addresses, "dialing");
    // A change of the URL alone causes no event.
    if let Some(node) = candidate.node {
        cx.note_websocket_listener(node);
    }
    let node = cx.node.state().clone();
    let entry = cx.entry.clone();
    async move {
        match net::dial(&node, &entry, id, &candidate).await {
            Ok(opened) => Done::Dialed(Box::new(opened)),
            Err(DialError { address, failure }) => Done::DialFailed { dial: id, address, failure },
        }
    }
}
