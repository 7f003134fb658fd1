//! Tests of the rate limit on password guesses. They count how many of 100,000 guesses a node answers.

use std::net::IpAddr;
use std::time::Duration;

use peerchannel_security::{
    Admission, Context, Gate, Identity, Offer, Opener, Output, Password, Reception, Responder,
    StretchedPassword,
};
use peerchannel_wire::{AdmissionFrame, MeshName, NodeId};

const GUESSES: u32 = 100_000;

fn admission(words: &str) -> Admission {
    let (words, mesh) = (Password::new(words).unwrap(), MeshName::new("kitchen").unwrap());
    Admission::password(StretchedPassword::stretch(&words, &mesh).unwrap())
}

/// Makes one guess every 10 ms from the addresses `ips`. Returns the number answered and the time spent.
fn answered(ips: impl Fn(u32) -> IpAddr) -> (u32, Duration) {
    let member = admission("violet anchor tundra pickle orbit lamp");
    let exporter = |context: &[u8]| Some(blake3::hash(context).into());
    let bob = Identity::generate().node_id();
    let seen_by = |me, peer| Context {
        me,
        peer,
        offer: Offer::default(),
        unix_time: Duration::ZERO,
        exporter: &exporter,
    };
    // Keys are free, so each guess could come from a new node. One hello is reused, because only the number
    // of replies matters.
    let eve = NodeId::from_bytes([7; 32]);
    let guess = admission("violet anchor tundra pickle orbit lump");
    let mut opener = Opener::new(Duration::ZERO, &seen_by(eve, bob), &guess, 0, [1; 32]);
    let Some(Output::Send(hello)) = opener.poll_output() else { panic!("it begins with a hello") };

    let (mut gate, mut answered, mut cpu) = (Gate::new(), 0, Duration::ZERO);
    for number in 0..GUESSES {
        let now = Duration::from_millis(10) * number;
        let begun = std::time::Instant::now();
        let mut responder = Responder::new(now, eve, ips(number), &mut gate, [2; 32]);
        let context = seen_by(bob, eve);
        responder.handle(now, &hello, &mut Reception { context, meshes: &[&member], gate: &mut gate });
        while let Some(output) = responder.poll_output() {
            answered += u32::from(matches!(output, Output::Send(AdmissionFrame::HelloReply(_))));
        }
        responder.close(now, &mut gate);
        cpu += begun.elapsed();
    }
    (answered, cpu)
}

#[test]
#[ignore = "slow"]
fn guesses_from_one_network_are_rate_limited() {
    let (one, cpu) = answered(|number| [192, 0, 2, u8::try_from(number % 256).unwrap()].into());
    println!("one network: {one} of {GUESSES} guesses in 1000 s are answered, {cpu:?} of work");
    // 16 free guesses, then delays of 1, 2, 4, … 60 s, then one guess per minute.
    assert!((16..=40).contains(&one), "{one}");
}

#[test]
#[ignore = "slow"]
fn attacker_with_100_networks_gets_at_most_40_password_guesses_per_network() {
    let (all, cpu) = answered(|number| {
        let [.., low] = (number % 100).to_be_bytes();
        [10, 0, low, 1].into()
    });
    println!("100 networks: {all} of {GUESSES} guesses in 1000 s are answered, {cpu:?} of work");
    assert!(all <= 100 * 40, "{all}");
}
