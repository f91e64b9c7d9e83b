//! Pauses the processes of containers until the fault lease expires (Linux).
//!
//! A thread of the node agent stops their threads with ptrace(2). The kernel resumes them when that thread exits, so
//! nothing stays paused if the agent dies. A process that was stopped with SIGSTOP would stay paused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{fs, io};

use nix::errno::Errno;
use nix::sys::ptrace::{self, Options};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getppid};
use trialnet_host::process_table;
use trialnet_model::record::process::ExecutionState;
use trialnet_model::sync::lock;

use crate::process::pods;

/// How long to wait for all threads of the containers to stop after ptrace interrupts them.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between checks whether the interrupted threads have stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How often a thread that pauses processes reaps those that have exited, so that their parents are notified.
const REAP_INTERVAL: Duration = Duration::from_millis(100);

/// The threads that keep containers paused with ptrace, by pod UID.
#[derive(Default)]
pub(super) struct Pauses(Mutex<BTreeMap<String, Tracer>>);

/// A thread that keeps a pod's containers paused with ptrace. The kernel resumes them when the thread exits.
struct Tracer {
    containers: Vec<String>,
    /// Sends a new lease duration to the thread that keeps the containers paused. Dropping it makes that thread exit.
    renew: Sender<Duration>,
    thread: JoinHandle<()>,
}

impl Pauses {
    /// Keeps exactly these `containers` of a pod paused for `lease`. On failure, none of its containers is paused.
    pub(super) fn set(&self, pod: &str, containers: &[String], lease: Duration) -> io::Result<()> {
        let mut all = lock(&self.0);
        if let Some(tracer) = all.get(pod)
            && tracer.containers == containers
            && tracer.renew.send(lease).is_ok()
        {
            return Ok(());
        }
        if let Some(Tracer { renew, thread, .. }) = all.remove(pod) {
            drop(renew);
            // The tracees resume when the thread exits.
            drop(thread.join());
        }
        if containers.is_empty() {
            return Ok(());
        }
        let (renew, renewals) = channel();
        let (result_tx, result_rx) = channel();
        let own = containers.to_vec();
        let thread = std::thread::Builder::new()
            .name("pause".to_owned())
            .spawn(move || trace(&own, lease, &result_tx, &renewals))?;
        result_rx
            .recv()
            .unwrap_or_else(|_| Err(io::Error::other("the thread that pauses the containers panicked")))?;
        let tracer = Tracer {
            containers: containers.to_vec(),
            renew,
            thread,
        };
        all.insert(pod.to_owned(), tracer);
        Ok(())
    }
}

/// Pauses the containers, sends the result to `result_tx`, and keeps them paused until the lease expires or `renewals`
/// is closed. Each message on `renewals` is a new lease duration.
fn trace(containers: &[String], lease: Duration, result_tx: &Sender<io::Result<()>>, renewals: &Receiver<Duration>) {
    let mut paused = BTreeSet::new();
    let done = pause_threads(containers, &mut paused);
    let failed = done.is_err();
    if result_tx.send(done).is_err() || failed {
        return;
    }
    let mut until = Instant::now() + lease;
    while Instant::now() < until {
        match renewals.recv_timeout(REAP_INTERVAL) {
            Ok(lease) => {
                until = Instant::now() + lease;
                // The kubelet may have started new processes in the container.
                drop(pause_threads(containers, &mut paused));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        reap();
    }
}

/// Stops every thread in the containers, including any that start meanwhile.
fn pause_threads(containers: &[String], paused: &mut BTreeSet<i32>) -> io::Result<()> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    loop {
        let mut all_stopped = true;
        for thread in threads(containers)? {
            let pid = Pid::from_raw(thread);
            if paused.insert(thread) {
                all_stopped = false;
                match ptrace::seize(pid, Options::empty()).and_then(|()| ptrace::interrupt(pid)) {
                    // `ESRCH`: the thread has exited.
                    Ok(()) | Err(Errno::ESRCH) => {}
                    Err(Errno::EPERM) if run_state(thread) == ExecutionState::Gone => {}
                    Err(error) => return Err(io::Error::other(format!("cannot pause thread {thread}: {error}"))),
                }
            } else {
                all_stopped &= run_state(thread) != ExecutionState::Running;
            }
        }
        if all_stopped {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(io::Error::other(format!(
                "the containers' threads have not all stopped within {STOP_TIMEOUT:?}"
            )));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn run_state(thread: i32) -> ExecutionState {
    process_table::process_status(thread.cast_unsigned()).map_or(ExecutionState::Gone, |status| status.run)
}

/// Lists the threads of all processes in the containers.
fn threads(containers: &[String]) -> io::Result<Vec<i32>> {
    let mut threads = Vec::new();
    for container in containers {
        for pid in pods::container_pids(container)? {
            // A process that has exited has no threads.
            let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten();
            threads.extend(tasks.filter_map(|task| task.ok()?.file_name().to_str()?.parse::<i32>().ok()));
        }
    }
    Ok(threads)
}

/// Reaps the paused processes that have exited. Under ptrace, a parent learns of an exit only after this call.
fn reap() {
    let all = WaitPidFlag::WNOHANG | WaitPidFlag::__WALL | WaitPidFlag::__WNOTHREAD;
    loop {
        match waitpid(None, Some(all)) {
            Ok(WaitStatus::StillAlive) => return,
            // `EINVAL` means an event with a signal that `nix` does not know.
            Ok(_) | Err(Errno::EINTR | Errno::EINVAL) => {}
            Err(_) => return,
        }
    }
}

/// Checks that the node agent may use ptrace, by attaching to its parent process without stopping it.
pub(super) fn probe() -> io::Result<()> {
    pods::on_own_thread(|| Ok(ptrace::seize(getppid(), Options::empty())?))
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command};

    use trialnet_testutil::HANG_GUARD;

    use super::*;

    /// A child process that is killed on drop.
    struct Running(Child);

    impl Drop for Running {
        fn drop(&mut self) {
            drop(self.0.kill());
            drop(self.0.wait());
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn tracee_resumes_when_its_tracer_exits() {
        let child = Running(Command::new("sleep").arg("60").spawn().unwrap());
        let pid = child.0.id();
        let state = || process_table::process_status(pid).unwrap().run;
        let (go, wait) = channel::<()>();
        let (result_tx, result_rx) = channel();
        let raw = i32::try_from(pid).unwrap();
        let tracer = std::thread::spawn(move || {
            let seized = ptrace::seize(Pid::from_raw(raw), Options::empty());
            let paused = seized.and_then(|()| ptrace::interrupt(Pid::from_raw(raw)));
            result_tx.send(paused).unwrap();
            let _ = wait.recv();
        });
        result_rx
            .recv()
            .unwrap()
            .expect("this test needs permission to use ptrace");
        let wait_for = |expected| {
            let begun = Instant::now();
            while state() != expected {
                assert!(begun.elapsed() < HANG_GUARD.duration(), "{:?}", state());
                std::thread::sleep(POLL_INTERVAL);
            }
        };
        wait_for(ExecutionState::Paused);
        drop(go);
        tracer.join().unwrap();
        wait_for(ExecutionState::Running);
    }

    #[test]
    fn pausing_a_missing_container_does_nothing() {
        let pauses = Pauses::default();
        let lease = HANG_GUARD.duration();
        pauses.set("pod", &["0".repeat(64)], lease).unwrap();
        pauses.set("pod", &["0".repeat(64)], lease).unwrap();
        pauses.set("pod", &[], lease).unwrap();
        assert!(
            pauses.set("pod", &[String::new()], lease).is_err(),
            "an empty ID would match every process"
        );
    }
}
