//! Builds container images from binaries, without a registry or `docker build`, and loads them into the cluster nodes.
//!
//! An image holds a binary and, if it is dynamically linked, its loader and libraries at the paths where the loader
//! expects them. Only the loadable part of each file is included, since a debug build is several times larger. The tag
//! is derived from the content, so the same binary always gives the same image, and a cluster node never has to load it
//! twice.

mod archive;
mod elf;
mod inspect;
mod libraries;
mod load;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use archive::{Content, Files};
use elf::Elf;
pub use inspect::add_entry_point;
use libraries::Dependencies;
pub use load::{check_loading, load};
use sha2::{Digest as _, Sha256};
use trialnet_model::error::{InfraError, infra_error};

/// The registry name in the images that trialnet builds. It does not exist, so the images cannot be pulled.
pub const REGISTRY: &str = "trialnet.local";
/// The UID that runs the binaries, unless the pod overrides it.
pub const USER: u32 = 1000;
/// The directory of the trialnet binary in its image and in every pod.
pub const TRIALNET_DIR: &str = "/trialnet/bin";

/// The directory of all other binaries.
const BIN_DIR: &str = "/usr/local/bin";

/// An image that can be written and loaded. Its source files are kept open.
#[derive(Clone, Debug)]
pub struct BuiltImage {
    /// The image reference: `trialnet.local/<program>:<16 hexadecimal digits>`.
    pub tag: String,
    /// The binary's path in the image.
    pub program: String,
    files: Files,
    /// The image's configuration as JSON; its digest is the image ID.
    config: Vec<u8>,
    layer: archive::LayerDigest,
}

/// The image of trialnet itself.
#[derive(Clone, Debug)]
pub struct TrialnetImage {
    /// The image.
    pub image: BuiltImage,
    /// The command that runs trialnet in the image, or in any container that has a copy of [`TRIALNET_DIR`] at the same
    /// path.
    pub command: Vec<String>,
}

impl BuiltImage {
    /// Returns the image with a different reference.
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
        archive::write(out, &self.tag, &self.config, &self.files, &self.layer)
    }
}

/// Builds an image from a binary on this host, given as a path or a name on PATH.
///
/// # Errors
/// `infra/binary-not-found` if it does not exist; `infra/image-binary` if it cannot run in an image: a script, a binary
/// for another platform, or one with a missing library.
pub fn from_binary(program: &Path) -> Result<BuiltImage, InfraError> {
    from_binary_named(program, None)
}

/// Builds an image like [`from_binary`], naming the binary `called` in the image.
///
/// # Errors
/// See [`from_binary`].
pub fn from_binary_named(program: &Path, called: Option<&str>) -> Result<BuiltImage, InfraError> {
    let path = locate(program)?;
    let name = called.map_or_else(|| file_name(&path), str::to_owned);
    let (elf, failed) = open(&path)?;
    let at = format!("{BIN_DIR}/{name}");
    let Dependencies {
        loader,
        libraries,
        search_dirs: dirs,
    } = libraries::find(&elf, &path, Path::new(&at)).map_err(&failed)?;
    let mut files = base_files();
    files.insert(at.clone(), (0o755, Content::Part(elf.part.clone())));
    for library in loader.into_iter().chain(libraries) {
        files.insert(
            library.image_path.to_string_lossy().into_owned(),
            (0o755, Content::Part(library.part)),
        );
    }
    let mut env = vec![format!("PATH={BIN_DIR}:/usr/bin:/bin")];
    if !dirs.is_empty() {
        // The image has no ld.so cache, and the loader's default directories depend on the distribution.
        let dirs: Vec<_> = dirs.iter().map(|dir| dir.to_string_lossy()).collect();
        env.push(format!("LD_LIBRARY_PATH={}", dirs.join(":")));
    }
    assemble(&name, &elf, at.clone(), &[at], &env, files).map_err(|error| failed(error.to_string()))
}

/// Builds the image of trialnet itself. All files are in one directory, so that it runs in any container: if it is
/// dynamically linked, the command starts with its own loader.
///
/// # Errors
/// `infra/image-binary` if this trialnet is not a Linux binary.
pub fn from_trialnet(exe: &Path) -> Result<TrialnetImage, InfraError> {
    // If the file was replaced while trialnet runs, use the running binary.
    let running = std::env::current_exe().is_ok_and(|current| current == exe);
    let file = if running { Path::new("/proc/self/exe") } else { exe };
    let (elf, failed) = open(if file.exists() { file } else { exe })?;
    let program = format!("{TRIALNET_DIR}/trialnet");
    let Dependencies { loader, libraries, .. } = libraries::find(&elf, exe, Path::new(&program)).map_err(&failed)?;
    let mut files = base_files();
    files.insert(program.clone(), (0o755, Content::Part(elf.part.clone())));
    let mut command = vec![program.clone()];
    if let Some(loader) = loader {
        let at = format!("{TRIALNET_DIR}/ld.so");
        let lib = format!("{TRIALNET_DIR}/lib");
        command = vec![at.clone(), "--library-path".to_owned(), lib.clone(), program.clone()];
        files.insert(at, (0o755, Content::Part(loader.part)));
        for library in libraries {
            let at = format!("{lib}/{}", library.name);
            files.entry(at).or_insert((0o755, Content::Part(library.part)));
        }
    }
    let env = [format!("PATH={TRIALNET_DIR}:/usr/bin:/bin")];
    let image =
        assemble("trialnet", &elf, program, &command, &env, files).map_err(|error| failed(error.to_string()))?;
    Ok(TrialnetImage { image, command })
}

/// Assembles an image: hashes its layer and generates its configuration.
fn assemble(
    name: &str,
    elf: &Elf,
    program: String,
    entry: &[String],
    env: &[String],
    files: Files,
) -> io::Result<BuiltImage> {
    let layer = archive::layer_digest(&files)?;
    let moment = "1970-01-01T00:00:00Z";
    let config = serde_json::json!({
        "architecture": elf.arch.name(),
        "os": "linux",
        "created": moment,
        "config": {
            "User": format!("{USER}:{USER}"),
            "Env": env,
            "Entrypoint": entry,
            "WorkingDir": "/",
        },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{}", layer.sha256)] },
        "history": [{ "created": moment, "created_by": "trialnet" }],
    });
    let config = config.to_string().into_bytes();
    let sum = hex::encode(Sha256::digest(&config));
    Ok(BuiltImage {
        tag: format!("{REGISTRY}/{}:{}", image_name(name), &sum[..16]),
        program,
        files,
        config,
        layer,
    })
}

/// Returns the files that every image has: user and group entries, the name resolution config, and `/tmp`.
fn base_files() -> Files {
    let text = |text: String| (0o644, Content::Bytes(text.into_bytes()));
    BTreeMap::from([
        ("/tmp".to_owned(), (0o1777, Content::Directory)),
        (
            "/etc/passwd".to_owned(),
            text(format!(
                "root:x:0:0:root:/:/sbin/nologin\ntrialnet:x:{USER}:{USER}:trialnet:/tmp:/sbin/nologin\n"
            )),
        ),
        (
            "/etc/group".to_owned(),
            text(format!("root:x:0:\ntrialnet:x:{USER}:\n")),
        ),
        ("/etc/nsswitch.conf".to_owned(), text("hosts: files dns\n".to_owned())),
    ])
}

/// Opens a binary. Also returns a function that turns a problem with it into an error.
fn open(path: &Path) -> Result<(Elf, impl Fn(String) -> InfraError + Clone + use<>), InfraError> {
    let shown = path.display().to_string();
    let failed = move |observed: String| {
        infra_error(
            "infra/image-binary",
            format!("an image can be built from {shown}"),
            format!("{observed}; use a statically linked binary, or set `image` to an image in a registry"),
        )
    };
    let elf = elf::open(path).map_err(|error| failed(error.to_string()))?;
    if !elf.has_entry_point || (elf.interpreter.is_none() && !elf.needed.is_empty()) {
        return Err(failed("it is a library".to_owned()));
    }
    Ok((elf, failed))
}

/// Resolves a binary's path. A name without a slash is looked up on PATH.
fn locate(program: &Path) -> Result<PathBuf, InfraError> {
    let missing = |observed: String| {
        let expected = format!("the binary {} exists", program.display());
        infra_error("infra/binary-not-found", expected, observed)
    };
    if program.components().count() > 1 || program.is_absolute() {
        return if program.is_file() {
            Ok(program.to_owned())
        } else {
            Err(missing("no such file".to_owned()))
        };
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .map(|dir| dir.join(program))
        .find(|path| path.is_file())
        .ok_or_else(|| missing("it is not on PATH".to_owned()))
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Converts a name to a valid image name: lower-case letters and digits, with single separators between them.
fn image_name(name: &str) -> String {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let mut out = String::new();
    for c in name.chars().map(|c| c.to_ascii_lowercase()) {
        let c = if plain(c) || matches!(c, '.' | '_') { c } else { '-' };
        if plain(c) || out.chars().last().is_some_and(plain) {
            out.push(c);
        }
    }
    let out = out.trim_end_matches(|c| !plain(c));
    if out.is_empty() {
        "program".to_owned()
    } else {
        out.to_owned()
    }
}

#[cfg(test)]
mod tests;
