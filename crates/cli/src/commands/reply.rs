//! `reply`: answers the requests of a channel by running a command for each.

mod shell;

use std::sync::Arc;
use std::time::Duration;

use peerchannel::IncomingRequest;
use tokio::sync::watch::{Receiver, channel as watch_channel};
use tokio::task::JoinSet;

use self::shell::ShellCommand;
use crate::args::{ReplyArgs, Settings};
use crate::failure::Failure;
use crate::output::tell;
use crate::printable::printable;
use crate::session;
use crate::signals::Stop;
use crate::watch::watch;

/// Time that running requests get at shutdown to kill their commands or finish their replies. It is short
/// enough that the whole shutdown, including leaving the mesh, takes under two seconds.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(300);

/// Answers requests until `--count` is reached or a signal arrives.
pub(super) async fn run(args: ReplyArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let channel = session::channel_name(&args.channel)?;
    session::warn_of_pattern(&args.channel, "wildcards are for `subscribe --match`");
    // Collect from every layer: an overridden `--password-env` variable still holds a password.
    let secrets = settings.sources(args.options.clone()).map(|(_, layer)| layer.mesh.password_env);
    let command = Arc::new(ShellCommand::new(args.command, args.timeout, secrets.into_iter().flatten()));
    let interrupted = |taken| match args.count {
        Some(count) => Err(Failure::runtime(format!("interrupted after {taken} of {count} requests"))),
        None => Ok(()),
    };
    let Some(mesh) = session::join(args.mesh.as_deref(), args.options, settings, &mut stop).await? else {
        return interrupted(0);
    };
    let mut requests = mesh.channel(channel.as_str()).requests().concurrency(args.concurrency.into());
    tell(&format!("answering requests in channel {:?} as node {}", channel.as_str(), mesh.node_id()));
    let (stopping, is_stopping) = watch_channel(false);
    let (mut running, mut taken) = (JoinSet::new(), 0);
    let serve = async {
        while args.count.is_none_or(|count| taken < count) {
            while running.try_join_next().is_some() {}
            let request = requests.next().await.ok_or_else(|| Failure::runtime("left the mesh"))?;
            taken += 1;
            running.spawn(answer(request, command.clone(), is_stopping.clone()));
        }
        drop(requests);
        while running.join_next().await.is_some() {}
        Ok(())
    };
    let result = tokio::select! {
        result = serve => Some(result),
        () = stop.requested() => None,
        failure = watch(&mesh, mesh.events(), None) => Some(Err(failure)),
    };
    stopping.send_replace(true);
    let mut interrupted_requests = Vec::new();
    let stop_all = async {
        while let Some(ended) = running.join_next().await {
            interrupted_requests.extend(ended.ok().flatten());
        }
    };
    let _ = tokio::time::timeout(SHUTDOWN_GRACE, stop_all).await;
    session::leave(&mesh).await;
    // Dropping a request is an answer. After the leave, its requester sees a lost worker and may fail over.
    drop(interrupted_requests);
    result.unwrap_or_else(|| interrupted(taken))
}

/// Runs the command for a request and sends its result. Returns the request if `reply` is stopped first.
async fn answer(
    mut request: IncomingRequest,
    command: Arc<ShellCommand>,
    mut is_stopping: Receiver<bool>,
) -> Option<IncomingRequest> {
    let (from, payload) = (request.from, request.payload.clone());
    let name = match request.name.as_str() {
        "" => from.short(),
        name => printable(name),
    };
    let warn = |why: &str| tell(&format!("warning: request from {name}: {why}"));
    let result = tokio::select! {
        // No command is started for a request that was cancelled while it waited.
        biased;
        () = request.cancelled() => {
            warn("cancelled by the requester");
            return None;
        }
        _ = is_stopping.wait_for(|stopping| *stopping) => {
            warn("`reply` was stopped");
            return Some(request);
        }
        result = command.run(from, &payload) => result,
    };
    let sent = match result {
        Ok(output) => request.reply(output).await,
        Err(why) => {
            warn(&why);
            request.fail(why).await
        }
    };
    if let Err(error) = sent {
        // A requester may leave with the reply before its acknowledgement arrives.
        tracing::info!(%error, requester = name, "a reply was not acknowledged");
    }
    None
}
