//! `reply`: answers the requests of a channel by running a command for each.

use std::process::Stdio;
use std::sync::{Arc, mpsc};

use peerchannel::IncomingRequest;
use tokio::task::JoinSet;

use super::shell::ShellCommand;
use crate::args::{ReplyArgs, Settings};
use crate::failure::Failure;
use crate::health;
use crate::output::tell;
use crate::printable::printable;
use crate::session;
use crate::signals::{Stop, note_running};
use crate::watch::watch;

/// Takes requests until `--count` is reached or a signal arrives, and then finishes the running ones.
pub(super) async fn run(args: ReplyArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let channel = session::channel_name(&args.channel)?;
    let interrupted = |taken| match args.count {
        Some(count) => Err(Failure::runtime(format!("interrupted after {taken} of {count} requests"))),
        None => Ok(()),
    };
    let Some(mesh) = session::join(args.mesh.as_deref(), args.options.clone(), settings, &mut stop).await?
    else {
        return interrupted(0);
    };
    session::require(&mesh, |rights| rights.check_exchange(&channel.normalized())).await?;
    let command =
        ShellCommand::new(args.command, Some(args.timeout), mesh.mesh_name(), settings, &args.options);
    let command = Arc::new(command);
    let mut requests = mesh.channel(channel.as_str()).requests().concurrency(args.concurrency.into());
    tell(&format!("answering requests in channel {:?} as node {}", channel.as_str(), mesh.node_id()));
    health::set_ready();
    let mut running = JoinSet::new();
    let (keep, kept) = mpsc::channel();
    let serve = async {
        let mut taken = 0;
        while args.count.is_none_or(|count| taken < count) {
            let request = tokio::select! {
                biased;
                () = stop.requested() => break,
                request = requests.next() => request.ok_or_else(|| Failure::runtime("left the mesh"))?,
            };
            taken += 1;
            while running.try_join_next().is_some() {}
            running.spawn(answer(request, command.clone(), stop.clone(), keep.clone()));
        }
        // Further requests are refused, and go to another worker.
        drop(requests);
        finish(&mut running, &mut stop).await;
        if args.count == Some(taken) { Ok(()) } else { interrupted(taken) }
    };
    let result = tokio::select! {
        result = serve => result,
        failure = watch(&mesh, mesh.events(), None) => Err(failure),
    };
    session::leave(&mesh).await;
    // Dropping a request is an answer. After the leave, its requester sees a lost worker and may fail over.
    running.shutdown().await;
    drop(kept);
    result
}

/// Waits until the running requests are answered. If a signal has arrived or arrives, prints how many remain.
async fn finish(running: &mut JoinSet<()>, stop: &mut Stop) {
    tokio::select! {
        biased;
        () = async { while running.join_next().await.is_some() {} } => return,
        () = stop.requested() => {}
    }
    note_running(running.len(), "request");
    while running.join_next().await.is_some() {}
}

/// Runs the command for a request and sends its result. A second signal kills the command.
///
/// If the shutdown ends the command, the request is sent to `keep` instead, and stays unanswered until the leave.
async fn answer(
    mut request: IncomingRequest,
    command: Arc<ShellCommand>,
    stop: Stop,
    keep: mpsc::Sender<IncomingRequest>,
) {
    let (from, payload) = (request.from, request.payload.clone());
    let name = match request.name.as_str() {
        "" => from.short(),
        name => printable(name),
    };
    let warn = |why: &str| tell(&format!("warning: request from {name}: {why}"));
    let variables = [("PEERCHANNEL_REQUEST_FROM".to_owned(), from.to_string())];
    let result = tokio::select! {
        // No command is started for a request that was cancelled while it waited.
        biased;
        () = request.cancelled() => return warn("cancelled by the requester"),
        result = stop.dropping_at_exit(command.run(variables, &payload, Stdio::piped())) => result,
    };
    let sent = match result {
        Ok(output) => request.reply(output).await,
        Err(error) if error.is_due_to_shutdown(&stop).await => {
            warn(&format!("{error} during the shutdown, so another worker may answer"));
            let _ = keep.send(request);
            return;
        }
        Err(error) => {
            warn(&error.to_string());
            request.fail(error.to_string()).await
        }
    };
    if let Err(error) = sent {
        // A requester may leave with the reply before its acknowledgement arrives.
        tracing::info!(%error, requester = name, "a reply was not acknowledged");
    }
}
