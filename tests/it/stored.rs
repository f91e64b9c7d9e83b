//! Stored formats: what earlier releases have written opens, what later ones have is refused, and a run directory
//! survives a full disk. `fixtures/stored/README.md` describes the samples.

mod shapes;
mod suites;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use flate2::read::GzDecoder;
use fs_err as fs;
use serde_json::{Value, json};
use trialnet_model::STORED_FORMAT;
use trialnet_model::record::Record;
use trialnet_model::verdict::Report;
use trialnet_report::stored_run::StoredRun;
use trialnet_state::Manifest;

use crate::stopping::{Project, capture};
use crate::support::{self, with_hang_guards};

const RELEASES: [&str; 3] = ["eb0c2330", "3661ec18", "d2439e77"];
const RUNS: [&str; 5] = [
    "save",
    "signers",
    "networks",
    "networks/networks/zone",
    "exploration/runs/2",
];

/// Returns a project with the samples of a release.
fn unpack(release: &str) -> Project {
    let project = Project::new();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/stored/{release}.tar.gz"));
    let mut archive = tar::Archive::new(GzDecoder::new(fs::File::open(path).unwrap()));
    archive.unpack(project.path("")).unwrap();
    project
}

/// Returns the content of every file in or at `root`.
fn read_tree(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let (mut files, mut pending) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            files.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    files
}

/// Returns the decisions in a report, without its messages.
fn decisions(report: &Report) -> Value {
    let findings = report
        .findings
        .iter()
        .map(|finding| json!([finding.code, finding.node]));
    let steps = report.steps.iter().map(|step| json!(step.state));
    let networks = report.networks.values().map(decisions);
    json!([
        report.verdict,
        Value::from_iter(findings),
        Value::from_iter(steps),
        Value::from_iter(networks)
    ])
}

/// Replaces the first JSON document in a file with one of a later format, which has nothing else in common with it.
fn write_later_format(path: &Path) {
    let text = fs::read_to_string(path).unwrap();
    let later = match path.file_name().unwrap().to_str().unwrap() {
        "records.jsonl" => format!("{}\n{text}", json!({ "record": { "begin": { "format": 999 } } })),
        "results.jsonl" => format!("{text}{}\nincomplete", json!({ "format": 999 })),
        _ => json!({ "format": 999 }).to_string(),
    };
    fs::write(path, later).unwrap();
}

#[test]
fn the_runs_of_earlier_releases_get_their_verdicts_and_are_not_rewritten() {
    for release in RELEASES {
        let project = unpack(release);
        for name in RUNS {
            let path = project.path(name);
            let before = read_tree(&path);
            let run = StoredRun::open(&path).unwrap();
            let stored = run.stored_report().unwrap().unwrap();
            assert_eq!(
                decisions(&run.judge().unwrap()),
                decisions(&stored),
                "{release}: {name}"
            );
            assert!(trialnet_report::page::page(&path).unwrap().contains(run.plan.name()));
            assert!(read_tree(&path) == before, "{release}: {name} has changed");
        }
    }
}

#[test]
fn a_comparison_of_runs_without_thresholds_succeeds() {
    let table = unpack("3661ec18").expect("report save signers", 0);
    assert!(table.contains("| save | signers |"), "{table}");
}

#[test]
fn the_signers_of_an_earlier_release_become_participation() {
    let project = unpack("eb0c2330");
    let text = fs::read_to_string(project.path("signers/records.jsonl")).unwrap();
    let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let blocks = lines.filter_map(|line| line["record"].get("signers").cloned());
    let written: Vec<_> = blocks
        .map(|block| json!([block["height"], block["validators"]]))
        .collect();
    let mut read = Vec::new();
    let mut run = StoredRun::open(&project.path("signers")).unwrap();
    run.read_all(|timed| {
        if let Record::Participation { height, signers, .. } = timed.record {
            read.push(json!([height, signers]));
        }
    })
    .unwrap();
    assert!(!written.is_empty());
    assert_eq!(read, written);
}

#[test]
fn a_line_that_an_earlier_release_tore_on_a_full_disk_is_an_infrastructure_error() {
    let project = unpack("3661ec18");
    let mut lines = Vec::from_iter(
        project
            .read("save/records.jsonl")
            .split_inclusive('\n')
            .map(str::to_owned),
    );
    let torn = lines.len() - 3;
    lines[torn].truncate(20);
    project.write("save/records.jsonl", &lines.concat());
    assert!(project.expect("judge save", 96).contains("infra/disk-full"));
    project.expect("report save", 0);
}

#[test]
fn the_saved_states_of_earlier_releases_are_read() {
    for release in RELEASES {
        let project = unpack(release);
        let manifest = Manifest::read(&project.path("state.tar")).unwrap();
        assert_eq!(manifest.plan.steps.len(), 5);
        assert!(manifest.heights["validator-1"] >= 12);
        project.write("next.toml", &continuation());
        project.expect("validate next.toml", 0);
    }
}

fn continuation() -> String {
    with_hang_guards(
        "[network]\nchain = 'devnode'\nvalidators = 2\ndata.from = 'state.tar'\n\
         [[steps]]\nexpect.progress = { blocks = 2, within = \"1m\" }\n",
    )
}

#[test]
fn a_later_format_is_refused_by_name_and_left_untouched() {
    for (file, directory, command) in [
        ("save/plan.json", "save", "judge save"),
        ("save/records.jsonl", "save", "report save"),
        ("save/verdict.json", "save", "judge save"),
        ("networks/networks/hub/plan.json", "networks", "judge networks"),
        ("session/homes/state.json", "session", "up session.toml --state session"),
        (
            "exploration/results.jsonl",
            "exploration",
            "explore base.toml --dir exploration",
        ),
    ] {
        let project = unpack("3661ec18");
        write_later_format(&project.path(file));
        let before = read_tree(&project.path(directory));
        let printed = project.expect(command, 2);
        assert!(printed.contains("format 999 is unknown"), "{file}: {printed}");
        assert!(printed.to_lowercase().contains("upgrade trialnet"), "{file}: {printed}");
        assert!(
            read_tree(&project.path(directory)) == before,
            "{command} has changed a file"
        );
    }
}

#[test]
fn an_archive_of_a_later_format_is_refused_by_name() {
    let project = Project::new();
    let manifest = json!({ "format": 999, "plan": { "format": 999 } }).to_string();
    let mut header = tar::Header::new_gnu();
    header.set_size(manifest.len() as u64);
    let mut archive = tar::Builder::new(fs::File::create(project.path("state.tar")).unwrap());
    archive
        .append_data(&mut header, "state.json", manifest.as_bytes())
        .unwrap();
    archive.finish().unwrap();
    project.write("next.toml", &continuation());
    let printed = project.expect("validate next.toml", 94);
    assert!(printed.contains("format 999 is unknown"), "{printed}");
}

#[test]
fn a_summary_names_only_a_report_that_exists() {
    let project = unpack("3661ec18");
    assert!(
        project
            .expect("judge save", 0)
            .contains("not written; run `trialnet report save`")
    );
    project.expect("report save", 0);
    assert!(project.expect("judge save", 0).contains("report  save/report.html"));
}

#[test]
#[ignore = "starts node processes; needs user namespaces"]
fn a_run_that_fills_its_disk_can_be_judged_and_has_its_report() {
    let project = Project::new();
    let scenario = "[network]\nchain = 'devnode'\nvalidators = 2\n[load]\nrate = 20\n\
                    [[steps]]\nrun = { command = 'dd if=/dev/zero of=disk/filler bs=1M count=16', optional = true }\n\
                    [[steps]]\nwait = '1m'\n";
    project.write("full.toml", &with_hang_guards(scenario));
    let script = "mkdir disk && mount -t tmpfs -o size=8m tmpfs disk && \"$0\" run full.toml --dir disk/run; \
                  code=$?; cp -r disk/run run; exit $code";
    let mut command = Command::new(support::require_binary("unshare"));
    command
        .args(["-rm", "sh", "-c", script])
        .arg(support::exe())
        .current_dir(project.path(""));
    let printed = capture(support::isolate(&mut command, &project.path("")), 96);
    assert!(
        printed.contains("infra/disk-full") && printed.contains("report.html"),
        "{printed}"
    );
    assert!(project.read("run/report.html").trim_end().ends_with("</html>"));
    assert!(project.read("run/records.jsonl").ends_with("\"end\"}\n"));
    assert!(project.expect("judge run", 96).contains("infra/disk-full"));
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn the_networks_of_earlier_releases_continue() {
        for release in RELEASES {
            let project = unpack(release);
            let before = read_tree(&project.path("state.tar"));
            project.write("next.toml", &continuation());
            // A node below its saved height would fail the run.
            project.expect("run next.toml", 0);
            assert!(read_tree(&project.path("state.tar")) == before);
        }
        // The first release had no state directories.
        for release in &RELEASES[1..] {
            let project = unpack(release);
            project.write("session.toml", &with_hang_guards(&project.read("session.toml")));
            assert!(
                project
                    .expect("up session.toml --state session", 0)
                    .contains("continuing the network")
            );
            project.expect("down", 0);
            let manifest: Value = serde_json::from_str(&project.read("session/homes/state.json")).unwrap();
            assert_eq!(manifest["format"], STORED_FORMAT);
            assert!(manifest["heights"]["validator-0"].as_u64() > Some(12));
        }
    }

    #[test]
    #[ignore = "starts node processes"]
    fn the_explorations_of_earlier_releases_resume() {
        for release in RELEASES {
            let project = unpack(release);
            let before = project.read("exploration/results.jsonl");
            // An exploration of format 3 has the checksum of this script, and would check its failure again with another.
            let script = "#!/bin/sh\nif [ -e started ]; then echo \"panic: the home is not new\"; exit 2; fi\n\
                      touch started\nexec trialnet \"$@\"\n";
            project.write("buggy-node", script);
            fs::os::unix::fs::symlink(support::exe(), project.path("trialnet")).unwrap();
            fs::set_permissions(project.path("buggy-node"), std::fs::Permissions::from_mode(0o755)).unwrap();
            let listed = project.expect("explore base.toml --list", 0);
            let features = Vec::from_iter(listed.lines().filter_map(|line| line.split_whitespace().nth(1)));
            project.write(
                "base.toml",
                &format!("{}[explore]\nexclude = {features:?}\n", project.read("base.toml")),
            );

            // The stored failure still fails the exploration.
            let printed = project.expect("explore base.toml --dir exploration --candidates 1 --jobs 1", 100);
            let failed = if release == "d2439e77" { 2 } else { 1 };
            let resumed = format!("resuming after {} candidates: 1 passed, {failed} failed", failed + 1);
            assert!(printed.contains(&resumed), "{printed}");
            assert!(printed.contains("reproduced in 5 of 5 reruns"), "{printed}");
            let after = project.read("exploration/results.jsonl");
            assert!(
                after.starts_with(&format!("{before}{{\"format\":{STORED_FORMAT}}}\n{{")),
                "{after}"
            );
        }
    }
}
