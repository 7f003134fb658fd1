//! Execution of the nodes' outputs in the simulated test network, which stands in for the driver.

use std::time::Duration;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use peerchannel_mesh::{
    Candidate, Delivery, DialFailure, Event, Input, LinkId, LinkLoss, LinkOpened, Node, Output, Time,
};
use peerchannel_wire::{
    AdmissionRefusal, ControlFrame, DataFrame, Extension, Features, LinkNumber, PeerStatus, Signature,
    encode_datagram, limits,
};

use super::{DELAY, End, Scheduled, Wire, World, address, sign};

/// How long the transport waits for the acknowledgement of a link's last frame.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

impl World {
    pub(super) fn drain(&mut self, index: usize) {
        let mut outputs = VecDeque::new();
        loop {
            while let Some(output) = self.members[index].node.as_mut().and_then(Node::poll_output) {
                self.transcript.record(self.now, index, &output);
                outputs.push_back(output);
            }
            let Some(output) = outputs.pop_front() else { return };
            self.execute(index, output);
        }
    }

    pub(super) fn execute(&mut self, index: usize, output: Output) {
        if matches!(output, Output::Dial { .. } | Output::Resolve) {
            *self.actions.entry(index).or_default() += 1;
        }
        let id = self.members[index].id;
        match output {
            Output::Sign { job, transcript } => {
                let mut signature = sign(id, &transcript);
                if self.forged {
                    signature = Signature::from_bytes([0xee; 64]);
                }
                self.input(index, Input::Signed { job, signature });
            }
            Output::Verify { job, signer, transcript, signature } => {
                let valid = sign(signer, &transcript) == signature;
                self.input(index, Input::Verified { job, valid });
            }
            Output::VerifyMember { job, record } => {
                let node = record.facts().node;
                let valid = sign(node, &record.transcript(&super::MESH)) == *record.signature()
                    && record.facts().certificate.is_some();
                let judged = self.members.iter().position(|member| member.id == node).unwrap();
                if self.unverified.contains(&(index, judged)) {
                    return;
                }
                let revoked = self.revoked.contains(&(index, judged));
                self.input(
                    index,
                    if revoked { Input::Unwelcome { job } } else { Input::Verified { job, valid } },
                );
            }
            Output::Resolve => {
                let bootstrap = &self.members[index].bootstrap;
                let candidate = |(at, other): (usize, &usize)| {
                    let repeats = bootstrap[..at].iter().filter(|earlier| *earlier == other).count();
                    let mut address = address(*other);
                    address.set_ip([127, 0, 0, 1 + u8::try_from(repeats).unwrap()].into());
                    Candidate { node: None, addresses: vec![address] }
                };
                let candidates = bootstrap.iter().enumerate().map(candidate).collect();
                let input = Input::Resolved(candidates);
                self.schedule(self.now + DELAY, Scheduled::Input { node: index, input });
            }
            Output::Dial { dial, candidate } => self.dial(index, dial, &candidate),
            Output::Control { link, frame } => self.send_control(index, link, &frame),
            Output::Data { link, frame } => self.send_data(index, link, &frame),
            Output::Establish { .. } | Output::Knock(_) => {}
            Output::Finish { link, farewell } => {
                let Some(wire) = self.by_link.get(&(index, link)).copied() else { return };
                let to = self.other(wire, index, link);
                self.schedule(self.arrival(wire), Scheduled::LanesFinished { wire, to });
                self.send_control(index, link, &farewell.into());
                if self.wires[wire].dead {
                    let unacknowledged = Scheduled::Gone { wire, to: 1 - to, loss: LinkLoss::TimedOut };
                    self.schedule(self.now + FINISH_TIMEOUT, unacknowledged);
                } else {
                    self.by_link.remove(&(index, link));
                    self.input(index, Input::LinkClosed { link, loss: LinkLoss::ClosedLocally });
                }
                let loss = LinkLoss::ClosedByPeer("finished".into());
                self.schedule(self.arrival(wire), Scheduled::Gone { wire, to, loss });
            }
            Output::Close { link, cause } => {
                let Some(wire) = self.by_link.remove(&(index, link)) else { return };
                let to = self.other(wire, index, link);
                let loss = LinkLoss::ClosedByPeer(format!("closed: {cause:?}"));
                self.schedule(self.arrival(wire), Scheduled::Gone { wire, to, loss });
            }
            Output::Deliver(delivery) => self.deliver(index, delivery),
            Output::History { token, past } => {
                assert!(self.members[index].histories.insert(token, past).is_none(), "one answer for each");
            }
            Output::Event(Event::EpochStale { known }) => {
                let epoch = peerchannel_wire::Epoch::new(known.get() + 1).unwrap();
                self.with(index, |node, now| _ = node.rejoin(now, epoch, None));
            }
            Output::Event(Event::ExpulsionReceived(expulsion)) => {
                self.with(index, |node, now| _ = node.add_expulsion(now, &expulsion));
            }
            Output::Event(event) => self.members[index].events.push(event),
        }
    }

    pub(super) fn dial(&mut self, index: usize, dial: peerchannel_mesh::DialId, candidate: &Candidate) {
        let target = usize::from(candidate.addresses[0].port()) - 1000;
        let reachable = target < self.members.len()
            && self.members[target].node.is_some()
            && !self.stopped.contains_key(&target)
            && !self.cut.contains(&(index, target));
        let failure = if target == index {
            Some(DialFailure::Oneself)
        } else if self.unjoined.contains(&target) {
            Some(DialFailure::Refused { reason: AdmissionRefusal::UnknownMesh, retry_after: None })
        } else if self.revoked.contains(&(target, index)) || self.revoked.contains(&(index, target)) {
            Some(DialFailure::Refused { reason: AdmissionRefusal::Revoked, retry_after: None })
        } else if !reachable {
            Some(DialFailure::Unreachable("cut".into()))
        } else if candidate.node.is_some_and(|node| node != self.members[target].id) {
            Some(DialFailure::WrongNode(self.members[target].id))
        } else {
            None
        };
        if let Some(failure) = failure {
            let input = Input::DialFailed { dial, address: Some(candidate.addresses[0]), failure };
            return self.schedule(self.now + DELAY, Scheduled::Input { node: index, input });
        }
        let number = LinkNumber(u32::try_from(self.wires.len()).unwrap());
        let mut end = |node| {
            self.next_link += 1;
            let link = LinkId(self.next_link);
            End { node, link, encoders: BTreeMap::new(), decoders: BTreeMap::new() }
        };
        let ends = [end(index), end(target)];
        let wire = self.wires.len();
        for (side, dial) in [(0, Some(dial)), (1, None)] {
            let (node, link) = (ends[side].node, ends[side].link);
            let other = ends[1 - side].node;
            self.by_link.insert((node, link), wire);
            let input = Input::LinkOpened(LinkOpened {
                link,
                peer: self.members[other].id,
                dial,
                address: address(other),
                number,
                rtt: DELAY * 2,
                features: (self.features)(index) & (self.features)(target),
            });
            self.schedule(self.now + DELAY * 2, Scheduled::Input { node, input });
        }
        self.wires.push(Wire { number, ends, dead: false });
    }

    pub(super) fn arrival(&self, wire: usize) -> Time {
        let [a, b] = &self.wires[wire].ends;
        let distance = self.distance.get(&(a.node, b.node)).copied().unwrap_or_default();
        self.now + DELAY + distance + self.slow.get(&wire).copied().unwrap_or_default()
    }

    pub(super) fn other(&self, wire: usize, node: usize, link: LinkId) -> usize {
        let first = &self.wires[wire].ends[0];
        usize::from(first.node == node && first.link == link)
    }

    pub(super) fn send_control(&mut self, index: usize, link: LinkId, frame: &ControlFrame) {
        if matches!(frame, ControlFrame::Probe { .. } | ControlFrame::ProbeResult { .. }) {
            self.sent.push((index, link, frame.clone()));
        }
        if let ControlFrame::Direct { payload, .. } = frame
            && let Ok(Some(Extension::Status(PeerStatus { missed_age: Some(age), .. }))) =
                Extension::decode(payload.clone())
        {
            self.claimed_absence.insert(index, age);
        }
        if let ControlFrame::Pong(pong) = frame {
            self.coordinates.extend(pong.coordinate.map(|coordinate| (index, coordinate)));
        }
        let Some(wire) = self.by_link.get(&(index, link)).copied() else { return };
        self.frames += 1;
        let [a, b] = &self.wires[wire].ends;
        if !((self.features)(a.node) & (self.features)(b.node)).contains(Features::NEIGHBORHOOD) {
            self.sent_without_feature |= match frame {
                ControlFrame::Shuffle(_) => true,
                ControlFrame::Pong(pong) => pong.coordinate.is_some() || pong.balance.is_some(),
                ControlFrame::Connect(connect) => connect.coordinate.is_some(),
                ControlFrame::Welcome(welcome) => welcome.coordinate.is_some(),
                _ => false,
            };
        }
        let bytes = frame.encode();
        assert!(bytes.len() <= limits::CONTROL_FRAME_MAX, "a control frame of {} bytes", bytes.len());
        let to = self.other(wire, index, link);
        self.control_bytes += bytes.len() as u64;
        *self.bytes_to.entry(self.wires[wire].ends[to].node).or_default() += bytes.len() as u64;
        let wait = self.queue_control(index, link, bytes.len());
        self.schedule(self.arrival(wire) + wait, Scheduled::Control { wire, to, bytes });
    }

    pub(super) fn send_data(&mut self, index: usize, link: LinkId, frame: &DataFrame) {
        let Some(wire) = self.by_link.get(&(index, link)).copied() else { return };
        let to = self.other(wire, index, link);
        let lane = frame.lane();
        if self.is_full(index, link, lane, self.wires[wire].ends[to].node) {
            return;
        }
        self.frames += 1;
        if let DataFrame::Volatile(volatile) = frame {
            let bytes = encode_datagram(self.wires[wire].number, volatile);
            return self.schedule(self.arrival(wire), Scheduled::Datagram { wire, to, bytes });
        }
        let encoder = self.wires[wire].ends[1 - to].encoders.entry(lane).or_default();
        let encoded = encoder.encode(frame).unwrap();
        let bytes = Bytes::from([encoded.head, encoded.body].concat());
        self.data_bytes += bytes.len() as u64;
        *self.bytes_to.entry(self.wires[wire].ends[to].node).or_default() += bytes.len() as u64;
        self.send_or_queue(index, link, wire, Scheduled::Data { wire, to, lane, bytes });
    }

    /// Records a delivery. Asserts that it is no duplicate, and that it follows the previous message or a
    /// reported gap.
    pub(super) fn deliver(&mut self, index: usize, delivery: Delivery) {
        let takes = self.interests.get(&index).is_none_or(|takes| takes.contains(&delivery.stream.channel));
        if !takes {
            return;
        }
        if delivery.lane == peerchannel_mesh::DeliveryLane::Reliable
            && !delivery.own
            && !self.banning.contains(&index)
        {
            let key = (index, format!("{:?}/{}", delivery.stream, self.members[index].epoch));
            if let Some(last) = self.last.get(&key).filter(|last| **last + 1 != delivery.sequence.get()) {
                let mut due = last + 1;
                for event in &self.members[index].events {
                    match event {
                        Event::Gap { stream, first, last, .. }
                            if *stream == delivery.stream && first.get() == due =>
                        {
                            due = last.get() + 1;
                        }
                        _ => {}
                    }
                }
                // The next number is valid even after a gap, which a neighbor's false claim may have caused.
                assert!(
                    [last + 1, due].contains(&delivery.sequence.get()),
                    "node {index}: {:?} after {last} without a gap",
                    delivery.sequence
                );
            }
            self.last.insert(key, delivery.sequence.get());
        }
        self.members[index].delivered.push(delivery);
    }
}
