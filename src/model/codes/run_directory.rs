//! Codes for errors in reading or writing a run directory.

use super::Code;

pub(super) const CODES: &[Code] = &[
    (
        "folder/missing",
        "there is no run folder at this path",
        "A run prints the path of its folder at the end; by default it is under .trialnet/runs.",
    ),
    (
        "folder/exists",
        "the folder for a new run is not empty",
        "Evidence of an earlier run is never overwritten. Give another --run-dir, or remove the folder.",
    ),
    (
        "folder/no-plan",
        "a run folder without plan.json",
        "The folder was not written by trialnet, or the run ended before its plan was made. It cannot be judged; run the scenario again.",
    ),
    (
        "folder/bad-plan",
        "plan.json or verdict.json cannot be read",
        "The file is not what trialnet writes: it was changed, or cut off. Run the scenario again.",
    ),
    (
        "folder/no-records",
        "a run folder without records.jsonl",
        "The run ended before its first record. It cannot be judged; run the scenario again.",
    ),
    (
        "folder/bad-record",
        "a line of records.jsonl is not a record",
        "Only the last line may be torn, when trialnet was killed while it wrote. Any other bad line means that the file was changed after the run: its verdict would be worth nothing.",
    ),
    (
        "folder/format",
        "the run folder has a format that this version does not know",
        "It was written by another version of trialnet. Judge it with that version (the first record names it).",
    ),
    (
        "folder/io",
        "the run folder cannot be read or written",
        "Look at the cause: permissions, or a full disk. Give another --run-dir if need be.",
    ),
];
