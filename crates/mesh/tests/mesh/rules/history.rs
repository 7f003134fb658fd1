//! Tests of how one node requests and serves message history (docs/protocol.md section 4.11).

use std::sync::Arc;

use bytes::Bytes;
use peerchannel_mesh::{Config, Event, GapReason, History, Input, Lane, PastItem};
use peerchannel_wire::{
    ChannelName, ControlFrame, Cursor, DataFrame, Epoch, Flood, HistoryAnswer, HistoryAsk, HistoryList,
    HistoryPart, HistoryPull, Member, MemberStatus, Route, Sequence, StreamId, StreamRange, UnsignedBatch,
};

use crate::stage::{Action, SECOND, Stage, id};

fn channel() -> ChannelName {
    ChannelName::new("c").unwrap()
}

fn range(origin: u16, first: u64, last: u64) -> StreamRange {
    let stream = StreamId { origin: id(origin), epoch: Epoch::new(1).unwrap(), channel: channel() };
    StreamRange::new(stream, Sequence::new(first).unwrap(), Sequence::new(last).unwrap()).unwrap()
}

/// Returns a flood frame with messages of `origin`.
fn flood(origin: u16, first: u64, payloads: Vec<Bytes>, route: Route) -> DataFrame {
    let batch = UnsignedBatch::new(Sequence::new(first).unwrap(), 1000 + first, payloads).unwrap();
    let stream = range(origin, 1, 1).stream().clone();
    let signature = peerchannel_wire::Signature::from_bytes([7; 64]);
    DataFrame::Flood(Flood { stream, hops: 1, route, batch: Arc::new(batch.sign(Some(signature))) })
}

/// Returns a node with neighbors 1 and 2 whose baseline is established.
fn stage() -> Stage {
    let mut stage = Stage::new(&Config::default());
    stage.connect_near([1, 2]);
    stage.run_for(10 * SECOND);
    stage
}

/// Returns the frames sent to a neighbor, filtered and mapped by `pick`.
fn sent<T>(stage: &Stage, to: u16, pick: impl Fn(&ControlFrame) -> Option<T>) -> Vec<T> {
    let frame = |(_, peer, action): &(_, u16, Action)| match action {
        Action::Send(frame) if *peer == to => pick(frame),
        _ => None,
    };
    stage.log.iter().filter_map(frame).collect()
}

fn answers(stage: &Stage, to: u16) -> Vec<HistoryAnswer> {
    sent(
        stage,
        to,
        |frame| if let ControlFrame::HistoryAnswer(answer) = frame { Some(answer.clone()) } else { None },
    )
}

fn pulls(stage: &Stage, to: u16) -> Vec<HistoryPull> {
    sent(
        stage,
        to,
        |frame| if let ControlFrame::HistoryPull(pull) = frame { Some(pull.clone()) } else { None },
    )
}

#[test]
fn history_responses_are_bounded_and_yield_to_live_data() {
    let mut stage = stage();
    let (one, two) = (stage.link(1), stage.link(2));
    for first in 1..=20 {
        let frame = flood(50, first, vec![Bytes::from(vec![0; 30_000])], Route::AllLinks);
        stage.input(Input::Data { link: one, frame });
    }
    stage.pushed.clear();
    let pull =
        |first| ControlFrame::HistoryPull(HistoryPull { nonce: 5, ranges: vec![range(50, first, 30)] });
    stage.control(two, pull(1));
    let served =
        stage.pushed.iter().filter(|(to, route)| (*to, *route) == (2, Route::History)).count() as u64;
    assert_eq!(served, 9, "256 KiB and the rest of a batch");
    let later = HistoryAnswer { nonce: 5, later: vec![range(50, 10, 30)], ..HistoryAnswer::default() };
    assert_eq!(answers(&stage, 2), [later]);
    // Messages that have not arrived yet are deferred, as is any pull while the queue is high.
    stage.control(two, pull(20));
    assert_eq!(answers(&stage, 2)[1].later, [range(50, 21, 30)]);
    stage.input(Input::QueueHigh { link: two, lane: Lane::Data });
    stage.control(two, pull(1));
    assert_eq!(answers(&stage, 2)[2].later, [range(50, 1, 30)]);
    // An unknown stream is reported as gone.
    stage.input(Input::QueueDrained { link: two, lane: Lane::Data });
    stage.control(two, ControlFrame::HistoryPull(HistoryPull { nonce: 6, ranges: vec![range(51, 1, 9)] }));
    assert_eq!(answers(&stage, 2)[3].gone, [range(51, 1, 9)]);
}

#[test]
fn history_requests_are_rate_limited_per_neighbor() {
    let mut stage = stage();
    let link = stage.link(1);
    for nonce in 0..1000 {
        let ask = HistoryAsk { nonce, channel: channel(), part: HistoryPart::Last(u32::MAX) };
        stage.control(link, ControlFrame::HistoryAsk(ask));
    }
    let listed = sent(&stage, 1, |frame| matches!(frame, ControlFrame::HistoryList(_)).then_some(()));
    assert_eq!(listed.len(), 512);
    assert!(stage.events.iter().any(|event| matches!(event, Event::Overloaded("questions for history"))));
}

#[test]
fn unsolicited_history_batch_is_ignored() {
    let mut stage = stage();
    let link = stage.link(1);
    let frame = flood(50, 1, vec![Bytes::from_static(b"x")], Route::History);
    stage.input(Input::Data { link, frame });
    assert_eq!((stage.node.stats().retained_bytes, stage.pushed.len()), (0, 0));
    assert!(stage.is_neighbor(1), "it may come late");
}

/// Requests history from two neighbors. Neighbor 1 is the attacker: it advertises a very long stream, and
/// answers pulls with `then`. Neighbor 2 has two messages. Returns the history and the seconds that the
/// request took.
fn history_with_attacker(then: fn(&mut Stage, HistoryPull)) -> (Vec<String>, u64) {
    let mut stage = stage();
    let (now, began) = (stage.now, stage.now);
    let nonce = stage.node.history(now, &channel(), History::Last(10), 8 << 20);
    stage.drain();
    for (n, ranges) in [(1, vec![range(60, 1, 1 << 50)]), (2, vec![range(61, 4, 5)])] {
        let link = stage.link(n);
        let list = HistoryList { nonce, ranges, ends: vec![], last: true };
        stage.control(link, ControlFrame::HistoryList(list));
    }
    let mut answered = [0, 0];
    while stage.histories.is_empty() {
        stage.run_for(SECOND / 20);
        for n in [1, 2_u16] {
            let all = pulls(&stage, n);
            for pull in all
                .into_iter()
                .skip(std::mem::replace(&mut answered[usize::from(n) - 1], pulls(&stage, n).len()))
            {
                if n == 1 {
                    then(&mut stage, pull);
                    continue;
                }
                let link = stage.link(2);
                let (here, gone) = pull.ranges.into_iter().partition(|range| range.stream().origin == id(61));
                let _: Vec<StreamRange> = here;
                let frame =
                    flood(61, 4, vec![Bytes::from_static(b"4"), Bytes::from_static(b"5")], Route::History);
                stage.input(Input::Data { link, frame });
                let answer = HistoryAnswer { nonce, gone, ..HistoryAnswer::default() };
                stage.control(link, ControlFrame::HistoryAnswer(answer));
            }
        }
    }
    let texts = stage.histories[0].items.iter().map(|item| match item {
        PastItem::Message(delivery) => String::from_utf8_lossy(&delivery.payload).into_owned(),
        PastItem::Gap { first, last, .. } => format!("{first}..{last}"),
    });
    (texts.collect(), stage.now.since(began).as_secs())
}

#[test]
fn lying_neighbor_cannot_alter_or_stall_history() {
    let honest = ["4", "5"];
    let silent = history_with_attacker(|_, _| ());
    assert_eq!(silent.0, honest);
    assert!(silent.1 <= 6, "{} s", silent.1);
    let refuses = history_with_attacker(|stage, pull| {
        let link = stage.link(1);
        let answer = HistoryAnswer { nonce: pull.nonce, gone: pull.ranges, ..HistoryAnswer::default() };
        stage.control(link, ControlFrame::HistoryAnswer(answer));
    });
    assert_eq!((refuses.0, refuses.1), (honest.map(str::to_owned).to_vec(), 0));
    let puts_off = history_with_attacker(|stage, pull| {
        let link = stage.link(1);
        let answer = HistoryAnswer { nonce: pull.nonce, later: pull.ranges, ..HistoryAnswer::default() };
        stage.control(link, ControlFrame::HistoryAnswer(answer));
    });
    assert_eq!(puts_off.0, honest);
    assert!(puts_off.1 <= 3, "{} s", puts_off.1);
}

/// A neighbor offers past messages but never sends them. The subscription's next cursor will be newer than
/// those messages, so no neighbor would offer them again. The node must therefore report them as a gap now.
#[test]
fn history_that_a_neighbor_offers_but_never_sends_is_reported_as_a_gap() {
    let mut stage = stage();
    let cursor = Cursor { channel: channel(), since_ms: 0, positions: [].into() };
    let nonce = stage.node.history(stage.now, &channel(), History::From(cursor), 8 << 20);
    stage.drain();
    let (link, listed) = (stage.link(1), range(60, 1, 9));
    let list = HistoryList { nonce, ranges: vec![listed.clone()], ends: vec![], last: true };
    stage.control(link, ControlFrame::HistoryList(list));
    stage.run_for(31 * SECOND);
    let (stream, first, last) = (listed.stream().clone(), listed.first(), listed.last());
    assert_eq!(
        stage.histories[0].items,
        [PastItem::Gap { stream, first, last, reason: GapReason::TimedOut, hearsay: true }]
    );
    assert!(
        !stage.histories[0].read.positions.keys().any(|(origin, _)| *origin == id(60)),
        "it may be a lie"
    );
}

#[test]
fn only_requested_messages_count_against_history_limit() {
    let mut stage = stage();
    let (link, frame) = (stage.link(1), flood(50, 1, vec![Bytes::from_static(b"x"); 200], Route::AllLinks));
    stage.input(Input::Data { link, frame });
    stage.node.history(stage.now, &channel(), History::Last(1), 20_000);
    stage.drain();
    assert_eq!(stage.histories[0].items.len(), 1);
}

/// Requests history from a busy neighbor, which sends 300 messages at four per second and defers every second
/// pull. Returns the length of the history.
fn from_a_busy_neighbor(bytes: usize) -> usize {
    let mut stage = Stage::without_audits(Config::default());
    stage.connect_near([1]);
    stage.run_for(10 * SECOND);
    let (link, nonce) =
        (stage.link(1), stage.node.history(stage.now, &channel(), History::Last(300), 16 << 20));
    stage.drain();
    let list = HistoryList { nonce, ranges: vec![range(60, 1, 300)], ends: vec![], last: true };
    stage.control(link, ControlFrame::HistoryList(list));
    let put_off = |first| {
        let later = vec![range(60, first, 301)];
        ControlFrame::HistoryAnswer(HistoryAnswer { nonce, later, ..HistoryAnswer::default() })
    };
    for sequence in 1..=300 {
        stage.control(link, put_off(sequence));
        stage.run_for(SECOND / 4);
        let frame = flood(60, sequence, vec![Bytes::from(vec![0; bytes])], Route::History);
        stage.input(Input::Data { link, frame });
        stage.control(link, put_off(sequence + 1));
    }
    stage.histories[0].items.len()
}

#[test]
fn history_timeout_is_extended_while_data_arrives_fast_enough() {
    assert_eq!(from_a_busy_neighbor(20_000), 300, "75 s at 80 kB/s");
    let trickled = from_a_busy_neighbor(10);
    assert!((115..125).contains(&trickled), "{trickled}: those of 30 s");
}

fn from_the_start() -> History {
    History::From(Cursor { channel: channel(), since_ms: 0, positions: [].into() })
}

fn begin(stage: &mut Stage, wanted: History) -> u64 {
    let nonce = stage.node.history(stage.now, &channel(), wanted, 8 << 20);
    stage.drain();
    nonce
}

fn lists(stage: &mut Stage, neighbor: u16, nonce: u64, ranges: Vec<StreamRange>) {
    let list = HistoryList { nonce, ranges, ends: vec![], last: true };
    stage.control(stage.link(neighbor), ControlFrame::HistoryList(list));
}

#[test]
fn node_accepts_a_late_offer_of_latest_values_or_of_history_after_a_cursor() {
    for wanted in [from_the_start(), History::Latest] {
        let mut stage = stage();
        let nonce = begin(&mut stage, wanted.clone());
        lists(&mut stage, 1, nonce, vec![]);
        stage.run_for(6 * SECOND);
        lists(&mut stage, 2, nonce, vec![range(60, 1, 1)]);
        stage.run_for(6 * SECOND);
        assert!(!pulls(&stage, 2).is_empty(), "{wanted:?}");
    }
}

#[test]
fn unanswered_history_request_goes_to_new_neighbor() {
    for wanted in [from_the_start(), History::Latest] {
        let mut stage = stage();
        let nonce = begin(&mut stage, wanted.clone());
        stage.run_for(12 * SECOND);
        stage.connect_near([3]);
        lists(&mut stage, 3, nonce, vec![range(60, 1, 1)]);
        stage.run_for(11 * SECOND);
        assert!(!pulls(&stage, 3).is_empty(), "{wanted:?}");
    }
}

#[test]
fn cursor_time_does_not_advance_if_no_neighbor_answers_the_history_request() {
    let mut stage = stage();
    begin(&mut stage, from_the_start());
    stage.run_for(31 * SECOND);
    assert_eq!(stage.histories[0].read.since_ms, 0);
}

#[test]
fn node_keeps_waiting_for_history_after_a_cursor_if_the_only_source_is_busy() {
    let mut stage = Stage::without_audits(Config::default());
    stage.connect_near([1]);
    stage.run_for(10 * SECOND);
    let (link, nonce) = (stage.link(1), begin(&mut stage, from_the_start()));
    lists(&mut stage, 1, nonce, vec![range(60, 1, 1)]);
    let answer =
        |later| ControlFrame::HistoryAnswer(HistoryAnswer { nonce, later, ..HistoryAnswer::default() });
    for _ in 0..40 {
        stage.control(link, answer(vec![range(60, 1, 1)]));
        stage.run_for(SECOND / 4);
    }
    stage.input(Input::Data { link, frame: flood(60, 1, vec![Bytes::from_static(b"x")], Route::History) });
    stage.control(link, answer(vec![]));
    assert!(matches!(stage.histories[0].items[..], [PastItem::Message(_)]), "{:?}", stage.histories);
}

#[test]
fn offered_value_that_never_arrives_is_reported_as_a_gap_unless_its_source_retracts_it() {
    for (refuses, gaps) in [(1, 1), (2, 0)] {
        let mut stage = stage();
        let nonce = begin(&mut stage, History::Latest);
        lists(&mut stage, 1, nonce, vec![]);
        lists(&mut stage, 2, nonce, vec![range(60, 1, 1)]);
        for _ in 0..31 {
            let answer = HistoryAnswer { nonce, gone: vec![range(60, 1, 1)], ..HistoryAnswer::default() };
            stage.control(stage.link(refuses), ControlFrame::HistoryAnswer(answer));
            stage.run_for(SECOND);
        }
        assert_eq!(stage.histories[0].items.len(), gaps, "neighbor {refuses} refuses");
    }
}

/// Two restarted nodes may connect to each other before they reach a publisher. Neither node then knows that
/// publisher's streams.
#[test]
fn cursor_keeps_its_newest_streams_even_if_no_neighbor_knows_them() {
    let mut stage = stage();
    let key = |epoch| (id(60), Epoch::new(epoch).unwrap());
    let positions = (1..=300).map(|epoch| (key(epoch), Sequence::new(10).unwrap())).collect();
    let nonce = begin(&mut stage, History::From(Cursor { channel: channel(), since_ms: 0, positions }));
    lists(&mut stage, 1, nonce, vec![]);
    lists(&mut stage, 2, nonce, vec![]);
    stage.run_for(2 * SECOND);
    let kept = stage.histories[0].read.positions.keys().filter(|(origin, _)| *origin == id(60));
    assert!(kept.copied().eq((45..=300).map(key)));
}

#[test]
fn old_message_pushed_during_a_history_request_is_added_to_the_history() {
    let mut stage = Stage::with(&Config::default(), 1, |me| me.wall_ms = 1_000_000);
    // Wall clocks decide only for neighbors that send no timelines.
    stage.features = stage.features & !peerchannel_wire::Features::CUSTODY;
    stage.connect_near([1]);
    stage.run_for(10 * SECOND);
    let (link, restarted) =
        (stage.link(1), Member { status: MemberStatus::Alive, record: stage.record(60, 2) });
    stage.control(link, ControlFrame::Members(vec![restarted]));
    let nonce = begin(&mut stage, from_the_start());
    stage.input(Input::Data { link, frame: flood(60, 1, vec![Bytes::from_static(b"x")], Route::AllLinks) });
    lists(&mut stage, 1, nonce, vec![range(60, 1, 1)]);
    stage.run_for(31 * SECOND);
    assert!(matches!(stage.histories[0].items[..], [PastItem::Message(_)]), "{:?}", stage.histories);
}

#[test]
fn node_sends_a_neighbor_one_request_for_each_concurrent_history_query() {
    let mut stage = stage();
    (0..100).for_each(|_| _ = begin(&mut stage, History::Latest));
    assert_eq!(stage.sent(1, |frame| matches!(frame, ControlFrame::HistoryAsk(_))).len(), 100);
}

#[test]
fn value_is_pulled_again_from_new_source_after_link_loss() {
    let mut stage = stage();
    let nonce = begin(&mut stage, History::Latest);
    lists(&mut stage, 1, nonce, vec![range(60, 1, 1)]);
    stage.run_for(2 * SECOND);
    assert_eq!(pulls(&stage, 1).len(), 1);
    stage.connect_near([3]);
    lists(&mut stage, 3, nonce, vec![range(60, 1, 1)]);
    stage.lose_link(1);
    stage.run_for(SECOND);
    assert_eq!(pulls(&stage, 3).len(), 1);
}
