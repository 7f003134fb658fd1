//! The receiving side of a link, as a stream of decoded events that the driver polls in its own task.

use std::panic::AssertUnwindSafe;

use futures_util::stream::{self, BoxStream, Stream, StreamExt as _};
use peerchannel_mesh::{LinkId, LinkLoss};
use peerchannel_transport::{
    CloseReason, ConnectionLost, Lane, Link, LinkEvent as TransportEvent, LinkLost, LinkReader,
};
use peerchannel_wire::{ControlFrame, DataFrame, LaneDecoder, decode_volatile};

use crate::net::{Arrival, LinkEvent};

/// The events of one link. The last is [`LinkEvent::Closed`].
pub(super) type LinkEvents = BoxStream<'static, Arrival>;

struct Decoder {
    link: Link,
    reader: LinkReader,
    interactive: LaneDecoder,
    bulk: LaneDecoder,
}

/// Returns the events of a link. A panic while reading or decoding closes only that link.
pub(super) fn events(id: LinkId, link: Link, reader: LinkReader) -> LinkEvents {
    let decoder =
        Decoder { link: link.clone(), reader, interactive: LaneDecoder::new(), bulk: LaneDecoder::new() };
    // Boxed, because the stream moves its state for every event.
    let events = stream::unfold(Some(Box::new(decoder)), |decoder| async move {
        let mut decoder = decoder?;
        let event = decoder.next().await;
        let is_open = !matches!(event, LinkEvent::Closed(_));
        Some((event, is_open.then_some(decoder)))
    });
    contain_panic(id, events, move || link.close(CloseReason::Abandoned))
}

/// Replaces a panic of `events` by a call of `close` and a final event.
fn contain_panic(
    id: LinkId,
    events: impl Stream<Item = LinkEvent> + Send + 'static,
    close: impl Fn() + Send + 'static,
) -> LinkEvents {
    let arrival = move |event: Result<LinkEvent, _>| {
        let event = event.unwrap_or_else(|_| {
            tracing::error!(target: super::LOG_TARGET, "a link's reader panicked");
            close();
            LinkEvent::Closed(LinkLoss::ClosedLocally)
        });
        Arrival::Link { link: id, event }
    };
    AssertUnwindSafe(events).catch_unwind().map(arrival).boxed()
}

impl Decoder {
    /// Waits for the next event. A frame that cannot be decoded closes the link.
    async fn next(&mut self) -> LinkEvent {
        let event = loop {
            break match self.reader.recv().await {
                TransportEvent::Frames { lane: Lane::Control, frames, permit } => {
                    let decoded: Result<_, _> = frames.into_iter().map(ControlFrame::decode).collect();
                    decoded.map(|frames| LinkEvent::Control { frames, permit })
                }
                TransportEvent::Frames { lane, frames, permit } => {
                    let decoder = if lane == Lane::Bulk { &mut self.bulk } else { &mut self.interactive };
                    let decoded: Result<_, _> =
                        frames.into_iter().map(|frame| decoder.decode(frame)).collect();
                    decoded.map(|frames| LinkEvent::Data { frames, permit })
                }
                TransportEvent::Datagram(datagram) => decode_volatile(datagram)
                    .map(|volatile| LinkEvent::Volatile(Box::new(DataFrame::Volatile(volatile)))),
                TransportEvent::LaneFinished(_) => Ok(LinkEvent::LaneFinished),
                TransportEvent::Drained(lane) => Ok(LinkEvent::Drained(lane)),
                TransportEvent::Closed(lost) => Ok(LinkEvent::Closed(loss(&lost))),
                _ => continue,
            };
        };
        event.unwrap_or_else(|error| {
            self.link.close(CloseReason::ProtocolViolation);
            LinkEvent::Closed(LinkLoss::BadFrame(error.to_string()))
        })
    }
}

fn loss(lost: &LinkLost) -> LinkLoss {
    match lost {
        LinkLost::Finished | LinkLost::ClosedLocally(_) => LinkLoss::ClosedLocally,
        LinkLost::FinishedByPeer => LinkLoss::ClosedByPeer(String::new()),
        LinkLost::ClosedByPeer(reason) => LinkLoss::ClosedByPeer(reason.to_string()),
        LinkLost::Violation(violation) => LinkLoss::BadFrame(violation.to_string()),
        LinkLost::FinishTimedOut | LinkLost::Connection(ConnectionLost::IdleTimeout) => LinkLoss::TimedOut,
        LinkLost::Connection(ConnectionLost::ClosedLocally(_)) => LinkLoss::ClosedLocally,
        LinkLost::Connection(ConnectionLost::Reset) => LinkLoss::Reset,
        LinkLost::Connection(ConnectionLost::ClosedByPeer(reason)) => {
            LinkLoss::ClosedByPeer(reason.to_string())
        }
        other => LinkLoss::ClosedByPeer(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn panic_of_a_reader_closes_its_link() {
        let (closed, was_closed) = mpsc::channel();
        let events = stream::repeat_with(|| panic!("a bug in the decoder"));
        let arrivals: Vec<_> =
            contain_panic(LinkId(3), events, move || closed.send(()).unwrap()).collect().await;
        assert!(matches!(arrivals[..], [Arrival::Link { link: LinkId(3), event: LinkEvent::Closed(_) }]));
        assert_eq!(was_closed.try_iter().count(), 1);
    }
}
