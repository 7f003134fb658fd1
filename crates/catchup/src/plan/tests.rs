//! Tests of replay planning, with synthetic source listings.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use peerchannel_wire::{Epoch, Growth, ReplayEnd, ScanEnd, SequenceSet, Tier, UnsignedBatch, Watermark};

use super::*;
use crate::env::Source;
use crate::part::prefer_certain;

const NOW_MS: u64 = 1_000_000;

fn seq(number: u64) -> Sequence {
    Sequence::new(number).unwrap()
}

fn stream(origin: u8) -> StreamId {
    let (origin, epoch) = (NodeId::from_bytes([origin; 32]), Epoch::new(1).unwrap());
    StreamId { origin, epoch, channel: ChannelName::new("c").unwrap() }
}

/// One listed stream: the source's index, the publisher, the bounds of the held ranges, and the first message
/// of the requested history. Message `n` is published at `1000 * n` ms.
type Row<'a> = (usize, u8, &'a [u64], Option<u64>);

fn draft(planner: &Planner, rows: &[Row<'_>], cut: &Cut) -> Draft {
    planner.draft(&mut survey(rows), cut, &Cut::new())
}

fn survey(rows: &[Row<'_>]) -> Survey {
    let mut survey = Survey::default();
    survey.sources = vec![(Source { member: None, tier: Tier::Archive }, None); 2];
    for (source, origin, held, start) in rows {
        let listed = Listed {
            held: SequenceSet::from_bounds(held).unwrap(),
            last_ms: 1000 * held.last().unwrap(),
            start: start.map(|start| (seq(start), 1000 * start)),
            ..Listed::new(stream(*origin))
        };
        survey.add(*source, listed, None, |_| true);
    }
    survey
}

/// Makes the first plan. Returns its ranges as `(publisher, first, last)`, and the starting cursor.
fn plan(history: History, rows: &[Row<'_>], cut: &[(u8, u64)]) -> (Vec<(u8, u64, u64)>, Cursor) {
    let mut planner = Planner::new(stream(0).channel, history, NOW_MS, None);
    let cut = cut.iter().map(|(origin, at)| (stream(*origin), seq(*at))).collect();
    let (parts, additions) = planner.adopt(draft(&planner, rows, &cut), &cut);
    let reader = planner.reader(&additions);
    let range = |part: &Part| (part.stream.origin.as_bytes()[0], part.read.get() + 1, part.end.get());
    (parts.iter().map(range).collect(), reader.cursor().clone())
}

#[test]
fn last_n_messages_are_chosen_by_most_up_to_date_source() {
    let rows: [Row<'_>; 3] = [(0, 1, &[1, 8], Some(6)), (1, 1, &[1, 8], Some(8)), (1, 2, &[9, 10], Some(9))];
    assert_eq!(plan(History::Last(3), &rows, &[]).0, [(1, 8, 8), (2, 9, 10)]);
}

#[test]
fn earlier_messages_replace_the_selected_ones_that_arrive_live() {
    let first_messages = |rows: &[Row<'_>], cut: &[(u8, u64)]| {
        let mut planner = Planner::new(stream(0).channel, History::Last(8), NOW_MS, None);
        let cut = cut.iter().map(|(origin, at)| (stream(*origin), seq(*at))).collect();
        let mut survey = survey(rows);
        survey.sources = vec![(Source::memory(None), None); 2];
        let (parts, _) = planner.adopt(planner.draft(&mut survey, &cut, &Cut::new()), &cut);
        let first = |part: &Part| (part.stream.origin.as_bytes()[0], part.read.get() + 1);
        parts.iter().map(first).collect::<BTreeMap<_, _>>()
    };
    let busy: [Row<'_>; 2] = [(0, 1, &[1, 20], Some(17)), (0, 2, &[1, 30], Some(27))];
    assert_eq!(first_messages(&busy, &[(1, 17), (2, 29)]), [(1, 14), (2, 26)].into());
    let new_and_idle: [Row<'_>; 2] = [(0, 1, &[1, 20], None), (0, 2, &[1, 9], Some(2))];
    assert_eq!(first_messages(&new_and_idle, &[(1, 20), (2, 3)]), [(1, 16), (2, 1)].into());
}

#[test]
fn replay_of_zero_messages_still_fetches_those_that_the_core_has_not_received() {
    assert_eq!(plan(History::Last(0), &[(0, 1, &[1, 8], None)], &[(1, 6)]).0, [(1, 7, 8)]);
}

#[test]
fn replay_from_the_initial_cursor_selects_the_same_messages_as_the_original() {
    let rows: [Row<'_>; 3] =
        [(0, 1, &[1, 200], Some(100)), (0, 2, &[1, 50], None), (0, 3, &[300, 400], Some(300))];
    let (first, cursor) = plan(History::Since(Duration::from_secs(900)), &rows, &[]);
    assert_eq!(first, [(1, 100, 200), (3, 300, 400)]);
    assert_eq!(plan(History::From(cursor), &rows, &[]).0, first);
}

#[test]
fn replay_from_a_cursor_includes_the_unread_messages_of_every_stream() {
    let positions = [((stream(1).origin, stream(1).epoch), seq(3))].into();
    let cursor = Cursor { channel: stream(0).channel, since_ms: 160_000, positions };
    let rows: [Row<'_>; 2] = [(0, 1, &[5, 8], None), (0, 2, &[150, 200], Some(150))];
    assert_eq!(plan(History::From(cursor), &rows, &[(1, 9)]).0, [(1, 4, 9), (2, 1, 200)]);
}

#[test]
fn replay_of_zero_messages_still_fetches_those_published_after_subscribing() {
    let planner = Planner::new(stream(0).channel, History::Last(0), NOW_MS, None);
    let (cut, arrivals) = ([(stream(1), seq(8))].into(), [(stream(1), seq(5))].into());
    let part = &planner.draft(&mut Survey::default(), &cut, &arrivals).into_parts().0[0];
    assert_eq!((part.read, part.end), (seq(5), seq(8)));
}

#[test]
fn unread_range_stays_planned_when_no_source_lists_it() {
    let (mut planner, cut) =
        (Planner::new(stream(0).channel, History::Since(Duration::MAX), NOW_MS, None), Cut::new());
    let rows: [Row<'_>; 2] = [(0, 1, &[1, 9], Some(1)), (0, 2, &[1, 9], Some(1))];
    planner.adopt(draft(&planner, &rows, &cut), &cut);
    planner.advance(&stream(1), seq(3));
    planner.advance(&stream(2), seq(9));
    for rows in [&[][..], &[], &rows] {
        let (parts, _) = planner.adopt(draft(&planner, rows, &cut), &cut);
        assert_eq!(parts.iter().map(|part| (part.read, part.end)).collect::<Vec<_>>(), [(seq(3), seq(9))]);
    }
}

#[test]
fn replay_requests_a_stream_from_its_start_if_no_source_lists_it() {
    let cursor = Cursor { channel: stream(0).channel, since_ms: 160_000, positions: BTreeMap::new() };
    assert_eq!(plan(History::From(cursor), &[], &[(1, 500)]).0, [(1, 1, 500)]);
}

#[test]
fn incomplete_range_is_read_from_source_that_has_it_intact() {
    let set = |bounds| SequenceSet::from_bounds(bounds).unwrap();
    let offer = |held, doubtful| Offer {
        source: 0,
        expired: seq(0),
        held: set(held),
        doubtful: set(doubtful),
        last_ms: 0,
        start: None,
        growth: None,
        is_lookup: false,
    };
    let mut offers = [offer(&[1, 9], &[2, 3, 8, 8]), offer(&[1, 5], &[])];
    prefer_certain(&mut offers);
    assert_eq!(offers[0].held.to_bounds(), [1, 1, 4, 9]);
}

#[test]
fn only_ranges_missing_from_all_sources_are_holes() {
    let planner = Planner::new(stream(0).channel, History::Since(Duration::MAX), NOW_MS, None);
    let rows: [Row<'_>; 2] = [(0, 1, &[1, 3, 7, 9], Some(1)), (1, 1, &[3, 6], Some(3))];
    let draft = draft(&planner, &rows, &Cut::new());
    assert!(draft.holes().is_empty());
    let mut part = draft.into_parts().0.remove(0);
    assert_eq!((part.run_of(0), part.run_of(1), part.hole()), (Some(seq(3)), None, None));
    part.read = seq(3);
    part.withdraw(1, seq(5));
    assert_eq!(part.hole(), Some(seq(5)));
    let mut draft = Draft::of(&Survey::default(), &Ledger::default(), 0);
    draft.push(part);
    assert_eq!(draft.holes(), [stream(1).origin].into());
}

/// Returns the `(first, last)` ranges that catch-up plans for a running subscription if no source answers.
fn missed(planner: &mut Planner, standing: &Standing) -> Vec<(u64, u64)> {
    planner.follow(standing);
    let draft =
        planner.missed(&mut Survey::default(), &Live { cut: &Cut::new(), standing, silent: None, age_ms: 0 });
    draft.into_parts().0.iter().map(|part| (part.read.get() + 1, part.end.get())).collect()
}

#[test]
fn catch_up_still_fetches_missing_messages_after_a_source_overstates_a_stream() {
    let (mut planner, cut) = (Planner::new(stream(0).channel, History::Last(0), NOW_MS, None), Cut::new());
    let mut survey = Survey::default();
    survey.sources = vec![(Source { member: None, tier: Tier::Memory }, None)];
    survey.add(
        0,
        Listed { held: SequenceSet::from_bounds(&[1, 1 << 30]).unwrap(), ..Listed::new(stream(1)) },
        None,
        |_| true,
    );
    planner.adopt(planner.draft(&mut survey, &cut, &cut), &cut);
    let (read, holes) = ([(stream(1), seq(3))].into(), [(stream(1), seq(5))].into());
    assert_eq!(missed(&mut planner, &Standing { read, holes, ..Standing::default() }), [(4, 5)]);
}

#[test]
fn unread_messages_stay_in_the_plan_when_idle_streams_are_evicted() {
    let mut planner = Planner::new(stream(0).channel, History::Since(Duration::MAX), NOW_MS, None);
    planner.adopt(draft(&planner, &[(0, 1, &[1, 9], Some(1))], &Cut::new()), &Cut::new());
    assert_eq!(missed(&mut planner, &Standing { forgotten_ms: NOW_MS, ..Standing::default() }), [(1, 9)]);
}

#[test]
fn archive_that_answers_late_supplies_only_last_n_messages() {
    let (mut planner, cut) = (Planner::new(stream(0).channel, History::Last(3), NOW_MS, None), Cut::new());
    planner.adopt(draft(&planner, &[], &cut), &cut);
    assert_eq!(planner.window(), Window::Last(3));
    planner.fill_window(&survey(&[
        (0, 1, &[1, 9], Some(7)),
        (0, 2, &[1, 5], None),
        (0, 3, &[1, 1001], None),
    ]));
    assert_eq!([1, 2, 3].map(|origin| planner.position(&stream(origin))), [Some(seq(6)), Some(seq(5)), None]);
}

/// Returns the stream of an outbox run that began at `epoch_ms`, which also determines the publisher's key.
fn run(epoch_ms: u64) -> StreamId {
    StreamId { epoch: Epoch::new(epoch_ms).unwrap(), ..stream(u8::try_from(epoch_ms / 1000 % 256).unwrap()) }
}

/// Returns whether, at `now_ms`, a message of one outbox run waits for the run before it. `runs` holds the
/// start times of the earlier and the later run.
fn awaits(planner: &mut Planner, runs: (u64, u64), now_ms: u64) -> bool {
    awaits_at(planner, runs, Now { wall_ms: now_ms, age_ms: now_ms - NOW_MS })
}

fn awaits_at(planner: &mut Planner, (earlier_ms, later_ms): (u64, u64), now: Now) -> bool {
    let predecessor = Position { stream: run(earlier_ms), contiguous: seq(1) };
    let batch = UnsignedBatch::new(seq(1), later_ms, vec!["x".into()]).unwrap().following(Some(&predecessor));
    let logged = LoggedBatch { stream: run(later_ms), batch: Arc::new(batch.sign(None)), stored_ms: 0 };
    planner.await_predecessor(&logged, now).is_some()
}

#[test]
fn clock_jump_does_not_change_which_outbox_runs_the_reader_waits_for() {
    for wall_ms in [0, 2 * NOW_MS] {
        let (mut planner, now) =
            (Planner::live(stream(0).channel, NOW_MS, Cut::new()), Now { wall_ms, age_ms: 25_000 });
        let runs = [(500_000, 510_000), (480_000, 510_000)];
        assert_eq!(runs.map(|runs| awaits_at(&mut planner, runs, now)), [true, false]);
    }
}

#[test]
fn reader_waits_for_an_outbox_run_from_before_both_clocks_jumped() {
    let now = Now { wall_ms: 2 * NOW_MS + 25_000, age_ms: 25_000 };
    let mut planner = Planner::live(stream(0).channel, NOW_MS, Cut::new());
    planner.redate(now.wall_ms, now.age_ms);
    let runs = [NOW_MS - 10_000, NOW_MS + 10_000, NOW_MS + 500_000];
    let waits = runs.map(|earlier_ms| awaits_at(&mut planner, (earlier_ms, now.wall_ms), now));
    assert_eq!(waits, [false, true, false]);
}

#[test]
fn reader_waits_only_for_recent_outbox_runs_if_publisher_clock_is_slow() {
    let mut planner = Planner::live(stream(0).channel, NOW_MS, Cut::new());
    let runs = [(500_000, 510_000), (490_000, 500_000), (480_000, 490_000)];
    assert_eq!(runs.map(|runs| awaits(&mut planner, runs, NOW_MS + 25_000)), [true, true, false]);
}

#[test]
fn reader_stops_waiting_for_an_outbox_run_that_predates_the_subscription() {
    let (earlier, standing) = (run(500_000), Standing::default());
    let mut planner = Planner::live(stream(0).channel, NOW_MS, [(earlier.clone(), seq(1))].into());
    assert!(awaits(&mut planner, (500_000, 510_000), NOW_MS + 25_000));
    let mut survey = survey(&[]);
    let listed = Listed { held: SequenceSet::from_bounds(&[1, 1]).unwrap(), ..Listed::new(earlier) };
    survey.add(0, listed, Some(Growth::default()), |_| true);
    let live = Live { cut: &Cut::new(), standing: &standing, silent: None, age_ms: 25_000 };
    assert!(planner.adopt_missed(planner.missed(&mut survey, &live)).is_empty());
    assert!(!awaits(&mut planner, (500_000, 510_000), NOW_MS + 25_000));
}

#[test]
fn reader_waits_for_an_old_outbox_run_while_an_archive_is_absent() {
    let (mut planner, cut) = (Planner::new(stream(0).channel, History::Last(9), NOW_MS, None), Cut::new());
    planner.adopt(draft(&planner, &[], &cut), &cut);
    let mut survey = survey(&[]);
    planner.review(&survey, NOW_MS);
    assert!(!awaits(&mut planner, (500_000, 900_000), NOW_MS), "no archive is expected");
    survey.note_archive(survey.sources[0].0, None, None, &Channels::All);
    planner.review(&survey, NOW_MS);
    assert!(awaits(&mut planner, (500_000, 900_000), NOW_MS));
}

/// Returns the first message that catch-up reads at `now_ms` from an archive with messages 1 to 9. The
/// subscription began at 5 s and requested no history.
fn plain_start(growth: Growth, start: Option<u64>, standing: &Standing, now_ms: u64) -> Option<u64> {
    let (mut planner, mut survey) = (Planner::live(stream(0).channel, 5000, Cut::new()), survey(&[]));
    let (held, start) = ([(seq(1), seq(9))].into_iter().collect(), start.map(|at| (seq(at), 1000 * at)));
    survey.add(0, Listed { held, start, last_ms: 9000, ..Listed::new(stream(1)) }, Some(growth), |_| true);
    planner.follow(standing);
    let live = Live { cut: &Cut::new(), standing, silent: None, age_ms: now_ms - 5000 };
    planner.adopt_missed(planner.missed(&mut survey, &live)).first().map(|part| part.read.get() + 1)
}

#[test]
fn catch_up_does_not_treat_messages_as_new_because_of_future_timestamps() {
    let start = |now_ms| plain_start(Growth::default(), Some(5), &Standing::default(), now_ms);
    assert_eq!([9000, 8000].map(start), [Some(5), None]);
}

#[test]
fn catch_up_skips_old_messages_even_if_the_archive_has_just_fetched_them() {
    let mut growth = Growth::default();
    growth.stored_since = Some(seq(1));
    assert_eq!(
        [None, Some(5)].map(|at| plain_start(growth, at, &Standing::default(), 9000)),
        [None, Some(5)]
    );
}

#[test]
fn catch_up_skips_old_missing_messages_only_if_the_stream_has_delivered_nothing() {
    let (read, holes) = ([(stream(1), seq(2))].into(), [(stream(1), seq(9))].into());
    let mut standing = Standing { read, holes, ..Standing::default() };
    assert_eq!(plain_start(Growth::default(), Some(5), &standing, 9000), Some(3));
    standing.undelivered.insert(stream(1));
    assert_eq!(plain_start(Growth::default(), Some(5), &standing, 9000), Some(5));
}

#[test]
fn catch_up_skips_messages_that_were_archived_before_the_subscription_began() {
    let (read, holes) = ([(stream(1), seq(3))].into(), [(stream(1), seq(6))].into());
    let standing = Standing { read, holes, undelivered: [stream(1)].into(), ..Standing::default() };
    let unread = |through_ms| {
        let (mut planner, mut survey) = (Planner::live(stream(0).channel, 30_000, Cut::new()), survey(&[]));
        let (held, mut growth) = ([(seq(1), seq(6))].into_iter().collect(), Growth::default());
        (growth.before, growth.through, growth.through_ms) = (seq(6), seq(6), through_ms);
        survey.add(0, Listed { held, last_ms: 12_000, ..Listed::new(stream(1)) }, Some(growth), |_| true);
        survey.note_page(0, ScanEnd::new(Watermark::new(NonZeroU64::MIN, 1, 1), 55_000));
        survey.note_end(0, ReplayEnd::default());
        planner.follow(&standing);
        let live = Live { cut: &Cut::new(), standing: &standing, silent: None, age_ms: 25_000 };
        planner.adopt_missed(planner.missed(&mut survey, &live)).len()
    };
    assert_eq!([12_000, 31_000].map(unread), [0, 1]);
}

#[test]
fn catch_up_still_fetches_a_missed_message_after_the_clocks_jump_ahead() {
    let (read, holes) = ([(stream(1), seq(0))].into(), [(stream(1), seq(1))].into());
    let standing = Standing { read, holes, undelivered: [stream(1)].into(), ..Standing::default() };
    let mut planner = Planner::live(stream(0).channel, 30_000, Cut::new());
    let mut unread = |before, live_since, now_ms| {
        let (mut survey, mut growth) = (survey(&[]), Growth::default());
        (growth.before, growth.through, growth.through_ms) = (before, seq(1), 31_000);
        (growth.stored_since, growth.live_since) = (live_since, live_since);
        let held = [(seq(1), seq(1))].into_iter().collect();
        survey.add(0, Listed { held, last_ms: 31_000, ..Listed::new(stream(1)) }, Some(growth), |_| true);
        survey.note_page(0, ScanEnd::new(Watermark::new(NonZeroU64::MIN, 1, 1), now_ms));
        survey.note_end(0, ReplayEnd::default());
        planner.redate(now_ms, 25_000);
        planner.follow(&standing);
        let live = Live { cut: &Cut::new(), standing: &standing, silent: None, age_ms: 25_000 };
        planner.adopt_missed(planner.missed(&mut survey, &live)).len()
    };
    assert_eq!(unread(seq(0), Some(seq(1)), 55_000), 1);
    assert_eq!(unread(seq(1), None, NOW_MS), 1, "the read failed, and both clocks stepped ahead");
}

#[test]
fn catch_up_does_not_skip_the_start_of_a_stream_that_the_archive_lacks() {
    let (read, holes) = ([(stream(1), seq(0))].into(), [(stream(1), seq(9))].into());
    let standing = Standing { read, holes, undelivered: [stream(1)].into(), ..Standing::default() };
    let (mut planner, mut survey) = (Planner::live(stream(0).channel, 500, Cut::new()), survey(&[]));
    let (held, mut growth) = ([(seq(6), seq(9))].into_iter().collect(), Growth::default());
    growth.stored_since = Some(seq(6));
    let listed = Listed { held, start: Some((seq(6), 6000)), last_ms: 9000, ..Listed::new(stream(1)) };
    survey.add(0, listed, Some(growth), |_| true);
    planner.follow(&standing);
    let live = Live { cut: &Cut::new(), standing: &standing, silent: None, age_ms: 9000 };
    assert_eq!(planner.adopt_missed(planner.missed(&mut survey, &live))[0].read, seq(0));
}

#[test]
fn messages_evicted_by_archive_are_read_from_memory() {
    let (planner, mut survey) =
        (Planner::live(stream(0).channel, 0, Cut::new()), survey(&[(1, 1, &[1, 9], Some(1))]));
    survey.sources[1].0.tier = Tier::Memory;
    let (held, start) = ([(seq(6), seq(9))].into_iter().collect(), Some((seq(6), 6000)));
    let listed = Listed { expired: seq(5), held, start, last_ms: 9000, ..Listed::new(stream(1)) };
    survey.add(0, listed, Some(Growth::default()), |_| true);
    let live = Live { cut: &Cut::new(), standing: &Standing::default(), silent: None, age_ms: 9000 };
    let part = planner.missed(&mut survey, &live).into_parts().0.remove(0);
    assert_eq!((part.read, part.hole()), (seq(0), None));
}

/// Returns the state of a resumed cursor that has dropped the positions of streams from the first 600 s.
fn compacted() -> Planner {
    let mut cursor = Cursor { channel: stream(0).channel, since_ms: 100_000, positions: BTreeMap::new() };
    let mut coverage = cursor.coverage();
    coverage.horizon_ms = 600_000;
    cursor.set_coverage(&coverage);
    Planner::new(stream(0).channel, History::From(cursor), NOW_MS, None)
}

#[test]
fn reader_waits_for_an_outbox_run_missing_from_its_cursor_only_if_it_is_unread() {
    for (before, is_unread) in [(seq(1), false), (Sequence::ZERO, true)] {
        let mut planner = compacted();
        assert!(awaits(&mut planner, (500_000, 900_000), NOW_MS));
        let mut survey = survey(&[]);
        assert_eq!(planner.wanted(&survey, &Cut::new()), [run(500_000)]);

        let listed = Listed { held: SequenceSet::from_bounds(&[1, 1]).unwrap(), ..Listed::new(run(500_000)) };
        let mut growth = Growth::default();
        (growth.before, growth.through) = (before, seq(1));
        survey.add(0, listed, Some(growth), |_| true);
        planner.adopt(planner.draft(&mut survey, &Cut::new(), &Cut::new()), &Cut::new());
        assert_eq!(awaits(&mut planner, (500_000, 900_000), NOW_MS), is_unread);
    }
}
