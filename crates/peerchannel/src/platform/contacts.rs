//! Contacts: whom a person knows, by names of their own, in a file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use peerchannel_security::Text;
use peerchannel_wire::{MemberName, NameError, NodeId};
use thiserror::Error;

/// Longest file that is read: some ten thousand contacts.
const FILE_MAX: u64 = 2 << 20;

/// A book of contacts: names of one's own for members' node ids.
///
/// What a member calls itself, anybody can call themselves; its key is its alone. Whoever has looked
/// at the key once, or was introduced in person, gives it a name here and knows the member again, in
/// every mesh and for as long as it keeps its identity ([`Join::identity`](crate::Join::identity)).
///
/// The file is a text with a line for each, `NODEID NAME`, and can be written by hand. Reading and
/// writing it takes a moment, and blocks.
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

/// Why contacts cannot be read or kept.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ContactsError {
    /// The file cannot be read or written; nothing in it was changed.
    #[error("the contacts in {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What the system says.
        source: io::Error,
    },
    /// A line is not a node id and a name.
    #[error("line {line} of {} is not a contact: expected NODEID NAME, with unique names", path.display())]
    Line {
        /// The file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
    },
    /// A name that cannot be used.
    #[error(transparent)]
    Name(#[from] NameError),
}

impl Contacts {
    /// Reads the contacts of a file. One that does not exist yet has none.
    ///
    /// # Errors
    /// [`ContactsError`].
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

    /// Gives a node a name, 1 to 64 bytes, in place of the node that had it.
    ///
    /// # Errors
    /// [`ContactsError`], and nothing changes.
    pub fn add(&mut self, name: &str, node: NodeId) -> Result<(), ContactsError> {
        let name = checked(name)?;
        let mut nodes = self.nodes.clone();
        nodes.retain(|other, _| !other.matches(name.as_str()));
        nodes.insert(name, node);
        self.keep(nodes)
    }

    /// Takes a name out. Without effect if nobody has it.
    ///
    /// # Errors
    /// [`ContactsError`], and nothing changes.
    pub fn remove(&mut self, name: &str) -> Result<(), ContactsError> {
        let mut nodes = self.nodes.clone();
        nodes.retain(|other, _| !other.matches(name));
        self.keep(nodes)
    }

    /// Who has a name.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<NodeId> {
        let exact = self.nodes.iter().find(|(other, _)| other.as_str() == name);
        exact.or_else(|| self.nodes.iter().find(|(other, _)| other.matches(name))).map(|(_, node)| *node)
    }

    /// The name of a node; if it has several, the first in their order.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> Option<&str> {
        self.iter().find(|(_, other)| *other == node).map(|(name, _)| name)
    }

    /// All of them, by their names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, NodeId)> {
        self.nodes.iter().map(|(name, node)| (name.as_str(), *node))
    }

    fn keep(&mut self, nodes: BTreeMap<MemberName, NodeId>) -> Result<(), ContactsError> {
        let text: String = nodes.iter().map(|(name, node)| format!("{node} {name}\n")).collect();
        replace(&self.path, &text)
            .map_err(|source| ContactsError::File { path: self.path.clone(), source })?;
        self.nodes = nodes;
        Ok(())
    }
}

fn parse(line: &str) -> Option<(MemberName, NodeId)> {
    let (node, name) = line.trim().split_once(' ')?;
    Some((checked(name.trim()).ok()?, node.parse().ok()?))
}

/// No name at all is one for members, not for contacts.
fn checked(name: &str) -> Result<MemberName, NameError> {
    if name.is_empty() {
        return Err(NameError::Empty { kind: "contact" });
    }
    MemberName::new(name)
}

fn read(path: &Path) -> io::Result<String> {
    if fs::metadata(path)?.len() > FILE_MAX {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, "it is too long for a contacts file"));
    }
    Ok(Text::decode(&fs::read(path)?)?.as_str().to_owned())
}

/// The old file or the new one, whatever happens.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    let new = PathBuf::from(name);
    let mut file = File::create(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    drop(file);
    fs::rename(new, path)
}
