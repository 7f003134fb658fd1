//! An address book that maps locally chosen names to node ids, stored in a file.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use peerchannel_security::{AtomicFile, Text};
use peerchannel_wire::{MemberName, NameError, NodeId};
use thiserror::Error;

/// Maximum file size in bytes, enough for tens of thousands of contacts.
const FILE_MAX: usize = 2 << 20;

/// An address book that maps locally chosen names to node ids.
///
/// A member can claim any name, but cannot claim another member's key. After verifying a node id once, for
/// example in person, give it a name here to recognize the member in every mesh for as long as it keeps its
/// identity ([`Join::identity`](crate::Join::identity)).
///
/// The file is plain text with one `NODEID NAME` line per contact, and can be edited by hand. Reading and
/// writing it blocks the calling thread.
///
/// ```no_run
/// # async fn example(mesh: peerchannel::Mesh) -> Result<(), Box<dyn std::error::Error>> {
/// use peerchannel::Contacts;
///
/// let contacts = Contacts::open("contacts.txt")?;
/// for member in mesh.members().await? {
///     match contacts.name_of(member.node) {
///         Some(name) => println!("{name} is here"),
///         None => println!("somebody who calls themselves {} is here", member.name),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Contacts {
    path: PathBuf,
    nodes: BTreeMap<MemberName, NodeId>,
}

/// An error from reading or saving contacts.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ContactsError {
    /// The file cannot be read or written; nothing in it was changed.
    #[error("the contacts in {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A line is not a node id and a name.
    #[error("line {line} of {} is not a contact: expected NODEID NAME, with unique names", path.display())]
    Line {
        /// The file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
    },
    /// The name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
}

impl Contacts {
    /// Reads the contacts from a file. A missing file is treated as empty.
    ///
    /// # Errors
    /// [`ContactsError`] if the file cannot be read or has an invalid line.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, ContactsError> {
        let path = path.into();
        let text = match read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(source) => return Err(ContactsError::File { path, source }),
        };
        let mut nodes = BTreeMap::new();
        for (index, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
            let contact = parse(line).filter(|(name, _)| !nodes.contains_key(name));
            let Some((name, node)) = contact else {
                return Err(ContactsError::Line { path, line: index + 1 });
            };
            nodes.insert(name, node);
        }
        Ok(Self { path, nodes })
    }

    /// Assigns a name of 1 to 64 bytes to a node, replacing any contact of that name, and saves the file.
    ///
    /// # Errors
    /// [`ContactsError`] if the name is invalid or the file cannot be written. The contacts are then
    /// unchanged.
    pub fn add(&mut self, name: &str, node: NodeId) -> Result<(), ContactsError> {
        let name = checked(name)?;
        let mut nodes = self.nodes.clone();
        nodes.retain(|other, _| !other.matches(name.as_str()));
        nodes.insert(name, node);
        self.save(nodes)
    }

    /// Removes the contact with this name, if there is one, and saves the file.
    ///
    /// # Errors
    /// [`ContactsError`] if the file cannot be written. The contacts are then unchanged.
    pub fn remove(&mut self, name: &str) -> Result<(), ContactsError> {
        let mut nodes = self.nodes.clone();
        nodes.retain(|other, _| !other.matches(name));
        self.save(nodes)
    }

    /// Returns the node id of the contact with this name.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<NodeId> {
        let exact = self.nodes.iter().find(|(other, _)| other.as_str() == name);
        exact.or_else(|| self.nodes.iter().find(|(other, _)| other.matches(name))).map(|(_, node)| *node)
    }

    /// Returns the name of a node, or the first in sort order if it has several.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> Option<&str> {
        self.iter().find(|(_, other)| *other == node).map(|(name, _)| name)
    }

    /// Iterates over all contacts, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, NodeId)> {
        self.nodes.iter().map(|(name, node)| (name.as_str(), *node))
    }

    fn save(&mut self, nodes: BTreeMap<MemberName, NodeId>) -> Result<(), ContactsError> {
        let text: String = nodes.iter().map(|(name, node)| format!("{node} {name}\n")).collect();
        AtomicFile::new(&self.path)
            .readable_by_all()
            .replace(text.as_bytes())
            .map_err(|source| ContactsError::File { path: self.path.clone(), source })?;
        self.nodes = nodes;
        Ok(())
    }
}

fn parse(line: &str) -> Option<(MemberName, NodeId)> {
    let (node, name) = line.trim().split_once(' ')?;
    Some((checked(name.trim()).ok()?, node.parse().ok()?))
}

/// Validates a contact's name. Unlike a member's name, it must not be empty.
fn checked(name: &str) -> Result<MemberName, NameError> {
    if name.is_empty() {
        return Err(NameError::Empty { kind: "contact" });
    }
    MemberName::new(name)
}

fn read(path: &Path) -> io::Result<String> {
    if fs::metadata(path)?.len() > FILE_MAX as u64 {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, "it is too long for a contacts file"));
    }
    Ok(Text::read(fs::File::open(path)?, FILE_MAX)?.as_str().to_owned())
}
