//! A chat authenticated by certificates: names are verified, and revoked members are expelled.
//!
//! `council FOLDER NAME` uses the files created by `peerchannel cert ca FOLDER` and
//! `peerchannel cert issue FOLDER NAME`.

use std::path::Path;

use peerchannel::{CertificateFiles, MeshEvent};
use scenarios::{Result, join, stdin_lines};

#[tokio::main]
async fn main() -> Result {
    let mut arguments = std::env::args().skip(1);
    let (Some(folder), Some(name)) = (arguments.next(), arguments.next()) else {
        return Err("usage: council FOLDER NAME".into());
    };
    let file = |name: &str| Path::new(&folder).join(name);
    let (certificate, key) = (file(&format!("{name}.pem")), file(&format!("{name}.key")));
    let files = CertificateFiles::new(file("ca.pem"), certificate, key).revocations(file("crl.pem"));
    let mesh = join("council").certificate(files).await?;
    let chat = mesh.channel("chat");
    let (mut inbox, mut events, mut lines) = (chat.subscribe(), mesh.events(), stdin_lines());
    loop {
        tokio::select! {
            Some(item) = inbox.next() => println!("{item}"),
            Some(event) = events.next() => if let MeshEvent::MemberUp { .. } | MeshEvent::Expelled { .. } = event {
                println!("[{event}]");
            },
            line = lines.next_line() => match line? {
                Some(line) => drop(chat.publish(line).await?),
                None => break,
            },
        }
    }
    mesh.leave().await;
    Ok(())
}
