//! A fuzz target for the decoders of stream frames and datagrams.
//!
//! The first input byte selects the decoder. Any frame that decodes is valid by construction, so it must
//! survive a round trip.

use bytes::Bytes;
use peerchannel_wire::{
    ControlFrame, FrameDecoder, LaneDecoder, LaneEncoder, LaneHeader, decode_volatile, limits, split_datagram,
};

use crate::corpus;

pub(crate) fn run(input: &[u8]) {
    let Some((reader, bytes)) = input.split_first() else { return };
    match reader % 5 {
        0 => {
            let Ok(frame) = ControlFrame::decode(Bytes::copy_from_slice(bytes)) else { return };
            let again = ControlFrame::decode(unframed(&frame.encode())).expect("it was valid");
            assert_eq!(again, frame);
        }
        1 => {
            let mut lane = LaneDecoder::new();
            // Later frames refer to the stream that the lane's first frame declares.
            let (_, first) =
                corpus::golden_bodies().find(|(name, _)| *name == "flood_first_use").expect("known");
            lane.decode(first.into()).expect("golden");
            let Ok(frame) = lane.decode(Bytes::copy_from_slice(bytes)) else { return };
            if let Some(encoded) = LaneEncoder::new().encode(&frame) {
                let bytes = [&encoded.head[..], &encoded.body[..]].concat();
                let again = LaneDecoder::new().decode(unframed(&bytes)).expect("it was valid");
                assert_eq!(again, frame);
            }
        }
        2 => drop(LaneHeader::decode(Bytes::copy_from_slice(bytes))),
        3 => {
            if let Ok((_, rest)) = split_datagram(Bytes::copy_from_slice(bytes)) {
                drop(decode_volatile(rest));
            }
        }
        _ => stream(bytes),
    }
}

/// Checks that a byte stream yields the same frames regardless of how it is chunked.
fn stream(bytes: &[u8]) {
    let read = |portion: usize| {
        let mut decoder = FrameDecoder::new(limits::CONTROL_FRAME_MAX);
        let mut frames = Vec::new();
        for part in bytes.chunks(portion) {
            decoder.push(part);
            assert!(decoder.pending() <= bytes.len(), "it holds what arrived");
            loop {
                match decoder.next_frame() {
                    Ok(Some(frame)) => frames.push(frame),
                    Ok(None) => break,
                    Err(_) => return frames,
                }
            }
        }
        frames
    };
    assert_eq!(read(usize::MAX), read(3));
}

/// Strips the length prefix from a locally encoded frame.
fn unframed(bytes: &[u8]) -> Bytes {
    let mut decoder = FrameDecoder::new(limits::BULK_FRAME_MAX);
    decoder.push(bytes);
    decoder.next_frame().expect("a length").expect("a whole frame")
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let reader = |name: &str| match name {
        "volatile_datagram" => 3,
        name if name.starts_with("lane_header") => 2,
        name if name.starts_with("flood") || ["local", "large", "chunk"].contains(&name) => 1,
        _ => 0,
    };
    let bodies = corpus::golden_bodies().map(|(name, body)| [&[reader(name)][..], &body].concat());
    let streams = corpus::golden().take(4).map(|(_, frame)| [&[4][..], &frame, &frame].concat());
    bodies.chain(streams).collect()
}
