//! A local file or folder that has been hashed and can be offered.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::task::spawn_blocking;

use crate::OfferError;
use crate::folder::Listing;
use crate::info::Info;
use crate::object::Object;

/// A hashed file or folder that is ready for [`Contents::offer_source`](crate::Contents::offer_source).
///
/// Creating a `Source` does not borrow the [`Contents`](crate::Contents), so the application can handle
/// events during hashing.
#[derive(Debug)]
pub struct Source {
    pub(crate) object: Arc<Object>,
    listing: Listing,
}

impl Source {
    /// Hashes a file, or a folder with everything in it. `path` may be a symbolic link. Inside a folder,
    /// relative links that stay inside it are preserved; other links and special files are
    /// [skipped](Self::skipped).
    ///
    /// Dropping the future does not stop the hashing.
    ///
    /// # Errors
    /// [`OfferError::File`] if anything cannot be read, or exceeds a limit.
    pub async fn read(path: impl Into<PathBuf> + Send) -> Result<Self, OfferError> {
        let path = path.into();
        let copy = path.clone();
        let opened = spawn_blocking(move || Object::open(&copy)).await;
        let opened = opened.map_err(std::io::Error::other).flatten();
        let (object, listing) = opened.map_err(|source| OfferError::File { path, source })?;
        Ok(Self { object: Arc::new(object), listing })
    }

    /// Closes the file's descriptor, which helps programs that offer many files.
    ///
    /// While the descriptor is open, an offered file may be renamed or removed. After this call the file must
    /// stay at its path. The files in an offered folder must always stay at their paths.
    pub fn close(&self) {
        self.object.close();
    }

    /// Returns the description that receivers will see.
    #[must_use]
    pub fn info(&self) -> &Info {
        &self.object.info
    }

    /// Returns the number of regular files.
    #[must_use]
    pub const fn files(&self) -> usize {
        self.listing.files
    }

    /// Returns the entries of a folder that are not sent: sockets, pipes, devices, and symbolic links that
    /// are absolute or lead outside the folder.
    #[must_use]
    pub fn skipped(&self) -> &[PathBuf] {
        &self.listing.skipped
    }
}
