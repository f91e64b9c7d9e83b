//! Compiles the `.proto` file of a gRPC query.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};
use trialnet_files::text::{self, MAX_TEMPLATE};

/// Returns the encoded descriptor set of the file at the absolute `path`. Imports are searched in its directory and in
/// those above it.
pub(super) fn compile_proto(path: &Path) -> Result<Vec<u8>, protox::Error> {
    let mut resolver = ChainFileResolver::new();
    for directory in path.ancestors().skip(1) {
        resolver.add(Directory(directory.to_owned()));
    }
    resolver.add(GoogleFileResolver::new());
    let mut compiler = protox::Compiler::with_file_resolver(resolver);
    compiler
        .include_imports(true)
        .open_file(path.file_name().unwrap_or_default())?;
    Ok(compiler.encode_file_descriptor_set())
}

/// A directory of `.proto` files, which are read like any other text. Protox's own reader rejects a byte order mark.
struct Directory(PathBuf);

impl FileResolver for Directory {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        match text::read(&self.0.join(name), MAX_TEMPLATE) {
            Ok(source) => File::from_source(name, &source),
            Err(error) if error.kind() == ErrorKind::NotFound => Err(protox::Error::file_not_found(name)),
            Err(error) => Err(protox::Error::new(format!("cannot read {name}: {error}"))),
        }
    }
}
