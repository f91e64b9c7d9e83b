//! Writes image archives: the layers (tars of files) and the Docker archive around them. Both are streamed, never
//! held in memory.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use sha2::{Digest as _, Sha256};
use tar::{EntryType, Header};
use trialnet_model::sync::lock;

use super::elf::FilePrefix;

/// The files of an image by absolute path, each with its mode.
pub(super) type Files = BTreeMap<PathBuf, (u32, Content)>;

/// An entry of an image's file system: a directory, a generated file, or an ELF file without its debug sections.
#[derive(Clone, Debug)]
pub(super) enum Content {
    Directory,
    Text(String),
    Bytes(Vec<u8>),
    Part(FilePrefix),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LayerDigest {
    pub sha256: String,
    /// The size of the uncompressed image layer, in bytes.
    pub length: u64,
}

/// One layer of an image.
#[derive(Clone, Debug)]
pub(super) struct Layer {
    pub files: Files,
    pub digest: LayerDigest,
}

const BLOCK: u64 = 512;

impl Layer {
    /// Computes the digest of a layer with these files, unless this process has done so and none of them has changed.
    pub(super) fn new(files: Files) -> io::Result<Self> {
        static DIGESTS: Mutex<BTreeMap<String, LayerDigest>> = Mutex::new(BTreeMap::new());
        let key = describe(&files)?;
        // The lock is held while hashing, so that runs that start together hash a binary once.
        let digest = match lock(&DIGESTS).entry(key) {
            Entry::Occupied(known) => known.get().clone(),
            Entry::Vacant(entry) => {
                let mut sink = HashingWriter::new(io::sink());
                write_layer(&mut sink, &files)?;
                entry.insert(sink.finish()).clone()
            }
        };
        Ok(Self { files, digest })
    }

    fn name(&self) -> String {
        format!("{}/layer.tar", self.digest.sha256)
    }

    /// Writes the layer, and fails unless it still has its digest.
    fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let mut hashing = HashingWriter::new(out);
        write_layer(&mut hashing, &self.files)?;
        if hashing.finish() != self.digest {
            return Err(io::Error::other(
                "a binary was changed while its image was being written",
            ));
        }
        Ok(())
    }
}

/// Returns a text that changes with any of the `files`, without reading them.
fn describe(files: &Files) -> io::Result<String> {
    let mut lines = Vec::new();
    for (path, (mode, content)) in files {
        let content = match content {
            Content::Part(part) => part.version()?,
            Content::Bytes(bytes) => hex::encode(Sha256::digest(bytes)),
            Content::Directory | Content::Text(_) => format!("{content:?}"),
        };
        lines.push(format!("{path:?} {mode} {content}"));
    }
    Ok(lines.join("\n"))
}

/// Writes a Docker archive: `manifest.json`, the configuration and the layers, the lowest first.
pub(super) fn write(out: impl Write, tag: &str, config: &[u8], layers: &[Layer]) -> io::Result<()> {
    let mut out = io::BufWriter::with_capacity(1 << 18, out);
    let config_name = format!("{}.json", hex::encode(Sha256::digest(config)));
    let layer_names: Vec<_> = layers.iter().map(Layer::name).collect();
    let manifest = serde_json::json!([{ "Config": config_name, "RepoTags": [tag], "Layers": layer_names }]);
    let manifest = manifest.to_string().into_bytes();
    write_entry(&mut out, "manifest.json", manifest.len() as u64, |out| {
        out.write_all(&manifest)
    })?;
    write_entry(&mut out, &config_name, config.len() as u64, |out| out.write_all(config))?;
    for layer in layers {
        write_entry(&mut out, &layer.name(), layer.digest.length, |out| layer.write(out))?;
    }
    out.write_all(&[0; 2 * BLOCK as usize])?;
    out.flush()
}

/// Writes one tar entry of the Docker archive: a header, the `length` bytes that `write` produces, and padding.
fn write_entry<W: Write>(
    out: &mut W,
    name: &str,
    length: u64,
    write: impl FnOnce(&mut W) -> io::Result<()>,
) -> io::Result<()> {
    let mut header = header(EntryType::Regular, 0o644, length);
    header.set_path(name)?;
    header.set_cksum();
    out.write_all(header.as_bytes())?;
    write(out)?;
    let padding = usize::try_from(length.next_multiple_of(BLOCK) - length).expect("less than a block");
    out.write_all(&[0; BLOCK as usize][..padding])
}

/// Writes the layer, with each file after its parent directories.
fn write_layer(out: &mut impl Write, files: &Files) -> io::Result<()> {
    let directory = (0o755, Content::Directory);
    let parents = files.keys().flat_map(|path| path.ancestors().skip(1));
    let mut entries: BTreeMap<&Path, _> = parents.map(|dir| (dir, &directory)).collect();
    entries.extend(files.iter().map(|(path, entry)| (path.as_path(), entry)));
    entries.remove(Path::new("/"));
    let mut tar = tar::Builder::new(out);
    for (path, (mode, content)) in entries {
        let (kind, length, reader): (_, _, Box<dyn Read>) = match content {
            Content::Directory => (EntryType::Directory, 0, Box::new(io::empty())),
            Content::Text(text) => (EntryType::Regular, text.len() as u64, Box::new(text.as_bytes())),
            Content::Bytes(bytes) => (EntryType::Regular, bytes.len() as u64, Box::new(bytes.as_slice())),
            Content::Part(part) => (EntryType::Regular, part.length, Box::new(part.read())),
        };
        let mut reader = reader.take(length);
        tar.append_data(&mut header(kind, *mode, length), path.trim_prefix("/"), &mut reader)?;
        // A short file would shift everything that follows.
        if reader.limit() > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    tar.finish()
}

/// Returns a tar header that does not depend on the time or the host.
fn header(kind: EntryType, mode: u32, length: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(length);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}

/// A writer that hashes and counts the bytes written through it.
struct HashingWriter<W> {
    inner: W,
    sha256: Sha256,
    length: u64,
}

impl<W: Write> HashingWriter<W> {
    fn new(inner: W) -> Self {
        Self {
            inner,
            sha256: Sha256::new(),
            length: 0,
        }
    }

    fn finish(self) -> LayerDigest {
        LayerDigest {
            sha256: hex::encode(self.sha256.finalize()),
            length: self.length,
        }
    }
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.sha256.update(&bytes[..count]);
        self.length += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
