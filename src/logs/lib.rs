//! Reads what the output of a process says about it.

pub mod crash;
