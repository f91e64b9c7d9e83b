//! The reports of a run: terminal output, the run directory, JUnit and HTML.
//!
//! All of them consume one stream of events and can be tested by feeding events. None of them decides the verdict.

mod checks;
pub mod compare;
pub mod describe;
pub mod exit;
pub mod explanations;
pub mod exploration;
pub mod finding;
mod html;
mod junit;
pub mod layout;
pub mod live;
mod load;
mod log_quotes;
pub mod logs;
pub mod markdown;
mod millis;
pub mod node_names;
pub mod outcome;
pub mod page;
pub mod repeated;
pub mod run_dir;
mod series_lines;
pub mod state;
mod status;
mod step_lines;
pub mod stored_run;
pub mod suite;
pub mod summary;
pub mod table;
pub mod terminal;
pub mod text;
pub mod time;
mod timings;
pub mod ui;
