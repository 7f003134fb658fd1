//! The log and the metric that name the member which this node's publishes wait for.

use metrics::Gauge;
use peerchannel_wire::NodeId;
use tracing::info;

use super::context::Context;
use crate::types::log_target;

const METRIC: &str = "peerchannel_awaited_member";

/// The member that was awaited when the metrics were last recorded.
#[derive(Default)]
pub(super) struct AwaitedMember(Option<Awaited>);

struct Awaited {
    node: NodeId,
    gauge: Gauge,
}

impl AwaitedMember {
    /// Reports a change since the last call.
    pub(super) fn update(&mut self, cx: &Context) {
        let node = cx.core.with(|core, _| core.awaited_member());
        if node == self.0.as_ref().map(|awaited| awaited.node) {
            return;
        }
        // The old gauge is reset here.
        self.0 = None;
        let Some(node) = node else { return info!("publishing no longer waits for a member") };
        let name = cx.core.name_of(node).map(|name| name.to_string());
        info!(member = node.short(), name, "publishing waits for a slow member");
        let labels = [
            ("mesh", cx.info.mesh_name().to_string()),
            ("node", cx.info.node().short()),
            ("member", node.short()),
        ];
        metrics::describe_gauge!(METRIC, "1 while publishing waits for this slow member");
        let gauge = metrics::gauge!(target: log_target::METRICS, METRIC, &labels);
        gauge.set(1.0);
        self.0 = Some(Awaited { node, gauge });
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        self.gauge.set(0.0);
    }
}
