//! Runs a scenario from file to verdict, for the commands, the test runner and library users.
//!
//! This crate connects the others: it gives validation and the engine their chains, creates the backend, and passes the
//! events of the run to its directory and to the control API. It prints nothing.

pub mod backend;
pub mod detached;
pub mod prerequisites;
pub mod scheduler;

mod event_store;
mod installed;
mod launch;
mod load;
mod options;

pub use self::installed::find_installed_version;
pub use self::launch::{EARLY_REPORT_DELAY, run};
pub use self::load::{download_binaries, host_inputs, load, load_all, reload_saved_states, validation_options};
pub use self::options::{Mode, RunOptions, RunOutcome, run_id};
