//! Generates typed services from `.proto` files, in a build script and without `protoc`.
//!
//! ```no_run
//! // build.rs
//! fn main() -> Result<(), peerchannel_build::Error> {
//!     peerchannel_build::compile(&["chat.proto"])
//! }
//! ```
//!
//! For `service Chat { rpc Say(Line) returns (google.protobuf.Empty); }` this generates prost's message types
//! and:
//!
//! * `ChatProxy`, whose `say(&Line { .. })` reaches every member of a mesh;
//! * `ChatHandler`, a trait whose `say(&self, from, line)` receives the call and its sender.
//!
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let folder = folder.path();
//! let contract = r#"
//!     syntax = "proto3";
//!     package chat;
//!     import "google/protobuf/empty.proto";
//!     message Line { string text = 1; }
//!     service Chat { rpc Say(Line) returns (google.protobuf.Empty); }
//! "#;
//! std::fs::write(folder.join("chat.proto"), contract)?;
//! peerchannel_build::compile_with(&[folder.join("chat.proto")], &[folder], |config| {
//!     config.out_dir(folder); // a build script has one already
//! })?;
//! let code = std::fs::read_to_string(folder.join("chat.rs"))?;
//! assert!(code.contains("pub struct ChatProxy") && code.contains("pub trait ChatHandler"));
//! # Ok(())
//! # }
//! ```
//!
//! A method whose reply is not `google.protobuf.Empty` is a request: `topic(member, ..)` asks one member,
//! `topic_any(..)` asks one free member, and `topic_all(..)` asks all members. Streaming methods are
//! rejected with an explanation. `peerchannel::service` documents the guarantees of the calls.
//!
//! The program includes the code by the name of the protobuf package:
//!
//! ```ignore
//! mod chat {
//!     peerchannel::include_proto!("chat");
//! }
//! ```
//!
//! The generated code depends only on `peerchannel`, which re-exports `prost`. The types of `google.protobuf`
//! other than `Empty` and the wrappers also need the crate `prost-types`.
//!
//! [`compile_with`] accepts prost options, and [`ServiceGenerator`] plugs into a custom
//! `prost_build::Config`.

mod generate;
mod include;

use std::path::{Path, PathBuf};

use protox::file::{ChainFileResolver, GoogleFileResolver};
use thiserror::Error;

use self::include::IncludeFolder;

pub use generate::ServiceGenerator;
pub use prost_build;

/// A code generation error.
///
/// `Debug` also prints the human-readable message, because cargo shows that form for a failed build script.
#[derive(Error)]
#[non_exhaustive]
pub enum Error {
    /// A file is missing or is not valid protobuf.
    // The source's `Debug` includes the file and line; its `Display` does not.
    #[error("{0:?}")]
    Proto(#[from] protox::Error),
    /// Some services in the `.proto` files are unsupported. Holds one error message for each problem.
    #[error("{}", .0.join("\n"))]
    Services(Vec<String>),
    /// The code could not be written, for example because `OUT_DIR` is not set outside a build script.
    #[error("the generated code cannot be written: {0}")]
    Write(#[from] std::io::Error),
}

impl std::fmt::Debug for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self}")
    }
}

/// Compiles `.proto` files that import only files in their own folders and Google's well-known types.
///
/// # Errors
/// [`enum@Error`]; the build script should return it.
pub fn compile(protos: &[impl AsRef<Path>]) -> Result<(), Error> {
    let mut folders: Vec<PathBuf> = protos.iter().map(|proto| folder(proto.as_ref())).collect();
    folders.dedup();
    compile_with(protos, &folders, |_| {})
}

fn folder(proto: &Path) -> PathBuf {
    match proto.parent() {
        Some(folder) if folder != Path::new("") => folder.to_path_buf(),
        _ => PathBuf::from("."),
    }
}

/// Compiles `.proto` files with the given include folders and prost options:
///
/// ```no_run
/// # fn main() -> Result<(), peerchannel_build::Error> {
/// peerchannel_build::compile_with(&["proto/chat.proto"], &["proto", "shared"], |config| {
///     config.btree_map(["."]);
/// })
/// # }
/// ```
///
/// # Errors
/// [`enum@Error`]; the build script should return it.
pub fn compile_with(
    protos: &[impl AsRef<Path>],
    includes: &[impl AsRef<Path>],
    options: impl FnOnce(&mut prost_build::Config),
) -> Result<(), Error> {
    // Watch before compiling, so that an invalid contract is compiled again when it changes.
    protos.iter().for_each(|proto| watch(proto.as_ref()));
    let mut resolver = ChainFileResolver::new();
    for folder in includes {
        resolver.add(IncludeFolder::new(folder.as_ref()));
    }
    resolver.add(GoogleFileResolver::new());
    let mut compiler = protox::Compiler::with_file_resolver(resolver);
    let descriptors =
        compiler.include_source_info(true).include_imports(true).open_files(protos)?.file_descriptor_set();
    let imported = descriptors.file.iter().map(|file| file.name());
    imported.flat_map(|name| includes.iter().map(move |folder| folder.as_ref().join(name))).for_each(
        |file| {
            if file.exists() {
                watch(&file);
            }
        },
    );
    let generator = ServiceGenerator::new();
    let faults = generator.faults();
    let mut config = prost_build::Config::new();
    config
        .service_generator(Box::new(generator))
        .prost_path("::peerchannel::prost")
        // A program may use only part of the generated code, and may leave its contract undocumented.
        .type_attribute(".", "#[allow(dead_code, missing_docs, unreachable_pub)]");
    options(&mut config);
    config.compile_fds(descriptors)?;
    let faults = faults.take();
    if faults.is_empty() { Ok(()) } else { Err(Error::Services(faults)) }
}

/// Makes cargo rerun the build script when `file` changes. Folders are deliberately not watched, because they
/// may contain build output, which changes on every build.
fn watch(file: &Path) {
    println!("cargo:rerun-if-changed={}", file.display());
}
