//! Both ends of `send-file --invite`, which sends files through a temporary mesh that a single-use ticket admits to.

use std::collections::BTreeSet;
use std::fs;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use peerchannel::{MemberLoss, Mesh, MeshEvent, NodeId, Refusal, Ticket, TicketRefusal};
use tokio::time::{sleep, timeout};

use crate::args::{MeshOptions, ReceiveFilesArgs, Settings, Temporary, state_path};
use crate::commands::invite::{ADMIT_LIFETIME, fault, warn_if_unreachable};
use crate::credential::member_file;
use crate::failure::Failure;
use crate::output::{say, tell};
use crate::printable::shell_word;
use crate::session;
use crate::signals::Stop;
use crate::watch::EARLY_NOTE;

/// How the name of a temporary mesh begins. The number of files follows, so that the ticket tells it to the receiver.
const MESH_PREFIX: &str = "send-file-";

/// How long a receiver tries to reach the sender (a guess). It allows for several dials through a relay.
const SENDER_TIMEOUT: Duration = Duration::from_secs(20);

/// Time in which a receiver may still finish after the sender has left (a guess).
const FINISH_TIME: Duration = Duration::from_secs(2);

/// Joins a new mesh that has only this member. Returns `None` if a signal interrupts.
pub(super) async fn host(
    mut options: MeshOptions,
    paths: &[PathBuf],
    settings: &Settings,
    stop: &mut Stop,
) -> Result<Option<Mesh>, Failure> {
    // The receiver counts the files, and takes two equal ones for one.
    let mut names = BTreeSet::new();
    if let Some(path) = paths.iter().find(|path| !names.insert(path.file_name())) {
        return Err(Failure::usage(format!(
            "two files have the name of {path:?}: send their folders instead"
        )));
    }
    let own_settings = settings.without_mesh();
    options.temporary = Some(Temporary::Host);
    options.resolver = own_settings.complete(options.clone()).resolver;
    if options.resolver.is_empty() {
        options.resolver = enrolled_directories(settings);
    }
    if options.resolver.is_empty() {
        options.resolver.push("none".to_owned());
    }
    let name = format!("{MESH_PREFIX}{}-{:08x}", paths.len(), rand::random::<u32>());
    session::visit(Some(&name), options, &own_settings, stop).await
}

/// Returns the directories that this machine learned when it enrolled in the configured mesh.
fn enrolled_directories(settings: &Settings) -> Vec<String> {
    let mut options = settings.complete(MeshOptions::default());
    options.member_file = options.mesh_name.as_ref().and_then(|mesh| member_file(mesh, &options).ok()?);
    session::contacts(&options).map_or_default(|ticket| ticket.directories().to_vec())
}

/// Prints the command that receives the files. Returns only if its ticket expires unused.
pub(super) async fn invite(mesh: &Mesh, channel: &str, receivers: u64) -> Failure {
    if let Err(failure) = print_command(mesh, channel, receivers).await {
        return failure;
    }
    if timeout(ADMIT_LIFETIME, mesh.wait_online()).await.is_ok() {
        std::future::pending::<()>().await;
    }
    Failure::runtime("the ticket has expired")
}

async fn print_command(mesh: &Mesh, channel: &str, receivers: u64) -> Result<(), Failure> {
    let uses = NonZeroU32::new(u32::try_from(receivers).unwrap_or(u32::MAX));
    let ticket = mesh.admit_by_ticket(ADMIT_LIFETIME, uses).await.map_err(fault)?;
    warn_if_unreachable(mesh).await;
    if ticket.parse::<Ticket>().is_ok_and(|ticket| ticket.directories().is_empty()) {
        tell(
            "note: the receiver must be able to reach this machine, as on a LAN; across the Internet, give a \
             directory with --resolver service:...",
        );
    }
    let channel =
        if channel == "files" { String::new() } else { format!(" --channel {}", shell_word(channel)) };
    tell("On the receiving machine, run this in the folder where the files should go:");
    say(&format!("peerchannel receive-files --dir .{channel} {ticket}"))
}

/// Returns only if the sender is not reached.
async fn await_sender(mesh: &Mesh) -> Failure {
    const CAUSES: &str = "its `send-file` must still be running, which ends after one transfer, and on another network \
                          it needs a directory in --resolver";
    if timeout(EARLY_NOTE, mesh.wait_online()).await.is_err() {
        tell(&format!("note: no answer from the sender yet: {CAUSES}"));
    }
    if timeout(SENDER_TIMEOUT, mesh.wait_online()).await.is_ok() {
        std::future::pending::<()>().await;
    }
    Failure::runtime(format!("the sender does not answer: {CAUSES}"))
}

/// Returns the number of files that a ticket from `send-file --invite` is for, and `None` for any other ticket.
pub(crate) fn files_of(ticket: &Ticket) -> Option<u64> {
    ticket.grant()?;
    let (files, _) = ticket.facts().mesh.as_str().strip_prefix(MESH_PREFIX)?.split_once('-')?;
    files.parse().ok()
}

/// The receiver's side of a temporary mesh.
pub(super) struct Guest {
    sender: NodeId,
    /// The folder of the identity. The ticket admits only one, which an interrupted download needs to resume.
    folder: Option<PathBuf>,
}

impl Guest {
    /// Returns `None` unless the mesh is a ticket from `send-file --invite`. Otherwise amends `args` for it.
    pub(super) fn of(args: &mut ReceiveFilesArgs) -> Option<Self> {
        let ticket: Ticket = args.mesh.as_deref()?.parse().ok()?;
        args.count.get_or_insert(files_of(&ticket)?);
        let options = &mut args.options;
        let id = blake3::hash(ticket.to_string().as_bytes()).to_hex();
        let folder = state_path("tickets", &id[..16]);
        let folder = folder.filter(|folder| fs::create_dir_all(folder).is_ok());
        options.temporary = Some(Temporary::Guest);
        if options.identity.is_none() {
            options.identity = folder.as_deref().map(|folder: &Path| folder.join("node.key"));
        }
        Some(Self { sender: ticket.facts().inviter, folder })
    }

    /// Returns once the files can no longer arrive.
    pub(super) async fn watch(&self, mesh: &Mesh) -> Failure {
        let mut events = mesh.events();
        let follow = async {
            while let Some(event) = events.next().await {
                match event {
                    MeshEvent::Refused { reason: Refusal::Ticket(TicketRefusal::UsedUp), .. } => {
                        return Failure::runtime(
                            "another receiver has used this command: ask the sender for a new one",
                        );
                    }
                    MeshEvent::MemberDown { node, reason: MemberLoss::Left, .. } if node == self.sender => {
                        break;
                    }
                    _ => {}
                }
            }
            sleep(FINISH_TIME).await;
            Failure::runtime(
                "the sender has stopped: ask for a new command, which resumes the download in this folder",
            )
        };
        tokio::select! {
            failure = follow => failure,
            failure = await_sender(mesh) => failure,
        }
    }

    /// Deletes the identity, after the files have arrived.
    pub(super) fn finish(self) {
        if let Some(folder) = self.folder {
            // What remains is useless once the sender has exited.
            let _ = fs::remove_dir_all(folder);
        }
    }
}
