//! Writes the release note of an upgrade: its binaries, its downtime, and the settings that it has changed.

use tokio::time::Instant;
use trialnet_model::codes::FindingCode;
use trialnet_model::error::InfraCode;
use trialnet_model::plan::upgrade::Upgrade;
use trialnet_model::record::Record;
use trialnet_model::record::release::{ModuleSettings, ReleaseNote, ReleasedBinary, SettingChange};
use trialnet_model::{Ms, NodeName};

use super::failure::StepFailure;
use crate::network::Network;
use crate::probe::poll_until;

/// How long to retry reading the settings. A node may be busy with its first blocks.
const READ_TIMEOUT: Ms = Ms::secs(3);

/// What one node shows before or after an upgrade.
struct NodeFacts {
    binary: ReleasedBinary,
    /// `None` on a chain without modules.
    settings: Option<Result<ModuleSettings, String>>,
}

/// Awaits `upgrading`, which performs `upgrade`. If the nodes halt for it or it has `changes`, compares its first node
/// before and after, records the release note, and checks the changes.
pub(super) async fn upgrade_with_release_note(
    network: &Network,
    upgrade: &Upgrade,
    upgrading: impl Future<Output = Result<(), StepFailure>>,
) -> Result<(), StepFailure> {
    let is_release = upgrade.halt.is_some() || upgrade.proposal.is_some() || upgrade.changes.is_some();
    let node = match upgrade.nodes().next() {
        Some(node) if is_release => node,
        _ => return upgrading.await,
    };
    let from = network.plan.version_before(node, &upgrade.id).unwrap_or_default();
    let mut downtime = Ms(0);
    let read_and_upgrade = async {
        // Nodes that are configured to halt exit on their own, so the engine must already be waiting for that.
        if upgrade.halt.is_some() {
            let (before, upgraded) = tokio::join!(read_facts(network, node, from), upgrading);
            return upgraded.map(|()| before);
        }
        let before = read_facts(network, node, from).await;
        upgrading.await.map(|()| before)
    };
    let mut before = tokio::select! {
        biased;
        never = measure_downtime(network, &mut downtime) => match never {},
        before = read_and_upgrade => before?,
    };
    let mut after = read_facts(network, node, &upgrade.to).await;
    remove_launchers(&mut before.binary, &mut after.binary);

    let id = upgrade.id.clone();
    let proposed = network.engine.query(move |judge| judge.view().upgrade_height(&id));
    let settings = before.settings.zip(after.settings);
    let note = ReleaseNote {
        old: before.binary,
        new: after.binary,
        height: proposed.await.or(upgrade.halt),
        downtime,
        changes: settings.map(|(old, new)| Ok(SettingChange::list(&old?, &new?))),
    };
    let checked = check_changes(upgrade, &note);
    network.engine.record(Record::Release {
        id: upgrade.id.clone(),
        note: Box::new(note),
    });
    checked
}

async fn read_facts(network: &Network, node: &NodeName, version: &str) -> NodeFacts {
    let rpc = &network.rpc[node];
    let read_settings = async {
        let governance = network.chain.capabilities().governance?;
        let settings = poll_until(READ_TIMEOUT, || governance.module_settings(rpc)).await;
        Some(settings.map_err(|timed_out| format!("{node} at version {version}: {}", timed_out.last)))
    };
    let (settings, checksums, reported) =
        tokio::join!(read_settings, network.ops.nodes.executables(node), rpc.read_version());
    let binary = ReleasedBinary {
        version: version.to_owned(),
        reported: reported.unwrap_or_default(),
        checksums: checksums.unwrap_or_default(),
    };
    NodeFacts { binary, settings }
}

/// Keeps in `longest` the longest time between two increases of the quorum's height. Never resolves.
async fn measure_downtime(network: &Network, longest: &mut Ms) -> ! {
    let mut height = network.quorum_height().await;
    loop {
        let since = Instant::now();
        height = network
            .engine
            .wait_for(move |judge| Some(judge.view().quorum_height()).filter(|now| *now > height))
            .await;
        *longest = Ms::from(since.elapsed()).max(*longest);
    }
}

/// Removes the programs that run both before and after, such as Cosmovisor, unless no other has changed.
fn remove_launchers(old: &mut ReleasedBinary, new: &mut ReleasedBinary) {
    let only_old = &old.checksums - &new.checksums;
    let only_new = &new.checksums - &old.checksums;
    if !only_old.is_empty() && !only_new.is_empty() {
        old.checksums = only_old;
        new.checksums = only_new;
    }
}

/// Fails if the upgrade has `changes`, and `note` has others or lacks the comparison.
fn check_changes(upgrade: &Upgrade, note: &ReleaseNote) -> Result<(), StepFailure> {
    let (Some(allowed), Some(changes)) = (&upgrade.changes, &note.changes) else {
        return Ok(());
    };
    let expected = if allowed.is_empty() {
        "the upgrade changes no module version and no parameter".to_owned()
    } else {
        format!("the upgrade changes only {}", allowed.join(", "))
    };
    let changes = match changes {
        Ok(changes) => changes,
        Err(reason) => {
            let observed = format!("cannot read the settings of {reason}");
            return Err(StepFailure::infra(InfraCode::Rpc, expected, observed));
        }
    };
    let mut others = Vec::new();
    for change in changes {
        if !allowed.iter().any(|name| change.is_covered_by(name)) {
            others.push(format!("{:.200}", change.to_string()));
        }
    }
    if others.is_empty() {
        return Ok(());
    }
    Err(StepFailure::unmet(
        FindingCode::UpgradeChanges,
        expected,
        others.join("; "),
    ))
}
