//! The directory of an exploration.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use trialnet_model::duration::format_short;
use trialnet_model::error::with_causes;
use trialnet_model::plan::explore::{Entry, Failure, Reproducer};
use trialnet_model::record::json_line;
use trialnet_model::stored::{Format, ReadError};
use trialnet_model::sync::lock;
use trialnet_model::{STORED_FORMAT, count};
use trialnet_report::exploration::{PAGE, Results, scenario_path};
use trialnet_report::run_dir::write_atomically;
use trialnet_report::text::strip_controls;
use trialnet_report::ui::Ui;
use trialnet_secrets as secrets;

use crate::candidate::Candidate;
use crate::error::{Result, SearchError};
use crate::generate::Generator;
use crate::trial::new_run_dir;

const BASE: &str = "base.toml";
const RESULTS: &str = "results.jsonl";
/// The directory of the scenarios whose failures no longer occur.
const FIXED: &str = "fixed";
/// The directory of the runs in progress.
const SCRATCH: &str = "scratch";
const HELP: &str = "choose another directory with --dir, or delete this one";

/// Stores the entries of an exploration, and shows its progress.
pub struct Store {
    pub(super) dir: PathBuf,
    ui: Ui,
    generator: Arc<Generator>,
    /// [`RESULTS`], which is locked against other processes.
    log: fs_err::File,
    results: Mutex<Results>,
    /// Whether each entry is also printed as JSON.
    prints_entries: bool,
    opened: Instant,
}

impl Store {
    /// Creates the directory, or reads the results that it has for the same base. With `prints_entries`, each new entry
    /// is also printed as a line of JSON, for the process that merges the results of several pods.
    ///
    /// # Errors
    /// If the directory has other files or the results of another base, is in use, or cannot be read or written.
    pub fn open(dir: &Path, generator: Arc<Generator>, ui: Ui, prints_entries: bool) -> Result<Self> {
        let base = generator.base();
        let log = open_log(dir)?;
        let mut results = Results::new(base.known_signatures().to_vec());
        let content = read_log(&log)?;
        for entry in &content.entries {
            results.add(entry);
        }
        let identity = secrets::current().mask_value(base.identity());
        if results.has_history() {
            let stored = fs_err::read_to_string(dir.join(BASE)).map_err(unusable)?;
            if !is_same_base(&stored, &identity) {
                return Err(reject(dir, "has the results of another base scenario"));
            }
            ui.err(&format!("resuming after {}", results.totals()));
        }
        prepare_log(&log, &content).map_err(unusable)?;
        write_atomically(&dir.join(BASE), identity.to_string().as_bytes()).map_err(unusable)?;
        ui.err(&format!(
            "exploring {}; the report is {}",
            base.plan().scenario,
            dir.join(PAGE).display()
        ));
        let store = Self {
            dir: dir.to_owned(),
            ui,
            generator,
            log,
            results: results.into(),
            prints_entries,
            opened: Instant::now(),
        };
        store.write_page(&store.results()).map_err(unusable)?;
        Ok(store)
    }

    /// Stores the checksums of the inputs. If one has changed, the earlier results no longer count.
    ///
    /// # Errors
    /// If they cannot be written.
    pub fn set_inputs(&self, inputs: BTreeMap<String, String>) -> Result<()> {
        let inputs = secrets::current().mask_value(inputs);
        let changed = self.results().changed_inputs(&inputs).join(", ");
        if !changed.is_empty() {
            let note = "earlier results no longer count, and earlier failures run again";
            self.ui.err(&format!("changed: {changed}; {note}"));
        }
        self.add(&Entry::Inputs(inputs))
    }

    /// Returns the sum of the entries so far.
    pub fn results(&self) -> MutexGuard<'_, Results> {
        lock(&self.results)
    }

    /// Returns a new path for a run directory. It is deleted when the exploration ends.
    pub fn scratch_dir(&self) -> PathBuf {
        new_run_dir(&self.dir.join(SCRATCH))
    }

    /// Stores the entries that a pod has printed. Its other lines are ignored.
    ///
    /// # Errors
    /// If they cannot be written.
    pub fn merge(&self, output: &str) -> Result<()> {
        for line in output.lines() {
            if let Ok(entry) = serde_json::from_str(line) {
                self.add(&entry)?;
            }
        }
        Ok(())
    }

    /// Stores an entry unless it is a duplicate, and updates the page and the scenario of its signature.
    pub(super) fn add(&self, entry: &Entry) -> Result<()> {
        let entry = &secrets::current().mask_value(entry.clone());
        let mut results = self.results();
        if !results.add(entry) {
            return Ok(());
        }
        self.write(entry, &results).map_err(SearchError::Store)?;
        if let Some(text) = describe_entry(entry, &results) {
            self.print_progress(&text);
        }
        Ok(())
    }

    /// Prints a line with the time since the store was opened.
    pub fn print_progress(&self, text: &str) {
        let elapsed = format_short(self.opened.elapsed().into());
        self.ui.err(&format!("{elapsed:>8}  {}", strip_controls(text)));
    }

    fn write(&self, entry: &Entry, results: &Results) -> io::Result<()> {
        let failure = match entry {
            Entry::Candidate(result) => result.failure.as_ref(),
            Entry::Reproducer(reproducer) => Some(&reproducer.failure),
            Entry::Inputs(_) => None,
            Entry::Fixed(id) => {
                self.move_to_fixed(id)?;
                None
            }
        };
        if let Some(group) = failure.and_then(|failure| results.group(&failure.id)) {
            let path = self.dir.join(scenario_path(&group.example.id));
            if let Some(parent) = path.parent() {
                fs_err::create_dir_all(parent)?;
            }
            write_atomically(&path, group.example.scenario.as_bytes())?;
        }
        let line = json_line(entry)?;
        (&self.log).write_all(&line)?;
        // The inputs of a pod say nothing about those of the host that merges its results.
        if self.prints_entries && !matches!(entry, Entry::Inputs(_)) {
            self.ui.json(&String::from_utf8_lossy(&line));
        }
        self.write_page(results)
    }

    fn move_to_fixed(&self, id: &str) -> io::Result<()> {
        let scenario = self.dir.join(scenario_path(id));
        if !scenario.exists() {
            return Ok(());
        }
        fs_err::create_dir_all(self.dir.join(FIXED))?;
        fs_err::rename(scenario, self.dir.join(FIXED).join(format!("{id}.toml")))
    }

    fn write_page(&self, results: &Results) -> io::Result<()> {
        let page = results.page(
            &self.generator.base().plan().scenario,
            self.generator.features(),
            &self.dir,
        );
        write_atomically(&self.dir.join(PAGE), page.as_bytes())
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // The directory does not exist if nothing has run.
        drop(std::fs::remove_dir_all(self.dir.join(SCRATCH)));
    }
}

/// Returns the candidate of a stored failure.
pub(super) fn read_candidate(failure: &Failure) -> Result<Candidate> {
    Candidate::from_stored(&failure.candidate).map_err(|error| {
        let message = format!("{RESULTS} has an invalid step for {}: {}", failure.id, error.message());
        SearchError::unsuitable(message, HELP)
    })
}

fn reject(dir: &Path, problem: &str) -> SearchError {
    SearchError::unsuitable(format!("{} {problem}", dir.display()), HELP)
}

fn unusable(error: io::Error) -> SearchError {
    SearchError::unsuitable(with_causes(&error), HELP)
}

/// Opens [`RESULTS`] for appending, and locks it. Creates it only in a directory that is new or empty.
fn open_log(dir: &Path) -> Result<fs_err::File> {
    fs_err::create_dir_all(dir).map_err(unusable)?;
    let path = dir.join(RESULTS);
    if !path.exists() && fs_err::read_dir(dir).map_err(unusable)?.next().is_some() {
        return Err(reject(dir, "is not empty, and has no exploration"));
    }
    let log = fs_err::OpenOptions::new().create(true).append(true).open(path);
    let log = log.map_err(unusable)?;
    if log.file().try_lock().is_err() {
        return Err(reject(dir, "is in use by another exploration"));
    }
    Ok(log)
}

/// The complete lines of [`RESULTS`].
struct LogContent {
    entries: Vec<Entry>,
    /// The format that the log states last, which applies to further entries.
    format: Format,
    /// The length in bytes, without a last line that a killed process has left incomplete.
    length: u64,
}

fn read_log(log: &fs_err::File) -> Result<LogContent> {
    let bytes = fs_err::read(log.path()).map_err(unusable)?;
    let mut content = LogContent {
        entries: Vec::new(),
        format: Format::FIRST,
        length: 0,
    };
    let path = log.path().display();
    for (index, line) in bytes.split_inclusive(|byte| *byte == b'\n').enumerate() {
        if !line.ends_with(b"\n") {
            break;
        }
        match content.add_line(line) {
            Ok(()) => {}
            Err(ReadError::Format(unknown)) => {
                let help = "upgrade trialnet, or choose another directory with --dir";
                return Err(SearchError::unsuitable(format!("cannot read {path}: {unknown}"), help));
            }
            Err(ReadError::Invalid(error)) => {
                let message = format!("line {} of {path} is invalid: {error}", index + 1);
                return Err(SearchError::unsuitable(message, HELP));
            }
        }
    }
    Ok(content)
}

impl LogContent {
    fn add_line(&mut self, line: &[u8]) -> std::result::Result<(), ReadError> {
        match Format::of_document(line)? {
            Some(format) => self.format = format,
            None => self.entries.push(self.format.parse_entry(line)?),
        }
        self.length += line.len() as u64;
        Ok(())
    }
}

/// Makes a log ready for entries of the current format. Its complete lines stay as they are.
fn prepare_log(mut log: &fs_err::File, content: &LogContent) -> io::Result<()> {
    log.set_len(content.length)?;
    if content.format != Format::CURRENT {
        log.write_all(&json_line(&serde_json::json!({ "format": STORED_FORMAT }))?)?;
    }
    Ok(())
}

fn describe_entry(entry: &Entry, results: &Results) -> Option<String> {
    let text = match entry {
        Entry::Inputs(_) => return None,
        Entry::Fixed(id) => format!("{id} no longer occurs; its scenario is now in {FIXED}/"),
        Entry::Reproducer(Reproducer { failure, reruns: 0, .. }) => {
            format!("{} is partly shrunk; resume to continue", failure.id)
        }
        Entry::Reproducer(Reproducer {
            failure,
            reproduced,
            reruns,
        }) => {
            let steps = count(failure.candidate.steps.len(), "step");
            format!(
                "{} has {steps}, and was reproduced in {reproduced} of {reruns} reruns",
                failure.id
            )
        }
        Entry::Candidate(result) => {
            let number = results.candidates();
            match &result.failure {
                Some(failure) => format!(
                    "#{number} {} {}: {}",
                    results.label(failure),
                    failure.id,
                    failure.signature
                ),
                None if result.features.is_empty() => format!("#{number} passed: the base"),
                None => format!("#{number} passed: {}", itertools::join(&result.features, ", ")),
            }
        }
    };
    Some(text)
}

/// Returns whether the `stored` text of a base has this identity. The name does not
/// count: it changes no candidate, and an earlier release gave some files another default name.
fn is_same_base(stored: &str, identity: &toml::Table) -> bool {
    let Ok(mut stored) = stored.parse::<toml::Table>() else {
        return false;
    };
    let mut identity = identity.clone();
    stored.remove("name");
    identity.remove("name");
    stored == identity
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exploration_resumes_under_another_name_but_not_with_another_network() {
        let identity = "name = 'late-node'\nnetwork.validators = 4".parse().unwrap();
        assert!(is_same_base(
            "name = 'the-prepared-scenario'\nnetwork.validators = 4",
            &identity
        ));
        assert!(!is_same_base("name = 'late-node'\nnetwork.validators = 5", &identity));
    }
}
