//! Supervisor state that survives container restarts: the process, its events and the link faults.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use trialnet_model::fault::link::LinkShape;
use trialnet_model::record::NodeEvent;

use crate::supervise::node::Process;

/// The maximum number of process start and exit events that are kept for clients that connect later.
const MAX_EVENTS: usize = 100;

/// The supervisor's state and the file that stores it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct State {
    #[serde(skip)]
    path: PathBuf,
    pub(super) process: Process,
    /// The latest start and exit events of the process, with their sequence numbers.
    events: VecDeque<(u64, NodeEvent)>,
    /// The cuts and delays that currently apply to the component's links.
    pub(super) links: Vec<LinkShape>,
    /// How many times this container has started in its pod, including this time.
    pub(super) containers: u32,
}

impl State {
    /// Loads a component's state from `dir`. A new pod has no saved state, so the initial values apply: `started`
    /// (whether to start the component's process) and `links` (the link faults).
    pub(super) fn open(dir: &Path, component: &str, started: bool, links: &[LinkShape]) -> io::Result<Self> {
        fs_err::create_dir_all(dir)?;
        let path = dir.join(format!("{component}.json"));
        let mut state = Self::default();
        (state.process.held_down, state.links) = (!started, links.to_vec());
        if path.try_exists()? {
            state = serde_json::from_slice(&fs_err::read(&path)?)?;
        }
        state.path = path;
        state.containers += 1;
        state.save()?;
        Ok(state)
    }

    fn save(&self) -> io::Result<()> {
        trialnet_host::files::write_atomically(&self.path, &serde_json::to_vec(self)?, 0o644)
    }

    /// Saves the process state to the file, together with the events added by [`Self::push`].
    pub(super) fn set_process(&mut self, process: Process) -> io::Result<()> {
        self.process = process;
        self.save()
    }

    /// Saves the link faults to the state file, if they have changed.
    pub(super) fn set_links(&mut self, links: Vec<LinkShape>) -> io::Result<()> {
        if self.links == links {
            return Ok(());
        }
        self.links = links;
        self.save()
    }

    /// Returns the sequence number of the latest event; 0 if there is none.
    pub(super) fn last_event_number(&self) -> u64 {
        self.events.back().map_or(0, |(number, _)| *number)
    }

    /// Returns the events whose sequence number is above `number`. Returns all events if `number` exceeds the latest
    /// sequence number, because such a number comes from an earlier pod of this node.
    pub(super) fn events_after(&self, number: u64) -> impl Iterator<Item = &(u64, NodeEvent)> {
        let number = if number > self.last_event_number() { 0 } else { number };
        self.events.iter().filter(move |(own, _)| *own > number)
    }

    /// Appends an event and returns its number.
    pub(super) fn push(&mut self, event: NodeEvent) -> u64 {
        self.events.push_back((self.last_event_number() + 1, event));
        if self.events.len() > MAX_EVENTS {
            self.events.pop_front();
        }
        self.last_event_number()
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::Ms;
    use trialnet_model::fault::link::LinkId;

    use super::*;

    fn open(dir: &Path) -> State {
        State::open(dir, "node", true, &[]).unwrap()
    }

    #[test]
    fn new_container_resumes_the_previous_state() {
        let dir = tempfile::tempdir().unwrap();
        let mut state = open(dir.path());
        assert_eq!((state.process, state.last_event_number()), (Process::default(), 0));
        assert_eq!([(); 3].map(|()| state.push(NodeEvent::Wiped)), [1, 2, 3]);
        let process = Process {
            generation: 2,
            running: true,
            exit_requested: true,
            held_down: true,
            ..Process::default()
        };
        state.set_process(process).unwrap();

        let state = open(dir.path());
        assert_eq!((state.process, state.containers), (process, 2));
        let numbers = |after| state.events_after(after).map(|(number, _)| *number).collect::<Vec<_>>();
        assert_eq!(numbers(0), [1, 2, 3]);
        assert_eq!(numbers(2), [3]);
        assert_eq!(numbers(3), [0; 0]);
        // A future number comes from another pod's supervisor.
        assert_eq!(numbers(9), [1, 2, 3]);
    }

    #[test]
    fn link_faults_survive_a_container_restart() {
        let dir = tempfile::tempdir().unwrap();
        let cut = [LinkShape {
            link: LinkId {
                from: "a-0".into(),
                to: "b-0".into(),
                port: "p2p".to_owned(),
            },
            cut: true,
            latency: Ms(0),
            jitter: Ms(0),
            drops: false,
        }];
        let with_initial_cut = || State::open(dir.path(), "node", true, &cut).unwrap();
        assert_eq!(with_initial_cut().links, cut);
        let mut state = open(dir.path());
        assert_eq!(state.links, cut);
        state.set_links(Vec::new()).unwrap();
        assert_eq!(with_initial_cut().links, []);
    }

    #[test]
    fn state_is_per_component_and_events_are_capped() {
        let dir = tempfile::tempdir().unwrap();
        assert!(State::open(dir.path(), "app", false, &[]).unwrap().process.held_down);
        let mut state = open(dir.path());
        for _ in 0..2 * MAX_EVENTS {
            state.push(NodeEvent::Wiped);
        }
        state.save().unwrap();
        let state = open(dir.path());
        assert!(!state.process.held_down);
        assert_eq!(state.events_after(0).count(), MAX_EVENTS);
        assert_eq!(state.last_event_number(), 2 * MAX_EVENTS as u64);
    }

    #[test]
    fn a_file_that_cannot_be_read_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("node.json"), "{").unwrap();
        assert!(State::open(dir.path(), "node", true, &[]).is_err());
    }
}
