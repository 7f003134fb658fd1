//! Parses and executes chat input. Shared by the line-mode and full-screen chats.

use std::num::NonZeroU32;
use std::time::Duration;

use peerchannel::{Ban, Channel, Left, Mesh, NodeId, Published};

use super::names;
use super::offers::Offers;
use crate::args::{duration_text, parse_duration};
use crate::commands::BAN_TIME;
use crate::commands::look::{Listing, members_table, status_table};
use crate::failure::with_causes;
use crate::printable::printable;
use crate::unsent::unsent;

/// The text of `/help`. Each line fits beside the member list on a terminal of 80 columns.
pub(super) const HELP: &str = "\
/who             list the members (also /members)
/msg NAME TEXT   send a direct message to one member
/send FILE       offer a file to all members
/away [TEXT]     set your status to away
/back            clear your away status
/invite          print a ticket that locates the mesh
/admit           print a one-use admitting ticket (1 h)
/ban NAME [TIME] ban a member at this node
/unban NAME      lift a ban; /ban alone lists the bans
/status          links, addresses, resolvers, counters
/quit            leave (also Ctrl-C or end of input)
//text           send text that begins with a slash";

/// Lifetime of a ticket from `/admit`.
const ADMIT_TIME: Duration = Duration::from_secs(60 * 60);

/// A parsed input line.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Typed<'a> {
    Nothing,
    Say(&'a str),
    Members,
    Status,
    Invite,
    Admit,
    Direct { to: &'a str, text: &'a str },
    Send(&'a str),
    Away(&'a str),
    Back,
    Ban { whom: &'a str, lasts: Duration },
    Unban(&'a str),
    Bans,
    Help,
    Quit,
    Unknown(&'a str),
}

/// The result of executing an input line.
#[derive(Debug)]
pub(super) enum Outcome {
    Nothing,
    /// Text to display to the local user.
    Show(String),
    /// A ticket for the user to copy.
    Invite(String),
    /// A message was accepted.
    Said(Published),
    Quit,
}

/// Parses an input line.
pub(super) fn parse(line: &str) -> Typed<'_> {
    let line = line.trim_end();
    if line.is_empty() {
        return Typed::Nothing;
    }
    let Some(command) = line.strip_prefix('/') else { return Typed::Say(line) };
    if command.starts_with('/') {
        return Typed::Say(command);
    }
    let (word, rest) = command.split_once(char::is_whitespace).unwrap_or((command, ""));
    match word {
        "members" | "who" => Typed::Members,
        "status" => Typed::Status,
        "invite" => Typed::Invite,
        "admit" => Typed::Admit,
        "msg" => match rest.trim_start().split_once(char::is_whitespace) {
            Some((to, text)) if !text.trim().is_empty() => Typed::Direct { to, text: text.trim() },
            _ => Typed::Unknown("usage: /msg NAME TEXT"),
        },
        "send" if !rest.trim().is_empty() => Typed::Send(rest.trim()),
        "send" => Typed::Unknown("usage: /send FILE"),
        "away" => Typed::Away(rest.trim()),
        "back" => Typed::Back,
        "ban" => ban(rest.trim()),
        "unban" if !rest.trim().is_empty() => Typed::Unban(rest.trim()),
        "unban" => Typed::Unknown("usage: /unban NAME"),
        "help" | "?" => Typed::Help,
        "quit" | "q" | "exit" => Typed::Quit,
        _ => Typed::Unknown("unknown command: /help lists them"),
    }
}

/// Parses the arguments of `/ban`: a member, optionally followed by a duration.
fn ban(rest: &str) -> Typed<'_> {
    if rest.is_empty() {
        return Typed::Bans;
    }
    let timed = rest.rsplit_once(char::is_whitespace).and_then(|(whom, last)| {
        let lasts = parse_duration(last).ok()?;
        Some(Typed::Ban { whom: whom.trim_end(), lasts })
    });
    timed.unwrap_or(Typed::Ban { whom: rest, lasts: BAN_TIME })
}

/// Executes an input line. May block on backpressure from neighbors.
pub(super) async fn act(mesh: &Mesh, channel: &Channel, offers: &Offers, line: &str) -> Outcome {
    match parse(line) {
        Typed::Nothing => Outcome::Nothing,
        Typed::Quit => Outcome::Quit,
        Typed::Say(text) => match channel.publish(text.to_owned()).await {
            Ok(published) => Outcome::Said(published),
            Err(error) => Outcome::Show(format!("not sent: {}", with_causes(&error))),
        },
        Typed::Members => Outcome::Show(match mesh.members().await {
            Ok(members) => members_table(&members, Listing::WithoutLeft),
            Err(error) => error.to_string(),
        }),
        Typed::Status => Outcome::Show(match (mesh.status().await, mesh.stats().await) {
            (Ok(status), Ok(stats)) => status_table(&status, &stats),
            (Err(error), _) | (_, Err(error)) => error.to_string(),
        }),
        Typed::Invite => match mesh.invite(None).await {
            Ok(ticket) => Outcome::Invite(format!("others join with --resolver and:\nticket:{ticket}")),
            Err(error) => Outcome::Show(with_causes(&error)),
        },
        Typed::Admit => match mesh.admit_by_ticket(ADMIT_TIME, NonZeroU32::new(1)).await {
            Ok(ticket) => Outcome::Invite(format!(
                "one newcomer can join with --resolver and the next line while you stay in the \
                 chat:\nticket:{ticket}"
            )),
            Err(error) => Outcome::Show(with_causes(&error)),
        },
        Typed::Direct { to, text } => Outcome::Show(match member(mesh, to).await {
            Err(why) => why,
            Ok(node) => match mesh.send_direct(node, text.to_owned()).await {
                Ok(()) => format!("(to {to}) {text}"),
                Err(error) => format!("not sent to {to}: {}", unsent(mesh, node, &error).await.1),
            },
        }),
        // The result is reported through `FileNews`.
        Typed::Send(file) => {
            if offers.offer(file) {
                Outcome::Nothing
            } else {
                Outcome::Show("not offered: too many files are waiting to be read".to_owned())
            }
        }
        Typed::Away(text) => {
            let text = if text.is_empty() { "away".to_owned() } else { format!("away: {text}") };
            presence(mesh, &text).await
        }
        Typed::Back => presence(mesh, "").await,
        Typed::Ban { whom, lasts } => Outcome::Show(match member(mesh, whom).await {
            Err(why) => why,
            Ok(node) => match mesh.ban(node, lasts).await {
                Ok(()) => format!("you have banned {whom} for {}", duration_text(lasts)),
                Err(error) => with_causes(&error),
            },
        }),
        Typed::Unban(whom) => Outcome::Show(match banned(mesh, whom).await {
            Err(why) => why,
            Ok(node) => match mesh.unban(node).await {
                Ok(_) => format!("{whom} is no longer banned"),
                Err(error) => error.to_string(),
            },
        }),
        Typed::Bans => Outcome::Show(bans(mesh).await.unwrap_or_else(|error| error.to_string())),
        Typed::Help => Outcome::Show(HELP.to_owned()),
        Typed::Unknown(why) => Outcome::Show(why.to_owned()),
    }
}

/// Publishes this member's presence text as its metadata.
async fn presence(mesh: &Mesh, text: &str) -> Outcome {
    match mesh.set_metadata(text.to_owned()).await {
        Ok(()) if text.is_empty() => Outcome::Show("the others see that you are back".to_owned()),
        Ok(()) => Outcome::Show(format!("the others see: {text}")),
        Err(error) => Outcome::Show(with_causes(&error)),
    }
}

async fn member(mesh: &Mesh, to: &str) -> Result<NodeId, String> {
    names::find(&mesh.members().await.map_err(|error| error.to_string())?, to)
}

/// Finds a banned node by name, or by node id prefix, since it may no longer be a member.
async fn banned(mesh: &Mesh, whom: &str) -> Result<NodeId, String> {
    let bans = mesh.bans().await.map_err(|error| error.to_string())?;
    let by_id = bans.iter().map(|ban| ban.node).find(|node| node.to_string().starts_with(whom));
    let node = match member(mesh, whom).await {
        Ok(node) => Some(node),
        Err(_) => by_id,
    };
    node.filter(|node| bans.iter().any(|ban| ban.node == *node))
        .ok_or_else(|| format!("{whom:?} is not banned: /ban lists the bans"))
}

/// Lists the banned nodes, one per line.
async fn bans(mesh: &Mesh) -> Result<String, Left> {
    let (bans, members) = (mesh.bans().await?, mesh.members().await?);
    if bans.is_empty() {
        return Ok("no member is banned".to_owned());
    }
    let line = |ban: &Ban| {
        let name = members.iter().find(|member| member.node == ban.node).map(|member| member.name.as_str());
        let left = Duration::from_secs(ban.left.as_secs());
        format!("{} {}: {} left", ban.node.short(), printable(name.unwrap_or_default()), duration_text(left))
    };
    Ok(bans.iter().map(line).collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_a_message_unless_it_begins_with_one_slash() {
        let check = |line: &str, typed: Typed<'_>| assert_eq!(parse(line), typed, "{line}");
        check("", Typed::Nothing);
        check("hello there\n", Typed::Say("hello there"));
        check("//etc", Typed::Say("/etc"));
        check("/members", Typed::Members);
        check("/msg bob  how are you ", Typed::Direct { to: "bob", text: "how are you" });
        check("/msg bob", Typed::Unknown("usage: /msg NAME TEXT"));
        check("/send my picture.png ", Typed::Send("my picture.png"));
        check("/send", Typed::Unknown("usage: /send FILE"));
        check("/away lunch ", Typed::Away("lunch"));
        check("/away", Typed::Away(""));
        check("/ban", Typed::Bans);
        check("/ban eve", Typed::Ban { whom: "eve", lasts: BAN_TIME });
        check("/ban eve the bot 10m", Typed::Ban { whom: "eve the bot", lasts: Duration::from_secs(600) });
        check("/unban eve", Typed::Unban("eve"));
        check("/quit", Typed::Quit);
        check("/fly", Typed::Unknown("unknown command: /help lists them"));
    }

    #[test]
    fn the_help_fits_beside_the_list_of_members() {
        for line in HELP.lines() {
            assert!(line.len() <= 56, "{line}");
        }
    }
}
