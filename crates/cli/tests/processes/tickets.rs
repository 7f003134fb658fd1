//! Newcomers without the password join a mesh of real processes by tickets, and do not by those that
//! ended, were used up or taken back.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::common::{ONLINE, Place, Proc, peerchannel, run};

/// A refusal is told, or a revocation known to all, within this time.
const TOLD: Duration = Duration::from_secs(2);

/// `peerchannel invite` of the mesh `m` by who has the password.
fn invite(place: &Place, at: &str, more: &[&str]) -> std::process::Command {
    let mut command = peerchannel(["invite", "m", "--listen", "127.0.0.1:0", "--resolver"]);
    command.arg(format!("static:{at}")).arg("--password-file").arg(place.path("password")).args(more);
    command
}

/// Somebody with a ticket and nothing else.
fn guest(place: &Place, name: &str, ticket: &str) -> Proc {
    let file = place.secret(&format!("{name}.ticket"), ticket);
    let mut command = peerchannel(["node", "m", "--json", "--listen", "127.0.0.1:0", "--name", name]);
    command.arg("--ticket-file").arg(file);
    Proc::start(name, command)
}

#[test]
fn a_ticket_admits_until_it_is_taken_back() {
    let place = Place::new();
    let mut ann = place.node("ann", &[]);
    let at = ann.addr();
    let bob = place.node("bob", &[&at]);
    bob.wait("online", ONLINE);
    let ran = run(invite(&place, &at, &["--admit", "--lifetime", "1h"]), "", ONLINE);
    ran.expect(0, &[]);

    // Whoever has it is a member like any other: it talks, hears, and lets others in.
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

    // Another member takes it back. Who is in stays in.
    let file = place.path("cy.ticket");
    run(invite(&place, &at, &["--revoke", file.to_str().unwrap()]), "", ONLINE).expect(0, &[]);
    let late = guest(&place, "late", &ran.stdout);
    let refused = late.wait("refused", ONLINE + TOLD);
    assert_eq!(refused.event["reason"], "ticket_revoked", "{}", refused.event);
    assert!(late.all("online").is_empty() && late.all("member_up").is_empty());
    assert!(guests.iter().all(|guest| guest.all("offline").is_empty()));
}

/// Somebody who invites so many, and the ticket that they wrote to a file.
fn inviting(place: &Place, at: &str, uses: &str, file: &str) -> (Proc, String) {
    let mut inviting = Proc::start_unread("invite", invite(place, at, &["--uses", uses, "--out", file]));
    inviting.expect_text();
    // In one step: who can read it has all of it.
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
fn who_invites_learns_that_another_took_the_ticket_back() {
    let place = Place::new();
    let ann = place.node("ann", &[]);
    let file = place.path("two.ticket").display().to_string();
    let (mut inviting, _) = inviting(&place, &ann.addr(), "2", &file);
    run(invite(&place, &ann.addr(), &["--revoke", &file]), "", ONLINE).expect(0, &[]);
    let (status, _) = inviting.wait_end(TOLD);
    assert_eq!(status.code(), Some(1), "{}", inviting.stderr());
    inviting.wait_stderr("the ticket was revoked", TOLD);
}

#[test]
fn a_ticket_for_one_admits_one() {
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
    // It has done what it was for. The guest goes on with the others.
    let (status, _) = inviting.wait_end(ONLINE);
    assert_eq!(status.code(), Some(0), "{}", inviting.stderr());
    first.send(&json!({ "cmd": "publish", "channel": "c", "payload": "here" }));
    ann.wait_from(0, "message", ONLINE, |event| event["payload"] == "here");
    run(invite(&place, &ann.addr(), &["--out", &file]), "", ONLINE).expect(1, &["cy.ticket", "it exists"]);
    let second = guest(&place, "di", &ticket);
    second.wait("unreachable", ONLINE);
    assert!(second.all("online").is_empty());
    // A command does not wait on, and says why.
    let mut third =
        peerchannel(["subscribe", "m", "--channel", "c", "--listen", "127.0.0.1:0", "--resolver"]);
    third.arg(format!("static:{}", ann.addr())).arg("--ticket-file").arg(place.path("di.ticket"));
    run(third, "", ONLINE * 2).expect(1, &["the ticket was used up"]);
}

#[test]
fn only_a_mesh_with_a_password_has_tickets_that_admit() {
    let place = Place::new();
    let mut command = peerchannel(["node", "m", "--json", "--listen", "127.0.0.1:0", "--open", "--resolver"]);
    command.arg("static:127.0.0.1:9");
    let ann = Proc::start("ann", command);
    let mut command =
        peerchannel(["invite", "m", "--admit", "--listen", "127.0.0.1:0", "--open", "--resolver"]);
    command.arg(format!("static:{}", ann.addr()));
    run(command, "", ONLINE).expect(1, &["only a ticket for a mesh with a password"]);
    // One that only says where the mesh is admits nobody.
    let bob = place.node("bob", &[]);
    let ran = run(invite(&place, &bob.addr(), &[]), "", ONLINE);
    let file = place.secret("hint.ticket", &ran.stdout);
    let mut command = peerchannel(["members", "m", "--ticket-file"]);
    command.arg(file);
    run(command, "", ONLINE).expect(2, &["grants no admission", "invite MESH --admit"]);
}
