//! Test doubles that must run inside the `trialnet` binary. Only trialnet's own tests enable this module.

pub mod tamper;
pub mod testnode;
