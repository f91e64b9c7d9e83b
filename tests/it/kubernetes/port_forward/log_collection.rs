//! Log collection across container restarts, new pods and broken streams.

use trialnet_kubernetes::objects::RunScope;

use super::*;

/// Script that prints `<generation> <count>` lines. The first two containers of a pod exit after 150 lines; later ones
/// run until SIGTERM and then print `bye`.
const COUNTER_SCRIPT: &str = "cd /state; busybox --install -s /state; PATH=/state; \
    gen=$(cat gen 2>/dev/null || echo 0); gen=$((gen + 1)); echo $gen > gen; \
    trap 'echo $gen bye; exit 0' TERM; i=0; \
    while [ $gen -ge 3 ] || [ $i -lt 150 ]; do i=$((i + 1)); echo $gen $i; usleep 10000; done";
/// Script that fails twice. The kubelet's first restart is immediate, so only the second log is sure to be readable.
const INIT_SCRIPT: &str = "echo preparing; for attempt in /state/first /state/second; do \
    [ -e $attempt ] || { echo > $attempt; echo not yet; exit 3; }; done";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster"]
#[expect(clippy::too_many_lines, reason = "each phase continues the log of the one before")]
async fn logs_are_complete_across_restarts_new_pods_and_broken_streams() {
    with_namespace("logs", json!({}), |namespace| async move {
        let dir = tempfile::tempdir().unwrap();
        let (client, relay) = namespace.client_via_relay().await;
        let pods = PodWatcher::spawn(&api::Api::new(client.clone()), &namespace.name, None);
        let logs = Logs::spawn(client, &namespace.name, pods.clone(), dir.path()).unwrap();
        let failing = json!([{ "name": "prepare", "image": IMAGE, "imagePullPolicy": "Never",
            "command": ["/bin/sh", "-c", INIT_SCRIPT],
            "volumeMounts": [{ "name": "state", "mountPath": "/state" }] }]);
        namespace
            .create_stateful_set("a", COUNTER_SCRIPT, json!({ "initContainers": failing }))
            .await;
        namespace
            .create::<Secret>(
                json!({ "metadata": { "name": "keys" }, "stringData": { "f0": "a key that stays here" } }),
            )
            .await;
        let path = dir.path().join("logs/a.core.log");
        let text = || std::fs::read_to_string(&path).unwrap_or_default();
        let wait_for_line = |expected: &'static str| {
            let text = &text;
            async move {
                wait_until(expected, || async {
                    let now = text();
                    if now.lines().any(|line| line == expected) {
                        Ok(())
                    } else {
                        Err(now.lines().last().unwrap_or("nothing").to_owned())
                    }
                })
                .await;
            }
        };
        wait_for_line("1 20").await;
        relay.set(Mode::Cut);
        tokio::time::sleep(Duration::from_millis(200)).await;
        relay.set(Mode::Open);
        wait_for_line("2 5").await;
        wait_for_line("3 30").await;
        let pod = pods.get("a-0").unwrap();
        let core = pod.container("core").unwrap();
        assert!(core.restarts >= 2 && matches!(core.state, State::Running), "{pod:?}");
        // Stall and then cut the relay while the container keeps logging.
        relay.set(Mode::Stalled);
        tokio::time::sleep(Duration::from_secs(1)).await;
        relay.set(Mode::Cut);
        tokio::time::sleep(Duration::from_millis(100)).await;
        relay.set(Mode::Open);
        let now = text().lines().count();
        wait_until("more lines", || async {
            if text().lines().count() > now + 100 {
                Ok(())
            } else {
                Err(text().lines().last().unwrap_or_default().to_owned())
            }
        })
        .await;
        // Replace the pod gracefully; its final line must be collected too.
        namespace.delete_pod("a-0", 2).await;
        wait_for_line("3 bye").await;
        pods.wait_until(WAIT_TIMEOUT, |view| {
            let new = view
                .pods
                .get("a-0")
                .filter(|new| new.uid != pod.uid && new.is_running());
            new.map(drop).ok_or_else(|| format!("{:?}", view.pods.get("a-0")))
        })
        .await
        .unwrap();
        wait_until("lines of the new pod", || async {
            let last = text().lines().last().unwrap_or_default().to_owned();
            if last.starts_with("1 ") || last.starts_with("2 ") {
                Ok(())
            } else {
                Err(last)
            }
        })
        .await;
        let cluster_events = Api::<Event>::namespaced(namespace.client.clone(), &namespace.name);
        let cluster_events = cluster_events.list(&ListParams::default()).await.unwrap();
        let missing = logs.finish(WAIT_TIMEOUT).await;
        assert_eq!(missing, []);
        assert_consecutive_lines(&text());
        let prepared = std::fs::read_to_string(dir.path().join("logs/a.prepare.log")).unwrap();
        assert!(prepared.starts_with("preparing\nnot yet\n"), "{prepared}");
        let events = std::fs::read_to_string(dir.path().join("events.jsonl")).unwrap();
        assert!(events.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()));
        assert!(
            events.contains("\"Scheduled\"") && events.contains("\"Killing\""),
            "{events}"
        );
        // Kubernetes stores events on a best-effort basis, so require only those that it kept.
        for event in cluster_events {
            let reason = format!("\"reason\":\"{}\"", event.reason.unwrap_or_default());
            assert!(events.contains(&reason), "no {reason} in\n{events}");
        }
        let failed = logs::dump(
            &api::Api::new(namespace.client.clone()),
            &RunScope::whole(&namespace.name),
            dir.path(),
        )
        .await;
        assert!(failed.is_empty(), "{failed:?}");
        let objects = dir.path().join("objects");
        assert_objects_dumped(&objects);
        let former = objects.join(format!("pod.a-0.{}.yaml", pod.uid.split('-').next().unwrap()));
        let former = std::fs::read_to_string(former).unwrap();
        assert!(
            former.contains(&pod.uid) && former.contains("deletionTimestamp"),
            "{former}"
        );
    })
    .await;
}

/// Asserts that each container's lines count from 1 without gaps or duplicates.
fn assert_consecutive_lines(text: &str) {
    let mut expected = (0, 0);
    let mut containers = 0;
    for (number, line) in text.lines().enumerate() {
        let (generation, count) = line.split_once(' ').unwrap_or_else(|| panic!("line {number}: {line}"));
        let generation: u32 = generation.parse().unwrap_or_else(|_| panic!("line {number}: {line}"));
        if generation != expected.0 {
            let next = [expected.0 + 1, 1].contains(&generation);
            assert!(next && count == "1", "line {number}: {line} after {expected:?}");
            containers += 1;
            expected = (generation, 0);
        }
        if count != "bye" {
            assert_eq!(
                count.parse(),
                Ok(expected.1 + 1),
                "line {number}: {line} after {expected:?}"
            );
            expected.1 += 1;
        }
    }
    assert!(containers >= 4, "{containers} containers");
}

fn assert_objects_dumped(dir: &Path) {
    let read = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
    assert!(read("pod.a-0.yaml").contains("containerStatuses"));
    assert!(read("statefulset.a.yaml").contains("apiVersion: apps/v1"));
    let secret = read("secret.keys.yaml");
    assert!(
        secret.contains("f0: not shown") && !secret.contains("YSBrZXk"),
        "{secret}"
    );
}
