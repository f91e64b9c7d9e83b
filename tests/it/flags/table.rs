//! Reads the tables in `fixtures/flags`.
//!
//! A table consists of blocks. A block has shell scripts, each on a line after `$ `, and then rows of the form
//! `--flag VALUE | VERB ARGUMENT`. A row applies to each script of its block whose command has that flag.
//!
//! The flag replaces `FLAG` in the script, or is appended. `FLAG=(--flag OTHER)` states what the script has without the
//! row's flag, for a flag that cannot be left out. A row may have further flags, which count as part of the first.
//!
//! | Verb | With the flag, but not without it |
//! |---|---|
//! | `prints REGEX` | stdout or stderr matches |
//! | `omits REGEX` | neither matches, and the exit code is not that of a usage error |
//! | `refused REGEX` | the exit code is that of a usage error, and the output matches |
//! | `exits CODE` | the script has this exit code |
//! | `writes PATH` | the project has this file or directory |
//! | `requests REGEX` | a request to the API server matches, as `METHOD PATH BODY` |
//! | `shown-by TEST` | nothing is run: only this cluster test can show the effect |
//!
//! A line after `! ` runs once before all scripts, in the project `../shared`. After the line `sequential`, all scripts
//! run in that project, in their order; otherwise each has a new one. `needs PROGRAM` adds a program of the host
//! to `PATH`, and `#` begins a comment line.

use itertools::Itertools as _;
use regex::Regex;
use trialnet_report::exit;

use super::Flags;
use super::sandbox::{Observation, fixtures};

pub(super) struct Table {
    pub(super) programs: Vec<String>,
    pub(super) setup: Vec<String>,
    pub(super) is_sequential: bool,
    pub(super) cases: Vec<Case>,
}

/// One row for one script.
pub(super) struct Case {
    /// The file and the line of the row.
    pub(super) origin: String,
    pub(super) command: String,
    pub(super) flag: String,
    pub(super) with: Script,
    pub(super) without: Script,
    pub(super) effect: Effect,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Script {
    pub(super) text: String,
    pub(super) has_flag: bool,
}

pub(super) enum Effect {
    Prints(Regex),
    Omits(Regex),
    Refused(Regex),
    Exits(i32),
    Writes(String),
    Requests(Regex),
    ShownBy(String),
}

impl Effect {
    fn parse(text: &str) -> Self {
        let (verb, argument) = text.split_once(' ').expect("a verb has an argument");
        let argument = argument.trim();
        let pattern = || Regex::new(&format!("(?m){argument}")).unwrap();
        match verb {
            "prints" => Self::Prints(pattern()),
            "omits" => Self::Omits(pattern()),
            "refused" => Self::Refused(pattern()),
            "exits" => Self::Exits(argument.parse().unwrap()),
            "writes" => Self::Writes(argument.to_owned()),
            "requests" => Self::Requests(pattern()),
            "shown-by" => Self::ShownBy(argument.to_owned()),
            _ => panic!("unknown verb {verb}"),
        }
    }

    pub(super) fn is_in(&self, seen: &Observation) -> bool {
        let is_refused = seen.exit_code == i32::from(exit::USAGE);
        match self {
            Self::Prints(pattern) => pattern.is_match(&seen.output),
            Self::Omits(pattern) => !is_refused && !pattern.is_match(&seen.output),
            Self::Refused(pattern) => is_refused && pattern.is_match(&seen.output),
            Self::Exits(code) => seen.exit_code == *code,
            Self::Writes(path) => seen.files.contains(path),
            Self::Requests(pattern) => seen.requests.iter().any(|request| pattern.is_match(request)),
            Self::ShownBy(_) => false,
        }
    }
}

impl Table {
    pub(super) fn read(name: &str, flags: &Flags) -> Self {
        let text = fs_err::read_to_string(fixtures().join(format!("{name}.txt"))).unwrap();
        let mut table = Self {
            programs: Vec::new(),
            setup: Vec::new(),
            is_sequential: false,
            cases: Vec::new(),
        };
        let mut scripts = Vec::new();
        let mut has_rows = false;
        for (line, number) in text.lines().zip(1..) {
            let origin = format!("fixtures/flags/{name}.txt:{number}");
            if let Some(script) = line.strip_prefix("$ ") {
                if std::mem::take(&mut has_rows) {
                    scripts.clear();
                }
                scripts.push(script);
            } else if let Some(script) = line.strip_prefix("! ") {
                table.setup.push(script.to_owned());
            } else if let Some(program) = line.strip_prefix("needs ") {
                table.programs.push(program.to_owned());
            } else if line == "sequential" {
                table.is_sequential = true;
            } else if !line.is_empty() && !line.starts_with('#') {
                has_rows = true;
                let cases = scripts
                    .iter()
                    .filter_map(|script| Case::new(&origin, script, line, flags));
                let cases = cases.collect_vec();
                assert!(!cases.is_empty(), "{origin}: no command of the block has this flag");
                table.cases.extend(cases);
            }
        }
        table
    }
}

impl Case {
    /// Returns `None` if the command of `script` does not have the flag of `row`.
    fn new(origin: &str, script: &str, row: &str, flags: &Flags) -> Option<Self> {
        let (arguments, effect) = row.split_once(" | ").unwrap_or_else(|| panic!("{origin}: no ` | `"));
        let arguments = arguments.trim();
        let flag = arguments.split([' ', '=']).next()?;
        let (before, after) = script.split_once("FLAG").unwrap_or((script, ""));
        let (other, after) = after
            .strip_prefix("=(")
            .map_or(Some(("", after)), |rest| rest.split_once(')'))?;
        let (_, words) = before.rsplit_once("trialnet ").expect("a script runs trialnet");
        let is_called = |command: &str| command.is_empty() || format!("{words} ").starts_with(&format!("{command} "));
        let (command, _) = flags
            .iter()
            .find(|(command, own)| is_called(command) && own.contains(flag))?;
        let complete = |arguments: &str, has_flag| Script {
            text: format!("{} {arguments}{after}", before.trim_end()),
            has_flag,
        };
        Some(Self {
            origin: origin.to_owned(),
            command: command.clone(),
            flag: flag.to_owned(),
            with: complete(arguments, true),
            without: complete(other, false),
            effect: Effect::parse(effect),
        })
    }
}
