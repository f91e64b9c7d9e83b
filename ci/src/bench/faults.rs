//! `faults`: every fault on both backends, by runs: who does it, what a probe measured, and how long each state of its life took.
//!
//! A probe that says that nothing comes has to watch for a while; that time belongs to the claim, not to trialnet, and stands apart.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::process::Command;

use serde_json::Value;

use super::{LOCAL, Missed, TRIALNET, kubernetes, median, start};

/// A fault as one would ask for it.
struct Case {
    /// The name of its row.
    name: &'static str,
    /// The step.
    step: &'static str,
    /// How it stands in `trialnet faults`.
    entry: &'static str,
    /// How it ends.
    end: End,
    /// At most so many milliseconds may be ours until it is verified: on this machine, in a cluster.
    reach: Option<(u64, u64)>,
    needs: Needs,
}

/// In which of the runs it is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Needs {
    Nothing,
    /// Volumes of memory.
    Memory,
    /// Machines enough that one may be struck.
    Machines,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// By `heal`.
    Heal,
    /// By itself; the network has to recover.
    Itself,
}

/// A fault that a step heals.
const fn healed(name: &'static str, entry: &'static str, step: &'static str) -> Case {
    Case {
        name,
        step,
        entry,
        end: End::Heal,
        reach: None,
        needs: Needs::Nothing,
    }
}

/// A fault that ends by itself.
const fn ending(name: &'static str, entry: &'static str, step: &'static str) -> Case {
    Case {
        end: End::Itself,
        ..healed(name, entry, step)
    }
}

impl Case {
    const fn on_machines(self) -> Self {
        Self {
            needs: Needs::Machines,
            ..self
        }
    }

    const fn within(self, local: u64, cluster: u64) -> Self {
        Self {
            reach: Some((local, cluster)),
            ..self
        }
    }
}

const CASES: &[Case] = &[
    healed("kill", "kill", r#"kill = { nodes = ["validator-3"] }"#).within(30, 150),
    ending(
        "kill, brought back by the kubelet",
        "kill, how",
        r#"kill = { nodes = ["validator-3"], down = "platform" }"#,
    ),
    ending(
        "pod deleted",
        "kill, how",
        r#"kill = { nodes = ["validator-3"], how = "delete" }"#,
    ),
    ending(
        "pod deleted by force",
        "kill, how",
        r#"kill = { nodes = ["validator-3"], how = "force-delete" }"#,
    ),
    ending(
        "pod evicted",
        "kill, how",
        r#"kill = { nodes = ["validator-3"], how = "evict" }"#,
    ),
    healed(
        "kill, and all data lost",
        "wipe",
        r#"kill = { nodes = ["validator-3"], wipe = true, unsafe_double_sign = true }"#,
    ),
    ending(
        "killed three times, one every 3 s",
        "all these",
        r#"kill = { nodes = ["validator-3"], down = "500ms", every = "3s", times = 3 }"#,
    ),
    healed("pause", "pause", r#"pause = { nodes = ["validator-3"] }"#).within(30, 150),
    healed("stop", "stop", r#"stop = { nodes = ["validator-3"] }"#),
    ending("restart", "stop", r#"restart = { nodes = ["validator-3"] }"#),
    healed(
        "partition 3 from 1",
        "partition, isolate",
        r#"partition = { sides = [["validator-0", "validator-1", "validator-2"], ["validator-3"]] }"#,
    )
    .within(30, 150),
    healed(
        "isolate",
        "partition, isolate",
        r#"isolate = { nodes = ["validator-3"] }"#,
    ),
    healed(
        "one-way cut",
        "partition, direction",
        r#"partition = { sides = [["validator-0", "validator-1", "validator-2"], ["validator-3"]], direction = "one-way" }"#,
    ),
    healed("delay of 40 ms", "delay", r#"delay = { latency = "40ms" }"#),
    healed(
        "delays between three regions",
        "delay",
        r#"delay = { regions = { eu = ["validator-0", "validator-1"], us = ["validator-2"], ap = ["validator-3"] }, latency = { eu-us = "40ms", eu-ap = "80ms", us-ap = "60ms" } }"#,
    ),
    healed("loss of 20 %", "loss", r#"loss = { percent = 20 }"#),
    healed(
        "no more than 1 Mbit/s",
        "bandwidth",
        r#"bandwidth = { rate = "1mbit" }"#,
    ),
    healed(
        "stress by a thread and 64 MiB",
        "stress",
        r#"stress = { nodes = ["validator-3"], cpu = 1, memory = "64Mi" }"#,
    ),
    healed(
        "a read-only disk",
        "read_only",
        r#"read_only = { nodes = ["validator-3"] }"#,
    ),
    Case {
        needs: Needs::Memory,
        ..healed(
            "a full disk",
            "fill",
            r#"fill = { nodes = ["validator-3"], percent = 100 }"#,
        )
    },
    healed(
        "misbehaviour: a node hangs",
        "misbehave",
        r#"misbehave = { nodes = ["validator-3"], how = "hang" }"#,
    ),
    healed(
        "misbehaviour: a node withholds its votes from another",
        "misbehave",
        r#"misbehave = { nodes = ["validator-3"], how = "withhold-votes:validator-0" }"#,
    ),
    healed("machine cordoned", "cordon", r#"cordon = { nodes = ["validator-3"] }"#).on_machines(),
    healed("machine drained", "drain", r#"drain = { nodes = ["validator-3"] }"#).on_machines(),
    healed(
        "machine stopped",
        "machine",
        r#"machine = { how = "stop", nodes = ["validator-3"] }"#,
    )
    .on_machines(),
    healed(
        "machine halted",
        "machine",
        r#"machine = { how = "pause", nodes = ["validator-3"] }"#,
    )
    .on_machines(),
];

/// One for the node whose machine is struck, one to which its pod may move, one for the others.
const MACHINES: usize = 3;

/// Prints the tables of both backends, and writes them to a file where one is named. Without a cluster that half is left out.
pub(super) fn table(repeats: usize, file: Option<&str>, missed: &mut Missed) -> Result<(), String> {
    let mut text = String::from(
        "# What a fault does, and how long that takes\n\n\
         Made by `cargo xtask bench faults --write` from runs of four devnodes on this machine and in a kind cluster. Times are medians in \
         milliseconds. Steps that are over when they are done have no such times: `corrupt` and `restore` change the data of nodes that are held down, which nobody takes back; \
         an `api_outage` strikes no node, and ends by itself; an eviction that has to be refused changes nothing. Of a fault that strikes several times each time counts by itself, from the moment at which \
         it is due. *By trialnet* is what is left of the time to *verified* without the time for which a probe has to watch before it may \
         say that nothing comes; what the kernel does is part of *asked → injected*. A heal begins with a last look at the fault, which has to watch as long again.\n",
    );
    text.push_str(&backend(LOCAL, repeats, missed)?);
    if kubernetes::reached("faults")? {
        text.push_str(&backend("kubernetes", repeats, missed)?);
    }
    println!("\n{text}");
    match file {
        Some(file) => fs::write(file, text).map_err(|error| format!("{file}: {error}")),
        None => Ok(()),
    }
}

/// The table of a backend.
fn backend(backend: &str, repeats: usize, missed: &mut Missed) -> Result<String, String> {
    let offers = offers(backend)?;
    let by = |case: &Case| {
        offers
            .iter()
            .find(|(step, _)| step.starts_with(case.entry))
            .map(|(_, by)| by.clone())
    };
    let machines = backend != LOCAL && kubernetes::machines()? >= MACHINES;
    let offered = |case: &&Case| matches!(by(case), Some(Some(_))) && (machines || case.needs != Needs::Machines);
    let offered: Vec<&Case> = CASES.iter().filter(offered).collect();
    let mut lives = Vec::new();
    for (needs, persistence) in [
        (Needs::Nothing, "volume"),
        (Needs::Memory, "memory"),
        (Needs::Machines, "volume"),
    ] {
        let cases: Vec<&Case> = offered.iter().copied().filter(|case| case.needs == needs).collect();
        if !cases.is_empty() {
            lives.extend(self::lives(backend, &cases, persistence, repeats)?);
        }
    }
    let mut text = format!(
        "\n## On the {backend} backend\n\n\
         | fault | done by | seen by a probe | asked → injected | → verified | of it watched | by trialnet | heal → reverted | → seen to be gone |\n\
         |---|---|---|--:|--:|--:|--:|--:|--:|\n"
    );
    for case in &offered {
        let by = by(case).flatten().unwrap_or_default();
        let of = lives.iter().filter(|(name, _)| *name == case.name);
        let of: Vec<&Life> = of.map(|(_, life)| life).collect();
        let middle = |value: fn(&Life) -> Option<u64>| {
            let times: Vec<u64> = of.iter().filter_map(|life| value(life)).collect();
            (!times.is_empty()).then(|| median(times.into_iter()))
        };
        let time = |value| middle(value).map_or_else(String::new, |time| time.to_string());
        let ours = |life: &Life| Some(life.injected + life.verified.saturating_sub(watched(&life.seen)));
        let reach = case
            .reach
            .map(|(local, cluster)| if backend == LOCAL { local } else { cluster });
        if let (Some(reach), Some(ours)) = (reach, middle(ours)) {
            let what = format!("ms of trialnet's own for {} on the {backend} backend", case.name);
            missed.look(&what, ours as f64, reach as f64);
        }
        let reach = reach.map_or_else(String::new, |reach| format!(" (reach {reach})"));
        let seen = of.first().map_or("", |life| life.seen.as_str());
        let _ = writeln!(
            text,
            "| {} | {by} | {} | {} | {} | {} | {}{reach} | {} | {} |",
            case.name,
            seen.replace('|', "/"),
            time(|life| Some(life.injected)),
            time(|life| Some(life.verified)),
            time(|life| Some(watched(&life.seen))),
            time(ours),
            time(|life| life.reverted),
            time(|life| life.gone),
        );
    }
    let refused = CASES.iter().filter(|case| matches!(by(case), Some(None)));
    let refused: Vec<_> = refused.map(|case| case.name).collect();
    if !refused.is_empty() {
        let _ = writeln!(text, "\nRefused before the start there: {}.", refused.join(", "));
    }
    if backend != LOCAL && !machines {
        let _ = writeln!(text, "\nWhat strikes machines needs {MACHINES} that take pods.");
    }
    Ok(text)
}

/// What `trialnet faults` says: the step of each fault, and by whom it is done, `None` where it is refused.
fn offers(backend: &str) -> Result<Vec<(String, Option<String>)>, String> {
    let output = Command::new(TRIALNET)
        .args(["faults", "--json", "--backend", backend])
        .output()
        .map_err(|error| format!("start {TRIALNET}: {error}"))?;
    let entries: Vec<Value> = serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())?;
    let entry = |entry: &Value| {
        let word = |key: &str| entry[key].as_str().map(str::to_owned);
        Some((word("step")?, word("by")))
    };
    Ok(entries.iter().filter_map(entry).collect())
}

/// What became of one fault, in milliseconds.
#[derive(Debug, PartialEq, Eq)]
struct Life {
    /// From the step's beginning.
    injected: u64,
    /// From there.
    verified: u64,
    /// From the beginning of `heal`.
    reverted: Option<u64>,
    /// From there.
    gone: Option<u64>,
    /// What the probe saw.
    seen: String,
}

/// Runs all cases in turn, so that each repetition sees the same machine; the lives of their faults, each with the name of its case.
fn lives(
    backend: &str,
    cases: &[&Case],
    persistence: &str,
    repeats: usize,
) -> Result<Vec<(&'static str, Life)>, String> {
    let place = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (mut child, records) = start(&scenario(cases, persistence, repeats), place.path(), backend)?;
    let status = child.wait().map_err(|error| error.to_string())?;
    let text = fs::read_to_string(&records).map_err(|error| format!("{}: {error}", records.display()))?;
    if !status.success() {
        let told = Command::new(TRIALNET)
            .arg("judge")
            .arg(place.path().join("run"))
            .output();
        let told = told.map(|told| String::from_utf8_lossy(&told.stdout).into_owned());
        return Err(format!(
            "the faults' run ended with {status}: {}",
            told.unwrap_or_default()
        ));
    }
    Ok(read(&text, cases))
}

/// The steps: each case, its end, and the network as it was.
fn scenario(cases: &[&Case], persistence: &str, repeats: usize) -> String {
    let mut text = format!(
        "format = 1\nname = \"bench-faults\"\n[limits]\nrun = \"15m\"\n[network]\nchain = \"devnode\"\nblock_time = \"200ms\"\n\
         persistence = \"{persistence}\"\n\
         [network.groups.validator]\nrole = \"validator\"\ncount = 4\nresources = {{ memory_limit = \"512Mi\" }}\n\
         [[steps]]\nexpect.height = {{ nodes = [\"all\"], at_least = 3, within = \"60s\" }}\n",
    );
    for turn in 0..repeats {
        for (at, case) in cases.iter().enumerate() {
            let id = format!("f{at}-{turn}");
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

/// The lives of the faults of [`scenario`] from the records of its run.
fn read(records: &str, cases: &[&Case]) -> Vec<(&'static str, Life)> {
    let mut began = 0;
    // When a fault was due that strikes again; no step begins for it.
    let mut due = BTreeMap::new();
    // When the step of each state began, when it came, and what it said.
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
    let life = |id: &String| {
        let index: usize = id.strip_prefix('f')?.split('-').next()?.parse().ok()?;
        let state = |state: &str| states.get(&(id.clone(), state.to_owned()));
        let (asked, injected, _) = state("injected")?;
        let (_, verified, seen) = state("verified")?;
        let case = cases.get(index)?;
        let healed = case.end == End::Heal;
        let reverted = state("reverted").filter(|_| healed);
        let gone = state("revert-verified").filter(|_| healed);
        let life = Life {
            injected: injected - asked,
            verified: verified.saturating_sub(*injected),
            reverted: reverted.map(|(asked, at, _)| at - asked),
            gone: reverted
                .zip(gone)
                .map(|((_, before, _), (_, at, _))| at.saturating_sub(*before)),
            seen: seen.clone(),
        };
        Some((case.name, life))
    };
    order.iter().filter_map(life).collect()
}

/// How long the probe had to watch, by its own words: "no byte … in 250ms" is two looks of that time, one after the other; "silent for 400ms" one.
fn watched(seen: &str) -> u64 {
    let after = |words: &str| {
        let rest = seen.split_once(words)?.1;
        rest.split_once("ms")?.0.parse::<u64>().ok()
    };
    let silent = after("silent for ").unwrap_or(0);
    let no_byte = after("open connections in ").unwrap_or(0);
    silent + 2 * no_byte
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_time_of_a_repeated_fault_has_a_life() {
        let records = r#"
            {"at":100,"record":{"step":{"step":1,"state":"began"}}}
            {"at":101,"record":{"fault":{"id":"f0-0","state":"planned","targets":[],"detail":"kill"}}}
            {"at":110,"record":{"fault":{"id":"f0-0","state":"injected","targets":[],"detail":""}}}
            {"at":120,"record":{"fault":{"id":"f0-0","state":"verified","targets":[],"detail":"pid 7 gone"}}}
            {"at":3110,"record":{"fault":{"id":"f0-0.2","state":"planned","targets":[],"detail":"kill"}}}
            {"at":3112,"record":{"fault":{"id":"f0-0.2","state":"injected","targets":[],"detail":""}}}
            {"at":3120,"record":{"fault":{"id":"f0-0.2","state":"verified","targets":[],"detail":"pid 8 gone"}}}"#;
        let again = CASES.iter().find(|case| case.name.starts_with("killed")).unwrap();
        let lives = read(records, &[again]);
        let times: Vec<_> = lives.iter().map(|(_, life)| (life.injected, life.verified)).collect();
        assert_eq!(times, [(10, 10), (2, 8)]);
    }

    #[test]
    fn lives_are_read_from_records() {
        let records = r#"
            {"at":100,"record":{"step":{"step":1,"state":"began"}}}
            {"at":110,"record":{"fault":{"id":"f0-0","state":"planned","targets":[],"detail":"partition"}}}
            {"at":120,"record":{"fault":{"id":"f0-0","state":"injected","targets":[],"detail":""}}}
            {"at":640,"record":{"fault":{"id":"f0-0","state":"verified","targets":[],"detail":"no byte on 6 new and 6 open connections in 250ms; 4 other links carry bytes"}}}
            {"at":700,"record":{"step":{"step":2,"state":"began"}}}
            {"at":720,"record":{"fault":{"id":"f0-0","state":"reverted","targets":[],"detail":""}}}
            {"at":750,"record":{"fault":{"id":"f0-0","state":"revert-verified","targets":[],"detail":"bytes"}}}"#;
        let cut = CASES.iter().find(|case| case.name.starts_with("partition")).unwrap();
        let lives = read(records, &[cut]);
        let [(name, life)] = lives.as_slice() else {
            panic!("{lives:?}")
        };
        assert_eq!(*name, cut.name);
        assert_eq!((life.injected, life.verified), (20, 520));
        assert_eq!((life.reverted, life.gone), (Some(20), Some(30)));
        assert_eq!(watched(&life.seen), 500);
        assert_eq!(watched("pid 7 halted, RPC silent for 400ms"), 400);
        assert_eq!(watched("pid 7 gone, RPC port closed"), 0);
    }
}
