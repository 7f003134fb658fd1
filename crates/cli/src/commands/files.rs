//! `send-file` and `receive-files`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use peerchannel::{MemberStatus, Mesh, MeshEvent, NodeId};
use peerchannel_content::{ContentEvent, ContentOptions, Contents, Info, OfferError};
use tokio::time::{Instant, sleep_until};

use crate::args::{ReceiveFilesArgs, SendFileArgs, Settings, duration_text};
use crate::failure::{Failure, with_causes};
use crate::output::{self, Closed, Lines};
use crate::printable::printable;
use crate::session;
use crate::signals::Stop;
use crate::watch::{nobody, watch};

const BAR: &str = "{msg} [{bar:30}] {bytes}/{total_bytes} {bytes_per_sec} {eta}";

/// Missing files that are remembered for the exit status. Peers decide how many there are.
const MISSING_MAX: usize = 1024;

/// After this long without a taker the user is told: an offer is repeated after 5 s.
const UNANSWERED: Duration = Duration::from_secs(8);

/// Gives a file until enough members have it.
pub(super) async fn send(args: SendFileArgs, settings: &Settings, mut stop: Stop) -> Result<(), Failure> {
    let channel = session::channel_name(&args.channel)?;
    let (name, file) = args.operands().map_err(Failure::usage)?;
    if !file.is_file() {
        let why = if file.exists() { "not a file" } else { "there is no such file" };
        return Err(Failure::runtime(format!("{}: {why}", file.display())));
    }
    let Some(mesh) = session::visit(name.as_deref(), args.options, settings, &mut stop).await? else {
        return Err(Failure::runtime(format!("interrupted: 0 of {} members have it", args.count)));
    };
    let contents = Contents::new(mesh.channel(channel.as_str()), ContentOptions::default());
    // The receivers' notices are meant for this process.
    mesh.channel(channel.as_str()).take_custody().await?;
    let mut given = Given::default();
    let sent = tokio::select! {
        sent = give(&mesh, contents, file, args.to.as_deref(), args.count, &mut given) => sent,
        () = after(args.timeout) => {
            let waited = args.timeout.unwrap_or_default();
            if mesh.is_online() { Err(Failure::runtime(format!("not given within {}", duration_text(waited)))) }
            else { Err(nobody(&mesh, waited, None).await) }
        }
        () = stop.requested() => Err(Failure::runtime("interrupted")),
        failure = watch(&mesh, mesh.events(), None) => Err(failure),
    };
    session::leave_as_consumer(&mesh, |other| *other == channel).await;
    let has = given.has.len();
    sent.map_err(|failure| match failure {
        Failure::Runtime(text) if (has as u64) < args.count => {
            Failure::Runtime(format!("{text}: {has} of {} members have it", args.count))
        }
        other => other,
    })
}

/// Who fetches what is given, and who has it.
#[derive(Debug, Default)]
struct Given {
    fetching: BTreeSet<NodeId>,
    has: BTreeSet<NodeId>,
}

async fn give(
    mesh: &Mesh,
    mut contents: Contents,
    file: std::path::PathBuf,
    to: Option<&str>,
    count: u64,
    given: &mut Given,
) -> Result<(), Failure> {
    let failed = |error: OfferError| Failure::runtime(with_causes(&error));
    let info = match to {
        Some(member) => contents.offer_to(find(mesh, member).await?, file).await.map_err(failed)?,
        None => contents.offer(file).await.map_err(failed)?,
    };
    output::tell(&format!("offering {} ({}), BLAKE3 {}", printable(&info.name), bytes(info.size), info.id));
    let mut gone = mesh.events();
    let mut unanswered = (to.is_none()).then(|| Instant::now() + UNANSWERED);
    loop {
        tokio::select! {
            () = sleep_until(unanswered.unwrap_or_else(Instant::now)), if unanswered.is_some() => {
                unanswered = None;
                if mesh.is_online() && given.fetching.is_empty() && given.has.is_empty() {
                    output::tell("nobody fetches it yet: is `receive-files` running with the same --channel?");
                }
            }
            event = contents.next() => match event {
                Some(ContentEvent::Fetches { member, .. }) if given.fetching.insert(member) => {
                    output::tell(&format!("{} fetches it", name(mesh, member).await));
                }
                Some(ContentEvent::Has { member, .. }) if given.has.insert(member) => {
                    output::tell(&format!("{} has it", name(mesh, member).await));
                }
                Some(ContentEvent::Stalled { why, .. }) => output::tell(&format!("stalled: {}", printable(&why))),
                Some(ContentEvent::Failed { info, why }) => {
                    return Err(Failure::runtime(format!("{}: {why}", printable(&info.name))));
                }
                Some(_) => continue,
                None => return Err(Failure::runtime("the mesh was left")),
            },
            // Who went away with a part of it is not waited for.
            Some(event) = gone.next() => match event {
                MeshEvent::MemberDown { node, .. } => _ = given.fetching.remove(&node),
                _ => continue,
            },
        }
        if given.has.len() as u64 >= count && given.fetching.is_subset(&given.has) {
            return Ok(());
        }
    }
}

/// The member of a name or an id. Waits until it is there.
async fn find(mesh: &Mesh, member: &str) -> Result<NodeId, Failure> {
    if let Ok(node) = member.parse() {
        return Ok(node);
    }
    let mut told = false;
    loop {
        let members = mesh.wait_members().await?;
        let named: Vec<NodeId> = members
            .iter()
            .filter(|other| {
                !other.own && other.status == MemberStatus::Alive && other.name.as_str() == member
            })
            .map(|member| member.node)
            .collect();
        match named.as_slice() {
            [node] => return Ok(*node),
            [] => {
                if !std::mem::replace(&mut told, true) {
                    output::tell(&format!("waiting for a member called {member:?}"));
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            _ => {
                let ids: Vec<String> = named.iter().map(ToString::to_string).collect();
                return Err(Failure::runtime(format!(
                    "{} members are called {member:?}: give --to one of {}",
                    named.len(),
                    ids.join(", ")
                )));
            }
        }
    }
}

async fn name(mesh: &Mesh, node: NodeId) -> String {
    let members = mesh.members().await.unwrap_or_default();
    let member = members.into_iter().find(|member| member.node == node);
    let name = member.map(|member| member.name).filter(|name| !name.as_str().is_empty());
    name.map_or_else(|| node.short(), |name| printable(name.as_str()))
}

/// Takes files until the count, the time or a signal ends it.
pub(super) async fn receive(
    args: ReceiveFilesArgs,
    settings: &Settings,
    mut stop: Stop,
) -> Result<(), Failure> {
    let channel = session::channel_name(&args.channel)?;
    if !args.dir.is_dir() {
        return Err(Failure::runtime(format!(
            "{}: there is no such folder, make it first",
            args.dir.display()
        )));
    }
    let Some(mesh) = session::join(args.mesh.as_deref(), args.options, settings, &mut stop).await? else {
        return args.count.map_or(Ok(()), |count| Err(interrupted(0, count)));
    };
    let mut options = ContentOptions::receive_into(args.dir);
    options.size_max = args.max_size.unwrap_or(options.size_max);
    let mut tally = Tally { size_max: options.size_max, ..Tally::default() };
    let contents = Contents::new(mesh.channel(channel.as_str()), options);
    let (lines, written) = Lines::stdout();
    let ended = tokio::select! {
        ended = take(&mesh, contents, &lines, args.count, &mut tally) => ended,
        () = after(args.timeout) => match args.count {
            Some(count) => {
                let waited = duration_text(args.timeout.unwrap_or_default());
                Err(Failure::runtime(format!("{} of {count} files came within {waited}", tally.taken)))
            }
            None => tally.check(),
        },
        () = stop.requested() => match args.count {
            Some(count) => Err(interrupted(tally.taken, count)),
            None => tally.check(),
        },
        failure = watch(&mesh, mesh.events(), None) => Err(failure),
        // As `head` does it: the reader has enough.
        () = lines.closed() => Ok(()),
    };
    drop(lines);
    session::leave_as_consumer(&mesh, |other| *other == channel).await;
    let written = written.wait().await;
    ended.and(written)
}

/// What became of the files that were offered.
#[derive(Debug, Default)]
struct Tally {
    taken: u64,
    /// Larger files are declined on purpose, which is not a failure.
    size_max: u64,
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
        "interrupted: {taken} of {count} files came; the same command goes on with what is left"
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
                bars.tell(&format!("{} ({}) from {from}", printable(&info.name), bytes(info.size)));
                fetched.insert(bar_key(&info), bars.add(&info));
            }
            ContentEvent::Progress { info, here } => {
                if let Some(bar) = fetched.get(&bar_key(&info)) {
                    bar.set_position(here);
                }
            }
            ContentEvent::Stalled { info, why } => {
                bars.tell(&format!("{} is stalled: {}", printable(&info.name), printable(&why)));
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
                bars.tell(&format!("{} is not taken: {why}", printable(&info.name)));
            }
            _ => {}
        }
    }
    Err(Failure::runtime("the mesh was left"))
}

fn bar_key(info: &Info) -> ([u8; 32], String) {
    (*info.id.as_bytes(), info.name.clone())
}

/// Bars on a terminal's stderr; elsewhere there are none.
#[derive(Debug, Default)]
struct Bars(MultiProgress);

impl Bars {
    fn add(&self, info: &Info) -> Bar {
        let style = ProgressStyle::with_template(BAR).unwrap_or_else(|_| ProgressStyle::default_bar());
        let bar = self.0.add(ProgressBar::new(info.size)).with_style(style);
        bar.set_message(printable(&info.name));
        Bar(bar)
    }

    /// A line of stderr above the bars.
    fn tell(&self, text: &str) {
        self.0.suspend(|| output::tell(text));
    }
}

/// Goes with what it shows.
#[derive(Debug)]
struct Bar(ProgressBar);

impl Bar {
    fn set_position(&self, here: u64) {
        self.0.set_position(here);
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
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
