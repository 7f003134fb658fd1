//! The link to the page, and its QR code. The ticket is in the fragment, which browsers do not send to servers.

use std::fmt;
use std::io::IsTerminal as _;
use std::net::IpAddr;
use std::time::Duration;

use peerchannel::error::GrantError;
use peerchannel::options::WebSocketUrl;
use peerchannel::{InviteError, Mesh};
use qrcode::render::unicode::Dense1x2;
use qrcode::{EcLevel, QrCode};

/// How the holder of a link is admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// The mesh has no credential.
    Open,
    /// The page asks for the password.
    Password,
    /// Only a browser that has enrolled can join.
    Enrolled,
    /// The link's ticket admits, for this long.
    Ticket(Duration),
}

/// `PAGE#TICKET`, followed by `&open` for an open mesh, or `&member` for one with member files.
pub(super) struct Link {
    listener: WebSocketUrl,
    ticket: String,
    access: Access,
}

impl Link {
    /// Creates a link to the page that `mesh` serves on its WebSocket listener.
    pub(super) async fn new(mesh: &Mesh, access: Access) -> Result<Self, InviteError> {
        let ticket = match access {
            Access::Open | Access::Password | Access::Enrolled => mesh.invite(None).await?,
            Access::Ticket(lifetime) => match mesh.admit_by_ticket(lifetime, None).await {
                // A node that joined by ticket learns the password from its first neighbor.
                Err(InviteError::Grant(GrantError::NotAdmitted)) => {
                    mesh.wait_online().await?;
                    mesh.admit_by_ticket(lifetime, None).await?
                }
                ticket => ticket?,
            },
        };
        let listener = mesh.status().await?.websocket_url.expect("`web` always has a listener");
        Ok(Self { listener, ticket, access })
    }

    /// Returns the lines that say what the link allows, and who can use it.
    pub(super) fn notes(&self) -> String {
        let mut notes = match self.access {
            Access::Open => "Open this link in a browser; Ctrl-C stops. The mesh is open to anyone.",
            Access::Password => "Open this link in a browser; Ctrl-C stops. The page asks for the password.",
            Access::Enrolled => {
                "Enrolled browsers open this link; Ctrl-C stops. To enroll one, run \
                 `peerchannel invite MESH --link --name NAME --role browser`."
            }
            Access::Ticket(_) => {
                "Open this link in a browser; Ctrl-C stops. Whoever has it can join the mesh."
            }
        }
        .to_owned();
        let host = self.listener.host();
        if host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
            notes += "\nnote: only this machine can open it; see --ws-listen and --ws-url";
        } else if !self.listener.is_tls() {
            notes += "\nnote: the page is served without TLS, so use it only on a network that you trust";
        }
        notes
    }

    /// Draws the link as a QR code, or says why it cannot.
    pub(super) fn qr_code(&self) -> String {
        // Tickets ignore case, and a QR code stores capitals and digits in two thirds of the space.
        let link =
            Self { listener: self.listener.clone(), ticket: self.ticket.to_ascii_uppercase(), ..*self };
        let Ok(code) = QrCode::with_error_correction_level(link.to_string(), EcLevel::L) else {
            return "note: the link is too long for a QR code".to_owned();
        };
        let drawn = code.render::<Dense1x2>().dark_color(Dense1x2::Light).light_color(Dense1x2::Dark).build();
        if !std::io::stderr().is_terminal() {
            return drawn;
        }
        // White on black, whatever the terminal's colors are.
        drawn.lines().map(|line| format!("\x1b[97;40m{line}\x1b[0m")).collect::<Vec<_>>().join("\n")
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = match self.access {
            Access::Open => "&open",
            Access::Enrolled => "&member",
            Access::Password | Access::Ticket(_) => "",
        };
        write!(f, "{}#{}{suffix}", page_url(&self.listener), self.ticket)
    }
}

/// Returns the URL of the page that a WebSocket listener serves.
pub(crate) fn page_url(listener: &WebSocketUrl) -> String {
    // The page is in the folder of the WebSocket's path, so that a reverse proxy can add a prefix to both.
    let listener = listener.to_string();
    let folder = listener.rsplit_once('/').map_or(&*listener, |(folder, _)| folder);
    format!("{}/", folder.replacen("ws", "http", 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(url: &str, access: Access) -> Link {
        Link { listener: url.parse().unwrap(), ticket: "pc1abc".to_owned(), access }
    }

    #[test]
    fn page_is_in_the_folder_of_the_websocket() {
        for (url, access, expected) in [
            ("ws://192.0.2.1:4580", Access::Password, "http://192.0.2.1:4580/#pc1abc"),
            ("wss://ws.example/chat/peerchannel", Access::Open, "https://ws.example/chat/#pc1abc&open"),
        ] {
            assert_eq!(link(url, access).to_string(), expected);
        }
    }

    #[test]
    fn notes_warn_of_loopback_and_of_plain_http() {
        let notes = |url| link(url, Access::Open).notes();
        assert!(notes("ws://[::1]").contains("only this machine"));
        assert!(notes("ws://192.0.2.1").contains("without TLS"));
        assert!(!notes("wss://192.0.2.1").contains("note:"));
    }
}
