//! The control API: HTTP and JSON on a Unix socket, which every run serves while its nodes exist.
//!
//! `server` routes requests to the `LiveRun`, which validates steps and passes them to the engine. The commands and the
//! library use the client, [`RunHandle`].

pub mod api;
mod client;
mod live_run;
mod progress;
mod project;
mod server;
mod status;

pub use self::client::RunHandle;
pub use self::live_run::LiveRun;
pub use self::project::is_in_current_project;
pub use self::server::{Server, serve};
