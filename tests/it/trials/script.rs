//! Generates random scenarios from episodes. An episode is an action followed by the expectations that must hold after
//! it.
//!
//! All scenarios use devnodes, simulated by the in-memory backend, so these features are not generated:
//! - features of other chains: key moves (a devnode has no separate signing state file), jailing, governance upgrade
//!   plans, state sync, balances, components;
//! - `attach` and blocked evictions: the backend has no attached pods or disruption budgets;
//! - a `disk_fill` below 100 %, which also makes the simulated nodes exit;
//! - Byzantine consensus behavior, because consensus is not simulated (see `byzantine.rs`);
//! - other topologies and `matrix`, which have no episodes.

mod changes;
mod fault_scope;
mod plants;

use std::collections::BTreeMap;

pub(super) use fault_scope::{RACES_A_FAULT, UNDER_FAULT};
pub(super) use plants::Planted;

/// A seeded random number generator whose sequence never changes.
pub(crate) struct SeededRng(u64);

impl SeededRng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ 0xD1B5_4A32_D192_ED03)
    }

    /// SplitMix64.
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number in `least..=most`.
    pub(crate) fn range(&mut self, least: u64, most: u64) -> u64 {
        least + self.next() % (most - least + 1)
    }

    /// Returns true with probability 1/`times`.
    fn once_in(&mut self, times: u64) -> bool {
        self.next().is_multiple_of(times)
    }

    pub(crate) fn one_of<T: Clone>(&mut self, all: &[T]) -> Option<T> {
        let at = usize::try_from(self.next()).unwrap() % all.len().max(1);
        all.get(at).cloned()
    }

    fn pick_str(&mut self, all: &[&'static str]) -> &'static str {
        self.one_of(all).unwrap()
    }
}

/// A scenario under construction.
struct ScenarioWriter<'a> {
    rng: &'a mut SeededRng,
    text: String,
    validators: u64,
    /// The current validators and their voting power.
    powers: BTreeMap<String, u64>,
    full: bool,
    /// Whether the nodes are pods, which support more kinds of fault.
    pods: bool,
    block_time: &'static str,
    ids: u64,
    /// The faults that have not been healed yet.
    unhealed: Vec<String>,
    /// The background steps that have not been joined yet.
    unjoined: Vec<String>,
    /// Whether a timed fault may still be active.
    timed_fault_pending: bool,
    /// Whether a pod's recovery was never awaited. Validation then assumes that the pod may still be down, however long
    /// the scenario waits.
    unawaited: bool,
    /// Whether an upgrade may have skipped a node, so that a later upgrade has no single version to roll back to.
    mixed: bool,
    /// Whether `late-0` has yet to be started.
    late: bool,
    /// The nodes' current version; `versions` counts the versions so far.
    version: String,
    versions: u64,
}

/// Generates a scenario. If it contains a planted failure, also returns the expected finding.
pub(super) fn generate_scenario(rng: &mut SeededRng, pods: bool) -> (String, Option<Planted>) {
    let validators = rng.range(4, 7);
    let full = rng.range(0, 1);
    let late = rng.once_in(4);
    let lies = rng.once_in(4);
    let powers: Vec<u64> = if rng.once_in(3) {
        (0..validators).map(|_| rng.range(5, 12)).collect()
    } else {
        (0..validators).map(|_| 10).collect()
    };
    let block_time = rng.pick_str(&["300ms", "500ms", "1s"]);
    // Only in-memory volumes can be filled. They are lost with their pods, so these scenarios use few other faults.
    let small = pods && rng.once_in(8);
    let persistence = if small { "persistence = \"memory\"\n" } else { "" };
    let mut text = format!(
        "format = 2\nname = \"trial\"\n[network]\nchain = \"devnode\"\nversion = \"0.1.0\"\nblock_time = \
         \"{block_time}\"\n{persistence}[network.groups.validator]\nrole = \"validator\"\ncount = {validators}\npower \
         = {powers:?}\n"
    );
    if pods {
        text += "resources = { memory_limit = \"512Mi\" }\n";
    }
    if full > 0 {
        text += "[network.groups.full]\nrole = \"full\"\n";
    }
    if late {
        text += "[network.groups.late]\nrole = \"full\"\nstart = \"manual\"\n";
    }
    if lies {
        text += "[network.groups.liar]\nrole = \"full\"\n";
    }
    if small {
        text += "[backend.kubernetes]\nstorage = \"16Mi\"\n";
    }
    if rng.once_in(6) {
        text += "[load]\nrate = 1\n";
    }
    text += "[timeouts]\nsettle = \"20s\"\n[invariants]\nmax_stall = \"6s\"\nmax_lag = 5\n";
    if !lies && !small && rng.once_in(8) {
        text += "[chaos]\nduration = \"16s\"\nevery = \"4s\"\nfor = [\"500ms\", \"2s\"]\nmargin = \"2s\"\nrecovery = \
             \"20s\"\nkinds = { kill = 2, pause = 1, stop = 1, isolate = 1 }\n";
        text += "[[steps]]\nexpect.progress = { blocks = 10, within = \"60s\" }\n";
        if late {
            text += "[[steps]]\nstart = { nodes = [\"late-0\"] }\n";
        }
        return (text + "[[steps]]\nwait = \"12s\"\n", None);
    }
    let mut writer = ScenarioWriter {
        rng,
        text,
        validators,
        powers: (0..).map(|at| format!("validator-{at}")).zip(powers).collect(),
        full: full > 0,
        pods,
        block_time,
        ids: 0,
        unhealed: Vec::new(),
        unjoined: Vec::new(),
        timed_fault_pending: false,
        unawaited: false,
        mixed: false,
        late,
        version: "0.1.0".to_owned(),
        versions: 1,
    };
    if !small && writer.rng.once_in(16) {
        writer.upgrade_at_height();
    }
    for _ in 0..writer.rng.range(2, 5) {
        if small {
            writer.fill();
        } else {
            writer.episode();
        }
    }
    let planted = lies.then(|| writer.plant());
    writer.finish();
    (writer.text, planted)
}

/// Returns a fault that only pods support.
fn pod_fault(at: u64, victim: &str, time: &str) -> String {
    match at {
        7 => format!("kill = {{ {victim}, method = \"delete\" }}"),
        8 => format!("kill = {{ {victim}, method = \"force-delete\" }}"),
        9 => format!("kill = {{ {victim}, method = \"evict\" }}"),
        10 => format!("kill = {{ {victim}, restart = \"kubelet\" }}"),
        11 => format!("drain = {{ {victim}, for = \"{time}\" }}"),
        12 => format!("packet_loss = {{ {victim}, percent = 20, for = \"{time}\" }}"),
        13 => format!("stress = {{ {victim}, cpu = 2, for = \"{time}\" }}"),
        14 => format!("disk_read_only = {{ {victim}, for = \"{time}\" }}"),
        15 => format!("pause = {{ {victim}, for = \"{time}\", on_restart = \"drop\" }}"),
        16 => format!("isolate = {{ {victim}, for = \"{time}\", on_restart = \"drop\" }}"),
        _ => format!(
            "partition = {{ sides = [[\"validator-0\"], [\"!validator-0\"]], direction = \"one-way\", for = \
             \"{time}\" }}"
        ),
    }
}

impl ScenarioWriter<'_> {
    fn step(&mut self, body: &str) {
        self.text += "[[steps]]\n";
        let outlives_held = body.contains("background = true") && !self.unhealed.is_empty();
        if body.contains("expect.") && (self.timed_fault_pending || outlives_held) {
            self.text += &["name = \"", RACES_A_FAULT, "\"\n"].concat();
        }
        self.text += body;
        self.text += "\n";
    }

    fn id(&mut self, prefix: &str) -> String {
        self.ids += 1;
        format!("{prefix}-{}", self.ids)
    }

    fn secs(&mut self, least: u64, most: u64) -> String {
        format!("{}ms", self.rng.range(least * 10, most * 10) * 100)
    }

    /// Returns a random selector for one validator.
    fn victim(&mut self) -> String {
        let named = self.named_victim();
        match self.rng.range(0, 5) {
            0 => "nodes = [\"group:validator\"], pick = \"1\"".to_owned(),
            1 => "nodes = [\"validator\"], pick = \"f\"".to_owned(),
            // This picks among all nodes, so it is used only if no node is reserved for planted misbehavior.
            2 if !self.text.contains("groups.liar") => "pick = \"1\"".to_owned(),
            _ => named,
        }
    }

    /// Returns a selector that names one validator. If a validator may already be down or paused, uses `pick` instead,
    /// because a fault on that node would be reported as having no effect.
    fn named_victim(&mut self) -> String {
        let node = self.rng.range(0, self.validators - 1);
        if self.has_no_active_faults() {
            format!("nodes = [\"validator-{node}\"]")
        } else {
            "nodes = [\"group:validator\"], pick = \"1\"".to_owned()
        }
    }

    fn has_no_active_faults(&self) -> bool {
        self.unhealed.is_empty() && !self.timed_fault_pending
    }

    fn episode(&mut self) {
        match self.rng.range(0, 25) {
            0..=3 => self.timed_fault(),
            4 => self.untimed_fault(),
            5 => self.heal_last(),
            6 => self.halt(),
            7 => self.restart(),
            8 => self.repeated_fault(),
            9 => self.transact(),
            10 => self.background_step(),
            11 => self.upgrade(),
            12 => self.start_late_node(),
            13 | 14 => self.lose_data(),
            15 | 16 => self.membership(),
            17 => self.misbehave(),
            18 => self.delay(),
            19 => self.fault_leader(),
            20..=22 if self.pods => self.kubernetes_fault(),
            24 | 25 => self.expect_progress_under_fault(),
            _ => {}
        }
        self.passing_step();
    }

    /// Adds a timed fault.
    fn timed_fault(&mut self) {
        let (id, victim, time) = (self.id("fault"), self.victim(), self.secs(1, 5));
        let more = if self.pods { 17 } else { 6 };
        let fault = match self.rng.range(0, more) {
            // A partition has no effect if validator-0 is down.
            6 | 17 if !self.has_no_active_faults() => format!("isolate = {{ {victim}, for = \"{time}\" }}"),
            at @ 7.. => pod_fault(at, &victim, &time),
            0 => format!("kill = {{ {victim}, for = \"{time}\" }}"),
            1 => format!("pause = {{ {victim}, for = \"{time}\" }}"),
            2 => format!("stop = {{ {victim}, for = \"{time}\" }}"),
            3 => format!("isolate = {{ {victim}, for = \"{time}\" }}"),
            4 => format!("delay = {{ {victim}, latency = \"50ms\", for = \"{time}\" }}"),
            5 => format!("bandwidth = {{ {victim}, rate = \"2mbit\", for = \"{time}\" }}"),
            _ => format!("partition = {{ sides = [[\"validator-0\"], [\"!validator-0\"]], for = \"{time}\" }}"),
        };
        let when = match self.rng.range(0, 5) {
            0 => format!("when = {{ after = \"{}\" }}\n", self.secs(1, 2)),
            1 => format!("when = {{ height = {}, within = \"60s\" }}\n", self.rng.range(2, 12)),
            _ => String::new(),
        };
        self.step(&format!("{when}id = \"{id}\"\n{fault}"));
        if self.rng.once_in(3) {
            self.timed_fault_pending = true;
            self.unawaited |= self.pods;
        } else {
            self.expect_recovery(&id);
        }
    }

    /// Adds a timed fault of the given kind and keys, and expects recovery from it.
    fn inject_and_recover(&mut self, kind: &str, keys: &str) {
        let (id, time) = (self.id("suffer"), self.secs(1, 5));
        self.step(&format!("id = \"{id}\"\n{kind} = {{ {keys}, for = \"{time}\" }}"));
        self.expect_recovery(&id);
    }

    fn fill(&mut self) {
        let victim = self.named_victim();
        self.inject_and_recover("disk_fill", &format!("{victim}, percent = 100"));
        self.passing_step();
    }

    /// Adds a delay that differs between links.
    fn delay(&mut self) {
        self.settle();
        let keys = self.rng.pick_str(&[
            "between = [[\"validator-0\"], [\"validator-1\", \"validator-2\"]], latency = \"60ms\"",
            "nodes = [\"group:validator\"], latency = \"50ms\", jitter = \"10ms\"",
            "regions = { eu = [\"validator-0\", \"validator-1\"], us = [\"validator-2\"], ap = [\"validator-3\"] }, \
             latency = { eu-us = \"30ms\", eu-ap = \"70ms\", us-ap = \"50ms\" }",
        ]);
        self.inject_and_recover("delay", keys);
    }

    fn fault_leader(&mut self) {
        self.settle();
        let kind = self.rng.pick_str(&["pause", "stop", "isolate"]);
        self.inject_and_recover(kind, "nodes = [\"group:validator\"], pick = \"leader\"");
    }

    /// Adds a cluster node fault or memory stress.
    fn kubernetes_fault(&mut self) {
        self.settle();
        let faults = [
            ("cordon", ""),
            ("node_failure", ", method = \"stop\""),
            ("node_failure", ", method = \"pause\""),
            ("stress", ", memory = \"32Mi\""),
        ];
        let (victim, (kind, more)) = (self.named_victim(), self.rng.one_of(&faults).unwrap());
        self.inject_and_recover(kind, &format!("{victim}{more}"));
    }

    fn expect_recovery(&mut self, id: &str) {
        self.step(&format!("expect.recovery = {{ of = \"{id}\", within = \"60s\" }}"));
    }

    /// Adds a fault that lasts until it is healed.
    fn untimed_fault(&mut self) {
        let (id, victim) = (self.id("hold"), self.victim());
        let kind = self.rng.pick_str(&["kill", "pause", "stop", "isolate"]);
        self.step(&format!("id = \"{id}\"\n{kind} = {{ {victim} }}"));
        self.unhealed.push(id);
    }

    fn heal_all(&mut self) {
        while !self.unhealed.is_empty() {
            self.heal_last();
        }
    }

    /// Heals all faults and waits until their effects are gone.
    fn settle(&mut self) {
        self.heal_all();
        // A node that is still recovering would make the result of the next episode unpredictable.
        let quiet = self.secs(5, 8);
        self.step(&format!("wait = \"{quiet}\""));
        self.timed_fault_pending = false;
    }

    /// Adds timed misbehavior that the chain tolerates or that the declared fault explains.
    fn misbehave(&mut self) {
        let (id, victim, time) = (self.id("odd"), self.named_victim(), self.secs(1, 5));
        let behaviors = [
            "hang",
            "freeze",
            "lag",
            "stall-as-proposer",
            "delay-votes=50ms",
            "bad-block",
            "crash",
        ];
        let behavior = self.rng.pick_str(&behaviors);
        self.step(&format!(
            "id = \"{id}\"\nmisbehave = {{ {victim}, behavior = \"{behavior}\", for = \"{time}\" }}"
        ));
        self.expect_recovery(&id);
    }

    fn heal_last(&mut self) {
        if let Some(id) = self.unhealed.pop() {
            self.step(&format!("heal = [\"{id}\"]"));
            self.expect_recovery(&id);
        }
    }

    /// Adds a fault that halts the chain.
    fn halt(&mut self) {
        self.settle();
        // A halt shorter than three block times proves nothing.
        let (id, time) = (self.id("halt"), self.secs(3, 5));
        let fault = match self.rng.range(0, 3) {
            0 => "kill = { nodes = [\"group:validator\"], pick = \"f+1\" }".to_owned(),
            1 => "pause = { nodes = [\"group:validator\"], pick = \"f+1\" }".to_owned(),
            2 => "isolate = { nodes = [\"group:validator\"], pick = \"f+1\" }".to_owned(),
            _ => "partition = { sides = [[\"validator-0\", \"validator-1\"], [\"validator-2\", \"validator-3\"]], \
                 others = \"alone\" }"
                .to_owned(),
        };
        self.step(&format!("id = \"{id}\"\n{fault}"));
        self.step(&format!("expect.halt = {{ of = \"{id}\", for = \"{time}\" }}"));
        self.step(&format!("heal = [\"{id}\"]"));
        self.expect_recovery(&id);
    }

    fn restart(&mut self) {
        let (id, victim) = (self.id("restart"), self.named_victim());
        self.step(&format!("id = \"{id}\"\nrestart = {{ {victim} }}"));
        self.expect_recovery(&id);
    }

    fn repeated_fault(&mut self) {
        let (id, victim) = (self.id("again"), self.named_victim());
        let kind = self.rng.pick_str(&["pause", "isolate", "stop"]);
        let times = self.rng.range(2, 3);
        self.step(&format!(
            "id = \"{id}\"\n{kind} = {{ {victim}, for = \"1s\", every = \"6s\", times = {times} }}"
        ));
        self.expect_recovery(&id);
    }

    fn transact(&mut self) {
        let id = self.id("tx");
        self.step(&format!("id = \"{id}\"\ntx = {{ value = \"key={}\" }}", self.ids));
        if self.unhealed.is_empty() {
            self.step(&format!("expect.tx = {{ of = \"{id}\", within = \"60s\" }}"));
        }
    }

    fn background_step(&mut self) {
        let id = self.id("beside");
        let time = self.secs(1, 4);
        let what = match self.rng.range(0, 2) {
            0 => format!(
                "load = {{ rate = 2, for = \"{time}\", nodes = [\"validator-0\", \"validator-1\", \"validator-2\"] }}"
            ),
            1 => format!("wait = \"{time}\""),
            _ => "expect.progress = { blocks = 2, within = \"90s\" }".to_owned(),
        };
        self.step(&format!("id = \"{id}\"\nbackground = true\n{what}"));
        self.unjoined.push(id);
    }

    /// Adds a step that is known to succeed.
    fn passing_step(&mut self) {
        let step = match self.rng.range(0, 13) {
            0 => "expect.progress = { blocks = 3, within = \"60s\" }",
            1 => "expect.height = { at_least = 3, within = \"60s\" }",
            // No run lasts long enough to reach these heights.
            2 => match self.block_time {
                "300ms" => "expect.height = { at_most = 1990 }",
                "500ms" => "expect.height = { at_most = 1190 }",
                _ => "expect.height = { at_most = 590 }",
            },
            3 => "expect.restarts = { nodes = [\"all\"], at_most = 0 }",
            4 => "expect.restarts = { at_least = 1, never = true }",
            5 => "expect.height = { at_least = 1000000, never = true }",
            6 if self.unhealed.is_empty() => {
                "expect.height = { nodes = [\"group:validator\"], at_least = 3, within = \"90s\" }"
            }
            7 => "wait = \"700ms\"",
            8 if self.has_no_active_faults() => {
                "expect.peers = { nodes = [\"group:validator\"], at_least = 3, within = \"60s\" }"
            }
            9 => "expect.log = { nodes = [\"group:validator\"], contains = \"never logged\", never = true }",
            10 => "expect.validators = { equals = 1, never = true }",
            _ => return,
        };
        let first = if step.contains("all") && self.late { "" } else { step };
        if !first.is_empty() {
            self.step(first);
        }
    }

    fn finish(&mut self) {
        for id in std::mem::take(&mut self.unjoined) {
            self.step(&format!("join = {{ id = \"{id}\", within = \"120s\" }}"));
        }
        // Sometimes leave faults active until the end of the run.
        if self.rng.once_in(2) {
            self.heal_all();
        }
        self.start_late_node();
        // Leave enough time for any defect to be detected.
        self.step("wait = \"12s\"");
    }
}
