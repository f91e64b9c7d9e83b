use trialnet_model::{BackendKind, Kubernetes};

use crate::{Diagnostics, Inputs, LoadedScenario, Options, RenderStyle, is_cluster_file, load_text_with};

const OPTIONS: Options = Options {
    seed: Some(1),
    backend: BackendKind::Kubernetes,
    chains: &trialnet_chains::BUILTIN,
};
const NETWORK: &str = "[network]\nchain = 'devnode'\ngroups.v = { role = 'validator', count = 2 }\n";

fn load(tables: &str, cluster_file: &str) -> Result<LoadedScenario, Diagnostics> {
    let file = tempfile::Builder::new().suffix("-cluster.toml").tempfile().unwrap();
    std::fs::write(&file, cluster_file).unwrap();
    let text = format!("format = 2\nname = 'a'\n{tables}\n[[steps]]\nwait = '1s'\n");
    let inputs = Inputs {
        cluster_file: Some(file.path().to_owned()),
        ..Inputs::default()
    };
    Ok(load_text_with("a.toml", &text, &inputs, &OPTIONS)?.remove(0))
}

fn settings(loaded: &LoadedScenario, network: usize) -> &Kubernetes {
    &loaded.plan.networks()[network].kubernetes
}

#[test]
fn a_cluster_file_replaces_settings_and_its_patches_come_first() {
    let own = "[backend.kubernetes]\nstorage = '2Gi'\nstorage_class = 'own'\n\
               patches = [{ groups = ['v'], patch.metadata.labels.from = 'scenario' }]";
    let file = "storage_class = 'fast'\n[[patches]]\npatch = 'metadata: { labels: { from: file } }'";
    assert!(is_cluster_file(file) && !is_cluster_file(own));
    let loaded = load(&format!("{NETWORK}{own}"), file).unwrap();
    let settings = settings(&loaded, 0);
    assert_eq!(settings.storage.as_deref(), Some("2Gi"));
    assert_eq!(settings.storage_class.as_deref(), Some("fast"));
    assert_eq!(settings.patches[0].fields["metadata"]["labels"]["from"], "file");
    assert_eq!(settings.patches[0].nodes, None);
    assert_eq!(settings.patches[1].nodes, Some(vec!["v-0".into(), "v-1".into()]));
}

#[test]
fn a_group_may_belong_to_any_network() {
    let network = |name| format!("[networks.{name}]\nchain = 'devnode'\ngroups.{name}v.role = 'validator'\n");
    let file = "patches = [{ groups = ['bv'], patch.metadata.labels.a = 'b' }]";
    let loaded = load(&(network("a") + &network("b")), file).unwrap();
    assert_eq!(settings(&loaded, 0).patches[0].nodes, Some(Vec::new()));
    assert_eq!(settings(&loaded, 1).patches[0].nodes, Some(vec!["bv-0".into()]));
}

#[test]
fn an_unknown_name_is_an_error_in_a_scenario_and_a_warning_in_a_cluster_file() {
    for patch in [
        "groups = ['w'], patch = {}",
        "patch.spec.containers = [{ name = 'geth' }]",
    ] {
        let patches = format!("patches = [{{ {patch} }}]");
        let warnings = load(NETWORK, &patches).unwrap().warnings;
        assert!(warnings.render(RenderStyle::PLAIN).contains("matches nothing"));
        assert!(load(&format!("{NETWORK}[backend.kubernetes]\n{patches}"), "").is_err());
    }
}

#[test]
fn a_patch_that_disables_the_supervisor_or_the_cleanup_is_rejected_with_its_location() {
    for (patch, expected) in [
        ("metadata: { finalizers: [a] }", "`metadata.finalizers`"),
        ("metadata: { ownerReferences: null }", "`metadata.ownerReferences`"),
        ("metadata: { labels: null }", "must be a map"),
        ("metadata: { labels: { trialnet.dev/run: a } }", "trialnet.dev/run`"),
        ("metadata: { labels: { a: 1 } }", "a quoted string"),
        ("spec: { shareProcessNamespace: true }", "`spec.shareProcessNamespace`"),
        ("spec: { initContainers: null }", "must be a list"),
        (
            "spec: { initContainers: [{ name: install, $patch: delete }] }",
            "`$patch`",
        ),
        (
            "spec: { containers: [{ name: devnode, command: [sh] }] }",
            "[devnode].command`",
        ),
        ("spec: { containers: [{ name: '*', image: a }] }", "[*].image`"),
        (
            "spec: { containers: [{ name: job, volumeMounts: [{ mountPath: /trialnet }] }] }",
            "[/trialnet]`",
        ),
        ("spec: { volumes: [{ name: home }] }", "`spec.volumes[home]`"),
        ("tolerations: []", "`tolerations`"),
        ("[{ op: remove, path: /spec }]", "must be a table"),
    ] {
        let errors = load(NETWORK, &format!("[[patches]]\npatch = \"{patch}\"")).unwrap_err();
        let text = errors.render(RenderStyle::PLAIN);
        assert!(text.contains(expected) && text.contains("cluster.toml:2:9"), "{text}");
    }
}

#[test]
fn a_shared_namespace_cannot_have_a_quota() {
    let errors = load(NETWORK, "namespace = 'team'\nquota.pods = '9'").unwrap_err();
    assert!(
        errors
            .render(RenderStyle::PLAIN)
            .contains("`quota` needs a namespace of its own")
    );
}

/// Returns the rendered errors of a scenario.
fn errors(tables: &str) -> String {
    load(tables, "")
        .err()
        .map(|errors| errors.render(RenderStyle::PLAIN))
        .unwrap_or_default()
}

#[test]
fn node_ports_are_used_only_if_the_scenario_allows_them() {
    let network = format!("{NETWORK}groups.west = {{ role = 'full', context = 'west' }}\n");
    let service = "[services.indexer]\nimage = 'indexer'\nprogram = 'indexer'\n";
    let allow = |ports: &str| format!("[backend.kubernetes]\nnode_ports = '{ports}'\n");
    assert!(errors(&network).contains("node_ports = \"peers\""));
    assert_eq!(errors(&format!("{network}{}", allow("peers"))), "");
    assert!(errors(&format!("{network}{service}{}", allow("peers"))).contains("node_ports = \"all\""));
    assert_eq!(errors(&format!("{network}{service}{}", allow("all"))), "");
}

#[test]
fn allow_egress_takes_address_ranges_and_namespaces() {
    let with = |keys: &str| format!("{NETWORK}[backend.kubernetes]\n{keys}");
    let loaded = load(&with("allow_egress = ['10.1.2.3/16', '192.0.2.1', 'monitoring']"), "").unwrap();
    assert_eq!(
        settings(&loaded, 0).allow_egress,
        ["10.1.0.0/16", "192.0.2.1/32", "monitoring"]
    );
    assert!(errors(&with("allow_egress = ['example.com']")).contains("neither an address range"));
    assert!(errors(&with("allow_egress = ['a']\nisolation = 'none'")).contains("needs a NetworkPolicy"));
}

#[test]
fn no_eviction_is_blocked_without_a_disruption_budget() {
    let step = "[[steps]]\nkill = { nodes = 'v-0', method = 'evict', expect_blocked = true }\n";
    let text = format!("{NETWORK}[backend.kubernetes]\ndisruption_budget = false\n{step}");
    assert!(errors(&text).contains("`disruption_budget` is false"));
}
