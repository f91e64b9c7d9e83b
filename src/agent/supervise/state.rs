//! Supervisor state that survives container restarts: generations, events, link faults, and whether the process is held
//! down.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use trialnet_model::crash::ExitLog;
use trialnet_model::link::LinkShape;
use trialnet_model::record::NodeEvent;

use crate::process_table::ProcessId;

/// The maximum number of events kept for later connections.
const MAX_EVENTS: usize = 100;

/// The supervisor's state, saved to a file on every change.
#[derive(Debug)]
pub(super) struct State {
    path: PathBuf,
    stored: StoredState,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct StoredState {
    /// Whether the process stays down until a start is requested.
    held_down: bool,
    /// The number of starts, across all containers of the pod.
    generation: u32,
    /// The process of the latest generation.
    process: Option<Process>,
    /// The number of the last event.
    last: u64,
    /// The latest events with their numbers.
    events: VecDeque<(u64, NodeEvent)>,
    /// The links that have a fault.
    #[serde(default)]
    links: Vec<LinkShape>,
    /// The number of containers that this pod has had.
    #[serde(default)]
    containers: u32,
}

/// The process of a generation.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Process {
    pub(super) proc: ProcessId,
    /// Whether its exit has not been recorded yet.
    pub(super) running: bool,
    /// Whether its exit was requested.
    pub(super) exit_requested: bool,
}

impl State {
    /// Loads a component's state from a directory. A missing file means a new pod, whose process is held down unless
    /// `started`.
    ///
    /// # Errors
    /// If the directory cannot be created, or the file cannot be read or written.
    pub(super) fn open(dir: &Path, component: &str, started: bool) -> io::Result<Self> {
        fs_err::create_dir_all(dir)?;
        let path = dir.join(format!("{component}.json"));
        let mut stored = match fs_err::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => StoredState {
                held_down: !started,
                ..StoredState::default()
            },
            Err(error) => return Err(error),
        };
        stored.containers += 1;
        let state = Self { path, stored };
        state.save()?;
        Ok(state)
    }

    /// Writes the file atomically.
    fn save(&self) -> io::Result<()> {
        let next = self.path.with_extension("json.next");
        fs_err::write(&next, serde_json::to_vec(&self.stored)?)?;
        fs_err::rename(next, &self.path)
    }

    /// Returns whether nothing has happened in this pod yet.
    pub(super) fn is_new(&self) -> bool {
        self.stored.generation == 0 && self.stored.last == 0
    }

    pub(super) fn is_held(&self) -> bool {
        self.stored.held_down
    }

    pub(super) fn generation(&self) -> u32 {
        self.stored.generation
    }

    /// Returns the latest generation's process, even if it has exited.
    pub(super) fn process(&self) -> Option<Process> {
        self.stored.process
    }

    /// Returns the latest generation's process if it is running.
    pub(super) fn running(&self) -> Option<Process> {
        self.stored.process.filter(|process| process.running)
    }

    /// Returns the ordinal of this container in its pod, from 1.
    pub(super) fn container(&self) -> u32 {
        self.stored.containers
    }

    /// Returns the number of the latest event.
    pub(super) fn last_event_number(&self) -> u64 {
        self.stored.last
    }

    /// Returns the stored events after `number`, or all of them for a future number, which must be from another pod.
    pub(super) fn events_after(&self, number: u64) -> impl Iterator<Item = &(u64, NodeEvent)> {
        let number = if number > self.stored.last { 0 } else { number };
        self.stored.events.iter().filter(move |(its, _)| *its > number)
    }

    /// Sets whether the process is held down.
    pub(super) fn set_held(&mut self, held: bool) -> io::Result<()> {
        self.stored.held_down = held;
        self.save()
    }

    /// Returns the link faults that were set last.
    pub(super) fn links(&self) -> &[LinkShape] {
        &self.stored.links
    }

    /// Replaces the stored link faults.
    pub(super) fn set_links(&mut self, links: &[LinkShape]) -> io::Result<()> {
        if self.stored.links == links {
            return Ok(());
        }
        self.stored.links = links.to_vec();
        self.save()
    }

    /// Marks the running process's exit as requested.
    pub(super) fn expect_exit(&mut self) -> io::Result<()> {
        if let Some(process) = &mut self.stored.process {
            process.exit_requested |= process.running;
        }
        self.save()
    }

    /// Records the start of the next generation. Returns the event number, the event, and the result of saving.
    pub(super) fn record_start(
        &mut self,
        proc: ProcessId,
        component: &str,
        version: &str,
    ) -> (u64, NodeEvent, io::Result<()>) {
        self.stored.generation += 1;
        self.stored.process = Some(Process {
            proc,
            running: true,
            exit_requested: false,
        });
        self.push(NodeEvent::Started {
            component: component.to_owned(),
            pid: proc.pid,
            generation: self.stored.generation,
            version: version.to_owned(),
        })
    }

    /// Records the process's exit. Returns the event number, the event, and the result of saving; `None` if it had
    /// already exited.
    pub(super) fn record_exit(
        &mut self,
        component: &str,
        (code, signal): (Option<i32>, Option<i32>),
        log: &ExitLog,
    ) -> Option<(u64, NodeEvent, io::Result<()>)> {
        let process = self.stored.process.as_mut().filter(|process| process.running)?;
        process.running = false;
        let (ProcessId { pid, .. }, requested) = (process.proc, process.exit_requested);
        Some(self.push(NodeEvent::Exited {
            component: component.to_owned(),
            pid,
            generation: self.stored.generation,
            code,
            signal,
            requested,
            tail: if requested { Vec::new() } else { log.tail() },
            cause: log.cause_of_exit(signal).filter(|_| !requested),
        }))
    }

    fn push(&mut self, event: NodeEvent) -> (u64, NodeEvent, io::Result<()>) {
        self.stored.last += 1;
        self.stored.events.push_back((self.stored.last, event.clone()));
        while self.stored.events.len() > MAX_EVENTS {
            self.stored.events.pop_front();
        }
        (self.stored.last, event, self.save())
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::Ms;
    use trialnet_model::link::LinkId;

    use super::*;

    const PROC: ProcessId = ProcessId { pid: 7, start: 1 };

    fn open(dir: &Path) -> State {
        State::open(dir, "node", true).unwrap()
    }

    #[test]
    fn new_container_resumes_the_previous_state() {
        let dir = tempfile::tempdir().unwrap();
        let mut state = open(dir.path());
        assert!(!state.is_held() && state.running().is_none() && state.last_event_number() == 0);
        let (number, _, saved) = state.record_start(PROC, "node", "1");
        saved.unwrap();
        assert_eq!((number, state.generation()), (1, 1));
        state.expect_exit().unwrap();
        state.set_held(true).unwrap();

        // The container dies here.
        let mut state = open(dir.path());
        assert!(state.is_held());
        assert_eq!(state.running().map(|process| process.exit_requested), Some(true));
        let (number, event, saved) = state
            .record_exit("node", (None, None), &ExitLog::from_bytes(b"x"))
            .unwrap();
        saved.unwrap();
        let NodeEvent::Exited {
            pid,
            generation,
            requested,
            tail,
            ..
        } = event
        else {
            panic!("{event:?}")
        };
        assert_eq!((number, pid, generation, requested, tail.len()), (2, 7, 1, true, 0));
        assert!(state.record_exit("node", (None, None), &ExitLog::default()).is_none());

        let mut state = open(dir.path());
        assert!(state.running().is_none() && state.process().is_some());
        let (number, _, _) = state.record_start(PROC, "node", "2");
        assert_eq!((number, state.generation()), (3, 2));
        assert_eq!(state.running().map(|process| process.exit_requested), Some(false));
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
        let cut = LinkShape {
            link: LinkId {
                from: "a-0".to_owned(),
                to: "b-0".to_owned(),
                port: "p2p".to_owned(),
            },
            cut: true,
            latency: Ms(0),
            jitter: Ms(0),
            drops: false,
        };
        let mut state = open(dir.path());
        assert_eq!(state.links(), []);
        state.set_links(std::slice::from_ref(&cut)).unwrap();
        let mut state = open(dir.path());
        assert_eq!(state.links(), [cut]);
        state.set_links(&[]).unwrap();
        assert_eq!(open(dir.path()).links(), []);
    }

    #[test]
    fn state_is_per_component_and_events_are_capped() {
        let dir = tempfile::tempdir().unwrap();
        let other = State::open(dir.path(), "app", false).unwrap();
        assert!(other.is_held());
        let mut state = open(dir.path());
        for _ in 0..MAX_EVENTS {
            state.record_start(PROC, "node", "1").2.unwrap();
            state
                .record_exit("node", (Some(0), None), &ExitLog::default())
                .unwrap()
                .2
                .unwrap();
        }
        let state = open(dir.path());
        assert_eq!(state.events_after(0).count(), MAX_EVENTS);
        assert_eq!(state.last_event_number(), 2 * MAX_EVENTS as u64);
    }

    #[test]
    fn a_file_that_cannot_be_read_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("node.json"), "{").unwrap();
        assert!(State::open(dir.path(), "node", true).is_err());
    }
}
