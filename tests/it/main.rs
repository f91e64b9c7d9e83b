//! The integration tests, built as one binary so that they are linked once.
#![expect(
    clippy::print_stdout,
    reason = "tests print measurements and seeds for diagnosing a failure"
)]

mod application;
mod binaries;
mod bypass;
mod byzantine;
mod chain;
mod chaos;
mod cli;
mod combinations;
mod crash;
mod detection;
mod devnode;
mod docs;
mod engine;
mod explore;
mod facade;
mod flags;
mod host;
mod hostile;
mod inputs;
mod journal;
mod keys;
mod killed;
mod kubernetes;
mod large_genesis;
mod live;
mod local;
mod multiple_files;
mod output;
mod programs;
mod regions;
mod restricted_host;
mod scenario;
mod secrets;
mod selection;
mod session;
mod smoke;
mod stopping;
mod stored;
mod suites;
mod supervise;
mod support;
mod terminal;
mod tidy;
mod trials;
mod wait;
mod workload;
