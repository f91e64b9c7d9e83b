//! Finds secrets in text, and replaces them with references.
//!
//! A reference says which bytes it stands for, so that the search of a log can restore the line: `<secret:TOKEN>` is
//! the value, `<secret:TOKEN:json>` another spelling, and `<secret:TOKEN:0-14>` a part. Parts are masked because
//! messages truncate and wrap the text that they quote.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use aho_corasick::AhoCorasick;
use indexmap::IndexMap;
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};

use super::spelling::spellings;
use super::{END, START};

/// The length in bytes from which a part of a spelling is masked.
const MIN_PART: usize = 12;
/// The least number of distinct bytes in a masked part, which excludes indentation and runs of zeros.
const MIN_DISTINCT: usize = 6;
/// Spellings are indexed in pieces of this length, so that each part that is masked contains a whole one.
const PIECE: usize = MIN_PART / 2;
/// The length in bytes up to which a spelling is masked only as a whole word, because it occurs in many others.
const MAX_WORD: usize = 4;
/// The length in bytes from which the end of a stream is taken for the beginning of any spelling.
const MIN_BEGINNING: usize = 4;
/// The greatest length of a reference, in bytes.
const MAX_REFERENCE: usize = 256;
/// The greatest length of a value that can be a name, in bytes.
const MAX_NAME: usize = 24;
/// The most digits in such a value.
const MAX_NAME_DIGITS: usize = 5;

/// A value to mask.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    pub(super) name: String,
    pub(super) value: String,
    /// Whether a scenario uses the value, as opposed to its being in trialnet's environment only.
    pub(super) is_parameter: bool,
}

impl Secret {
    /// Creates the secret of a parameter. `name` is shown in its place.
    #[must_use]
    pub fn parameter(name: &str, value: &str) -> Self {
        Self {
            is_parameter: true,
            ..Self::credential(name, value)
        }
    }

    pub(super) fn credential(name: &str, value: &str) -> Self {
        Self {
            name: name.to_owned(),
            // A value from a file often ends with a line break, which a program does not print.
            value: value.trim().to_owned(),
            is_parameter: false,
        }
    }

    /// Returns whether the value is a part of a variable, such as the password of a URL.
    pub(super) fn is_part(&self) -> bool {
        self.name.contains('.')
    }

    /// Returns whether the value looks like a name or a keyword, which a plan or a key can have by chance.
    pub(super) fn is_name(&self) -> bool {
        let value = &self.value;
        let has_one_case = *value == value.to_ascii_lowercase() || *value == value.to_ascii_uppercase();
        has_one_case
            && value.len() <= MAX_NAME
            && value.chars().all(is_name_character)
            && value.bytes().filter(u8::is_ascii_digit).count() <= MAX_NAME_DIGITS
    }
}

/// A set of secrets. Clones are cheap.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "Vec<Secret>", into = "Vec<Secret>")]
pub struct Secrets {
    secrets: Arc<[Secret]>,
    /// Built at its first use, because the key files of a network are added one by one.
    index: Arc<OnceLock<Index>>,
    /// The names of nodes, services, groups and chains, which identify them even if a password is the same.
    kept_names: Arc<BTreeSet<String>>,
    /// The words in the plans of this process.
    public_words: Arc<BTreeSet<String>>,
}

#[derive(Default)]
struct Index {
    spellings: Vec<Spelling>,
    /// For each pattern of `searcher`: the position of its spelling, and its offset in that.
    pieces: Vec<(usize, usize)>,
    searcher: Option<AhoCorasick>,
}

struct Spelling {
    /// The position of the secret.
    secret: usize,
    /// The text between `<secret:` and `>`.
    label: String,
    text: String,
}

/// An occurrence of a spelling, or of a part of it.
struct Found {
    at: Range<usize>,
    spelling: usize,
    /// The offset of the part in the spelling.
    offset: usize,
}

impl Secrets {
    /// Creates a set. Empty values are left out.
    pub fn new(secrets: impl IntoIterator<Item = Secret>) -> Self {
        Self::from(Vec::from_iter(secrets))
    }

    pub(super) fn with(&self, added: Vec<Secret>) -> Self {
        let mut by_name: IndexMap<String, Secret> = IndexMap::new();
        for secret in self.secrets.iter() {
            by_name.insert(secret.name.clone(), secret.clone());
        }
        let mut is_changed = false;
        for mut secret in added {
            // A file can have several values, and two files one name, but a reference must stand for one value.
            let name = secret.name.clone();
            let mut number = 1;
            while by_name
                .get(&secret.name)
                .is_some_and(|other| other.value != secret.value)
            {
                number += 1;
                secret.name = format!("{name}.{number}");
            }
            is_changed |= by_name.get(&secret.name) != Some(&secret);
            by_name.insert(secret.name.clone(), secret);
        }
        if !is_changed {
            return self.clone();
        }
        let mut secrets: Vec<Secret> = by_name.into_values().collect();
        // Of two variables with the same value, the reference names the first.
        secrets.sort_by_key(|secret| !secret.is_parameter);
        self.with_secrets(secrets)
    }

    /// Returns the `selected` secrets.
    pub(super) fn filter(&self, selected: impl Fn(&Secret) -> bool) -> Self {
        if self.iter().all(&selected) {
            return self.clone();
        }
        self.with_secrets(self.iter().filter(|secret| selected(secret)).cloned().collect())
    }

    /// Returns the secrets that a scenario uses, without those that are only in trialnet's environment.
    #[must_use]
    pub fn parameters(&self) -> Self {
        self.filter(|secret| secret.is_parameter)
    }

    /// Returns this set for a run whose plan has these `names` of nodes and other things, and these `words` anywhere.
    pub(super) fn keeping(&self, names: impl Iterator<Item = String>, words: impl Iterator<Item = String>) -> Self {
        let known = Self {
            kept_names: Arc::new(self.kept_names.iter().cloned().chain(names).collect()),
            public_words: Arc::new(self.public_words.iter().cloned().chain(words).collect()),
            ..self.clone()
        };
        known.filter(|secret| secret.is_parameter || !known.is_public(secret))
    }

    /// Returns whether the value of `secret` is a name that a plan has, as with `KEY=validator`.
    pub(super) fn is_public(&self, secret: &Secret) -> bool {
        secret.is_name() && self.public_words.iter().any(|word| word.contains(&secret.value))
    }

    pub(super) fn is_kept(&self, text: &str) -> bool {
        self.kept_names.contains(text)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Secret> {
        self.secrets.iter()
    }

    fn with_secrets(&self, secrets: Vec<Secret>) -> Self {
        Self {
            kept_names: Arc::clone(&self.kept_names),
            public_words: Arc::clone(&self.public_words),
            ..Self::from(secrets)
        }
    }

    fn index(&self) -> &Index {
        self.index.get_or_init(|| Index::new(&self.secrets))
    }

    /// Returns whether there is no secret.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.secrets.is_empty()
    }

    /// Returns whether a scenario uses one of the secrets.
    #[must_use]
    pub fn has_parameters(&self) -> bool {
        self.secrets.iter().any(|secret| secret.is_parameter)
    }

    /// Returns the spellings of the secret `name`; none if it is unknown.
    pub fn spellings_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let spellings = self.index().spellings.iter();
        spellings
            .filter(move |spelling| self.secrets[spelling.secret].name == name)
            .map(|spelling| spelling.text.as_str())
    }

    /// Returns whether `text` has a secret, in any spelling.
    #[must_use]
    pub fn occur_in(&self, text: &[u8]) -> bool {
        !self.find(text).is_empty()
    }

    /// Returns the values of the secrets that `text` has, by name.
    #[must_use]
    pub fn found_in(&self, text: &str) -> BTreeMap<String, String> {
        let found = self.secrets_in(text);
        found
            .map(|secret| (secret.name.clone(), secret.value.clone()))
            .collect()
    }

    /// Returns whether `text` has a secret that it cannot have by chance.
    pub(super) fn has_more_than_names(&self, text: &str) -> bool {
        self.secrets_in(text).any(|secret| !secret.is_name())
    }

    fn secrets_in(&self, text: &str) -> impl Iterator<Item = &Secret> {
        let found = self.find(text.as_bytes()).into_iter();
        found.map(|found| &self.secrets[self.index().spellings[found.spelling].secret])
    }

    /// Replaces the secrets in `text` with references. Masking the result again does not change it.
    #[must_use]
    pub fn mask<'a>(&self, text: &'a [u8]) -> Cow<'a, [u8]> {
        let found = self.find(text);
        if found.is_empty() {
            return text.into();
        }
        self.replace(text, &found).into()
    }

    /// Like [`Self::mask`], for a string.
    #[must_use]
    pub fn mask_str<'a>(&self, text: &'a str) -> Cow<'a, str> {
        match self.mask(text.as_bytes()) {
            Cow::Borrowed(_) => text.into(),
            // A part can end inside a character.
            Cow::Owned(masked) => String::from_utf8_lossy(&masked).into_owned().into(),
        }
    }

    /// Replaces the references in `text` with the bytes that they stand for.
    #[must_use]
    pub fn unmask<'a>(&self, text: &'a [u8]) -> Cow<'a, [u8]> {
        let mut restored = Vec::new();
        let mut copied = 0;
        for at in find_references(text) {
            if let Some(original) = self.resolve(&text[at.start + START.len()..at.end - 1]) {
                restored.extend(&text[copied..at.start]);
                restored.extend(original);
                copied = at.end;
            }
        }
        if copied == 0 {
            return text.into();
        }
        restored.extend(&text[copied..]);
        restored.into()
    }

    /// Masks the beginning of a stream. Returns the result, and how many bytes of `text` it covers. The others may be
    /// the beginning of a secret.
    pub(super) fn mask_settled(&self, text: &[u8]) -> (Vec<u8>, usize) {
        let mut settled = text.len() - self.longest_beginning(text);
        let mut found = self.find(text);
        found.retain(|found| found.at.start < settled);
        if let Some(last) = found.last() {
            settled = settled.max(last.at.end);
        }
        (self.replace(&text[..settled], &found), settled)
    }

    /// Returns the length of the longest end of `text` with which a spelling begins.
    fn longest_beginning(&self, text: &[u8]) -> usize {
        let mut longest = 0;
        for spelling in &self.index().spellings {
            let secret = &self.secrets[spelling.secret];
            // Otherwise the last letter of almost any unfinished line would be held back.
            let is_likely = secret.is_parameter && spelling.text == secret.value;
            let least = if is_likely { 1 } else { MIN_BEGINNING };
            let bytes = spelling.text.as_bytes();
            let tail = &text[text.len().saturating_sub(bytes.len() - 1)..];
            let start = memchr::memchr_iter(bytes[0], tail).find(|start| bytes.starts_with(&tail[*start..]));
            if let Some(start) = start
                && tail.len() - start >= least
            {
                longest = longest.max(tail.len() - start);
            }
        }
        longest
    }

    /// Returns the occurrences in order, without overlaps.
    fn find(&self, text: &[u8]) -> Vec<Found> {
        let Some(searcher) = &self.index().searcher else {
            return Vec::new();
        };
        let mut candidates: Vec<Found> = Vec::new();
        for piece in searcher.find_overlapping_iter(text) {
            let (spelling, offset) = self.index().pieces[piece.pattern().as_usize()];
            candidates.extend(self.extend(text, piece.start(), spelling, offset));
        }
        if candidates.is_empty() {
            return candidates;
        }
        candidates.sort_by_key(|found| {
            (
                found.at.start,
                Reverse(found.at.end),
                !self.is_whole(found),
                found.spelling,
            )
        });
        let references: Vec<Range<usize>> = find_references(text).collect();
        let mut chosen = Vec::new();
        let mut covered = 0;
        for mut found in candidates {
            let next_reference = references.get(references.partition_point(|at| at.end <= found.at.start));
            if found.at.end <= covered || next_reference.is_some_and(|at| at.start < found.at.end) {
                continue;
            }
            let overlap = covered.saturating_sub(found.at.start);
            found.at.start += overlap;
            found.offset += overlap;
            covered = found.at.end;
            chosen.push(found);
        }
        chosen
    }

    /// Extends a match, in which byte `start` of `text` is byte `offset` of a spelling, in both directions. Returns
    /// `None` if it is too short to be masked.
    fn extend(&self, text: &[u8], start: usize, spelling: usize, offset: usize) -> Option<Found> {
        let bytes = self.index().spellings[spelling].text.as_bytes();
        let backwards = text[..start].iter().rev().zip(bytes[..offset].iter().rev());
        let before = backwards.take(PIECE).take_while(|(one, other)| one == other).count();
        // The previous piece has matched too, and has been extended.
        if before == PIECE {
            return None;
        }
        let forwards = text[start..].iter().zip(&bytes[offset..]);
        let after = forwards.take_while(|(one, other)| one == other).count();
        let at = start - before..start + after;
        let is_masked = if at.len() == bytes.len() {
            at.len() > MAX_WORD || is_whole_word(text, &at)
        } else {
            at.len() >= MIN_PART && text[at.clone()].iter().unique().nth(MIN_DISTINCT - 1).is_some()
        };
        let offset = offset - before;
        is_masked.then_some(Found { at, spelling, offset })
    }

    fn is_whole(&self, found: &Found) -> bool {
        found.at.len() == self.index().spellings[found.spelling].text.len()
    }

    fn replace(&self, text: &[u8], all: &[Found]) -> Vec<u8> {
        let mut masked = Vec::with_capacity(text.len());
        let mut copied = 0;
        for found in all {
            let label = &self.index().spellings[found.spelling].label;
            let reference = if self.is_whole(found) {
                super::reference(label)
            } else {
                super::reference(&format!("{label}:{}-{}", found.offset, found.offset + found.at.len()))
            };
            masked.extend(&text[copied..found.at.start]);
            masked.extend(reference.as_bytes());
            copied = found.at.end;
        }
        masked.extend(&text[copied..]);
        masked
    }

    /// Returns the bytes that the content of a reference stands for.
    fn resolve(&self, content: &[u8]) -> Option<&[u8]> {
        let content = str::from_utf8(content).ok()?;
        if let Some(whole) = self.spelling_with_label(content) {
            return Some(whole);
        }
        let (label, range) = content.rsplit_once(':')?;
        let (from, to) = range.split_once('-')?;
        self.spelling_with_label(label)?
            .get(from.parse().ok()?..to.parse().ok()?)
    }

    fn spelling_with_label(&self, label: &str) -> Option<&[u8]> {
        let found = self.index().spellings.iter().find(|spelling| spelling.label == label)?;
        Some(found.text.as_bytes())
    }
}

impl Index {
    fn new(secrets: &[Secret]) -> Self {
        let mut index = Self::default();
        let mut patterns = Vec::new();
        for (position, secret) in secrets.iter().enumerate() {
            for (suffix, text) in spellings(&secret.value) {
                let length = PIECE.min(text.len());
                for (number, piece) in text.as_bytes().chunks_exact(length).enumerate() {
                    index.pieces.push((index.spellings.len(), number * length));
                    patterns.push(piece.to_vec());
                }
                index.spellings.push(Spelling {
                    secret: position,
                    label: format!("{}{suffix}", secret.name),
                    text,
                });
            }
        }
        if !patterns.is_empty() {
            index.searcher = Some(AhoCorasick::new(patterns).expect("the limit is two billion patterns"));
        }
        index
    }
}

impl From<Vec<Secret>> for Secrets {
    fn from(mut secrets: Vec<Secret>) -> Self {
        secrets.retain(|secret| !secret.value.is_empty());
        Self {
            secrets: secrets.into(),
            ..Self::default()
        }
    }
}

impl From<Secrets> for Vec<Secret> {
    fn from(secrets: Secrets) -> Self {
        secrets.secrets.to_vec()
    }
}

impl PartialEq for Secrets {
    fn eq(&self, other: &Self) -> bool {
        self.secrets == other.secrets
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}

/// Returns the positions of the references in `text`, including their brackets.
fn find_references(text: &[u8]) -> impl Iterator<Item = Range<usize>> {
    memchr::memmem::find_iter(text, START).filter_map(move |start| {
        let content = text[start + START.len()..].iter().take(MAX_REFERENCE);
        let length = content
            .take_while(|byte| is_word_byte(**byte) || b":.".contains(byte))
            .count();
        let end = start + START.len() + length;
        (text.get(end).copied().map(char::from) == Some(END)).then_some(start..end + 1)
    })
}

pub(super) fn is_name_character(char: char) -> bool {
    char.is_ascii_alphanumeric() || "_-./".contains(char)
}

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-'
}

fn is_whole_word(text: &[u8], at: &Range<usize>) -> bool {
    let neighbors = [text[..at.start].last(), text.get(at.end)];
    !neighbors.into_iter().flatten().any(|byte| is_word_byte(*byte))
}
