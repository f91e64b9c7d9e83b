//! `trialnet` with two additions that must never ship: the subcommand `testnode`, and injectors that do nothing.
//!
//! It is an example target, so `cargo test` builds it and `cargo install` does not.

mod tamper;
mod testnode;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    let args = trialnet_agent::command::args();
    if args.get(1).is_some_and(|subcommand| subcommand == "testnode") {
        return testnode::run(testnode::TestnodeArgs::parse_from(&args[1..]));
    }
    trialnet_agent::wire::REQUEST_REWRITER.get_or_init(|| tamper::rewrite);
    trialnet_cli::main()
}
