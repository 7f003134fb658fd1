//! Support for `resolver serve --store postgres://…`, which stores registrations in a database that several
//! directories can share.

use std::path::{Path, PathBuf};

use peerchannel_resolver_service::PostgresStore;

use crate::args::ServeArgs;
use crate::failure::{Failure, with_causes};
use crate::output::tell;
use crate::private_file;

/// The default key file of a directory that stores its registrations in a database. (A directory with a file
/// store keeps its key beside that file instead.)
///
/// Instances on several machines need copies of the same key, because clients identify the directory by its
/// key.
const KEY: &str = "peerchannel-directory.key";

/// Returns the default key file if `store` is a database.
pub(super) fn key(store: &str) -> Option<PathBuf> {
    is_database(store).then(|| KEY.into())
}

/// Returns whether `store` names a database rather than a file.
///
/// A URL always counts as a database. If it were taken for a path, a file error could print the URL and
/// reveal a password in it. An existing file counts as a file even if its name looks like `host=…`.
fn is_database(store: &str) -> bool {
    store.contains("://") || (PostgresStore::is_connection_string(store) && !Path::new(store).is_file())
}

/// Returns the database that `--store` names, if any, without connecting to it.
pub(super) fn named(args: &ServeArgs) -> Result<Option<PostgresStore>, Failure> {
    if !is_database(&args.store) {
        if PostgresStore::is_connection_string(&args.store) {
            tell("note: --store looks like a connection string, but a file of that name exists and is used");
        }
        let given = [("--store-password-file", &args.store_password_file), ("--store-ca", &args.store_ca)];
        return match given.into_iter().find(|(_, file)| file.is_some()) {
            Some((option, _)) => Err(Failure::usage(format!(
                "{option} is for a database: add --store postgres://USER@HOST:PORT/DATABASE"
            ))),
            None => Ok(None),
        };
    }
    let usage = |error| Failure::usage(format!("--store: {}", with_causes(&error)));
    let mut store = PostgresStore::new(&args.store).map_err(usage)?;
    if let Some(path) = &args.store_password_file {
        store = store.password(&private_file::read("--store-password-file", path)?);
    }
    if let Some(path) = &args.store_ca {
        let unusable = |error| Failure::runtime(format!("--store-ca: {}", with_causes(&error)));
        store = store.authority(path).map_err(unusable)?;
    }
    Ok(Some(store))
}
