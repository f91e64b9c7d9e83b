//! Tests the scenario language on a corpus: the diagnostics of invalid files and the plans of valid ones.

mod hints;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use trialnet_model::{Action, BackendKind, Keys, Kubernetes, Plan, Repeat, Resources, ScheduledFault, Targets};
use trialnet_scenario::{Diagnostics, LoadedScenario, Options, RenderStyle, Severity};
use trialnet_testutil::sample;

use crate::support::{load_file, one_in, seed};

fn load(name: &str, text: &str, seed: Option<u64>) -> Result<Plan, Diagnostics> {
    let options = Options {
        seed,
        backend: BackendKind::Local,
        chains: &trialnet_chains::BUILTIN,
    };
    // The file name marks scenarios for the Kubernetes backend.
    if Path::new(name)
        .file_name()
        .is_some_and(|name| name.to_string_lossy().starts_with("kubernetes-"))
    {
        return load_for_kubernetes(name, text, seed);
    }
    crate::support::load_text(name, text, &options)
}

fn load_for_kubernetes(name: &str, text: &str, seed: Option<u64>) -> Result<Plan, Diagnostics> {
    let options = Options {
        seed,
        backend: BackendKind::Kubernetes,
        chains: &trialnet_chains::BUILTIN,
    };
    crate::support::load_text(name, text, &options)
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).to_path_buf()
}

/// Returns the scenario files under a directory, sorted.
fn files(dir: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut dirs = vec![root().join(dir)];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).expect("part of the repository") {
            let path = entry.expect("part of the repository").path();
            if path.is_dir() {
                // That directory holds chain definitions.
                dirs.extend((!path.ends_with("chains")).then_some(path));
            } else if path.extension().is_some_and(|extension| extension == "toml") {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

fn stem(path: &Path) -> String {
    path.file_stem()
        .expect("part of the repository")
        .to_string_lossy()
        .into_owned()
}

/// Returns the diagnostics of an invalid file, which show only its base name. Many tests need them, so each file is
/// loaded once.
fn diagnose(path: &Path) -> Diagnostics {
    static KNOWN: Mutex<BTreeMap<PathBuf, Diagnostics>> = Mutex::new(BTreeMap::new());
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    known
        .entry(path.to_owned())
        .or_insert_with(|| load_invalid(path))
        .clone()
}

fn load_invalid(path: &Path) -> Diagnostics {
    let name = path
        .file_name()
        .expect("part of the repository")
        .to_string_lossy()
        .into_owned();
    let Ok(text) = fs::read_to_string(path) else {
        // Only `scenario::load` can encounter invalid UTF-8.
        let options = Options {
            seed: None,
            backend: BackendKind::Local,
            chains: &trialnet_chains::BUILTIN,
        };
        return trialnet_scenario::load(path, &options).expect_err("invalid UTF-8");
    };
    match load(&name, &text, Some(7)) {
        Ok(_) => panic!("{name} was accepted"),
        Err(diagnostics) => diagnostics,
    }
}

fn assert_snapshot(dir: &str, name: &str, text: &str) {
    let mut settings = insta::Settings::clone_current();
    settings.set_snapshot_path(root().join(dir).join("snapshots"));
    settings.set_prepend_module_to_snapshot(false);
    settings.set_omit_expression(true);
    settings.add_filter(&regex_escape(&format!("{}/", root().join(dir).display())), "");
    settings.bind(|| insta::assert_snapshot!(name, text));
}

fn regex_escape(text: &str) -> String {
    let special = |letter: char| r"\.+*?()|[]{}^$-".contains(letter);
    text.chars().fold(String::new(), |mut escaped, letter| {
        if special(letter) {
            escaped.push('\\');
        }
        escaped.push(letter);
        escaped
    })
}

#[test]
fn invalid_files_match_their_diagnostic_snapshots() {
    let files = files("fixtures/invalid");
    assert!(files.len() >= 60, "only {} invalid files", files.len());
    let mut failed = Vec::new();
    for path in files {
        let diagnostics = diagnose(&path);
        assert!(!diagnostics.problems().is_empty(), "{}", path.display());
        let text = diagnostics.render(RenderStyle::PLAIN);
        let name = stem(&path);
        let compare = || assert_snapshot("fixtures/invalid", &name, &text);
        if std::panic::catch_unwind(compare).is_err() {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "snapshots differ: {failed:?}");
}

#[test]
fn every_problem_has_a_span_and_a_remedy() {
    for path in files("fixtures/invalid") {
        let diagnostics = diagnose(&path);
        let text = fs::read(&path).unwrap();
        for problem in diagnostics.problems() {
            let what = format!("{}: {problem:?}", path.display());
            assert!(problem.span.end <= text.len(), "outside the file: {what}");
            assert!(problem.span.start <= problem.span.end, "reversed span: {what}");
            // A message that states the valid range or values needs no separate help.
            let states_valid_values = ["between", "up to", "at most", "takes"]
                .iter()
                .any(|phrase| problem.message.contains(phrase));
            assert!(problem.help.is_some() || states_valid_values, "no remedy: {what}");
            assert!(
                trialnet_model::codes::find(problem.code).is_some(),
                "not documented: {what}"
            );
        }
        let offsets: Vec<usize> = diagnostics
            .problems()
            .iter()
            .map(|problem| problem.span.start)
            .collect();
        assert!(offsets.is_sorted(), "not sorted: {}", path.display());
    }
}

#[test]
fn every_code_is_covered_by_an_invalid_file() {
    let shown: BTreeSet<&str> = files("fixtures/invalid")
        .iter()
        .flat_map(|path| {
            diagnose(path)
                .problems()
                .iter()
                .map(|problem| problem.code)
                .collect::<Vec<_>>()
        })
        .collect();
    let uncovered: Vec<&str> = trialnet_model::codes::scenario::CODES
        .iter()
        .map(|(code, _)| *code)
        // Only a step that is sent to a run gets this code.
        .filter(|code| *code != trialnet_model::codes::scenario::NOT_PREPARED)
        .filter(|code| !shown.contains(code))
        .collect();
    assert!(uncovered.is_empty(), "no invalid file covers {uncovered:?}");
}

#[test]
fn all_problems_are_reported_together() {
    let diagnostics = diagnose(&root().join("fixtures/invalid/many-at-once.toml"));
    assert!(
        diagnostics.problems().len() >= 10,
        "{}",
        diagnostics.render(RenderStyle::PLAIN)
    );
}

#[test]
fn valid_files_match_their_plan_snapshots() {
    let files = files("fixtures/valid");
    assert!(files.len() >= 15, "only {} valid files", files.len());
    for path in files {
        let text = fs::read_to_string(&path).unwrap();
        let plan = load(&stem(&path), &text, Some(7)).unwrap_or_else(|diagnostics| panic!("{diagnostics}"));
        assert_snapshot("fixtures/valid", &stem(&path), &summary(&plan));
    }
}

#[test]
fn the_reproducers_of_chain_defects_are_valid() {
    for path in files("fixtures/chain-defects") {
        load_file(&path, BackendKind::Local, None).unwrap_or_else(|problems| panic!("{problems}"));
    }
}

#[test]
fn shipped_scenarios_and_templates_are_valid() {
    let shipped = [files("scenarios"), files("fixtures/scenarios")].concat();
    assert!(shipped.len() >= 20, "{shipped:?}");
    for path in shipped {
        let kubernetes_only = path.file_name().unwrap().to_string_lossy().starts_with("kubernetes-")
            || ["helm", "cosmos-operator"]
                .iter()
                .any(|dir| path.parent().unwrap().ends_with(dir));
        let backends = [BackendKind::Kubernetes, BackendKind::Local];
        for backend in &backends[..if kubernetes_only { 1 } else { 2 }] {
            let runs = load_file(&path, *backend, Some(seed()));
            let LoadedScenario { plan, warnings, .. } =
                &runs.unwrap_or_else(|diagnostics| panic!("{backend:?}: {diagnostics}"))[0];
            assert!(warnings.is_empty(), "{warnings}");
            // `description` explains why a scenario passes. One that must fail describes what is caught, and has an
            // `outcome`.
            let fails = [
                "scenarios/expected-failures",
                "scenarios/known-bugs",
                "fixtures/scenarios",
            ]
            .iter()
            .any(|dir| path.starts_with(root().join(dir)));
            let begin = if fails { "Caught" } else { "Passes because" };
            let description = plan.first().description.as_deref().unwrap_or_default();
            assert!(
                description.starts_with(begin) && description.len() > begin.len() + 20,
                "{path:?}: {description:?}"
            );
            assert_eq!(plan.outcome().is_some(), fails, "{path:?}: {:?}", plan.outcome());
        }
    }
    for info in trialnet_chains::BUILTIN.chains().map(|chain| chain.info()) {
        let Some(starter) = info.template else { continue };
        load(info.name, starter, Some(seed())).unwrap_or_else(|diagnostics| panic!("{diagnostics}"));
    }
}

#[test]
fn the_checked_in_schema_is_current_and_accepts_valid_files() {
    let schema = trialnet_scenario::editor_schema(&trialnet_chains::BUILTIN);
    let text = format!("{}\n", serde_json::to_string_pretty(&schema).unwrap());
    let schema_path = root().join("fixtures/scenario.schema.json");
    if crate::support::is_blessing() {
        fs::write(&schema_path, &text).unwrap();
    }
    let checked_in = fs::read_to_string(&schema_path).unwrap_or_default();
    assert!(
        checked_in == text,
        "the schema has changed: regenerate it with TRIALNET_BLESS=1 cargo test"
    );
    let validator = jsonschema::validator_for(&schema).unwrap();
    let schema_errors = |text: &str| -> Vec<String> {
        let value: serde_json::Value = toml::from_str(text).unwrap();
        let errors = validator.iter_errors(&value);
        errors
            .map(|error| format!("{error} at {}", error.instance_path()))
            .collect()
    };
    for path in files("fixtures/valid").into_iter().chain(files("scenarios")) {
        let found = schema_errors(&fs::read_to_string(&path).unwrap());
        assert!(found.is_empty(), "{}: {found:#?}", path.display());
    }
    for name in [
        "unknown-top-key",
        "count-is-a-string",
        "persistence-unknown",
        "block-time-number",
    ] {
        let path = root().join(format!("fixtures/invalid/{name}.toml"));
        assert!(
            !schema_errors(&fs::read_to_string(path).unwrap()).is_empty(),
            "the schema accepts {name}"
        );
    }
}

#[test]
fn the_editor_schema_reports_a_misspelled_key_once_and_in_its_table() {
    let validator = jsonschema::validator_for(&trialnet_scenario::editor_schema(&trialnet_chains::BUILTIN)).unwrap();
    for (text, table) in [
        ("steps = [{ wait = '1s' }, { wait = '1s', typo = 1 }]", "/steps/1"),
        ("steps = [{ kill = { typo = 1 } }]", "/steps/0/kill"),
        ("steps = [{ expect.typo = {} }]", "/steps/0/expect"),
        ("steps = [{ expect.height = { typo = 1 } }]", "/steps/0/expect/height"),
        ("network.groups.validator.typo = 1", "/network/groups/validator"),
        (
            "networks.hub.groups.validator.typo = 1",
            "/networks/hub/groups/validator",
        ),
        (
            "chaos.schedule = [{ at = '1s', pause.typo = 1 }]",
            "/chaos/schedule/0/pause",
        ),
        ("outcome = { verdict = 'passed', typo = 1 }", "/outcome"),
        ("outcome = [{ verdict = 'passed', typo = 1 }]", "/outcome/0"),
        ("params.size.typo = 1", "/params/size"),
        ("network.chain.queries.height.typo = 1", "/network/chain/queries/height"),
    ] {
        let document: serde_json::Value = toml::from_str(text).unwrap();
        let errors = validator.iter_errors(&document);
        let errors: Vec<_> = errors
            .map(|error| format!("{}: {error}", error.instance_path()))
            .collect();
        let expected = format!("{table}: Additional properties are not allowed ('typo' was unexpected)");
        assert_eq!(errors, [expected], "{text}");
    }
    let with_parameters = "network.groups.v.count = '{{ params.a }}'\nchaos.schedule = '{{ params.b }}'";
    assert!(validator.is_valid(&toml::from_str(with_parameters).unwrap()));
}

#[test]
fn the_definition_schema_is_current_and_accepts_the_shipped_definitions() {
    let schema = trialnet_scenario::definition_schema();
    let text = format!("{}\n", serde_json::to_string_pretty(&schema).unwrap());
    let schema_path = root().join("fixtures/definition.schema.json");
    if crate::support::is_blessing() {
        fs::write(&schema_path, &text).unwrap();
    }
    assert!(
        fs::read_to_string(&schema_path).unwrap_or_default() == text,
        "the schema has changed: regenerate it with TRIALNET_BLESS=1 cargo test"
    );
    let validator = jsonschema::validator_for(&schema).unwrap();
    for path in files("scenarios/chains") {
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.lines().count() < 120, "{} is too long", path.display());
        let value: serde_json::Value = toml::from_str(&text).unwrap();
        assert!(validator.is_valid(&value), "{}", path.display());
    }
}

/// Returns the plan of each run of a matrix scenario.
fn matrix_plans(text: &str, seed: Option<u64>) -> Vec<Plan> {
    let options = Options {
        seed,
        backend: BackendKind::Local,
        chains: &trialnet_chains::BUILTIN,
    };
    let runs = trialnet_scenario::load_all_text("matrix.toml", text, &options)
        .unwrap_or_else(|diagnostics| panic!("{diagnostics}"));
    runs.into_iter().map(|run| run.plan.into_first()).collect()
}

#[test]
fn a_matrix_gives_a_run_for_each_combination() {
    let text = fs::read_to_string(root().join("fixtures/matrix.toml")).unwrap();
    let plans = matrix_plans(&text, None);
    let describe = |plan: &Plan| {
        let first = &plan.network.nodes[0];
        (
            plan.scenario.clone(),
            plan.network.nodes.len(),
            first.version.clone(),
            plan.seed,
        )
    };
    let expected = |name: &str, nodes, version: &str, seed| (name.to_owned(), nodes, version.to_owned(), seed);
    assert_eq!(
        plans.iter().map(describe).collect::<Vec<_>>(),
        [
            expected("combined-0-2-0-validator-4-seed-1", 4, "0.2.0", 1),
            expected("combined-0-2-0-validator-4-seed-2", 4, "0.2.0", 2),
            expected("combined-0-2-0-validator-7-seed-1", 7, "0.2.0", 1),
            expected("combined-0-2-0-validator-7-seed-2", 7, "0.2.0", 2),
            expected("combined-0-3-0-validator-4-seed-1", 4, "0.3.0", 1),
            expected("combined-0-3-0-validator-4-seed-2", 4, "0.3.0", 2),
            expected("combined-0-3-0-validator-7-seed-1", 7, "0.3.0", 1),
            expected("combined-0-3-0-validator-7-seed-2", 7, "0.3.0", 2),
        ]
    );
    let names: Vec<String> = plans.iter().map(|plan| plan.scenario.clone()).collect();
    let outlined = trialnet_scenario::outline(Path::new("matrix.toml"), &text, &[].into(), None).unwrap();
    assert_eq!(Vec::from_iter(outlined.into_iter().map(|run| run.name)), names);
    // An explicit seed replaces the seeds of the matrix.
    let seeded: Vec<String> = matrix_plans(&text, Some(5))
        .iter()
        .map(|plan| plan.scenario.clone())
        .collect();
    assert_eq!(seeded.len(), 4);
    assert_eq!(seeded[0], "combined-0-2-0-validator-4");
    // Each run, written as a standalone scenario, gives the same network and seed.
    for plan in &plans {
        let standalone = trialnet_scenario::text_of_run(&text, plan, &trialnet_chains::BUILTIN).unwrap();
        let again =
            load("alone.toml", &standalone, None).unwrap_or_else(|diagnostics| panic!("{diagnostics}\n{standalone}"));
        assert_eq!((&again.network, again.seed), (&plan.network, plan.seed), "{standalone}");
    }
}

#[test]
fn malformed_files_never_cause_a_panic() {
    for path in files("fixtures/valid") {
        let text = fs::read_to_string(&path).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        for index in one_in(25, 0..lines.len()) {
            let mut without = lines.clone();
            without.remove(index);
            for text in [without.join("\n"), lines[..index].join("\n")] {
                if let Err(diagnostics) = load("broken.toml", &text, Some(1)) {
                    assert!(!diagnostics.render(RenderStyle::PLAIN).is_empty());
                }
            }
        }
    }
}

#[test]
fn the_seed_determines_random_targets() {
    let text = fs::read_to_string(root().join("fixtures/valid/kill-one.toml")).unwrap();
    let victim = |seed: u64| {
        load("kill-one", &text, Some(seed))
            .unwrap()
            .fault("victim")
            .unwrap()
            .targets
            .clone()
    };
    assert_eq!(victim(1), victim(1));
    let all: BTreeSet<String> = (0..40).map(|seed| format!("{:?}", victim(seed))).collect();
    assert_eq!(all.len(), 4, "every validator is picked by some seed: {all:?}");
    // An extra step before the fault changes nothing, because the choice depends on the step's ID.
    let longer = text.replacen("[[steps]]", "[[steps]]\nwait = \"1s\"\n\n[[steps]]", 1);
    let moved = load("kill-one", &longer, Some(1))
        .unwrap()
        .fault("victim")
        .unwrap()
        .targets
        .clone();
    assert_eq!(moved, victim(1));
    // The file's own seed applies unless it is overridden.
    let seeded = text.replacen("\n[network]", "seed = 5\n[network]", 1);
    assert_eq!(load("kill-one", &seeded, None).unwrap().seed, 5);
    assert_eq!(load("kill-one", &seeded, Some(6)).unwrap().seed, 6);
}

#[test]
fn a_missing_file_is_reported_as_unreadable() {
    let options = Options {
        seed: None,
        backend: BackendKind::Local,
        chains: &trialnet_chains::BUILTIN,
    };
    let diagnostics = trialnet_scenario::load(Path::new("no-such-file.toml"), &options).unwrap_err();
    assert_eq!(diagnostics.problems()[0].code, "scenario/unreadable");
    assert!(diagnostics.to_string().contains("no-such-file.toml"), "{diagnostics}");
}

/// Summarizes a plan for a snapshot.
fn summary(plan: &Plan) -> String {
    let network = &plan.network;
    let mut text = format!(
        "{} (seed {}): {} {}, a block every {}, {:?}, {} links\n",
        plan.scenario,
        plan.seed,
        network.chain,
        network.version,
        network.block_time,
        network.persistence,
        network.links.len()
    );
    for node in &network.nodes {
        let start = format!("{:?}", node.start).to_lowercase();
        let (name, power, version) = (&node.name, node.power, &node.version);
        write!(text, "  {name}: {:?}, power {power}, {version}, {start}", node.role)
            .expect("writing to a string cannot fail");
        writeln!(
            text,
            "{}{}",
            if node.config.is_empty() {
                String::new()
            } else {
                format!(", {:?}", node.config)
            },
            if node.resources == Resources::default() {
                String::new()
            } else {
                format!(", {:?}", node.resources)
            }
        )
        .expect("writing to a string cannot fail");
    }
    for (name, version) in &plan.versions {
        writeln!(text, "version {name}: {version:?}").expect("writing to a string cannot fail");
    }
    writeln!(text, "config {:?}", network.config).expect("writing to a string cannot fail");
    let more = [
        network.app.as_ref().map(|app| format!("{app:?}")),
        network
            .definition
            .as_ref()
            .map(|definition| format!("{:?}, {definition:?}", network.consensus)),
        (network.keys != Keys::default()).then(|| format!("keys {:?}", network.keys)),
        network.attach.as_ref().map(|attach| format!("{attach:?}")),
        (plan.kubernetes != Kubernetes::default()).then(|| format!("{:?}", plan.kubernetes)),
    ];
    for more in more.into_iter().flatten() {
        writeln!(text, "{more}").expect("writing to a string cannot fail");
    }
    writeln!(text, "{:?}", plan.timeouts).expect("writing to a string cannot fail");
    writeln!(text, "{:?}", plan.invariants).expect("writing to a string cannot fail");
    writeln!(text, "outcome {:?}", plan.outcome).expect("writing to a string cannot fail");
    for step in &plan.steps {
        let id = step.id.as_deref().unwrap_or("-");
        write!(
            text,
            "{} [{id}] line {}: {}",
            step.index + 1,
            step.line,
            describe_action(&step.action)
        )
        .expect("writing to a string cannot fail");
        if let Some(when) = &step.when {
            write!(text, " when {when:?}").expect("writing to a string cannot fail");
        }
        let flags = [
            (step.continue_on_failure, " continue"),
            (step.background, " background"),
        ];
        flags
            .iter()
            .filter(|(on, _)| *on)
            .for_each(|(_, flag)| text.push_str(flag));
        text.push('\n');
        for Repeat { after, fault, .. } in plan.repeats.iter().filter(|repeat| repeat.step == step.index) {
            let again = describe_action(&Action::Fault(fault.clone()));
            writeln!(text, "  after {after} [{}] {again}", fault.id).expect("writing to a string cannot fail");
        }
    }
    if let Some(chaos) = &plan.chaos {
        let (recovery, allow_halt, most) = (chaos.recovery, chaos.allow_halt, chaos.max_targets);
        writeln!(
            text,
            "chaos: recovery {recovery}, allow_halt {allow_halt}, at most {most:?}"
        )
        .expect("writing to a string cannot fail");
        for ScheduledFault { at, fault } in &chaos.schedule {
            let id = &fault.id;
            writeln!(text, "  {at} [{id}] {}", describe_action(&Action::Fault(fault.clone())))
                .expect("writing to a string cannot fail");
        }
    }
    for quorum in &plan.quorum {
        writeln!(text, "quorum {}: {}", quorum.step + 1, quorum.liveness).expect("writing to a string cannot fail");
    }
    text
}

fn describe_action(action: &Action) -> String {
    let Action::Fault(fault) = action else {
        return format!("{action:?}");
    };
    let targets = match &fault.targets {
        Targets::Nodes(nodes) => nodes.join(" "),
        Targets::Leader { among } => format!("the leader among {}", among.join(" ")),
    };
    let more = match &fault.disruptions[..] {
        [sample::KILL | sample::PAUSE | sample::STOP | sample::RESTART | sample::UPGRADE] => String::new(),
        other => format!(" {other:?}"),
    };
    let component = fault.component.as_ref().map(|name| format!("{name} of "));
    let component = component.unwrap_or_default();
    let wipe = if fault.wipe { ", wiped" } else { "" };
    format!(
        "{} {component}{targets}, {:?}{more}{wipe}",
        fault.keyword, fault.duration
    )
}

#[test]
fn a_step_that_builds_on_a_possibly_failed_upgrade_is_rejected() {
    let (version, settings) = ("to = '0.38.26'", "env = { A = 'b' }");
    for (first, on_failure, continues, second, rejected) in [
        (version, "rollback", true, settings, true),
        (settings, "rollback", true, version, true),
        (version, "rollback", false, settings, false),
        (version, "rollback", true, "to = '0.38.17', env = { A = 'b' }", false),
        (
            version,
            "stop",
            true,
            "nodes = ['validator-0'], env = { A = 'b' }",
            false,
        ),
        (
            version,
            "stop",
            true,
            "nodes = ['validator-1'], env = { A = 'b' }",
            true,
        ),
    ] {
        let text = format!(
            "format = 2\nname = 'back'\n[network]\nchain = 'cometbft'\nversion = '0.38.17'\n\
             [network.groups.validator]\nrole = 'validator'\ncount = 4\n\
             [[steps]]\nupgrade = {{ {first}, on_failure = '{on_failure}' }}\ncontinue = {continues}\n\
             [[steps]]\nupgrade = {{ {second} }}\n"
        );
        match load("back", &text, Some(seed())) {
            Ok(_) => assert!(!rejected, "{text}"),
            Err(diagnostics) => assert!(
                rejected && diagnostics.to_string().contains("` may fail "),
                "{diagnostics}"
            ),
        }
    }
}

#[test]
fn a_transaction_that_changes_no_power_is_rejected() {
    let text = |to: u64| {
        format!(
            "format = 2\nname = 'same'\n[network]\nchain = 'devnode'\n[network.groups.validator]\nrole = 'validator'\n\
             count = 4\npower = 10\n[[steps]]\ntx = {{ power = {{ validator = 'validator-0', to = {to} }} }}\n"
        )
    };
    assert!(load("same", &text(11), Some(seed())).is_ok());
    let diagnostics = load("same", &text(10), Some(seed())).unwrap_err().to_string();
    assert!(diagnostics.contains("already has this voting power"), "{diagnostics}");
}

#[test]
fn a_background_upgrade_plan_must_cover_a_quorum() {
    let text = |nodes: &str| {
        format!(
            "format = 2\nname = 'plan'\n[network]\nchain = 'cosmos-sdk'\nversion = '0.45.16'\n\
             [network.groups.validator]\nrole = 'validator'\ncount = 4\n[[steps]]\nid = 'u'\nbackground = true\n\
             upgrade = {{ to = '0.46.16', nodes = [{nodes}], strategy = 'at-height', height = 70, plan = \
             'v045-to-v046' }}\n[[steps]]\njoin = {{ id = 'u', within = '3m' }}\n"
        )
    };
    load("plan", &text("'all'"), Some(seed())).unwrap();
    let diagnostics = load("plan", &text("'validator-0', 'validator-1'"), Some(seed()))
        .unwrap_err()
        .to_string();
    assert!(diagnostics.contains("pass its upgrade gates"), "{diagnostics}");
}

fn load_steps(steps: &str) -> Result<LoadedScenario, Diagnostics> {
    let options = Options {
        seed: Some(1),
        backend: BackendKind::Local,
        chains: &trialnet_chains::BUILTIN,
    };
    let network = "network = { chain = \"devnode\", groups.validator = { role = \"validator\", count = 4 } }";
    let text = format!("format = 2\nname = \"risky\"\n{network}\nsteps = [{steps}]\n");
    trialnet_scenario::load_all_text("risky.toml", &text, &options).map(|mut runs| runs.remove(0))
}

fn severities(diagnostics: &Diagnostics) -> Vec<(&str, Severity)> {
    let problems = diagnostics.problems().iter();
    problems.map(|problem| (problem.code, problem.severity)).collect()
}

#[test]
fn a_risky_scenario_loads_with_a_warning() {
    for (steps, code) in [
        (
            r#"{ kill = { pick = "2" } }, { wait = "5s" }"#,
            "quorum/undeclared-halt",
        ),
        (
            r#"{ expect.height = { at_least = 1, within = "5s" } }"#,
            "scenario/vacuous-expectation",
        ),
        (
            r#"{ expect.height = { at_least = 9, within = "1h" } }"#,
            "scenario/run-timeout",
        ),
    ] {
        let loaded = load_steps(steps).unwrap_or_else(|diagnostics| panic!("{diagnostics}"));
        assert_eq!(severities(&loaded.warnings), [(code, Severity::Warning)]);
        assert_eq!(loaded.plan.first().quorum.len(), loaded.plan.first().steps.len());
    }
}

#[test]
fn a_certain_contradiction_is_an_error_and_is_reported_with_the_warnings() {
    let steps = r#"{ kill = { pick = "2" } }, { expect.progress = { blocks = 3, within = "20s" } }"#;
    assert_eq!(
        severities(&load_steps(steps).unwrap_err()),
        [
            ("quorum/undeclared-halt", Severity::Warning),
            ("quorum/contradiction", Severity::Error)
        ]
    );
}

#[test]
fn a_finalized_height_has_a_stall_limit_without_epochs() {
    for (consensus, invariants, limit) in [
        ("consensus = 'bft'", "", Some(10)),
        ("", "", Some(133)),
        ("consensus = 'bft'", "max_finality_stall = '7s'", Some(7)),
        ("consensus = 'bft'", "disabled = ['max-stall']", None),
    ] {
        let text = format!(
            "format = 2
            name = 'finality'
            steps = [{{ wait = '1s' }}]
            network.groups.node = {{ role = 'validator', count = 1 }}
            [network.chain]
            {consensus}
            block_time = '1s'
            components.node = {{ binary = 'node', args = '{{{{ node.ports.rpc }}}}', ports = {{ rpc = 8080 }} }}
            queries = {{ height = '/head', finalized = '/final' }}
            [invariants]
            max_stall = '5s'
            {invariants}"
        );
        let plan = load("finality.toml", &text, None).unwrap();
        assert_eq!(plan.invariants.max_finality_stall, limit.map(trialnet_model::Ms::secs));
    }
}
