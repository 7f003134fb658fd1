//! Tests of the admission handshake between an opener and a responder, with and without an attacker between
//! them.

use std::net::{IpAddr, Ipv4Addr};

use peerchannel_wire::{Features, Hello, HelloCredential, HelloReply, ReplyCredential};

use super::*;
use crate::Password;

mod properties;
mod tickets;

const NOW: Duration = Duration::from_secs(1_000);
const ANN: NodeId = NodeId::from_bytes([0xa; 32]);
const BOB: NodeId = NodeId::from_bytes([0xb; 32]);
const MALLORY: NodeId = NodeId::from_bytes([0xe; 32]);
const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn name(text: &str) -> MeshName {
    MeshName::new(text).unwrap()
}

fn open(mesh: &str) -> Admission {
    Admission::open(&name(mesh))
}

fn password(mesh: &str, word: &str) -> Admission {
    let word = Password::new(word).unwrap();
    Admission::password(StretchedPassword::danger_low_cost(&word, &name(mesh)).unwrap())
}

/// Returns a fake TLS exporter for the given connection number. Both ends of a connection get the same
/// output, and different connections get different outputs.
fn exporter(connection: u8) -> impl Fn(&[u8]) -> Option<[u8; 32]> {
    move |context| Some(blake3::keyed_hash(&[connection; 32], context).into())
}

/// The opener's end of a simulated connection in an admission test.
struct OpenerSide {
    me: NodeId,
    peer: NodeId,
    connection: u8,
    offer: Offer,
    attempt: u32,
}

impl Default for OpenerSide {
    fn default() -> Self {
        Self { me: ANN, peer: BOB, connection: 1, offer: Offer::default(), attempt: 0 }
    }
}

impl OpenerSide {
    fn start(&self, admission: &Admission) -> Opener {
        let exporter = exporter(self.connection);
        let context = Context {
            me: self.me,
            peer: self.peer,
            offer: self.offer,
            unix_time: Duration::ZERO,
            exporter: &exporter,
        };
        Opener::new(NOW, &context, admission, self.attempt, [1; 32])
    }
}

/// The responder's end of a simulated connection in an admission test, with its rate limiter.
struct ResponderSide {
    me: NodeId,
    peer: NodeId,
    connection: u8,
    offer: Offer,
    meshes: Vec<Admission>,
    gate: Gate,
}

impl ResponderSide {
    fn new(meshes: Vec<Admission>) -> Self {
        let (me, peer, connection, offer) = (BOB, ANN, 1, Offer::default());
        Self { me, peer, connection, offer, meshes, gate: Gate::new() }
    }

    fn start(&mut self) -> Responder {
        Responder::new(NOW, self.peer, LOCALHOST, &mut self.gate, [2; 32])
    }

    fn handle(&mut self, responder: &mut Responder, frame: &AdmissionFrame) {
        let exporter = exporter(self.connection);
        let context = Context {
            me: self.me,
            peer: self.peer,
            offer: self.offer,
            unix_time: Duration::ZERO,
            exporter: &exporter,
        };
        let meshes: Vec<&Admission> = self.meshes.iter().collect();
        responder.handle(NOW, frame, &mut Reception { context, meshes: &meshes, gate: &mut self.gate });
    }
}

fn outputs(poll: impl FnMut() -> Option<Output>) -> (Vec<AdmissionFrame>, Option<Output>) {
    let (mut frames, mut end) = (Vec::new(), None);
    for output in std::iter::from_fn(poll) {
        assert!(end.is_none(), "something after the end: {output:?}");
        match output {
            Output::Send(frame) => frames.push(frame),
            Output::Admitted(_) | Output::Refused(_) => end = Some(output),
        }
    }
    (frames, end)
}

/// The outcome of a test admission: the opener's and the responder's result, and all frames in the order
/// sent.
struct Outcome {
    opener: Option<Output>,
    responder: Option<Output>,
    frames: Vec<AdmissionFrame>,
}

impl Outcome {
    fn admitted(&self) -> bool {
        matches!((&self.opener, &self.responder), (Some(Output::Admitted(a)), Some(Output::Admitted(b))) if a == b)
    }

    #[track_caller]
    fn refused(&self, reason: AdmissionRefusal) {
        for end in [&self.opener, &self.responder] {
            assert!(matches!(end, Some(Output::Refused(refused)) if refused.reason == reason), "{end:?}");
        }
    }
}

/// Runs an admission. `tamper` may replace each frame in transit.
fn run_with(
    opener_side: &OpenerSide,
    admission: &Admission,
    responder_side: &mut ResponderSide,
    mut tamper: impl FnMut(AdmissionFrame) -> AdmissionFrame,
) -> Outcome {
    let (mut opener, mut responder) = (opener_side.start(admission), responder_side.start());
    let mut result = Outcome { opener: None, responder: None, frames: Vec::new() };
    for _ in 0..5 {
        let (to_responder, end) = outputs(|| opener.poll_output());
        result.opener = result.opener.or(end);
        for frame in to_responder {
            result.frames.push(frame.clone());
            responder_side.handle(&mut responder, &tamper(frame));
        }
        let (to_opener, end) = outputs(|| responder.poll_output());
        result.responder = result.responder.or(end);
        for frame in to_opener {
            result.frames.push(frame.clone());
            opener.handle(&tamper(frame));
        }
    }
    result
}

fn run(opener_side: &OpenerSide, admission: &Admission, responder_side: &mut ResponderSide) -> Outcome {
    run_with(opener_side, admission, responder_side, |frame| frame)
}

#[test]
fn open_mesh_admits_in_one_round_trip() {
    let result =
        run(&OpenerSide::default(), &open("m"), &mut ResponderSide::new(vec![open("other"), open("m")]));
    assert!(result.admitted());
    let [AdmissionFrame::Hello(_), AdmissionFrame::HelloReply(_), AdmissionFrame::Admitted] =
        result.frames[..]
    else {
        panic!("{:?}", result.frames)
    };
}

#[test]
fn correct_password_is_admitted() {
    let mut responder_side = ResponderSide::new(vec![open("m"), password("m", "word")]);
    let result = run(&OpenerSide::default(), &password("m", "word"), &mut responder_side);
    assert!(result.admitted());
    let Some(Output::Admitted(admitted)) = result.opener else { panic!() };
    assert_eq!(admitted.mesh, *password("m", "x").mesh());
    assert_eq!(responder_side.gate.pending(), 0);
}

#[test]
fn opener_with_a_wrong_password_is_refused_and_sends_no_key_confirmation() {
    let mut responder_side = ResponderSide::new(vec![password("m", "right")]);
    let result = run(&OpenerSide::default(), &password("m", "wrong"), &mut responder_side);
    result.refused(AdmissionRefusal::BadCredential);
    // The opener detected the mismatch and sent no confirmation that would let the responder test guesses.
    assert!(!result.frames.iter().any(|frame| matches!(frame, AdmissionFrame::Confirm { .. })));
    // The responder's confirmation is invalid under the opener's key, so it cannot be reused.
    let again = run(&OpenerSide::default(), &password("m", "wrong"), &mut responder_side);
    again.refused(AdmissionRefusal::BadCredential);
}

#[test]
fn old_and_new_password_are_accepted_during_change() {
    let old = || password("m", "old");
    let changed = || {
        let changed = old();
        let word = StretchedPassword::danger_low_cost(&Password::new("new").unwrap(), &name("m")).unwrap();
        assert!(changed.replace_password(word.clone()) && !changed.replace_password(word));
        changed
    };
    let new = || {
        let new = changed();
        new.forget_former_password();
        new
    };
    let admits = |opener: Admission, responder: Admission| {
        let result = run(&OpenerSide::default(), &opener, &mut ResponderSide::new(vec![responder]));
        if !result.admitted() {
            result.refused(AdmissionRefusal::BadCredential);
        }
        result.admitted()
    };
    // A responder that changed the password accepts both.
    assert!(admits(old(), changed()) && admits(new(), changed()) && admits(changed(), changed()));
    assert!(admits(changed(), new()) && !admits(old(), new()) && !admits(new(), old()));
    // Against a responder with the old password, a second attempt proves the previous one.
    assert!(!admits(changed(), old()) && admits(changed().with_former_password().unwrap(), old()));
    assert!(new().with_former_password().is_none() && old().with_former_password().is_none());
    assert!(!open("m").replace_password(
        StretchedPassword::danger_low_cost(&Password::new("x").unwrap(), &name("m")).unwrap()
    ));
}

#[test]
fn banned_node_is_refused_despite_valid_password() {
    let (mesh, minute) = (password("m", "word"), Duration::from_secs(60));
    let mut responder_side = ResponderSide::new(vec![mesh.clone()]);
    mesh.bans().add(NOW, ANN, NOW + minute);
    let result = run(&OpenerSide::default(), &password("m", "word"), &mut responder_side);
    result.refused(AdmissionRefusal::Banned);
    let Some(Output::Refused(refused)) = result.opener else { panic!() };
    assert_eq!((refused.retry_after, refused.by), (Some(minute), RefusedBy::Peer));
    assert!(!result.frames.iter().any(|frame| matches!(frame, AdmissionFrame::HelloReply(_))));
    mesh.bans().remove(&ANN);
    assert!(run(&OpenerSide::default(), &password("m", "word"), &mut responder_side).admitted());
    // A node does not open admissions to a peer that it banned.
    mesh.bans().add(NOW, BOB, NOW + minute);
    let opener_side =
        run(&OpenerSide::default(), &mesh, &mut ResponderSide::new(vec![password("m", "word")]));
    assert!(matches!(
        opener_side.opener,
        Some(Output::Refused(Refused { reason: AdmissionRefusal::Banned, by: RefusedBy::Us, .. }))
    ));
    assert!(opener_side.frames.is_empty());
}

#[test]
fn peer_with_another_kind_of_credential_is_refused_with_an_unknown_mesh_error() {
    let open_asks =
        run(&OpenerSide::default(), &open("m"), &mut ResponderSide::new(vec![password("m", "word")]));
    open_asks.refused(AdmissionRefusal::UnknownMesh);
    let password_asks =
        run(&OpenerSide::default(), &password("m", "word"), &mut ResponderSide::new(vec![open("m")]));
    password_asks.refused(AdmissionRefusal::UnknownMesh);
    let mut other = ResponderSide::new(vec![password("n", "word")]);
    run(&OpenerSide::default(), &password("m", "word"), &mut other).refused(AdmissionRefusal::UnknownMesh);
    assert!(other.gate.pending() == 0);
}

#[test]
fn admission_fails_if_a_man_in_the_middle_forwards_the_frames() {
    // Mallory terminates both connections and forwards the frames. The mesh tag does not match.
    let opener_side = OpenerSide { peer: MALLORY, connection: 1, ..OpenerSide::default() };
    let mut responder_side =
        ResponderSide { peer: MALLORY, connection: 2, ..ResponderSide::new(vec![password("m", "word")]) };
    run(&opener_side, &password("m", "word"), &mut responder_side).refused(AdmissionRefusal::UnknownMesh);

    // Mallory knows the mesh name and corrects the tag, but the proof still fails.
    let tag_exporter = exporter(2)(&crate::mesh_id::tag_context(0, &MALLORY)).unwrap();
    let tag = crate::mesh_tag(password("m", "word").mesh(), &tag_exporter);
    let fix = |frame| match frame {
        AdmissionFrame::Hello(hello) => AdmissionFrame::Hello(Hello { mesh_tag: tag, ..hello }),
        other => other,
    };
    let mut responder_side =
        ResponderSide { peer: MALLORY, connection: 2, ..ResponderSide::new(vec![password("m", "word")]) };
    run_with(&opener_side, &password("m", "word"), &mut responder_side, fix)
        .refused(AdmissionRefusal::BadCredential);
}

#[test]
fn proof_for_another_node_id_fails() {
    // Even if the exporter did not cover the opener's key, the node ids in the proof do.
    let tag_exporter = exporter(1)(&crate::mesh_id::tag_context(0, &MALLORY)).unwrap();
    let tag = crate::mesh_tag(password("m", "word").mesh(), &tag_exporter);
    let fix = |frame| match frame {
        AdmissionFrame::Hello(hello) => AdmissionFrame::Hello(Hello { mesh_tag: tag, ..hello }),
        other => other,
    };
    let mut responder_side =
        ResponderSide { peer: MALLORY, ..ResponderSide::new(vec![password("m", "word")]) };
    run_with(&OpenerSide::default(), &password("m", "word"), &mut responder_side, fix)
        .refused(AdmissionRefusal::BadCredential);
}

#[test]
fn reflection_attack_fails() {
    // Reflection attack: Ann dials Mallory, who replays Ann's hello on a second stream of the same
    // connection, and answers Ann's first stream with Ann's reply from the second.
    let word = password("m", "word");
    let mut ann_asks = OpenerSide { peer: MALLORY, ..OpenerSide::default() }.start(&word);
    let mut ann_answers = ResponderSide { me: ANN, peer: MALLORY, ..ResponderSide::new(vec![word.clone()]) };
    let mut responder = ann_answers.start();
    let (frames, _) = outputs(|| ann_asks.poll_output());
    let AdmissionFrame::Hello(hello) = frames[0] else { panic!() };
    // An unmodified hello fails, because its tag is bound to Ann as the opener.
    ann_answers.handle(&mut responder, &AdmissionFrame::Hello(hello));
    let (_, end) = outputs(|| responder.poll_output());
    assert!(matches!(end, Some(Output::Refused(Refused { reason: AdmissionRefusal::UnknownMesh, .. }))));
    // With Mallory's own tag, the roles and ids in the proof are swapped.
    let tag_exporter = exporter(1)(&crate::mesh_id::tag_context(0, &MALLORY)).unwrap();
    let mesh_tag = crate::mesh_tag(word.mesh(), &tag_exporter);
    let mut responder = ann_answers.start();
    ann_answers.handle(&mut responder, &AdmissionFrame::Hello(Hello { mesh_tag, ..hello }));
    let (frames, _) = outputs(|| responder.poll_output());
    ann_asks.handle(&frames[0]);
    let (frames, end) = outputs(|| ann_asks.poll_output());
    assert!(matches!(end, Some(Output::Refused(Refused { reason: AdmissionRefusal::BadCredential, .. }))));
    assert!(matches!(frames[..], [AdmissionFrame::Refused { .. }]), "no confirmation to pass on");
}

#[test]
fn opener_rejects_an_echo_of_its_own_hello_as_malformed() {
    for admission in [open("m"), password("m", "word")] {
        let mut opener = OpenerSide::default().start(&admission);
        let (frames, _) = outputs(|| opener.poll_output());
        opener.handle(&frames[0]);
        let (_, end) = outputs(|| opener.poll_output());
        assert!(matches!(end, Some(Output::Refused(Refused { reason: AdmissionRefusal::Malformed, .. }))));
    }
}

#[test]
fn feature_downgrade_is_detected() {
    let features = Offer { features: Features::from_bits(0b111), ..Offer::default() };
    let opener_side = OpenerSide { offer: features, ..OpenerSide::default() };
    let word = || password("m", "word");
    let mut responder_side = ResponderSide { offer: features, ..ResponderSide::new(vec![word()]) };
    let strip_offer = |frame| match frame {
        AdmissionFrame::Hello(hello) => {
            AdmissionFrame::Hello(Hello { features: Features::from_bits(0b1), ..hello })
        }
        other => other,
    };
    run_with(&opener_side, &word(), &mut responder_side, strip_offer)
        .refused(AdmissionRefusal::BadCredential);
    let strip_choice = |frame| match frame {
        AdmissionFrame::HelloReply(reply) => {
            AdmissionFrame::HelloReply(HelloReply { features: Features::from_bits(0), ..reply })
        }
        other => other,
    };
    run_with(&opener_side, &word(), &mut responder_side, strip_choice)
        .refused(AdmissionRefusal::BadCredential);
}

#[test]
fn versions_and_features_are_negotiated() {
    let range = |min, max| VersionRange::new(min, max).unwrap();
    for admission in [open("m"), password("m", "word")] {
        let opener_side = OpenerSide {
            offer: Offer { versions: range(1, 4), features: Features::from_bits(0b1100) },
            ..OpenerSide::default()
        };
        let offer = Offer { versions: range(2, 3), features: Features::from_bits(0b0110) };
        let mut responder_side = ResponderSide { offer, ..ResponderSide::new(vec![admission.clone()]) };
        let result = run(&opener_side, &admission, &mut responder_side);
        let Some(Output::Admitted(admitted)) = result.opener else { panic!() };
        assert_eq!((admitted.version, admitted.features), (3, Features::from_bits(0b0100)));
        assert_eq!(result.opener, result.responder);

        let offer = Offer { versions: range(5, 6), features: Features::from_bits(0) };
        let mut responder_side = ResponderSide { offer, ..ResponderSide::new(vec![admission.clone()]) };
        run(&opener_side, &admission, &mut responder_side).refused(AdmissionRefusal::Version);
    }
}

#[test]
fn unoffered_version_or_feature_is_malformed() {
    for (version, features) in [(2, Features::NONE), (1, Features::from_bits(1 << 60))] {
        let mut opener = OpenerSide::default().start(&open("m"));
        let _ = outputs(|| opener.poll_output());
        let credential = ReplyCredential::Nothing;
        opener.handle(&AdmissionFrame::HelloReply(HelloReply { version, features, credential }));
        let (_, end) = outputs(|| opener.poll_output());
        assert!(matches!(end, Some(Output::Refused(Refused { reason: AdmissionRefusal::Malformed, .. }))));
    }
}

#[test]
fn node_does_not_admit_itself() {
    let mut opener = OpenerSide { peer: ANN, ..OpenerSide::default() }.start(&open("m"));
    let (frames, end) = outputs(|| opener.poll_output());
    assert!(frames.is_empty());
    assert!(matches!(end, Some(Output::Refused(Refused { reason: AdmissionRefusal::Duplicate, .. }))));
    let mut responder_side = ResponderSide { peer: BOB, ..ResponderSide::new(vec![open("m")]) };
    let opener_side = OpenerSide { me: BOB, peer: ANN, ..OpenerSide::default() };
    run(&opener_side, &open("m"), &mut responder_side).refused(AdmissionRefusal::Duplicate);
}

#[test]
fn silent_peer_times_out_at_deadline() {
    let mut opener = OpenerSide::default().start(&open("m"));
    let _ = outputs(|| opener.poll_output());
    let deadline = opener.poll_timeout().unwrap();
    assert_eq!(deadline, NOW + ADMISSION_DEADLINE);
    opener.handle_timeout(deadline - Duration::from_nanos(1));
    assert!(opener.poll_output().is_none());
    opener.handle_timeout(deadline);
    let (frames, end) = outputs(|| opener.poll_output());
    assert_eq!(frames.len(), 1);
    assert!(matches!(end, Some(Output::Refused(Refused { reason: AdmissionRefusal::TimedOut, .. }))));
    assert_eq!(opener.poll_timeout(), None);

    let mut gate = Gate::new();
    let mut responder = Responder::new(NOW, ANN, LOCALHOST, &mut gate, [1; 32]);
    responder.handle_timeout(responder.poll_timeout().unwrap(), &mut gate);
    let (_, end) = outputs(|| responder.poll_output());
    assert!(matches!(end, Some(Output::Refused(Refused { reason: AdmissionRefusal::TimedOut, .. }))));
    assert_eq!(gate.pending(), 0);
}

#[test]
fn password_guess_counts_as_a_failure_even_if_the_peer_disconnects_early() {
    // A peer that received our confirmation has tested a guess, even if it then disconnects.
    let mut responder_side = ResponderSide::new(vec![password("m", "right")]);
    let mut waits = None;
    for attempt in 0..100 {
        let mut opener = OpenerSide { attempt, ..OpenerSide::default() }.start(&password("m", "guess"));
        let mut responder = responder_side.start();
        let (frames, _) = outputs(|| opener.poll_output());
        responder_side.handle(&mut responder, &frames[0]);
        let (frames, end) = outputs(|| responder.poll_output());
        if let Some(Output::Refused(refused)) = end {
            assert_eq!(refused.reason, AdmissionRefusal::Busy);
            waits = Some((attempt, refused.retry_after, frames[0].clone()));
            break;
        }
        responder.close(NOW, &mut responder_side.gate);
    }
    let retry_after = Some(Duration::from_secs(1));
    let frame = AdmissionFrame::Refused { reason: AdmissionRefusal::Busy, retry_after };
    assert_eq!(waits, Some((17, retry_after, frame)));
    // An open mesh on the same node is not affected.
    responder_side.meshes.push(open("m"));
    assert!(run(&OpenerSide::default(), &open("m"), &mut responder_side).admitted());
}

#[test]
fn timeouts_and_malformed_frames_are_counted_as_failed_admissions() {
    let misbehave: [fn(&mut Responder, &mut Gate); 2] = [
        |responder, gate| responder.handle_timeout(NOW + ADMISSION_DEADLINE, gate),
        |responder, gate| responder.handle_malformed(NOW, gate),
    ];
    for misbehave in misbehave {
        let mut responder_side = ResponderSide::new(vec![password("m", "word")]);
        for _ in 0..17 {
            misbehave(&mut responder_side.start(), &mut responder_side.gate);
        }
        run(&OpenerSide::default(), &password("m", "word"), &mut responder_side)
            .refused(AdmissionRefusal::Busy);
    }
}

#[test]
fn disconnect_before_hello_is_not_a_failure() {
    let mut responder_side = ResponderSide::new(vec![password("m", "word")]);
    for _ in 0..100 {
        responder_side.start().close(NOW, &mut responder_side.gate);
    }
    assert!(run(&OpenerSide::default(), &password("m", "word"), &mut responder_side).admitted());
}

#[test]
fn responder_refuses_with_a_retry_delay_when_no_admission_slot_is_free() {
    let mut gate = Gate::new();
    let held: Vec<_> = (0..200).map(|_| Responder::new(NOW, ANN, LOCALHOST, &mut gate, [1; 32])).collect();
    assert_eq!(held.iter().filter(|responder| !responder.is_over()).count(), 32);
    let mut refused = Responder::new(NOW, ANN, LOCALHOST, &mut gate, [1; 32]);
    let (frames, end) = outputs(|| refused.poll_output());
    assert!(matches!(
        frames[..],
        [AdmissionFrame::Refused { reason: AdmissionRefusal::Busy, retry_after: Some(_) }]
    ));
    assert!(matches!(end, Some(Output::Refused(_))));
}

#[test]
fn opener_aborts_admission_if_the_tls_exporter_fails() {
    let none = |_: &[u8]| None;
    let context =
        Context { me: ANN, peer: BOB, offer: Offer::default(), unix_time: Duration::ZERO, exporter: &none };
    for admission in [open("m"), password("m", "word")] {
        let mut opener = Opener::new(NOW, &context, &admission, 0, [1; 32]);
        let (frames, end) = outputs(|| opener.poll_output());
        assert!(frames.is_empty() && matches!(end, Some(Output::Refused(_))));
    }
}

#[test]
fn admission_is_deterministic_for_equal_seeds() {
    let frames = || {
        let mut responder_side = ResponderSide::new(vec![password("m", "word")]);
        run(&OpenerSide::default(), &password("m", "word"), &mut responder_side).frames
    };
    assert_eq!(frames(), frames());
}

#[test]
fn debug_shows_no_secret() {
    let word = password("m", "word");
    let (opener, mut responder_side) =
        (OpenerSide::default().start(&word), ResponderSide::new(vec![word.clone()]));
    let responder = responder_side.start();
    let text = format!("{word:?} {opener:?} {responder:?}");
    assert!(text.contains("AwaitReply") && text.contains("AwaitHello") && !text.contains("[2, 2"), "{text}");
}
