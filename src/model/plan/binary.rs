//! The names of binaries, and the downloads that supply them.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// A file that is a binary, or an archive that contains one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Download {
    /// An HTTP or HTTPS URL.
    pub url: String,
    /// The SHA-256 checksum of the file, as 64 lower-case hex digits.
    pub sha256: String,
    /// The binary's file name or path in the archive; `None` if the scenario names none.
    pub file: Option<String>,
}

impl Download {
    /// The subdirectory of a cache entry that holds the contents of an archive.
    pub const ARCHIVE_DIR: &str = "archive";

    /// Returns the directory that holds this download in the cache directory `cache_home`. It exists only if the
    /// download is complete and verified.
    #[must_use]
    pub fn cache_entry_in(&self, cache_home: &Path) -> PathBuf {
        cache_home.join("trialnet/downloads").join(&self.sha256)
    }

    /// Returns the last segment of the URL's path.
    #[must_use]
    pub fn file_name(&self) -> &str {
        let path = self.url.split(['?', '#']).next().unwrap_or_default();
        path.rsplit('/').next().unwrap_or_default()
    }

    /// Returns the program's name according to the URL: its file name without the version, platform and extension.
    #[must_use]
    pub fn program_name(&self) -> &str {
        let stem = self.file_name().split('.').next().unwrap_or_default();
        let is_suffix =
            |rest: &str| starts_with_number(rest) || rest.starts_with("linux") || rest.starts_with("darwin");
        let mut separators = stem.match_indices(['-', '_']).map(|(index, _)| index);
        let end = separators.find(|index| is_suffix(&stem[index + 1..]));
        match &stem[..end.unwrap_or(stem.len())] {
            "" => "binary",
            name => name,
        }
    }
}

/// Splits a name of the form `NAME-VERSION`, such as `abci-cli-0.38.17`. The version is returned without a leading `v`.
#[must_use]
pub fn split_version(name: &str) -> Option<(&str, &str)> {
    let mut dashes = name.match_indices('-').filter(|(index, _)| *index > 0);
    dashes.find_map(|(index, _)| Some((&name[..index], as_version(&name[index + 1..])?)))
}

/// Returns `word` without a leading `v`, if it starts with at least two numbers that are separated by a dot.
#[must_use]
pub fn as_version(word: &str) -> Option<&str> {
    let version = word.trim_prefix('v');
    let (major, rest) = version.split_once('.')?;
    (major.parse::<u32>().is_ok() && rest.starts_with(|char: char| char.is_ascii_digit())).then_some(version)
}

/// Returns the first version number in the `output` of a program, without build metadata. A pre-release keeps its
/// suffix, so that it does not pass for the release.
#[must_use]
pub fn parse_version(output: &str) -> Option<&str> {
    let mut words = output.split(|char: char| !char.is_ascii_alphanumeric() && !".-".contains(char));
    words.find_map(as_version)?.split("-stable").next()
}

fn starts_with_number(text: &str) -> bool {
    let text = text.trim_prefix('v');
    text.starts_with(|char: char| char.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_suffix_starts_at_the_first_dotted_number() {
        for (name, expected) in [
            ("abci-cli-0.38.17", Some(("abci-cli", "0.38.17"))),
            ("gaiad-v25.1.0-rc1", Some(("gaiad", "25.1.0-rc1"))),
            ("layer-2-node-1.0", Some(("layer-2-node", "1.0"))),
            ("node-2", None),
            ("0.38.17", None),
            ("-1.0", None),
        ] {
            assert_eq!(split_version(name), expected, "{name}");
        }
    }

    #[test]
    fn the_version_is_the_first_dotted_number() {
        for (output, expected) in [
            ("0.38.17+d03254d35\n", Some("0.38.17")),
            ("v25.1.0\n", Some("25.1.0")),
            ("geth version 1.13.15-stable-c5ba367e", Some("1.13.15")),
            ("Geth\nVersion: 1.14.0-unstable\nGo: 1.22.1", Some("1.14.0-unstable")),
            ("built with go1.22.1\n* Version: v1.44.0/5ac2fae", Some("1.44.0")),
            ("0.55.1-3-gabcdef0", Some("0.55.1-3-gabcdef0")),
            ("\n", None),
        ] {
            assert_eq!(parse_version(output), expected, "{output}");
        }
    }

    #[test]
    fn the_program_is_named_after_the_url() {
        for (file, expected) in [
            ("cometbft_0.38.17_linux_amd64.tar.gz", "cometbft"),
            ("geth-linux-amd64-1.13.15-c5ba367e.tar.gz", "geth"),
            ("gaiad-v25.1.0-linux-amd64?from=a/b", "gaiad"),
            ("abci-cli.zip", "abci-cli"),
            ("..", "binary"),
        ] {
            let download = Download {
                url: format!("https://example.com/v1.0/{file}"),
                sha256: String::new(),
                file: None,
            };
            assert_eq!(download.program_name(), expected);
        }
    }
}
