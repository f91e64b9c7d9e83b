//! Reads what any release of trialnet has stored: run directories, saved states, state directories and explorations.
//!
//! Each stored file states its format, and all share one version, [`STORED_FORMAT`]. An earlier format is migrated in
//! memory, so that the rest of the code knows only the current shapes, and no file is rewritten. A later one is
//! refused.
//!
//! To change a stored type after a release, raise [`STORED_FORMAT`], add a step to `migrations.rs`, and freeze samples
//! of the last release in `fixtures/stored`. `tests/it/stored.rs` fails until the version has been raised.

mod json_tree;
mod migrations;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use self::migrations::Document;
use crate::plan::explore::Entry;
use crate::record::TimedRecord;
use crate::verdict::Report;
use crate::{Plan, json};

/// The version of the files that this release writes. It is independent of the scenario language's.
pub const STORED_FORMAT: u32 = 4;
/// The first version. Files of that time which state no version have it too.
const FIRST_FORMAT: u32 = 2;

/// A format that this release cannot read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("format {0} is unknown to this release of trialnet, which reads formats {FIRST_FORMAT} to {STORED_FORMAT}")]
pub struct UnknownFormat(pub u64);

/// The reason why stored JSON cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Another release has written it, usually a later one.
    #[error(transparent)]
    Format(#[from] UnknownFormat),
    /// It is not what its format prescribes.
    #[error(transparent)]
    Invalid(#[from] serde_json::Error),
}

/// A format that this release can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Format(u32);

impl Format {
    /// The format that this release writes.
    pub const CURRENT: Self = Self(STORED_FORMAT);
    /// The format of a file that states none.
    pub const FIRST: Self = Self(FIRST_FORMAT);

    fn new(number: u64) -> Result<Self, UnknownFormat> {
        match u32::try_from(number) {
            Ok(known @ FIRST_FORMAT..=STORED_FORMAT) => Ok(Self(known)),
            _ => Err(UnknownFormat(number)),
        }
    }

    /// Reads the `format` key of a JSON object; `None` if it has none. A later format may differ in any other key.
    ///
    /// # Errors
    /// If the format is unknown, or `bytes` are not a JSON object.
    pub fn of_document(bytes: &[u8]) -> Result<Option<Self>, ReadError> {
        let Head { format, .. } = json::parse(bytes)?;
        Ok(format.map(Self::new).transpose()?)
    }

    /// Reads the format from the first line of `records.jsonl`; `None` if that is not a `begin` record.
    ///
    /// # Errors
    /// If the format is unknown.
    pub fn of_records(first_line: &[u8]) -> Result<Option<Self>, UnknownFormat> {
        let line: serde_json::Value = json::parse(first_line).unwrap_or_default();
        line["record"]["begin"]["format"].as_u64().map(Self::new).transpose()
    }

    /// Parses a line of `records.jsonl` in this format.
    ///
    /// # Errors
    /// If the line is not a record.
    pub fn parse_record(self, line: &[u8]) -> serde_json::Result<TimedRecord> {
        // Runs have millions of records, and no migration changes one that is valid in the current format.
        match json::parse_record(line) {
            Err(_) if self != Self::CURRENT => json::parse_record(&self.migrate(Document::Record, line)?),
            parsed => parsed,
        }
    }

    /// Returns the records that stand for a line which [`Self::parse_record`] rejects, if trialnet itself has damaged
    /// it. The first of them is an infrastructure error.
    #[must_use]
    pub fn recover_records(self, line: &[u8]) -> Option<[TimedRecord; 2]> {
        migrations::recover_records(self, line)
    }

    /// Parses a line of an exploration's `results.jsonl` in this format.
    ///
    /// # Errors
    /// If the line is not an entry.
    pub fn parse_entry(self, line: &[u8]) -> serde_json::Result<Entry> {
        json::parse(&self.migrate(Document::Entry, line)?)
    }

    fn migrate(self, document: Document, bytes: &[u8]) -> serde_json::Result<Cow<'_, [u8]>> {
        if self == Self::CURRENT {
            return Ok(bytes.into());
        }
        let mut tree = json::parse(bytes)?;
        migrations::migrate(document, self.0, &mut tree)?;
        Ok(serde_json::to_vec(&tree)?.into())
    }
}

/// The keys that are read before the format is known.
#[derive(Deserialize)]
struct Head {
    format: Option<u64>,
    /// Each nested plan is parsed on its own, so only reading them here applies the parser's limit on nesting.
    #[serde(rename = "saved_from")]
    _saved_from: Option<Box<Self>>,
}

/// Serializes a struct with an additional `format` key.
#[derive(Debug, Serialize)]
pub struct Versioned<'a, T> {
    format: u32,
    #[serde(flatten)]
    content: &'a T,
}

impl<'a, T> Versioned<'a, T> {
    /// Marks `content` with [`STORED_FORMAT`].
    pub const fn new(content: &'a T) -> Self {
        Self {
            format: STORED_FORMAT,
            content,
        }
    }
}

/// Parses the content of `verdict.json`.
///
/// # Errors
/// If it has an unknown format, or is not a report.
pub fn parse_report(bytes: &[u8]) -> Result<Report, ReadError> {
    let format = Format::of_document(bytes)?.unwrap_or(Format::FIRST);
    Ok(json::parse_report(&format.migrate(Document::Report, bytes)?)?)
}

fn parse_plan(bytes: &[u8]) -> Result<Plan, ReadError> {
    let format = Format::of_document(bytes)?.unwrap_or(Format::FIRST);
    let bytes = format.migrate(Document::Plan, bytes)?;
    let text = str::from_utf8(&bytes).map_err(serde_json::Error::custom)?;
    // This is the derived parser, which `#[serde(remote = "Self")]` has made an inherent function.
    let mut plan = Plan::deserialize(&mut serde_json::Deserializer::from_str(text))?;
    plan.format = STORED_FORMAT;
    Ok(plan)
}

/// Plans are stored in run directories, in saved states and in each other, so each states its format and migrates
/// itself.
impl<'de> Deserialize<'de> for Plan {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = Box::<RawValue>::deserialize(deserializer)?;
        parse_plan(raw.get().as_bytes()).map_err(D::Error::custom)
    }
}

impl Serialize for Plan {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}
