//! Tests of propagation filters. A node must never forward or serve a message that its filter blocks.

use std::sync::Arc;

use bytes::Bytes;
use peerchannel_mesh::{Config, FilterView, Input, Verdict};
use peerchannel_wire::{ControlFrame, DataFrame, Flood, Sequence, StreamRange};

use crate::stage::{SECOND, Stage};

/// Returns a node with three neighbors, a small hold-back buffer, and a filter that forwards no payload
/// starting with `s`.
fn stage() -> Stage {
    let mut config = Config::default();
    (config.origin_auth, config.max_message, config.hold_back_bytes) = (false, 30_000, 65_536);
    let mut stage = Stage::without_audits(config);
    stage.connect_near(1..=3);
    stage.run_for(10 * SECOND);
    stage.node.set_filter(Some(Box::new(|view: &FilterView<'_>| {
        if view.payload.starts_with(b"s") { Verdict::Local } else { Verdict::LocalAndRemote }
    })));
    stage
}

fn flood(stage: &Stage, first: u64, payloads: Vec<Bytes>) -> Flood {
    let DataFrame::Flood(flood) = stage.flood_of(first, payloads) else { unreachable!() };
    flood
}

fn push(stage: &mut Stage, by: u16, flood: Flood) {
    let link = stage.link(by);
    stage.input(Input::Data { link, frame: DataFrame::Flood(flood) });
}

fn pull(stage: &mut Stage, by: u16, sequence: u64) {
    let (stream, sequence) = (flood(stage, 1, vec!["x".into()]).stream, Sequence::new(sequence).unwrap());
    let link = stage.link(by);
    stage.control(link, ControlFrame::Pull(vec![StreamRange::new(stream, sequence, sequence).unwrap()]));
}

#[test]
fn filtered_message_is_not_served_if_buffer_is_full() {
    let mut stage = stage();
    for sequence in 2..10 {
        let secret = flood(&stage, sequence, vec![vec![b's'; 20_000].into()]);
        push(&mut stage, 1, secret);
        pull(&mut stage, 2, sequence);
    }
    assert_eq!((stage.pushed.len(), stage.node.stats().retained_bytes), (0, 0));
}

#[test]
fn filtered_message_stays_blocked_when_received_again() {
    let mut stage = stage();
    let whole = flood(&stage, 1, vec!["secret".into(), "public".into()]);
    let part = Arc::new(whole.batch.withhold(|sequence| sequence.get() == 2).unwrap());
    push(&mut stage, 1, Flood { batch: part, ..whole.clone() });
    push(&mut stage, 2, whole);
    assert_eq!(stage.node.stats().delivered, 2);
    pull(&mut stage, 3, 1);
    assert_eq!(stage.sent(3, |frame| matches!(frame, ControlFrame::NotFromMe(_))).len(), 1);
}
