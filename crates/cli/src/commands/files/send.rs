//! `send-file`: offers files and folders, and waits until members have them.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use peerchannel::error::{FindMemberError, MissingRight};
use peerchannel::{ChannelName, Mesh, MeshEvent, MeshName, NodeId, Ticket};
use peerchannel_content::{ContentEvent, ContentOptions, Contents, Kind, Source};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::deliveries::Deliveries;
use super::{after, bytes, guest, label, name};
use crate::args::{SendFileArgs, Settings, duration_text};
use crate::commands::bars::Bars;
use crate::failure::Failure;
use crate::health;
use crate::printable::{printable, shell_word};
use crate::signals::Stop;
use crate::watch::{no_member_failure, watch_quietly};
use crate::{output, session};

/// Time after which `send-file` prints a hint if no member has started a download. It is longer than the 5 s
/// after which offers are repeated.
const UNANSWERED: Duration = Duration::from_secs(8);

/// The same time on a terminal. A receiver that is already running starts its download well within it.
const UNANSWERED_ON_TERMINAL: Duration = Duration::from_secs(2);

/// Interval at which `send-file` checks whether any of its timeouts has expired.
const TICK: Duration = Duration::from_millis(250);

/// Maximum number of files and folders on the `send-file` command line. Each becomes one offer, and the limit
/// stays below the 16,384 offers that a receiver remembers.
const OPERANDS_MAX: usize = 10_000;

/// Maximum number of paths on the command line for which the sender keeps the files open. With more paths, no
/// file is kept open.
///
/// An open file can still be served after it is renamed. The limit exists because macOS allows a process only
/// 256 descriptors by default.
const OPEN_MAX: usize = 32;

/// Maximum number of skipped folder entries listed by name. The rest are only counted.
const SKIPPED_SHOWN_MAX: usize = 20;

/// Offers files and folders until enough members have all of them.
pub(crate) async fn send(args: SendFileArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let channel = session::channel_name(&args.channel)?;
    let (name, paths) = args.operands(|first| is_mesh(first, &args, settings))?;
    if paths.len() > OPERANDS_MAX {
        let why = format!("{} files are named, the limit is {OPERANDS_MAX}: send their folder", paths.len());
        return Err(Failure::usage(why));
    }
    paths.iter().try_for_each(|path| check(path))?;
    let it = pronoun(&paths);
    let joined = if args.invite {
        guest::host(args.options, &paths, settings, &mut stop).await?
    } else {
        session::visit(name.as_deref(), args.options, settings, &mut stop).await?
    };
    let Some(mesh) = joined else {
        return Err(Failure::runtime(format!("interrupted: 0 of {} members have {it}", args.count)));
    };
    session::require(&mesh, |rights| rights.check_exchange(&channel.normalized())).await?;
    let contents = Contents::new(mesh.channel(channel.as_str()), ContentOptions::default());
    // The receivers' notices are meant for this process.
    mesh.channel(channel.as_str()).take_custody().await?;
    health::set_ready();
    let mut deliveries = Deliveries::new(paths.len());
    let sent = tokio::select! {
        sent = offer_and_wait((&mesh, contents, &channel), &paths, args.to.as_deref(), args.count, &mut deliveries) => sent,
        () = after(args.timeout) => {
            let waited = args.timeout.unwrap_or_default();
            if mesh.is_online() || args.invite { Err(Failure::runtime(format!("not delivered within {}", duration_text(waited)))) }
            else { Err(no_member_failure(&mesh, waited, None).await) }
        }
        () = stop.requested() => Err(Failure::runtime("interrupted")),
        failure = watch_quietly(&mesh, mesh.events(), None), if !args.invite => Err(failure),
        failure = guest::invite(&mesh, &args.channel, args.count), if args.invite => Err(failure),
    };
    session::leave_as_consumer(&mesh, |other| *other == channel).await;
    let has = deliveries.complete();
    sent.map_err(|failure| match failure {
        Failure::Runtime(text) if has < args.count => {
            Failure::Runtime(format!("{text}: {has} of {} members have {it}", args.count))
        }
        other => other,
    })
}

/// Returns whether the first operand is the mesh rather than a file. `--ticket-file` and a configured mesh make
/// that operand optional.
fn is_mesh(first: &str, args: &SendFileArgs, settings: &Settings) -> Result<bool, Failure> {
    let options = settings.complete(args.options.clone());
    if first.parse::<Ticket>().is_ok() || (options.mesh_name.is_none() && options.ticket_file.is_none()) {
        return Ok(true);
    }
    let mesh = session::mesh_name(None, &options)?;
    let normalized = |name| MeshName::new(name).map(|name| name.normalized()).ok();
    let exists = Path::new(first).symlink_metadata().is_ok();
    // A folder or a program is often named like its mesh, so existing does not make the operand a file.
    let is_mesh = args.mesh().is_some() || normalized(first) == normalized(&mesh);
    if !is_mesh && !exists && args.options.ticket_file.is_some() {
        let why = format!("{first:?} is neither a file nor the mesh of the ticket, which is {mesh:?}");
        return Err(Failure::usage(why));
    }
    if is_mesh && exists {
        output::tell(&format!(
            "note: {first:?} is taken as the mesh; to send the file or folder, write {}",
            shell_word(Path::new(".").join(first))
        ));
    }
    Ok(is_mesh)
}

/// Checks that an operand is a file or folder, to catch typos before anything is sent.
fn check(path: &Path) -> Result<(), Failure> {
    let why = match fs::metadata(path) {
        Ok(metadata) if metadata.is_file() || metadata.is_dir() => return Ok(()),
        Ok(_) => "not a file or folder".to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound && is_remote_path(path) => {
            "there is no such file, and `send-file` takes no destination as `scp` does: --invite prints the command \
             for the other machine"
                .to_owned()
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => "there is no such file".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::runtime(format!("{}: {why}", shown(path))))
}

/// Returns whether a path has the form `HOST:PATH`. One letter before the colon is a Windows drive.
fn is_remote_path(path: &Path) -> bool {
    path.to_string_lossy().split_once(':').is_some_and(|(host, _)| host.len() > 1 && !host.contains('/'))
}

async fn offer_and_wait(
    (mesh, mut contents, channel): (&Mesh, Contents, &ChannelName),
    paths: &[PathBuf],
    to: Option<&str>,
    count: u64,
    deliveries: &mut Deliveries,
) -> Result<(), Failure> {
    let to = match to {
        Some(member) => Some(find(mesh, member).await?),
        None => None,
    };
    let (bars, it) = (Bars::default(), pronoun(paths));
    let bar = bars.add(String::new(), 0);
    let (mut unread, mut reading) = (paths.iter(), JoinSet::new());
    let (mut events, mut tick) = (mesh.events(), interval(TICK));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut first_offer, mut is_hinted, mut last_stall) = (None, to.is_some(), None);
    let patience = if output::is_interactive() { UNANSWERED_ON_TERMINAL } else { UNANSWERED };
    while deliveries.complete() < count || deliveries.is_busy(Instant::now()) {
        if reading.is_empty()
            && deliveries.has_capacity(Instant::now())
            && let Some(path) = unread.next()
        {
            bar.set_label(format!("reading {}", shown(path)));
            reading.spawn(Source::read(path.clone()));
        }
        tokio::select! {
            Some(read) = reading.join_next() => {
                let failed = |why: String| Failure::runtime(printable(&why));
                let source = read.map_err(|error| failed(error.to_string()))?;
                let source = source.map_err(|error| failed(error.to_string()))?;
                bar.set_label(match paths.len() {
                    1 => label(source.info()),
                    several => format!("{several} files"),
                });
                if paths.len() > OPEN_MAX {
                    source.close();
                }
                if deliveries.add(source.info(), Instant::now()) {
                    let lines = describe(&source);
                    contents.offer_source(source, to).await?;
                    bars.tell(&lines.join("\n"));
                }
                first_offer.get_or_insert_with(Instant::now);
            }
            event = contents.next() => match event.ok_or_else(|| Failure::runtime("left the mesh"))? {
                ContentEvent::Failed { info, why } => {
                    return Err(Failure::runtime(format!("{}: {why}", label(&info))));
                }
                // Many files stall for the same reason, so print it once.
                ContentEvent::Stalled { why, .. } if last_stall.as_ref() == Some(&why) => {}
                ContentEvent::Stalled { why, .. } => {
                    bars.tell(&format!("stalled: {}", printable(last_stall.insert(why))));
                }
                event => {
                    last_stall = None;
                    if let ContentEvent::Declined { info, member, why } = &event {
                        bars.tell(&format!("{} declined {}: {why}", name(mesh, *member).await, label(info)));
                    }
                    if let Some(member) = deliveries.note(&event, Instant::now()) {
                        bars.tell(&format!("{} is fetching {it}", name(mesh, member).await));
                    }
                }
            },
            Some(event) = events.next() => if let MeshEvent::MemberDown { node, .. } = event {
                deliveries.note_left(node);
            },
            now = tick.tick() => if !is_hinted && first_offer.is_some_and(|first| now >= first + patience) {
                is_hinted = true;
                if mesh.is_online() && deliveries.is_unanswered() {
                    bars.tell(&unanswered(paths));
                }
            },
        }
        // The member may appear only now.
        if let Some(rights) = to.and_then(|member| mesh.rights_of(member)) {
            rights.check_exchange(channel).map_err(MissingRight::remote)?;
        }
        let (sent, size) = deliveries.progress();
        bar.set_progress(sent, size);
        for member in deliveries.take_complete() {
            bars.tell(&format!("{} has {it}", name(mesh, member).await));
        }
        if let Some(member) = to.filter(|member| deliveries.is_declined_by(*member)) {
            return Err(Failure::runtime(format!("declined by {}", name(mesh, member).await)));
        }
        if let Some(info) = deliveries.outdated(Instant::now()).filter(|_| deliveries.complete() < count) {
            return Err(Failure::runtime(format!("{} is superseded by a newer version", label(info))));
        }
    }
    Ok(())
}

/// Returns the status lines to print for a new offer.
fn describe(source: &Source) -> Vec<String> {
    let (info, skipped) = (source.info(), source.skipped());
    let warn = |path: &PathBuf| {
        if path.is_symlink() {
            let why = "only relative links that stay inside the folder are";
            format!("warning: {} is a symbolic link and is not sent: {why}", shown(path))
        } else {
            format!("warning: {} is a special file and is not sent", shown(path))
        }
    };
    let mut lines: Vec<String> = skipped.iter().take(SKIPPED_SHOWN_MAX).map(warn).collect();
    if skipped.len() > lines.len() {
        let more = skipped.len() - lines.len();
        lines.push(format!("warning: {more} more symbolic links or special files are not sent"));
    }
    let (name, size) = (label(info), bytes(info.size));
    lines.push(match (info.kind, source.files()) {
        (Kind::Folder, 1) => format!("offering {name} (1 file, {size})"),
        (Kind::Folder, files) => format!("offering {name} ({files} files, {size})"),
        _ => format!("offering {name} ({size}), BLAKE3 {}", info.id),
    });
    lines
}

fn unanswered(paths: &[PathBuf]) -> String {
    let folders =
        if paths.iter().any(|path| path.is_dir()) { " Version 0.1.0 does not accept folders." } else { "" };
    format!(
        "no member is fetching {} yet: is `receive-files` running with the same --channel?{folders}",
        pronoun(paths)
    )
}

const fn pronoun(paths: &[PathBuf]) -> &'static str {
    if paths.len() == 1 { "it" } else { "them" }
}

fn shown(path: &Path) -> String {
    printable(&path.to_string_lossy())
}

/// Resolves a member name or node id, waiting until a member with that name is present.
async fn find(mesh: &Mesh, member: &str) -> Result<NodeId, Failure> {
    if let Ok(node) = member.parse() {
        return Ok(node);
    }
    mesh.wait_members().await?;
    let lookup = mesh.find_member(member);
    match lookup.clone().within(Duration::ZERO).await {
        Err(FindMemberError::Unknown { .. }) => {
            output::tell(&format!("waiting for a member called {member:?}"));
        }
        found => return Ok(found?.node),
    }
    Ok(lookup.within(Duration::MAX).await?.node)
}
