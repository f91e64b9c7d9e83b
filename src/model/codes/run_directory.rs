//! Codes for errors in reading or writing a run directory.

use super::Code;

pub(super) const CODES: &[Code] = &[
    ("run-dir/missing", "the run directory does not exist"),
    ("run-dir/exists", "the directory for a new run is not empty"),
    ("run-dir/no-plan", "the run directory has no plan.json"),
    (
        "run-dir/bad-plan",
        "plan.json, verdict.json or the journal of a suite cannot be read",
    ),
    ("run-dir/no-records", "the run directory has no records.jsonl"),
    (
        "run-dir/bad-record",
        "records.jsonl or journal.jsonl contains an invalid line",
    ),
    ("run-dir/format", "the run directory has an unsupported format version"),
    ("run-dir/io", "the run directory cannot be read or written"),
];
