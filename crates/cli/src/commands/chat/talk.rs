//! Parsing and execution of chat input, shared by the line-mode and full-screen chats.

use std::num::NonZeroU32;
use std::time::Duration;

use peerchannel::{Ban, Channel, Left, Mesh, NodeId, Published};

use super::names;
use super::offers::Offers;
use crate::args::{duration_text, parse_duration};
use crate::commands::BAN_TIME;
use crate::commands::status::{Listing, members_table, status_table};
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
pub(super) enum ChatInput<'a> {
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
    Ban { target: &'a str, lasts: Duration },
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
    /// The reason why this member may not publish the input line.
    Forbidden(String),
    /// The mesh accepted the input line as a published message.
    Accepted(Published),
    Quit,
}

/// Parses an input line.
pub(super) fn parse(line: &str) -> ChatInput<'_> {
    let line = line.trim_end();
    if line.is_empty() {
        return ChatInput::Nothing;
    }
    let Some(command) = line.strip_prefix('/') else { return ChatInput::Say(line) };
    if command.starts_with('/') {
        return ChatInput::Say(command);
    }
    let (word, rest) = command.split_once(char::is_whitespace).unwrap_or((command, ""));
    match word {
        "members" | "who" => ChatInput::Members,
        "status" => ChatInput::Status,
        "invite" => ChatInput::Invite,
        "admit" => ChatInput::Admit,
        "msg" => match rest.trim_start().split_once(char::is_whitespace) {
            Some((to, text)) if !text.trim().is_empty() => ChatInput::Direct { to, text: text.trim() },
            _ => ChatInput::Unknown("usage: /msg NAME TEXT"),
        },
        "send" if !rest.trim().is_empty() => ChatInput::Send(rest.trim()),
        "send" => ChatInput::Unknown("usage: /send FILE"),
        "away" => ChatInput::Away(rest.trim()),
        "back" => ChatInput::Back,
        "ban" => ban(rest.trim()),
        "unban" if !rest.trim().is_empty() => ChatInput::Unban(rest.trim()),
        "unban" => ChatInput::Unknown("usage: /unban NAME"),
        "help" | "?" => ChatInput::Help,
        "quit" | "q" | "exit" => ChatInput::Quit,
        _ => ChatInput::Unknown("unknown command: /help lists them"),
    }
}

/// Parses the arguments of `/ban`: a member, optionally followed by a duration.
fn ban(rest: &str) -> ChatInput<'_> {
    if rest.is_empty() {
        return ChatInput::Bans;
    }
    let timed = rest.match_indices(char::is_whitespace).find_map(|(index, _)| {
        let (target, time) = rest.split_at(index);
        let lasts = parse_duration(time).ok()?;
        Some(ChatInput::Ban { target: target.trim_end(), lasts })
    });
    timed.unwrap_or(ChatInput::Ban { target: rest, lasts: BAN_TIME })
}

/// Executes an input line. May block on backpressure from neighbors.
pub(super) async fn act(mesh: &Mesh, channel: &Channel, offers: &Offers, line: &str) -> Outcome {
    match parse(line) {
        ChatInput::Nothing => Outcome::Nothing,
        ChatInput::Quit => Outcome::Quit,
        ChatInput::Say(text) => match channel.publish(text.to_owned()).await {
            Ok(published) => Outcome::Accepted(published),
            Err(peerchannel::PublishError::Forbidden(missing)) => {
                Outcome::Forbidden(format!("not sent: {missing}"))
            }
            Err(error) => Outcome::Show(format!("not sent: {}", with_causes(&error))),
        },
        ChatInput::Members => Outcome::Show(match mesh.members().await {
            Ok(members) => members_table(&members, Listing::WithoutLeft),
            Err(error) => error.to_string(),
        }),
        ChatInput::Status => Outcome::Show(match (mesh.status().await, mesh.stats().await) {
            (Ok(status), Ok(stats)) => status_table(&status, &stats),
            (Err(error), _) | (_, Err(error)) => error.to_string(),
        }),
        ChatInput::Invite if mesh.credential().is_some() => Outcome::Show(
            "each newcomer needs its own invitation: see `peerchannel invite --help`".to_owned(),
        ),
        ChatInput::Invite => match mesh.invite(None).await {
            Ok(ticket) => Outcome::Invite(format!("others join with --resolver and:\nticket:{ticket}")),
            Err(error) => Outcome::Show(with_causes(&error)),
        },
        ChatInput::Admit => match mesh.admit_by_ticket(ADMIT_TIME, NonZeroU32::new(1)).await {
            Ok(ticket) => Outcome::Invite(format!(
                "one newcomer can join with --resolver and the next line while you stay in the \
                 chat:\nticket:{ticket}"
            )),
            Err(error) => Outcome::Show(with_causes(&error)),
        },
        ChatInput::Direct { to, text } => Outcome::Show(match member(mesh, to).await {
            Err(why) => why,
            Ok(node) => match mesh.send_direct(node, text.to_owned()).await {
                Ok(()) => format!("(to {to}) {text}"),
                Err(error) => format!("not sent to {to}: {}", unsent(mesh, node, &error).await.1),
            },
        }),
        // The result is reported through `FileNews`.
        ChatInput::Send(file) => {
            if offers.offer(file) {
                Outcome::Nothing
            } else {
                Outcome::Show("not offered: too many files are waiting to be read".to_owned())
            }
        }
        ChatInput::Away(text) => {
            let text = if text.is_empty() { "away".to_owned() } else { format!("away: {text}") };
            presence(mesh, &text).await
        }
        ChatInput::Back => presence(mesh, "").await,
        ChatInput::Ban { target, lasts } => Outcome::Show(match member(mesh, target).await {
            Err(why) => why,
            Ok(node) => match mesh.ban(node, lasts).await {
                Ok(()) => format!("you have banned {target} for {}", duration_text(lasts)),
                Err(error) => with_causes(&error),
            },
        }),
        ChatInput::Unban(target) => Outcome::Show(match banned(mesh, target).await {
            Err(why) => why,
            Ok(node) => match mesh.unban(node).await {
                Ok(_) => format!("{target} is no longer banned"),
                Err(error) => error.to_string(),
            },
        }),
        ChatInput::Bans => Outcome::Show(bans(mesh).await.unwrap_or_else(|error| error.to_string())),
        ChatInput::Help => Outcome::Show(HELP.to_owned()),
        ChatInput::Unknown(why) => Outcome::Show(why.to_owned()),
    }
}

/// Sets this member's presence text, such as a status line, and publishes it as the member's metadata.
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

/// Finds a banned node by name or by node id prefix. A banned node may no longer be in the member list.
async fn banned(mesh: &Mesh, target: &str) -> Result<NodeId, String> {
    let bans = mesh.bans().await.map_err(|error| error.to_string())?;
    let by_id = bans.iter().map(|ban| ban.node).find(|node| node.to_string().starts_with(target));
    let node = match member(mesh, target).await {
        Ok(node) => Some(node),
        Err(_) => by_id,
    };
    node.filter(|node| bans.iter().any(|ban| ban.node == *node))
        .ok_or_else(|| format!("{target:?} is not banned: /ban lists the bans"))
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
    fn line_with_one_leading_slash_is_a_command() {
        let check = |line: &str, typed: ChatInput<'_>| assert_eq!(parse(line), typed, "{line}");
        check("", ChatInput::Nothing);
        check("hello there\n", ChatInput::Say("hello there"));
        check("//etc", ChatInput::Say("/etc"));
        check("/members", ChatInput::Members);
        check("/msg bob  how are you ", ChatInput::Direct { to: "bob", text: "how are you" });
        check("/msg bob", ChatInput::Unknown("usage: /msg NAME TEXT"));
        check("/send my picture.png ", ChatInput::Send("my picture.png"));
        check("/send", ChatInput::Unknown("usage: /send FILE"));
        check("/away lunch ", ChatInput::Away("lunch"));
        check("/away", ChatInput::Away(""));
        check("/ban", ChatInput::Bans);
        check("/ban eve", ChatInput::Ban { target: "eve", lasts: BAN_TIME });
        check(
            "/ban eve the bot 10m",
            ChatInput::Ban { target: "eve the bot", lasts: Duration::from_secs(600) },
        );
        check("/ban bot 2 1h 30 min", ChatInput::Ban { target: "bot 2", lasts: Duration::from_mins(90) });
        check("/unban eve", ChatInput::Unban("eve"));
        check("/quit", ChatInput::Quit);
        check("/fly", ChatInput::Unknown("unknown command: /help lists them"));
    }

    #[test]
    fn help_text_is_narrow_enough_to_fit_beside_the_member_list() {
        for line in HELP.lines() {
            assert!(line.len() <= 56, "{line}");
        }
    }
}
