use std::fs;

use trialnet_model::{BackendKind, ScenarioPlan};
use trialnet_testutil::suite::{one_in, repetitions};

use super::*;
use crate::validate::tests::options;

const NETWORK: &str = "[network]\nchain = 'cometbft'\nvalidators = 4\nenv.DATA = './data'\n";
const STEPS: &str = "[[steps]]\nrun.command = './check'\n";

/// Returns the files below `directory` that end with `.toml`.
fn find_toml_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(find_toml_files(&path));
        } else if path.extension() == Some("toml".as_ref()) {
            files.push(path);
        }
    }
    files
}

/// The steps of a loaded file have the line numbers of that file, and not those of its stored text.
fn without_lines(mut plan: ScenarioPlan) -> ScenarioPlan {
    for step in plan.networks_mut().iter_mut().flat_map(|plan| &mut plan.steps) {
        step.line = 0;
    }
    plan
}

#[track_caller]
fn assert_text_gives_plans(runs: Vec<LoadedScenario>, options: &Options) {
    let text = runs[0].text.clone();
    let copies = load_all_text("copy", &text, options).unwrap_or_else(|errors| panic!("{errors}\n{text}"));
    assert_eq!(runs.len(), copies.len(), "{text}");
    for (run, copy) in runs.into_iter().zip(copies) {
        assert_eq!(without_lines(run.plan), without_lines(copy.plan), "{text}");
    }
}

#[test]
fn the_stored_text_of_each_shipped_scenario_compiles_to_the_same_plans() {
    let mut options = options();
    options.backend = BackendKind::Kubernetes;
    let mut valid = 0;
    // Cargo runs a test in the directory of its crate. With a relative name, only the loader makes paths absolute.
    let mut files = find_toml_files(Path::new("../../scenarios"));
    files.sort();
    for file in one_in(5, files) {
        // The other files are definitions and bases, or need parameters.
        if let Ok(runs) = load_all(&file, &options) {
            assert_text_gives_plans(runs, &options);
            valid += 1;
        }
    }
    assert!(valid >= repetitions(10, 50), "only {valid} files are valid");
}

#[test]
fn the_stored_text_has_the_inputs() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    fs::create_dir(root.join("shared")).unwrap();
    fs::write(root.join("shared/base.toml"), format!("{NETWORK}{STEPS}")).unwrap();
    fs::write(root.join("cluster.toml"), "storage = '7Gi'").unwrap();
    let inputs = Inputs {
        assignments: [("time".to_owned(), "2s".to_owned())].into(),
        cluster_file: Some(root.join("cluster.toml")),
        find_version: Some(|_| Some("0.38.26".to_owned())),
        has_more_steps: true,
    };
    for text in [
        format!("{NETWORK}groups.late.start = 'manual'\n{STEPS}"),
        format!("cluster.file = 'missing.toml'\n{NETWORK}[matrix]\nvalidators = [4, 5]"),
        "network = { chain = 'cometbft', validators = 1 }".to_owned(),
        "networks.a = { chain = 'cometbft', validators = 1 }\n[networks.b]\nchain = 'cometbft'\nvalidators = 2"
            .to_owned(),
        "extends = 'shared/base.toml'\nparams.time = '1s'\nnetwork.block_time = '{{ params.time }}'".to_owned(),
    ] {
        let file = root.join("x.toml");
        fs::write(&file, &text).unwrap();
        let runs = load_file_with(&file, &inputs, &options()).unwrap_or_else(|errors| panic!("{errors}"));
        for plan in runs[0].plan.networks() {
            assert!(plan.scenario.starts_with('x'), "{} has lost its name", plan.scenario);
            assert_eq!(plan.network.version, "0.38.26", "{text}");
            assert_eq!(plan.kubernetes.storage.as_deref(), Some("7Gi"), "{text}");
        }
        assert_text_gives_plans(runs, &options());
    }
}

#[test]
fn a_cluster_file_hides_no_invalid_table() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let inputs = Inputs {
        cluster_file: Some(file.path().to_owned()),
        ..Inputs::default()
    };
    for (table, expected) in [("cluster = 'a'", code::WRONG_TYPE), ("[cluster]", code::MISSING_KEY)] {
        let errors = load_text_with("x", &format!("{table}\n{NETWORK}"), &inputs, &options()).unwrap_err();
        assert_eq!(errors.problems()[0].code, expected, "{errors}");
    }
}

#[test]
fn a_file_next_to_a_relative_path_is_shown_relative_too() {
    let source = Source::new("x.toml", "");
    source.resolve_to_absolute(".", &(0..0)).unwrap();
    let definition = source.resolve_to_absolute("chains/a.toml", &(0..0)).unwrap();
    assert_eq!(
        source.shown(&definition.with_file_name("a.j2")),
        Path::new("chains/a.j2")
    );
    assert_eq!(source.literal(definition.to_str().unwrap()), "chains/a.toml");
    assert_eq!(source.shown(Path::new("/opt/a.j2")), Path::new("/opt/a.j2"));
}

#[test]
fn a_diagnostic_shows_a_relative_path_as_it_was_written() {
    let text = "[network]\nchain = './missing.toml'\nvalidators = 1";
    let source = Source::new("x.toml", text);
    let errors = load_source(&source, Paths::Absolute, &Inputs::default(), &options()).unwrap_err();
    let problem = &errors.problems()[0];
    assert!(problem.message.starts_with("cannot read ./missing.toml: "), "{errors}");
    assert_eq!(&text[problem.span.clone()], "'./missing.toml'");
}

#[test]
fn a_patch_that_matches_nothing_is_an_error_in_a_base_file() {
    let directory = tempfile::tempdir().unwrap();
    let patches = "[backend.kubernetes]\npatches = [{ groups = ['absent'], patch = {} }]";
    fs::write(directory.path().join("base.toml"), format!("{NETWORK}{patches}")).unwrap();
    let file = directory.path().join("x.toml");
    fs::write(&file, "extends = 'base.toml'").unwrap();
    let mut options = options();
    options.backend = BackendKind::Kubernetes;
    let errors = load(&file, &options).unwrap_err().to_string();
    assert!(
        errors.contains("matches nothing") && errors.contains("base.toml:6"),
        "{errors}"
    );
}
