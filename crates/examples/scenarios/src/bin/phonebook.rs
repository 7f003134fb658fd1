//! A custom resolver: members discover each other through a shared, writable folder, such as a synced one.
//!
//! `phonebook FOLDER` runs a chat that uses this resolver.

use std::fs;
use std::path::PathBuf;

use peerchannel::resolver::{BoxFuture, Found, Lease, MeshKey, Registration, Resolver, ResolverError};
use scenarios::{Result, join, stdin_lines};

/// A resolver that stores each member's addresses in the file `FOLDER/MESH_KEY/NODE_ID`.
#[derive(Debug)]
struct Phonebook(PathBuf);

impl Phonebook {
    fn write(&self, member: &Registration) -> std::io::Result<()> {
        let mesh = self.0.join(member.mesh.to_string());
        let addresses: Vec<String> = member.addresses.iter().map(ToString::to_string).collect();
        fs::create_dir_all(&mesh)?;
        fs::write(mesh.join(member.node.to_string()), addresses.join("\n"))
    }
}

impl Resolver for Phonebook {
    fn describe(&self) -> String {
        format!("the phone book in {}", self.0.display())
    }

    fn resolve(&self, mesh: MeshKey, max: usize) -> BoxFuture<'_, Result<Vec<Found>, ResolverError>> {
        let files = fs::read_dir(self.0.join(mesh.to_string())).into_iter().flatten().flatten();
        let found = files.filter_map(|file| {
            let addresses = fs::read_to_string(file.path()).ok()?.lines().flat_map(str::parse).collect();
            Some(Found { node: file.file_name().to_str()?.parse().ok(), addresses })
        });
        Box::pin(std::future::ready(Ok(found.take(max).collect())))
    }

    fn register<'a>(&'a self, member: &'a Registration) -> BoxFuture<'a, Result<Lease, ResolverError>> {
        let written = self.write(member).map(|()| Lease::PERMANENT);
        let result = written.map_err(|error| ResolverError::Machine { reason: error.to_string() });
        Box::pin(std::future::ready(result))
    }

    fn unregister<'a>(&'a self, member: &'a Registration) -> BoxFuture<'a, Result<(), ResolverError>> {
        let _ = fs::remove_file(self.0.join(member.mesh.to_string()).join(member.node.to_string()));
        Box::pin(std::future::ready(Ok(())))
    }
}

#[tokio::main]
async fn main() -> Result {
    let folder = std::env::args().nth(1).ok_or("usage: phonebook FOLDER")?;
    let mesh = join("neighbors").custom_resolver(Phonebook(folder.into())).await?;
    let chat = mesh.channel("chat");
    let (mut inbox, mut lines) = (chat.subscribe(), stdin_lines());
    loop {
        tokio::select! {
            Some(item) = inbox.next() => println!("{item}"),
            line = lines.next_line() => match line? {
                Some(line) => drop(chat.publish(line).await?),
                None => break,
            },
        }
    }
    mesh.leave().await;
    Ok(())
}
