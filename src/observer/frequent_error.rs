//! Finds the most frequent error at the end of a node's logs.

use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

/// How many bytes at the end of each log count as recent.
const TAIL_BYTES: u64 = 64 * 1024;
/// The most characters of a line that are compared and returned.
const MAX_LENGTH: usize = 160;
/// The words with which log formats mark an error, in lower case. CometBFT's lines start with `E[`.
const LEVELS: [&str; 5] = ["err", "error", "erro", "crit", "fatal"];

/// Returns the latest instance of the most frequent error line at the end of `files`, and the number of its instances.
/// Lines that differ only in tokens with digits, such as times, heights and hashes, count as one error.
#[must_use]
pub fn find_frequent_error(files: &[PathBuf]) -> Option<(String, u64)> {
    let tails: Vec<_> = files.iter().filter_map(|file| read_tail(file).ok()).collect();
    most_frequent_error(&tails.join("\n"))
}

fn read_tail(path: &Path) -> io::Result<String> {
    let mut file = fs_err::File::open(path)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(anstream::adapter::strip_str(&String::from_utf8_lossy(&bytes)).to_string())
}

fn most_frequent_error(text: &str) -> Option<(String, u64)> {
    // For each error: its count, and the position and text of its latest instance.
    let mut errors: BTreeMap<String, (u64, usize, String)> = BTreeMap::new();
    for (position, line) in text.lines().enumerate().filter(|(_, line)| is_error(line)) {
        // Without the leading timestamp, nodes with the same error have the same text.
        let words: Vec<_> = line.split_whitespace().skip_while(|word| has_digit(word)).collect();
        let message = if words.is_empty() {
            line.to_owned()
        } else {
            words.join(" ")
        };
        let key = line
            .split(|character: char| !character.is_alphanumeric())
            .filter(|word| !has_digit(word))
            .collect();
        let (count, latest_position, latest_message) = errors.entry(key).or_default();
        *count += 1;
        *latest_position = position;
        *latest_message = message.chars().take(MAX_LENGTH).collect();
    }
    // Among equally frequent errors, the position selects the latest.
    let (count, _, message) = errors.into_values().max()?;
    Some((message, count))
}

fn has_digit(word: &str) -> bool {
    word.contains(|character: char| character.is_ascii_digit())
}

fn is_error(line: &str) -> bool {
    // `err=` is a field of a line of any level.
    let mut words = line.split(|character: char| !character.is_alphabetic() && character != '=');
    line.starts_with("E[")
        || words.any(|word| LEVELS.contains(&word.trim_start_matches("level=").to_lowercase().as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_differ_only_in_numbers_count_as_one_error() {
        let log = [
            "E[2026-01-01|10:00:01] dial failed   addr=10.0.0.1",
            "I[2026-01-01|10:00:02] stopped err=nil",
            "E[2026-01-01|10:00:03] dial failed   addr=10.0.0.2",
            "10:00AM ERR no space left",
        ];
        assert_eq!(
            most_frequent_error(&log.join("\n")),
            Some(("dial failed addr=10.0.0.2".to_owned(), 2))
        );
        assert_eq!(most_frequent_error(log[3]), Some(("ERR no space left".to_owned(), 1)));
        assert_eq!(most_frequent_error(log[1]), None);
    }
}
