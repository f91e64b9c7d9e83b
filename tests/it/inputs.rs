//! Files as users save them, limits of input, and input that must not be skipped.

mod charts;
mod genesis;
mod limits;
mod mutations;
mod suites;

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use trialnet_chain::render_network;
use trialnet_chain::variables::placeholder_addresses;
use trialnet_chains::chain_by_name;
use trialnet_model::definition::spec::File;
use trialnet_model::{BackendKind, Plan};
use trialnet_scenario::{Diagnostics, LoadedScenario, Options, load_all_text};

use crate::support;

const DEVNODE: &str = "[network]\nchain = 'devnode'\nvalidators = 1\n";
/// A network of the chain in `chain.toml`.
const CUSTOM: &str = "[network]\nchain = './chain.toml'\nvalidators = 1\n";
const DEFINITION: &str = r#"format = 2
genesis = "genesis.json"
files."genesis.json" = '{ "id": "{{ chain_id }}", "params": { "max_gas": 1000 } }'
queries.height = "/status#/height"

[components.node]
binary = "noded"
ports = { rpc = 8080 }
args = """
start \
--home {{ node.home }}"""
"#;
/// A network with a group that `node.yaml` deploys.
const DEPLOYED: &str = "[network]\nchain = 'cometbft'\nvalidators = 1\n\
    [network.groups.full]\nselector = 'app=full'\ndeploy.manifests = ['./node.yaml']\n";
const MANIFEST: &str = "apiVersion: v1\nkind: Secret\nmetadata:\n  name: {{ group.name }}\nstringData:\n  a: b\n";

/// A temporary directory for a scenario and the files that it names.
struct Project(tempfile::TempDir);

impl Project {
    fn new(files: &[(&str, &str)]) -> Self {
        let project = Self(tempfile::tempdir().unwrap());
        for (name, text) in files {
            project.write(name, text);
        }
        project
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs_err::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs_err::write(self.path(name), content).unwrap();
    }

    /// Loads `scenario.toml` for Kubernetes, which supports the most keys.
    fn load(&self) -> Result<Vec<LoadedScenario>, Diagnostics> {
        support::load_file(&self.path("scenario.toml"), BackendKind::Kubernetes, Some(1))
    }

    #[track_caller]
    fn plan(&self) -> Plan {
        match self.load() {
            Ok(mut runs) => runs.remove(0).plan.into_first(),
            Err(errors) => panic!("{errors}"),
        }
    }

    /// Asserts that the scenario is invalid, and that one of its problems has all of `parts`. A problem is written as
    /// `FILE:LINE CODE MESSAGE HELP`.
    #[track_caller]
    fn assert_rejected(&self, parts: &[&str]) {
        let Err(errors) = self.load() else {
            panic!("the scenario is valid, instead of having {parts:?}");
        };
        let mut found = Vec::new();
        for problem in errors.problems() {
            let (file, line) = (errors.file_of(problem).0, errors.line_column(problem).0);
            let help = problem.help.as_deref().unwrap_or_default();
            found.push(format!("{file}:{line} {} {} {help}", problem.code, problem.message));
        }
        let has_parts = found
            .iter()
            .any(|problem| parts.iter().all(|part| problem.contains(part)));
        assert!(has_parts, "no {parts:?} in {found:#?}");
    }
}

/// Returns the file at `path` in the home of the first node.
fn node_file(plan: &Plan, path: &str) -> File {
    let chain = chain_by_name(&plan.network.chain);
    let rendered = render_network(
        chain,
        plan,
        &placeholder_addresses(chain, plan),
        &chain.placeholder_outputs(plan),
    );
    let components = rendered.unwrap().nodes.remove(0).components;
    let mut files = components.into_iter().flat_map(|component| component.files);
    files.find(|file| file.path == Path::new(path)).unwrap()
}

fn as_windows_saves(text: &str) -> String {
    format!("\u{FEFF}{}", text.replace('\n', "\r\n"))
}

fn as_utf16(text: &str) -> Vec<u8> {
    format!("\u{FEFF}{text}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect()
}

/// Returns projects that have every kind of text file between them, each as names and texts.
fn projects() -> [Vec<(&'static str, String)>; 4] {
    let step = "[[steps]]\nrun.command = '''\ntest a \\\n  = a\n'''\n";
    let own = format!("{CUSTOM}genesis.from = './own.json'\nfiles.script = {{ from = './script.sh' }}\n");
    let comet = format!("{DEPLOYED}[network.genesis]\nfrom = './genesis.json'\n[cluster]\nfile = './cluster.toml'\n");
    let grpc = "queries.peers = { grpc = 'api.Node/Peers', proto = './api.proto', pointer = '/count' }\n";
    let proto = "syntax = 'proto3';\npackage api;\n";
    let clique = "[network]\nchain = 'ethereum-clique'\nvalidators = 1\ngenesis.from = './geth.json'\n";
    [
        vec![
            ("scenario.toml", format!("extends = 'base.toml'\n{step}")),
            ("base.toml", format!("{DEVNODE}args = '''\n--a \\\n--b\n'''\n")),
        ],
        vec![
            ("scenario.toml", own),
            (
                "chain.toml",
                DEFINITION.replace("queries.height", &format!("{grpc}queries.height")),
            ),
            (
                "api.proto",
                format!("{proto}import 'types.proto';\nservice Node {{ rpc Peers(Count) returns (Count); }}\n"),
            ),
            ("types.proto", format!("{proto}message Count {{ uint64 count = 1; }}\n")),
            ("own.json", "{\n\"id\": \"{{ chain_id }}\"\n}\n".to_owned()),
            ("script.sh", "#!/bin/sh\necho {{ node.name }}\n".to_owned()),
        ],
        vec![
            ("scenario.toml", comet),
            ("node.yaml", MANIFEST.to_owned()),
            ("genesis.json", "{\n\"chain_id\": \"mine\"\n}\n".to_owned()),
            (
                "cluster.toml",
                "[[patches]]\nkind = 'Pod'\npatch = '''\nmetadata:\n  labels: {a: b}\n'''\n".to_owned(),
            ),
        ],
        vec![
            ("scenario.toml", clique.to_owned()),
            ("geth.json", "{\n\"config\": { \"chainId\": 77 }\n}\n".to_owned()),
        ],
    ]
}

#[test]
fn crlf_and_a_byte_order_mark_give_the_same_plan() {
    for files in projects() {
        let project = Project::new(&[]);
        for (name, text) in &files {
            project.write(name, text);
        }
        let clean = project.plan();
        for (name, text) in &files {
            project.write(name, as_windows_saves(text));
            assert!(project.plan() == clean, "{name} gives another plan");
        }
    }
}

#[test]
fn another_encoding_is_named_in_every_file() {
    for files in projects() {
        for (name, text) in files.iter().filter(|(name, _)| *name != "script.sh") {
            let project = Project::new(&[]);
            for (name, text) in &files {
                project.write(name, text);
            }
            project.write(name, as_utf16(text));
            project.assert_rejected(&[name, "UTF-16LE", "save it as UTF-8"]);
            project.write(name, [b"\xE9", text.as_bytes()].concat());
            project.assert_rejected(&[name, "line 1 has the byte 0xe9", "Windows-1252"]);
        }
    }
}

#[test]
fn a_template_in_another_encoding_is_copied_with_a_warning() {
    let project = Project::new(&[("scenario.toml", &format!("{DEVNODE}files.x = {{ from = './x' }}"))]);
    for (content, warnings) in [
        (as_utf16("a"), 1),
        (b"\xE9 {{ node.name }}".to_vec(), 1),
        (b"\xE9\0{{".to_vec(), 0),
    ] {
        project.write("x", &content);
        let run = project.load().unwrap().remove(0);
        assert_eq!(run.warnings.problems().len(), warnings, "{}", run.warnings);
        assert_eq!(node_file(run.plan.first(), "x").content.inline_bytes(), content);
    }
}

#[test]
fn a_character_that_only_looks_right_is_named() {
    for (keys, code) in [
        ("chain_id\u{A0}= 'a'", "U+00A0"),
        ("chain_id = \u{201C}a\u{201D}", "U+201C"),
        ("env.A = '{{\u{A0}seed }}'", "U+00A0"),
    ] {
        Project::new(&[("scenario.toml", &format!("{DEVNODE}{keys}"))]).assert_rejected(&["scenario.toml:4 ", code]);
    }
}

#[test]
fn a_text_and_a_sent_step_may_have_crlf() {
    let options = Options {
        seed: Some(1),
        backend: BackendKind::Local,
        chains: &trialnet_chains::BUILTIN,
    };
    let step = "run.command = '''\ntest a \\\n  = a\n'''\n";
    let loaded = load_all_text(
        "text",
        &as_windows_saves(&format!("{DEVNODE}[[steps]]\n{step}")),
        &options,
    )
    .unwrap();
    let script = trialnet_scenario::script::Script::new(&loaded[0]);
    let position = trialnet_scenario::script::Position::default();
    script
        .compile(&as_windows_saves(step), None, &position, &options)
        .unwrap();
}

#[test]
fn a_rate_is_either_misspelled_or_out_of_range() {
    let project = Project::new(&[]);
    let scenario = "[network]\nchain = 'devnode'\nvalidators = 4\n\
        [[steps]]\nbandwidth = { nodes = 'validator-0', rate = 'RATE', for = '5s' }";
    project.write("scenario.toml", scenario.replace("RATE", "1.5 Mbps"));
    assert!(format!("{:?}", project.plan().steps).contains("Rate(1500000)"));
    project.write("scenario.toml", scenario.replace("RATE", "1 Mbaud"));
    project.assert_rejected(&["scenario/unknown-value", "is not a rate", "500kbit"]);
    project.write("scenario.toml", scenario.replace("RATE", "1Gbps"));
    project.assert_rejected(&["scenario/out-of-range"]);
}

#[test]
fn manifests_are_parsed() {
    let applied = format!(
        "{}[[steps]]\napply.manifests = ['./node.yaml']",
        DEPLOYED.replace("node.yaml", "good.yaml")
    );
    for scenario in [DEPLOYED, &applied] {
        let project = Project::new(&[("scenario.toml", scenario), ("good.yaml", MANIFEST)]);
        for (text, parts) in [
            ("a: [\n", ["node.yaml:1 ", "not valid YAML"]),
            (
                &MANIFEST.replace("  a: b", "  a: b\n c: d"),
                ["node.yaml:7 ", "not valid YAML"],
            ),
            (&format!("{MANIFEST}---\nkind: Pod\n"), ["object 2", "no `apiVersion`"]),
            ("just text\n", ["object 1", "no `apiVersion`"]),
            ("\n", ["scenario/deploy", "is empty"]),
        ] {
            project.write("node.yaml", text);
            project.assert_rejected(&parts);
        }
        project.write(
            "node.yaml",
            format!("---\n{MANIFEST}  image: {{{{ version.image }}}}\n---\n# the end\n"),
        );
        project.plan();
    }
}

#[test]
fn the_plan_has_only_references_to_the_files_that_a_scenario_names() {
    const KEY: &str = "made-up-key";
    let from = "files.identity = { from = './key' }\n";
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{KEY}\n-----END PRIVATE KEY-----\n-----BEGIN CERTIFICATE-----\n");
    let definition = DEFINITION.replace(
        "queries.height",
        &format!("{from}queries.tls.ca.from = './pem'\nqueries.height"),
    );
    let job = format!("[[jobs]]\nname = 'setup'\nper = 'network'\nrun = 'noded init'\n{from}");
    let service = format!("[services.helper]\nbinary = 'helper'\n{from}");
    let applied = format!("{DEPLOYED}[[steps]]\napply.manifests = ['./node.yaml']");
    let project = Project::new(&[
        ("key", &format!("{KEY} of {{{{ chain_id }}}}")),
        ("pem", &pem),
        ("chain.toml", &format!("{definition}{job}")),
        ("node.yaml", &format!("{MANIFEST}  key: {KEY}\n")),
    ]);
    fs_err::set_permissions(project.path("key"), std::fs::Permissions::from_mode(0o600)).unwrap();
    for scenario in [
        CUSTOM,
        &applied,
        &format!("{DEVNODE}chain_id = 'mine'\n{from}{service}"),
    ] {
        project.write("scenario.toml", scenario);
        let stored = serde_json::to_string(&project.plan()).unwrap();
        assert!(!stored.contains(KEY) && stored.contains("\"sha256\""), "{stored}");
    }

    // A detached run parses its plan.
    let parsed: Plan = serde_json::from_value(serde_json::json!(project.plan())).unwrap();
    let file = node_file(&parsed, "identity");
    assert_eq!(file.content.inline_bytes(), format!("{KEY} of mine").as_bytes());
    assert!(file.secret);
}

#[test]
fn a_variable_in_a_definitions_file_counts_as_used() {
    let definition = DEFINITION.replace("{{ chain_id }}", "fixed");
    let project = Project::new(&[
        ("scenario.toml", &format!("{CUSTOM}chain_id = 'mine'")),
        ("chain.toml", &format!("files.id = {{ from = './id' }}\n{definition}")),
        ("id", "{{ chain_id }}"),
    ]);
    assert_eq!(node_file(&project.plan(), "id").content.inline_bytes(), b"mine");
    project.write("id", "fixed");
    project.assert_rejected(&["no template of the chain definition uses `chain_id`"]);
}
