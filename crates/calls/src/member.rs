//! Members by name, and direct messages.

use std::sync::Arc;

use peerchannel::direct::{Directs, IncomingDirect};
use peerchannel::error::Left;
use peerchannel::membership::MemberInfo;
use peerchannel::{Bytes, Mesh, NodeId};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Mutex;

use crate::failure::Failure;
use crate::millis::Millis;
use crate::reply::Reply;

/// A member's name or id, and how long to wait for it to appear.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Lookup {
    member: String,
    #[serde(default, deserialize_with = "Millis::if_present")]
    timeout: Option<Millis>,
}

impl Lookup {
    pub(crate) const fn new(member: String, timeout: Option<Millis>) -> Self {
        Self { member, timeout }
    }

    pub(crate) async fn find(self, mesh: &Mesh) -> Result<MemberInfo, Failure> {
        if self.member.is_empty() {
            return Err(Failure::invalid("an empty string is not a node id or a member's name"));
        }
        let mut lookup = mesh.find_member(self.member);
        if let Some(timeout) = self.timeout {
            lookup = lookup.within(timeout.into());
        }
        Ok(lookup.await?)
    }

    /// Returns the node id. One that is given in full need not be in the member list.
    pub(crate) async fn node(self, mesh: &Mesh) -> Result<NodeId, Failure> {
        match self.member.parse() {
            Ok(node) => Ok(node),
            Err(_) => Ok(self.find(mesh).await?.node),
        }
    }
}

pub(crate) async fn send_direct(mesh: &Mesh, to: Lookup, payload: Bytes) -> Result<(), Failure> {
    Ok(mesh.send_direct(to.node(mesh).await?, payload).await?)
}

/// Makes a subscription to direct messages the call's object.
pub(crate) fn directs(mesh: &Mesh) -> Reply {
    Reply::of_object(Mutex::new(mesh.directs()))
}

/// Waits for a direct message, or for the report that some were dropped.
pub(crate) async fn read_direct(directs: Arc<Mutex<Directs>>) -> Result<Reply, Failure> {
    let item = directs.lock().await.next().await.ok_or(Left)?;
    let mut report = match item {
        IncomingDirect::Direct(direct) => {
            let head = json!({ "sender": direct.from.to_string(), "senderName": direct.name.as_str() });
            return Ok(Reply::new(head.to_string(), direct.payload));
        }
        IncomingDirect::Lagged(count) => json!({ "type": "lagged", "count": count }),
        _ => json!({ "type": "incomplete", "channel": null, "reason": "other" }),
    };
    report["description"] = item.to_string().into();
    Ok(json!({ "report": report }).into())
}
