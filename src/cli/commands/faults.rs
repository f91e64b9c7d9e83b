//! `trialnet faults`: lists the faults that a backend supports. If a cluster is reachable, the list also shows which
//! faults that cluster supports. The JSON and `trialnet explain` say how each is injected and verified.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use clap::Args;
use itertools::Itertools;
use serde::Serialize;
use trialnet_kubernetes::capabilities::ClusterCapabilities;
use trialnet_kubernetes::{capabilities, provider};
use trialnet_model::capability::NodeKind;
use trialnet_model::{BackendKind, Capability};
use trialnet_report::exit;
use trialnet_report::ui::{Ui, paint};
use trialnet_run::backend;
use trialnet_scenario::fault_catalog::{self, FaultEntry};
use trialnet_scenario::reference;

use super::context::{format_definitions, format_paragraph};
use super::options::{Backend, ReadClusterArgs};
use crate::error::CommandError;

#[derive(Clone, Debug, Args)]
#[command(mut_arg("namespace", |flag| flag.help("Show the faults of runs that share this namespace")))]
pub(crate) struct FaultsArgs {
    /// The backend whose faults to list. With `kubernetes` and a reachable cluster, also show which faults that cluster
    /// supports.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    backend: Backend,

    #[command(flatten)]
    cluster: ReadClusterArgs,

    /// Print a JSON array with one object per fault. Each object has the key `step`. A supported fault also has
    /// `mechanism`, `verification` and optionally `cluster`; an unsupported fault has the reason in `unsupported`.
    #[arg(long)]
    json: bool,
}

/// Returns the entries of the listing. Building them validates an example of each fault.
fn catalog() -> &'static [FaultEntry] {
    static ENTRIES: LazyLock<Vec<FaultEntry>> =
        LazyLock::new(|| fault_catalog::entries(trialnet_chains::Registry::current()));
    &ENTRIES
}

/// A backend's support for one fault.
#[derive(Debug, Serialize)]
struct FaultSupport {
    step: &'static str,
    #[serde(flatten)]
    support: Support,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Support {
    Supported {
        mechanism: &'static str,
        verification: &'static str,
        /// Details of the cluster feature that the fault needs; `None` if it needs none, or no cluster is reachable.
        #[serde(skip_serializing_if = "Option::is_none")]
        cluster: Option<String>,
    },
    Unsupported {
        unsupported: String,
    },
}

/// Implements `trialnet faults`: prints the available faults, as text or JSON.
pub(super) async fn run(args: &FaultsArgs, ui: &Ui) -> Result<u8, CommandError> {
    let (backend, flags) = (args.backend.into(), args.cluster.flags());
    let cluster = match args.backend.uses_cluster() {
        true => Box::pin(capabilities::detect(&flags, provider::API_SERVER_TIMEOUT)).await?,
        false => None,
    };
    let cluster = cluster.as_ref();
    ui.out(&if args.json {
        json(backend, cluster)
    } else {
        render(backend, cluster, ui.width())
    });
    Ok(exit::PASSED)
}

/// Returns whether and how the backend supports each fault. If `cluster` is given, a fault also counts as unsupported
/// if it needs a feature that the cluster lacks.
fn fault_support(backend: BackendKind, cluster: Option<&ClusterCapabilities>) -> impl Iterator<Item = FaultSupport> {
    catalog().iter().map(move |entry| {
        let unsupported = NodeKind::Own(backend).check(entry.needs).err();
        let details = cluster
            .and_then(|cluster| cluster.required_by(entry.mechanism))
            .map(|support| support.clone().map_err(|error| error.to_string()))
            .transpose();
        let support = match (unsupported, details) {
            (Some(unmet), _) => Support::Unsupported {
                unsupported: unmet.reason.to_owned(),
            },
            (None, Err(unsupported)) => Support::Unsupported { unsupported },
            (None, Ok(details)) => Support::Supported {
                mechanism: describe_on(backend, entry),
                verification: entry.verification,
                cluster: details,
            },
        };
        FaultSupport {
            step: &entry.step,
            support,
        }
    })
}

/// Renders the `trialnet faults` listing as JSON.
fn json(backend: BackendKind, cluster: Option<&ClusterCapabilities>) -> String {
    let supported: Vec<FaultSupport> = fault_support(backend, cluster).collect();
    serde_json::to_string_pretty(&supported).expect("the catalog contains only strings")
}

/// Renders the `trialnet faults` listing as colored text: each supported fault with a summary, and then the others,
/// grouped by the reason.
fn render(backend: BackendKind, cluster: Option<&ClusterCapabilities>, width: usize) -> String {
    let title = match cluster {
        Some(cluster) => format!("Faults in the cluster {}:", cluster.context),
        None if backend.has(Capability::Pod) => "Faults in most Kubernetes clusters (none is reachable):".to_owned(),
        None => format!("Faults on the {} backend:", backend.properties().title),
    };
    // Each supported keyword with its summary and its first example.
    let mut supported: Vec<(&str, &str, &str)> = Vec::new();
    let mut unsupported: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for FaultSupport { step, support } in fault_support(backend, cluster) {
        let keyword = keyword_of(step);
        // Options such as `wipe` are documented with their faults.
        let Some(key) = reference::key(&format!("steps.{keyword}")) else {
            continue;
        };
        let first = supported.iter().find(|(other, ..)| *other == keyword);
        match (support, first) {
            (Support::Supported { .. }, Some(_)) => {}
            (Support::Supported { .. }, None) => supported.push((keyword, first_sentence(&key.description), step)),
            (Support::Unsupported { unsupported: reason }, first) => {
                let name = first.map_or(Some(keyword.to_owned()), |(.., first)| name_variant(first, step));
                unsupported.entry(reason).or_default().extend(name);
            }
        }
    }
    let rows = supported.iter().map(|(keyword, summary, _)| (keyword, summary));
    let mut sections = vec![format!(
        "{title}\n{}",
        format_definitions(&rows.sorted().collect_vec(), width)
    )];
    for (reason, names) in unsupported {
        let heading = format_paragraph(&format!("Not available, because {reason}:"), 0, width);
        let names = format_paragraph(&names.iter().unique().join(", "), 2, width);
        sections.push(format!("{}\n{names}", paint::warn(&heading)));
    }
    let hint = "`trialnet explain FAULT` shows a fault's keys, its mechanism and an example.";
    sections.push(format_paragraph(hint, 0, width));
    sections.join("\n\n")
}

fn keyword_of(step: &str) -> &str {
    step.split([' ', ',']).next().unwrap_or(step)
}

fn first_sentence(text: &str) -> &str {
    text.split(". ").next().unwrap_or(text).trim_end_matches('.')
}

/// Names the example `step` by the key that the fault's `first` example lacks, as in `kill (method = "delete")`.
fn name_variant(first: &str, step: &str) -> Option<String> {
    let keyword = keyword_of(step);
    let keys_of = |step: &str| step.parse::<toml::Table>().ok()?.get(keyword)?.as_table().cloned();
    let usual = keys_of(first)?;
    let (key, value) = keys_of(step)?.into_iter().find(|(key, _)| !usual.contains_key(key))?;
    Some(format!("{keyword} ({key} = {value})"))
}

/// Returns how the fault with this `keyword` is injected on each backend and verified, as headings with their texts.
/// Returns nothing for another keyword.
pub(super) fn describe_mechanism(keyword: &str) -> Vec<(&'static str, &'static str)> {
    let Some(entry) = catalog().iter().find(|entry| keyword_of(&entry.step) == keyword) else {
        return Vec::new();
    };
    let mechanisms = BackendKind::selectable().map(|backend| (backend.as_str(), describe_on(backend, entry)));
    mechanisms.chain([("verification", entry.verification)]).collect()
}

fn describe_on(backend: BackendKind, entry: &FaultEntry) -> &'static str {
    backend::describe_mechanism(backend, entry.mechanism).unwrap_or("not available")
}

#[cfg(test)]
mod tests {
    use trialnet_model::error::InfraError;

    use super::*;

    #[test]
    fn renders_catalog_for_each_backend() {
        for (name, backend) in [("local", BackendKind::Local), ("kubernetes", BackendKind::Kubernetes)] {
            let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
            ui.out(&render(backend, None, 80));
            assert!(captured.out().lines().all(|line| line.chars().count() <= 80));
            insta::assert_snapshot!(name, captured.out());
        }
    }

    #[test]
    fn json_has_the_mechanism_or_the_reason_of_each_entry() {
        for backend in BackendKind::selectable() {
            let (text, supported) = (render(backend, None, 200), json(backend, None));
            let supported: Vec<serde_json::Value> = serde_json::from_str(&supported).unwrap();
            assert_eq!(supported.len(), catalog().len());
            for entry in &supported {
                let field = |key: &str| entry[key].as_str();
                match (field("mechanism"), field("verification"), field("unsupported")) {
                    (Some(_), Some(_), None) => {}
                    (None, None, Some(reason)) => assert_eq!(text.matches(reason).count(), 1, "{entry}"),
                    _ => panic!("{entry}"),
                }
            }
        }
    }

    #[test]
    fn reachable_cluster_refines_support() {
        let few = Err(InfraError::new(
            trialnet_model::error::InfraCode::KubeNodesInsufficient,
            "too few cluster nodes",
        ));
        let cluster = ClusterCapabilities {
            context: "kind-small".to_owned(),
            agents: Ok("node agents can be created".to_owned()),
            drains: few.clone(),
            outages: few,
            api_outages: Ok("docker has the-plane".to_owned()),
        };
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        ui.out(&render(BackendKind::Kubernetes, Some(&cluster), 80));
        let text = captured.out();
        assert!(text.contains("in the cluster kind-small"), "{text}");
        let supported = json(BackendKind::Kubernetes, Some(&cluster));
        let supported: Vec<serde_json::Value> = serde_json::from_str(&supported).unwrap();
        let of = |step: &str| {
            supported
                .iter()
                .find(|entry| entry["step"].as_str().unwrap().starts_with(step))
                .unwrap()
        };
        assert_eq!(of("packet_loss")["cluster"], "node agents can be created");
        assert_eq!(of("api_outage")["cluster"], "docker has the-plane");
        for fault in ["drain", "cordon", "node_failure"] {
            assert_eq!(of(fault)["unsupported"], "too few cluster nodes");
            assert!(of(fault)["mechanism"].is_null());
        }
        assert!(of("kill")["cluster"].is_null());
    }

    /// Step keys that are not faults.
    const NON_FAULT_KEYS: [&str; 28] = [
        "delete_pod",
        "evict",
        "unjail",
        "mine",
        "allow",
        "apply",
        "patch",
        "start",
        "scale",
        "upgrade",
        "rollback",
        "validators",
        "heal",
        "during",
        "wait",
        "load",
        "tx",
        "propose",
        "join",
        "expect",
        "id",
        "name",
        "when",
        "background",
        "continue",
        "fails_with",
        "run",
        "network",
    ];

    #[test]
    fn every_fault_of_the_language_is_listed() {
        let schema = trialnet_scenario::schema(&trialnet_chains::BUILTIN);
        let steps = schema["$defs"]["Step"]["properties"].as_object().unwrap();
        let is_fault = |key: &&String| !NON_FAULT_KEYS.contains(&key.as_str());
        for key in steps.keys().filter(is_fault) {
            let listed = catalog()
                .iter()
                .any(|entry| entry.step.split([',', ' ']).any(|part| part == key));
            assert!(listed, "{key}");
        }
    }

    #[test]
    fn supported_faults_have_a_mechanism() {
        for backend in BackendKind::selectable() {
            for entry in catalog() {
                let is_supported = NodeKind::Own(backend).check(entry.needs).is_ok();
                let mechanism = backend::describe_mechanism(backend, entry.mechanism);
                assert_eq!(is_supported, mechanism.is_some(), "{} on {backend:?}", entry.step);
            }
        }
    }
}
