//! An include folder whose `.proto` files may begin with a byte order mark, as for `protoc`.

use std::path::{Path, PathBuf};

use protox::file::{File, FileResolver, IncludeFileResolver};

pub(crate) struct IncludeFolder {
    folder: PathBuf,
    resolver: IncludeFileResolver,
}

impl IncludeFolder {
    pub(crate) fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), resolver: IncludeFileResolver::new(folder.to_owned()) }
    }
}

impl FileResolver for IncludeFolder {
    fn resolve_path(&self, path: &Path) -> Option<String> {
        self.resolver.resolve_path(path)
    }

    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        // Only the first attempt records the file's path, with which `protox` detects shadowed files.
        self.resolver.open_file(name).or_else(|error| {
            if !error.is_parse() {
                return Err(error);
            }
            let source = std::fs::read_to_string(self.folder.join(name)).unwrap_or_default();
            match source.strip_prefix('\u{feff}') {
                Some(source) => File::from_source(name, source),
                None => Err(error),
            }
        })
    }
}
