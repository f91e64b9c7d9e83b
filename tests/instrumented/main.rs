//! `trialnet` with two additions that must never ship: the subcommand `testnode`, and injectors that do nothing.
//!
//! It is an example target, so `cargo test` builds it and `cargo install` does not.

mod tamper;
mod testnode;

use std::process::ExitCode;

use clap::Parser;

fn main() -> std::io::Result<ExitCode> {
    let args = trialnet_agent::command::args();
    match args.get(1).and_then(|subcommand| subcommand.to_str()) {
        Some("testnode") => return Ok(testnode::run(testnode::TestnodeArgs::parse_from(&args[1..]))),
        Some(tamper::RELAY) => return tamper::relay_stdin(),
        Some("supervise-local" | "serve-disk") => tamper::intercept_stdin()?,
        Some("node-agent") => return tamper::run_node_agent(&tamper::NodeAgent::parse_from(&args[1..]).args),
        _ => {}
    }
    Ok(trialnet_cli::main())
}
