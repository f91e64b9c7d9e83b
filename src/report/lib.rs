//! Reporters for a run's records: terminal, plain text, run directory, JUnit and HTML.
//!
//! All of them consume one stream of [`Event`]s and can be tested by feeding events. None of them decides the verdict.

pub mod compare;
pub mod describe;
pub mod excerpt;
pub mod finding;
pub mod heal_socket;
pub mod junit;
pub mod live;
pub mod page;
pub mod repeated;
pub mod run_dir;
pub mod stored_run;
pub mod summary;
pub mod terminal;
pub mod ui;
pub mod view;

#[cfg(any(test, feature = "test-support"))]
#[doc(hidden)]
pub mod sample;
