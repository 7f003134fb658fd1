//! The upload of an object to one member. This node sends the pieces that the member requests, and announces
//! pieces as they become available.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use peerchannel::MemberStream;
use tokio::time::{Instant, sleep_until, timeout};

use crate::bits::Bits;
use crate::frames::{self, FrameBody, PieceFrame};
use crate::object::Object;
use crate::offer::Receipt;
use crate::refusal::Refusal;

/// Timeout for a peer that neither requests nor reads pieces. Such a peer occupies an upload slot that other
/// members wait for.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The receiver's answer: a receipt if it stored the file, or its refusal.
pub(crate) type Verdict = Result<Receipt, Refusal>;

/// Serves `object` until the peer finishes. Returns the peer's verdict, if it sent one.
pub(crate) async fn serve(object: Arc<Object>, stream: MemberStream) -> io::Result<Option<Verdict>> {
    let (mut reading, mut writing) = tokio::io::split(stream);
    let mut here = object.here.subscribe();
    let mut advertised = here.borrow_and_update().clone();
    timeout(IDLE_TIMEOUT, frames::write(&mut writing, FrameBody::Pieces(advertised.to_bytes()))).await??;
    let mut until = Instant::now() + IDLE_TIMEOUT;
    // Reading a frame is not cancel safe, so the future is kept across `select!` iterations.
    let mut next = Box::pin(next(&mut reading));
    loop {
        tokio::select! {
            asked = &mut next => {
                let (asked, reading) = asked;
                match asked? {
                    Some((FrameBody::Want(index), _)) => {
                        let read = object.in_turn(move |object| object.read(index).map_err(io::Error::other));
                        let piece = PieceFrame { index, encoded: read.await??.into() };
                        timeout(IDLE_TIMEOUT, frames::write(&mut writing, FrameBody::Piece(piece))).await??;
                        until = Instant::now() + IDLE_TIMEOUT;
                    }
                    Some((FrameBody::Pieces(pieces), receipt)) => {
                        return Ok(Bits::from_bytes(&pieces, object.info.pieces()).is_full().then_some(Ok(receipt)));
                    }
                    Some((FrameBody::Declines(code), _)) => return Ok(Some(Err(Refusal::from_code(code)))),
                    Some(_) => return Err(io::ErrorKind::InvalidData.into()),
                    None => return Ok(None),
                }
                next = Box::pin(self::next(reading));
            }
            changed = here.changed() => {
                if changed.is_err() {
                    return Ok(None);
                }
                let now = here.borrow_and_update().clone();
                for index in now.without(&advertised) {
                    timeout(IDLE_TIMEOUT, frames::write(&mut writing, FrameBody::Have(index))).await??;
                }
                advertised = now;
            }
            () = sleep_until(until) => return Ok(None),
        }
    }
}

type Reading = tokio::io::ReadHalf<MemberStream>;

async fn next(reading: &mut Reading) -> (io::Result<Option<(FrameBody, Receipt)>>, &mut Reading) {
    (frames::read_with_receipt(reading).await, reading)
}
