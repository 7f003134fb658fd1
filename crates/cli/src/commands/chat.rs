//! The `chat` command, which uses a full-screen interface on a terminal and plain lines when piped.

mod conversation;
mod editor;
mod inbox;
mod line;
mod names;
mod offers;
mod paste;
mod rate;
mod screen;
mod talk;
mod view;

#[cfg(test)]
mod pictures;

use std::io::IsTerminal as _;

use peerchannel::Channels;

use crate::args::{ChatArgs, Settings};
use crate::failure::Failure;
use crate::health;
use crate::session;
use crate::signals::Stop;

/// Returns whether the chat runs in full-screen mode.
pub(crate) fn is_full_screen(args: &ChatArgs) -> bool {
    !args.plain && std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}

/// Chats until the input ends, `/quit`, or a signal.
pub(super) async fn run(args: ChatArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let full_screen = is_full_screen(&args);
    let channel = session::channel_name(&args.channel)?;
    let Some(mesh) = session::join(args.mesh.as_deref(), args.options, settings, &mut stop).await? else {
        return Ok(());
    };
    session::require(&mesh, |rights| rights.check_read(&Channels::One(channel.normalized()))).await?;
    let channel = mesh.channel(channel.as_str());
    health::set_ready();
    if full_screen {
        screen::run(&mesh, &channel, stop).await
    } else {
        line::run(&mesh, &channel, stop).await
    }
}
