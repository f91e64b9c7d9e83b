//! The backend for networks that trialnet deploys.

pub(crate) mod job;
pub(crate) mod replace;
pub mod session;
