//! The unit that the swarm offers and pulls: a batch, or one chunk of a large message.

use peerchannel_wire::limits::EXTENSION_STREAMS_MAX;
use peerchannel_wire::{ChunkId, ControlFrame, Extension, Flood, StreamRange};

use crate::broadcast::env::Env;
use crate::input::LinkId;

/// A batch, or one chunk of the large message that a batch holds.
///
/// An offer of a large message's batch covers all of its chunks, and a pull of it is answered with the manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) batch: StreamRange,
    pub(crate) chunk: Option<usize>,
}

impl Piece {
    pub(crate) const fn whole(batch: StreamRange) -> Self {
        Self { batch, chunk: None }
    }

    pub(crate) fn of_flood(flood: &Flood) -> Option<Self> {
        StreamRange::new(flood.stream.clone(), flood.batch.first(), flood.batch.last()).map(Self::whole)
    }

    pub(crate) fn of_chunk(id: ChunkId) -> Option<Self> {
        let batch = StreamRange::new(id.stream, id.sequence, id.sequence)?;
        Some(Self { batch, chunk: Some(id.index) })
    }

    fn chunk_id(&self) -> Option<ChunkId> {
        Some(ChunkId::new(self.batch.stream().clone(), self.batch.first(), self.chunk?))
    }
}

pub(super) fn send_offers(env: &mut Env<'_>, to: LinkId, pieces: &[Piece]) {
    for run in runs(pieces) {
        let frame = match run {
            Run::Batches(batches) => Extension::Have(batches),
            Run::Chunks(chunks) => Extension::HaveChunks(chunks),
        };
        env.links.send_extension(env.cx, to, &frame);
    }
}

pub(super) fn send_pulls(env: &mut Env<'_>, to: LinkId, pieces: &[Piece]) {
    for run in runs(pieces) {
        match run {
            Run::Batches(batches) => env.cx.send_control(to, ControlFrame::Pull(batches)),
            Run::Chunks(chunks) => env.links.send_extension(env.cx, to, &Extension::PullChunks(chunks)),
        }
    }
}

/// Consecutive pieces that fit into one frame.
enum Run {
    Batches(Vec<StreamRange>),
    Chunks(Vec<ChunkId>),
}

/// Divides pieces into frames, and keeps their order.
fn runs(pieces: &[Piece]) -> impl Iterator<Item = Run> {
    let kinds = pieces.chunk_by(|one, next| one.chunk.is_some() == next.chunk.is_some());
    kinds.flat_map(|kind| kind.chunks(EXTENSION_STREAMS_MAX)).map(|run| {
        let chunks: Option<Vec<ChunkId>> = run.iter().map(Piece::chunk_id).collect();
        chunks
            .map_or_else(|| Run::Batches(run.iter().map(|piece| piece.batch.clone()).collect()), Run::Chunks)
    })
}
