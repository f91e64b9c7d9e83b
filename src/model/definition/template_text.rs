//! The text of a template, which a plan stores only if the scenario itself contains it.
//!
//! Users upload `plan.json`, and a file that a scenario names may be a private key or a Kubernetes Secret. The plan
//! therefore stores such a file's path and checksum. A process that has parsed a plan reads the file again if it needs
//! the text.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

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
    /// The SHA-256 checksum, in hex, of the text with Unix line ends.
    sha256: String,
    /// Whether only the file's owner may read it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    private: bool,
    #[serde(skip)]
    text: Arc<OnceLock<String>>,
}

impl TemplateText {
    /// Returns a reference to the file at the absolute `path`, from which `text` has been read.
    #[must_use]
    pub fn of_file(path: &Path, text: &str, is_private: bool) -> Self {
        Self::File(TemplateFile {
            path: path.display().to_string(),
            sha256: checksum(text),
            private: is_private,
            text: Arc::new(text.to_owned().into()),
        })
    }

    /// Returns whether the text is that of a file that only its owner may read.
    #[must_use]
    pub const fn is_private(&self) -> bool {
        matches!(self, Self::File(TemplateFile { private: true, .. }))
    }
}

impl TemplateFile {
    /// Returns the absolute path.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the text; `None` if the plan has been parsed, and the text has not been [set](Self::set_text) since.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        self.text.get().map(String::as_str)
    }

    /// Keeps the `text` that the file has now, and returns it; `None` if it differs from the one that the plan means.
    #[must_use]
    pub fn set_text(&self, text: String) -> Option<&str> {
        if checksum(&text) != self.sha256 {
            return None;
        }
        Some(self.text.get_or_init(|| text))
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
