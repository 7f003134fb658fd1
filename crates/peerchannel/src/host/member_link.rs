//! Connection setup to a member, at its advertised address or through hole punching.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use peerchannel_runtime::time::sleep;
use peerchannel_wire::NodeId;

use super::mailbox::{Mailbox, Request};
use crate::net::{AdmittedStream, PeerRoute};
use crate::types::StreamError;

/// Delay between dialing a member's advertised address and starting hole punching. A member that has not
/// answered by then may be behind a NAT. Direct messages use the same delay.
const HEAD_START: Duration = Duration::from_secs(1);

pub(super) fn connect_to_member(
    driver: &Mailbox,
    member: NodeId,
) -> BoxFuture<'_, Result<AdmittedStream, StreamError>> {
    Box::pin(async move {
        let route = async |silent| driver.ask(|reply| Request::Reach { member, silent, reply }).await;
        let known: PeerRoute = route(false).await??;
        let mut dialed = pin!(known.connect());
        let mut introduced = pin!(async {
            sleep(HEAD_START).await;
            route(true).await.ok()?.ok()?.connect().await.ok()
        });
        let mut is_punching = true;
        let failed = loop {
            tokio::select! {
                ended = &mut dialed => match ended {
                    Err(failed) if failed.is_silence() => break failed,
                    ended => return ended.map_err(|failed| StreamError::Unreachable(failed.to_string())),
                },
                admitted = &mut introduced, if is_punching => match admitted {
                    Some(admitted) => return Ok(admitted),
                    None => is_punching = false,
                },
            }
        };
        let admitted = if is_punching { introduced.await } else { None };
        admitted.ok_or_else(|| StreamError::Unreachable(failed.to_string()))
    })
}
