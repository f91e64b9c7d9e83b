//! Linux: processes of containers that are halted for as long as somebody renews it.
//!
//! Each thread of them is stopped by a tracer (ptrace(2)), a thread of this program. When a tracer ends, the kernel lets all that it traces go on. So the
//! kernel itself is the lease here too: whatever becomes of this program, nothing stays halted. A signal (SIGSTOP) would outlive it.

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
use trialnet_model::process::RunState;
use trialnet_model::sync::lock;

use super::pods;
use crate::table;

/// How long all threads may take to stop.
const STOP: Duration = Duration::from_secs(2);
/// Between two looks whether they have.
const LOOK: Duration = Duration::from_millis(2);
/// How often the ends of halted processes are passed on: to their parents they have not ended before.
const REAP: Duration = Duration::from_millis(100);

/// The pods of which something is halted, by uid.
#[derive(Default)]
pub(super) struct Halts(Mutex<BTreeMap<String, Tracer>>);

/// A thread that halts processes until it ends.
struct Tracer {
    containers: Vec<String>,
    /// Renewals; without this end the tracer ends.
    renew: Sender<Duration>,
    thread: JoinHandle<()>,
}

impl Halts {
    /// Halts the processes of these containers of a pod, and of no others, for the time of the lease.
    ///
    /// # Errors
    /// When the kernel does not let this program halt one. Then none is.
    pub(super) fn set(&self, pod: &str, containers: &[String], lease: Duration) -> io::Result<()> {
        let mut all = lock(&self.0);
        if let Some(tracer) = all.get(pod) {
            let same = tracer.containers == containers;
            if same && !containers.is_empty() && tracer.renew.send(lease).is_ok() {
                return Ok(());
            }
        }
        if let Some(Tracer { renew, thread, .. }) = all.remove(pod) {
            drop(renew);
            // It has let them go when it is over.
            drop(thread.join());
        }
        if containers.is_empty() {
            return Ok(());
        }
        let (renew, renewals) = channel();
        let (tell, told) = channel();
        let of = containers.to_vec();
        let thread = std::thread::Builder::new()
            .name("halts".to_owned())
            .spawn(move || trace(&of, lease, &tell, &renewals))?;
        told.recv()
            .unwrap_or_else(|_| Err(io::Error::other("the thread that halts processes panicked")))?;
        let containers = containers.to_vec();
        let tracer = Tracer {
            containers,
            renew,
            thread,
        };
        all.insert(pod.to_owned(), tracer);
        Ok(())
    }
}

/// Halts, says so, and ends with the lease.
fn trace(containers: &[String], lease: Duration, tell: &Sender<io::Result<()>>, renewals: &Receiver<Duration>) {
    let mut halted = BTreeSet::new();
    let done = halt(containers, &mut halted);
    let failed = done.is_err();
    if tell.send(done).is_err() || failed {
        return;
    }
    let mut until = Instant::now() + lease;
    while Instant::now() < until {
        match renewals.recv_timeout(REAP) {
            Ok(lease) => {
                until = Instant::now() + lease;
                // Something may have been started in the container meanwhile, by the platform.
                drop(halt(containers, &mut halted));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        reap();
    }
}

/// Halts every thread of the containers' processes, also those that come while it does.
fn halt(containers: &[String], halted: &mut BTreeSet<i32>) -> io::Result<()> {
    let deadline = Instant::now() + STOP;
    loop {
        let mut all_still = true;
        for thread in threads(containers)? {
            let pid = Pid::from_raw(thread);
            if halted.insert(thread) {
                all_still = false;
                match ptrace::seize(pid, Options::empty()).and_then(|()| ptrace::interrupt(pid)) {
                    // It has ended meanwhile.
                    Ok(()) | Err(Errno::ESRCH) => {}
                    Err(Errno::EPERM) if is_gone(thread) => {}
                    Err(error) => return Err(io::Error::other(format!("halt the thread {thread}: {error}"))),
                }
            } else {
                let state = u32::try_from(thread).ok().and_then(table::look);
                all_still &= state.is_none_or(|seen| seen.run != RunState::Running);
            }
        }
        if all_still {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(io::Error::other(format!(
                "not all threads have stopped within {STOP:?}"
            )));
        }
        std::thread::sleep(LOOK);
    }
}

/// Whether a thread has ended, and perhaps nobody has taken notice yet.
fn is_gone(thread: i32) -> bool {
    let state = u32::try_from(thread).ok().and_then(table::look);
    state.is_none_or(|seen| seen.run == RunState::Gone)
}

/// The threads of all processes of these containers.
fn threads(containers: &[String]) -> io::Result<Vec<i32>> {
    let mut threads = Vec::new();
    for container in containers {
        for pid in pods::of_container(container)? {
            // One that ends meanwhile has none.
            let tasks = fs::read_dir(format!("/proc/{pid}/task"))
                .into_iter()
                .flatten()
                .flatten();
            threads.extend(tasks.filter_map(|task| task.file_name().to_str()?.parse::<i32>().ok()));
        }
    }
    Ok(threads)
}

/// Takes notice of what became of halted threads, so that whoever waits for their ends hears of them.
fn reap() {
    let all = WaitPidFlag::WNOHANG | WaitPidFlag::__WALL | WaitPidFlag::__WNOTHREAD;
    loop {
        match waitpid(None, Some(all)) {
            Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD) => return,
            // A signal that has no name here is one too.
            Ok(_) | Err(Errno::EINTR | Errno::EINVAL) => {}
            Err(_) => return,
        }
    }
}

/// Tries whether this program may halt others: it begins with the one that has started it, and halts nothing.
///
/// # Errors
/// What the kernel says.
pub(super) fn probe() -> io::Result<()> {
    pods::on_own_thread(|| Ok(ptrace::seize(getppid(), Options::empty())?))
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command};

    use trialnet_testutil::HANG_GUARD;

    use super::*;

    /// A process of two threads at least would be better; a shell with a child has two processes.
    struct Running(Child);

    impl Drop for Running {
        fn drop(&mut self) {
            drop(self.0.kill());
            drop(self.0.wait());
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn what_is_traced_goes_on_when_its_tracer_ends() {
        let child = Running(Command::new("sleep").arg("60").spawn().unwrap());
        let pid = child.0.id();
        let state = || table::look(pid).unwrap().run;
        let (go, wait) = channel::<()>();
        let (tell, told) = channel();
        let raw = i32::try_from(pid).unwrap();
        let tracer = std::thread::spawn(move || {
            let seized = ptrace::seize(Pid::from_raw(raw), Options::empty());
            let halted = seized.and_then(|()| ptrace::interrupt(Pid::from_raw(raw)));
            tell.send(halted).unwrap();
            let _ = wait.recv();
        });
        told.recv().unwrap().expect("this test needs permission to use ptrace");
        let wait_for = |expected| {
            let begun = Instant::now();
            while state() != expected {
                assert!(begun.elapsed() < HANG_GUARD.duration(), "{:?}", state());
                std::thread::sleep(LOOK);
            }
        };
        wait_for(RunState::Paused);
        drop(go);
        tracer.join().unwrap();
        wait_for(RunState::Running);
    }

    #[test]
    fn a_container_that_is_not_there_has_nothing_to_halt() {
        let halts = Halts::default();
        let lease = HANG_GUARD.duration();
        halts.set("pod", &["0".repeat(64)], lease).unwrap();
        halts.set("pod", &["0".repeat(64)], lease).unwrap();
        halts.set("pod", &[], lease).unwrap();
        assert!(
            halts.set("pod", &[String::new()], lease).is_err(),
            "that would be everybody"
        );
    }
}
