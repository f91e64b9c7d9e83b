//! Codes for errors in reading or writing a run directory.

use super::Code;

pub(super) const CODES: &[Code] = &[
    (
        "run-dir/missing",
        "the run directory does not exist",
        "A run prints the path of its directory at the end; by default it is under .trialnet/runs.",
    ),
    (
        "run-dir/exists",
        "the directory for a new run is not empty",
        "Trialnet never overwrites an earlier run. Pass another --dir, or remove the directory.",
    ),
    (
        "run-dir/no-plan",
        "the run directory has no plan.json",
        "The directory was not written by trialnet, or the run ended before its plan was saved. It cannot be judged; \
         run the scenario again.",
    ),
    (
        "run-dir/bad-plan",
        "plan.json, verdict.json or the journal of a suite cannot be read",
        "The file was modified or truncated. Run the scenario again.",
    ),
    (
        "run-dir/no-records",
        "the run directory has no records.jsonl",
        "The run ended before its first record. It cannot be judged; run the scenario again.",
    ),
    (
        "run-dir/bad-record",
        "records.jsonl or journal.jsonl contains an invalid line",
        "Only the last line may be incomplete, which happens if trialnet is killed while writing it. Any other \
         invalid line means that the file was modified after the run, so a verdict could not be trusted.",
    ),
    (
        "run-dir/format",
        "the run directory has an unsupported format version",
        "Trialnet reads what earlier releases have written, but not what later ones have. The directory is unchanged. \
         Upgrade trialnet; the first record names the release that wrote it.",
    ),
    (
        "run-dir/io",
        "the run directory cannot be read or written",
        "Check permissions and free disk space, or pass another --dir.",
    ),
];
