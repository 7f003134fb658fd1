//! Reaching a member for a stream: where it says that it is, or with the help of others.

use std::pin::pin;
use std::time::Duration;

use peerchannel_wire::NodeId;
use tokio::time::sleep;

use crate::api::mesh::Mesh;
use crate::driver::command::Command;
use crate::net::stream::{Reached, Way};
use crate::types::error::StreamError;

/// A member that does not answer so soon may be behind a router: as for direct messages.
const HEAD_START: Duration = Duration::from_secs(1);

/// A control stream to a member, over the connection there is or a new one.
pub(crate) async fn approach(mesh: &Mesh, member: NodeId) -> Result<Reached, StreamError> {
    let way = async |silent| mesh.ask(|reply| Command::Reach { member, silent, reply }).await;
    let told: Way = way(false).await??;
    let mut dialed = pin!(told.connect());
    let mut introduced = pin!(async {
        sleep(HEAD_START).await;
        way(true).await.ok()?.ok()?.connect().await.ok()
    });
    let mut is_hoped_for = true;
    let failed = loop {
        tokio::select! {
            ended = &mut dialed => match ended {
                Err(failed) if failed.is_silence() => break failed,
                ended => return ended.map_err(|failed| StreamError::Unreachable(failed.to_string())),
            },
            reached = &mut introduced, if is_hoped_for => match reached {
                Some(reached) => return Ok(reached),
                None => is_hoped_for = false,
            },
        }
    };
    let reached = if is_hoped_for { introduced.await } else { None };
    reached.ok_or_else(|| StreamError::Unreachable(failed.to_string()))
}
