//! The keys of a Helm release, and the files that they name.

use trialnet_model::kubernetes::objects::{Change, Release};

use super::*;

const NETWORK: &str = "[network]\nchain = 'cometbft'\nvalidators = 1\n[network.groups.full]\nselector = 'app=full'\n";

/// Returns a project whose group has these keys in `deploy`, with one step for each of `patches`.
fn project(deploy: &str, patches: &[&str]) -> Project {
    let mut scenario = format!("{NETWORK}deploy = {{ {deploy} }}\n[[steps]]\nexpect.progress = 1\n");
    for patch in patches {
        scenario = format!("{scenario}[[steps]]\npatch = {{ {patch} }}\n");
    }
    Project::new(&[
        ("scenario.toml", &scenario),
        ("old/Chart.yaml", ""),
        ("new/Chart.yaml", ""),
        ("values.yaml", "host: '{{ .Release.Name }}'\n"),
        ("comments.yaml", "# nothing\n"),
        ("list.yaml", "- a\n"),
        ("broken.yaml", "a: [\n"),
        ("node.yaml", MANIFEST),
    ])
}

fn releases(plan: &Plan) -> Vec<&Release> {
    let of_steps = plan.steps.iter().filter_map(|step| Some(&step.change.as_ref()?.change));
    let mut found = Vec::new();
    for change in plan.kubernetes.deployed[0].changes.iter().chain(of_steps) {
        if let Change::Release(release) = change {
            found.push(release);
        }
    }
    found
}

#[test]
fn a_step_keeps_the_chart_of_the_step_before_unless_it_names_another() {
    let deploy = "chart = 'node', repository = 'https://charts.example', chart_version = '1.0.0'";
    let patches = [
        "chart_version = '2.0.0', rollout = {}",
        "values.a = 1, within = '9s'",
        "chart = './new'",
        "values_files = ['values.yaml', 'comments.yaml']",
    ];
    let plan = project(deploy, &patches).plan();
    let summarize = |release: &Release| {
        let (chart, files) = (&release.chart, release.values_files.len());
        (
            chart.to_string(),
            chart.repository.is_some(),
            release.changes_chart,
            files,
        )
    };
    let releases = releases(&plan);
    let expected = [
        ("node 1.0.0", true, false, 0),
        ("node 2.0.0", true, true, 0),
        ("node 2.0.0", true, false, 0),
        ("new", false, true, 0),
        ("new", false, false, 2),
    ];
    assert_eq!(
        releases.iter().copied().map(summarize).collect::<Vec<_>>(),
        expected.map(|(chart, has_repository, changes, files)| (chart.to_owned(), has_repository, changes, files))
    );
    assert_eq!(releases[1].timeout, None);
    assert_eq!(releases[2].timeout, Some(trialnet_model::Ms::secs(9)));
    let stored = serde_json::to_string(&plan).unwrap();
    assert!(
        !stored.contains(".Release.Name"),
        "a plan has only the path of a values file"
    );
    assert_eq!(serde_json::from_str::<Plan>(&stored).unwrap().steps, plan.steps);
}

#[test]
fn keys_that_helm_would_ignore_or_refuse_are_rejected() {
    for (keys, expected) in [
        (
            "chart = './old', chart_version = '1'",
            "no effect on a chart that is a directory",
        ),
        (
            "chart = 'https://a.example/a.tgz', chart_version = '1'",
            "or an archive",
        ),
        ("chart = 'a/b', chart_version = ''", "is empty"),
        ("chart = './old', repository = 'https://a.example'", "only the name"),
        ("chart = 'a', repository = 'oci://a.example'", "for an OCI registry"),
        ("chart = './absent'", "nor has a Chart.yaml"),
        ("chart = './old', values_files = ['absent.yaml']", "cannot read"),
        ("chart = './old', values_files = ['list.yaml']", "not a YAML table"),
        (
            "chart = './old', values_files = ['broken.yaml']",
            "not one valid YAML document",
        ),
    ] {
        project(keys, &[]).assert_rejected(&["scenario.toml:6 ", expected]);
        project("chart = './old'", &[keys]).assert_rejected(&["scenario.toml:10 ", expected]);
    }
    let manifests = "manifests = ['node.yaml']";
    project(&format!("{manifests}, chart_version = '1'"), &[]).assert_rejected(&["`chart_version` requires `chart`"]);
    project(manifests, &["chart = './new'"]).assert_rejected(&["has no Helm chart"]);
    project("chart = './old'", &["chart_version = '2'"]).assert_rejected(&["no effect"]);
    project("chart = './old'", &["chart = './new', object = 'pod/a'"]).assert_rejected(&["takes either"]);
}

#[test]
fn pods_make_their_own_genesis_only_if_no_template_can_pass_them_trialnets() {
    let project = |more: &str, value: &str, step: &str| {
        let scenario = format!(
            "[network]\nchain = 'cometbft'\n{more}\n[network.groups.validator]\nselector = 'app=node'\n\
             deploy = {{ chart = 'a/b', values.a = \"{value}\" }}\n[[steps]]\nexpect.progress = 1\n{step}"
        );
        Project::new(&[("scenario.toml", &scenario)])
    };
    for (more, value, is_own) in [
        ("", "{{ version.image }} {{ group.replicas }} nodes", true),
        ("chain_id = 'own-1'", "{{ chain_id }}", true),
        ("", "{{ group.nodes[0].files }}", false),
        ("", "{{ group | tojson }}", false),
        ("", "{{ nodes[0].keys }}", false),
        ("", "{{ genesis_url }}", false),
        ("groups.full.count = 1", "a", false),
    ] {
        let plan = project(more, value, "").plan();
        assert_eq!(plan.has_own_genesis(), is_own, "{more} {value}");
        assert_eq!(plan.can_identify_validators(), !is_own, "{more} {value}");
    }
    for (more, step) in [
        ("chain_id = 'own-1'", ""),
        ("genesis.set.initial_height = '5'", ""),
        ("", "[[steps]]\npause = { pick = 'leader', for = '1s' }"),
    ] {
        project(more, "a", step).assert_rejected(&["scenario/unsupported", "make their own genesis"]);
    }
}
