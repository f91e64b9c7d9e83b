//! Finds a binary's shared libraries by asking its loader, as ldd(1) does. The loader does not execute the binary.

use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use super::elf::{self, ElfError, FilePrefix};

/// NSS modules that glibc loads on the first host name lookup, so no binary links them. Since glibc 2.34 they are part
/// of libc.
const RESOLVERS: [&str; 2] = ["libnss_files.so.2", "libnss_dns.so.2"];

/// The reason why the shared libraries that a binary needs cannot be found or read.
#[derive(Debug, thiserror::Error)]
pub(super) enum LibraryError {
    #[error("cannot run its loader {0}")]
    Loader(PathBuf, #[source] io::Error),
    #[error("its loader cannot find its libraries on this host: {0}")]
    Missing(String),
    #[error("cannot use its library {0}")]
    Unusable(PathBuf, #[source] ElfError),
}

/// Opens a dynamic loader or shared library, and returns the part of it that goes into an image.
pub(super) fn open(path: &Path) -> Result<FilePrefix, LibraryError> {
    let elf = elf::open(path).map_err(|error| LibraryError::Unusable(path.to_owned(), error))?;
    Ok(elf.part)
}

/// Returns all shared libraries that `binary` needs, keyed by their paths in an image that has the binary in
/// `image_dir`. A library found through `$ORIGIN` stays relative to the binary; the others keep their host paths.
/// `library_path` is the `LD_LIBRARY_PATH` with which the binary will run; its libraries go next to libc.
pub(super) fn find(
    loader: &Path,
    binary: &Path,
    image_dir: &str,
    library_path: &str,
) -> Result<BTreeMap<PathBuf, FilePrefix>, LibraryError> {
    let binary = binary.canonicalize().unwrap_or_else(|_| binary.to_owned());
    let mut paths = list(loader, &binary, library_path)?;
    let libc = paths.iter().find(|path| path.ends_with("libc.so.6")).cloned();
    let resolvers = libc
        .iter()
        .flat_map(|libc| RESOLVERS.map(|name| libc.with_file_name(name)));
    for resolver in resolvers.filter(|path| path.exists()) {
        paths.extend(list(loader, &resolver, library_path)?);
        paths.push(resolver);
    }
    let origin = binary.parent().unwrap_or(&binary);
    // A volume of the pod can hide a host path such as /tmp, but the loader always searches libc's directory.
    let default_dir = libc.as_deref().and_then(Path::parent).unwrap_or(Path::new("/usr/lib"));
    let mut libraries = BTreeMap::new();
    for path in &paths {
        let is_private = library_path.split(':').any(|dir| path.parent() == Some(Path::new(dir)));
        let in_image = if is_private {
            default_dir.join(path.file_name().unwrap_or_default())
        } else if let Ok(relative) = path.strip_prefix(origin) {
            Path::new(image_dir).join(relative)
        } else {
            path.clone()
        };
        libraries.insert(normalize(&in_image), open(path)?);
    }
    Ok(libraries)
}

/// Returns the paths of the shared libraries that `file` needs, by running the dynamic `loader` with `--list`.
fn list(loader: &Path, file: &Path, library_path: &str) -> Result<Vec<PathBuf>, LibraryError> {
    // Nodes do not inherit trialnet's own `LD_LIBRARY_PATH`.
    let mut command = Command::new(loader);
    command.env_clear().env("LD_LIBRARY_PATH", library_path);
    let output = command.arg("--list").arg(file).output();
    let output = output.map_err(|error| LibraryError::Loader(loader.to_owned(), error))?;
    if !output.status.success() {
        return Err(LibraryError::Missing(
            String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        ));
    }
    let listed = String::from_utf8_lossy(&output.stdout);
    let paths = listed.lines().filter_map(parse_line);
    Ok(paths.filter(|path| path != loader).collect())
}

/// Parses `NAME => PATH (ADDRESS)` or `PATH (ADDRESS)`. Returns `None` for the vDSO, which has no file.
fn parse_line(line: &str) -> Option<PathBuf> {
    let (path, _) = line.rsplit(" => ").next()?.trim().rsplit_once(" (")?;
    let (dir, name) = path.rsplit_once('/')?;
    // The loader prefers a variant for this host's CPU, but the image may run elsewhere.
    let generic = dir
        .split_once("/glibc-hwcaps/")
        .map(|(dir, _)| Path::new(dir).join(name));
    Some(generic.filter(|path| path.exists()).unwrap_or_else(|| path.into()))
}

/// Resolves `.` and `..` lexically, which is safe because the image's directories are not symlinks.
fn normalize(path: &Path) -> PathBuf {
    let mut out = PathBuf::from("/");
    for part in path.components() {
        match part {
            Component::ParentDir => {
                out.pop();
            }
            Component::Normal(name) => out.push(name),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loaders_output_is_parsed() {
        for (line, path) in [
            ("\tlinux-vdso.so.1 (0x00007ffd)", None),
            (
                "\tlibc.so.6 => /my (old) lib/libc.so.6 (0x00007f21)",
                Some("/my (old) lib/libc.so.6"),
            ),
            ("\t/lib/ld-musl-x86_64.so.1 (0x7f21)", Some("/lib/ld-musl-x86_64.so.1")),
            ("\tstatically linked", None),
        ] {
            assert_eq!(parse_line(line), path.map(PathBuf::from), "{line}");
        }
    }

    #[test]
    fn the_generic_variant_of_a_library_is_preferred() {
        let dir = tempfile::tempdir().unwrap();
        let (generic, variant) = (
            dir.path().join("libz.so"),
            dir.path().join("glibc-hwcaps/x86-64-v3/libz.so"),
        );
        let line = format!("libz.so => {} (0x1)", variant.display());
        assert_eq!(parse_line(&line), Some(variant));
        std::fs::write(&generic, "").unwrap();
        assert_eq!(parse_line(&line), Some(generic));
    }

    #[test]
    fn paths_are_normalized_lexically() {
        assert_eq!(
            normalize(Path::new("/usr/local/bin/../lib/./x")),
            Path::new("/usr/local/lib/x")
        );
        assert_eq!(normalize(Path::new("/../..")), Path::new("/"));
    }
}
