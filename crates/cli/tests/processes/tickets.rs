//! End-to-end tests of joining a mesh with a ticket instead of the password. Expired, used-up and revoked
//! tickets must be refused.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::common::{ONLINE, Place, Proc, peerchannel, run};

/// Time limit for a refusal to be reported, or for a revocation to reach all members.
const REPORT_LIMIT: Duration = Duration::from_secs(2);

/// Builds a `peerchannel invite` command for the mesh `m`, with the password.
fn invite(place: &Place, at: &str, more: &[&str]) -> std::process::Command {
    let mut command = peerchannel(["invite", "m", "--listen", "127.0.0.1:0", "--resolver"]);
    command.arg(format!("static:{at}")).arg("--password-file").arg(place.path("password")).args(more);
    command
}

/// Starts a node whose only credential is `ticket`.
fn guest(place: &Place, name: &str, ticket: &str) -> Proc {
    let file = place.secret(&format!("{name}.ticket"), ticket);
    let mut command = peerchannel(["node", "m", "--json", "--listen", "127.0.0.1:0", "--name", name]);
    command.arg("--ticket-file").arg(file);
    Proc::start(name, command)
}

#[test]
fn ticket_admits_new_members_until_it_is_revoked() {
    let place = Place::new();
    let mut ann = place.node("ann", &[]);
    let at = ann.addr();
    let bob = place.node("bob", &[&at]);
    bob.wait("online", ONLINE);
    let ran = run(invite(&place, &at, &["--admit", "--lifetime", "1h"]), "", ONLINE);
    ran.expect(0, &[]);

    // A ticket holder is a full member: it publishes, receives and admits other nodes.
    let mut guests: Vec<Proc> = ["cy", "di"].map(|name| guest(&place, name, &ran.stdout)).into();
    for (guest, name) in guests.iter_mut().zip(["cy", "di"]) {
        guest.wait("online", ONLINE);
        guest.send(&json!({ "cmd": "publish", "channel": "c", "payload": name }));
        bob.wait_from(0, "message", ONLINE, |event| event["payload"] == name);
    }
    let of_guest = place.node("eli", &[&guests[0].addr()]);
    of_guest.wait("online", ONLINE);
    ann.send(&json!({ "cmd": "publish", "channel": "c", "payload": "to all" }));
    for node in guests.iter().chain([&bob, &of_guest]) {
        node.wait_from(0, "message", ONLINE, |event| event["payload"] == "to all");
    }

    // Another member revokes the ticket. Nodes that have already joined stay.
    let file = place.path("cy.ticket");
    run(invite(&place, &at, &["--revoke", file.to_str().unwrap()]), "", ONLINE).expect(0, &[]);
    let late = guest(&place, "late", &ran.stdout);
    let refused = late.wait("refused", ONLINE + REPORT_LIMIT);
    assert_eq!(refused.event["reason"], "ticket_revoked", "{}", refused.event);
    assert!(late.all("online").is_empty() && late.all("member_up").is_empty());
    assert!(guests.iter().all(|guest| guest.all("offline").is_empty()));
}

/// Starts `invite` for a ticket with `uses` uses, and returns the process and the ticket it wrote to `file`.
fn inviting(place: &Place, at: &str, uses: &str, file: &str) -> (Proc, String) {
    let mut inviting = Proc::start_unread("invite", invite(place, at, &["--uses", uses, "--out", file]));
    inviting.expect_text();
    // The file is written atomically, so a successful read has the whole ticket.
    let started = Instant::now();
    loop {
        match std::fs::read_to_string(file) {
            Ok(ticket) => return (inviting, ticket),
            Err(error) => assert!(started.elapsed() < ONLINE * 5, "{error}: {}", inviting.stderr()),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn invite_command_fails_when_another_member_revokes_its_ticket() {
    let place = Place::new();
    let ann = place.node("ann", &[]);
    let file = place.path("two.ticket").display().to_string();
    let (mut inviting, _) = inviting(&place, &ann.addr(), "2", &file);
    run(invite(&place, &ann.addr(), &["--revoke", &file]), "", ONLINE).expect(0, &[]);
    let (status, _) = inviting.wait_end(REPORT_LIMIT);
    assert_eq!(status.code(), Some(1), "{}", inviting.stderr());
    inviting.wait_stderr("the ticket was revoked", REPORT_LIMIT);
}

#[test]
fn single_use_ticket_admits_one_node() {
    let place = Place::new();
    let ann = place.node("ann", &[]);
    let file = place.path("cy.ticket").display().to_string();
    let (mut inviting, ticket) = inviting(&place, &ann.addr(), "1", &file);
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    }
    let mut first = guest(&place, "cy", &ticket);
    first.wait("online", ONLINE);
    // The inviter exits once the ticket is used up. The guest stays connected to the other members.
    let (status, _) = inviting.wait_end(ONLINE);
    assert_eq!(status.code(), Some(0), "{}", inviting.stderr());
    first.send(&json!({ "cmd": "publish", "channel": "c", "payload": "here" }));
    ann.wait_from(0, "message", ONLINE, |event| event["payload"] == "here");
    run(invite(&place, &ann.addr(), &["--out", &file]), "", ONLINE).expect(1, &["cy.ticket", "it exists"]);
    let second = guest(&place, "di", &ticket);
    second.wait("unreachable", ONLINE);
    assert!(second.all("online").is_empty());
    // A command fails with the reason instead of waiting.
    let mut third =
        peerchannel(["subscribe", "m", "--channel", "c", "--listen", "127.0.0.1:0", "--resolver"]);
    third.arg(format!("static:{}", ann.addr())).arg("--ticket-file").arg(place.path("di.ticket"));
    run(third, "", ONLINE * 2).expect(1, &["the ticket was used up"]);
}

#[test]
fn admission_by_ticket_needs_a_grant_and_a_mesh_with_a_password() {
    let place = Place::new();
    let mut command = peerchannel(["node", "m", "--json", "--listen", "127.0.0.1:0", "--open", "--resolver"]);
    command.arg("static:127.0.0.1:9");
    let ann = Proc::start("ann", command);
    let mut command =
        peerchannel(["invite", "m", "--admit", "--listen", "127.0.0.1:0", "--open", "--resolver"]);
    command.arg(format!("static:{}", ann.addr()));
    run(command, "", ONLINE).expect(1, &["only a ticket for a mesh with a password"]);
    // A ticket without a grant only locates the mesh and admits no node.
    let bob = place.node("bob", &[]);
    let ran = run(invite(&place, &bob.addr(), &[]), "", ONLINE);
    let file = place.secret("hint.ticket", &ran.stdout);
    let mut command = peerchannel(["members", "m", "--ticket-file"]);
    command.arg(file);
    run(command, "", ONLINE).expect(2, &["grants no admission", "invite MESH --admit"]);
}
