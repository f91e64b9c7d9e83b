//! The text of a template, which a plan stores only if the scenario itself contains it.
//!
//! Users upload `plan.json`, and a file that a scenario names may be a private key or a Kubernetes Secret. The plan
//! therefore stores such a file's path and checksum. A process that has parsed a plan reads the file again if it needs
//! the text.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::text;
use crate::plan::secrets;

/// The text of a template. Two are equal if their texts are, wherever those come from.
#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged)]
pub enum TemplateText {
    /// A text that the plan stores.
    Inline(String),
    /// The text of a file on the host.
    File(TemplateFile),
}

/// A reference to a text file on the host.
#[derive(Clone, Serialize, Deserialize)]
pub struct TemplateFile {
    /// The absolute path.
    path: String,
    /// The SHA-256 checksum, in hex, of the [normalized](text::normalize) text.
    sha256: String,
    /// Whether only the file's owner may read it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    private: bool,
    #[serde(skip)]
    text: Arc<OnceLock<String>>,
}

impl TemplateText {
    /// Returns a reference to the file at the absolute `path`, from which `text` has been read. The credentials in it
    /// become secrets of this process.
    #[must_use]
    pub fn of_file(path: &Path, text: &str) -> Self {
        secrets::add_file(path, text.as_bytes());
        Self::File(TemplateFile {
            path: path.display().to_string(),
            sha256: checksum(text),
            private: secrets::is_private_file(path),
            text: Arc::new(text.to_owned().into()),
        })
    }

    /// Returns the text.
    ///
    /// # Errors
    /// If the plan has been parsed, and the file cannot be read or has changed.
    pub fn read(&self) -> io::Result<&str> {
        match self {
            Self::Inline(text) => Ok(text),
            Self::File(file) => file.read(),
        }
    }

    /// Returns whether the text is that of a file that only its owner may read.
    #[must_use]
    pub const fn is_private(&self) -> bool {
        matches!(self, Self::File(TemplateFile { private: true, .. }))
    }
}

impl TemplateFile {
    fn read(&self) -> io::Result<&str> {
        if let Some(text) = self.text.get() {
            return Ok(text);
        }
        let path = &self.path;
        let text = text::read(Path::new(path), text::MAX_TEMPLATE)
            .map_err(|error| io::Error::other(format!("cannot read {path}: {error}")))?;
        if checksum(&text) != self.sha256 {
            return Err(io::Error::other(format!(
                "{path} has changed since the scenario was loaded"
            )));
        }
        Ok(self.text.get_or_init(|| text))
    }
}

fn checksum(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// Omits the text of a file.
impl std::fmt::Debug for TemplateText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Inline(text) => text.fmt(f),
            Self::File(file) => write!(f, "{} (sha256 {})", file.path, file.sha256),
        }
    }
}

impl PartialEq for TemplateText {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Inline(a), Self::Inline(b)) => a == b,
            (Self::File(a), Self::File(b)) => a.sha256 == b.sha256,
            (Self::Inline(text), Self::File(file)) | (Self::File(file), Self::Inline(text)) => {
                checksum(text) == file.sha256
            }
        }
    }
}

impl Eq for TemplateText {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parsed_reference_reads_its_file_unless_that_has_changed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "my key\r\n").unwrap();
        let template = TemplateText::of_file(file.path(), "my key\n");
        let stored = serde_json::to_string(&template).unwrap();
        assert!(!format!("{stored} {template:?}").contains("my key"), "{stored}");

        let parsed: TemplateText = serde_json::from_str(&stored).unwrap();
        assert_eq!(parsed.read().unwrap(), "my key\n");
        assert!(parsed.is_private());

        std::fs::write(&file, "another key").unwrap();
        let error = serde_json::from_str::<TemplateText>(&stored)
            .unwrap()
            .read()
            .unwrap_err();
        assert!(error.to_string().contains("has changed"), "{error}");
    }

    #[test]
    fn a_stored_text_equals_the_file_that_has_it() {
        let stored: TemplateText = serde_json::from_str("\"{{ a }}\"").unwrap();
        assert_eq!(stored, TemplateText::of_file(Path::new("/a"), "{{ a }}"));
        assert_ne!(stored, TemplateText::of_file(Path::new("/a"), "{{ b }}"));
    }
}
