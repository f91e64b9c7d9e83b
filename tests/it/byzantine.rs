//! Runs every devnode misbehavior against the judge. Each must be reported with the right code, class, node and height,
//! within a bounded number of polls, and on no other node. Misbehavior that consensus tolerates must pass, as must the
//! same network with only honest nodes.
//!
//! With `--no-capture`, the test prints the table; `TRIALNET_BYZANTINE=hash,stale` runs only those cases. The effect of
//! a tolerated misbehavior is checked in the node logs, or in `devnode/effects.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use trialnet_judge::Judge;
use trialnet_model::record::{FaultState, Record, TimedRecord};
use trialnet_model::verdict::{Class, Finding, Report, Verdict};
use trialnet_model::{Ms, Plan};
use trialnet_report::stored_run::StoredRun;

use crate::support;

/// Longest allowed gap between samples. A responsive node is sampled at every block, and at least once per second.
const MAX_SAMPLE_GAP: Ms = Ms::secs(3);

/// A network and its misbehaving nodes.
struct Case {
    name: &'static str,
    /// Number of honest validators: `honest-0`, `honest-1`, …
    honest: usize,
    /// Extra TOML, inserted before `[network]`.
    settings: &'static str,
    steps: &'static [&'static str],
    rows: &'static [Row],
}

/// One node's misbehavior and the finding that it must cause.
struct Row {
    /// The node's name. Its group is the name without the index.
    node: &'static str,
    validator: bool,
    /// The misbehavior in configuration syntax. With a `step:` prefix, a step of the case injects it.
    behavior: &'static str,
    finding: Option<ExpectedFinding>,
}

/// An expected finding.
struct ExpectedFinding {
    code: &'static str,
    class: Class,
    /// `None` for a finding about the whole network.
    node: Option<&'static str>,
    heights: Heights,
    /// Maximum number of polls from when the misbehavior becomes observable; 0 if that time is unknown.
    max_polls: u64,
}

/// The heights that a finding may have.
enum Heights {
    Within(RangeInclusive<u64>),
    /// Exactly the highest height that the node has reported, which must not exceed this one. A node can gain several
    /// blocks between two polls, so the last height before it stops responding differs from run to run.
    LastReported(u64),
}

impl ExpectedFinding {
    /// Returns whether `code` is expected. A misbehavior that violates two invariants lists both codes.
    fn has_code(&self, code: &str) -> bool {
        self.code.split(" or ").any(|name| name == code)
    }
}

const fn row(node: &'static str, validator: bool, behavior: &'static str, found: Option<ExpectedFinding>) -> Row {
    Row {
        node,
        validator,
        behavior,
        finding: found,
    }
}

const fn on_node(
    code: &'static str,
    class: Class,
    node: &'static str,
    heights: RangeInclusive<u64>,
    polls: u64,
) -> Option<ExpectedFinding> {
    Some(ExpectedFinding {
        code,
        class,
        node: Some(node),
        heights: Heights::Within(heights),
        max_polls: polls,
    })
}

/// Expects a liveness finding on a node that stops responding at `height`.
const fn on_silent_node(code: &'static str, node: &'static str, height: u64, polls: u64) -> Option<ExpectedFinding> {
    Some(ExpectedFinding {
        code,
        class: LIVENESS,
        node: Some(node),
        heights: Heights::LastReported(height),
        max_polls: polls,
    })
}

const fn on_network(code: &'static str, class: Class) -> Option<ExpectedFinding> {
    Some(ExpectedFinding {
        code,
        class,
        node: None,
        heights: Heights::Within(0..=999),
        max_polls: 0,
    })
}

const SAFETY: Class = Class::SafetyViolated;
const LIVENESS: Class = Class::LivenessFailed;
const INFRASTRUCTURE: Class = Class::Infrastructure;
const EXPECTATION: Class = Class::ExpectationFailed;

/// A short settle timeout, for cases in which some nodes never catch up.
const SHORT_SETTLE: &str = "[timeouts]\nsettle = \"2s\"\n[invariants]\ncontinue = true";

/// Runs long enough for the invariants to detect a misbehavior; a safety violation ends the run immediately.
const PROGRESS_STEPS: &[&str] = &["expect.progress = { blocks = 25, within = \"60s\" }"];

/// The poll interval is a third of the block time. RPC failures are reported after 3 s (46 polls). A conflict between
/// nodes is reported after 2 s (30 polls), or later if the nodes are evenly split.
#[rustfmt::skip]
const CASES: &[Case] = &[
    Case { name: "hash", honest: 3, settings: "", steps: PROGRESS_STEPS, rows: &[
        row("liar-0", true, "wrong-hash@8", on_node("safety/fork", SAFETY, "liar-0", 8..=8, 45)),
    ] },
    Case { name: "parent", honest: 3, settings: "", steps: PROGRESS_STEPS, rows: &[
        row("liar-0", true, "wrong-parent@8", on_node("safety/parent-link", SAFETY, "liar-0", 8..=8, 30)),
    ] },
    Case { name: "state", honest: 3, settings: "", steps: PROGRESS_STEPS, rows: &[
        row("liar-0", true, "app-hash@8", on_node("safety/app-state", SAFETY, "liar-0", 8..=14, 60)),
    ] },
    Case { name: "back", honest: 3, settings: "", steps: PROGRESS_STEPS, rows: &[
        row("liar-0", true, "height-regression=9@10", on_node("safety/height-regression", SAFETY, "liar-0", 1..=4, 30)),
    ] },
    Case { name: "diverged", honest: 3, settings: "", steps: PROGRESS_STEPS, rows: &[
        row("liar-0", true, "diverge@8", on_node("safety/app-state", SAFETY, "liar-0", 8..=9, 60)),
    ] },
    Case { name: "alone", honest: 3, settings: "", steps: PROGRESS_STEPS, rows: &[
        row("liar-0", true, "commit-alone@8", on_node("safety/fork", SAFETY, "liar-0", 9..=12, 60)),
    ] },
    // Two of four validators equivocate, so that the two honest ones commit different blocks.
    Case { name: "forked", honest: 2, settings: "", steps: PROGRESS_STEPS, rows: &[
        row("liar-0", true, "fork:honest-0@8", on_node("safety/fork", SAFETY, "honest-0", 9..=14, 90)),
        row("liar-1", true, "fork:honest-0@8", None),
    ] },
    Case { name: "past", honest: 4, settings: "", steps: &[
        "expect.height = { at_least = 10, within = \"60s\" }",
        "misbehave = { nodes = [\"honest-2\"], behavior = \"wrong-hash@6\" }",
        "expect.progress = { blocks = 40, within = \"60s\" }",
    ], rows: &[
        row("honest-2", true, "step: wrong-hash@6", on_node("safety/hash-change", SAFETY, "honest-2", 6..=6, 110)),
    ] },
    Case { name: "forgets", honest: 4, settings: "", steps: &[
        "id = \"hello\"\ntx = { value = \"hello=world\" }",
        "expect.tx = { of = \"hello\", within = \"30s\" }",
        "misbehave = { nodes = [\"honest-2\"], behavior = \"forget-txs\" }",
        "expect.progress = { blocks = 20, within = \"60s\" }",
    ], rows: &[
        row("honest-2", true, "step: forget-txs", on_node("safety/tx-lost", SAFETY, "honest-2", 1..=12, 45)),
    ] },
    Case { name: "minority", honest: 4, settings: "", steps: &[
        "id = \"cut\"\npartition = { sides = [[\"honest-0\", \"honest-1\", \"honest-2\"], [\"honest-3\"]] }",
        "misbehave = { nodes = [\"honest-3\"], behavior = \"commit-alone\" }",
        "expect.progress = { blocks = 20, within = \"60s\" }",
    ], rows: &[
        row("honest-3", true, "step: commit-alone", on_node("safety/minority-growth or safety/fork", SAFETY, "honest-3", 1..=60, 60)),
    ] },
    Case { name: "no-quorum", honest: 4, settings: "", steps: &[
        "id = \"cut\"\npartition = { sides = [[\"honest-0\", \"honest-1\"], [\"honest-2\", \"honest-3\"]] }",
        "misbehave = { nodes = [\"honest-3\"], behavior = \"commit-alone\" }",
        "expect.halt = { of = \"cut\", for = \"3s\" }",
    ], rows: &[
        row("honest-3", true, "step: commit-alone", on_node("safety/grew-without-quorum", SAFETY, "honest-3", 1..=60, 60)),
    ] },
    Case { name: "stranger", honest: 4, settings: "", steps: PROGRESS_STEPS, rows: &[
        row("liar-0", false, "wrong-chain=mainnet@8", on_node("infra/other-chain", INFRASTRUCTURE, "liar-0", 0..=0, 15)),
    ] },
    Case { name: "claims", honest: 4, settings: "", steps: &[
        "continue = true\nexpect.version = { nodes = [\"version-0\"], equals = \"0.1.0\", within = \"1s\" }",
        "continue = true\nexpect.peers = { nodes = [\"peers-0\"], at_least = 5, at_most = 5, within = \"2s\" }",
    ], rows: &[
        row("version-0", false, "wrong-version=9.9.9", on_node("expect/version", Class::ExpectationFailed, "version-0", 0..=99, 0)),
        row("peers-0", false, "wrong-peers=42", on_node("expect/peers", Class::ExpectationFailed, "peers-0", 0..=99, 0)),
    ] },
    // Invalid responses from these nodes must not affect the samples of the others.
    Case { name: "answers", honest: 4, settings: SHORT_SETTLE, steps: &[
        "expect.height = { at_least = 9, within = \"60s\" }",
        "wait = \"8s\"",
    ], rows: &[
        row("garbage-0", false, "garbage@8", on_silent_node("liveness/unreachable", "garbage-0", 8, 80)),
        row("endless-0", false, "endless-body@8", on_silent_node("liveness/unreachable", "endless-0", 8, 80)),
        row("half-0", false, "half-body@8", on_silent_node("liveness/unreachable", "half-0", 8, 80)),
        row("types-0", false, "wrong-types@8", on_silent_node("liveness/unreachable", "types-0", 8, 80)),
        row("redirect-0", false, "redirect@8", on_silent_node("liveness/unreachable", "redirect-0", 8, 80)),
        row("hangs-0", false, "hang@8", on_silent_node("liveness/hang", "hangs-0", 8, 110)),
        row("lags-0", false, "lag@8", on_node("liveness/lag", LIVENESS, "lags-0", 8..=9, 80)),
        row("frozen-0", false, "freeze@8", on_node("liveness/lag", LIVENESS, "frozen-0", 8..=9, 80)),
        row("no-validators-0", false, "no-validators@8", on_node("liveness/invalid-response", LIVENESS, "no-validators-0", 8..=60, 110)),
    ] },
    Case { name: "processes", honest: 4, settings: SHORT_SETTLE, steps: &[
        "expect.height = { at_least = 9, within = \"60s\" }",
        "restart = { nodes = [\"crasher-0\"] }",
        "wait = \"8s\"",
    ], rows: &[
        row("dies-0", false, "crash@8", on_silent_node("liveness/exit", "dies-0", 8, 15)),
        row("loops-0", false, "crash-loop=9s", on_node("liveness/exit", LIVENESS, "loops-0", 0..=99, 0)),
        row("crasher-0", false, "crash-on-term", on_node("liveness/shutdown", LIVENESS, "crasher-0", 0..=99, 0)),
        row("stays-0", false, "ignore-term", None),
        row("leaks-0", false, "leak-memory=1", None),
        row("disk-0", false, "slow-disk=1ms", None),
        row("clock-0", true, "clock=1h", None),
    ] },
    Case { name: "starts-late", honest: 4, settings: "[timeouts]\nstart = \"10s\"", steps: PROGRESS_STEPS, rows: &[
        row("late-0", false, "slow-start=30s", Some(ExpectedFinding {
            code: "infra/start-timeout", class: INFRASTRUCTURE, node: None, heights: Heights::Within(0..=0), max_polls: 0,
        })),
    ] },
    Case { name: "ends-at-start", honest: 4, settings: "", steps: PROGRESS_STEPS, rows: &[
        row("ends-0", false, "crash-loop=1ms", on_node("infra/exit-at-start", INFRASTRUCTURE, "ends-0", 0..=99, 0)),
    ] },
    // Expectations on nodes that make no progress.
    Case { name: "asked", honest: 4, settings: "[timeouts]\nsettle = \"6s\"\n[invariants]\ncontinue = true", steps: &[
        "expect.height = { at_least = 9, within = \"60s\" }",
        "id = \"gone\"\nstop = { nodes = [\"away-0\"], for = \"500ms\" }",
        "continue = true\nexpect.recovery = { of = \"gone\", within = \"5s\" }",
        "expect.progress = { blocks = 15, within = \"60s\" }",
        "continue = true\nexpect.lag = { nodes = [\"behind-0\"], at_most = 5 }",
        "continue = true\nexpect.height = { nodes = [\"low-0\"], at_least = 20, within = \"2s\" }",
        "continue = true\nexpect.restarts = { nodes = [\"fell-0\"], at_most = 0 }",
        "restart = { nodes = [\"loud-0\"] }",
        "continue = true\nexpect.log = { nodes = [\"loud-0\"], contains = \"crashed at height\", never = true }",
    ], rows: &[
        row("away-0", false, "freeze@8", on_node("expect/recovery", LIVENESS, "away-0", 0..=9, 0)),
        row("behind-0", false, "freeze@8", on_node("expect/lag", EXPECTATION, "behind-0", 8..=9, 0)),
        row("low-0", false, "lag@8", on_node("expect/height", EXPECTATION, "low-0", 8..=9, 0)),
        row("fell-0", false, "crash@8", on_node("expect/restarts", EXPECTATION, "fell-0", 0..=8, 0)),
        row("loud-0", false, "crash-on-term", on_node("expect/log", EXPECTATION, "loud-0", 0..=99, 0)),
        row("stuck-0", false, "freeze@8", on_node("liveness/not-recovered", LIVENESS, "stuck-0", 8..=9, 0)),
    ] },
    // Each node misbehaves through the configuration of its upgrade, or stops before its halt height.
    Case { name: "upgraded", honest: 4, settings: "[timeouts]\nstart = \"15s\"\nsettle = \"2s\"\n[invariants]\ncontinue = true",
        steps: &[
        "continue = true\nupgrade = { nodes = [\"ends-0\"], config = { misbehave = \"crash-loop=1ms\" } }",
        "continue = true\nupgrade = { nodes = [\"mute-0\"], config = { misbehave = \"hang\" } }",
        "continue = true\nupgrade = { nodes = [\"other-0\"], config = { misbehave = \"wrong-version=9.9.9\" } }",
        "continue = true\nupgrade = { nodes = [\"still-0\"], config = { misbehave = \"freeze\" }, gate = { within = \
         \"5s\" } }",
        "continue = true\nupgrade = { nodes = [\"early-0\"], env = { A = \"1\" }, strategy = \"at-height\", height = \
         12 }",
    ], rows: &[
        row("ends-0", false, "step: crash-loop=1ms", on_node("upgrade/exited", EXPECTATION, "ends-0", 0..=999, 0)),
        row("mute-0", false, "step: hang", on_node("upgrade/unreachable", EXPECTATION, "mute-0", 0..=999, 0)),
        row("other-0", false, "step: wrong-version=9.9.9", on_node("upgrade/version", EXPECTATION, "other-0", 0..=999, 0)),
        row("still-0", false, "step: freeze", on_node("upgrade/gate", EXPECTATION, "still-0", 0..=999, 0)),
        row("early-0", false, "crash@8", on_node("upgrade/halt", EXPECTATION, "early-0", 0..=8, 0)),
    ] },
    // A halted chain fails every step that needs a block.
    Case { name: "stands", honest: 4, settings: "[timeouts]\nsettle = \"2s\"\n[invariants]\nmax_stall = \"60s\"", steps: &[
        "expect.height = { at_least = 8, within = \"60s\" }",
        "id = \"hello\"\ntx = { value = \"hello=world\" }",
        "continue = true\nexpect.tx = { of = \"hello\", within = \"10s\" }",
        "continue = true\nexpect.progress = { blocks = 3, within = \"10s\" }",
        "continue = true\nwhen = { height = 12, within = \"10s\" }\nexpect.height = { at_least = 8, within = \"10s\" }",
        "validators = { powers = { honest-0 = 12 }, within = \"10s\" }",
    ], rows: &[
        row("liar-0", true, "silent@8", on_node("expect/tx", EXPECTATION, "honest-0", 8..=8, 0)),
        row("liar-1", true, "silent@8", on_network("expect/progress", LIVENESS)),
        row("liar-2", true, "silent@8", on_network("membership/not-in-force", EXPECTATION)),
        row("liar-3", true, "silent@8", on_network("run/when", LIVENESS)),
    ] },
    // A node that missed the addition of a validator does not report it, and rejects the transaction that removes it.
    Case { name: "stale", honest: 4, settings: "[timeouts]\nsettle = \"6s\"\n[invariants]\ncontinue = true", steps: &[
        "expect.height = { at_least = 9, within = \"60s\" }",
        "tx = { node = \"honest-0\", power = { validator = \"refuses-0\", to = 1 } }",
        "expect.validators = { nodes = [\"group:honest\"], equals = 5, within = \"60s\" }",
        "continue = true\nexpect.validators = { nodes = [\"stale-0\"], equals = 5, within = \"10s\" }",
        "expect.progress = { blocks = 5, within = \"60s\" }",
        "tx = { node = \"refuses-0\", power = { validator = \"refuses-0\", to = 0 } }",
    ], rows: &[
        row("stale-0", false, "freeze@8", on_node("expect/validators", EXPECTATION, "stale-0", 8..=9, 0)),
        row("refuses-0", false, "freeze@8", on_network("expect/tx-refused", EXPECTATION)),
    ] },
    // Half of the voting power stops voting.
    Case { name: "silent", honest: 2, settings: "[timeouts]\nsettle = \"2s\"\n[invariants]\nmax_stall = \"3s\"", steps: &["wait = \"8s\""], rows: &[
        row("liar-0", true, "silent@8", Some(ExpectedFinding {
            code: "liveness/stall", class: LIVENESS, node: None, heights: Heights::Within(8..=9), max_polls: 90,
        })),
        row("liar-1", true, "silent@8", None),
    ] },
    Case { name: "deadlock", honest: 2, settings: "[timeouts]\nsettle = \"2s\"\n[invariants]\nmax_stall = \"3s\"", steps: &[
        "expect.height = { at_least = 3, within = \"60s\" }",
        "kill = { nodes = [\"honest-0\", \"honest-1\"], for = \"1s\" }",
        "wait = \"7s\"",
    ], rows: &[
        row("liar-0", true, "deadlock=0+1", Some(ExpectedFinding {
            code: "liveness/stall", class: LIVENESS, node: None, heights: Heights::Within(3..=30), max_polls: 0,
        })),
        row("liar-1", true, "deadlock=0+1", None),
        row("liar-2", true, "deadlock=0+1", None),
        row("liar-3", true, "deadlock=0+1", None),
        row("liar-4", true, "deadlock=0+1", None),
    ] },
    // Less than a third of the voting power misbehaves in consensus, which the chain must tolerate.
    Case { name: "borne-votes", honest: 4, settings: "", steps: &["expect.progress = { blocks = 12, within = \"60s\" \
                                                                   }"], rows: &[
        row("double-0", true, "equivocate-votes", None),
        row("keeps-0", true, "withhold-votes:honest-0", None),
        row("slow-0", true, "delay-votes=100ms", None),
    ] },
    Case { name: "borne-proposals", honest: 5, settings: "", steps: &["expect.progress = { blocks = 12, within = \
                                                                       \"60s\" }"], rows: &[
        row("double-0", true, "equivocate-proposals", None),
        row("keeps-0", true, "withhold-proposals:honest-0+honest-1", None),
        row("slow-0", true, "delay-proposals=100ms", None),
    ] },
    Case { name: "borne-blocks", honest: 4, settings: "", steps: &["expect.progress = { blocks = 12, within = \"60s\" \
                                                                    }"], rows: &[
        row("block-0", true, "bad-block", None),
        row("state-0", true, "bad-app-hash", None),
        row("stalls-0", true, "stall-as-proposer", None),
    ] },
];

impl Case {
    /// Returns the scenario text. If `lying` is false, the same nodes are all honest.
    fn scenario(&self, name: &str, misbehaving: bool) -> String {
        let mut text = format!(
            "format = 2\nname = \"{name}\"\n{}\n[network]\nchain = \"devnode\"\n\
             [network.groups.honest]\nrole = \"validator\"\ncount = {}\n",
            self.settings, self.honest
        );
        // All nodes of a group have the same misbehavior.
        let mut groups: BTreeMap<&str, (usize, &Row)> = BTreeMap::new();
        for row in self.rows.iter().filter(|row| !row.node.starts_with("honest-")) {
            let (group, _) = row.node.rsplit_once('-').unwrap();
            groups.entry(group).or_insert((0, row)).0 += 1;
        }
        for (group, (count, row)) in groups {
            let role = if row.validator { "validator" } else { "full" };
            writeln!(text, "[network.groups.{group}]\nrole = \"{role}\"\ncount = {count}").unwrap();
            if misbehaving && !row.behavior.starts_with("step:") {
                writeln!(text, "config = {{ misbehave = \"{}\" }}", row.behavior).unwrap();
            }
        }
        for step in self
            .steps
            .iter()
            .filter(|step| misbehaving || !step.starts_with("misbehave ="))
        {
            // Replace the misbehavior in an upgrade with a harmless setting.
            let step = match step.split_once("config = { misbehave =") {
                Some((before, rest_of_step)) if !misbehaving => {
                    let (_, after) = rest_of_step.split_once('}').unwrap();
                    format!("{before}config = {{ timeout_propose = \"700ms\" }}{after}")
                }
                _ => (*step).to_owned(),
            };
            writeln!(text, "[[steps]]\n{step}").unwrap();
        }
        text
    }
}

/// The contents of a run directory.
struct FinishedRun {
    plan: Plan,
    records: Vec<TimedRecord>,
    report: Report,
    dir: PathBuf,
}

fn read_run(dir: &Path, name: &str, stderr: &str) -> FinishedRun {
    let run_path = dir.join("runs").join(name);
    let mut run = StoredRun::open(&run_path).unwrap_or_else(|error| panic!("{name}: {error}\n{stderr}"));
    let mut records = Vec::new();
    run.read_all(|record| records.push(record)).unwrap();
    let report = run.stored_report().unwrap();
    FinishedRun {
        plan: run.plan.into_first(),
        records,
        report: report.unwrap_or_else(|| panic!("{name}: no verdict\n{stderr}")),
        dir: run_path,
    }
}

impl FinishedRun {
    /// Returns the number of polls from the start of the misbehavior to its detection, excluding poll delays.
    fn polls_to_detect(&self, row: &Row, found: &ExpectedFinding) -> Option<u64> {
        let mut judge = Judge::new(&self.plan);
        let is_expected =
            |finding: &Finding| found.has_code(finding.code.as_str()) && finding.node.as_deref() == found.node;
        let known = self
            .records
            .iter()
            .find(|record| judge.feed(record).iter().any(is_expected))?;
        // The misbehaving node may be the first to be sampled at that height.
        let start = match self.observable_since(row) {
            Some(start) => start,
            None if row.behavior.contains('@') => known.at,
            None => return None,
        };
        let late = self
            .records
            .iter()
            .filter(|record| record.at >= start && record.at <= known.at);
        let late = late.map(|stamped| match stamped.record {
            Record::PollDelay { by, .. } => by.0,
            _ => 0,
        });
        let interval = (self.plan.network.block_time.0 / 3).clamp(50, 500);
        Some(known.at.since(start + Ms(late.sum())).0.div_ceil(interval))
    }

    /// Returns when the misbehavior became observable: when another node reached its start height, or when its step
    /// injected it.
    fn observable_since(&self, row: &Row) -> Option<Ms> {
        let at = |of: &dyn Fn(&Record) -> bool| {
            self.records
                .iter()
                .find(|record| of(&record.record))
                .map(|record| record.at)
        };
        if row.behavior.starts_with("step:") {
            let misbehaves = |id: &str| self.plan.fault(id).is_some_and(|fault| fault.keyword == "misbehave");
            return at(
                &|record| matches!(record, Record::Fault { id, state: FaultState::Injected, .. } if misbehaves(id)),
            );
        }
        let height: u64 = row.behavior.rsplit_once('@')?.1.parse().ok()?;
        at(&|record| matches!(record, Record::Sample(sample) if sample.height >= height && sample.node != row.node))
    }

    /// Returns the highest height that `node` has reported.
    fn highest_sample(&self, node: &str) -> Option<u64> {
        let heights = self.records.iter().filter_map(|stamped| match &stamped.record {
            Record::Sample(sample) if sample.node == node => Some(sample.height),
            _ => None,
        });
        heights.max()
    }

    /// Returns whether any node's log contains `text`.
    fn has_logged(&self, text: &str) -> bool {
        let logs = std::fs::read_dir(self.dir.join("logs")).unwrap();
        logs.flatten()
            .any(|log| std::fs::read_to_string(log.path()).is_ok_and(|log| log.contains(text)))
    }

    /// Returns the first RPC failure of an honest node after the network became ready.
    fn honest_rpc_failure(&self) -> Option<&Record> {
        let ready = self.records.iter().position(|record| record.record == Record::Ready)?;
        let failure =
            |record: &&Record| matches!(record, Record::RpcFailure { node, .. } if node.starts_with("honest-"));
        self.records[ready..]
            .iter()
            .map(|stamped| &stamped.record)
            .find(failure)
    }

    /// Returns the longest time without a sample of `node` while the steps ran.
    fn longest_gap(&self, node: &str) -> Ms {
        let is_step = |stamped: &&TimedRecord| matches!(stamped.record, Record::Step { .. });
        let steps: Vec<Ms> = self.records.iter().filter(is_step).map(|stamped| stamped.at).collect();
        let (first, last) = (steps[0], steps[steps.len() - 1]);
        let is_node_sample =
            |stamped: &&TimedRecord| matches!(&stamped.record, Record::Sample(sample) if sample.node == node);
        let sampled = self
            .records
            .iter()
            .filter(is_node_sample)
            .map(|stamped| stamped.at.clamp(first, last));
        let times: Vec<Ms> = [first].into_iter().chain(sampled).chain([last]).collect();
        times.windows(2).map(|pair| pair[1].since(pair[0])).max().unwrap()
    }

    /// Describes an RPC failure or a sampling gap of an honest node, if there was one.
    fn sampling_problem(&self, case: &Case) -> Option<String> {
        if let Some(failure) = self.honest_rpc_failure() {
            return Some(format!("{failure:?}"));
        }
        (0..case.honest).find_map(|at| {
            let gap = self.longest_gap(&format!("honest-{at}"));
            (gap > MAX_SAMPLE_GAP).then(|| format!("no sample of honest-{at} for {gap}"))
        })
    }

    fn summary(&self) -> String {
        let findings = self.report.findings.iter().map(|finding| {
            let Finding {
                code,
                node,
                height,
                observed,
                ..
            } = finding;
            format!("  {code} {} {height:?}: {observed}", node.as_deref().unwrap_or("-"))
        });
        format!("{}\n{}", self.report.verdict, findings.collect::<Vec<_>>().join("\n"))
    }
}

/// Returns the log text that proves the effect of a tolerated misbehavior.
fn log_evidence(behavior: &str) -> Option<&'static str> {
    match behavior.split(['=', ':', '@']).next()? {
        "equivocate-votes" => Some("voted twice"),
        "bad-block" | "bad-app-hash" => Some("proposed block is invalid"),
        "stall-as-proposer" | "equivocate-proposals" => Some("new round"),
        "ignore-term" => Some("ignoring SIGTERM"),
        "crash-on-term" => Some("crashed at height"),
        _ => None,
    }
}

/// Returns one line of the table, and an error message if the row's expectation is not met.
fn check_row(case: &Case, row: &Row, run: &FinishedRun) -> (String, Option<String>) {
    let behavior = row.behavior.trim_start_matches("step: ");
    let Some(found) = &row.finding else {
        let line = format!("{behavior:<40} {:<12} {:<28} tolerated", row.node, "none");
        let missing = log_evidence(behavior).filter(|text| !run.has_logged(text));
        let wrong = missing.map(|text| {
            format!(
                "{}: no evidence that {behavior} had an effect: no log contains \"{text}\"",
                case.name
            )
        });
        return (line, wrong);
    };
    let fits = |finding: &&Finding| {
        let height = finding.height.unwrap_or(0);
        let has_height = match &found.heights {
            Heights::Within(heights) => heights.contains(&height),
            Heights::LastReported(most) => run.highest_sample(row.node) == Some(height) && height <= *most,
        };
        found.has_code(finding.code.as_str())
            && finding.class == found.class
            && finding.node.as_deref() == found.node
            && has_height
    };
    let observed = run.report.findings.iter().find(fits);
    let polls = run.polls_to_detect(row, found);
    let late = found.max_polls > 0 && polls.is_none_or(|polls| polls > found.max_polls);
    let (mark, height) = match observed {
        Some(finding) => ("", finding.height),
        None => ("NOT ", None),
    };
    let of = |number: Option<u64>| number.map_or("-".to_owned(), |number| number.to_string());
    let line = format!(
        "{behavior:<40} {:<12} {:<28} {mark}found on {}, height {}, after {} polls (at most {})",
        row.node,
        found.code,
        found.node.unwrap_or("the network"),
        of(height),
        of(polls),
        of(Some(found.max_polls).filter(|polls| *polls > 0)),
    );
    let wrong = if observed.is_none() || late {
        Some(format!("{}: {line}\n{}", case.name, run.summary()))
    } else {
        None
    };
    (line, wrong)
}

/// Describes the first finding that no misbehavior explains.
fn unexpected_finding(case: &Case, run: &FinishedRun) -> Option<String> {
    let expected: Vec<&ExpectedFinding> = case.rows.iter().filter_map(|row| row.finding.as_ref()).collect();
    let misbehaving: BTreeSet<&str> = case
        .rows
        .iter()
        .filter(|row| row.finding.is_some())
        .map(|row| row.node)
        .collect();
    let explained = |finding: &&Finding| match finding.node.as_deref() {
        // No node can recover while the whole network is halted.
        Some(_) if finding.code == "liveness/not-recovered" && expected.iter().any(|found| found.node.is_none()) => {
            true
        }
        // One misbehavior may violate several invariants on its node.
        Some(node) => misbehaving.contains(node) || expected.iter().any(|found| found.node == Some(node)),
        None => expected
            .iter()
            .any(|found| found.node.is_none() && finding.code == found.code),
    };
    let wrong = run.report.findings.iter().find(|finding| !explained(finding))?;
    Some(format!(
        "{}: unexpected finding {} on {:?}\n{}",
        case.name,
        wrong.code,
        wrong.node,
        run.summary()
    ))
}

#[test]
#[ignore = "starts node processes; slow"]
fn each_misbehavior_is_detected_without_false_positives() {
    assert!(selected_cases().next().is_some(), "TRIALNET_BYZANTINE matches no case");
    let dir = tempfile::tempdir().unwrap();
    let mut files = Vec::new();
    let mut write = |name: &str, text: &str| {
        let file = format!("{name}.toml");
        std::fs::write(dir.path().join(&file), text).unwrap();
        files.push(file);
    };
    // Many cases differ only in their misbehavior, so they share one honest control network.
    let mut controls: BTreeMap<String, String> = BTreeMap::new();
    for case in selected_cases() {
        write(case.name, &case.scenario(case.name, true));
        if case.rows.iter().any(|row| row.finding.is_some()) {
            let count = controls.len();
            controls
                .entry(case.scenario("NAME", false))
                .or_insert_with(|| format!("twin-{count}"));
        }
    }
    for (text, name) in &controls {
        write(name, &text.replace("NAME", name));
    }
    // The largest network needs two CPUs. With less, starvation excuses its findings and those of its neighbors.
    let jobs = (std::thread::available_parallelism().unwrap().get() / 2).clamp(1, 3);
    let child = support::trialnet(dir.path())
        .args(["run", "--jobs", &jobs.to_string(), "--seed", "7", "--dir", "runs"])
        .args(&files)
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(dir.path().join("err")).unwrap())
        .spawn()
        .unwrap();
    let (memory, stderr) = (
        peak_memory(child),
        std::fs::read_to_string(dir.path().join("err")).unwrap(),
    );
    let mut wrong = Vec::new();
    println!("trialnet used at most {memory} MiB for {} networks", files.len());
    if memory >= 100 {
        wrong.push(format!("trialnet used {memory} MiB"));
    }
    println!("{:<40} {:<12} {:<28} outcome", "misbehavior", "node", "finding");
    for case in selected_cases() {
        let run = read_run(dir.path(), case.name, &stderr);
        for row in case.rows {
            let (line, problem) = check_row(case, row, &run);
            println!("{line}");
            wrong.extend(problem);
        }
        wrong.extend(unexpected_finding(case, &run));
        if case.name == "answers"
            && let Some(cost) = run.sampling_problem(case)
        {
            wrong.push(format!(
                "invalid responses disturbed the sampling of honest nodes: {cost}"
            ));
        }
        let tolerated = case.rows.iter().all(|row| row.finding.is_none());
        if tolerated && run.report.verdict != Verdict::Passed {
            wrong.push(format!("{} does not pass: {}", case.name, run.summary()));
        }
    }
    for name in controls.values() {
        let run = read_run(dir.path(), name, &stderr);
        println!("{:<40} {:<12} {:<28} {}", "none", name, "none", run.report.verdict);
        if run.report.verdict != Verdict::Passed {
            wrong.push(format!(
                "an honest network did not pass: {}\n{}",
                run.summary(),
                controls.iter().find(|(_, known)| *known == name).unwrap().0
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
    let left: Vec<_> = std::fs::read_dir(dir.path().join("state/runs"))
        .into_iter()
        .flatten()
        .flatten()
        .collect();
    assert!(
        left.is_empty(),
        "teardown must also remove nodes that ignore SIGTERM: {left:?}"
    );
}

/// Returns the cases named in `TRIALNET_BYZANTINE`, or all cases.
fn selected_cases() -> impl Iterator<Item = &'static Case> {
    let names = std::env::var("TRIALNET_BYZANTINE").ok();
    let named = |names: &str, case: &Case| names.split(',').any(|name| name == case.name);
    (CASES.iter()).filter(move |case| names.as_deref().is_none_or(|names| named(names, case)))
}

/// Waits for the process to exit and returns its peak anonymous RSS in MiB.
fn peak_memory(mut child: Child) -> u64 {
    let status = format!("/proc/{}/status", child.id());
    let mut peak = 0;
    while child.try_wait().unwrap().is_none() {
        let text = std::fs::read_to_string(&status).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        let now = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
        peak = peak.max(now.unwrap_or(0) / 1024);
        std::thread::sleep(Duration::from_millis(50));
    }
    peak
}

/// Codes that no misbehavior of a local devnode causes, with the file and the test that cover each.
#[rustfmt::skip]
const COVERED_ELSEWHERE: &[(&str, &str, &str)] = &[
    ("liveness/shutdown", "src/judge/tests/obligations.rs", "an_error_code_in_a_stop_step_is_a_failure"),
    ("liveness/fatal-error", "src/judge/tests/obligations.rs", "a_stall_is_timed_from_the_revert_and_says_why"),
    ("liveness/participation", "src/judge/tests/participation.rs", "a_validator_that_stops_signing_is_a_finding"),
    ("expect/failure", "src/judge/tests/declared_failures.rs", "a_step_that_does_not_fail_as_declared_fails"),
    ("expect/proposal", "tests/it/application.rs", "each_expectation_about_a_cosmos_application_can_pass_and_fail"),
    ("upgrade/changes", "tests/it/application.rs", "each_expectation_about_a_cosmos_application_can_pass_and_fail"),
    ("expect/committed", "src/judge/tests/load_goals.rs", "the_committed_share_needs_proof_either_way"),
    ("expect/subscription", "src/judge/tests/readings.rs", "a_counter_is_judged_like_any_series"),
    ("expect/series", "src/judge/tests/series.rs", "a_leak_fails_a_slope_on_its_node_alone"),
    ("safety/tx-result", "src/judge/tests/facts.rs", "a_node_that_changes_a_result_or_a_state_gets_one_finding"),
    ("safety/history-lost", "src/judge/tests/facts.rs", "a_hole_is_a_loss_once_it_lasts"),
    ("safety/double-spend", "src/judge/tests/workload.rs", "a_nonce_succeeds_once_with_the_acknowledged_transfer"),
    ("safety/balance", "src/judge/tests/workload.rs", "balances_must_match_the_ledger_and_each_other"),
    ("safety/assertion", "src/judge/tests/assertions.rs", "assertions_need_a_report_a_complete_log_and_no_failure"),
    ("expect/twin-exit", "src/judge/tests/twins.rs", "a_refusing_twin_must_exit_with_the_expected_error"),
    ("safety/escrow", "src/judge/tests/escrow.rs", "escrowed_and_minted_amounts_must_be_equal"),
    ("liveness/packet", "src/judge/tests/escrow.rs", "a_pending_packet_is_named_and_explains_only_missing_vouchers"),
    ("expect/packet", "src/judge/tests/escrow.rs", "a_packet_must_be_seen_in_its_state"),
    ("expect/reorg", "src/judge/tests/longest_chain.rs", "the_depth_of_a_reorg_can_be_expected_and_bounded"),
    ("expect/balances", "tests/it/detection.rs", "balances_above_the_total_supply_are_detected"),
    ("expect/command", "tests/it/engine/commands.rs", "a_failure_shows_the_rendered_command_and_its_cause"),
    ("expect/evidence", "src/judge/tests/twins.rs", "expected_evidence_needs_a_tombstone_on_a_chain_that_jails"),
    ("safety/double-sign", "src/judge/tests/twins.rs", "evidence_is_a_finding_unless_that_validator_has_had_a_twin"),
    ("expect/finality", "tests/it/engine/finality.rs", "finality_continues_with_one_of_four_down"),
    ("expect/latency", "tests/it/engine/load.rs", "every_commit_is_counted_and_a_halt_shows_in_the_latency"),
    ("expect/throughput", "src/judge/tests/load_goals.rs", "throughput_is_compared_with_a_rate_or_a_baseline"),
    ("expect/max-unavailable", "src/judge/tests/rollouts.rs", "a_rollout_beyond_its_limit_fails_and_names_the_nodes"),
    ("deploy/no-volume", "src/judge/tests/rollouts.rs", "a_pod_without_a_volume_ends_the_run_if_a_step_removes_it"),
    ("expect/resource", "tests/it/kubernetes/deployed.rs", "a_wrong_field_fails_its_step"),
    ("expect/rollout", "tests/it/kubernetes/deployed.rs", "a_rollout_that_does_not_happen_fails_its_step"),
    ("expect/metric", "src/judge/tests/readings.rs", "one_node_decides_each_window"),
    ("expect/rpc", "src/judge/tests/readings.rs", "a_value_in_a_response_is_judged_like_a_metric"),
    // Validation rejects an expected halt while a quorum remains, and progress without a quorum is a safety violation.
    ("expect/halt", "src/judge/tests/expectations/halts_and_recoveries.rs", "a_halt_where_a_quorum_is_left_is_a_wrong_expectation"),
    ("expect/load", "tests/it/engine/run_outcomes.rs", "a_fully_rejected_load_skips_later_steps_unless_continue_is_set"),
    ("expect/not-blocked", "tests/it/engine/pod_faults.rs", "eviction_refusal_must_match_the_expectation"),
    ("liveness/finality", "tests/it/engine/finality.rs", "finality_must_advance_only_while_a_quorum_is_online"),
    ("liveness/restart", "src/judge/tests/invariants.rs", "an_unexpected_restart_is_reported"),
    ("membership/refused", "tests/it/engine/membership.rs", "removing_an_unconfirmed_validator_is_refused"),
    ("run/incomplete", "tests/it/detection.rs", "truncated_records_can_be_judged"),
    ("run/interrupted", "src/judge/tests/evidence.rs", "an_interruption_does_not_hide_a_violation"),
    ("run/join", "tests/it/engine.rs", "a_join_fails_on_timeout"),
    ("run/timeout", "tests/it/engine/run_outcomes.rs", "the_run_timeout_aborts_the_steps"),
    ("upgrade/genesis", "tests/it/engine/toy.rs", "a_node_that_keeps_its_genesis_fails_its_upgrade"),
    ("upgrade/plan", "tests/it/detection.rs", "an_upgrade_plan_for_a_past_height_fails"),
    ("upgrade/rollback-failed", "tests/it/engine/upgrade.rs", "a_failed_rollback_is_reported"),
];

/// Every misbehavior has a row. So does every code outside `infra/` and `evidence/`, unless another test covers it.
#[test]
fn the_table_covers_every_misbehavior_and_code() {
    let behaviors = CASES
        .iter()
        .flat_map(|case| case.rows)
        .map(|row| row.behavior.trim_start_matches("step: "));
    let covered: BTreeSet<&str> = behaviors
        .map(|behavior| behavior.split(['=', ':', '@']).next().unwrap())
        .collect();
    let all: BTreeSet<&str> = trialnet_model::fault::misbehave::ALL
        .iter()
        .map(|known| known.name())
        .collect();
    assert_eq!(covered, all);

    for (code, file, test) in COVERED_ELSEWHERE {
        let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap();
        let body = text
            .split_once(&format!("fn {test}("))
            .and_then(|(_, rest)| rest.split_once("\n}\n"));
        assert!(
            body.is_some_and(|(body, _)| body.contains(code)),
            "{file}: no test {test} that covers {code}"
        );
    }
    let is_covered = |code: &str| {
        let mut rows = CASES.iter().flat_map(|case| case.rows);
        rows.any(|row| row.finding.as_ref().is_some_and(|found| found.has_code(code)))
            || COVERED_ELSEWHERE.iter().any(|(known, ..)| *known == code)
    };
    let codes = trialnet_model::codes::findings::CODES.iter().map(|(code, ..)| *code);
    let missing: Vec<&str> = codes
        .filter(|code| !code.starts_with("evidence/") && !is_covered(code))
        .collect();
    assert_eq!(
        missing, [""; 0],
        "add a row for each code, or name its test in COVERED_ELSEWHERE"
    );
}

/// A trialnet process that got no CPU for a while has no evidence for that time, and must not blame the chain.
#[test]
#[ignore = "starts node processes; depends on the wall clock"]
fn pausing_trialnet_makes_the_run_inconclusive() {
    use nix::sys::signal::{Signal, kill};

    let dir = tempfile::tempdir().unwrap();
    let case = Case {
        name: "stood-still",
        honest: 4,
        settings: "[invariants]\nmax_stall = \"3s\"",
        steps: &["wait = \"8s\""],
        rows: &[],
    };
    std::fs::write(dir.path().join("run.toml"), case.scenario(case.name, false)).unwrap();
    let child = support::trialnet(dir.path())
        .args(["run", "run.toml", "--dir", "runs/stood-still"])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let pid = nix::unistd::Pid::from_raw(i32::try_from(child.id()).unwrap());
    let records = dir.path().join("runs/stood-still/records.jsonl");
    let start = std::time::Instant::now();
    while !std::fs::read_to_string(&records).is_ok_and(|text| text.contains("\"ready\"")) {
        assert!(start.elapsed() < Duration::from_secs(60), "never ready");
        std::thread::sleep(Duration::from_millis(20));
    }
    kill(pid, Signal::SIGSTOP).unwrap();
    // Longer than any threshold of the judge, but shorter than the lease.
    std::thread::sleep(Duration::from_secs(5));
    kill(pid, Signal::SIGCONT).unwrap();
    let output = child.wait_with_output().unwrap();
    let run = read_run(dir.path(), case.name, &String::from_utf8_lossy(&output.stderr));
    assert_eq!(run.report.verdict, Verdict::Inconclusive, "{}", run.summary());
    assert!(
        run.report
            .findings
            .iter()
            .all(|finding| finding.code.family() == "evidence"),
        "{}",
        run.summary()
    );
}
