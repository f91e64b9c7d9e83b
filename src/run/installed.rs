//! Finds the version of a chain that is installed on this host, for a network that wants no particular one.
//!
//! Validation never looks at the host by itself. The version becomes part of the scenario's stored text, like its
//! absolute paths, so sessions, repetitions and the copy in the run directory keep it.

use trialnet_chain::Chain;
use trialnet_host::binary::{find_binary, find_program, read_version};

/// Returns the default version of `chain` if its binary is on PATH, or else the built-in version that one of its
/// [`programs`](trialnet_chain::ChainInfo::programs) on PATH reports.
pub fn find_installed_version(chain: &dyn Chain) -> Option<String> {
    let info = chain.info();
    if find_program(&binary_of(chain, info.default_version)?, None).is_ok() {
        return Some(info.default_version.to_owned());
    }
    for program in info.programs {
        let Some(path) = find_binary(program) else { continue };
        let Ok(number) = read_version(&path) else { continue };
        // A version has the name of its number or, if the chain has several programs, that of its binary.
        let binary = format!("{program}-{number}");
        for name in [&number, &binary] {
            if binary_of(chain, name).as_ref() == Some(&binary) {
                return Some(name.clone());
            }
        }
    }
    None
}

fn binary_of(chain: &dyn Chain, version: &str) -> Option<String> {
    chain.version(version)?.binary
}
