//! A fuzz target for admission, with a man in the middle that forwards, modifies and forges frames.
//!
//! The first input byte selects the credential mode. It also selects whether the two ends share one TLS
//! connection or each have their own, as in a real interception. With separate connections, password
//! admission must never succeed.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use peerchannel_security::{
    Admission, Certification, Context, Gate, Offer, Opener, Output, Password, Reception, Responder,
    StretchedPassword,
};
use peerchannel_wire::{AdmissionFrame, CredentialKind, MeshName, NodeId, limits};

use crate::certificates::{TestPki, UNIX_TIME};
use crate::steps::{push, steps};

const ANN: NodeId = NodeId::from_bytes([1; 32]);
const BOB: NodeId = NodeId::from_bytes([2; 32]);

const FORWARD: u8 = 0;
const CHANGE: u8 = 1;
const FORGE: u8 = 2;
const DROP: u8 = 3;
const WAIT: u8 = 4;

/// Returns the admission settings of the two ends of the fuzzed handshake, for each of the four credential
/// modes.
fn members() -> &'static [[Admission; 2]; 4] {
    static MEMBERS: OnceLock<[[Admission; 2]; 4]> = OnceLock::new();
    MEMBERS.get_or_init(|| {
        let name = MeshName::new("plant").expect("a name");
        let words = Password::new("violet anchor tundra pickle orbit lamp").expect("strong");
        let password = StretchedPassword::stretch(&words, &name).expect("memory");
        let beside = StretchedPassword::stretch_beside_certificate(&words, &name).expect("memory");
        let certified = |kind, node| {
            Certification::new(TestPki::get().delegated(kind, node), TestPki::get().authorities())
        };
        [
            [ANN, BOB].map(|_| Admission::open(&name)),
            [ANN, BOB].map(|_| Admission::password(password.clone())),
            [ANN, BOB]
                .map(|node| Admission::certificate(&name, certified(CredentialKind::Certificate, node))),
            [ANN, BOB].map(|node| {
                let certification = certified(CredentialKind::PasswordAndCertificate, node);
                Admission::password_and_certificate(beside.clone(), certification)
            }),
        ]
    })
}

/// The frames that one end of the handshake has in flight, and whether that end has completed admission.
#[derive(Default)]
struct Sent {
    frames: VecDeque<AdmissionFrame>,
    admitted: bool,
}

impl Sent {
    fn take(&mut self, mut poll: impl FnMut() -> Option<Output>) {
        while let Some(output) = poll() {
            match output {
                Output::Send(frame) => self.frames.push_back(frame),
                Output::Admitted(_) => self.admitted = true,
                Output::Refused(_) => {}
            }
        }
    }
}

pub(crate) fn run(input: &[u8]) {
    let Some((choice, rest)) = input.split_first() else { return };
    let mode = usize::from(choice % 4);
    let two_connections = choice & 4 != 0;
    let [ann, bob] = &members()[mode];

    let exporter =
        |connection: u8| move |context: &[u8]| Some(blake3::keyed_hash(&[connection; 32], context).into());
    let (at_ann, at_bob) = (exporter(0), exporter(u8::from(two_connections)));
    let context =
        |me, peer, exporter| Context { me, peer, offer: Offer::default(), unix_time: UNIX_TIME, exporter };
    let (mut now, mut gate) = (Duration::ZERO, Gate::new());
    let mut opener = Opener::new(now, &context(ANN, BOB, &at_ann), ann, 0, [3; 32]);
    let mut responder = Responder::new(now, ANN, [192, 0, 2, 1].into(), &mut gate, [4; 32]);
    let (mut of_ann, mut of_bob) = (Sent::default(), Sent::default());

    for step in steps(rest) {
        of_ann.take(|| opener.poll_output());
        of_bob.take(|| responder.poll_output());
        let to_bob = step.target % 2 == 0;
        let queue = if to_bob { &mut of_ann.frames } else { &mut of_bob.frames };
        let frame = match step.what % 5 {
            FORWARD => queue.pop_front(),
            CHANGE => {
                let Some(frame) = queue.pop_front() else { continue };
                changed(&frame, step.body)
            }
            FORGE => AdmissionFrame::decode(Bytes::copy_from_slice(step.body)).ok(),
            DROP => {
                queue.pop_front();
                continue;
            }
            WAIT => {
                now += Duration::from_millis(u64::from(step.target) * 50);
                opener.handle_timeout(now);
                responder.handle_timeout(now, &mut gate);
                continue;
            }
            _ => continue,
        };
        match (frame, to_bob) {
            (Some(frame), true) => {
                let context = context(BOB, ANN, &at_bob);
                let mut reception = Reception { context, meshes: &[bob], gate: &mut gate };
                responder.handle(now, &frame, &mut reception);
            }
            (Some(frame), false) => opener.handle(&frame),
            (None, true) => responder.handle_malformed(now, &mut gate),
            (None, false) => opener.handle_malformed(),
        }
        assert!(responder.frame_limit().max(opener.frame_limit()) <= limits::CERTIFICATE_FRAME_MAX);
    }
    of_ann.take(|| opener.poll_output());
    of_bob.take(|| responder.poll_output());
    let password = mode % 2 == 1;
    assert!(!(password && two_connections && (of_ann.admitted || of_bob.admitted)), "somebody in between");
    responder.close(now, &mut gate);
}

/// Applies `edits` (pairs of an offset and an XOR mask) to a frame. Returns `None` if the result does not
/// decode.
fn changed(frame: &AdmissionFrame, edits: &[u8]) -> Option<AdmissionFrame> {
    let encoded = frame.encode();
    let prefix = encoded.iter().take_while(|byte| **byte >= 0x80).count() + 1;
    let mut body = encoded[prefix..].to_vec();
    for edit in edits.as_chunks::<3>().0 {
        let at = usize::from(u16::from_le_bytes([edit[0], edit[1]])) % body.len().max(1);
        if let Some(byte) = body.get_mut(at) {
            *byte ^= edit[2];
        }
    }
    AdmissionFrame::decode(body.into()).ok()
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for choice in 0..8 {
        let mut honest = vec![choice];
        for _ in 0..4 {
            push(&mut honest, FORWARD, 0, &[]);
            push(&mut honest, FORWARD, 1, &[]);
        }
        seeds.push(honest);
        let mut altered = vec![choice];
        push(&mut altered, CHANGE, 0, &[40, 0, 1]);
        push(&mut altered, CHANGE, 1, &[9, 0, 1]);
        push(&mut altered, WAIT, 255, &[]);
        push(&mut altered, DROP, 0, &[]);
        seeds.push(altered);
    }
    let refused =
        AdmissionFrame::Refused { reason: peerchannel_wire::AdmissionRefusal::Busy, retry_after: None };
    for frame in [refused, AdmissionFrame::Admitted, AdmissionFrame::Confirm { confirmation: [7; 32] }] {
        let mut invented = vec![1];
        push(&mut invented, FORGE, 0, &frame.encode()[1..]);
        push(&mut invented, FORGE, 1, &frame.encode()[1..]);
        seeds.push(invented);
    }
    seeds
}
