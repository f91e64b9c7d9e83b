//! Scenarios made of episodes: something happens, and what must follow is expected.
//!
//! Not drawn, since all scripts are of devnodes, which the double plays:
//! - what only other chains have: keys that move (what a devnode has signed is no file of its own), jail, plans of a governance, state sync, balances, components;
//! - `attach`, and evictions that are refused: the double has no pods of others, and reckons no disruption budget;
//! - a `fill` below 100 %, of which the double's nodes end too; lies in consensus, of which it has none (`liars.rs` has them);
//! - other topologies, and a `matrix`: no episode is written for them.

mod changes;
mod fault_scope;
mod plants;

use std::collections::BTreeMap;

pub(super) use fault_scope::{RACES_A_FAULT, UNDER_FAULT};
pub(super) use plants::Planted;

/// Numbers that a seed gives, the same for ever.
pub(crate) struct Dice(u64);

impl Dice {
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

    /// From `least` to `most`, both included.
    pub(crate) fn from(&mut self, least: u64, most: u64) -> u64 {
        least + self.next() % (most - least + 1)
    }

    /// Once in so many times.
    fn once_in(&mut self, times: u64) -> bool {
        self.next().is_multiple_of(times)
    }

    pub(crate) fn one_of<T: Clone>(&mut self, all: &[T]) -> Option<T> {
        let at = usize::try_from(self.next()).unwrap() % all.len().max(1);
        all.get(at).cloned()
    }

    fn word(&mut self, all: &[&'static str]) -> &'static str {
        self.one_of(all).unwrap()
    }
}

/// What is written so far.
struct Pen<'a> {
    dice: &'a mut Dice,
    text: String,
    validators: u64,
    /// Who validates by now, with which power.
    powers: BTreeMap<String, u64>,
    full: bool,
    /// Nodes are pods: more can be done to them.
    pods: bool,
    block_time: &'static str,
    ids: u64,
    /// Faults that nobody has ended yet.
    held: Vec<String>,
    /// Background steps that nobody has joined yet.
    beside: Vec<String>,
    /// Whether a fault that ends by itself may still be on.
    loose: bool,
    /// Whether nobody has waited for a pod, which for the plan may be away however long the script waits.
    unawaited: bool,
    /// Whether an upgrade may have left a node out, so that a later one has no one version to go back to.
    mixed: bool,
    /// A node that has not been started.
    late: bool,
    /// The version that the nodes have, and how many there were.
    version: String,
    versions: u64,
}

/// Writes a scenario; with what has to be found where the script itself has something go wrong.
pub(super) fn script(dice: &mut Dice, pods: bool) -> (String, Option<Planted>) {
    let validators = dice.from(4, 7);
    let full = dice.from(0, 1);
    let late = dice.once_in(4);
    let lies = dice.once_in(4);
    let powers: Vec<u64> = if dice.once_in(3) {
        (0..validators).map(|_| dice.from(5, 12)).collect()
    } else {
        (0..validators).map(|_| 10).collect()
    };
    let block_time = dice.word(&["300ms", "500ms", "1s"]);
    // Only such volumes can be filled; and since they are lost with their pods, little else is done there.
    let small = pods && dice.once_in(8);
    let persistence = if small { "persistence = \"memory\"\n" } else { "" };
    let mut text = format!(
        "format = 1\nname = \"trial\"\n[network]\nchain = \"devnode\"\nversion = \"0.1.0\"\nblock_time = \"{block_time}\"\n\
         {persistence}[network.groups.validator]\nrole = \"validator\"\ncount = {validators}\npower = {powers:?}\n"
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
    if dice.once_in(6) {
        text += "[load]\nrate = 1\n";
    }
    text += "[limits]\nsettle = \"20s\"\n[invariants]\nmax_stall = \"6s\"\nmax_lag = 5\n";
    if !lies && !small && dice.once_in(8) {
        text += "[chaos]\nduration = \"12s\"\nevery = \"2s\"\nfor = [\"500ms\", \"2s\"]\nmargin = \"2s\"\nrecovery = \"20s\"\n\
                 kinds = { kill = 2, pause = 1, stop = 1, isolate = 1 }\n";
        text += "[[steps]]\nexpect.progress = { blocks = 10, within = \"60s\" }\n";
        if late {
            text += "[[steps]]\nstart = { nodes = [\"late-0\"] }\n";
        }
        return (text + "[[steps]]\nwait = \"12s\"\n", None);
    }
    let mut pen = Pen {
        dice,
        text,
        validators,
        powers: (0..).map(|at| format!("validator-{at}")).zip(powers).collect(),
        full: full > 0,
        pods,
        block_time,
        ids: 0,
        held: Vec::new(),
        beside: Vec::new(),
        loose: false,
        unawaited: false,
        mixed: false,
        late,
        version: "0.1.0".to_owned(),
        versions: 1,
    };
    if !small && pen.dice.once_in(16) {
        pen.upgrade_at_height();
    }
    for _ in 0..pen.dice.from(2, 5) {
        if small {
            pen.fill();
        } else {
            pen.episode();
        }
    }
    let planted = lies.then(|| pen.plant());
    pen.end();
    (pen.text, planted)
}

/// What can be done to pods alone.
fn pod_fault(at: u64, victim: &str, time: &str) -> String {
    match at {
        7 => format!("kill = {{ {victim}, how = \"delete\" }}"),
        8 => format!("kill = {{ {victim}, how = \"force-delete\" }}"),
        9 => format!("kill = {{ {victim}, how = \"evict\" }}"),
        10 => format!("kill = {{ {victim}, down = \"platform\" }}"),
        11 => format!("drain = {{ {victim}, for = \"{time}\" }}"),
        12 => format!("loss = {{ {victim}, percent = 20, for = \"{time}\" }}"),
        13 => format!("stress = {{ {victim}, cpu = 2, for = \"{time}\" }}"),
        14 => format!("read_only = {{ {victim}, for = \"{time}\" }}"),
        15 => format!("pause = {{ {victim}, for = \"{time}\", on_restart = \"drop\" }}"),
        16 => format!("isolate = {{ {victim}, for = \"{time}\", on_restart = \"drop\" }}"),
        _ => format!(
            "partition = {{ sides = [[\"validator-0\"], [\"!validator-0\"]], direction = \"one-way\", for = \"{time}\" }}"
        ),
    }
}

impl Pen<'_> {
    fn step(&mut self, words: &str) {
        self.text += "[[steps]]\n";
        let outlives_held = words.contains("background = true") && !self.held.is_empty();
        if words.contains("expect.") && (self.loose || outlives_held) {
            self.text += &["name = \"", RACES_A_FAULT, "\"\n"].concat();
        }
        self.text += words;
        self.text += "\n";
    }

    fn id(&mut self, word: &str) -> String {
        self.ids += 1;
        format!("{word}-{}", self.ids)
    }

    fn secs(&mut self, least: u64, most: u64) -> String {
        format!("{}ms", self.dice.from(least * 10, most * 10) * 100)
    }

    /// One validator, in one of the ways in which it can be named.
    fn victim(&mut self) -> String {
        let named = self.named();
        match self.dice.from(0, 5) {
            0 => "nodes = [\"group:validator\"], pick = \"1\"".to_owned(),
            1 => "nodes = [\"validator\"], pick = \"f\"".to_owned(),
            // Of all nodes, also of those that may lie later.
            2 if !self.text.contains("groups.liar") => "pick = \"1\"".to_owned(),
            _ => named,
        }
    }

    /// One validator by its name; where that may be one that is down or halted already, so that the fault would change nothing and be found for it, one that is not.
    fn named(&mut self) -> String {
        let node = self.dice.from(0, self.validators - 1);
        if self.all_free() {
            format!("nodes = [\"validator-{node}\"]")
        } else {
            "nodes = [\"group:validator\"], pick = \"1\"".to_owned()
        }
    }

    fn all_free(&self) -> bool {
        self.held.is_empty() && !self.loose
    }

    fn episode(&mut self) {
        match self.dice.from(0, 25) {
            0..=3 => self.strike(),
            4 => self.hold(),
            5 => self.release(),
            6 => self.halt(),
            7 => self.restart(),
            8 => self.again_and_again(),
            9 => self.transact(),
            10 => self.go_on_beside(),
            11 => self.upgrade(),
            12 => self.come_late(),
            13 | 14 => self.lose(),
            15 | 16 => self.membership(),
            17 => self.misbehave(),
            18 => self.delay(),
            19 => self.strike_leader(),
            20..=22 if self.pods => self.strike_platform(),
            24 | 25 => self.expect_progress_under_fault(),
            _ => {}
        }
        self.ask();
    }

    /// A fault that ends by itself.
    fn strike(&mut self) {
        let (id, victim, time) = (self.id("strike"), self.victim(), self.secs(1, 5));
        let more = if self.pods { 17 } else { 6 };
        let fault = match self.dice.from(0, more) {
            at @ 7.. => pod_fault(at, &victim, &time),
            0 => format!("kill = {{ {victim}, down = \"{time}\" }}"),
            1 => format!("pause = {{ {victim}, for = \"{time}\" }}"),
            2 => format!("stop = {{ {victim}, for = \"{time}\" }}"),
            3 => format!("isolate = {{ {victim}, for = \"{time}\" }}"),
            4 => format!("delay = {{ {victim}, latency = \"50ms\", for = \"{time}\" }}"),
            5 => format!("bandwidth = {{ {victim}, rate = \"2mbit\", for = \"{time}\" }}"),
            _ if !self.all_free() => format!("isolate = {{ {victim}, for = \"{time}\" }}"),
            _ => format!("partition = {{ sides = [[\"validator-0\"], [\"!validator-0\"]], for = \"{time}\" }}"),
        };
        let when = match self.dice.from(0, 5) {
            0 => format!("when = {{ after = \"{}\" }}\n", self.secs(1, 2)),
            1 => format!("when = {{ height = {}, within = \"60s\" }}\n", self.dice.from(2, 12)),
            _ => String::new(),
        };
        self.step(&format!("{when}id = \"{id}\"\n{fault}"));
        if self.dice.once_in(3) {
            self.loose = true;
            self.unawaited |= self.pods;
        } else {
            self.recover(&id);
        }
    }

    /// A fault, given by its word and keys, that lasts a while; and the recovery from it.
    fn suffer(&mut self, word: &str, keys: &str) {
        let (id, time) = (self.id("suffer"), self.secs(1, 5));
        self.step(&format!("id = \"{id}\"\n{word} = {{ {keys}, for = \"{time}\" }}"));
        self.recover(&id);
    }

    fn fill(&mut self) {
        let victim = self.named();
        self.suffer("fill", &format!("{victim}, percent = 100"));
        self.ask();
    }

    /// Links are slow, and not all alike.
    fn delay(&mut self) {
        self.calm();
        let keys = self.dice.word(&[
            "between = [[\"validator-0\"], [\"validator-1\", \"validator-2\"]], latency = \"60ms\"",
            "nodes = [\"group:validator\"], latency = \"50ms\", jitter = \"10ms\"",
            "regions = { eu = [\"validator-0\", \"validator-1\"], us = [\"validator-2\"], ap = [\"validator-3\"] }, \
             latency = { eu-us = \"30ms\", eu-ap = \"70ms\", us-ap = \"50ms\" }",
        ]);
        self.suffer("delay", keys);
    }

    fn strike_leader(&mut self) {
        self.calm();
        let word = self.dice.word(&["pause", "stop", "isolate"]);
        self.suffer(word, "nodes = [\"group:validator\"], pick = \"leader\"");
    }

    /// Something happens to the machine of a pod, or to its memory.
    fn strike_platform(&mut self) {
        self.calm();
        let ways = [
            ("cordon", ""),
            ("machine", ", how = \"stop\""),
            ("machine", ", how = \"pause\""),
            ("stress", ", memory = \"32Mi\""),
        ];
        let (victim, (word, more)) = (self.named(), self.dice.one_of(&ways).unwrap());
        self.suffer(word, &format!("{victim}{more}"));
    }

    fn recover(&mut self, id: &str) {
        self.step(&format!("expect.recovery = {{ of = \"{id}\", within = \"60s\" }}"));
    }

    /// A fault that lasts until somebody ends it.
    fn hold(&mut self) {
        let (id, victim) = (self.id("hold"), self.victim());
        let word = self.dice.word(&["kill", "pause", "stop", "isolate"]);
        self.step(&format!("id = \"{id}\"\n{word} = {{ {victim} }}"));
        self.held.push(id);
    }

    fn release_all(&mut self) {
        while !self.held.is_empty() {
            self.release();
        }
    }

    /// Until nothing that was done before has any effect.
    fn calm(&mut self) {
        self.release_all();
        // What came before may still be on its way back, and then nobody can say what this does.
        let quiet = self.secs(5, 8);
        self.step(&format!("wait = \"{quiet}\""));
        self.loose = false;
    }

    /// A validator misbehaves for a while in a way that its chain bears, or that its order excuses.
    fn misbehave(&mut self) {
        let (id, victim, time) = (self.id("odd"), self.named(), self.secs(1, 5));
        let ways = [
            "hang",
            "freeze",
            "lag",
            "stall-as-proposer",
            "delay-votes=50ms",
            "bad-block",
            "crash",
        ];
        let how = self.dice.word(&ways);
        self.step(&format!(
            "id = \"{id}\"\nmisbehave = {{ {victim}, how = \"{how}\", for = \"{time}\" }}"
        ));
        self.recover(&id);
    }

    fn release(&mut self) {
        if let Some(id) = self.held.pop() {
            self.step(&format!("heal = [\"{id}\"]"));
            self.recover(&id);
        }
    }

    /// More than the chain bears.
    fn halt(&mut self) {
        self.calm();
        // At least three blocks, or it is no evidence.
        let (id, time) = (self.id("halt"), self.secs(3, 5));
        let fault = match self.dice.from(0, 3) {
            0 => "kill = { nodes = [\"group:validator\"], pick = \"f+1\" }".to_owned(),
            1 => "pause = { nodes = [\"group:validator\"], pick = \"f+1\" }".to_owned(),
            2 => "isolate = { nodes = [\"group:validator\"], pick = \"f+1\" }".to_owned(),
            _ => "partition = { sides = [[\"validator-0\", \"validator-1\"], [\"validator-2\", \"validator-3\"]], others = \"alone\" }".to_owned(),
        };
        self.step(&format!("id = \"{id}\"\n{fault}"));
        self.step(&format!("expect.halt = {{ of = \"{id}\", for = \"{time}\" }}"));
        self.step(&format!("heal = [\"{id}\"]"));
        self.recover(&id);
    }

    fn restart(&mut self) {
        let (id, victim) = (self.id("restart"), self.named());
        self.step(&format!("id = \"{id}\"\nrestart = {{ {victim} }}"));
        self.recover(&id);
    }

    fn again_and_again(&mut self) {
        let (id, victim) = (self.id("again"), self.named());
        let word = self.dice.word(&["pause", "isolate", "stop"]);
        let times = self.dice.from(2, 3);
        self.step(&format!(
            "id = \"{id}\"\n{word} = {{ {victim}, for = \"1s\", every = \"6s\", times = {times} }}"
        ));
        self.recover(&id);
    }

    fn transact(&mut self) {
        let id = self.id("tx");
        self.step(&format!("id = \"{id}\"\ntx = {{ value = \"key={}\" }}", self.ids));
        if self.held.is_empty() {
            self.step(&format!("expect.tx = {{ of = \"{id}\", within = \"60s\" }}"));
        }
    }

    fn go_on_beside(&mut self) {
        let id = self.id("beside");
        let time = self.secs(1, 4);
        let what = match self.dice.from(0, 2) {
            0 => format!(
                "load = {{ rate = 2, for = \"{time}\", nodes = [\"validator-0\", \"validator-1\", \"validator-2\"] }}"
            ),
            1 => format!("wait = \"{time}\""),
            _ => "expect.progress = { blocks = 2, within = \"90s\" }".to_owned(),
        };
        self.step(&format!("id = \"{id}\"\nbackground = true\n{what}"));
        self.beside.push(id);
    }

    /// A question to which the answer is known.
    fn ask(&mut self) {
        let question = match self.dice.from(0, 13) {
            0 => "expect.progress = { blocks = 3, within = \"60s\" }",
            1 => "expect.height = { at_least = 3, within = \"60s\" }",
            // No run is that long.
            2 => match self.block_time {
                "300ms" => "expect.height = { at_most = 1990 }",
                "500ms" => "expect.height = { at_most = 1190 }",
                _ => "expect.height = { at_most = 590 }",
            },
            3 => "expect.restarts = { nodes = [\"all\"], at_most = 0 }",
            4 => "expect.restarts = { at_least = 1, never = true }",
            5 => "expect.height = { at_least = 1000000, never = true }",
            6 if self.held.is_empty() => {
                "expect.height = { nodes = [\"group:validator\"], at_least = 3, within = \"90s\" }"
            }
            7 => "wait = \"700ms\"",
            8 if self.all_free() => "expect.peers = { nodes = [\"group:validator\"], at_least = 3, within = \"60s\" }",
            9 => "expect.log = { nodes = [\"group:validator\"], contains = \"what nobody says\", never = true }",
            10 => "expect.validators = { count = 1, never = true }",
            _ => return,
        };
        let first = if question.contains("all") && self.late {
            ""
        } else {
            question
        };
        if !first.is_empty() {
            self.step(first);
        }
    }

    fn end(&mut self) {
        for id in std::mem::take(&mut self.beside) {
            self.step(&format!("join = {{ id = \"{id}\", within = \"120s\" }}"));
        }
        // Some faults are left to the end of the run.
        if self.dice.once_in(2) {
            self.release_all();
        }
        self.come_late();
        // Time enough for whatever is wrong to show.
        self.step("wait = \"12s\"");
    }
}
