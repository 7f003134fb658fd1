//! The early note of `publish --stored` that the mesh has too few archives for the channel.

use std::future::pending;
use std::time::Duration;

use peerchannel::{ChannelName, Channels, MemberStatus, Mesh};
use tokio::time::sleep;

use crate::output::tell;
use crate::printable::shell_word;

/// Time for which the command waits for archives to appear before it prints the note (a guess).
const GRACE: Duration = Duration::from_secs(1);

/// Prints a note if fewer than `copies` archives can store the channel. The command keeps waiting, because one may be
/// about to start.
pub(super) async fn explain_shortage(mesh: &Mesh, channel: &str, copies: Option<usize>) -> ! {
    if let (Some(copies), Ok(channel)) = (copies, ChannelName::new(channel))
        && mesh.wait_members().await.is_ok()
    {
        sleep(GRACE).await;
        let members = mesh.members().await.unwrap_or_default();
        let running =
            members.iter().filter(|member| member.archive && member.status == MemberStatus::Alive).count();
        let why = if running == 0 {
            "no archive is running: start one with `peerchannel archive --store DIR`".to_owned()
        } else if !mesh.has_archive_for(&Channels::named(channel.clone())) {
            format!("no archive keeps this channel: give one --keep {}", shell_word(channel.as_str()))
        } else if running < copies {
            format!("only {running} of them can answer: start another, or lower --stored")
        } else {
            pending::<!>().await
        };
        tell(&format!("note: --stored {copies} waits for archives, but {why}"));
    }
    pending().await
}
