//! Writes the run directory of a passing run of any size, as the engine would record it, without running a network.

use std::io::{self, BufWriter, Write as _};
use std::path::Path;

use fs_err as fs;

use super::trialnet;
use crate::command::read_output;

/// The Unix time at which each run begins, in milliseconds.
pub(super) const START: u64 = 1_795_000_000_000;
const BLOCK_MS: usize = 600;
/// The number of blocks during a fault, in the recovery from it, and in the recovery after the last step.
const PHASE_BLOCKS: usize = 4;

/// Returns `count` times four steps: a fault, progress under it, its heal, and the recovery from it.
pub(super) fn fault_steps(count: usize) -> String {
    let round = (0..count).map(|number| {
        format!(
            "[[steps]]\nid = \"fault-{number}\"\ndelay = {{ nodes = \"validator-0\", latency = \"10ms\" }}\n\
             [[steps]]\nexpect.progress = {{ blocks = 1 }}\n\
             [[steps]]\nheal = \"fault-{number}\"\n[[steps]]\nexpect.recovery = {{}}\n"
        )
    });
    round.collect()
}

/// The size of a run on devnodes.
#[derive(Clone, Copy)]
pub(super) struct SyntheticRun {
    pub(super) validators: usize,
    pub(super) full_nodes: usize,
    /// The number of faults, each with its [steps](fault_steps).
    pub(super) faults: usize,
    /// The number of blocks of the `wait` step that follows them.
    pub(super) blocks: usize,
}

impl SyntheticRun {
    /// Writes the scenario, the plan and the records into `run_dir`, which is created if necessary.
    pub(super) fn write(&self, run_dir: &Path) -> io::Result<()> {
        fs::create_dir_all(run_dir)?;
        let file = run_dir.join("scenario.toml");
        fs::write(&file, self.scenario())?;
        let plan = read_output(trialnet().args(["plan", "--json", "--seed", "1"]).arg(&file));
        fs::write(run_dir.join("plan.json"), plan.map_err(io::Error::other)?)?;
        let validators = (0..self.validators).map(|number| format!("validator-{number}"));
        let full_nodes = (0..self.full_nodes).map(|number| format!("full-{number}"));
        let mut records = RecordWriter {
            file: BufWriter::new(fs::File::create(run_dir.join("records.jsonl"))?),
            nodes: validators.chain(full_nodes).collect(),
            now: 0,
            height: 0,
            step: 0,
        };
        records.write_run(self)
    }

    fn scenario(&self) -> String {
        let full_nodes = match self.full_nodes {
            0 => String::new(),
            count => format!("groups.full = {{ role = \"full\", count = {count} }}\n"),
        };
        format!(
            "[network]\nchain = \"devnode\"\nblock_time = \"{BLOCK_MS}ms\"\n\
             groups.validator = {{ role = \"validator\", count = {} }}\n{full_nodes}\
             [invariants]\ndisabled = \"clean-shutdown\"\n[timeouts]\nrun = \"24h\"\n\
             {}[[steps]]\nwait = \"{}ms\"\n",
            self.validators,
            fault_steps(self.faults),
            self.blocks * BLOCK_MS
        )
    }
}

struct RecordWriter {
    file: BufWriter<fs::File>,
    nodes: Vec<String>,
    /// The time of the next record, in milliseconds.
    now: usize,
    height: usize,
    /// The index of the next step.
    step: usize,
}

impl RecordWriter {
    fn write_run(&mut self, run: &SyntheticRun) -> io::Result<()> {
        self.write(&format!(
            r#"{{"begin":{{"format":2,"trialnet":"0.1.0","run":"bench","scenario":"bench","seed":1,"backend":"local","wall":{START}}}}}"#
        ))?;
        self.write(r#"{"phase":"starting"}"#)?;
        self.write_blocks(1)?;
        self.write(r#""ready""#)?;
        self.write(r#"{"phase":"running"}"#)?;
        for number in 0..run.faults {
            self.write_step(|records| records.write_fault(number, &["planned", "injected", "verified"]))?;
            self.write_step(|records| records.write_blocks(PHASE_BLOCKS))?;
            self.write_step(|records| records.write_fault(number, &["reverted", "revert-verified"]))?;
            self.write_step(|records| records.write_blocks(PHASE_BLOCKS))?;
        }
        self.write_step(|records| records.write_blocks(run.blocks))?;
        self.write(r#"{"phase":"settling"}"#)?;
        self.write_blocks(PHASE_BLOCKS)?;
        self.write(r#"{"phase":"auditing"}"#)?;
        // Every height, so that the audit covers whichever ones the judge selects.
        for height in 1..=self.height {
            self.write_readings(height)?;
        }
        self.write(r#"{"phase":"tearing-down"}"#)?;
        self.write(r#""end""#)?;
        self.file.flush()
    }

    fn write(&mut self, record: &str) -> io::Result<()> {
        writeln!(self.file, r#"{{"at":{},"record":{record}}}"#, self.now)
    }

    /// Writes the beginning of the next step, the records of its `body`, and its end.
    fn write_step(&mut self, body: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<()> {
        let step = self.step;
        self.step += 1;
        self.write(&format!(r#"{{"step":{{"step":{step},"state":"began"}}}}"#))?;
        body(self)?;
        self.write(&format!(r#"{{"step":{{"step":{step},"state":"ended"}}}}"#))
    }

    fn write_fault(&mut self, number: usize, states: &[&str]) -> io::Result<()> {
        for state in states {
            self.write(&format!(
                r#"{{"fault":{{"id":"fault-{number}","state":"{state}","targets":["validator-0"],"detail":""}}}}"#
            ))?;
        }
        Ok(())
    }

    /// Writes every node's records for `count` new blocks: its height, header and application state.
    fn write_blocks(&mut self, count: usize) -> io::Result<()> {
        for _ in 0..count {
            self.now += BLOCK_MS;
            self.height += 1;
            let Self { now, height, .. } = *self;
            let hash = block_hash(height);
            for node in self.nodes.clone() {
                self.write(&format!(
                    r#"{{"sample":{{"node":"{node}","sent":{now},"took":0,"height":{height},"hash":"{hash}","catching_up":false,"version":"0.1.0","chain":"bench"}}}}"#
                ))?;
            }
            self.write_readings(height)?;
        }
        Ok(())
    }

    /// Writes every node's header and application state at `height`.
    fn write_readings(&mut self, height: usize) -> io::Result<()> {
        let now = self.now;
        let hash = block_hash(height);
        let parent = block_hash(height - 1);
        for node in self.nodes.clone() {
            self.write(&format!(
                r#"{{"headers":{{"node":"{node}","sent":{now},"headers":[{{"height":{height},"hash":"{hash}","parent":"{parent}","time":"2026-11-18T11:06:40.000000000Z"}}]}}}}"#
            ))?;
            self.write(&format!(
                r#"{{"app-state":{{"node":"{node}","sent":{now},"height":{height},"hash":"{parent}0"}}}}"#
            ))?;
        }
        Ok(())
    }
}

/// Returns a distinct hash for each height. It is empty for height 0, because the first block has no parent.
fn block_hash(height: usize) -> String {
    if height == 0 {
        return String::new();
    }
    let hash = (height as u128).wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835);
    format!("{hash:064X}")
}
