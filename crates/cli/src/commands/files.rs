//! The `send-file` and `receive-files` commands.

mod deliveries;
mod guest;
mod receive;
mod send;

use std::time::Duration;

use peerchannel::{Mesh, NodeId};
use peerchannel_content::{Info, Kind};

pub(super) use self::guest::files_of;
pub(super) use self::receive::receive;
pub(super) use self::send::send;
use crate::printable::printable;

async fn name(mesh: &Mesh, node: NodeId) -> String {
    let members = mesh.members().await.unwrap_or_default();
    let member = members.into_iter().find(|member| member.node == node);
    let name = member.map(|member| member.name).filter(|name| !name.as_str().is_empty());
    name.map_or_else(|| node.short(), |name| printable(name.as_str()))
}

/// Returns the file's name, with a trailing slash for a folder.
fn label(info: &Info) -> String {
    printable(&info.name) + if info.kind == Kind::Folder { "/" } else { "" }
}

fn bytes(size: u64) -> String {
    indicatif::DecimalBytes(size).to_string()
}

async fn after(time: Option<Duration>) {
    match time {
        Some(time) => tokio::time::sleep(time).await,
        None => std::future::pending().await,
    }
}
