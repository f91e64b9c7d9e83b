//! `faults`: runs every fault on both backends and reports its mechanism, the probe's evidence and the duration of each
//! lifecycle phase.
//!
//! A probe that verifies the absence of traffic must wait for an observation window. That time is not trialnet's
//! overhead, so it is reported separately.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;

use serde_json::Value;

use super::results::Target;
use super::{LOCAL, Results, kubernetes, median, spawn_trialnet, trialnet};

/// One fault to benchmark.
struct Case {
    /// The row name in the table.
    name: &'static str,
    /// The step, as TOML.
    step: &'static str,
    /// Identifies the first entry of `trialnet faults --json` whose `step` contains it.
    entry: &'static str,
    /// How the fault ends.
    end: End,
    /// The target for trialnet's overhead until verification, in milliseconds: (local, Kubernetes).
    target_ms: Option<(u64, u64)>,
    needs: Requirement,
}

/// The requirement of a case. Cases with the same requirement share a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Requirement {
    Nothing,
    /// Memory-backed volumes.
    Memory,
    /// Enough cluster nodes to target one of them.
    KubeNodes,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// A `heal` step ends the fault.
    Heal,
    /// The fault ends on its own, and the network must recover.
    Automatic,
}

/// Creates a case for a fault that a `heal` step ends.
const fn healed(name: &'static str, entry: &'static str, step: &'static str) -> Case {
    Case {
        name,
        step,
        entry,
        end: End::Heal,
        target_ms: None,
        needs: Requirement::Nothing,
    }
}

/// Creates a case for a fault that ends on its own.
const fn self_ending(name: &'static str, entry: &'static str, step: &'static str) -> Case {
    Case {
        end: End::Automatic,
        ..healed(name, entry, step)
    }
}

impl Case {
    const fn on_kube_nodes(self) -> Self {
        Self {
            needs: Requirement::KubeNodes,
            ..self
        }
    }

    const fn with_target(self, local: u64, cluster: u64) -> Self {
        Self {
            target_ms: Some((local, cluster)),
            ..self
        }
    }
}

const CASES: &[Case] = &[
    healed("kill", "kill", r#"kill = { nodes = ["validator-3"] }"#).with_target(30, 150),
    self_ending(
        "kill, restarted by the kubelet",
        "kill",
        r#"kill = { nodes = ["validator-3"], restart = "kubelet" }"#,
    ),
    self_ending(
        "pod deleted",
        "delete",
        r#"kill = { nodes = ["validator-3"], method = "delete" }"#,
    ),
    self_ending(
        "pod force-deleted",
        "delete",
        r#"kill = { nodes = ["validator-3"], method = "force-delete" }"#,
    ),
    self_ending(
        "pod evicted",
        "delete",
        r#"kill = { nodes = ["validator-3"], method = "evict" }"#,
    ),
    healed(
        "kill with data wipe",
        "wipe",
        r#"kill = { nodes = ["validator-3"], wipe = true, unsafe_double_sign = true }"#,
    ),
    self_ending(
        "killed three times, one every 3 s",
        "every",
        r#"kill = { nodes = ["validator-3"], for = "500ms", every = "3s", times = 3 }"#,
    ),
    healed("pause", "pause", r#"pause = { nodes = ["validator-3"] }"#).with_target(30, 150),
    healed("stop", "stop =", r#"stop = { nodes = ["validator-3"] }"#),
    self_ending("restart", "restart", r#"restart = { nodes = ["validator-3"] }"#),
    healed(
        "partition 3 from 1",
        "partition",
        r#"partition = { sides = [["validator-0", "validator-1", "validator-2"], ["validator-3"]] }"#,
    )
    .with_target(30, 150),
    healed("isolate", "isolate", r#"isolate = { nodes = ["validator-3"] }"#),
    healed(
        "one-way cut",
        "one-way",
        r#"partition = { sides = [["validator-0", "validator-1", "validator-2"], ["validator-3"]], direction = "one-way" }"#,
    ),
    healed("delay of 40 ms", "delay", r#"delay = { latency = "40ms" }"#),
    healed(
        "delays between three regions",
        "delay",
        r#"delay = { regions = { eu = ["validator-0", "validator-1"], us = ["validator-2"], ap = ["validator-3"] }, latency = { eu-us = "40ms", eu-ap = "80ms", us-ap = "60ms" } }"#,
    ),
    healed("loss of 20 %", "packet_loss", r#"packet_loss = { percent = 20 }"#),
    healed(
        "bandwidth limit of 1 Mbit/s",
        "bandwidth",
        r#"bandwidth = { rate = "1mbit" }"#,
    ),
    healed(
        "stress with 1 thread and 64 MiB",
        "stress",
        r#"stress = { nodes = ["validator-3"], cpu = 1, memory = "64Mi" }"#,
    ),
    healed(
        "read-only disk",
        "disk_read_only",
        r#"disk_read_only = { nodes = ["validator-3"] }"#,
    ),
    Case {
        needs: Requirement::Memory,
        ..healed(
            "full disk",
            "disk_fill",
            r#"disk_fill = { nodes = ["validator-3"], percent = 100 }"#,
        )
    },
    healed(
        "misbehavior: a node hangs",
        "misbehave",
        r#"misbehave = { nodes = ["validator-3"], behavior = "hang" }"#,
    ),
    healed(
        "misbehavior: a node withholds its votes from a peer",
        "misbehave",
        r#"misbehave = { nodes = ["validator-3"], behavior = "withhold-votes:validator-0" }"#,
    ),
    healed(
        "cluster node cordoned",
        "cordon",
        r#"cordon = { nodes = ["validator-3"] }"#,
    )
    .on_kube_nodes(),
    healed(
        "cluster node drained",
        "drain",
        r#"drain = { nodes = ["validator-3"] }"#,
    )
    .on_kube_nodes(),
    healed(
        "cluster node stopped",
        "node_failure",
        r#"node_failure = { method = "stop", nodes = ["validator-3"] }"#,
    )
    .on_kube_nodes(),
    healed(
        "cluster node paused",
        "node_failure",
        r#"node_failure = { method = "pause", nodes = ["validator-3"] }"#,
    )
    .on_kube_nodes(),
];

/// One cluster node to target, one for the displaced pod, and one for the other pods.
const MIN_KUBE_NODES: usize = 3;

/// Prints a table per backend, and writes the tables to `file` if given. Skips Kubernetes if no cluster is available.
pub(super) fn bench_faults(repeats: usize, file: Option<&str>, results: &mut Results) -> Result<(), String> {
    let mut text = String::from(
        "# Fault mechanisms and timings\n\nGenerated by `cargo xtask bench faults --write` from runs of four \
         devnodes, as local processes and in a kind cluster. Times are medians in milliseconds. Steps without a revert \
         are not listed: `corrupt_files` and `restore` permanently change the data of stopped nodes, `api_outage` \
         targets no node and ends on its own, and a blocked eviction changes nothing. Each occurrence of a repeated \
         fault is measured separately, from the time it is due. *Overhead* is the total time until *verified*, minus \
         the *probe window* during which a probe confirms the absence of traffic; kernel time is part of *requested → \
         injected*. A heal first verifies the fault once more, which takes another probe window.\n",
    );
    text.push_str(&backend_table(LOCAL, repeats, results)?);
    if kubernetes::has_cluster("faults")? {
        text.push_str(&backend_table("kubernetes", repeats, results)?);
    }
    println!("\n{text}");
    match file {
        Some(file) => fs::write(file, text).map_err(|error| format!("{file}: {error}")),
        None => Ok(()),
    }
}

/// Benchmarks one backend and returns its Markdown table.
fn backend_table(backend: &str, repeats: usize, results: &mut Results) -> Result<String, String> {
    let mechanisms = list_mechanisms(backend)?;
    let mechanism = |case: &Case| {
        mechanisms
            .iter()
            .find(|(step, _)| step.contains(case.entry))
            .map(|(_, mechanism)| mechanism.clone())
    };
    if let Some(case) = CASES.iter().find(|case| mechanism(case).is_none()) {
        return Err(format!("`trialnet faults` lists no step with `{}`", case.entry));
    }
    let enough_kube_nodes = backend != LOCAL && kubernetes::count_schedulable_nodes()? >= MIN_KUBE_NODES;
    let supported = |case: &&Case| {
        matches!(mechanism(case), Some(Some(_))) && (enough_kube_nodes || case.needs != Requirement::KubeNodes)
    };
    let supported: Vec<&Case> = CASES.iter().filter(supported).collect();
    let mut timings = Vec::new();
    for (needs, persistence) in [
        (Requirement::Nothing, "volume"),
        (Requirement::Memory, "memory"),
        (Requirement::KubeNodes, "volume"),
    ] {
        let cases: Vec<&Case> = supported.iter().copied().filter(|case| case.needs == needs).collect();
        if !cases.is_empty() {
            timings.extend(self::run_cases(backend, &cases, persistence, repeats)?);
        }
    }
    let mut text = format!(
        "\n## On the {backend} backend\n\n| fault | mechanism | probe evidence | requested → injected | → verified | \
         probe window | overhead | heal → reverted | → revert verified |\n|---|---|---|--:|--:|--:|--:|--:|--:|\n"
    );
    for case in &supported {
        let mechanism = mechanism(case).flatten().unwrap_or_default();
        let samples = timings.iter().filter(|(name, _)| *name == case.name);
        let samples: Vec<&FaultTimings> = samples.map(|(_, timing)| timing).collect();
        let median_of = |value: fn(&FaultTimings) -> Option<u64>| {
            let times: Vec<u64> = samples.iter().filter_map(|timing| value(timing)).collect();
            (!times.is_empty()).then(|| median(times.into_iter()))
        };
        let time = |value| median_of(value).map_or_else(String::new, |time| time.to_string());
        let overhead = |timing: &FaultTimings| {
            Some(timing.injected + timing.verified.saturating_sub(probe_window_ms(&timing.evidence)))
        };
        let target = case
            .target_ms
            .map(|(local, cluster)| if backend == LOCAL { local } else { cluster });
        if let (Some(target), Some(overhead)) = (target, median_of(overhead)) {
            let what = format!("overhead of {} on the {backend} backend (ms)", case.name);
            results.add(&what, overhead as f64, None, Target::AtMost(target as f64));
        }
        let target = target.map_or_else(String::new, |target| format!(" (target {target})"));
        let evidence = samples.first().map_or("", |timing| timing.evidence.as_str());
        let _ = writeln!(
            text,
            "| {} | {mechanism} | {} | {} | {} | {} | {}{target} | {} | {} |",
            case.name,
            evidence.replace('|', "/"),
            time(|timing| Some(timing.injected)),
            time(|timing| Some(timing.verified)),
            time(|timing| Some(probe_window_ms(&timing.evidence))),
            time(overhead),
            time(|timing| timing.reverted),
            time(|timing| timing.revert_verified),
        );
    }
    let unsupported = CASES.iter().filter(|case| matches!(mechanism(case), Some(None)));
    let unsupported: Vec<_> = unsupported.map(|case| case.name).collect();
    if !unsupported.is_empty() {
        let _ = writeln!(text, "\nNot supported on this backend: {}.", unsupported.join(", "));
    }
    if backend != LOCAL && !enough_kube_nodes {
        let _ = writeln!(
            text,
            "\nCluster node faults require {MIN_KUBE_NODES} schedulable cluster nodes."
        );
    }
    Ok(text)
}

/// Returns each fault's step and mechanism from `trialnet faults`. The mechanism is `None` if the fault is unsupported.
fn list_mechanisms(backend: &str) -> Result<Vec<(String, Option<String>)>, String> {
    let output = trialnet()
        .args(["faults", "--json", "--backend", backend])
        .output()
        .map_err(|error| format!("start trialnet: {error}"))?;
    let entries: Vec<Value> = serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())?;
    let entry = |entry: &Value| {
        let field = |key: &str| entry[key].as_str().map(str::to_owned);
        Some((field("step")?, field("mechanism")))
    };
    Ok(entries.iter().filter_map(entry).collect())
}

/// The lifecycle timings of one fault, in milliseconds.
#[derive(Debug, PartialEq, Eq)]
struct FaultTimings {
    /// From the start of the step until injection.
    injected: u64,
    /// From injection until verification.
    verified: u64,
    /// From the start of `heal` until the revert. `None` if the fault ends on its own.
    reverted: Option<u64>,
    /// From the revert until its verification.
    revert_verified: Option<u64>,
    /// The probe's evidence.
    evidence: String,
}

/// Runs the cases round-robin, so that host load affects all alike. Returns each fault's case name and timings.
fn run_cases(
    backend: &str,
    cases: &[&Case],
    persistence: &str,
    repeats: usize,
) -> Result<Vec<(&'static str, FaultTimings)>, String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (mut child, records) = spawn_trialnet(&scenario(cases, persistence, repeats), dir.path(), backend)?;
    let status = child.wait().map_err(|error| error.to_string())?;
    let text = fs::read_to_string(&records).map_err(|error| format!("{}: {error}", records.display()))?;
    if !status.success() {
        let judge_output = trialnet().arg("judge").arg(dir.path().join("run")).output();
        let judge_output = judge_output.map(|judge_output| String::from_utf8_lossy(&judge_output.stdout).into_owned());
        return Err(format!(
            "the fault benchmark run failed ({status}): {}",
            judge_output.unwrap_or_default()
        ));
    }
    Ok(parse_timings(&text, cases))
}

/// Returns a scenario that injects each case, heals it if necessary, and waits for recovery.
fn scenario(cases: &[&Case], persistence: &str, repeats: usize) -> String {
    let mut text = format!(
        "format = 2\nname = \"bench-faults\"\n[timeouts]\nrun = \"15m\"\n[network]\nchain = \"devnode\"\nblock_time = \
         \"200ms\"\npersistence = \"{persistence}\"\n[network.groups.validator]\nrole = \"validator\"\ncount = 4\n\
         resources = {{ memory_limit = \"512Mi\" }}\n[[steps]]\nexpect.height = {{ nodes = [\"all\"], at_least = 3, \
         within = \"60s\" }}\n",
    );
    for round in 0..repeats {
        for (at, case) in cases.iter().enumerate() {
            let id = format!("f{at}-{round}");
            let _ = write!(text, "[[steps]]\nid = \"{id}\"\n{}\n", case.step);
            if case.end == End::Heal {
                let _ = write!(text, "[[steps]]\nheal = [\"{id}\"]\n");
            }
            let _ = write!(
                text,
                "[[steps]]\nexpect.recovery = {{ of = \"{id}\", within = \"60s\" }}\n"
            );
        }
    }
    text
}

/// Computes the timings of the faults in [`scenario`] from the run's records.
fn parse_timings(records: &str, cases: &[&Case]) -> Vec<(&'static str, FaultTimings)> {
    let mut began = 0;
    // The due time of each repeated occurrence, which has no step of its own.
    let mut due = BTreeMap::new();
    // For each (fault ID, state): the start time of its step, the time of the state, and its detail text.
    let mut states: BTreeMap<(String, String), (u64, u64, String)> = BTreeMap::new();
    let mut order = Vec::new();
    for line in records
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
    {
        let (at, record) = (line["at"].as_u64().unwrap_or(0), &line["record"]);
        if record["step"]["state"] == "began" {
            began = at;
        }
        let fault = &record["fault"];
        if let (Some(id), Some(state)) = (fault["id"].as_str(), fault["state"].as_str()) {
            if state == "planned" {
                order.push(id.to_owned());
                if id.contains('.') {
                    due.insert(id.to_owned(), at);
                }
            }
            let began = due.get(id).copied().unwrap_or(began);
            let detail = fault["detail"].as_str().unwrap_or_default().to_owned();
            states.insert((id.to_owned(), state.to_owned()), (began, at, detail));
        }
    }
    let timing = |id: &String| {
        let index: usize = id.strip_prefix('f')?.split('-').next()?.parse().ok()?;
        let state = |state: &str| states.get(&(id.clone(), state.to_owned()));
        let (requested, injected, _) = state("injected")?;
        let (_, verified, evidence) = state("verified")?;
        let case = cases.get(index)?;
        let healed = case.end == End::Heal;
        let reverted = state("reverted").filter(|_| healed);
        let gone = state("revert-verified").filter(|_| healed);
        let timing = FaultTimings {
            injected: injected - requested,
            verified: verified.saturating_sub(*injected),
            reverted: reverted.map(|(requested, at, _)| at - requested),
            revert_verified: reverted
                .zip(gone)
                .map(|((_, before, _), (_, at, _))| at.saturating_sub(*before)),
            evidence: evidence.clone(),
        };
        Some((case.name, timing))
    };
    order.iter().filter_map(timing).collect()
}

/// Returns the probe window in milliseconds, parsed from the evidence. "no bytes … within 250ms" means two consecutive
/// windows of that length; "no RPC response for 400ms" means one.
fn probe_window_ms(evidence: &str) -> u64 {
    let after = |prefix: &str| {
        let rest = evidence.split_once(prefix)?.1;
        rest.split_once("ms")?.0.parse::<u64>().ok()
    };
    let no_response = after("no RPC response for ").unwrap_or(0);
    let no_byte = after("open connections within ").unwrap_or(0);
    no_response + 2 * no_byte
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_occurrence_of_a_repeated_fault_is_timed() {
        let records = r#"
            {"at":100,"record":{"step":{"step":1,"state":"began"}}}
            {"at":101,"record":{"fault":{"id":"f0-0","state":"planned","targets":[],"detail":"kill"}}}
            {"at":110,"record":{"fault":{"id":"f0-0","state":"injected","targets":[],"detail":""}}}
            {"at":120,"record":{"fault":{"id":"f0-0","state":"verified","targets":[],"detail":"pid 7 gone"}}}
            {"at":3110,"record":{"fault":{"id":"f0-0.2","state":"planned","targets":[],"detail":"kill"}}}
            {"at":3112,"record":{"fault":{"id":"f0-0.2","state":"injected","targets":[],"detail":""}}}
            {"at":3120,"record":{"fault":{"id":"f0-0.2","state":"verified","targets":[],"detail":"pid 8 gone"}}}"#;
        let repeated = CASES.iter().find(|case| case.name.starts_with("killed")).unwrap();
        let timings = parse_timings(records, &[repeated]);
        let times: Vec<_> = timings
            .iter()
            .map(|(_, timing)| (timing.injected, timing.verified))
            .collect();
        assert_eq!(times, [(10, 10), (2, 8)]);
    }

    #[test]
    fn timings_are_parsed_from_records() {
        let records = r#"
            {"at":100,"record":{"step":{"step":1,"state":"began"}}}
            {"at":110,"record":{"fault":{"id":"f0-0","state":"planned","targets":[],"detail":"partition"}}}
            {"at":120,"record":{"fault":{"id":"f0-0","state":"injected","targets":[],"detail":""}}}
            {"at":640,"record":{"fault":{"id":"f0-0","state":"verified","targets":[],"detail":"no byte on 6 new and 6 open connections within 250ms; 4 other links carry bytes"}}}
            {"at":700,"record":{"step":{"step":2,"state":"began"}}}
            {"at":720,"record":{"fault":{"id":"f0-0","state":"reverted","targets":[],"detail":""}}}
            {"at":750,"record":{"fault":{"id":"f0-0","state":"revert-verified","targets":[],"detail":"bytes"}}}"#;
        let cut = CASES.iter().find(|case| case.name.starts_with("partition")).unwrap();
        let timings = parse_timings(records, &[cut]);
        let [(name, timing)] = timings.as_slice() else {
            panic!("{timings:?}")
        };
        assert_eq!(*name, cut.name);
        assert_eq!((timing.injected, timing.verified), (20, 520));
        assert_eq!((timing.reverted, timing.revert_verified), (Some(20), Some(30)));
        assert_eq!(probe_window_ms(&timing.evidence), 500);
        assert_eq!(probe_window_ms("pid 7 paused, no RPC response for 400ms"), 400);
        assert_eq!(probe_window_ms("pid 7 gone, RPC port closed"), 0);
    }
}
