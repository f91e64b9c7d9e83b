//! The supervisor: starts, signals and restarts node processes on request, proxies their links, and reverts all faults
//! when trialnet stops renewing the fault lease.
//!
//! There are two kinds, which share the modules `supervisor` and `node`: [`container`] is PID 1 of a component's
//! container, and [`local`] is one process for all nodes of a run on the host.
//!
//! One loop on the main thread owns all state and starts every child, because the parent-death signal is tied to the
//! spawning thread. The link proxies and tunnels have their own thread, so that traffic never delays the loop.
//!
//! The shared code gives a fault the same meaning on both backends. Without a supervisor, the kubelet would restart a
//! killed process on its own schedule, and a crash would become a restart loop instead of a finding.

mod activity;
mod children;
pub mod container;
pub mod local;
mod node;
pub mod probe;
pub mod protocol;
mod shutdown;
mod supervisor;

use std::io;

use tokio::runtime::{Builder, Handle};

/// Runs a supervisor's `main` future on this thread. `main` gets a second runtime, on which the link proxies run.
fn run_main_loop<T>(main: impl AsyncFnOnce(Handle) -> io::Result<T>) -> io::Result<T> {
    trialnet_host::resources::raise_file_limit();
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let proxies = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("links")
        .enable_all()
        .build()?;
    let result = runtime.block_on(Box::pin(main(proxies.handle().clone())));
    proxies.shutdown_background();
    runtime.shutdown_background();
    result
}
