//! Derives from the validators' settings how long the chain may be idle.

use std::collections::BTreeMap;

use trialnet_chain::{Chain, EmptyBlocks};
use trialnet_model::plan::command::CommandLine;
use trialnet_model::plan::overrides::ProcessSettings;
use trialnet_model::quorum::{effects, holds_quorum};
use trialnet_model::{Plan, Start};

use super::ready_made::lacks_funded_accounts;
use crate::validate::phase_results::CheckedNetwork;

/// Stores in the plan whether blocks need transactions, and the interval after which they do not. Steps can promote a
/// node or change its settings, so call this again once the plan has them.
pub(crate) fn apply_empty_blocks(net: &mut CheckedNetwork) {
    let Some(chain) = net.chain else { return };
    if !net.nodes_known {
        return;
    }
    let of_validators = list_validators(chain, &net.plan);
    if of_validators.iter().all(|(blocks, _)| *blocks == EmptyBlocks::ALWAYS) {
        return;
    }
    net.plan.network.empty_block_interval = match find_deadline(&net.plan, &of_validators) {
        EmptyBlocks::After(interval) => Some(interval),
        EmptyBlocks::Never => None,
    };
    if !lacks_funded_accounts(net)
        && let Some(definition) = &mut net.plan.network.adapter_definition
    {
        definition.blocks_need_txs = true;
    }
}

/// Whether a validator of `plan` waits for transactions.
pub(super) fn waits_for_txs(chain: &dyn Chain, plan: &Plan) -> bool {
    (list_validators(chain, plan).iter()).any(|(blocks, _)| *blocks != EmptyBlocks::ALWAYS)
}

/// Returns the longest wait of each node that is ever a validator, with the node's index, in ascending order.
fn list_validators(chain: &dyn Chain, plan: &Plan) -> Vec<(EmptyBlocks, usize)> {
    let mut longest = chain.configuration().empty_blocks(plan);
    let mut upgraded = plan.clone();
    // A rollback only restores earlier settings.
    for (_, upgrade) in plan.upgrades().filter(|(_, upgrade)| upgrade.undoes.is_none()) {
        let network = &mut upgraded.network;
        for index in plan.node_indices::<Vec<_>>(upgrade.nodes()) {
            let node = &mut network.nodes[index];
            node.version.clone_from(&upgrade.to);
            node.config.extend(upgrade.settings.config.clone());
            let added = network.overrides.upgrades.entry(node.name.clone()).or_default();
            added.push(ProcessSettings {
                env: upgrade.settings.env.clone(),
                args: CommandLine::List(upgrade.settings.args.clone()),
                files: BTreeMap::new(),
            });
        }
        keep_longer(&mut longest, chain, &upgraded);
    }
    // A step that is sent later may install any version.
    if plan.network.preparation.expects_sent_steps {
        for version in plan.network.overrides.versions.keys() {
            for node in &mut upgraded.network.nodes {
                node.version.clone_from(version);
            }
            keep_longer(&mut longest, chain, &upgraded);
        }
    }
    let mut validators: Vec<_> = longest.into_iter().zip(0..plan.network.nodes.len()).collect();
    validators.retain(|(_, index)| plan.ever_validates(&plan.network.nodes[*index]));
    validators.sort_unstable();
    validators
}

fn keep_longer(longest: &mut [EmptyBlocks], chain: &dyn Chain, plan: &Plan) {
    for (known, other) in longest.iter_mut().zip(chain.configuration().empty_blocks(plan)) {
        *known = other.max(*known);
    }
}

/// Returns when a quorum has stopped waiting. If the voting powers can change, that may take every validator.
fn find_deadline(plan: &Plan, validators: &[(EmptyBlocks, usize)]) -> EmptyBlocks {
    let net = effects::net_of(plan, plan.network.consensus);
    let has_fixed_powers = plan.power_changes().next().is_none() && !plan.network.preparation.expects_sent_steps;
    let mut voting = Vec::new();
    for &(blocks, index) in validators {
        if plan.network.nodes[index].start == Start::Auto {
            voting.push(index);
        }
        if has_fixed_powers && holds_quorum(&net, &voting) {
            return blocks;
        }
    }
    validators.last().map_or(EmptyBlocks::Never, |(blocks, _)| *blocks)
}

#[cfg(test)]
mod tests {
    use trialnet_model::Ms;

    use crate::validate::tests::load;

    const KEY: &str = "consensus.create_empty_blocks";
    const BUSY: (bool, Option<Ms>) = (false, None);
    const IDLE: (bool, Option<Ms>) = (true, None);

    const fn every(seconds: u64) -> (bool, Option<Ms>) {
        (true, Some(Ms::secs(seconds)))
    }

    /// Returns whether blocks need transactions, and their interval. `KEY` and `VAR` in `keys` stand for the setting.
    fn derive(chain: &str, keys: &str) -> (bool, Option<Ms>) {
        let prefix = if chain == "cometbft" { "CMT" } else { "WASMD" };
        let variable = format!("{prefix}_CONSENSUS_CREATE_EMPTY_BLOCKS");
        let keys = keys.replace("KEY", KEY).replace("VAR", &variable);
        let text = format!(
            "[network]
chain = '{chain}'
validators = 3
{keys}
[[steps]]
wait = '1s'"
        );
        let network = load(&text).unwrap_or_else(|error| panic!("{keys}: {error:?}")).network;
        (network.blocks_need_txs(), network.empty_block_interval)
    }

    #[test]
    fn every_source_of_the_settings_counts_in_the_order_of_the_binary() {
        for chain in ["cometbft", "cosmos-sdk"] {
            for (keys, expected) in [
                ("", BUSY),
                ("config.KEY = false", IDLE),
                ("config.KEY_interval = '0s'", BUSY),
                ("config.KEY_interval = '2s'", every(2)),
                ("config = { KEY = false, KEY_interval = '2s' }", every(2)),
                ("args = '--KEY=false'", IDLE),
                ("args = ['--KEY=0']", IDLE),
                ("args = '--KEY=F --moniker {{ node.name }}'", IDLE),
                ("args = '--KEY false'", BUSY),
                ("args = '--KEY=false --KEY'", BUSY),
                ("args = '-- --KEY=false'", BUSY),
                ("args = '--KEY_interval 1m5s'", every(65)),
                ("args = '--KEY_interval=\"{{ 3 + 4 }}s\"'", every(7)),
                ("env.VAR = 'false'", IDLE),
                ("env.VAR_INTERVAL = '9s'", every(9)),
                ("env.CONSENSUS_CREATE_EMPTY_BLOCKS = 'false'", BUSY),
                ("files.'config/config.toml' = 'KEY_interval = \"4s\"'", every(4)),
                (
                    "files.'config/config.toml' = 'moniker = \"a\"'\nconfig.KEY = false",
                    IDLE,
                ),
                (
                    "files.'config/config.toml' = 'moniker = \"{{ node.name }}\"'\nconfig.KEY = false",
                    BUSY,
                ),
                ("config.KEY = false\nenv.VAR = 'true'", BUSY),
                ("args = '--KEY_interval 3s'\nenv.VAR_INTERVAL = '9s'", every(3)),
            ] {
                assert_eq!(derive(chain, keys), expected, "{chain}: {keys}");
            }
        }
    }

    #[test]
    fn a_quorum_of_the_validators_decides() {
        let other = "groups.other = { role = 'validator', config.KEY = false";
        for (keys, expected) in [
            ("groups.rpc = { role = 'full', config.KEY = false }".to_owned(), BUSY),
            ("groups.rpc = { role = 'full', args = '--KEY=false' }".to_owned(), BUSY),
            (format!("{other} }}"), every(0)),
            (format!("{other}, count = 2 }}"), IDLE),
            (format!("{other} }}\nconfig.KEY_interval = '5s'"), every(5)),
        ] {
            assert_eq!(derive("cometbft", &keys), expected, "{keys}");
        }
    }

    #[test]
    fn the_settings_of_an_upgrade_count() {
        for settings in ["config.KEY_interval = '20s'", "args = ['--KEY_interval=20s']"] {
            let step = format!("[[steps]]\nupgrade = {{ strategy = 'all-at-once', {settings} }}");
            assert_eq!(derive("cometbft", &step), every(20), "{settings}");
        }
    }
}
