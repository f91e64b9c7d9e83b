//! Checks the README, the book, the example CI files and the schema against the CLI.

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod compatibility;
mod keys;
mod reference;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use trialnet::BackendKind;

use crate::support::{self, exe, isolate};

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn trialnet(arguments: &[&str]) -> (Option<i32>, String) {
    let state = tempfile::tempdir().unwrap();
    let output = support::trialnet(state.path())
        .args(arguments)
        .current_dir(root())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    (output.status.code(), text)
}

/// Returns the files with this extension below a directory, relative to the repository root.
fn find_files(dir: impl AsRef<Path>, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(root().join(&dir)).unwrap().flatten() {
        let path = dir.as_ref().join(entry.file_name());
        if entry.path().is_dir() {
            found.extend(find_files(&path, extension));
        } else if path.extension().is_some_and(|other| other == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Returns the path and text of the README and of every page of the book.
fn pages() -> Vec<(PathBuf, String)> {
    let paths = find_files("docs", "md").into_iter().chain(["README.md".into()]);
    paths.map(read_page).collect()
}

fn read_page(path: PathBuf) -> (PathBuf, String) {
    let text = std::fs::read_to_string(root().join(&path)).unwrap();
    (path, text)
}

/// Returns the anchor that both GitHub and mdBook give to the first heading with this text.
fn anchor_of(heading: &str) -> String {
    let mut anchor = heading.trim().to_lowercase().replace(' ', "-");
    anchor.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
    anchor
}

/// Returns the anchors of a page's headings. A repeated one ends with `-1`, `-2` and so on.
fn list_anchors(page: &str) -> Vec<String> {
    let outside_code = page.split("\n```").step_by(2).flat_map(str::lines);
    let headings = outside_code.filter_map(|line| line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' '));
    let mut counts = HashMap::new();
    let numbered = |anchor: String| match *counts.entry(anchor.clone()).and_modify(|n| *n += 1).or_insert(0) {
        0 => anchor,
        n => format!("{anchor}-{n}"),
    };
    headings.map(anchor_of).map(numbered).collect()
}

/// Returns whether a file exists and, if it is a Markdown file, has the anchor.
fn target_exists(path: &Path, anchor: Option<&str>) -> bool {
    let path = root().join(path);
    match anchor.filter(|_| path.extension().is_some_and(|extension| extension == "md")) {
        Some(anchor) => std::fs::read_to_string(path).is_ok_and(|text| list_anchors(&text).contains(&anchor.into())),
        None => path.exists(),
    }
}

#[test]
fn console_examples_print_what_they_show() {
    let state = tempfile::tempdir().unwrap();
    let cases = trycmd::TestCases::new();
    // trycmd starts the commands itself, so copy the isolated environment. An empty variable counts as unset.
    for (name, value) in support::trialnet(state.path()).get_envs() {
        cases.env(name.to_str().unwrap(), value.unwrap_or_default().to_str().unwrap());
    }
    // The version of a network that names none depends on the binaries on PATH.
    cases.env("PATH", "/no/such/directory");
    for (path, _) in pages() {
        cases.case(path);
    }
    cases.register_bin("trialnet", exe()).run();
}

/// A TOML block is a whole scenario, or a list of steps for four devnode validators, unless it is marked
/// `toml,ignore`. It must be valid on at least one backend.
#[test]
fn toml_examples_are_valid_scenarios() {
    const HEADER: &str = "network = { chain = \"devnode\", validators = 4 }\n";
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("example.toml");
    let (mut checked, mut errors) = (0, Vec::new());
    for (page, text) in pages() {
        for block in text.split("\n```").filter_map(|block| block.strip_prefix("toml\n")) {
            let is_whole = block.lines().any(|line| {
                ["[network]", "[network.", "[networks.", "network = {"]
                    .iter()
                    .any(|start| line.starts_with(start))
            });
            std::fs::write(&file, [if is_whole { "" } else { HEADER }, block].concat()).unwrap();
            let load = |backend| support::load_file(&file, backend, Some(1));
            if let Err(error) = load(BackendKind::Local).or_else(|_| load(BackendKind::Kubernetes)) {
                errors.push(format!("{}:\n{error}", page.display()));
            }
            checked += 1;
        }
    }
    assert!(checked > 0 && errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn the_steps_in_the_table_of_the_readme_are_well_formed() {
    let (_, text) = read_page("README.md".into());
    let (_, rest) = text.split_once("## Common steps").unwrap();
    let rows = rest
        .split("\n## ")
        .next()
        .unwrap()
        .lines()
        .filter_map(|row| row.strip_suffix("` |"));
    let steps: Vec<&str> = rows.map(|row| row.rsplit_once("| `").unwrap().1).collect();
    assert!(steps.len() >= 20, "{steps:?}");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("step.toml");
    for step in steps {
        let chain =
            if step.contains("cosmos") || step.contains("stak") || step.contains("jail") || step.contains("wasmd") {
                "cosmos-sdk"
            } else {
                "cometbft"
            };
        let accounts = if chain == "cometbft" {
            ""
        } else {
            "accounts = { alice = '9stake', bob = '9stake' }"
        };
        let text = format!(
            "load.rate = 50\n[network]\nchain = '{chain}'\nvalidators = 4\ngroups.full.count = 1\n{accounts}\n[[steps]]\n{step}\n"
        );
        std::fs::write(&file, text).unwrap();
        // These steps need an earlier one, or another group.
        let needs_more = [
            "heal",
            "start",
            "validators = { jailed",
            "expect.halt",
            "expect.recovery",
            "expect.tx",
            "expect.latency",
        ]
        .iter()
        .any(|key| step.starts_with(key));
        let backend = if step.starts_with("delete_pod") {
            BackendKind::Kubernetes
        } else {
            BackendKind::Local
        };
        match support::load_file(&file, backend, Some(1)) {
            Ok(_) => {}
            Err(error) => assert!(needs_more && !error.to_string().contains("unknown-key"), "{error}"),
        }
    }
}

#[test]
fn links_and_named_scenarios_exist() {
    let link = regex::Regex::new(r"\]\((?<path>[^)#:]+)?(#(?<anchor>[^)]*))?\)").unwrap();
    let scenario = regex::Regex::new(r"[ `](scenarios/[a-z0-9/-]+\.toml)").unwrap();
    let summary = std::fs::read_to_string(root().join("docs/SUMMARY.md")).unwrap();
    let mut errors = Vec::new();
    let for_contributors = ["CONTRIBUTING.md", "SECURITY.md", "src/ARCHITECTURE.md"].map(|path| read_page(path.into()));
    for (page, text) in pages().into_iter().chain(for_contributors) {
        for found in link.captures_iter(&text) {
            let path = (found.name("path")).map_or(page.clone(), |path| page.with_file_name(path.as_str()));
            if !target_exists(&path, found.name("anchor").map(|anchor| anchor.as_str())) {
                errors.push(format!("{}: the link {} is broken", page.display(), &found[0][1..]));
            }
        }
        let scenarios = scenario.captures_iter(&text).map(|found| found[1].to_owned());
        let missing = scenarios.filter(|path| !root().join(path).exists());
        errors.extend(missing.map(|path| format!("{}: {path} does not exist", page.display())));
        if let Ok(name) = page.strip_prefix("docs")
            && !(name == Path::new("SUMMARY.md") || summary.contains(&format!("({})", name.display())))
        {
            errors.push(format!("{} is not listed in docs/SUMMARY.md", page.display()));
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn the_github_action_reports_a_failed_run() {
    let dir = tempfile::tempdir().unwrap();
    let scenario = "format = 2\nname = \"a\"\nversions.v.binary = \"no-such-binary\"\n[network]\nchain = \"cometbft\"\n\
                    version = \"v\"\ngroups.validator = { role = \"validator\" }\n[[steps]]\nwait = \"1s\"\n";
    std::fs::write(dir.path().join("a.toml"), scenario).unwrap();
    let path = format!("{}:/usr/bin:/bin", crate::support::exe().parent().unwrap().display());
    let output = isolate(&mut Command::new(root().join("ci/action/run.sh")), dir.path())
        .current_dir(&dir)
        .envs([
            ("PATH", path.as_str()),
            ("RUNNER_TEMP", "."),
            ("SCENARIOS", "a.toml"),
            ("BACKEND", "local"),
            ("GITHUB_ACTIONS", "true"),
        ])
        .envs([("GITHUB_OUTPUT", "output"), ("GITHUB_STEP_SUMMARY", "summary")])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(96), "{output:?}");
    let read = |name| std::fs::read_to_string(dir.path().join(name)).unwrap();
    let annotation = "::error file=a.toml,line=1,title=a%3A infrastructure::infra/binary-not-found";
    assert!(
        String::from_utf8_lossy(&output.stderr).contains(annotation),
        "{output:?}"
    );
    assert!(read("output").ends_with("exit-code=96\n"));
    assert!(read("summary").contains("infrastructure | `a`"), "{}", read("summary"));
}

#[test]
fn without_a_release_the_github_action_caches_a_build_of_its_source() {
    let dir = tempfile::tempdir().unwrap();
    let action = dir.path().join("action");
    for directory in ["ci/action", "src", "docs"] {
        std::fs::create_dir_all(action.join(directory)).unwrap();
    }
    for file in ["ci/action/install.sh", "Cargo.toml", "Cargo.lock", "src/main.rs"] {
        std::fs::copy(root().join(file), action.join(file)).unwrap();
    }
    // This `gh` finds no release.
    std::os::unix::fs::symlink(support::require_binary("false"), dir.path().join("gh")).unwrap();

    let key = find_in_action(dir.path(), "").unwrap();
    assert!(key.starts_with("cache-key=trialnet-Linux-X64-"), "{key}");
    let path = std::fs::read_to_string(dir.path().join("path")).unwrap();
    assert_eq!(Path::new(path.trim()), dir.path().join("trialnet-build/bin"));
    std::fs::write(action.join("docs/page.md"), "text").unwrap();
    assert_eq!(find_in_action(dir.path(), "").unwrap(), key);
    std::fs::write(action.join("src/main.rs"), "fn main() {}").unwrap();
    assert_ne!(find_in_action(dir.path(), "").unwrap(), key);
    // A build must not stand in for the release that the user has named.
    assert_eq!(find_in_action(dir.path(), "v0.1.0"), None);
}

#[test]
fn the_github_action_prefers_the_published_build_of_its_source() {
    let dir = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(root(), dir.path().join("action")).unwrap();
    // This `gh` has no release for the action's ref, and any file in the release `builds`.
    let gh = "#!/bin/sh\n[ \"$2 $3\" = 'download builds' ] || exit 1\necho \"$5\" >requested\n\
              mkdir -p packed/trialnet && touch packed/trialnet/trialnet && tar -C packed -czf \"$5\" trialnet\n";
    std::fs::write(dir.path().join("gh.txt"), gh).unwrap();
    let installed = Command::new("install")
        .args(["gh.txt", "gh"])
        .current_dir(&dir)
        .status();
    assert!(installed.unwrap().success());

    assert_eq!(find_in_action(dir.path(), "").unwrap(), "", "there is nothing to build");
    let read = |name| std::fs::read_to_string(dir.path().join(name)).unwrap();
    assert!(Path::new(read("path").trim()).join("trialnet").is_file());
    let name = regex::Regex::new(r"^trialnet-[a-z]+-(amd|arm)64-[0-9a-f]{40}\.tar\.gz\n$").unwrap();
    assert!(name.is_match(&read("requested")), "{}", read("requested"));
}

/// Runs the first step of the action in `dir/action` with the input `version`. Returns its outputs; `None` if it fails.
fn find_in_action(dir: &Path, version: &str) -> Option<String> {
    std::fs::write(dir.join("output"), "").unwrap();
    let status = Command::new("bash")
        .arg(dir.join("action/ci/action/install.sh"))
        .arg("find")
        .env_clear()
        .env("PATH", format!("{}:/usr/bin:/bin", dir.display()))
        .env("RUNNER_TEMP", dir)
        .envs([("RUNNER_OS", "Linux"), ("RUNNER_ARCH", "X64")])
        .envs([("ACTION_REF", "main"), ("VERSION", version)])
        .envs([("GITHUB_OUTPUT", "output"), ("GITHUB_PATH", "path")])
        .status();
    if !status.unwrap().success() {
        return None;
    }
    Some(std::fs::read_to_string(dir.join("output")).unwrap())
}

#[test]
fn the_schema_is_printed_and_every_shipped_scenario_refers_to_it() {
    let (code, text) = trialnet(&["schema"]);
    assert_eq!(code, Some(0));
    let printed: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert!(printed == serde_json::to_value(trialnet_scenario::editor_schema(&trialnet_chains::BUILTIN)).unwrap());
    for file in find_files("scenarios", "toml") {
        let text = std::fs::read_to_string(root().join(&file)).unwrap();
        let named = text
            .lines()
            .next()
            .unwrap_or_default()
            .strip_prefix("#:schema ")
            .unwrap_or_default();
        let schema_path = root().join(&file).parent().unwrap().join(named);
        let kind = if trialnet_scenario::is_definition(&root().join(&file), &text) {
            "definition"
        } else {
            "scenario"
        };
        assert!(
            schema_path.ends_with(format!("fixtures/{kind}.schema.json")) && schema_path.is_file(),
            "{file:?}: {named}"
        );
    }
}
