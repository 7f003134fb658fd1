//! Passing a replay request on to a member that the reader cannot reach, as a gateway does.
//!
//! A reader trusts an archive further than a neighbor, so a request for an archive passes only through a member that has
//! the right to be one.

use std::sync::Arc;

use peerchannel_catchup::Source;
use peerchannel_wire::{
    Channels, NodeId, ReplayEnd, ReplayQuery, ReplayReply, ReplayRequest, Right, Rights, Tier, Window,
};

use super::permitted::Permitted;
use crate::host::Host;
use crate::net::MemberStream;
use crate::replay::{FrameReader, Reading, SESSION_TIMEOUT, SessionError, write_reply};

pub(super) async fn forward(
    host: &Arc<Host>,
    frames: &mut FrameReader<MemberStream>,
    member: NodeId,
) -> Result<(), SessionError> {
    let request = frames.request(SESSION_TIMEOUT).await?;
    let stream = frames.stream();
    let source = match forwarded_tier(host.info().rights(), stream.rights(), &request) {
        Some(Tier::Memory) => Source::memory(Some(member)),
        Some(Tier::Archive) => Source::archive(Some(member)),
        None => return Err(SessionError::Failed("this member cannot pass that request on".to_owned())),
    };
    let mut reading = Reading::open_directly(host, source, request).await?;
    // Until now, the reader may still choose a direct connection.
    write_reply(stream, &ReplayReply::End(ReplayEnd::default())).await?;
    let mut permitted = Permitted::new(stream.rights().clone(), stream.member());
    loop {
        let frame = reading.next().await?;
        let is_last = matches!(frame, ReplayReply::End(_));
        for frame in permitted.filter(frame) {
            write_reply(stream, &frame).await?;
        }
        if is_last {
            return Ok(());
        }
    }
}

/// Returns the tier of a request, if the answer to a member with `own` rights is right for the `reader`, once the batches
/// that it may not read are left out.
fn forwarded_tier(own: &Rights, reader: &Rights, request: &ReplayRequest) -> Option<Tier> {
    // The member counts only the messages that the requester may read.
    let counts_alike = |query: &ReplayQuery| reads(own, &query.channels) && reads(reader, &query.channels);
    let lists_alike = |query: &ReplayQuery| !matches!(query.window, Window::Last(1..)) || counts_alike(query);
    let may_archive = own.holds(&Right::Archive);
    let gets = |channels: &Channels| may_archive || reads(own, channels);
    let (tier, is_alike) = match request {
        ReplayRequest::List(tier, query) => (*tier, lists_alike(query)),
        ReplayRequest::Scan(tier, scan) => (*tier, lists_alike(&scan.query)),
        ReplayRequest::Summary(tier, query) => (*tier, counts_alike(query)),
        ReplayRequest::Values(tier, query) => (*tier, gets(&query.channels)),
        ReplayRequest::ValuesAndDamage(query) => (Tier::Archive, gets(&query.channels)),
        ReplayRequest::Lookup(tier, lookup) => {
            (*tier, lookup.keys.keys().all(|(channel, _)| gets(&Channels::One(channel.clone()))))
        }
        ReplayRequest::Read(tier, ranges) => {
            (*tier, ranges.iter().all(|range| gets(&Channels::One(range.stream().channel.clone()))))
        }
        _ => return None,
    };
    (is_alike && (tier == Tier::Memory || may_archive)).then_some(tier)
}

fn reads(rights: &Rights, channels: &Channels) -> bool {
    match channels {
        Channels::One(channel) => rights.may_read(channel),
        Channels::Matching(pattern) => rights.holds(&Right::Read(pattern.clone())),
        Channels::All => !rights.is_restricted(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query() -> ReplayQuery {
        ReplayQuery::new(Channels::Matching("s/#".parse().unwrap()))
    }

    fn is_forwarded(own: &str, reader: &str, request: &ReplayRequest) -> bool {
        forwarded_tier(&own.parse().unwrap(), &reader.parse().unwrap(), request).is_some()
    }

    #[test]
    fn messages_are_counted_only_for_a_gateway_and_a_reader_that_may_both_read_all() {
        let last = ReplayRequest::List(Tier::Memory, ReplayQuery { window: Window::Last(5), ..query() });
        for request in [last, ReplayRequest::Summary(Tier::Memory, query())] {
            assert!(is_forwarded("read:s/#", "read:s/#", &request));
            assert!(!is_forwarded("read:s/a", "read:s/#", &request));
            assert!(!is_forwarded("read:s/#", "read:s/a", &request));
        }
        assert!(is_forwarded("read:s/a", "read:s/a", &ReplayRequest::List(Tier::Memory, query())));
    }

    #[test]
    fn request_for_an_archive_passes_only_through_a_member_that_may_be_one() {
        let request = ReplayRequest::List(Tier::Archive, query());
        assert!(!is_forwarded("read:#", "read:#", &request));
        assert!(is_forwarded("archive", "read:#", &request));
    }
}
