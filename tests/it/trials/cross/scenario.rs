//! Writes the scenario of a cell.

use trialnet_model::quorum::ConsensusModel;

use super::behaviors::Start;
use super::cell::{Cell, VALIDATORS};
use super::contexts::{Effect, Need, Onset, Span, TARGET, Traffic};

/// The ID of the fault or the upgrade.
pub(super) const EVENT: &str = "event";
/// The name of the step at whose start a defect begins, unless it begins during the event.
pub(super) const ONSET: &str = "onset";

/// How many blocks are final before any defect begins.
const HISTORY: u64 = 6;
/// The keys of an upgrade to the second version.
const VERSION: &str = "to = '2.0', gate = { blocks = 2, within = '10s' }";

/// The simulated backend answers instead of these queries, so they only say which data the chain has.
const DEFINITION: &str = "\
signing_state = []
components.node = { binary = 'simulated', version = '1.0', ports = { rpc = 8080, p2p = 8081 } }
validator_id = '{{ node.name }}'
queries.height = '/height'
queries.peers = '/peers'
queries.version = '/version'
queries.syncing = '/syncing'
queries.validators = { request = '/validators' }
queries.block = { request = '/block/{{ height }}', hash = '/hash', parent = '/parent', state = '/state', txs = '/txs' }
queries.send_tx = { request = '/send/{{ tx.text }}' }
queries.tx = { request = '/tx/{{ hash }}', height = '/height', code = '/code' }
queries.read_key = '/key/{{ key }}'
";

/// Returns the scenario's text.
pub(super) fn write(cell: &Cell) -> String {
    let mut text = String::from("format = 2\nname = 'cross'\nsteps = [\n");
    for step in Steps::of(cell) {
        let step = step
            .replace("{target}", &format!("nodes = '{TARGET}'"))
            .replace("{culprit}", &format!("nodes = '{}'", cell.culprit))
            .replace("{version}", VERSION)
            .replace("{height}", &halt_height(cell).to_string())
            .replace("{until_final}", &(cell.finality_lag() + 3).to_string());
        text.extend(["  { ", &step, " },\n"]);
    }
    text += "]\ntimeouts.settle = '6s'\ninvariants.max_stall = '4s'\ninvariants.max_lag = 6\n";
    if cell.reports_finalized && !cell.has_epochs() {
        text += "invariants.max_finality_stall = '5s'\n";
    }
    if cell.load.traffic == Traffic::Constant {
        text.extend(["load = ", cell.load.table, "\n"]);
    }
    text + &write_network(cell)
}

/// Returns a height that the chain reaches only after the steps before the event.
fn halt_height(cell: &Cell) -> u64 {
    let ramp = if cell.load.traffic == Traffic::Ramp { 6 } else { 0 };
    let waits = cell.load.traffic == Traffic::ExpectedSteps || !cell.behavior.steps.is_empty();
    HISTORY + ramp + if waits { 20 } else { 8 }
}

fn write_network(cell: &Cell) -> String {
    let mut text = format!("[network]\nvalidators = {VALIDATORS}\nblock_time = '300ms'\n");
    match cell.event.need {
        Need::Devnode => return text + "chain = 'devnode'\nversion = '1.0'\n",
        Need::SmallVolumes => text += "persistence = 'memory'\n[backend.kubernetes]\nstorage = '16Mi'\n",
        Need::Nothing | Need::Pods => {}
    }
    text += "[versions.'2.0']\nbinary = 'simulated'\nreported_version = '2.0'\n";
    text.extend(["[network.chain]\nconsensus = '", cell.consensus.name, "'\n"]);
    let parameter = match cell.consensus.model {
        ConsensusModel::LongestChain { depth } => format!("depth = {depth}\n"),
        ConsensusModel::Gasper { slots_per_epoch } => format!("slots_per_epoch = {slots_per_epoch}\n"),
        // No wildcard, so that a new model leads here, and to its row in `CONSENSUS`.
        ConsensusModel::Bft | ConsensusModel::Clique | ConsensusModel::Raft | ConsensusModel::Unknown => String::new(),
    };
    text += &parameter;
    if cell.is_idle {
        text += "empty_blocks = false\n";
    }
    text += DEFINITION;
    if cell.reports_finalized {
        text += "queries.finalized = '/finalized'\n";
    }
    if cell.consensus.has_signers {
        text += "queries.signers = { request = '/signers/{{ height }}' }\n";
    }
    text
}

/// The steps of a cell, each as the keys of an inline table.
struct Steps<'a> {
    cell: &'a Cell,
    list: Vec<String>,
}

impl<'a> Steps<'a> {
    fn of(cell: &'a Cell) -> Vec<String> {
        let mut steps = Self { cell, list: Vec::new() };
        steps.add_history();
        steps.add_onset(Onset::Before);
        steps.add_tx("before", TARGET);
        steps.expect_tx("before");
        steps.add_event();
        steps.add_onset(Onset::After);
        steps.add_tx("after", TARGET);
        steps.expect_tx("after");
        steps.add_ending();
        steps.list
    }

    fn add(&mut self, steps: &[&str]) {
        self.list.extend(steps.iter().map(|&step| step.to_owned()));
    }

    fn expect_progress(&mut self, blocks: u64) {
        self.list
            .push(format!("expect.progress = {{ blocks = {blocks}, within = '20s' }}"));
    }

    /// Gives the chain final blocks and transactions that a defect can damage.
    fn add_history(&mut self) {
        self.add(self.cell.event.setup);
        if self.cell.event.span != Span::Upgrade {
            self.add(self.cell.behavior.setup);
        }
        let blocks = HISTORY + self.cell.finality_lag();
        if self.cell.load.traffic == Traffic::Ramp {
            self.add(&[
                &format!("id = 'ramp', background = true, load = {}", self.cell.load.table),
                // A ramp fails unless the chain sustains its first stage, so that stage is undisturbed.
                "wait = '3s'",
                &format!("expect.height = {{ at_least = {blocks}, within = '20s' }}"),
            ]);
            return;
        }
        self.add_tx("first", TARGET);
        self.expect_progress(blocks);
        self.expect_tx("first");
    }

    fn add_tx(&mut self, id: &str, node: &str) {
        if matches!(self.cell.load.traffic, Traffic::Steps | Traffic::ExpectedSteps) {
            self.list
                .push(format!("id = '{id}', tx = {{ value = '{id}=1', node = '{node}' }}"));
        }
    }

    fn expect_tx(&mut self, id: &str) {
        if self.cell.load.traffic == Traffic::ExpectedSteps {
            self.list.push(format!("expect.tx = {{ of = '{id}', within = '10s' }}"));
        }
    }

    fn add_onset(&mut self, onset: Onset) {
        if self.cell.onset != onset || self.cell.behavior.start == Start::End {
            return;
        }
        if onset != Onset::During {
            self.list.push(format!("name = '{ONSET}', wait = '100ms'"));
        }
        self.add(self.cell.behavior.steps);
        if onset == Onset::Before && self.cell.behavior.start != Start::Launch {
            self.expect_progress(2);
        }
    }

    fn add_event(&mut self) {
        let event = self.cell.event;
        let Some((first, others)) = event.steps.split_first() else {
            return;
        };
        self.list.push(format!("id = '{EVENT}', {first}"));
        self.add(others);
        let recovery = format!("expect.recovery = {{ of = '{EVENT}', within = '10s' }}");
        if event.span == Span::Brief {
            self.add(&[&recovery]);
        }
        self.add_onset(Onset::During);
        self.add_tx("during", "validator-0");
        if event.span == Span::UntilHealed {
            self.add(&["wait = '1500ms'", &format!("heal = '{EVENT}'"), &recovery]);
        }
        self.expect_tx("during");
    }

    fn add_ending(&mut self) {
        let Cell { event, onset, .. } = self.cell;
        let is_affected = self.cell.is_on_target() || event.span == Span::Upgrade;
        let has_restarted = *onset == Onset::Before && event.effect == Effect::Restarts && is_affected;
        if self.cell.behavior.start == Start::Restart && !has_restarted {
            self.add(&["restart = { {culprit} }"]);
        }
        self.expect_progress(4);
        if self.cell.load.traffic == Traffic::Ramp {
            self.add(&["join = { id = 'ramp', within = '20s' }"]);
        }
        if self.cell.behavior.start == Start::End {
            self.list.push(format!("name = '{ONSET}', wait = '1ms'"));
            self.add(self.cell.behavior.steps);
        }
    }
}
