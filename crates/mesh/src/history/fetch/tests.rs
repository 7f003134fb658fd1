//! Tests of the size limits and the message order of a history fetch.

use super::*;

#[test]
fn fetch_limits_how_many_keyed_values_a_neighbor_can_add() {
    let key = |n| (NodeId::from_bytes([n; 32]), Epoch::new(1).unwrap());
    let channel = ChannelName::new("c").unwrap();
    let mut fetch = Fetch::new(channel, Wanted::Latest, (key(0), Sequence::ZERO), true, 1 << 20);
    fetch.begin(Time::ZERO, 0, std::iter::empty());
    for frame in 0..200_u64 {
        let value = |n: u64| {
            let sequence = Sequence::new(1 + 2 * (256 * frame + n)).unwrap();
            StreamRange::new(fetch.stream(key(1)), sequence, sequence).unwrap()
        };
        let named: Vec<StreamRange> = (0..256).map(value).collect();
        fetch.add_listed_ranges(None, &named, &[]);
    }
    assert_eq!(fetch.missing().len() as u64, VALUES_MAX);
}

fn started(wanted: Wanted) -> Fetch {
    let own = ((NodeId::from_bytes([0; 32]), Epoch::new(1).unwrap()), Sequence::ZERO);
    let mut fetch = Fetch::new(ChannelName::new("c").unwrap(), wanted, own, true, 1 << 20);
    fetch.begin(Time::ZERO, 0, std::iter::empty());
    fetch
}

/// Simulates a neighbor that lists the first message of a stream with the given epoch.
fn offer(fetch: &mut Fetch, link: u64, epoch: u64) -> Key {
    let (key, first) = ((NodeId::from_bytes([1; 32]), Epoch::new(epoch).unwrap()), Sequence::ZERO.next());
    let range = StreamRange::new(fetch.stream(key), first, first).unwrap();
    fetch.add_listed_ranges(Some(LinkId(link)), &[range], &[]);
    key
}

#[test]
fn value_is_reported_as_one_gap_if_all_neighbors_offering_it_disconnect() {
    let mut fetch = started(Wanted::Latest);
    for link in 0..1000 {
        offer(&mut fetch, link, 1);
        fetch.forget_link(LinkId(link));
    }
    assert!(fetch.parts.values().all(|part| part.offered.is_empty()));
    assert!(matches!(fetch.assemble(|_, _, _, _| true).0[..], [(_, HistoryItem::Gap { .. })]));
}

#[test]
fn history_is_ordered_by_epoch_even_if_the_publisher_clock_went_back() {
    let cases = [(Wanted::Latest, &[2][..]), (Wanted::Last(1), &[2]), (Wanted::Since(0), &[1, 2])];
    for (wanted, expected) in cases {
        let mut fetch = started(wanted);
        for (epoch, ms) in [(1, 50), (2, 10)] {
            let key = offer(&mut fetch, epoch, epoch);
            let batch = peerchannel_wire::UnsignedBatch::new(Sequence::ZERO.next(), ms, vec!["x".into()]);
            fetch.insert(key, &Arc::new(batch.unwrap().with_keys(vec![(0, "k".into())]).sign(None)), 1);
        }
        let (items, _) = fetch.assemble(|_, _, _, _| true);
        assert_eq!(items.iter().map(|(key, _)| key.1.get()).collect::<Vec<_>>(), expected);
    }
}
