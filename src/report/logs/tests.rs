//! Tests of merging, of the excerpt of large logs, and of the notable messages.

use std::path::Path;

use super::notable::{Cause, Reason};
use super::*;
use crate::layout::LOGS;

/// 16:55:00 UTC on some day.
const START: i64 = 1_795_366_500_000;

fn write(run_dir: &Path, source: &str, after: i64, text: &str) {
    append_at(run_dir, source, START + after, text).unwrap();
}

fn merged(run_dir: &Path) -> Vec<(i64, String)> {
    let index = LogIndex::open(run_dir).with_unindexed_text();
    index.lines(|_| true).map(|line| (line.at - START, line.text)).collect()
}

#[test]
fn lines_are_merged_by_their_timestamp_or_else_by_their_arrival() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), "a.node", 100, "E[16:55:00.080] second\n  at main\nunfin");
    write(dir.path(), "b.node", 100, "I[16:55:00.020] first\n");
    write(dir.path(), "b.node", 200, "4:55PM INF no seconds\n");
    write(dir.path(), "a.node", 300, "ished\nI[16:56:00.250] a skewed clock\n");
    let (times, texts): (Vec<_>, Vec<_>) = merged(dir.path()).into_iter().unzip();
    assert_eq!(times, [20, 80, 80, 80, 200, 300]);
    assert_eq!(texts[2..4], ["  at main", "unfinished"]);
}

#[test]
fn the_last_lines_are_those_of_the_whole_merge() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), "quiet.node", 0, "only line\n");
    for second in 0..12 {
        let trace = format!("  at {}\n", "frame ".repeat(100)).repeat(5);
        let message = format!("E[16:55:{second:02}.010] failed\n{trace}");
        write(dir.path(), "a.node", 1000 * second + 100, &message);
        let message = format!("I[16:55:{second:02}.050] fine\n\n");
        write(dir.path(), "b.node", 1000 * second + 100, &message);
    }
    write(dir.path(), "b.node", 20_000, &"unfinished ".repeat(2000));
    let index = LogIndex::open(dir.path());
    let all = index.lines(|_| true).collect_vec();
    for count in (0..all.len() + 2).chain([usize::MAX]) {
        let expected = &all[all.len().saturating_sub(count)..];
        assert_eq!(index.last_lines(|_| true, count).collect_vec(), expected, "{count}");
    }
}

#[test]
fn only_the_end_of_a_long_log_is_read_for_its_last_lines() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), "a.node", 0, &"sixteen bytes..\n".repeat(100_000));
    let index = LogIndex::open(dir.path());
    let read = index.merge(index.chunks.iter(), Some(10)).count();
    assert_eq!(16 * read as u64, 2 * TAIL_BLOCK);
}

#[test]
fn text_that_the_index_lacks_comes_last() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), "b.node", 100, "indexed\n");
    std::fs::write(dir.path().join(LOGS).join("c.node.log"), "late\n").unwrap();
    assert_eq!(
        merged(dir.path()),
        [(100, "indexed".to_owned()), (100, "late".to_owned())]
    );
}

#[test]
fn the_writer_indexes_what_was_logged_until_it_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join(LOGS)).unwrap();
    let writer = TimesWriter::start(dir.path()).unwrap();
    std::fs::write(dir.path().join(LOGS).join("a.node.log"), "one\n").unwrap();
    std::fs::write(dir.path().join(LOGS).join("step.1.out"), "no log\n").unwrap();
    drop(writer);
    let index = LogIndex::open(dir.path());
    assert_eq!(index.lines(|_| true).map(|line| line.text).collect_vec(), ["one"]);
}

#[test]
fn an_excerpt_of_large_logs_keeps_the_focus_and_counts_the_rest() {
    let dir = tempfile::tempdir().unwrap();
    for second in 0..100 {
        write(dir.path(), "a.node", 1000 * second, &format!("second {second:02}\n"));
    }
    let index = LogIndex::open(dir.path());
    let excerpt = |max_bytes| index.excerpt(&(START + 20_000..START + 29_000), max_bytes);
    let ends = |excerpt: &Excerpt| [excerpt.lines.first(), excerpt.lines.last()].map(|line| line.unwrap().text.clone());
    assert_eq!(ends(&excerpt(140)), ["second 18", "second 31"]);
    assert_eq!(excerpt(140).omitted, (180, 680));
    assert_eq!(ends(&excerpt(50)), ["second 20", "second 24"]);
    assert_eq!(excerpt(1000).omitted, (0, 0));
}

#[test]
fn an_excerpt_is_bounded_although_one_chunk_is_huge() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), "a.node", 0, &"\x1b[31mflooding\x1b[0m\n".repeat(1000));
    let excerpt = LogIndex::open(dir.path()).excerpt(&(START..START), 180);
    assert_eq!((excerpt.lines.len(), excerpt.lines[0].text.as_str()), (13, "flooding"));
    assert_eq!(excerpt.omitted, (0, 987 * 18));
}

#[test]
fn notable_messages_are_new_more_frequent_or_only_on_the_failing_node() {
    let dir = tempfile::tempdir().unwrap();
    for second in 0..20 {
        for node in ["a.node", "b.node"] {
            let mut text = format!("INF committed height={second}\nERR a harmless error\n");
            if second >= 10 || second == 0 {
                text.extend([format!("INF retrying attempt={second}\n")]);
            }
            if second >= 12 {
                text.extend([format!("INF timed out round={second}\n")]);
            }
            if second == 11 {
                text += "ERR stopping peer err=EOF\n";
            }
            if second == 0 || second == 17 {
                text += &"ERR logged at every start\n".repeat(5);
            }
            if (second, node) == (15, "b.node") {
                text += "ERR wrong hash got=AB12\ngoroutine running\n";
            }
            write(dir.path(), node, 1000 * second, &text);
        }
    }
    write(dir.path(), "a.node", 21_000, "ERR shutting down\n");
    let index = LogIndex::open(dir.path());
    let cause = Cause {
        interval: START + 10_000..START + 20_000,
        steady_since: Some(START + 1000),
        is_stall: false,
        node: Some("b".into()),
    };
    let messages = notable::find(&index, &index.excerpt(&cause.interval, u64::MAX / 2).lines, &cause);
    let found = messages
        .iter()
        .map(|message| (message.reason, message.text.as_str(), message.lines.len()));
    let expected = [
        (Reason::OnlyThisNode, "wrong hash got=AB12", 1),
        (Reason::New, "timed out round=12", 16),
        (Reason::MoreFrequent, "retrying attempt=10", 20),
        (Reason::New, "stopping peer err=EOF", 2),
    ];
    assert_eq!(found.collect_vec(), expected);
}

#[test]
fn a_stall_from_the_start_lists_its_repeated_messages() {
    let dir = tempfile::tempdir().unwrap();
    for second in 0..20 {
        write(
            dir.path(),
            "a.node",
            1000 * second,
            &format!("INF timed out round={second}\n"),
        );
    }
    let index = LogIndex::open(dir.path());
    for (is_stall, expected) in [(true, Some(Reason::Repeated)), (false, None)] {
        let cause = Cause {
            interval: START + 1500..START + 20_000,
            steady_since: None,
            is_stall,
            node: None,
        };
        let messages = notable::find(&index, &index.excerpt(&cause.interval, 1000).lines, &cause);
        assert_eq!(messages.first().map(|message| message.reason), expected);
    }
}

/// Appends text to a log of a run directory, and indexes it at the Unix time `at`.
pub(crate) fn append_at(run_dir: &Path, source: &str, at: i64, text: &str) -> std::io::Result<()> {
    use std::io::Write as _;

    let open = |path: std::path::PathBuf| fs_err::OpenOptions::new().create(true).append(true).open(path);
    fs_err::create_dir_all(run_dir.join(crate::layout::LOGS))?;
    let mut log = open(run_dir.join(crate::layout::LOGS).join(format!("{source}.log")))?;
    log.write_all(text.as_bytes())?;
    writeln!(
        open(run_dir.join(times::FILE))?,
        "{at}\t{source}.log\t{}",
        log.metadata()?.len()
    )
}
