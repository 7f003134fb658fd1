//! `receive-files`: downloads offered files into a folder.

use std::collections::{BTreeMap, BTreeSet};

use peerchannel::Mesh;
use peerchannel_content::{ContentEvent, ContentOptions, Contents, Info, Kind};

use super::guest::Guest;
use super::{after, bytes, label, name};
use crate::args::{ReceiveFilesArgs, Settings, duration_text};
use crate::commands::bars::Bars;
use crate::failure::Failure;
use crate::output::{Closed, Lines};
use crate::printable::printable;
use crate::signals::Stop;
use crate::watch::watch;
use crate::{health, session};

/// Maximum number of failed or incomplete files that `receive-files` remembers in order to determine its exit
/// status. A limit is needed because peers control the number of offers.
const MISSING_MAX: usize = 1024;

/// Receives files until `--count` is reached, `--timeout` expires or a signal arrives.
pub(crate) async fn receive(
    mut args: ReceiveFilesArgs,
    settings: &Settings,
    mut stop: Stop,
) -> Result<(), Failure> {
    let channel = session::channel_name(&args.channel)?;
    std::fs::create_dir_all(&args.dir).map_err(|error| {
        let why =
            if args.dir.exists() { "not a folder".to_owned() } else { format!("cannot create it: {error}") };
        Failure::runtime(format!("--dir {}: {why}", args.dir.display()))
    })?;
    #[cfg(unix)]
    check_writable(&args.dir)?;
    let guest = Guest::of(&mut args);
    let settings = if guest.is_some() { &settings.without_mesh() } else { settings };
    let Some(mesh) = session::join(args.mesh.as_deref(), args.options, settings, &mut stop).await? else {
        return args.count.map_or(Ok(()), |count| Err(interrupted(0, count)));
    };
    let mut options = ContentOptions::receive_into(args.dir);
    options.size_max = args.max_size.unwrap_or(options.size_max);
    options.accept_folders = true;
    options.replace = args.replace;
    let mut tally = Tally { size_max: options.size_max, needs_all: guest.is_some(), ..Tally::default() };
    session::require(&mesh, |rights| rights.check_exchange(&channel.normalized())).await?;
    let contents = Contents::new(mesh.channel(channel.as_str()), options);
    health::set_ready();
    let (lines, written) = Lines::stdout();
    let watching = async {
        match &guest {
            Some(guest) => guest.watch(&mesh).await,
            None => watch(&mesh, mesh.events(), None).await,
        }
    };
    let ended = tokio::select! {
        ended = take(&mesh, contents, &lines, args.count, &mut tally) => ended,
        () = after(args.timeout) => match args.count {
            Some(count) => {
                let waited = duration_text(args.timeout.unwrap_or_default());
                Err(Failure::runtime(format!("received {} of {count} files within {waited}", tally.taken)))
            }
            None => tally.check(),
        },
        () = stop.requested() => match args.count {
            Some(count) => Err(interrupted(tally.taken, count)),
            None => tally.check(),
        },
        failure = watching => Err(failure),
        // A closed stdout, as after `head`, is a normal end.
        () = lines.closed() => Ok(()),
    };
    drop(lines);
    session::leave_as_consumer(&mesh, |other| *other == channel).await;
    if let Some(guest) = guest
        && ended.is_ok()
    {
        guest.finish();
    }
    let written = written.wait().await;
    ended.and(written)
}

#[cfg(unix)]
fn check_writable(folder: &std::path::Path) -> Result<(), Failure> {
    use rustix::fs::{Access, AtFlags, CWD, accessat};
    use rustix::io::Errno;

    match accessat(CWD, folder, Access::WRITE_OK, AtFlags::EACCESS) {
        Err(error @ (Errno::ACCESS | Errno::ROFS)) => {
            Err(Failure::runtime(format!("--dir {}: cannot write there: {error}", folder.display())))
        }
        // A sandbox may refuse the check itself.
        _ => Ok(()),
    }
}

/// The outcome of the offers received so far.
#[derive(Debug, Default)]
struct Tally {
    taken: u64,
    /// Maximum accepted size, in bytes. Declining a larger file is not a failure.
    size_max: u64,
    /// Whether one failed file ends the command.
    needs_all: bool,
    /// The names of files that failed or are incomplete.
    missing: BTreeSet<String>,
}

impl Tally {
    fn note(&mut self, event: &ContentEvent) {
        match event {
            ContentEvent::Offered { info, .. } | ContentEvent::Failed { info, .. }
                if info.size <= self.size_max && self.missing.len() < MISSING_MAX =>
            {
                self.missing.insert(info.name.clone());
            }
            ContentEvent::Received { info, .. } => {
                self.taken += 1;
                self.missing.remove(&info.name);
            }
            _ => {}
        }
    }

    fn check(&self) -> Result<(), Failure> {
        let Some(first) = self.missing.first() else { return Ok(()) };
        let more = match self.missing.len() - 1 {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        Err(Failure::runtime(format!("offered but not received: {}{more}", printable(first))))
    }
}

fn interrupted(taken: u64, count: u64) -> Failure {
    Failure::runtime(format!(
        "interrupted: received {taken} of {count} files; run the same command to resume"
    ))
}

async fn take(
    mesh: &Mesh,
    mut contents: Contents,
    lines: &Lines,
    count: Option<u64>,
    tally: &mut Tally,
) -> Result<(), Failure> {
    let bars = Bars::default();
    let mut fetched = BTreeMap::new();
    while let Some(event) = contents.next().await {
        tally.note(&event);
        match event {
            ContentEvent::Offered { info, by } => {
                let from = name(mesh, by).await;
                bars.tell(&format!("{} ({}) from {from}", label(&info), bytes(info.size)));
                fetched.insert(bar_key(&info), bars.add(label(&info), info.size));
            }
            ContentEvent::Progress { info, here } => {
                if let Some(bar) = fetched.get(&bar_key(&info)) {
                    bar.set_progress(here, info.size);
                }
            }
            ContentEvent::Stalled { info, why } => {
                bars.tell(&format!("{} is stalled: {}", label(&info), printable(&why)));
            }
            ContentEvent::Received { info, path } => {
                drop(fetched.remove(&bar_key(&info)));
                if let Err(Closed) = lines.line(path.display().to_string()).await {
                    return Ok(());
                }
                if count.is_some_and(|count| tally.taken >= count) {
                    return Ok(());
                }
            }
            ContentEvent::Failed { info, why } => {
                drop(fetched.remove(&bar_key(&info)));
                let text = format!("{} is declined: {why}", label(&info));
                if tally.needs_all {
                    let space = if info.kind == Kind::Folder {
                        "; a folder briefly needs twice its size on disk"
                    } else {
                        ""
                    };
                    return Err(Failure::runtime(format!(
                        "{text}\n  run the same command again to resume{space}"
                    )));
                }
                bars.tell(&text);
            }
            ContentEvent::Superseded { info } => {
                let was_fetched = fetched.remove(&bar_key(&info)).is_some();
                if was_fetched && fetched.keys().all(|(_, name)| *name != info.name) {
                    tally.missing.remove(&info.name);
                }
                bars.tell(&format!("{} is skipped: there is a newer version", label(&info)));
            }
            _ => {}
        }
    }
    Err(Failure::runtime("left the mesh"))
}

fn bar_key(info: &Info) -> ([u8; 32], String) {
    (*info.id.as_bytes(), info.name.clone())
}
