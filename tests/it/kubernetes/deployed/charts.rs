//! Charts as they are published: versions, values files, cluster-scoped objects, own genesis files and no volumes.

use std::path::Path;

use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding};
use kube::ResourceExt as _;
use nix::sys::signal::Signal;
use serde_json::Value;
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::objects::RUN;
use trialnet_model::verdict::Verdict;

use crate::killed::{kill_both, send_signal};
use crate::kubernetes::harness::{CLEANUP_TIMEOUT, RUN_TIMEOUT, Run};
use crate::kubernetes::opt_in::{cluster, tool};
use crate::support::{assert_verdict, require_binary, with_hang_guards};
use crate::wait::wait_within;

/// A ClusterRole and its binding, whose names are the same in every release.
const RBAC: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: read-nodes }
rules: [{ apiGroups: [''], resources: [nodes], verbs: [get] }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: read-nodes }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: read-nodes }
subjects: [{ kind: ServiceAccount, name: default, namespace: {{ .Release.Namespace }} }]
";

/// A ConfigMap that shows the chart's version and three values.
const SETTINGS: &str = "
apiVersion: v1
kind: ConfigMap
metadata: { name: settings }
data: { all: '{{ .Chart.Version }} {{ .Values.default }} {{ tpl .Values.file . }} {{ .Values.inline }}' }
";

const PROGRESS: &str = "[[steps]]\nexpect.progress = { blocks = 2, within = \"2m\" }\n";

/// Writes the shipped chart into `dir`, with this `version` and one more template.
fn write_chart(dir: &Path, version: &str, template: &str) {
    let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios/helm/chart");
    fs_err::create_dir_all(dir.join("templates")).unwrap();
    for entry in fs_err::read_dir(shipped.join("templates")).unwrap().flatten() {
        fs_err::copy(entry.path(), dir.join("templates").join(entry.file_name())).unwrap();
    }
    let values = fs_err::read_to_string(shipped.join("values.yaml")).unwrap();
    fs_err::write(dir.join("values.yaml"), format!("{values}default: of-{version}\n")).unwrap();
    let chart = format!("apiVersion: v2\nname: node\nversion: {version}\n");
    fs_err::write(dir.join("Chart.yaml"), chart).unwrap();
    fs_err::write(dir.join("templates/more.yaml"), template).unwrap();
}

/// Returns a scenario with one validator from a copy of the shipped chart. `rest` continues its `deploy` table.
fn scenario(rest: &str) -> String {
    for binary in ["helm", "cometbft-0.38.17"] {
        require_binary(binary);
    }
    with_hang_guards(&format!(
        r#"
[network]
chain = "cometbft"
version = "0.38.17"

[network.groups.validator]
selector = "app=validator"

[network.groups.validator.deploy]
values.replicas = 1
values.minReadySeconds = 0
values.image = "{{{{ version.image }}}}"
values.program = "{{{{ version.program }}}}"
values.files = "{{{{ group.nodes | map(attribute='files') | list }}}}"
{rest}"#
    ))
}

/// Starts a run of the chart with one more `template`.
fn start(api: &Api, template: &str, steps: &str) -> Run {
    let scenario = scenario(&format!("chart = \"./chart\"\n{steps}"));
    Run::start_with(api, &scenario, |_, dir| {
        write_chart(&dir.join("chart"), "1.0.0", template)
    })
}

/// Waits until `run` has ended with `verdict` and has left nothing behind. Returns its first finding, if any.
async fn finish(mut run: Run, verdict: Verdict) -> Value {
    run.wait_for_exit(RUN_TIMEOUT).await;
    assert_verdict(&run.verdict(), verdict, run.output());
    run.assert_cleaned_up().await;
    run.verdict()["findings"][0].clone()
}

/// Returns the ClusterRoles and ClusterRoleBindings of `run`.
async fn list_rbac(api: &Api, run: &Run) -> (Vec<ClusterRole>, Vec<ClusterRoleBinding>) {
    let mut roles = api.list::<ClusterRole>(None, RUN).await.unwrap();
    roles.retain(|role| role.name_any().starts_with(&run.prefix()));
    let mut bindings = api.list::<ClusterRoleBinding>(None, RUN).await.unwrap();
    bindings.retain(|binding| binding.name_any().starts_with(&run.prefix()));
    (roles, bindings)
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn each_run_has_its_own_cluster_roles_and_loses_them_however_it_ends() {
    let api = cluster().await;
    let steps = format!("{PROGRESS}[[steps]]\nwait = \"10m\"\n{PROGRESS}");
    let mut runs = [(); 3].map(|()| start(&api, RBAC, &steps));
    for run in &mut runs {
        run.wait_for_record("\"ready\"").await;
    }
    for (index, run) in runs.iter_mut().enumerate() {
        // The removal of the earlier runs has not affected this one.
        let (roles, bindings) = list_rbac(&api, run).await;
        assert_eq!((roles.len(), bindings.len()), (1, 1));
        assert_eq!(bindings[0].role_ref.name, roles[0].name_any());

        let pid = u64::from(run.child.id());
        match index {
            0 => send_signal(pid, Signal::SIGTERM),
            1 => send_signal(pid, Signal::SIGKILL),
            _ => kill_both(
                pid,
                run.registry_entry().unwrap()["supervisor"]["pid"].as_u64().unwrap(),
            ),
        }
        run.wait_for_exit(CLEANUP_TIMEOUT).await;
        if index == 2 {
            run.run_gc();
        }
        wait_within(CLEANUP_TIMEOUT, "the run's roles are gone", async || {
            match list_rbac(&api, run).await {
                (roles, bindings) if roles.is_empty() && bindings.is_empty() => Ok(()),
                left => Err(format!("{left:?}")),
            }
        })
        .await;
        run.assert_cleaned_up().await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn a_cluster_role_of_the_cluster_is_not_adopted() {
    let api = cluster().await;
    let before = api.get::<ClusterRole>(None, "view").await.unwrap().unwrap();
    finish(
        start(&api, &RBAC.replace("read-nodes", "view"), PROGRESS),
        Verdict::Passed,
    )
    .await;
    assert_eq!(api.get::<ClusterRole>(None, "view").await.unwrap(), Some(before));
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn an_object_that_a_later_step_enables_is_refused_before_the_start() {
    let template = "{{ if .Values.more }}\n{ apiVersion: v1, kind: Namespace, metadata: { name: more } }\n{{ end }}";
    let steps = format!("[[steps]]\npatch.values.more = true\n{PROGRESS}");
    let mut run = start(&cluster().await, template, &steps);
    run.wait_for_exit(RUN_TIMEOUT).await;
    assert!(!run.records().contains("\"ready\""));
    let finding = finish(run, Verdict::Infrastructure).await;
    assert_eq!(finding["code"], "infra/object-refused", "{finding}");
    let observed = finding["observed"].as_str().unwrap();
    assert!(
        observed.contains("Namespace more (node/templates/more.yaml)"),
        "{finding}"
    );
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn a_release_gets_the_defaults_of_each_new_chart_and_keeps_the_scenarios_values() {
    let repository = tempfile::tempdir().unwrap();
    let helm = |args: &[&str]| {
        let output = tool("helm").args(args).current_dir(repository.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    for version in ["1.0.0", "2.0.0", "3.0.0"] {
        write_chart(&repository.path().join(version), version, SETTINGS);
        helm(&["package", version]);
    }
    helm(&["repo", "index", "."]);
    let root = repository.path().to_owned();
    let address = trialnet_testutil::serve(move |uri: axum::http::Uri| {
        std::future::ready(fs_err::read(root.join(&uri.path()[1..])).unwrap_or_default())
    })
    .await;

    let expect = |all: &str| {
        let test = format!("object = 'configmap/settings', pointer = '/data/all', equals = '{all}'");
        format!("[[steps]]\nexpect.resource = {{ {test} }}\n")
    };
    let rest = [
        format!("chart = 'node'\nrepository = 'http://{address}'\nchart_version = '1.0.0'\n"),
        "values_files = ['values.yaml']\nvalues.inline = 'first'\n".to_owned(),
        expect("1.0.0 of-1.0.0 validator first"),
        "[[steps]]\npatch.chart_version = '2.0.0'\n[[steps]]\npatch.values.inline = 'second'\n".to_owned(),
        expect("2.0.0 of-2.0.0 validator second"),
        // The run has read the chart before this edit.
        "[[steps]]\nrun = { command = ['sh', '-c', 'echo \"default: edited\" > next/values.yaml'] }\n".to_owned(),
        "[[steps]]\npatch = { chart = './next', rollout = {}, within = '3m' }\n".to_owned(),
        expect("4.0.0 of-4.0.0 validator second"),
        PROGRESS.to_owned(),
    ];
    let run = Run::start_with(&cluster().await, &scenario(&rest.concat()), |_, dir| {
        fs_err::write(
            dir.join("values.yaml"),
            "file: '{{ .Release.Name }}'\ninline: of-file\n",
        )
        .unwrap();
        write_chart(&dir.join("next"), "4.0.0", &format!("{SETTINGS}---{RBAC}"));
        replace_in_templates(&dir.join("next"), "periodSeconds: 1", "periodSeconds: 2");
    });
    finish(run, Verdict::Passed).await;
}

fn replace_in_templates(chart: &Path, from: &str, to: &str) {
    for entry in fs_err::read_dir(chart.join("templates")).unwrap().flatten() {
        let text = fs_err::read_to_string(entry.path()).unwrap();
        fs_err::write(entry.path(), text.replace(from, to)).unwrap();
    }
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn a_hook_that_does_not_end_names_the_limit_of_its_step() {
    let hook = "
apiVersion: batch/v1
kind: Job
metadata: { name: migrate, annotations: { helm.sh/hook: pre-upgrade } }
spec:
  suspend: true
  template: { spec: { restartPolicy: Never, containers: [{ name: a, image: {{ .Values.image }} }] } }
";
    let steps = format!("[[steps]]\npatch = {{ values.a = 1, within = '5s' }}\n{PROGRESS}");
    let finding = finish(start(&cluster().await, hook, &steps), Verdict::Infrastructure).await;
    assert_eq!(finding["code"], "infra/helm", "{finding}");
    assert!(
        finding["observed"].as_str().unwrap().contains("`within` = 5s"),
        "{finding}"
    );
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn a_pod_without_a_volume_is_reported_before_the_first_step() {
    let steps = "[[steps]]\nkill = { nodes = 'validator-0', method = 'delete' }\n[[steps]]\nexpect.recovery = {}\n";
    let scenario = scenario(&format!("chart = './chart'\n{steps}"));
    let mut run = Run::start_with(&cluster().await, &scenario, |_, dir| {
        let chart = dir.join("chart");
        write_chart(&chart, "1.0.0", "");
        let volume = "        - { name: home, emptyDir: {} }\n{{- if false }}\n  volumeClaimTemplates:";
        replace_in_templates(&chart, "  volumeClaimTemplates:", volume);
        replace_in_templates(&chart, "{ storage: 1Gi }", "{ storage: 1Gi }\n{{- end }}");
    });
    run.wait_for_exit(RUN_TIMEOUT).await;
    assert!(!run.records().contains("\"began\""));
    let finding = finish(run, Verdict::ExpectationFailed).await;
    assert_eq!(finding["code"], "deploy/no-volume", "{finding}");
}

/// Returns a scenario whose only pod makes its own genesis. `note` is a template that its manifest ignores.
fn own_genesis(note: &str) -> String {
    require_binary("cometbft-0.38.17");
    let network = r#"
[network]
chain = "cometbft"
version = "0.38.17"

[network.groups.validator]
selector = "app=node"
deploy.manifests = ['''
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: node, annotations: { note: "NOTE" } }
spec:
  selector: { matchLabels: { app: node } }
  template:
    metadata: { labels: { app: node } }
    spec:
      initContainers:
        - name: genesis
          image: "{{ version.image }}"
          command: ["{{ version.program }}", init, --home, /data]
          volumeMounts: [{ name: data, mountPath: /data }]
      containers:
        - name: node
          image: "{{ version.image }}"
          command: ["{{ version.program }}", start, --home, /data, --proxy_app, kvstore]
          args: [--rpc.laddr, "tcp://0.0.0.0:26657"]
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
''']
"#;
    let steps = "[[steps]]\nkill = { nodes = 'validator-0', method = 'delete' }\n\
                 [[steps]]\nexpect.recovery.within = '2m'\n";
    with_hang_guards(&[&network.replace("NOTE", note), PROGRESS, steps].concat())
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn pods_that_ignore_the_files_they_get_are_reported() {
    let run = Run::start(&cluster().await, &own_genesis("{{ group.nodes[0].files | length }}"));
    let finding = finish(run, Verdict::Infrastructure).await;
    assert_eq!(finding["code"], "infra/other-chain", "{finding}");
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn pods_may_make_their_own_genesis() {
    finish(Run::start(&cluster().await, &own_genesis("none")), Verdict::Passed).await;
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn a_kill_after_a_failed_probe_is_not_blamed_on_the_chain() {
    let scenario = scenario("chart = \"./chart\"\n[[steps]]\nwait = \"5m\"\n");
    let run = Run::start_with(&cluster().await, &scenario, |_, dir| {
        write_chart(&dir.join("chart"), "1.0.0", "");
        let probes =
            "livenessProbe: { httpGet: { path: /wrong, port: rpc }, initialDelaySeconds: 20, periodSeconds: 1 }
          readinessProbe:";
        for template in fs_err::read_dir(dir.join("chart/templates")).unwrap().flatten() {
            let text = fs_err::read_to_string(template.path()).unwrap();
            fs_err::write(template.path(), text.replace("readinessProbe:", probes)).unwrap();
        }
    });
    let finding = finish(run, Verdict::Infrastructure).await;
    assert_eq!(finding["code"], "infra/container-killed", "{finding}");
    let observed = finding["observed"].as_str().unwrap();
    assert!(
        observed.contains("Liveness probe failed: HTTP probe failed with statuscode: 404"),
        "{finding}"
    );
}
