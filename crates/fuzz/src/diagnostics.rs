//! A fuzz target for diagnostics replies. Any frame that decodes must survive an encoding round trip.

use std::time::Duration;

use peerchannel_wire::limits::DIAGNOSTICS_REPLY_MAX;
use peerchannel_wire::{
    Diagnostics, DiagnosticsReply, FrameDecoder, LinkDiagnostics, NodeId, PathKind, RuleDiagnostics,
};

pub(crate) fn run(input: &[u8]) {
    if let Some(reply) = decode(input) {
        assert_eq!(decode(&reply.encode()), Some(reply));
    }
}

fn decode(framed: &[u8]) -> Option<DiagnosticsReply> {
    let mut decoder = FrameDecoder::new(DIAGNOSTICS_REPLY_MAX);
    decoder.push(framed);
    DiagnosticsReply::decode(decoder.next_frame().ok()??).ok()
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut report = Diagnostics::default();
    report.version = "0.1.0".to_owned();
    report.archive.get_or_insert_default().rules.push(RuleDiagnostics::default());
    report.links =
        vec![LinkDiagnostics::new(NodeId::from_bytes([2; 32]), Duration::from_millis(3), PathKind::Relayed)];
    [DiagnosticsReply::Report(report), DiagnosticsReply::Busy]
        .iter()
        .map(|reply| reply.encode().to_vec())
        .collect()
}
