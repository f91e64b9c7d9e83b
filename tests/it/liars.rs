//! Every misbehaviour against the judge, on real devnodes: what a liar does is found with the right code, class, node and height, in so
//! many polls and on nobody else; what the others have to bear passes; and so does the same network without a liar.
//!
//! `cargo xtask liars` prints the table; `TRIALNET_LIARS=hash,stale` plays only these trials. That what is borne has an effect is shown by a trace in
//! the logs, or in `devnode/effects.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use trialnet_judge::Judge;
use trialnet_model::record::{FaultState, Record, Stamped};
use trialnet_model::verdict::{Class, Finding, Report, Verdict};
use trialnet_model::{Ms, Plan};
use trialnet_report::folder;

use crate::support;

/// Networks that are up at the same time; each mostly waits.
const SIDE_BY_SIDE: &str = "3";

/// A node that answers has a sample for each block, and one each second without any.
const GAP: Ms = Ms::secs(3);

/// A network with its liars.
struct Trial {
    name: &'static str,
    /// Validators that behave: `honest-0`, `honest-1`, …
    honest: usize,
    /// Further keys at the top of the file's tables, for all networks of this kind.
    settings: &'static str,
    steps: &'static [&'static str],
    rows: &'static [Row],
}

/// What one node is told, and what has to come of it.
struct Row {
    /// Its group is the name without the number.
    node: &'static str,
    validator: bool,
    /// The order, as in the configuration; one with `step:` before it is given by a step of the trial.
    order: &'static str,
    found: Option<Found>,
}

/// What has to be found.
struct Found {
    code: &'static str,
    class: Class,
    /// `None`: the network is meant.
    node: Option<&'static str>,
    heights: RangeInclusive<u64>,
    /// From the moment at which the lie could be heard; 0 where nobody can say when that is.
    polls: u64,
}

impl Found {
    /// Whether it is found as this: by one of several codes where two promises are broken at once.
    fn is_called(&self, code: &str) -> bool {
        self.code.split(" or ").any(|name| name == code)
    }
}

const fn row(node: &'static str, validator: bool, order: &'static str, found: Option<Found>) -> Row {
    Row {
        node,
        validator,
        order,
        found,
    }
}

const fn found(
    code: &'static str,
    class: Class,
    node: &'static str,
    heights: RangeInclusive<u64>,
    polls: u64,
) -> Option<Found> {
    Some(Found {
        code,
        class,
        node: Some(node),
        heights,
        polls,
    })
}

const fn of_the_network(code: &'static str, class: Class) -> Option<Found> {
    Some(Found {
        code,
        class,
        node: None,
        heights: 0..=999,
        polls: 0,
    })
}

const SAFETY: Class = Class::SafetyViolated;
const LIVENESS: Class = Class::LivenessFailed;
const INFRASTRUCTURE: Class = Class::Infrastructure;
const EXPECTATION: Class = Class::ExpectationFailed;

/// Who is not with the others in the end is not waited for.
const BRIEF: &str = "[limits]\nsettle = \"2s\"";

/// Long enough for everything that is found by itself; a violation of safety ends the run at once.
const GROW: &[&str] = &["expect.progress = { blocks = 25, within = \"60s\" }"];

/// A poll is a third of a block. Silence counts after three seconds (46 polls), a conflict of nodes is held back for two (30 polls), and longer only where as many say one thing as another.
#[rustfmt::skip]
const TRIALS: &[Trial] = &[
    Trial { name: "hash", honest: 3, settings: "", steps: GROW, rows: &[
        row("liar-0", true, "wrong-hash@8", found("safety/fork", SAFETY, "liar-0", 8..=8, 45)),
    ] },
    Trial { name: "parent", honest: 3, settings: "", steps: GROW, rows: &[
        row("liar-0", true, "wrong-parent@8", found("safety/parent-link", SAFETY, "liar-0", 8..=8, 30)),
    ] },
    Trial { name: "state", honest: 3, settings: "", steps: GROW, rows: &[
        row("liar-0", true, "app-hash@8", found("safety/app-state", SAFETY, "liar-0", 8..=14, 60)),
    ] },
    Trial { name: "back", honest: 3, settings: "", steps: GROW, rows: &[
        row("liar-0", true, "go-back=9@10", found("safety/height-back", SAFETY, "liar-0", 1..=4, 30)),
    ] },
    Trial { name: "diverged", honest: 3, settings: "", steps: GROW, rows: &[
        row("liar-0", true, "diverge@8", found("safety/app-state", SAFETY, "liar-0", 8..=9, 60)),
    ] },
    Trial { name: "alone", honest: 3, settings: "", steps: GROW, rows: &[
        row("liar-0", true, "alone@8", found("safety/fork", SAFETY, "liar-0", 9..=12, 60)),
    ] },
    // Two of four lie to the third: it has committed what they told it, and the fourth something else.
    Trial { name: "forked", honest: 2, settings: "", steps: GROW, rows: &[
        row("liar-0", true, "fork:honest-0@8", found("safety/fork", SAFETY, "honest-0", 9..=14, 90)),
        row("liar-1", true, "fork:honest-0@8", None),
    ] },
    Trial { name: "past", honest: 4, settings: "", steps: &[
        "expect.height = { at_least = 10, within = \"60s\" }",
        "misbehave = { nodes = [\"honest-2\"], how = \"wrong-hash@6\" }",
        "expect.progress = { blocks = 40, within = \"60s\" }",
    ], rows: &[
        row("honest-2", true, "step: wrong-hash@6", found("safety/hash-change", SAFETY, "honest-2", 6..=6, 110)),
    ] },
    Trial { name: "forgets", honest: 4, settings: "", steps: &[
        "id = \"hello\"\ntx = { value = \"hello=world\" }",
        "expect.tx = { of = \"hello\", within = \"30s\" }",
        "misbehave = { nodes = [\"honest-2\"], how = \"forget-txs\" }",
        "expect.progress = { blocks = 20, within = \"60s\" }",
    ], rows: &[
        row("honest-2", true, "step: forget-txs", found("safety/tx-lost", SAFETY, "honest-2", 1..=12, 45)),
    ] },
    Trial { name: "minority", honest: 4, settings: "", steps: &[
        "id = \"cut\"\npartition = { sides = [[\"honest-0\", \"honest-1\", \"honest-2\"], [\"honest-3\"]] }",
        "misbehave = { nodes = [\"honest-3\"], how = \"alone\" }",
        "expect.progress = { blocks = 20, within = \"60s\" }",
    ], rows: &[
        row("honest-3", true, "step: alone", found("safety/minority-growth or safety/fork", SAFETY, "honest-3", 1..=60, 60)),
    ] },
    Trial { name: "no-quorum", honest: 4, settings: "", steps: &[
        "id = \"cut\"\npartition = { sides = [[\"honest-0\", \"honest-1\"], [\"honest-2\", \"honest-3\"]] }",
        "misbehave = { nodes = [\"honest-3\"], how = \"alone\" }",
        "expect.halt = { of = \"cut\", for = \"3s\" }",
    ], rows: &[
        row("honest-3", true, "step: alone", found("safety/grew-without-quorum", SAFETY, "honest-3", 1..=60, 60)),
    ] },
    Trial { name: "stranger", honest: 4, settings: "", steps: GROW, rows: &[
        row("liar-0", false, "says-chain=mainnet@8", found("infra/other-chain", INFRASTRUCTURE, "liar-0", 0..=0, 15)),
    ] },
    Trial { name: "claims", honest: 4, settings: "", steps: &[
        "continue = true\nexpect.version = { nodes = [\"version-0\"], is = \"0.1.0\", within = \"1s\" }",
        "continue = true\nexpect.peers = { nodes = [\"peers-0\"], at_least = 5, at_most = 5, within = \"2s\" }",
    ], rows: &[
        row("version-0", false, "says-version=9.9.9", found("expect/version", Class::ExpectationFailed, "version-0", 0..=99, 0)),
        row("peers-0", false, "says-peers=42", found("expect/peers", Class::ExpectationFailed, "peers-0", 0..=99, 0)),
    ] },
    // What none of them gives has no effect on what is known of the others.
    Trial { name: "answers", honest: 4, settings: BRIEF, steps: &[
        "expect.height = { at_least = 9, within = \"60s\" }",
        "wait = \"8s\"",
    ], rows: &[
        row("garbage-0", false, "garbage@8", found("liveness/silent", LIVENESS, "garbage-0", 7..=9, 80)),
        row("endless-0", false, "endless-body@8", found("liveness/silent", LIVENESS, "endless-0", 7..=9, 80)),
        row("half-0", false, "half-body@8", found("liveness/silent", LIVENESS, "half-0", 7..=9, 80)),
        row("types-0", false, "wrong-types@8", found("liveness/silent", LIVENESS, "types-0", 7..=9, 80)),
        row("redirect-0", false, "redirect@8", found("liveness/silent", LIVENESS, "redirect-0", 7..=9, 80)),
        row("hangs-0", false, "hang@8", found("liveness/hang", LIVENESS, "hangs-0", 7..=9, 110)),
        row("lags-0", false, "lag@8", found("liveness/lag", LIVENESS, "lags-0", 8..=9, 80)),
        row("frozen-0", false, "freeze@8", found("liveness/lag", LIVENESS, "frozen-0", 8..=9, 80)),
        row("nobody-0", false, "no-validators@8", found("liveness/garbage", LIVENESS, "nobody-0", 8..=60, 110)),
    ] },
    Trial { name: "processes", honest: 4, settings: BRIEF, steps: &[
        "expect.height = { at_least = 9, within = \"60s\" }",
        "restart = { nodes = [\"crasher-0\"] }",
        "wait = \"8s\"",
    ], rows: &[
        row("dies-0", false, "crash@8", found("liveness/exit", LIVENESS, "dies-0", 3..=8, 15)),
        row("loops-0", false, "crash-loop=9s", found("liveness/exit", LIVENESS, "loops-0", 0..=99, 0)),
        row("crasher-0", false, "crash-on-term", None),
        row("stays-0", false, "ignore-term", None),
        row("leaks-0", false, "leak-memory=1", None),
        row("disk-0", false, "slow-disk=1ms", None),
        row("clock-0", true, "clock=1h", None),
    ] },
    Trial { name: "starts-late", honest: 4, settings: "[limits]\nstart = \"10s\"", steps: GROW, rows: &[
        row("late-0", false, "slow-start=30s", Some(Found {
            code: "infra/start-timeout", class: INFRASTRUCTURE, node: None, heights: 0..=0, polls: 0,
        })),
    ] },
    Trial { name: "ends-at-start", honest: 4, settings: "", steps: GROW, rows: &[
        row("ends-0", false, "crash-loop=1ms", found("infra/exit-at-start", INFRASTRUCTURE, "ends-0", 0..=99, 0)),
    ] },
    // What is asked of nodes that do not go on.
    Trial { name: "asked", honest: 4, settings: "[limits]\nsettle = \"6s\"", steps: &[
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
        row("away-0", false, "freeze@8", found("expect/recovery", LIVENESS, "away-0", 0..=9, 0)),
        row("behind-0", false, "freeze@8", found("expect/lag", EXPECTATION, "behind-0", 8..=9, 0)),
        row("low-0", false, "lag@8", found("expect/height", EXPECTATION, "low-0", 8..=9, 0)),
        row("fell-0", false, "crash@8", found("expect/restarts", EXPECTATION, "fell-0", 0..=8, 0)),
        row("loud-0", false, "crash-on-term", found("expect/log", EXPECTATION, "loud-0", 0..=99, 0)),
        row("stuck-0", false, "freeze@8", found("liveness/not-recovered", LIVENESS, "stuck-0", 8..=9, 0)),
    ] },
    // Each node is told to lie by the settings of its upgrade, or stands still before the height at which it has to end.
    Trial { name: "upgraded", honest: 4, settings: "[limits]\nstart = \"15s\"\nsettle = \"2s\"", steps: &[
        "continue = true\nupgrade = { nodes = [\"ends-0\"], config = { misbehave = \"crash-loop=1ms\" } }",
        "continue = true\nupgrade = { nodes = [\"mute-0\"], config = { misbehave = \"hang\" } }",
        "continue = true\nupgrade = { nodes = [\"other-0\"], config = { misbehave = \"says-version=9.9.9\" } }",
        "continue = true\nupgrade = { nodes = [\"still-0\"], config = { misbehave = \"freeze\" }, gate = { within = \"5s\" } }",
        "continue = true\nupgrade = { nodes = [\"early-0\"], env = { A = \"1\" }, strategy = \"at-height\", height = 12 }",
    ], rows: &[
        row("ends-0", false, "step: crash-loop=1ms", found("upgrade/exited", EXPECTATION, "ends-0", 0..=999, 0)),
        row("mute-0", false, "step: hang", found("upgrade/silent", EXPECTATION, "mute-0", 0..=999, 0)),
        row("other-0", false, "step: says-version=9.9.9", found("upgrade/version", EXPECTATION, "other-0", 0..=999, 0)),
        row("still-0", false, "step: freeze", found("upgrade/gate", EXPECTATION, "still-0", 0..=999, 0)),
        row("early-0", false, "crash@8", found("upgrade/halt", EXPECTATION, "early-0", 0..=8, 0)),
    ] },
    // A chain that stands still does nothing that it is asked for.
    Trial { name: "stands", honest: 4, settings: "[limits]\nsettle = \"2s\"\n[invariants]\nmax_stall = \"60s\"", steps: &[
        "expect.height = { at_least = 8, within = \"60s\" }",
        "id = \"hello\"\ntx = { value = \"hello=world\" }",
        "continue = true\nexpect.tx = { of = \"hello\", within = \"10s\" }",
        "continue = true\nexpect.progress = { blocks = 3, within = \"10s\" }",
        "continue = true\nwhen = { height = 12, within = \"10s\" }\nexpect.height = { at_least = 8, within = \"10s\" }",
        "validators = { powers = { honest-0 = 12 }, within = \"10s\" }",
    ], rows: &[
        row("liar-0", true, "silent@8", found("expect/tx", EXPECTATION, "honest-0", 8..=8, 0)),
        row("liar-1", true, "silent@8", of_the_network("expect/progress", LIVENESS)),
        row("liar-2", true, "silent@8", of_the_network("membership/not-in-force", EXPECTATION)),
        row("liar-3", true, "silent@8", of_the_network("run/when", LIVENESS)),
    ] },
    // Who has missed that there is another validator does not tell of it, and cannot be given its removal.
    Trial { name: "stale", honest: 4, settings: "[limits]\nsettle = \"6s\"", steps: &[
        "expect.height = { at_least = 9, within = \"60s\" }",
        "tx = { node = \"honest-0\", power = { validator = \"refuses-0\", to = 1 } }",
        "expect.validators = { nodes = [\"group:honest\"], count = 5, within = \"60s\" }",
        "continue = true\nexpect.validators = { nodes = [\"stale-0\"], count = 5, within = \"10s\" }",
        "expect.progress = { blocks = 5, within = \"60s\" }",
        "tx = { node = \"refuses-0\", power = { validator = \"refuses-0\", to = 0 } }",
    ], rows: &[
        row("stale-0", false, "freeze@8", found("expect/validators", EXPECTATION, "stale-0", 8..=9, 0)),
        row("refuses-0", false, "freeze@8", of_the_network("expect/tx-refused", EXPECTATION)),
    ] },
    // Half of the power says nothing.
    Trial { name: "silent", honest: 2, settings: "[limits]\nsettle = \"2s\"\n[invariants]\nmax_stall = \"3s\"", steps: &["wait = \"8s\""], rows: &[
        row("liar-0", true, "silent@8", Some(Found {
            code: "liveness/stall", class: LIVENESS, node: None, heights: 8..=9, polls: 90,
        })),
        row("liar-1", true, "silent@8", None),
    ] },
    Trial { name: "deadlock", honest: 2, settings: "[limits]\nsettle = \"2s\"\n[invariants]\nmax_stall = \"3s\"", steps: &[
        "expect.height = { at_least = 3, within = \"60s\" }",
        "kill = { nodes = [\"honest-0\", \"honest-1\"], down = \"1s\" }",
        "wait = \"7s\"",
    ], rows: &[
        row("liar-0", true, "deadlock=0+1", Some(Found {
            code: "liveness/stall", class: LIVENESS, node: None, heights: 3..=30, polls: 0,
        })),
        row("liar-1", true, "deadlock=0+1", None),
        row("liar-2", true, "deadlock=0+1", None),
        row("liar-3", true, "deadlock=0+1", None),
        row("liar-4", true, "deadlock=0+1", None),
    ] },
    // Less than a third of the power lies in consensus: the chain has to bear it.
    Trial { name: "borne-votes", honest: 4, settings: "", steps: &["expect.progress = { blocks = 12, within = \"60s\" }"], rows: &[
        row("double-0", true, "equivocate-votes", None),
        row("keeps-0", true, "withhold-votes:honest-0", None),
        row("slow-0", true, "delay-votes=100ms", None),
    ] },
    Trial { name: "borne-proposals", honest: 5, settings: "", steps: &["expect.progress = { blocks = 12, within = \"60s\" }"], rows: &[
        row("double-0", true, "equivocate-proposals", None),
        row("keeps-0", true, "withhold-proposals:honest-0+honest-1", None),
        row("slow-0", true, "delay-proposals=100ms", None),
    ] },
    Trial { name: "borne-blocks", honest: 4, settings: "", steps: &["expect.progress = { blocks = 12, within = \"60s\" }"], rows: &[
        row("block-0", true, "bad-block", None),
        row("state-0", true, "bad-app-hash", None),
        row("stalls-0", true, "stall-as-proposer", None),
    ] },
];

impl Trial {
    /// The scenario, with its liars or with the same nodes behaving.
    fn scenario(&self, name: &str, lying: bool) -> String {
        let mut text = format!(
            "format = 1\nname = \"{name}\"\n{}\n[network]\nchain = \"devnode\"\n\
             [network.groups.honest]\nrole = \"validator\"\ncount = {}\n",
            self.settings, self.honest
        );
        // The nodes of a group are told the same.
        let mut groups: BTreeMap<&str, (usize, &Row)> = BTreeMap::new();
        for row in self.rows.iter().filter(|row| !row.node.starts_with("honest-")) {
            let (group, _) = row.node.rsplit_once('-').unwrap();
            groups.entry(group).or_insert((0, row)).0 += 1;
        }
        for (group, (count, row)) in groups {
            let role = if row.validator { "validator" } else { "full" };
            writeln!(text, "[network.groups.{group}]\nrole = \"{role}\"\ncount = {count}").unwrap();
            if lying && !row.order.starts_with("step:") {
                writeln!(text, "config = {{ misbehave = \"{}\" }}", row.order).unwrap();
            }
        }
        for step in self
            .steps
            .iter()
            .filter(|step| lying || !step.starts_with("misbehave ="))
        {
            // An upgrade to a lie becomes one to a setting that does no harm.
            let step = match step.split_once("config = { misbehave =") {
                Some((before, lie)) if !lying => {
                    let (_, after) = lie.split_once('}').unwrap();
                    format!("{before}config = {{ timeout_propose = \"700ms\" }}{after}")
                }
                _ => (*step).to_owned(),
            };
            writeln!(text, "[[steps]]\n{step}").unwrap();
        }
        text
    }
}

/// What is left of a run.
struct Ran {
    plan: Plan,
    records: Vec<Stamped>,
    report: Report,
    folder: PathBuf,
}

fn read(place: &Path, name: &str, shown: &str) -> Ran {
    let folder = place.join("runs").join(name);
    let (plan, records) = folder::read(&folder).unwrap_or_else(|error| panic!("{name}: {error}\n{shown}"));
    Ran {
        plan,
        records: records.map(Result::unwrap).collect(),
        report: folder::verdict(&folder)
            .unwrap()
            .unwrap_or_else(|| panic!("{name}: no verdict\n{shown}")),
        folder,
    }
}

impl Ran {
    /// How many polls after the begin of the lie the judge had found it. Polls that came late do not count.
    fn polls(&self, row: &Row, found: &Found) -> Option<u64> {
        let mut judge = Judge::new(&self.plan);
        let is_it = |finding: &Finding| found.is_called(&finding.code) && finding.node.as_deref() == found.node;
        let known = self
            .records
            .iter()
            .find(|record| judge.feed(record).iter().any(is_it))?;
        // The liar itself may be the first that is heard at its height.
        let begun = match self.begun(row) {
            Some(begun) => begun,
            None if row.order.contains('@') => known.at,
            None => return None,
        };
        let late = self
            .records
            .iter()
            .filter(|record| record.at >= begun && record.at <= known.at);
        let late = late.map(|stamped| match stamped.record {
            Record::Late { by, .. } => by.0,
            _ => 0,
        });
        let interval = (self.plan.network.block_time.0 / 3).clamp(50, 500);
        Some(known.at.since(begun + Ms(late.sum())).0.div_ceil(interval))
    }

    /// When somebody could hear the lie for the first time: another node has the height from which it is told, or the step has begun that asks for it.
    fn begun(&self, row: &Row) -> Option<Ms> {
        let at = |of: &dyn Fn(&Record) -> bool| {
            self.records
                .iter()
                .find(|record| of(&record.record))
                .map(|record| record.at)
        };
        if row.order.starts_with("step:") {
            let misbehaves = |id: &str| {
                self.plan
                    .fault(id)
                    .is_some_and(|fault| fault.kind.word() == "misbehave")
            };
            return at(
                &|record| matches!(record, Record::Fault { id, state: FaultState::Injected, .. } if misbehaves(id)),
            );
        }
        let height: u64 = row.order.rsplit_once('@')?.1.parse().ok()?;
        at(&|record| matches!(record, Record::Sample(sample) if sample.height >= height && sample.node != row.node))
    }

    /// Whether the log of some node has this text.
    fn logged(&self, text: &str) -> bool {
        let logs = std::fs::read_dir(self.folder.join("logs")).unwrap();
        logs.flatten()
            .any(|log| std::fs::read_to_string(log.path()).is_ok_and(|log| log.contains(text)))
    }

    /// The first node of those that behave which did not answer once.
    fn unheard(&self) -> Option<&Record> {
        let ready = self.records.iter().position(|record| record.record == Record::Ready)?;
        let silent = |record: &&Record| matches!(record, Record::Silent { node, .. } if node.starts_with("honest-"));
        self.records[ready..].iter().map(|stamped| &stamped.record).find(silent)
    }

    /// The longest time of the steps for which there is no sample of a node.
    fn longest_gap(&self, node: &str) -> Ms {
        let is_step = |stamped: &&Stamped| matches!(stamped.record, Record::Step { .. });
        let steps: Vec<Ms> = self.records.iter().filter(is_step).map(|stamped| stamped.at).collect();
        let (first, last) = (steps[0], steps[steps.len() - 1]);
        let of_it = |stamped: &&Stamped| matches!(&stamped.record, Record::Sample(sample) if sample.node == node);
        let heard = self
            .records
            .iter()
            .filter(of_it)
            .map(|stamped| stamped.at.clamp(first, last));
        let times: Vec<Ms> = [first].into_iter().chain(heard).chain([last]).collect();
        times.windows(2).map(|pair| pair[1].since(pair[0])).max().unwrap()
    }

    /// What the answers of some have cost of the samples of those that behave.
    fn costs(&self, trial: &Trial) -> Option<String> {
        if let Some(silent) = self.unheard() {
            return Some(format!("{silent:?}"));
        }
        (0..trial.honest).find_map(|at| {
            let gap = self.longest_gap(&format!("honest-{at}"));
            (gap > GAP).then(|| format!("none of honest-{at} for {gap}"))
        })
    }

    fn words(&self) -> String {
        let findings = self.report.findings.iter().map(|finding| {
            let Finding {
                code,
                node,
                height,
                seen,
                ..
            } = finding;
            format!("  {code} {} {height:?}: {seen}", node.as_deref().unwrap_or("-"))
        });
        format!("{}\n{}", self.report.verdict, findings.collect::<Vec<_>>().join("\n"))
    }
}

/// What some log says where a lie has an effect that nothing is found of.
fn trace(order: &str) -> Option<&'static str> {
    match order.split(['=', ':', '@']).next()? {
        "equivocate-votes" => Some("voted twice"),
        "bad-block" | "bad-app-hash" => Some("proposed block is invalid"),
        "stall-as-proposer" | "equivocate-proposals" => Some("new round"),
        "ignore-term" => Some("goes on although it was asked to end"),
        "crash-on-term" => Some("crashed at height"),
        _ => None,
    }
}

/// One line of the table, and what is wrong with it.
fn line(trial: &Trial, row: &Row, ran: &Ran) -> (String, Option<String>) {
    let order = row.order.trim_start_matches("step: ");
    let Some(found) = &row.found else {
        let line = format!("{order:<40} {:<12} {:<28} borne", row.node, "nothing");
        let missing = trace(order).filter(|text| !ran.logged(text));
        let wrong = missing.map(|text| {
            format!(
                "{}: nothing shows that {order} has an effect: no log has \"{text}\"",
                trial.name
            )
        });
        return (line, wrong);
    };
    let fits = |finding: &&Finding| {
        let height = finding.height.unwrap_or(0);
        found.is_called(&finding.code)
            && finding.class == found.class
            && finding.node.as_deref() == found.node
            && found.heights.contains(&height)
    };
    let seen = ran.report.findings.iter().find(fits);
    let polls = ran.polls(row, found);
    let late = found.polls > 0 && polls.is_none_or(|polls| polls > found.polls);
    let (mark, height) = match seen {
        Some(finding) => ("", finding.height),
        None => ("NOT ", None),
    };
    let of = |number: Option<u64>| number.map_or("-".to_owned(), |number| number.to_string());
    let line = format!(
        "{order:<40} {:<12} {:<28} {mark}found on {}, height {}, after {} polls (at most {})",
        row.node,
        found.code,
        found.node.unwrap_or("the network"),
        of(height),
        of(polls),
        of(Some(found.polls).filter(|polls| *polls > 0)),
    );
    let wrong = if seen.is_none() || late {
        Some(format!("{}: {line}\n{}", trial.name, ran.words()))
    } else {
        None
    };
    (line, wrong)
}

/// Findings on nodes that none is expected of.
fn slander(trial: &Trial, ran: &Ran) -> Option<String> {
    let expected: Vec<&Found> = trial.rows.iter().filter_map(|row| row.found.as_ref()).collect();
    let liars: BTreeSet<&str> = trial
        .rows
        .iter()
        .filter(|row| row.found.is_some())
        .map(|row| row.node)
        .collect();
    let deserved = |finding: &&Finding| match finding.node.as_deref() {
        // Where the network stands still nobody comes back.
        Some(_) if finding.code == "liveness/not-recovered" && expected.iter().any(|found| found.node.is_none()) => {
            true
        }
        // What one lie breaks of a node may be more than one promise.
        Some(node) => liars.contains(node) || expected.iter().any(|found| found.node == Some(node)),
        None => expected
            .iter()
            .any(|found| found.node.is_none() && found.code == finding.code),
    };
    let wrong = ran.report.findings.iter().find(|finding| !deserved(finding))?;
    Some(format!(
        "{}: {} is no fault of {:?}\n{}",
        trial.name,
        wrong.code,
        wrong.node,
        ran.words()
    ))
}

#[test]
#[ignore = "starts node processes; slow"]
fn each_liar_is_found_and_nobody_else() {
    assert!(chosen().next().is_some(), "TRIALNET_LIARS names no trial");
    let place = tempfile::tempdir().unwrap();
    let mut files = Vec::new();
    let mut write = |name: &str, text: &str| {
        let file = format!("{name}.toml");
        std::fs::write(place.path().join(&file), text).unwrap();
        files.push(file);
    };
    // Many networks differ in nothing but their liars, and have one twin.
    let mut twins: BTreeMap<String, String> = BTreeMap::new();
    for trial in chosen() {
        write(trial.name, &trial.scenario(trial.name, true));
        if trial.rows.iter().any(|row| row.found.is_some()) {
            let count = twins.len();
            twins
                .entry(trial.scenario("NAME", false))
                .or_insert_with(|| format!("twin-{count}"));
        }
    }
    for (text, name) in &twins {
        write(name, &text.replace("NAME", name));
    }
    let child = support::trialnet(place.path())
        .args(["run", "--jobs", SIDE_BY_SIDE, "--seed", "7", "--run-dir", "runs"])
        .args(&files)
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(place.path().join("err")).unwrap())
        .spawn()
        .unwrap();
    let (memory, shown) = (
        most_memory(child),
        std::fs::read_to_string(place.path().join("err")).unwrap(),
    );
    let mut wrong = Vec::new();
    println!("trialnet used at most {memory} MiB for {} networks", files.len());
    if memory >= 100 {
        wrong.push(format!("trialnet used {memory} MiB"));
    }
    println!("{:<40} {:<12} {:<28} outcome", "told", "node", "finding");
    for trial in chosen() {
        let ran = read(place.path(), trial.name, &shown);
        for row in trial.rows {
            let (line, problem) = line(trial, row, &ran);
            println!("{line}");
            wrong.extend(problem);
        }
        wrong.extend(slander(trial, &ran));
        if trial.name == "answers"
            && let Some(cost) = ran.costs(trial)
        {
            wrong.push(format!("what some answer costs the samples of others: {cost}"));
        }
        let borne = trial.rows.iter().all(|row| row.found.is_none());
        if borne && ran.report.verdict != Verdict::Passed {
            wrong.push(format!("{} does not pass: {}", trial.name, ran.words()));
        }
    }
    for name in twins.values() {
        let ran = read(place.path(), name, &shown);
        println!(
            "{:<40} {:<12} {:<28} {}",
            "nothing", name, "nothing", ran.report.verdict
        );
        if ran.report.verdict != Verdict::Passed {
            wrong.push(format!(
                "a network without liars does not pass: {}\n{}",
                ran.words(),
                twins.iter().find(|(_, known)| *known == name).unwrap().0
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
    let left: Vec<_> = std::fs::read_dir(place.path().join("state/runs"))
        .into_iter()
        .flatten()
        .flatten()
        .collect();
    assert!(left.is_empty(), "also who ignores SIGTERM has to go: {left:?}");
}

/// All trials, or those that are asked for.
fn chosen() -> impl Iterator<Item = &'static Trial> {
    let names = std::env::var("TRIALNET_LIARS").ok();
    let named = |names: &str, trial: &Trial| names.split(',').any(|name| name == trial.name);
    (TRIALS.iter()).filter(move |trial| names.as_deref().is_none_or(|names| named(names, trial)))
}

/// The most memory that a process had of its own until its end, in MiB.
fn most_memory(mut child: Child) -> u64 {
    let status = format!("/proc/{}/status", child.id());
    let mut most = 0;
    while child.try_wait().unwrap().is_none() {
        let text = std::fs::read_to_string(&status).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        let now = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
        most = most.max(now.unwrap_or(0) / 1024);
        std::thread::sleep(Duration::from_millis(50));
    }
    most
}

/// Codes that no misbehaviour of a devnode on this machine causes, with the file and the test that show them.
#[rustfmt::skip]
const ELSEWHERE: &[(&str, &str, &str)] = &[
    ("expect/balances", "tests/it/caught.rs", "money_that_nobody_gave_out"),
    // A file that expects a halt where a quorum is left is refused, and growth without one violates safety.
    ("expect/halt", "src/judge/tests/expectations.rs", "a_halt_where_a_quorum_is_left_is_a_wrong_expectation"),
    ("expect/load", "tests/it/engine.rs", "a_load_of_which_nothing_is_accepted_ends_the_steps_unless_it_says_continue"),
    ("expect/not-refused", "tests/it/engine.rs", "an_eviction_is_refused_as_expected_or_not"),
    ("liveness/restart", "src/judge/tests/invariants.rs", "a_restart_that_no_step_caused_is_found"),
    ("membership/refused", "tests/it/engine/membership.rs", "nobody_is_removed_of_whom_it_is_not_known_that_he_validates"),
    ("run/cut-off", "tests/it/caught.rs", "records_that_end_in_the_middle_can_be_judged"),
    ("run/interrupted", "src/judge/tests/evidence.rs", "an_interruption_does_not_hide_a_violation"),
    ("run/join", "tests/it/engine.rs", "a_join_that_takes_too_long_fails"),
    ("run/limit", "tests/it/engine.rs", "the_run_limit_ends_the_steps"),
    ("upgrade/genesis", "tests/it/engine/toy.rs", "a_node_that_keeps_its_genesis_fails_its_upgrade"),
    ("upgrade/plan", "tests/it/caught.rs", "a_plan_for_a_height_that_the_chain_has_passed"),
    ("upgrade/rollback-failed", "tests/it/engine/upgrade.rs", "the_way_back_may_fail_too"),
];

/// Every misbehaviour that there is stands in the table; so does every code that is not about trialnet itself, unless another test shows it.
#[test]
fn the_table_is_complete() {
    let orders = TRIALS
        .iter()
        .flat_map(|trial| trial.rows)
        .map(|row| row.order.trim_start_matches("step: "));
    let told: BTreeSet<&str> = orders
        .map(|order| order.split(['=', ':', '@']).next().unwrap())
        .collect();
    let all: BTreeSet<&str> = trialnet_model::misbehave::ALL
        .iter()
        .map(|known| known.name())
        .collect();
    assert_eq!(told, all);

    for (code, file, test) in ELSEWHERE {
        let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap();
        let body = text
            .split_once(&format!("fn {test}("))
            .and_then(|(_, rest)| rest.split_once("\n}\n"));
        assert!(
            body.is_some_and(|(body, _)| body.contains(code)),
            "{file}: no {test} that shows {code}"
        );
    }
    let shown = |code: &str| {
        let mut rows = TRIALS.iter().flat_map(|trial| trial.rows);
        rows.any(|row| row.found.as_ref().is_some_and(|found| found.is_called(code)))
            || ELSEWHERE.iter().any(|(known, ..)| *known == code)
    };
    let codes = trialnet_model::codes::findings::CODES.iter().map(|(code, ..)| *code);
    let missing: Vec<&str> = codes
        .filter(|code| !code.starts_with("infra/") && !code.starts_with("evidence/") && !shown(code))
        .collect();
    assert_eq!(missing, [""; 0], "give each a row, or name its test in ELSEWHERE");
}

/// A trialnet that got no processor for a while knows nothing of that time, and says so of itself.
#[test]
#[ignore = "starts node processes; depends on the wall clock"]
fn a_trialnet_that_stood_still_blames_itself() {
    use nix::sys::signal::{Signal, kill};

    let place = tempfile::tempdir().unwrap();
    let trial = Trial {
        name: "stood-still",
        honest: 4,
        settings: "[invariants]\nmax_stall = \"3s\"",
        steps: &["wait = \"8s\""],
        rows: &[],
    };
    std::fs::write(place.path().join("run.toml"), trial.scenario(trial.name, false)).unwrap();
    let child = support::trialnet(place.path())
        .args(["run", "run.toml", "--run-dir", "runs/stood-still"])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let pid = nix::unistd::Pid::from_raw(i32::try_from(child.id()).unwrap());
    let records = place.path().join("runs/stood-still/records.jsonl");
    let begun = std::time::Instant::now();
    while !std::fs::read_to_string(&records).is_ok_and(|text| text.contains("\"ready\"")) {
        assert!(begun.elapsed() < Duration::from_secs(60), "never ready");
        std::thread::sleep(Duration::from_millis(20));
    }
    kill(pid, Signal::SIGSTOP).unwrap();
    // Longer than any limit of the judge, shorter than the lease.
    std::thread::sleep(Duration::from_secs(5));
    kill(pid, Signal::SIGCONT).unwrap();
    let output = child.wait_with_output().unwrap();
    let ran = read(place.path(), trial.name, &String::from_utf8_lossy(&output.stderr));
    assert_eq!(ran.report.verdict, Verdict::Inconclusive, "{}", ran.words());
    assert!(
        ran.report
            .findings
            .iter()
            .all(|finding| finding.code.starts_with("evidence/")),
        "{}",
        ran.words()
    );
}
