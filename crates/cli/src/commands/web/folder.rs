//! The folder of `--page-dir`, whose files anyone who reaches the port can read.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use peerchannel::Bytes;
use tokio::fs;
use tokio::sync::Mutex;

use crate::failure::Failure;

/// A folder of public files.
pub(super) struct Folder {
    /// Canonical.
    root: PathBuf,
    /// The files that were read, with their modification times. Responses share them, so that slow clients
    /// cannot hold more memory than the folder's size.
    cache: Mutex<HashMap<PathBuf, (SystemTime, Bytes)>>,
}

impl Folder {
    /// Opens a folder, unless it contains one of the `private` files or folders, which need not exist yet.
    pub(super) fn open(path: &Path, private: &[PathBuf]) -> Result<Self, Failure> {
        let unusable = |why: String| Failure::usage(format!("--page-dir {}: {why}", path.display()));
        let root =
            path.read_dir().and_then(|_| path.canonicalize()).map_err(|error| unusable(error.to_string()))?;
        let is_inside = |path: &&PathBuf| {
            let absolute = std::path::absolute(path).unwrap_or_default();
            absolute
                .ancestors()
                .find_map(|part| part.canonicalize().ok())
                .is_some_and(|it| it.starts_with(&root))
        };
        match private.iter().find(is_inside) {
            Some(inside) => Err(unusable(format!(
                "it is public, and contains {}: use a separate folder",
                inside.display()
            ))),
            None => Ok(Self { root, cache: Mutex::default() }),
        }
    }

    /// Returns the contents of a regular file, unless a symbolic link leads out of the folder.
    pub(super) async fn read(&self, name: &str) -> Option<Bytes> {
        let path =
            fs::canonicalize(self.root.join(name)).await.ok().filter(|path| path.starts_with(&self.root))?;
        let modified = fs::metadata(&path).await.ok().filter(std::fs::Metadata::is_file)?.modified().ok()?;
        let mut cache = self.cache.lock().await;
        if let Some((_, contents)) = cache.get(&path).filter(|(cached, _)| *cached == modified) {
            return Some(contents.clone());
        }
        let contents = Bytes::from(fs::read(&path).await.ok()?);
        cache.insert(path, (modified, contents.clone()));
        Some(contents)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_that_holds_a_private_file_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        let page = parent.path().join("page");
        std::fs::create_dir(&page).unwrap();
        assert!(Folder::open(&page, &[parent.path().join("mesh.pass")]).is_ok());
        assert!(Folder::open(&page, &[page.join("new/store")]).is_err());
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn link_out_of_the_folder_is_not_followed() {
        let [page, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        for (folder, link) in [(&page, "inner"), (&other, "outer")] {
            std::fs::write(folder.path().join("file"), "text").unwrap();
            std::os::unix::fs::symlink(folder.path().join("file"), page.path().join(link)).unwrap();
        }
        let folder = Folder::open(page.path(), &[]).ok().unwrap();
        assert_eq!([folder.read("inner").await, folder.read("outer").await], [Some("text".into()), None]);
    }
}
