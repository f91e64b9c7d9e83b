use std::collections::{BTreeMap, VecDeque};

use k8s_openapi::jiff::Timestamp;
use serde_json::json;

use super::*;

const CONTROLLER_DELAY: Duration = Duration::from_secs(30);

fn diagnose_pod(pod: &Pod, events: &[Event], now: Instant) -> Option<PodError> {
    super::diagnose_pod(pod, events, now, Limit::DEFAULT)
}
use crate::api::watch::pod::{convert_event, convert_pod};
use crate::objects::NODE;
use crate::objects::RunScope;

/// Returns a pod with one container in this state and with this many restarts.
fn pod(state: serde_json::Value, last: serde_json::Value, restarts: u32) -> Pod {
    let started = restarts > 0 || state.get("running").is_some() || state.get("terminated").is_some();
    let id = if started { "containerd://1" } else { "" };
    pod_with_status(json!({ "phase": "Pending", "containerStatuses": [{
        "name": "core", "image": "i", "imageID": "", "ready": false, "restartCount": restarts,
        "containerID": id, "state": state, "lastState": last,
    }] }))
}

fn pod_with_status(status: serde_json::Value) -> Pod {
    let value = json!({
        "metadata": { "name": "validator-0-0", "namespace": "space", "uid": "u1",
            "labels": { NODE: "validator-0", "controller-revision-hash": "r2" } },
        "spec": { "containers": [{ "name": "core", "image": "chain:1" }],
            "initContainers": [{ "name": "install", "image": "own:1" }], "nodeName": "worker" },
        "status": status,
    });
    convert_pod(serde_json::from_value(value).unwrap(), None)
}

fn warning(reason: &str, message: &str, kind: &str, name: &str, known: Instant) -> Event {
    Event {
        container: String::new(),
        received: known,
        predates_run: false,
        time: None,
        warning: true,
        kind: kind.to_owned(),
        name: name.to_owned(),
        uid: if kind == "Pod" { "u1".to_owned() } else { String::new() },
        reason: reason.to_owned(),
        message: message.to_owned(),
        count: 1,
    }
}

fn waiting(reason: &str) -> serde_json::Value {
    json!({ "waiting": { "reason": reason, "message": "the kubelet's words" } })
}

fn ended(code: i32, reason: &str) -> serde_json::Value {
    json!({ "terminated": { "exitCode": code, "reason": reason, "containerID": "containerd://0" } })
}

#[test]
fn container_states_map_to_error_codes() {
    let none = json!({});
    let running = json!({ "running": { "startedAt": "2026-01-01T00:00:00Z" } });
    for (state, last, restarts, code) in [
        (waiting("ErrImagePull"), none.clone(), 0, ""),
        (waiting("ImagePullBackOff"), none.clone(), 0, ""),
        (waiting("ErrImageNeverPull"), none.clone(), 0, "infra/image"),
        (waiting("InvalidImageName"), none.clone(), 0, "infra/image"),
        (
            waiting("CreateContainerConfigError"),
            none.clone(),
            0,
            "infra/container",
        ),
        (waiting("CreateContainerError"), none.clone(), 0, "infra/container"),
        (
            waiting("RunContainerError"),
            ended(128, "StartError"),
            1,
            "infra/container",
        ),
        (
            waiting("CrashLoopBackOff"),
            ended(128, "StartError"),
            1,
            "infra/container",
        ),
        (ended(128, "StartError"), none.clone(), 0, "infra/container"),
        (waiting("CrashLoopBackOff"), ended(7, "Error"), 1, "infra/crash-loop"),
        (
            waiting("CrashLoopBackOff"),
            ended(0, "Completed"),
            1,
            "infra/crash-loop",
        ),
        (ended(7, "Error"), ended(7, "Error"), 1, "infra/crash-loop"),
        (ended(137, "OOMKilled"), none.clone(), 0, "infra/out-of-memory"),
        (running.clone(), ended(137, "OOMKilled"), 1, "infra/out-of-memory"),
        (waiting("ContainerCreating"), none.clone(), 0, ""),
        (waiting("PodInitializing"), none.clone(), 0, ""),
        (running.clone(), none.clone(), 0, ""),
        // A step may cause a single exit, which the judge handles. A container that runs again is healthy.
        (ended(1, "Error"), none.clone(), 0, ""),
        (running, ended(1, "Error"), 2, ""),
    ] {
        let pod = pod(state.clone(), last, restarts);
        let found = diagnose_pod(&pod, &[], Instant::now());
        let observed = found.as_ref().map_or("", |found| found.code.as_str());
        assert_eq!(observed, code, "{state}");
        let Some(error) = found else {
            continue;
        };
        assert_eq!(error.node.as_deref(), Some("validator-0"));
        assert!(error.message.contains("core"), "{error:?}");
        let has_log = code == "infra/crash-loop";
        assert_eq!(error.crashed.is_some(), has_log, "{state}");
        assert!(!has_log || error.message.contains("exit code"), "{error:?}");
    }
}

#[test]
fn a_node_that_reaches_its_memory_limit_is_not_a_pod_error() {
    let mut pod = pod(waiting("CrashLoopBackOff"), ended(137, "OOMKilled"), 2);
    pod.memory_limits.insert("core".into(), "64Mi".into());
    assert_eq!(diagnose_pod(&pod, &[], Instant::now()), None);
    pod.node = None;
    assert_eq!(
        diagnose_pod(&pod, &[], Instant::now()).unwrap().code,
        InfraCode::OutOfMemory
    );
}

#[test]
fn pod_errors_include_a_kubectl_hint() {
    let known = Instant::now();
    let quota = warning("FailedCreate", "exceeded quota", "StatefulSet", "validator-1", known);
    let pod = pod(waiting("InvalidImageName"), json!({}), 0);
    let view = NamespaceView {
        context: Some("kind-x".to_owned()),
        scope: RunScope::whole("space"),
        pods: BTreeMap::from([(pod.name.clone(), pod)]),
        events: VecDeque::from([quota]),
        ..NamespaceView::default()
    };
    for (node, object, kept) in [
        ("validator-0", "pod validator-0-0", "pod.validator-0-0"),
        ("validator-1", "statefulset validator-1", "statefulset.validator-1"),
    ] {
        let observed = view.diagnose_node(&node.into(), known).unwrap().help;
        let command = format!("kubectl --context kind-x -n space describe {object}; ");
        assert!(
            observed.contains(&command) && observed.contains(&format!("objects/{kept}.yaml")),
            "{observed}"
        );
    }
}

#[test]
fn a_slow_container_runtime_is_not_an_error() {
    for message in [
        "context deadline exceeded",
        "failed to reserve container name \"core_a-0\": name \"core_a-0\" is reserved for \"cafe\"",
        "failed to sync secret cache: timed out waiting for the condition",
    ] {
        let waits = json!({ "waiting": { "reason": "CreateContainerError", "message": message } });
        assert_eq!(
            diagnose_pod(&pod(waits, json!({}), 0), &[], Instant::now()),
            None,
            "{message}"
        );
        let known = Instant::now();
        let mut events = [warning(
            "FailedCreatePodSandBox",
            message,
            "Pod",
            "validator-0-0",
            known,
        )];
        events[0].count = 9;
        let waits = pod(waiting("ContainerCreating"), json!({}), 0);
        assert_eq!(diagnose_pod(&waits, &events, known + STUCK_TIMEOUT), None, "{message}");
    }
}

#[test]
fn a_terminating_pod_has_no_error() {
    let mut pod = pod(waiting("CrashLoopBackOff"), ended(7, "Error"), 3);
    assert!(diagnose_pod(&pod, &[], Instant::now()).is_some());
    pod.deleting = true;
    assert_eq!(diagnose_pod(&pod, &[], Instant::now()), None);
}

#[test]
fn only_failed_init_containers_are_reported() {
    let init = |state: serde_json::Value, restarts: u32| {
        pod_with_status(json!({ "phase": "Pending", "initContainerStatuses": [{
            "name": "install", "image": "i", "imageID": "", "ready": false, "restartCount": restarts,
            "containerID": "containerd://9", "state": state, "lastState": {},
        }] }))
    };
    let found = diagnose_pod(&init(ended(1, "Error"), 0), &[], Instant::now()).unwrap();
    assert_eq!(found.code.as_str(), "infra/crash-loop");
    assert_eq!(found.crashed.unwrap().container, "install");
    assert_eq!(diagnose_pod(&init(ended(0, "Completed"), 0), &[], Instant::now()), None);
}

#[test]
fn an_eviction_by_the_kubelet_is_found_after_its_pod_is_gone() {
    let mut view = NamespaceView::default();
    for (reason, found) in [("Killing", false), ("Evicted", true)] {
        let object = json!({ "metadata": {}, "involvedObject": { "kind": "Pod", "name": "v-0", "uid": "u" },
            "reason": reason, "message": "The node was low on resource: memory. " });
        (view.events).push_back(convert_event(
            serde_json::from_value(object).unwrap(),
            Timestamp::UNIX_EPOCH,
        ));
        let expected = "the kubelet evicted pod v-0: The node was low on resource: memory.";
        assert_eq!(
            view.eviction().map(|error| error.to_string()).as_deref(),
            found.then_some(expected)
        );
    }
}

#[test]
fn evicted_pods_are_found() {
    let status = json!({ "phase": "Failed", "reason": "Evicted", "message": "low on disk" });
    let found = diagnose_pod(&pod_with_status(status), &[], Instant::now()).unwrap();
    assert_eq!(found.code.as_str(), "infra/evicted");
    assert!(found.message.contains("low on disk"), "{found:?}");
}

#[test]
fn an_unschedulable_pod_gets_time_unless_it_can_never_fit() {
    let status = |message: &str| {
        json!({ "phase": "Pending", "conditions": [{
            "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message,
        }] })
    };
    let full = pod_with_status(status(
        "0/3 nodes are available: 3 Insufficient cpu. no new claims to deallocate",
    ));
    let now = Instant::now();
    assert_eq!(diagnose_pod(&full, &[], now), None);
    let found = diagnose_pod(&full, &[], now + UNSCHEDULABLE_TIMEOUT * 2).unwrap();
    assert_eq!(found.code.as_str(), "infra/unschedulable");
    assert!(found.message.contains("Insufficient cpu"), "{found:?}");
    for message in [
        "0/1 nodes are available: pod has unbound immediate PersistentVolumeClaims.",
        "0/1 nodes are available: persistentvolumeclaim \"pvc-rpc-1\" not found. not found",
    ] {
        let unbound = pod_with_status(status(message));
        assert_eq!(diagnose_pod(&unbound, &[], now + UNSCHEDULABLE_TIMEOUT * 2), None);
        assert!(diagnose_pod(&unbound, &[], now + CONTROLLER_DELAY * 2).is_some());
        let raised = Limit::Start(Duration::from_mins(10));
        assert_eq!(
            super::diagnose_pod(&unbound, &[], now + CONTROLLER_DELAY * 2, raised),
            None
        );
    }
    for (message, at_once) in [
        (
            "0/3 nodes are available: 3 node(s) didn't match Pod's node affinity/selector. preemption: none",
            true,
        ),
        (
            "0/3 nodes are available: 2 node(s) didn't match Pod's node affinity/selector, 1 Insufficient cpu.",
            false,
        ),
        (
            "0/13 nodes are available: 3 node(s) didn't match Pod's node affinity/selector",
            false,
        ),
        ("something else", false),
    ] {
        assert_eq!(
            diagnose_pod(&pod_with_status(status(message)), &[], now).is_some(),
            at_once,
            "{message}"
        );
    }
}

#[test]
fn unschedulable_time_is_counted_per_pod_uid() {
    let with = |uid: &str, before: Option<&Pod>| {
        let value = json!({
            "metadata": { "name": "a-0", "uid": uid },
            "status": { "conditions": [{ "type": "PodScheduled", "status": "False", "reason": "Unschedulable" }] },
        });
        convert_pod(serde_json::from_value(value).unwrap(), before)
    };
    let mut first = with("1", None);
    let long_ago = Instant::now() - Duration::from_secs(60);
    first.unschedulable = Some((long_ago, String::new()));
    assert_eq!(with("1", Some(&first)).unschedulable.unwrap().0, long_ago);
    assert!(with("2", Some(&first)).unschedulable.unwrap().0 > long_ago);
}

/// Returns a normal event about the same object as `other`.
fn normal(reason: &str, message: &str, other: &Event) -> Event {
    Event {
        warning: false,
        reason: reason.to_owned(),
        message: message.to_owned(),
        count: 1,
        ..other.clone()
    }
}

/// Returns the event of a failed attempt for the pod `validator-0-0` or its claim.
fn failure(reason: &str, message: &str, count: i32) -> Event {
    let (kind, name) = match reason {
        "ProvisioningFailed" => ("PersistentVolumeClaim", "data-validator-0-0"),
        _ => ("Pod", "validator-0-0"),
    };
    Event {
        count,
        ..warning(reason, message, kind, name, Instant::now())
    }
}

/// Returns a pod that has come as far as the operation that fails with this event reason.
fn pod_before(reason: &str) -> Pod {
    let mut pod = pod(waiting("ContainerCreating"), json!({}), 0);
    pod.host.take_if(|_| reason == "ProvisioningFailed");
    pod
}

/// Returns the error of `pod` an hour after these events, and the clause that a timeout would append.
fn diagnose_later(pod: &Pod, events: &[Event]) -> (Option<PodError>, String) {
    let view = NamespaceView {
        events: events.iter().cloned().collect(),
        ..NamespaceView::default()
    };
    let later = Instant::now() + Duration::from_secs(3600);
    (view.diagnose_pod(pod, later), view.describe_last_failure([pod]))
}

const REFUSED_PULL: &str = r#"Failed to pull image "chain:1": dial tcp 10.0.0.1:443: connect: connection refused"#;

/// The reason and message of each kind of failed attempt, the number of them that is an error, and that error's code.
const RETRIED: [(&str, &str, i32, InfraCode); 6] = [
    (
        "ProvisioningFailed",
        "an operation is in progress",
        5,
        InfraCode::Volume,
    ),
    (
        "FailedAttachVolume",
        r#"failed for volume "pv": busy"#,
        5,
        InfraCode::Volume,
    ),
    ("FailedMount", "driver not found in the list", 5, InfraCode::Volume),
    (
        "NetworkNotReady",
        "cni plugin not initialized",
        15,
        InfraCode::Container,
    ),
    ("FailedCreatePodSandBox", "no IP address", 3, InfraCode::Container),
    ("Failed", REFUSED_PULL, 3, InfraCode::Image),
];

#[test]
fn a_failed_attempt_is_an_error_only_when_it_repeats() {
    for (reason, message, limit, code) in RETRIED {
        let pod = pod_before(reason);
        // The watch appends an event again each time it recurs.
        let events: Vec<_> = (1..=limit).map(|count| failure(reason, message, count)).collect();
        let (error, cause) = diagnose_later(&pod, &events[..events.len() - 1]);
        assert_eq!(error, None, "{reason}");
        assert_eq!(
            cause,
            format!("; the last failure of pod validator-0-0 was {reason}: {message}")
        );
        for events in [&events[..], &events[events.len() - 1..]] {
            let error = diagnose_later(&pod, events).0.unwrap();
            assert_eq!(error.code, code);
            let ending = format!("after {limit} attempts: {reason}: {message}");
            assert!(error.message.ends_with(&ending), "{error:?}");
        }
    }
}

#[test]
fn failures_of_other_objects_or_from_before_the_run_do_not_count() {
    let changes: [fn(&mut Event); 2] = [
        |event| event.predates_run = true,
        |event| (event.uid, event.name) = ("u2".to_owned(), "data-validator-1-0".to_owned()),
    ];
    for (reason, message, limit, _) in RETRIED {
        for change in changes {
            let mut event = failure(reason, message, limit);
            change(&mut event);
            assert_eq!(diagnose_later(&pod_before(reason), &[event]), (None, String::new()));
        }
    }
}

#[test]
fn a_certain_failure_is_an_error_at_once() {
    for (reason, message, is_certain) in [
        ("Failed", r#"Failed to pull image "chain:1": chain:1: not found"#, true),
        ("Failed", r#"Failed to pull image "chain:1": pull access denied"#, true),
        ("Failed", r#"Failed to pull image "chain:1": 401 Unauthorized"#, true),
        (
            "Failed",
            r#"Failed to pull image "chain:1": Head "r/denied": EOF"#,
            false,
        ),
        ("Failed", r#"Failed to pull image "chain:1": 503 Unavailable"#, false),
        (
            "ErrImageNeverPull",
            r#"Container image "chain:1" is not present with pull policy of Never"#,
            true,
        ),
        (
            "ProvisioningFailed",
            r#"storageclass.storage.k8s.io "a" not found"#,
            true,
        ),
        ("ProvisioningFailed", "rpc error: code = PermissionDenied", true),
        ("ProvisioningFailed", r#"csinode.storage.k8s.io "a" not found"#, false),
    ] {
        let (error, _) = diagnose_later(&pod_before(reason), &[failure(reason, message, 1)]);
        assert_eq!(error.is_some(), is_certain, "{message}");
        if reason == "Failed" {
            let state = json!({ "waiting": { "reason": "ErrImagePull", "message": message } });
            let (error, _) = diagnose_later(&pod(state, json!({}), 0), &[]);
            assert_eq!(error.is_some(), is_certain, "in the status: {message}");
        }
    }
}

#[test]
fn a_failure_that_was_overcome_never_counts() {
    let overcome = (None, String::new());
    let mut initializing = pod(waiting("PodInitializing"), json!({}), 0);
    let init = &mut initializing.containers[0];
    (init.id, init.state, init.image) = ("containerd://1".to_owned(), State::Running, "chain:1".to_owned());
    for (reason, message, limit, _) in RETRIED {
        let failed = failure(reason, message, limit);
        assert_eq!(diagnose_later(&initializing, std::slice::from_ref(&failed)), overcome);
        let pulled = normal("Pulled", r#"Successfully pulled image "chain:1""#, &failure("", "", 1));
        assert_eq!(diagnose_later(&pod_before(reason), &[failed, pulled]), overcome);
    }
    let [provisioning, attaching, .., pulling] = RETRIED.map(|(reason, text, limit, _)| failure(reason, text, limit));
    let scheduled = pod_before("FailedMount");
    assert_eq!(
        diagnose_later(&scheduled, std::slice::from_ref(&provisioning)),
        overcome
    );
    for (failed, reason, message, is_overcome) in [
        (&provisioning, "ProvisioningSucceeded", "done", true),
        (&attaching, "SuccessfulAttachVolume", r#"for volume "pv""#, true),
        (&attaching, "SuccessfulAttachVolume", r#"for volume "other""#, false),
        (&pulling, "Pulled", r#"Successfully pulled image "own:1""#, false),
        (&pulling, "Pulling", r#"Pulling image "chain:1""#, false),
    ] {
        let events = [failed.clone(), normal(reason, message, failed)];
        let observed = diagnose_later(&pod_before(&failed.reason), &events);
        assert_eq!(observed == overcome, is_overcome, "{reason}: {message}");
    }
}

#[test]
fn a_restarted_container_keeps_failing_to_pull_its_new_image() {
    let mut upgraded = pod(waiting("ImagePullBackOff"), ended(0, "Completed"), 1);
    let events = [failure("Failed", REFUSED_PULL, 3)];
    assert_eq!(diagnose_later(&upgraded, &events).0.unwrap().code, InfraCode::Image);
    upgraded.containers[1].image = "chain:2".to_owned();
    assert_eq!(diagnose_later(&upgraded, &events).0, None);
}

#[test]
fn a_pod_waits_for_a_provisioner_that_retries_and_a_timeout_names_the_failure() {
    let unbound = "0/1 nodes are available: pod has unbound immediate PersistentVolumeClaims.";
    let pod = Pod {
        unschedulable: Some((Instant::now(), unbound.to_owned())),
        ..pod_before("ProvisioningFailed")
    };
    let events = [failure("ProvisioningFailed", "busy", 1)];
    assert_eq!(diagnose_later(&pod, &events).0, None);
    let view = NamespaceView {
        pods: BTreeMap::from([(pod.name.clone(), pod)]),
        events: events.into(),
        ..NamespaceView::default()
    };
    assert_eq!(
        view.describe_pending().unwrap(),
        format!("validator-0: {unbound}; the last failure of pod validator-0-0 was ProvisioningFailed: busy")
    );
}

#[test]
fn pod_creation_failures_are_classified() {
    let known = Instant::now();
    let refused = |message: &str, node: &NodeName, now: Instant| {
        let events = [warning("FailedCreate", message, "StatefulSet", "validator-0", known)];
        creation_error(node, node, &events, now).map(|found| found.code.as_str())
    };
    let quota = "create Pod validator-0-0 failed error: pods is forbidden: exceeded quota: q, requested: pods=1";
    assert_eq!(refused(quota, &"validator-0".into(), known), Some("infra/quota"));
    assert_eq!(refused(quota, &"validator-1".into(), known), None);
    let security = "pods is forbidden: violates PodSecurity \"restricted:latest\"";
    assert_eq!(
        refused(security, &"validator-0".into(), known),
        Some("infra/pod-refused")
    );
    let slow = "pods is forbidden: status unknown for quota: q";
    assert_eq!(refused(slow, &"validator-0".into(), known + STUCK_TIMEOUT * 10), None);
    let soon = "pods is forbidden: serviceaccount \"team\" not found";
    assert_eq!(refused(soon, &"validator-0".into(), known), None);
    assert_eq!(
        refused(soon, &"validator-0".into(), known + STUCK_TIMEOUT),
        Some("infra/pod-refused")
    );
    let refusal = warning("FailedCreate", quota, "StatefulSet", "validator-0", known);
    let events = [refusal.clone(), normal("SuccessfulCreate", "created", &refusal)];
    assert_eq!(
        creation_error(&"validator-0".into(), "validator-0", &events, known),
        None
    );
}

#[test]
fn an_unschedulable_pod_waits_for_an_autoscaler() {
    let since = Instant::now();
    let pod = Pod {
        unschedulable: Some((since, "Insufficient cpu".into())),
        ..Pod::default()
    };
    let mut view = NamespaceView::default();
    assert!(view.diagnose_pod(&pod, since + UNSCHEDULABLE_TIMEOUT).is_some());
    view.may_scale_up = true;
    assert_eq!(view.diagnose_pod(&pod, since + UNSCHEDULABLE_TIMEOUT), None);
    assert!(view.diagnose_pod(&pod, since + CONTROLLER_DELAY).is_some());
    view.push_event(event_about("", "TriggeredScaleUp"));
    assert_eq!(view.diagnose_pod(&pod, since + CONTROLLER_DELAY), None);
}

#[test]
fn the_eviction_of_another_workload_in_a_shared_namespace_is_ignored() {
    let mut view = NamespaceView::of(RunScope::shared("team", "0badcafe"));
    view.push_event(event_about("tn-11111111-validator-0-0", "Evicted"));
    assert!(view.eviction().is_none());
    view.push_event(event_about("tn-0badcafe-validator-0-0", "Evicted"));
    assert!(view.eviction().is_some());
}

fn event_about(pod: &str, reason: &str) -> Event {
    let event = json!({ "metadata": {}, "involvedObject": { "kind": "Pod", "name": pod }, "reason": reason });
    crate::api::watch::pod::convert_event(serde_json::from_value(event).unwrap(), Default::default())
}

#[test]
fn failures_of_different_sandboxes_add_up() {
    let reason = "FailedCreatePodSandBox";
    let events = ["a", "b", "c"].map(|id| failure(reason, &format!("no network for sandbox {id}"), 1));
    assert_eq!(diagnose_later(&pod_before(reason), &events[..2]).0, None);
    assert!(diagnose_later(&pod_before(reason), &events).0.is_some());
}
