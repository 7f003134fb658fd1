//! Test helpers that give access to the fixtures, which are files written by earlier releases. Also defines
//! the nodes and the password that appear in those files.

use std::fs::{self, File};
use std::io::{Seek as _, SeekFrom, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use peerchannel::resolver::Found;
use peerchannel::{MeshName, NodeId};
use peerchannel_security::{Admission, Password, StretchedPassword};

use super::succeed;
use crate::common::{PASSWORD, Place, Proc, peerchannel};

pub(super) const ANN: Member = Member {
    id: "9dedd117fa83bc525bb3e60b58589e6808a2bc72ca304ea1234bb3f9be453876",
    addresses: &["127.0.0.1:4401", "[::1]:4411"],
};
pub(super) const BOB: Member = Member {
    id: "63f7f498676ffdfc7fd5106ce5f8083b7d226d1a7400072b7f0bf994a49dce0d",
    addresses: &["127.0.0.1:4402"],
};
pub(super) const CY: Member = Member {
    id: "de5b9b0c55da22857c12fac5fcb6e17942c4b7a6d2b1f7961dcb394dacc8e09c",
    addresses: &["127.0.0.1:4403"],
};

/// When the fixtures were written: 2025-01-01 12:00 UTC.
pub(super) const WRITTEN_MS: u64 = 1_735_732_800_000;

/// A node that appears in the fixtures.
pub(super) struct Member {
    pub(super) id: &'static str,
    pub(super) addresses: &'static [&'static str],
}

impl Member {
    pub(super) fn node(&self) -> NodeId {
        self.id.parse().unwrap()
    }

    pub(super) fn sockets(&self) -> Vec<SocketAddr> {
        self.addresses.iter().map(|address| address.parse().unwrap()).collect()
    }

    pub(super) fn found(&self) -> Found {
        Found { node: Some(self.node()), addresses: self.sockets() }
    }
}

pub(super) fn password_admission() -> Admission {
    let password = Password::new(PASSWORD).unwrap();
    Admission::password(StretchedPassword::stretch(&password, &MeshName::new("m").unwrap()).unwrap())
}

/// A temporary copy of the fixtures, and the working directory of the commands under test.
pub(super) struct Fixtures(Place);

impl Fixtures {
    pub(super) fn copy(release: &str) -> Self {
        let place = Place::new();
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/fixtures").join(release);
        copy_owner_only(&source, &place.path(""));
        Self(place)
    }

    /// Builds a command that runs in the fixture directory. `args` is split at whitespace.
    pub(super) fn command(&self, args: &str) -> Command {
        let mut command = peerchannel(args.split_whitespace());
        command.current_dir(self.path(""));
        command
    }

    /// Builds a command that joins a mesh on loopback.
    pub(super) fn join(&self, args: &str, resolver: &str) -> Command {
        self.command(&format!("{args} --listen 127.0.0.1:0 --resolver {resolver}"))
    }

    pub(super) fn start(&self, args: &str, resolver: &str) -> Proc {
        Proc::start(args, self.join(args, resolver))
    }

    pub(super) fn run(&self, args: &str) -> String {
        succeed(self.command(args), "")
    }

    /// Asserts that the effective configuration has every value of `file`. Later releases may add keys.
    pub(super) fn assert_config_is_kept(&self, file: &str) {
        fn assert_contains(effective: &toml::Table, stored: &toml::Table) {
            for (key, value) in stored {
                match value.as_table() {
                    Some(table) => assert_contains(effective[key].as_table().unwrap(), table),
                    None => assert_eq!(effective.get(key), Some(value), "{key}"),
                }
            }
        }
        let effective = self.run(&format!("config show --config {file}"));
        assert_contains(&effective.parse().unwrap(), &self.read(file).parse().unwrap());
    }

    /// Corrupts the last byte of a file that the sender has already hashed. The sender then cannot serve the
    /// file's last piece. The transfer therefore succeeds only if the receiver reuses that piece from the
    /// partial download in the fixtures.
    pub(super) fn damage_last_byte(&self, name: &str) {
        let mut file = File::options().write(true).open(self.path(name)).unwrap();
        let modified = file.metadata().unwrap().modified().unwrap();
        file.seek(SeekFrom::End(-1)).unwrap();
        file.write_all(&[0]).unwrap();
        file.set_modified(modified).unwrap();
    }

    pub(super) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path(name)
    }
}

/// Copies a directory tree and makes the copied files readable only by their owner. Key files need that mode,
/// and git does not preserve it.
fn copy_owner_only(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_owner_only(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), &target).unwrap();
            #[cfg(unix)]
            fs::set_permissions(&target, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        }
    }
}
