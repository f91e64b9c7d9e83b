//! Edits a JSON genesis of any size in little memory.
//!
//! [`read`] scans the file once and returns its *outline*: the same document, in which each large value and each long
//! run of list elements is replaced by a *reference*, a string such as `<bytes 9000..700000 of genesis.from>`. The plan
//! stores the outline, and chains edit it like a small genesis. [`expand`] then writes the edited outline to a file,
//! and copies the referenced bytes into it unchanged.

use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::path::Path;
use std::sync::LazyLock;

use regex::bytes::Regex;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
use trialnet_files::progress::{Progress, Tracked};
use trialnet_files::text;
use trialnet_model::definition::spec::Content;
use trialnet_model::format_size;
use trialnet_model::plan::overrides::GenesisSource;

use super::file_check::{IN_RESPONSE, unwrap_response};

/// The size in bytes of the longest string in an outline, and of the first elements of a list that it includes.
const MAX_VALUE: u64 = 8 << 10;
/// The size of the largest list element that a [`Filter`] can include. Also the size of the I/O buffers.
const MAX_ELEMENT: usize = 1 << 20;
/// The size of the largest object in an outline, not counting referenced bytes: for the document, `app_state` and its
/// modules, and for deeper objects. A larger object holds data instead of settings.
const MAX_MODULE: u64 = 8 << 20;
const MAX_OBJECT: u64 = 64 << 10;
/// The depth from which objects are not divided. It bounds the recursion.
const MAX_DEPTH: usize = 32;

static REFERENCE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#""<bytes ([0-9]{1,19})\.\.([0-9]{1,19}) of genesis\.from>""#).expect("the pattern is valid")
});

/// Is called with the dotted path of each list and the text of each of its elements, or the first MiB of it. Returns
/// whether the outline must include the element, even if the list is long.
pub type Filter<'a> = &'a mut dyn FnMut(&str, &[u8]) -> bool;

/// Returns whether a value of an outline is a reference.
pub(crate) fn is_reference(value: &Value) -> bool {
    value
        .as_str()
        .is_some_and(|text| text.starts_with("<bytes ") && text.ends_with(" of genesis.from>"))
}

/// Returns the outline of the JSON object in the file at `path`, and the file's location if the outline refers to it.
/// In referenced bytes, only the nesting is checked. Of a response of `/genesis`, returns the genesis.
pub(crate) fn read(path: &Path, filter: Filter<'_>) -> io::Result<(Value, Option<GenesisSource>)> {
    let file = text::open(path)?;
    let path = std::path::absolute(path)?;
    let size = file.metadata()?.len();
    let label = format!("reading {}", path.file_name().unwrap_or_default().display());
    let mut scanner = Scanner {
        reader: BufReader::with_capacity(MAX_ELEMENT, Progress::start(label, size).track(file)),
        position: 0,
        referenced: 0,
        text: Vec::new(),
        filter,
        is_in_response: false,
    };
    let mark_length = text::check_start(scanner.reader.fill_buf()?)?;
    scanner.advance(mark_length);
    let outline = scanner.read_object("", 0)?;
    if scanner.peek().is_ok() {
        return Err(scanner.syntax_error("expected the end of the file"));
    } else if !outline.is_object() {
        let message = format!("its settings exceed the limit of {}", format_size(MAX_MODULE));
        return Err(io::Error::other(message));
    }
    let outline = unwrap_response(outline).map_err(io::Error::other)?;
    if scanner.referenced == 0 {
        return Ok((outline, None));
    }
    Ok((outline, Some(GenesisSource { path, size })))
}

struct Scanner<'a> {
    reader: BufReader<Tracked<std::fs::File>>,
    /// The offset of the next byte.
    position: u64,
    /// The number of bytes so far that references stand for.
    referenced: u64,
    /// The first [`MAX_ELEMENT`] bytes of the value that was skipped last.
    text: Vec<u8>,
    filter: Filter<'a>,
    /// Whether the genesis in a node's response has begun.
    is_in_response: bool,
}

impl Scanner<'_> {
    fn read_value(&mut self, path: &str, depth: usize) -> io::Result<Value> {
        match self.peek()? {
            b'{' if path == IN_RESPONSE && !self.is_in_response => {
                self.is_in_response = true;
                self.read_object("", 0)
            }
            b'{' if depth < MAX_DEPTH => self.read_object(path, depth),
            b'[' => self.read_list(path),
            _ => {
                let range = self.skip_value()?;
                if range.end - range.start <= MAX_VALUE
                    && let Some(value) = self.parse_skipped()?
                {
                    return Ok(value);
                }
                Ok(self.refer_to(range))
            }
        }
    }

    fn read_object(&mut self, path: &str, depth: usize) -> io::Result<Value> {
        self.consume_one_of("{")?;
        // A reference to the object includes the brace that was just consumed.
        let start = self.position - 1;
        let referenced = self.referenced;
        let limit = if depth <= 2 { MAX_MODULE } else { MAX_OBJECT };
        let mut fields = Map::new();
        let mut fits = true;
        let mut has_more = !self.consume_if(b'}')?;
        while has_more {
            self.skip_value()?;
            self.consume_one_of(":")?;
            if fits {
                let key: String = serde_json::from_slice(&self.text).map_err(|_| self.syntax_error("invalid key"))?;
                let dot = if depth == 0 { "" } else { "." };
                let value = self.read_value(&format!("{path}{dot}{key}"), depth + 1)?;
                fields.insert(key, value);
                fits = (self.position - start) - (self.referenced - referenced) <= limit;
            } else {
                self.skip_value()?;
            }
            has_more = self.consume_one_of(",}")? == b',';
        }
        if fits {
            return Ok(fields.into());
        }
        // One reference to the whole object replaces those in its fields, which must not count twice.
        self.referenced = referenced;
        Ok(self.refer_to(start..self.position))
    }

    fn read_list(&mut self, path: &str) -> io::Result<Value> {
        self.consume_one_of("[")?;
        let start = self.position;
        let mut elements = Vec::new();
        // The elements since the last one that the outline includes.
        let mut run: Option<Range<u64>> = None;
        let mut has_more = !self.consume_if(b']')?;
        while has_more {
            let range = self.skip_value()?;
            let is_required = (self.filter)(path, &self.text);
            let is_wanted = is_required || range.end - start <= MAX_VALUE;
            // A text of `MAX_ELEMENT` bytes may have been cut off.
            if is_wanted
                && self.text.len() < MAX_ELEMENT
                && let Some(element) = self.parse_skipped()?
            {
                if let Some(run) = run.take() {
                    elements.push(self.refer_to(run));
                }
                elements.push(element);
            } else if is_required {
                return Err(io::Error::other(format!("an element of `{path}` is too large")));
            } else {
                let run_start = run.map_or(range.start, |run| run.start);
                run = Some(run_start..range.end);
            }
            has_more = self.consume_one_of(",]")? == b',';
        }
        if let Some(run) = run {
            elements.push(self.refer_to(run));
        }
        Ok(elements.into())
    }

    /// Moves to the delimiter after the next value or key, and returns the range of that value.
    fn skip_value(&mut self) -> io::Result<Range<u64>> {
        self.peek()?;
        self.text.clear();
        let start = self.position;
        let mut depth = 0_u64;
        let mut in_string = false;
        let mut is_escaped = false;
        loop {
            let chunk = self.reader.fill_buf()?;
            let available = chunk.len();
            let mut length = 0;
            while length < available {
                match chunk[length] {
                    _ if is_escaped => is_escaped = false,
                    b'"' => in_string = !in_string,
                    b'\\' => is_escaped = true,
                    _ if in_string => {}
                    b',' | b':' | b'}' | b']' if depth == 0 => break,
                    b'{' | b'[' => depth += 1,
                    b'}' | b']' => depth -= 1,
                    _ => {}
                }
                length += 1;
            }
            let room = MAX_ELEMENT - self.text.len();
            self.text.extend_from_slice(&chunk[..length.min(room)]);
            self.advance(length);
            if available == 0 {
                return Err(self.syntax_error("the file is incomplete"));
            } else if length < available {
                return Ok(start..self.position);
            }
        }
    }

    /// Parses the value that was skipped last. Returns `None` if it has a number that might change when it is written
    /// again: a fraction, or an integer of more than 64 bits.
    fn parse_skipped(&self) -> io::Result<Option<Value>> {
        let value = serde_json::from_slice(&self.text).map_err(|_| self.syntax_error("invalid value"))?;
        if super::find_float(&value, 0.0).is_some() {
            return Ok(None);
        }
        Ok(Some(value))
    }

    fn refer_to(&mut self, range: Range<u64>) -> Value {
        self.referenced += range.end - range.start;
        format!("<bytes {range:?} of genesis.from>").into()
    }

    /// Skips white space and returns the next byte.
    fn peek(&mut self) -> io::Result<u8> {
        loop {
            let chunk = self.reader.fill_buf()?;
            let rest = chunk.trim_ascii_start();
            let spaces = chunk.len() - rest.len();
            let next = rest.first().copied();
            self.advance(spaces);
            match next {
                Some(byte) => return Ok(byte),
                None if spaces == 0 => return Err(self.syntax_error("the file is incomplete")),
                None => {}
            }
        }
    }

    fn consume_one_of(&mut self, delimiters: &str) -> io::Result<u8> {
        let byte = self.peek()?;
        if !delimiters.as_bytes().contains(&byte) {
            return Err(self.syntax_error(&format!("expected one of `{delimiters}`")));
        }
        self.advance(1);
        Ok(byte)
    }

    /// Consumes the next byte if it is `expected`, and returns whether it was.
    fn consume_if(&mut self, expected: u8) -> io::Result<bool> {
        let is_next = self.peek()? == expected;
        if is_next {
            self.advance(1);
        }
        Ok(is_next)
    }

    fn advance(&mut self, length: usize) {
        self.reader.consume(length);
        self.position += length as u64;
    }

    fn syntax_error(&self, problem: &str) -> io::Error {
        io::Error::other(format!("it is not a JSON object: {problem} at byte {}", self.position))
    }
}

/// If `content` has references, replaces it with a file in `directory` that has the bytes of `source` in their place.
/// Equal contents share one file, which is written only once.
pub(crate) fn expand(content: &mut Content, source: &GenesisSource, directory: &Path) -> io::Result<()> {
    let outline = content.inline_bytes();
    if !REFERENCE.is_match(outline) {
        return Ok(());
    }
    let path = directory.join(format!("genesis-{}.json", hex::encode(&Sha256::digest(outline)[..8])));
    if !path.exists() {
        let partial = path.with_extension("partial");
        write_expanded(outline, source, &partial)?;
        fs_err::rename(partial, &path)?;
    }
    let size = fs_err::metadata(&path)?.len();
    *content = Content::Path { path, size };
    Ok(())
}

fn write_expanded(outline: &[u8], source: &GenesisSource, path: &Path) -> io::Result<()> {
    let mut input = fs_err::File::open(&source.path)?;
    if input.metadata()?.len() != source.size {
        let message = format!("{} has changed since the scenario was loaded", source.path.display());
        return Err(io::Error::other(message));
    }
    let output = Progress::start("writing the genesis", source.size).track(fs_err::File::create(path)?);
    let mut output = BufWriter::with_capacity(MAX_ELEMENT, output);
    let mut written = 0;
    for reference in REFERENCE.captures_iter(outline) {
        let whole = reference.get_match();
        let (_, offsets) = reference.extract::<2>();
        let [start, end] = offsets.map(|digits| String::from_utf8_lossy(digits).parse().unwrap_or(0_u64));
        output.write_all(&outline[written..whole.start()])?;
        input.seek(SeekFrom::Start(start))?;
        io::copy(&mut (&mut input).take(end.saturating_sub(start)), &mut output)?;
        written = whole.end();
    }
    output.write_all(&outline[written..])?;
    output.flush()
}

#[cfg(test)]
mod tests;
