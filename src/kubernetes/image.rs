//! Builds container images from binaries, without a registry or `docker build`, and loads them into the cluster nodes.
//!
//! An image holds a binary and, if it is dynamically linked, its loader and libraries at the paths where the loader
//! expects them. Only the loadable part of each file is included, since a debug build is several times larger. The tag
//! is derived from the content, so the same binary always gives the same image, and a cluster node never has to load it
//! twice.

mod agent;
mod archive;
pub(crate) mod checksums;
mod elf;
mod inspect;
mod libraries;
mod load;
mod loader;
mod stores;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

pub use agent::{Agent, Platform, find_agent};
use archive::{Content, Files, Layer};
use elf::{Elf, ElfError};
pub use inspect::add_entry_point;
pub(crate) use inspect::read_entry_point;
use itertools::Itertools as _;
pub use load::{check_loading, copy_from_host, load};
use sha2::{Digest as _, Sha256};
use trialnet_host::binary::{AGENT_PATH, find_program};
use trialnet_host::downloads;
use trialnet_host::env::XDG_CACHE_HOME;
use trialnet_model::definition::spec::Program;
use trialnet_model::error::{BoxError, InfraCode, InfraError};

/// The registry name in the images that trialnet builds. It does not exist, so the images cannot be pulled.
const REGISTRY: &str = "trialnet.local";
/// The UID that runs the binaries, unless the pod overrides it.
const USER: u32 = 1000;
/// The directory of the trialnet binary in its image. An init container copies it into pods that lack it.
const AGENT_DIR: &str = "/trialnet/bin";
/// The directory, in a built image, of any binary other than trialnet itself, such as a chain's node binary.
const BIN_DIR: &str = "/usr/local/bin";
/// The cache directory of an image that runs trialnet itself.
const CACHE_DIR: &str = "/var/cache";

/// A container image built from host binaries, ready to be written as an archive or loaded into a cluster.
#[derive(Clone, Debug)]
pub struct BuiltImage {
    /// The image reference: `trialnet.local/<program>:<16 hexadecimal digits>`.
    pub tag: String,
    /// The binary's path in the image.
    pub program: String,
    /// The CPU architecture, such as `amd64`.
    arch: &'static str,
    /// The environment variables, as `NAME=VALUE`.
    env: Vec<String>,
    /// The layers, the lowest first.
    layers: Vec<Layer>,
}

impl BuiltImage {
    /// Returns this image on top of the layer of the `agent` image, so that its pods need no init container that copies
    /// the agent. A cluster node stores that layer once.
    #[must_use]
    pub(crate) fn with_agent(mut self, agent: &Self) -> Self {
        self.layers.splice(..0, agent.layers.iter().cloned());
        self.with_derived_tag()
    }

    fn with_derived_tag(self) -> Self {
        let name = image_name(self.program.rsplit('/').next().unwrap_or(&self.program));
        let tag = format!(
            "{REGISTRY}/{name}:{}",
            &hex::encode(Sha256::digest(self.config()))[..16]
        );
        self.with_tag(tag)
    }

    /// Returns the image's configuration as JSON. Its digest is the image ID.
    fn config(&self) -> Vec<u8> {
        let created = "1970-01-01T00:00:00Z";
        let digests = self
            .layers
            .iter()
            .map(|layer| format!("sha256:{}", layer.digest.sha256));
        let user = format!("{USER}:{USER}");
        let config = serde_json::json!({
            "architecture": self.arch,
            "os": "linux",
            "created": created,
            "config": { "User": user, "Env": self.env, "Entrypoint": [self.program], "WorkingDir": "/" },
            "rootfs": { "type": "layers", "diff_ids": digests.collect_vec() },
            "history": vec![serde_json::json!({ "created": created, "created_by": "trialnet" }); self.layers.len()],
        });
        config.to_string().into_bytes()
    }

    /// Returns this image under the name `tag`, such as `registry.example/trialnet:1`.
    #[must_use]
    pub fn with_tag(self, tag: String) -> Self {
        Self { tag, ..self }
    }

    /// Writes a reproducible archive for `docker load`, `ctr images import` and minikube (Docker image specification
    /// 1.2).
    ///
    /// # Errors
    /// If writing fails, or a source file was modified in place.
    pub fn write(&self, out: impl Write) -> io::Result<()> {
        archive::write(out, &self.tag, &self.config(), &self.layers)
    }
}

/// Builds an image from the host binary `program`, a path or a name on PATH. `called` is its file name in the image;
/// `None` keeps its own name. `library_path` is the `LD_LIBRARY_PATH` with which the binary will run, or empty.
///
/// # Errors
/// `infra/binary-not-found` if it does not exist; `infra/image-binary` if it cannot run in an image: a script, a binary
/// for another platform, or one with a missing library.
pub fn from_binary(program: &Path, called: Option<&str>, library_path: &str) -> Result<BuiltImage, InfraError> {
    let path = locate(program)?;
    let file_name = path.file_name().unwrap_or_default().to_string_lossy();
    let program = format!("{BIN_DIR}/{}", called.unwrap_or(&file_name));
    build(&path, &program, |elf, files| {
        checksums::remember(&elf.part)?;
        Ok(environment(&add_program(files, &program, &path, elf, library_path)?))
    })
}

/// Builds an image that has the binary `exe` as `trialnet` on its PATH, and the binary of each of the `programs` where
/// trialnet looks for it: on PATH, at its path, or in the cache of downloads.
pub(crate) fn from_binaries(exe: &Path, programs: &[Program]) -> Result<BuiltImage, InfraError> {
    let mut others = BTreeMap::new();
    for program in programs {
        if let Program::Chain {
            binary: Some(binary),
            download,
            ..
        } = program
        {
            let path = find_program(binary, download.as_deref());
            let path = path.map_err(|problem| InfraError::new(InfraCode::BinaryNotFound, problem))?;
            let in_cache = download.as_ref().and_then(|download| {
                let relative = path.strip_prefix(downloads::cache_entry(download)?).ok()?;
                Some(download.cache_entry_in(CACHE_DIR.as_ref()).join(relative))
            });
            others.insert(in_cache.unwrap_or_else(|| Path::new(BIN_DIR).join(binary)), path);
        }
    }
    let program = format!("{BIN_DIR}/trialnet");
    build(exe, &program, |elf, files| {
        let mut dirs = add_program(files, &program, exe, elf, "")?;
        for (in_image, path) in &others {
            let elf = elf::open(path).map_err(|error| format!("{}: {error}", path.display()))?;
            dirs.extend(add_program(files, &in_image.to_string_lossy(), path, &elf, "")?);
        }
        let mut variables = environment(&dirs);
        variables.push(format!("{XDG_CACHE_HOME}={CACHE_DIR}"));
        Ok(variables)
    })
}

/// Adds the binary at `path` as `program`, with its loader and libraries. Returns the libraries' directories.
fn add_program(
    files: &mut Files,
    program: &str,
    path: &Path,
    elf: &Elf,
    library_path: &str,
) -> Result<Vec<String>, BoxError> {
    add_executable(files, program, Content::Part(elf.part.clone()));
    let mut dirs = Vec::new();
    if let Some(loader) = &elf.interpreter {
        add_executable(files, loader, Content::Part(libraries::open(loader)?));
        for (path, part) in libraries::find(loader, path, BIN_DIR, library_path)? {
            dirs.extend(path.parent().map(|dir| dir.display().to_string()));
            add_executable(files, path, Content::Part(part));
        }
    }
    Ok(dirs)
}

/// Returns the environment variables of an image with libraries in these directories.
fn environment(library_dirs: &[String]) -> Vec<String> {
    let mut env = vec![format!("PATH={BIN_DIR}:/usr/bin:/bin")];
    if !library_dirs.is_empty() {
        // The image has no ld.so cache, and the loader's default directories depend on the distribution.
        env.push(format!("LD_LIBRARY_PATH={}", library_dirs.iter().unique().join(":")));
    }
    env
}

/// Builds the image of the trialnet binary that runs in every pod. All files that it needs are in the directory of
/// [`AGENT_PATH`], so that a copy of that directory runs in any other image.
///
/// # Errors
/// `infra/image-binary` if the binary cannot be read, or a library is missing.
pub fn from_agent(binary: &Path) -> Result<BuiltImage, InfraError> {
    build(binary, AGENT_PATH, |elf, files| {
        let content = Content::Part(elf.part.clone());
        let env = vec![format!("PATH={AGENT_DIR}:/usr/bin:/bin")];
        let Some(loader) = &elf.interpreter else {
            add_executable(files, AGENT_PATH, content);
            return Ok(env);
        };
        // A dynamically linked binary must be started as `ld.so --library-path DIRS BINARY`, and there is no shell. The
        // kernel builds that command line from two nested scripts (execve(2)), each of which adds its interpreter, one
        // argument and its own path. So the inner script's path doubles as DIRS, a list separated by colons, and
        // `trialnet_agent::command::args` removes the outer one's. The launcher stands in for `ld.so`.
        let ld = format!("{AGENT_DIR}/ld.so");
        let lib = format!("{AGENT_DIR}/lib");
        let inner = format!("{lib}:/start");
        let program = format!("{AGENT_DIR}/trialnet");
        add_executable(files, AGENT_PATH, Content::Text(format!("#!{inner} {program}\n")));
        let launcher = format!("{AGENT_DIR}/launcher");
        add_executable(files, inner, Content::Text(format!("#!{launcher} --library-path\n")));
        add_executable(files, launcher, Content::Bytes(loader::launcher(elf.arch, &ld)));
        add_executable(files, program, content);
        let patched = loader::without_preload_file(&libraries::open(loader)?)?;
        add_executable(files, ld, Content::Bytes(patched));
        for (path, part) in libraries::find(loader, binary, AGENT_DIR, "")? {
            let name = path.file_name().unwrap_or_default();
            add_executable(files, Path::new(&lib).join(name), Content::Part(part));
        }
        Ok(env)
    })
}

/// Returns whether a binary is built for another operating system, or for an architecture other than `arch`.
#[must_use]
pub fn is_foreign(binary: &Path, arch: &str) -> bool {
    match elf::open(binary) {
        Ok(elf) => elf.arch != arch,
        Err(error) => matches!(error, ElfError::Format(_) | ElfError::Machine(_)),
    }
}

/// Returns whether `program` is a script, from which no image can be built.
#[must_use]
pub fn is_script(program: &Path) -> bool {
    matches!(elf::open(program), Err(ElfError::Script(_)))
}

fn add_executable(files: &mut Files, path: impl Into<PathBuf>, content: Content) {
    files.insert(path.into(), (0o755, content));
}

/// Builds an image whose entry point is `program`. `add_files` adds the files that `binary` needs, and returns the
/// image's environment variables.
fn build(
    binary: &Path,
    program: &str,
    add_files: impl FnOnce(&Elf, &mut Files) -> Result<Vec<String>, BoxError>,
) -> Result<BuiltImage, InfraError> {
    let image = assemble(binary, program, add_files).map_err(|cause| {
        let message = format!("cannot build an image from {}", binary.display());
        let error = InfraError::new(InfraCode::ImageBinary, message).caused_by(cause);
        error.with_help("use a statically linked Linux binary, or set `image` to an image in a registry")
    })?;
    Ok(image.with_derived_tag())
}

/// Like [`build`], but leaves the image without a tag, and an error without its context.
fn assemble(
    binary: &Path,
    program: &str,
    add_files: impl FnOnce(&Elf, &mut Files) -> Result<Vec<String>, BoxError>,
) -> Result<BuiltImage, BoxError> {
    let elf = elf::open(binary)?;
    if elf.is_library {
        return Err("it is a library".into());
    }
    let mut files = base_files();
    let env = add_files(&elf, &mut files)?;
    Ok(BuiltImage {
        tag: String::new(),
        program: program.to_owned(),
        arch: elf.arch,
        env,
        layers: vec![Layer::new(files)?],
    })
}

/// Returns the files that every image has: user and group entries, the name resolution config, and `/tmp`.
fn base_files() -> Files {
    let users = format!("root:x:0:0:root:/:/sbin/nologin\ntrialnet:x:{USER}:{USER}:trialnet:/tmp:/sbin/nologin\n");
    let mut files = Files::from([("/tmp".into(), (0o1777, Content::Directory))]);
    for (path, text) in [
        ("/etc/passwd", users),
        ("/etc/group", format!("root:x:0:\ntrialnet:x:{USER}:\n")),
        ("/etc/nsswitch.conf", "hosts: files dns\n".to_owned()),
    ] {
        files.insert(path.into(), (0o644, Content::Text(text)));
    }
    files
}

/// Resolves a binary's path. A name without a slash is looked up on PATH.
fn locate(program: &Path) -> Result<PathBuf, InfraError> {
    let name = program.to_string_lossy();
    let found = if !name.contains('/') {
        find_program(&name, None)
    } else if program.is_file() {
        Ok(program.to_owned())
    } else {
        Err(format!("the binary {name} does not exist"))
    };
    found.map_err(|problem| InfraError::new(InfraCode::BinaryNotFound, problem))
}

/// Converts a name to a valid image name: lower-case letters and digits, with single separators between them.
fn image_name(name: &str) -> String {
    let mut out = String::new();
    for c in name.to_ascii_lowercase().chars() {
        if c.is_ascii_alphanumeric() {
            out.push(c);
        } else if out.ends_with(|last: char| last.is_ascii_alphanumeric()) {
            out.push(if matches!(c, '.' | '_') { c } else { '-' });
        }
    }
    let out = out.trim_end_matches(['.', '_', '-']);
    if out.is_empty() {
        "program".to_owned()
    } else {
        out.to_owned()
    }
}

#[cfg(test)]
mod tests;
