//! Counts the matching lines of a log file as it grows.

use tokio_util::sync::CancellationToken;
use trialnet_model::Ms;

use super::{LastLine, Source, Tail, file_length};

/// The number of lines that match the patterns of a [`Source`], from an offset on.
pub struct LineCounter(Tail);

impl LineCounter {
    /// Starts counting after the first `offset` bytes of the file.
    #[must_use]
    pub fn new(source: Source, offset: u64) -> Self {
        let mut tail = Tail::with_search(source, true);
        tail.offset = offset;
        Self(tail)
    }

    /// Reads the rest of the file, and returns the count so far. This blocks.
    pub fn count(&mut self, cancel: &CancellationToken) -> u64 {
        let length = file_length(&self.0.source.path);
        self.0.advance(length, Ms(0), LastLine::Unfinished, cancel);
        self.0.expressions.count
    }

    /// Returns why the count may be too low.
    #[must_use]
    pub fn gap(&self) -> Option<String> {
        self.0.gap().map(|(_, reason)| reason)
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::LogPattern;

    use super::*;

    #[test]
    fn each_line_after_the_offset_counts_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.log");
        let cancel = CancellationToken::new();
        for pattern in [LogPattern::Contains("hit".into()), LogPattern::Matches("h.t".into())] {
            let source = Source {
                path: path.clone(),
                patterns: vec![pattern],
                ..Source::default()
            };
            let mut counter = LineCounter::new(source, 4);
            let mut text = format!("hit\n{}hit", "hit hit\nmiss\n".repeat(50));
            fs_err::write(&path, &text).unwrap();
            assert_eq!(counter.count(&cancel), 51);
            text += " hit\nh\x1b[0mit\n";
            fs_err::write(&path, &text).unwrap();
            assert_eq!((counter.count(&cancel), counter.gap()), (52, None));
            fs_err::write(&path, "").unwrap();
            counter.count(&cancel);
            assert!(counter.gap().is_some());
        }
    }
}
