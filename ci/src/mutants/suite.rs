//! Finds the tests that reach each mutant, and runs them with that mutant active.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};

use rayon::prelude::*;

use super::build::TestBinary;
use super::{Outcome, Result};

/// How many tests run in one process. More would continue for longer after the first failure.
const BATCH_SIZE: usize = 10;
/// The address space of a test process, in KiB. A mutant may allocate without end.
const MEMORY_LIMIT: u64 = 2 << 20;

/// The unit tests of the mutated packages.
pub(super) struct Suite<'a> {
    /// Sorted by binary, and then by duration.
    tests: Vec<Test<'a>>,
}

struct Test<'a> {
    binary: &'a TestBinary,
    name: String,
    duration: Duration,
    /// The IDs of the mutants whose original code the test executes.
    reached: BTreeSet<usize>,
}

impl<'a> Suite<'a> {
    /// Runs each test without a mutant.
    ///
    /// # Errors
    /// If a test fails.
    pub(super) fn measure(binaries: &'a [TestBinary]) -> Result<Self> {
        let mut tests = Vec::new();
        for binary in binaries {
            let listing = String::from_utf8(Command::new(&binary.path).arg("--list").output()?.stdout)?;
            let names = listing.par_lines().filter_map(|line| line.strip_suffix(": test"));
            let mut measured: Vec<Test> = names.map(|name| measure_test(binary, name)).collect::<Result<_>>()?;
            measured.sort_by_key(|test| test.duration);
            tests.extend(measured);
        }
        Ok(Self { tests })
    }

    /// Runs the tests that reach mutant `id` until one fails, starting with the tests named in `likely`.
    pub(super) fn test_mutant(&self, id: usize, likely: &[&String]) -> Result<Outcome> {
        let reaching = self.tests.iter().filter(|test| test.reached.contains(&id));
        let (first, others): (Vec<_>, Vec<_>) = reaching.partition(|test| likely.contains(&&test.name));
        let by_binary = others.chunk_by(|a, b| a.binary.path == b.binary.path);
        let mut outcome = Outcome::Unreached;
        for batch in first
            .chunks(1)
            .chain(by_binary.flat_map(|tests| tests.chunks(BATCH_SIZE)))
        {
            let usual: Duration = batch.iter().map(|test| test.duration).sum();
            let run = |active: usize| {
                test_command(batch[0].binary, Duration::from_secs(3) + usual * 5)
                    .args(batch.iter().map(|test| &test.name))
                    .env("ACTIVE_MUTANT", active.to_string())
                    .output()
            };
            let output = run(id)?;
            if !output.status.success() {
                let stdout = String::from_utf8_lossy(&output.stdout);
                let failed = stdout
                    .lines()
                    .find_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
                if failed.is_none() && !run(usize::MAX)?.status.success() {
                    return Err(format!("the tests crash without a mutant ({})", output.status).into());
                }
                return Ok(Outcome::Caught(failed.map(str::to_owned)));
            }
            outcome = Outcome::Survived;
        }
        Ok(outcome)
    }
}

fn measure_test<'a>(binary: &'a TestBinary, name: &str) -> Result<Test<'a>> {
    let start = Instant::now();
    let output = test_command(binary, Duration::from_secs(600))
        .args([name, "--nocapture"])
        .output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let parse_id = |line: &str| line.strip_prefix("reached mutant ")?.parse().ok();
    if !output.status.success() {
        let message = stderr
            .lines()
            .filter(|line| parse_id(line).is_none())
            .collect::<Vec<_>>()
            .join("\n");
        return Err(format!("{name} fails without a mutant:\n{message}").into());
    }
    Ok(Test {
        binary,
        name: name.to_owned(),
        duration: start.elapsed(),
        reached: stderr.lines().filter_map(parse_id).collect(),
    })
}

/// Returns a command that runs the tests named by further arguments. Unlike a timeout, a limit on the CPU time does not
/// make a busy host count as a caught mutant.
fn test_command(binary: &TestBinary, cpu_limit: Duration) -> Command {
    let script = format!(
        "ulimit -c 0; ulimit -t {}; ulimit -v {MEMORY_LIMIT}; exec \"$0\" \"$@\"",
        cpu_limit.as_secs()
    );
    let mut command = Command::new("sh");
    command
        .args(["-c", &script])
        .arg(&binary.path)
        .args(["--exact", "--test-threads=1"])
        .current_dir(&binary.dir)
        .env("RUST_BACKTRACE", "0")
        .env("PROPTEST_RNG_SEED", "1")
        .env("PROPTEST_MAX_SHRINK_ITERS", "0")
        .env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1");
    command
}
