//! The `archive` command, which runs a member that only stores messages on disk and serves them.

use std::time::Duration;

use peerchannel::Mesh;

use crate::args::{ArchiveArgs, Keep, Settings};
use crate::failure::Failure;
use crate::health;
use crate::output::{say, tell};
use crate::printable::printable;
use crate::session;
use crate::signals::Stop;
use crate::watch::watch_as_first;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until a signal, or until the mesh refuses the credential.
pub(super) async fn run(args: ArchiveArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let options = settings.complete(args.options.clone());
    let Some(folder) = options.store else {
        return Err(Failure::usage("an archive needs a folder: give --store DIR"));
    };
    let Some(mesh) = session::join(args.mesh.as_deref(), args.options, settings, &mut stop).await? else {
        return Ok(());
    };
    let events = mesh.events();
    let usage =
        mesh.store_usage().await.map_err(|error| Failure::runtime(error.to_string()))?.unwrap_or_default();
    say(&format!(
        "archiving {:?} in {}, which holds {} bytes; listening at {}",
        mesh.mesh_name().as_str(),
        printable(&folder.display().to_string()),
        usage.archive_bytes,
        mesh.local_address()
    ))?;
    // A supervisor may read only the first line.
    let _ = say(&Keep::describe_all(&options.keep).join("\n"));
    health::set_ready();
    let result = tokio::select! {
        () = stop.requested() => Ok(()),
        failure = watch_as_first(&mesh, events) => Err(failure),
        never = show_progress(&mesh) => match never {},
    };
    if mesh.has_only_copy() {
        tell(
            "warning: no other running archive has all of these messages: keep the folder, and start this one again",
        );
    }
    // Messages that no other member takes custody of are on disk, unless the store has failed.
    mesh.leave().await;
    result.and(session::check_store(&mesh))
}

/// Prints how far the archive is with its first copy of the others, if that takes a while.
async fn show_progress(mesh: &Mesh) -> ! {
    let mut has_printed = false;
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let Some(store) = mesh.store_status().filter(|store| !store.is_caught_up) else { break };
        tell(&health::copy_progress(&store));
        has_printed = true;
    }
    if has_printed {
        tell("caught up with the other archives");
    }
    std::future::pending().await
}
