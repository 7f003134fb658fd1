//! The archive's side of a receipt session, in which it reports to a publisher which messages it has synced
//! to disk.

use std::time::Duration;

use peerchannel_wire::{ReplayEnd, ReplayReply, ReplayRequest, StreamId};
use tokio::sync::broadcast::error::RecvError;

use super::demands::Demands;
use super::receipts::{OFFERED_MAX, WATCHED_MAX};
use super::writer::Writer;
use crate::net::MemberStream;
use crate::replay::{FrameReader, SessionError, write_frames};

pub(super) async fn serve_receipts(
    writer: &Writer,
    demands: &Demands,
    frames: &mut FrameReader<MemberStream>,
) -> Result<(), SessionError> {
    // Subscribe before the first read, so that no commit is missed.
    let mut commits = writer.commits();
    let member = frames.stream().member();
    let mut watched = writer.watchlist();
    // Origins other than the member itself that it has asked to watch since the last pull.
    let mut offered = Vec::new();
    // `archived` announces that streams of other origins may be watched.
    let greeting = ReplayEnd { store: Some(writer.store().id()), archived: true, ..ReplayEnd::default() };
    let mut replies = vec![ReplayReply::End(greeting)];
    loop {
        let mut encoded = Vec::new();
        for reply in replies {
            reply.encode_into(&mut encoded);
        }
        write_frames(frames.stream(), &encoded).await?;
        replies = tokio::select! {
            request = frames.request(Duration::MAX) => match request? {
                ReplayRequest::Watch(stream)
                    if watched.streams().len() >= WATCHED_MAX && !watched.streams().contains(&stream) =>
                {
                    return Err(SessionError::Violation("too many streams"));
                }
                ReplayRequest::Watch(stream) if !writer.store().rules().keeps(&stream.channel) => {
                    vec![ReplayReply::Declined(stream)]
                }
                ReplayRequest::Watch(stream) => {
                    if stream.origin != member && offered.len() < OFFERED_MAX && !offered.contains(&stream.origin) {
                        offered.push(stream.origin);
                    }
                    watched.insert(&stream);
                    look_up(writer, vec![stream]).await?
                }
                ReplayRequest::Pull => {
                    demands.pull_from(member, std::mem::take(&mut offered));
                    Vec::new()
                }
                _ => return Err(SessionError::Violation("a request out of turn")),
            },
            commit = commits.recv() => match commit {
                Ok(commit) => {
                    let changed = commit?;
                    let changed = changed.iter().filter(|listed| watched.streams().contains(&listed.stream));
                    changed.cloned().map(ReplayReply::Listed).collect()
                }
                Err(RecvError::Lagged(_)) => look_up(writer, watched.streams().iter().cloned().collect()).await?,
                Err(RecvError::Closed) => return Ok(()),
            },
        };
    }
}

async fn look_up(writer: &Writer, streams: Vec<StreamId>) -> Result<Vec<ReplayReply>, SessionError> {
    let read = writer.read(move |store| {
        streams.iter().map(|stream| store.stream(stream).map(ReplayReply::Listed)).collect()
    });
    Ok(read.await?)
}
