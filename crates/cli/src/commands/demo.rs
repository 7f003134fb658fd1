//! `demo`: runs a whole mesh in this process and verifies every message, or shows the mesh on a web page.

mod live;

use crate::args::{DEMO_NODES_MAX, DemoArgs};
use crate::failure::{Failure, with_causes};
use crate::loopback;
use crate::signals::Stop;

/// Runs the demo. The error describes the guarantee that was violated.
pub(super) async fn run(args: &DemoArgs, mut stop: Stop) -> Result<(), Failure> {
    if args.nodes > DEMO_NODES_MAX && !args.dashboard {
        return Err(Failure::usage(format!("--nodes must be 2 to {DEMO_NODES_MAX} without --dashboard")));
    }
    // Fail early: without loopback UDP, the nodes would search for each other until the timeout.
    loopback::echo_v4().map_err(|error| {
        let advice = loopback::advice();
        Failure::runtime(format!("UDP does not work on 127.0.0.1 ({error}), which the demo needs: {advice}"))
    })?;
    if args.dashboard {
        return live::run(args, stop).await;
    }
    tokio::select! {
        result = peerchannel_demo::run(args.nodes, args.messages) => {
            result.map_err(|error| Failure::runtime(with_causes(&error)))
        }
        () = stop.requested() => Err(Failure::runtime("stopped before everything was checked")),
    }
}
