//! Mutation testing of what decides verdicts: the judge and the arithmetic of quorums.
//!
//! A build of the library takes far longer than its tests, so all mutants are in one (`rewrite`), and each run of the test program turns one of them
//! on. Of the tests only those run that reach it. What survives is either a test that is missing, or changes no verdict: then it is listed
//! with its reason in `mutants/harmless.txt`.

mod rewrite;

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use self::rewrite::{ASKED, Mutant, rewrite};
use crate::command::cargo;

/// The mutated copy; beside it everything else that the build needs.
const COPY: &str = "target/mutants";

/// The library's root, which is another one in the copy.
const LIBRARY: &str = "src/lib.rs";

/// What is mutated, and all that it uses (`src/ARCHITECTURE.md` promises so): it compiles in a fraction of the time.
const MODULES: &str =
    "#![allow(warnings, arithmetic_overflow)]\npub mod judge;\npub mod model;\npub mod quorum;\npub mod record;\n";

/// Mutants that change no verdict. A line is the beginning of their names; comments above say why.
const HARMLESS: &str = include_str!("mutants/harmless.txt");

/// So many at a time.
const JOBS: usize = 2;

/// Tests that take longer run last, since most mutants are caught before.
const SLOW: Duration = Duration::from_millis(100);

/// Which mutants are tried.
#[derive(Default)]
struct Choice {
    /// Those whose names contain one of these; all where there are none.
    only: Vec<String>,
    /// So many of them.
    sample: Option<usize>,
    /// Which ones a sample takes.
    seed: u64,
}

/// A test that reaches mutants.
struct Test {
    name: String,
    took: Duration,
}

/// Tries the mutants; an error if one survives.
pub(crate) fn run(arguments: &[&str]) -> Result<(), String> {
    let choice = Choice::read(arguments)?;
    let mutants = write_copy()?;
    let program = build()?;
    let (tests, reached) = reach(&program, mutants.len())?;
    let chosen = choice.of(&mutants);
    println!("{} mutants, {} of them are tried", mutants.len(), chosen.len());

    let queue = Mutex::new(chosen.iter());
    let survivors = Mutex::new(BTreeMap::new());
    std::thread::scope(|scope| {
        for _ in 0..JOBS {
            scope.spawn(|| {
                loop {
                    let Some(&number) = queue.lock().expect("no thread panics").next() else {
                        return;
                    };
                    let reaching: Vec<&Test> = reached[number].iter().map(|test| &tests[*test]).collect();
                    if !caught(&program, number, &reaching) {
                        let Mutant { name, line } = &mutants[number];
                        let unreached = if reaching.is_empty() {
                            ", which no test reaches"
                        } else {
                            ""
                        };
                        println!("survives: {name} (line {line}{unreached})");
                        survivors.lock().expect("no thread panics").insert(number, name);
                    }
                }
            });
        }
    });
    let survivors = survivors.into_inner().expect("no thread panics").len();
    println!("{} mutants tried, {survivors} survive", chosen.len());
    if survivors > 0 {
        return Err("each survivor wants a test, or a line in ci/src/mutants/harmless.txt".to_owned());
    }
    Ok(())
}

impl Choice {
    fn read(arguments: &[&str]) -> Result<Self, String> {
        let mut choice = Self::default();
        let number = |text: &str| text.parse().map_err(|_| format!("{text} is no number"));
        for pair in arguments.chunks(2) {
            match pair {
                ["--only", part] => choice.only.push((*part).to_owned()),
                ["--sample", count] => choice.sample = Some(number(count)?),
                ["--seed", seed] => choice.seed = number(seed)? as u64,
                _ => {
                    return Err(format!(
                        "{pair:?}: known are --only TEXT, --sample COUNT and --seed NUMBER"
                    ));
                }
            }
        }
        Ok(choice)
    }

    fn of(&self, mutants: &[Mutant]) -> Vec<usize> {
        let wanted = |number: &usize| {
            self.only.is_empty()
                || self
                    .only
                    .iter()
                    .any(|part| mutants[*number].name.contains(part.as_str()))
        };
        let mut chosen: Vec<usize> = (0..mutants.len()).filter(wanted).collect();
        if let Some(count) = self.sample {
            chosen.sort_by_key(|number| {
                let mut hasher = DefaultHasher::new();
                (self.seed, number).hash(&mut hasher);
                hasher.finish()
            });
            chosen.truncate(count);
        }
        chosen
    }
}

/// Copies what git knows, with the mutants written into it.
fn write_copy() -> Result<Vec<Mutant>, String> {
    let harmless: Vec<&str> = HARMLESS
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect();
    let mut used = vec![false; harmless.len()];
    let mut passed_over = |name: &str| {
        let listed = harmless.iter().position(|line| name.starts_with(line));
        listed.inspect(|at| used[*at] = true).is_some()
    };
    let mut mutants = Vec::new();
    let known = Command::new("git")
        .arg("ls-files")
        .output()
        .map_err(|error| format!("git: {error}"))?;
    for name in String::from_utf8_lossy(&known.stdout).lines() {
        let Ok(mut content) = fs::read(name) else { continue };
        if is_mutated(name) {
            let text = String::from_utf8(content).map_err(|error| format!("{name}: {error}"))?;
            content = rewrite(name, &text, &mut passed_over, &mut mutants)?.into_bytes();
        }
        if name == "Cargo.toml" {
            // Under its own name it would take the place of the library's own tests in the target folder. The tests run a thousand times.
            content.extend(b"\n[lib]\nname = \"mutants\"\n\n[profile.dev.package.trialnet]\nopt-level = 1\n");
        }
        if name != LIBRARY {
            write(name, &content)?;
        }
    }
    let stale: Vec<&str> = (0..harmless.len())
        .filter(|at| !used[*at])
        .map(|at| harmless[at])
        .collect();
    if !stale.is_empty() {
        return Err(format!(
            "these lines of harmless.txt name no mutant:\n{}",
            stale.join("\n")
        ));
    }
    let asked = ASKED.replace("COUNT", &mutants.len().to_string());
    write(LIBRARY, format!("{MODULES}{asked}").as_bytes())?;
    Ok(mutants)
}

fn is_mutated(name: &str) -> bool {
    let judges = name.starts_with("src/judge") || name.starts_with("src/quorum");
    judges && name.ends_with(".rs") && !name.contains("tests")
}

/// Writes a file of the copy, unless it is there already: what has not changed is not built again.
fn write(name: &str, content: &[u8]) -> Result<(), String> {
    let path = Path::new(COPY).join(name);
    if fs::read(&path).is_ok_and(|old| old == content) {
        return Ok(());
    }
    let folder = path.parent().expect("it is below the copy");
    let written = fs::create_dir_all(folder).and_then(|()| fs::write(&path, content));
    written.map_err(|error| format!("write {}: {error}", path.display()))
}

/// Builds the library's tests; returns their program.
fn build() -> Result<PathBuf, String> {
    let target = std::env::current_dir()
        .map_err(|error| error.to_string())?
        .join("target");
    let output = cargo(&["test", "--package", "trialnet", "--lib", "--no-run"])
        .args(["--message-format", "json-render-diagnostics"])
        .current_dir(COPY)
        .env("CARGO_TARGET_DIR", target)
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| format!("cargo: {error}"))?;
    let mut programs = output.stdout.split(|byte| *byte == b'\n').filter_map(|line| {
        let message: serde_json::Value = serde_json::from_slice(line).ok()?;
        message["executable"].as_str().map(PathBuf::from)
    });
    match programs.next_back() {
        Some(program) if output.status.success() => Ok(program),
        _ => Err(
            "the mutated copy does not compile: a mutant that cannot is to be listed in ci/src/mutants/harmless.txt"
                .to_owned(),
        ),
    }
}

/// All tests that reach mutants, and for each mutant which ones.
fn reach(program: &Path, mutants: usize) -> Result<(Vec<Test>, Vec<Vec<usize>>), String> {
    let listed = tests(program).args(["--list", "--format", "terse"]).output();
    let listed = listed.map_err(|error| format!("{}: {error}", program.display()))?;
    let mut found = Vec::new();
    let mut reached = vec![Vec::new(); mutants];
    for name in String::from_utf8_lossy(&listed.stdout)
        .lines()
        .filter_map(|line| line.strip_suffix(": test"))
    {
        let begun = Instant::now();
        let output = tests(program)
            .args(["--exact", name])
            .output()
            .map_err(|error| format!("{name}: {error}"))?;
        if !output.status.success() {
            return Err(format!("{name} fails without any mutant"));
        }
        for number in String::from_utf8_lossy(&output.stderr).lines() {
            let number: usize = number.parse().map_err(|_| format!("{name} writes {number}"))?;
            reached[number].push(found.len());
        }
        found.push(Test {
            name: name.to_owned(),
            took: begun.elapsed(),
        });
    }
    Ok((found, reached))
}

/// Whether a test fails while this mutant is on.
fn caught(program: &Path, number: usize, reaching: &[&Test]) -> bool {
    let (fast, slow): (Vec<&Test>, Vec<&Test>) = reaching.iter().partition(|test| test.took < SLOW);
    [fast, slow].iter().filter(|tests| !tests.is_empty()).any(|some| {
        let names = some.iter().map(|test| &test.name);
        let child = tests(program)
            .args(["--exact", "--test-threads", "1"])
            .args(names)
            .env("MUTANT", number.to_string())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn();
        let mut child = child.expect("the program has just run");
        let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        let failed = lines.map_while(Result::ok).any(|line| line.ends_with("FAILED"));
        if failed {
            // The first failure is enough.
            drop(child.kill());
        }
        let ended = child.wait().expect("it is a child of this process");
        failed || !ended.success()
    })
}

/// The test program, the same at each call, and bounded: a mutant may loop for ever, and keep what it finds.
fn tests(program: &Path) -> Command {
    let mut command = Command::new("nice");
    command
        .args(["sh", "-c", "ulimit -t 30; ulimit -v 4000000; exec \"$0\" \"$@\""])
        .arg(program)
        .current_dir(COPY)
        .env("PROPTEST_RNG_SEED", "1")
        .env("PROPTEST_MAX_SHRINK_ITERS", "0")
        .env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "true")
        .env_remove("MUTANT");
    command
}
