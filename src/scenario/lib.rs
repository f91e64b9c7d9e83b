//! The scenario language: from the text of a file to a [`Plan`], with every problem located.
//!
//! Three stages: `raw` reads tables and values with their places, `validate` checks what they mean together, `forecast` asks
//! the quorum arithmetic whether the steps can be true. The first two go on after a problem, so that all are found at once;
//! the arithmetic needs limits, network and steps that are sound.

pub mod forecast;

mod chaos;
mod diag;
mod misbehave;
mod paths;
mod raw;
mod schema;
mod select;
mod template;
mod validate;

use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;

pub use diag::{Diagnostics, Look, Problem};
pub use schema::schema;
pub use template::template;
use toml::de::DeValue;
use trialnet_chain::ChainAdapter;
use trialnet_model::spec::Capabilities;
use trialnet_model::{BackendKind, ChainKind, Fault, NodeName, Plan, Step};

/// What a scenario is checked against.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    /// Overrides the file's seed.
    pub seed: Option<u64>,
    /// Where the network is to run.
    pub backend: BackendKind,
    /// What that backend can do.
    pub capabilities: &'a Capabilities,
    /// The adapter of each chain.
    pub adapter: fn(ChainKind) -> &'static dyn ChainAdapter,
}

/// A run of a scenario file that is sound.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// What it means.
    pub plan: Plan,
    /// The text that the plan was made from, with relative paths made absolute; the file may have changed since.
    pub text: String,
}

/// Reads and checks a scenario file of one run.
///
/// # Errors
/// Everything that is wrong with it, at once; also that its `[matrix]` gives it several runs, for which there is [`load_all`].
pub fn load(path: &Path, options: &Options<'_>) -> Result<Loaded, Diagnostics> {
    let runs = load_all(path, options)?;
    only(&path.display().to_string(), runs)
}

/// Reads and checks a scenario file: its run, or each run that its `[matrix]` gives. Relative paths in the file
/// resolve from its directory.
///
/// # Errors
/// Everything that is wrong with any of them, at once.
pub fn load_all(path: &Path, options: &Options<'_>) -> Result<Vec<Loaded>, Diagnostics> {
    let name = path.display().to_string();
    match read(path) {
        Ok(text) => {
            // Diagnostics quote the file as it was written.
            let runs = load_all_text(&name, &text, options)?;
            // A pipe has no directory of its own.
            let directory = path.parent().filter(|_| path.is_file()).unwrap_or(Path::new("."));
            match paths::resolve(&text, directory) {
                Some(resolved) => load_all_text(&name, &resolved, options),
                None => Ok(runs),
            }
        }
        Err(why) => {
            let problem = Problem::new(
                trialnet_model::codes::scenario::UNREADABLE,
                &(0..0),
                format!("the file cannot be read: {why}"),
            )
            .label("no text")
            .help("check the path; `trialnet init FILE` writes a first scenario");
            Err(Diagnostics::new(&name, "", vec![problem]))
        }
    }
}

/// Checks the text of a scenario of one run; `name` is what messages call the file.
///
/// # Errors
/// As of [`load`].
pub fn load_text(name: &str, text: &str, options: &Options<'_>) -> Result<Plan, Diagnostics> {
    let runs = load_all_text(name, text, options)?;
    only(name, runs).map(|run| run.plan)
}

/// Checks the text of a scenario: its run, or each run that its `[matrix]` gives; `name` is what messages call the file.
///
/// # Errors
/// Everything that is wrong with any of them, at once.
pub fn load_all_text(name: &str, text: &str, options: &Options<'_>) -> Result<Vec<Loaded>, Diagnostics> {
    let mut problems = Vec::new();
    let Some(root) = raw::document(text, &mut problems) else {
        return Err(Diagnostics::new(name, text, problems));
    };
    if text.trim().is_empty() {
        let empty = Problem::new(
            trialnet_model::codes::scenario::MISSING_KEY,
            &(0..0),
            "the file is empty",
        )
        .label("nothing here")
        .help("`trialnet init FILE` writes a first scenario");
        return Err(Diagnostics::new(name, text, vec![empty]));
    }
    let cases = raw::cases(root, text, options.seed, &mut problems);
    let names: Vec<String> = cases.iter().map(|case| case.suffix.clone()).collect();
    // 32 bits are enough to tell runs apart and short enough to be typed again. The runs of a matrix differ by its values alone.
    let drawn = u64::from(rand::random::<u32>());
    let mut runs = Vec::new();
    let mut found: Vec<Found> = Vec::new();
    for (at, case) in cases.into_iter().enumerate() {
        match plan(case, text, drawn, options) {
            Ok(plan) => runs.push(Loaded {
                plan,
                text: text.to_owned(),
            }),
            Err(problems) => tell(&mut found, at, problems),
        }
    }
    problems.extend(found.into_iter().map(|found| found.told(&names)));
    if problems.is_empty() {
        Ok(runs)
    } else {
        Err(Diagnostics::new(name, text, problems))
    }
}

/// The names of a file's runs if it has a `[matrix]` that can be read; nothing else is checked.
#[must_use]
pub fn run_names(text: &str) -> Vec<String> {
    let mut problems = Vec::new();
    let Some(root) = raw::document(text, &mut problems).filter(|root| root.contains_key("matrix")) else {
        return Vec::new();
    };
    let name = root.get("name").and_then(|name| name.get_ref().as_str());
    let name = name.unwrap_or_default().to_owned();
    let cases = raw::cases(root, text, None, &mut problems);
    let named = cases.iter().filter(|case| !case.suffix.is_empty());
    named.map(|case| format!("{name}-{}", case.suffix)).collect()
}

/// The text of one run of a file with a `[matrix]` as a file of its own, without its comments; `None` if the file has none, or no such run.
#[must_use]
pub fn text_of_run(text: &str, run: &Plan) -> Option<String> {
    let mut problems = Vec::new();
    let root = raw::document(text, &mut problems).filter(|root| root.contains_key("matrix"))?;
    let seed = (!run.matrix.contains_key("seed")).then_some(run.seed);
    let cases = raw::cases(root, text, seed, &mut problems);
    let case = cases.into_iter().find(|case| case.values == run.matrix)?;
    let table = toml::Table::try_from(raw::json(&DeValue::Table(case.root))).ok()?;
    toml::to_string(&table).ok()
}

/// Reads and checks one run of a file. `drawn` is its seed where neither the file nor the options have one.
fn plan(case: raw::Case<'_>, text: &str, drawn: u64, options: &Options<'_>) -> Result<Plan, Vec<Problem>> {
    let raw::Case { suffix, values, root } = case;
    let mut problems = Vec::new();
    let Some(raw) = raw::read::<raw::Scenario>(root, &mut problems) else {
        return Err(problems);
    };
    let seed = options.seed.or(raw.seed.as_ref().map(|seed| seed.value));
    let options = Options {
        seed: seed.or(Some(drawn)),
        ..*options
    };
    let mut plan = validate::validate(&raw, text, problems, &options)?;
    if !suffix.is_empty() {
        plan.scenario = format!("{}-{suffix}", plan.scenario);
    }
    plan.matrix = values;
    Ok(plan)
}

/// A problem, and the runs of the file that have it.
struct Found {
    problem: Problem,
    runs: Vec<usize>,
}

impl Found {
    /// The problem, with the runs where not all have it.
    fn told(mut self, names: &[String]) -> Problem {
        if self.runs.len() < names.len() {
            let runs: Vec<&String> = self.runs.iter().map(|run| &names[*run]).collect();
            self.problem.message = format!("{} (in {})", self.problem.message, diag::list(&runs, 3));
        }
        self.problem
    }
}

/// Adds the problems of a run. One with the same code at the same place is the same, also where its numbers differ.
fn tell(found: &mut Vec<Found>, run: usize, problems: Vec<Problem>) {
    for problem in problems {
        let same = |old: &&mut Found| {
            let earlier = old.runs.last() != Some(&run);
            earlier && (old.problem.code, &old.problem.span) == (problem.code, &problem.span)
        };
        match found.iter_mut().find(same) {
            Some(old) => old.runs.push(run),
            None => found.push(Found {
                problem,
                runs: vec![run],
            }),
        }
    }
}

/// The only run of a file.
fn only(name: &str, mut runs: Vec<Loaded>) -> Result<Loaded, Diagnostics> {
    match (runs.pop(), runs.len()) {
        (Some(run), 0) => Ok(run),
        (run, more) => {
            let text = run.map(|run| run.text).unwrap_or_default();
            let message = format!("the file has {} runs, and one is wanted here", more + 1);
            let problem = Problem::new(trialnet_model::codes::scenario::MATRIX, &(0..0), message)
                .label("several runs")
                .help("leave `[matrix]` out");
            Err(Diagnostics::new(name, &text, vec![problem]))
        }
    }
}

/// A network that is up, for a step that is not in its file.
#[derive(Clone, Debug)]
pub struct Given<'a> {
    /// What it was made from.
    pub plan: &'a Plan,
    /// The nodes that were started.
    pub present: &'a BTreeSet<NodeName>,
    /// The faults that are on.
    pub on: Vec<On<'a>>,
}

/// A fault that is on.
#[derive(Clone, Debug)]
pub struct On<'a> {
    /// The fault.
    pub fault: &'a Fault,
    /// Whom it still strikes.
    pub targets: Vec<NodeName>,
}

/// Checks one step, written as in a file but without `[[steps]]`, against a network that is up; `name` is what messages call the text. A
/// fault without an id gets one that is free.
///
/// # Errors
/// Everything that is wrong with it, at once.
pub fn load_step(
    name: &str,
    text: &str,
    id: Option<&str>,
    given: &Given<'_>,
    options: &Options<'_>,
) -> Result<Step, Diagnostics> {
    let mut problems = Vec::new();
    let root = raw::document(text, &mut problems);
    let Some(step) = root.and_then(|root| raw::read::<raw::Step>(root, &mut problems)) else {
        return Err(Diagnostics::new(name, text, problems));
    };
    let whole = 0..text.len();
    let step = raw::At {
        key: whole.clone(),
        at: whole,
        value: step,
    };
    validate::desk::step(&step, text, problems, id, given, options)
        .map_err(|problems| Diagnostics::new(name, text, problems))
}

/// No scenario is longer, in bytes.
const LONGEST: u64 = 4 << 20;

/// The text of a file, or why there is none.
fn read(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).map_err(|error| error.to_string())?;
    let read = file.take(LONGEST + 1).read_to_end(&mut bytes);
    read.map_err(|error| error.to_string())?;
    if bytes.len() as u64 > LONGEST {
        return Err(format!("it is longer than {} MiB, and no scenario is", LONGEST >> 20));
    }
    String::from_utf8(bytes).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        format!("it is not UTF-8 text from byte {at} on")
    })
}
