//! The integration tests: one program, so that it is linked once.
#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test that cannot go on fails; what it measured or drew is shown when it does"
)]

mod bypass;
mod caught;
mod chain;
mod cli;
mod crash;
mod desk;
mod devnode;
mod engine;
mod facade;
mod host;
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
mod smoke;
mod supervise;
mod support;
mod terminal;
mod tidy;
mod trials;
