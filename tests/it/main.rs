//! The integration tests: one program, so that it is linked once.
#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test that cannot go on fails; what it measured or drew is shown when it does"
)]

mod caught;
mod chain;
mod cli;
mod codes;
mod desk;
mod devnode;
mod engine;
mod facade;
mod hostile;
mod killed;
mod kubernetes;
mod liars;
mod live;
mod local;
mod readme;
mod regions;
mod rehearsal;
mod scenario;
mod several;
mod supervise;
mod terminal;
mod tidy;
mod trials;

/// The program that networks are made of: the one that `TRIALNET` names, else that of this build. It is every devnode and in every pod, so that an optimised
/// one leaves a small machine far more room.
fn exe() -> std::path::PathBuf {
    let named = std::env::var_os("TRIALNET").unwrap_or_else(|| env!("CARGO_BIN_EXE_trialnet").into());
    std::path::absolute(named).unwrap()
}
