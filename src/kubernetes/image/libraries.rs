//! Finds a binary's shared libraries as its loader does (ld.so(8)): DT_RPATH, DT_RUNPATH, the loader's cache, then the
//! standard directories.
//!
//! `LD_LIBRARY_PATH` is ignored, because trialnet starts nodes without it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Component, Path, PathBuf};

use super::elf::{self, Arch, Elf, ElfError, FilePrefix};

/// The library index that ldconfig(8) generates.
const CACHE: &str = "/etc/ld.so.cache";
/// NSS modules that glibc loads on the first host name lookup, so no binary links them. Since glibc 2.34 they are part
/// of libc.
const RESOLVERS: [&str; 2] = ["libnss_files.so.2", "libnss_dns.so.2"];

/// A resolved library.
#[derive(Clone, Debug)]
pub(super) struct Library {
    /// The name under which it is linked; for the loader, its file name.
    pub name: String,
    /// Its path in the image, given the binary's path that was passed to [`find`].
    pub image_path: PathBuf,
    /// Its content.
    pub part: FilePrefix,
}

/// The runtime dependencies of a binary.
#[derive(Clone, Debug, Default)]
pub(super) struct Dependencies {
    /// The loader, at the path that the binary names; `None` for a static binary.
    pub loader: Option<Library>,
    /// All libraries, each once.
    pub libraries: Vec<Library>,
    /// Additional image directories that the loader must search, in order of discovery.
    pub search_dirs: Vec<PathBuf>,
}

/// A binary or library whose dependencies are yet to be resolved.
struct Object {
    elf: Elf,
    /// Its directory on the host and in the image.
    origin: [PathBuf; 2],
    /// The `DT_RPATH` directories inherited from its dependents, on the host and in the image.
    inherited: Vec<[PathBuf; 2]>,
}

/// Finds a binary's direct and transitive dependencies. `path` is its path on the host, and `at` its path in the image.
///
/// # Errors
/// A message if a library is missing.
pub(super) fn find(binary: &Elf, path: &Path, at: &Path) -> Result<Dependencies, String> {
    let Some(interpreter) = binary.interpreter.clone() else {
        return Ok(Dependencies::default());
    };
    let loader = elf::open(&interpreter).map_err(|error| format!("its loader {}: {error}", interpreter.display()))?;
    let search = Search {
        cache: std::fs::read(CACHE).map(|bytes| read_cache(&bytes)).unwrap_or_default(),
        arch: binary.arch,
    };
    let mut linked = Dependencies {
        loader: Some(Library {
            name: name_of(&interpreter),
            image_path: interpreter.clone(),
            part: loader.part,
        }),
        ..Dependencies::default()
    };
    // libc links the loader by name, and the loader is already included.
    let mut visited = BTreeSet::from([name_of(&interpreter)]);
    if name_of(&interpreter).starts_with("ld-musl") {
        // musl's loader is its libc.
        visited.insert("libc.so".to_owned());
    }
    let dir = |path: &Path| path.parent().unwrap_or(Path::new("/")).to_owned();
    let mut queue = VecDeque::from([Object {
        elf: binary.clone(),
        origin: [dir(&path.canonicalize().unwrap_or_else(|_| path.to_owned())), dir(at)],
        inherited: Vec::new(),
    }]);
    while let Some(object) = queue.pop_front() {
        let paths = object.paths();
        for name in &object.elf.needed {
            if !visited.insert(name_of(Path::new(name))) {
                continue;
            }
            let (found, elf) = search.library(name, &paths)?;
            if found.by_search {
                let dir = dir(&found.image_path);
                if !linked.search_dirs.contains(&dir) {
                    linked.search_dirs.push(dir);
                }
            }
            linked.libraries.push(Library {
                name: name_of(Path::new(name)),
                image_path: found.image_path.clone(),
                part: elf.part.clone(),
            });
            queue.push_back(Object {
                elf,
                origin: [dir(&found.host_path), dir(&found.image_path)],
                inherited: paths.inherited.clone(),
            });
        }
        if queue.is_empty() && linked.libraries.iter().any(|library| library.name == "libc.so.6") {
            for name in RESOLVERS.into_iter().filter(|name| visited.insert((*name).to_owned())) {
                if let Ok((found, elf)) = search.library(name, &Paths::default()) {
                    linked.libraries.push(Library {
                        name: name.to_owned(),
                        image_path: found.image_path.clone(),
                        part: elf.part.clone(),
                    });
                    queue.push_back(Object {
                        elf,
                        origin: [dir(&found.host_path), dir(&found.image_path)],
                        inherited: Vec::new(),
                    });
                }
            }
        }
    }
    Ok(linked)
}

/// The directories that are searched first for an object's dependencies.
#[derive(Clone, Debug, Default)]
struct Paths {
    /// `DT_RPATH` of the object and of its dependents.
    inherited: Vec<[PathBuf; 2]>,
    /// `DT_RUNPATH` of the object.
    own: Vec<[PathBuf; 2]>,
}

impl Object {
    fn paths(&self) -> Paths {
        let Self { elf, origin, inherited } = self;
        let expand = |dir: &String| {
            [0, 1].map(|side| {
                let origin: &Path = &origin[side];
                let lib = if elf.arch == Arch::Amd64 { "lib64" } else { "lib" };
                let dir = dir
                    .replace("${ORIGIN}", "$ORIGIN")
                    .replace("${LIB}", lib)
                    .replace("$LIB", lib);
                normalize(Path::new(&dir.replace("$ORIGIN", &origin.to_string_lossy())))
            })
        };
        let own: Vec<_> = elf.runpath.iter().map(expand).collect();
        let mut all: Vec<_> = elf.rpath.iter().map(expand).collect();
        // An object with a RUNPATH ignores inherited RPATHs, but passes them on.
        all.extend(inherited.iter().cloned());
        Paths { inherited: all, own }
    }
}

struct Candidate {
    host_path: PathBuf,
    image_path: PathBuf,
    /// Whether it is outside the directories that a binary or library names.
    by_search: bool,
}

struct Search {
    cache: BTreeMap<String, Vec<PathBuf>>,
    arch: Arch,
}

impl Search {
    /// Finds a library for the right architecture, skipping others of the same name as the loader does.
    fn library(&self, name: &str, paths: &Paths) -> Result<(Candidate, Elf), String> {
        let mut rejected = Vec::new();
        for found in self.candidates(name, paths) {
            match elf::open(&found.host_path) {
                Ok(elf) if elf.arch == self.arch => return Ok((found, elf)),
                Ok(_) => rejected.push(format!("{}: wrong architecture", found.host_path.display())),
                Err(ElfError::Io(error)) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => rejected.push(format!("{}: {error}", found.host_path.display())),
            }
        }
        let rejected = if rejected.is_empty() {
            String::new()
        } else {
            format!(" ({})", rejected.join("; "))
        };
        Err(format!("its library {name} was not found on this host{rejected}"))
    }

    fn candidates(&self, name: &str, paths: &Paths) -> Vec<Candidate> {
        let exact = |path: PathBuf, by_search| Candidate {
            host_path: path.clone(),
            image_path: path,
            by_search,
        };
        if name.contains('/') {
            return vec![exact(PathBuf::from(name), false)];
        }
        let Paths { inherited, own } = paths;
        let rpath = if own.is_empty() { inherited.as_slice() } else { &[] };
        let named = rpath.iter().chain(own).map(|[here, at]| Candidate {
            host_path: here.join(name),
            image_path: at.join(name),
            by_search: false,
        });
        let cached = self.cache.get(name).into_iter().flatten().cloned();
        let standard = standard_dirs(self.arch).into_iter().map(|dir| dir.join(name));
        named
            .chain(cached.chain(standard).map(|path| exact(path, true)))
            .collect()
    }
}

/// Returns the default search directories of common distributions.
fn standard_dirs(arch: Arch) -> Vec<PathBuf> {
    let triple = match arch {
        Arch::Amd64 => "x86_64-linux-gnu",
        Arch::Arm64 => "aarch64-linux-gnu",
    };
    let dirs = [
        "/lib/*",
        "/usr/lib/*",
        "/lib64",
        "/usr/lib64",
        "/lib",
        "/usr/lib",
        "/usr/local/lib",
    ];
    dirs.iter().map(|dir| PathBuf::from(dir.replace('*', triple))).collect()
}

/// Parses the loader's cache into paths by library name, skipping entries that require hardware capabilities. Format:
/// glibc `sysdeps/generic/dl-cache.h`, `struct cache_file_new`, which may follow a cache in the older format.
fn read_cache(bytes: &[u8]) -> BTreeMap<String, Vec<PathBuf>> {
    const MAGIC: &[u8] = b"glibc-ld.so.cache1.1";
    const HEADER: usize = 48;
    const ENTRY: usize = 24;
    let mut found: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
    let Some(start) = bytes.windows(MAGIC.len()).position(|window| window == MAGIC) else {
        return found;
    };
    let bytes = &bytes[start..];
    let number = |at: usize| -> Option<usize> {
        let four = bytes.get(at..at + 4)?.try_into().ok()?;
        usize::try_from(u32::from_le_bytes(four)).ok()
    };
    let string = |at: usize| -> Option<String> {
        let text = bytes.get(at..)?.split(|byte| *byte == 0).next()?;
        Some(String::from_utf8_lossy(text).into_owned())
    };
    let count = number(MAGIC.len()).unwrap_or(0).min(bytes.len() / ENTRY);
    for index in 0..count {
        let at = HEADER + index * ENTRY;
        let entry = || {
            let plain = bytes.get(at + 16..at + 24)?.iter().all(|byte| *byte == 0);
            Some((plain, string(number(at + 4)?)?, string(number(at + 8)?)?))
        };
        if let Some((true, name, path)) = entry() {
            found.entry(name).or_default().push(PathBuf::from(path));
        }
    }
    found
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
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

    /// Builds a cache in glibc's current format, preceded by one in the older format.
    fn cache(entries: &[(&str, &str, u64)]) -> Vec<u8> {
        let table = 48 + 24 * entries.len();
        let mut strings = Vec::new();
        let mut bytes = b"glibc-ld.so.cache1.1".to_vec();
        bytes.extend(u32::try_from(entries.len()).unwrap().to_le_bytes());
        bytes.resize(48, 0);
        for (name, path, hwcap) in entries {
            bytes.extend(0x0303_u32.to_le_bytes());
            for text in [name, path] {
                bytes.extend(u32::try_from(table + strings.len()).unwrap().to_le_bytes());
                strings.extend(text.as_bytes());
                strings.push(0);
            }
            bytes.extend(0_u32.to_le_bytes());
            bytes.extend(hwcap.to_le_bytes());
        }
        [b"ld.so-1.7.0\0\0\0\0\0".as_slice(), &bytes, &strings].concat()
    }

    #[test]
    fn loader_cache_is_parsed() {
        let read = read_cache(&cache(&[
            ("liba.so.1", "/opt/fast/liba.so.1", 1 << 62),
            ("liba.so.1", "/opt/x/liba.so.1", 0),
            ("libb.so", "/usr/lib/libb.so", 0),
        ]));
        assert_eq!(read.len(), 2);
        assert_eq!(
            read["liba.so.1"],
            [PathBuf::from("/opt/x/liba.so.1")],
            "only the entry without hardware capabilities is kept"
        );
        assert_eq!(read["libb.so"], [PathBuf::from("/usr/lib/libb.so")]);
    }

    #[test]
    fn truncated_cache_does_not_panic() {
        let whole = cache(&[("liba.so.1", "/opt/x/liba.so.1", 0)]);
        for length in 0..whole.len() - 1 {
            read_cache(&whole[..length]);
        }
        assert!(read_cache(b"").is_empty());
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
