//! Names the keys of a chain definition that may fix a failed check.

use trialnet_model::Network;
use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::verdict::Finding;

use super::{QUERIES, TX};

const PEER_ADDRESSES: &str = "in `args` and `files`, give a node only `peer.dial.PORT` or `advertised.PORT` of its \
    peers, turn peer discovery off, and set `peer = true` on each of those `ports`; a node that announces the address \
    that it listens on must listen on 0.0.0.0, with `wildcard_bind = true`; if it then still announces that address, \
    only `link_faults = \"packets\"` on Kubernetes can cut its links";
const SEND_TX: &str = "`queries.send_tx`, and its `pointer` and `code`";
const START: &str = "check `args` and `files` with `trialnet render`; a node must listen on `node.ip` unless it has \
    `wildcard_bind = true`, and a network that needs more nodes must state `min_validators`";

/// Returns the advice for the row of a query, by the row's name.
pub(super) fn for_query(row: &str, network: &Network) -> String {
    match row {
        "height" => format!(
            "`queries.height` and `ports.rpc`, or the `args` and `files` with which the nodes find each other; {}",
            for_missing_blocks(network)
        ),
        "state" => "`state` in `queries.block`".to_owned(),
        query => format!("`queries.{query}`"),
    }
}

/// Returns the advice for a chain that makes no blocks. It omits the keys that the definition has already.
fn for_missing_blocks(network: &Network) -> String {
    let queries = network.queries().cloned().unwrap_or_default();
    let trigger = match (network.blocks_need_txs(), queries.mine.is_some()) {
        (true, _) => "`queries.send_tx` must cause a block",
        (false, true) => "`queries.mine` must cause a block",
        (false, false) => {
            "a chain that makes blocks only for transactions needs `empty_blocks = false` and `queries.send_tx`, and \
             one that mines on request `queries.mine`"
        }
    };
    let setup = if queries.init.is_empty() {
        "; a setup of the running nodes belongs in `queries.init`"
    } else {
        ""
    };
    format!("{trigger}{setup}; a slow chain needs a longer `block_time`")
}

/// Returns the advice for the most severe `finding` of a check; `None` if no key of the definition can cause it.
pub(super) fn for_finding(check: &str, finding: &Finding, network: &Network) -> Option<String> {
    use FindingCode as Code;
    match finding.code {
        Code::LivenessStall | Code::ExpectProgress | Code::LivenessLag if [QUERIES, TX].contains(&check) => {
            Some(for_missing_blocks(network))
        }
        Code::LivenessUnreachable | Code::LivenessHang if network.consensus == ConsensusModel::Unknown => Some(
            "`queries.height` must work on every running node; with `consensus = \"raft\"`, it may fail while a node \
             has no leader"
                .to_owned(),
        ),
        Code::Infra(code) => for_infra_error(code, network),
        code => for_code(code).map(str::to_owned),
    }
}

fn for_code(code: FindingCode) -> Option<&'static str> {
    use FindingCode as Code;
    Some(match code {
        Code::SafetyHeightRegression | Code::SafetyTxLost => {
            "if a node may lose recent blocks in a crash, set `may_lose_blocks = true`; `queries.height` must fail, \
             and not report a lower height, while a node starts or stops"
        }
        Code::SafetyFork | Code::SafetyHashChange => {
            "`hash` in `queries.block` must be the same on all nodes; if recent blocks can be replaced, set \
             `queries.finalized`, or `consensus = \"longest-chain\"` and `depth`"
        }
        Code::SafetyParentLink => "`parent` in `queries.block` must equal the `hash` of the block before",
        Code::SafetyAppState | Code::EvidenceAppState => {
            "`state` in `queries.block` must be the state after that block, and the same on all nodes"
        }
        Code::EvidenceCoverage => "`queries.block` must return every block up to `queries.height`",
        Code::SafetyMinorityGrowth | Code::SafetyGrewWithoutQuorum => {
            "`consensus` and `quorum` must describe the chain, and `queries.height` must count only committed blocks"
        }
        Code::LivenessFinality | Code::EvidenceNoProgress => "`queries.finalized` or `depth`, and `block_time`",
        Code::LivenessShutdown => {
            "`binary` and `args` must run a program that exits on SIGTERM; in a shell script, start it with `exec`; if \
             it exits with a code that is normal for it, add that to `clean_exit_codes`"
        }
        Code::LivenessFatalError => "if that line is harmless, make `fatal_log_patterns` more specific",
        Code::LivenessParticipation => "`queries.signers` and `validator_id`",
        Code::LivenessExit | Code::LivenessRestart => {
            "the program in `binary` and `args` must stay in the foreground, and must start again on its own data; \
             commands for the first start belong in `jobs`"
        }
        Code::LivenessUnreachable | Code::LivenessInvalidResponse | Code::LivenessHang | Code::EvidenceUnreachable => {
            "`queries.height` must work on every running node; a longer `block_time` gives an election more time"
        }
        Code::ExpectTx => "`queries.tx` and its `not_found`, or `commits = true` in `queries.send_tx`",
        Code::ExpectTxRefused => SEND_TX,
        Code::LivenessStall | Code::ExpectProgress => {
            "`consensus` and `quorum` say how many validators the chain needs, and `block_time` scales the time limits"
        }
        Code::LivenessLag | Code::LivenessNotRecovered | Code::ExpectRecovery => {
            "`args` or `files` must make a node reconnect to its peers; a slow recovery needs a longer `block_time` or \
             --within"
        }
        _ => return None,
    })
}

fn for_infra_error(code: InfraCode, network: &Network) -> Option<String> {
    let advice = for_infra_code(code)?;
    let has_init = network.queries().is_some_and(|queries| !queries.init.is_empty());
    if has_init && matches!(code, InfraCode::Rpc | InfraCode::Render | InfraCode::StartTimeout) {
        return Some(format!("`queries.init`, and its `only_if`; otherwise {advice}"));
    }
    Some(advice.to_owned())
}

fn for_infra_code(code: InfraCode) -> Option<&'static str> {
    Some(match code {
        InfraCode::InvalidTx => SEND_TX,
        InfraCode::FaultFailed => {
            "if a peer port sends no data by itself, set its `handshake` in `ports`, to data that makes a node respond"
        }
        InfraCode::FaultNoEffect | InfraCode::FaultExceededScope | InfraCode::RevertFailed => PEER_ADDRESSES,
        InfraCode::BinaryNotFound | InfraCode::StartFailed | InfraCode::ImageBinary => {
            "`binary`, or `image` and `program`"
        }
        InfraCode::Image | InfraCode::ImageName | InfraCode::Container => "`image`, `program` and `user`",
        InfraCode::Download | InfraCode::Checksum => "`url` and `sha256`",
        InfraCode::JobFailed | InfraCode::JobTimeout => "`run`, `inputs`, `outputs` and `timeout` of that job",
        InfraCode::Render => "that template in `args`, `files`, `inputs` or `jobs`",
        InfraCode::ExitAtStart | InfraCode::CrashLoop | InfraCode::StartTimeout | InfraCode::Address => START,
        InfraCode::Rpc => "`queries.send_tx` or `queries.mine`",
        _ => return None,
    })
}
