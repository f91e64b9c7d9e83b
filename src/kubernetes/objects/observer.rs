//! Builds the in-cluster observer: a pod that polls the nodes over RPC from inside the cluster.
//!
//! The observer has no node label, Service or PersistentVolumeClaim, and the PodDisruptionBudget does not count it. It
//! buffers its records in an emptyDir, which survives container restarts but not pod deletion.

use std::collections::BTreeMap;
use std::path::Path;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::json;
use trialnet_agent::OBSERVE;
use trialnet_backend::Observer;
use trialnet_model::definition::spec::{Addresses, ObserverFile};
use trialnet_model::error::InfraError;

use super::{Manifest, Options, meta, pod, render_error};

/// The name of the observer's StatefulSet and ConfigMap.
pub const NAME: &str = "trialnet-observer";
/// The port on which the in-cluster observer accepts trialnet's connections, on its pod's 127.0.0.1.
pub const PORT: u16 = super::CONTROL_PORT_BASE;
/// The label that selects the observer's pod.
const OBSERVER: &str = "trialnet.dev/observer";
const CONTAINER: &str = trialnet_model::containers::OBSERVER;
/// The name of the observer's configuration file in its ConfigMap.
const FILE: &str = "observer.json";
/// The size limit of the volume in which the observer buffers records; slightly above the observer's own limit.
const SPOOL_SIZE_LIMIT: &str = "320Mi";

/// Builds the observer's configuration, which addresses each node by its Service name.
///
/// # Errors
/// If a target's port was not reserved.
pub fn file(observer: &Observer, addresses: &Addresses) -> Result<ObserverFile, InfraError> {
    let mut targets = BTreeMap::new();
    for (node, port) in &observer.targets {
        let Some(number) = addresses.nodes.get(node).and_then(|reserved| reserved.ports.get(port)) else {
            let message = format!("the observer cannot poll `{port}`, which has no port number");
            return Err(render_error(node, message));
        };
        targets.insert(node.clone(), format!("{}:{number}", addresses.nodes[node].host));
    }
    Ok(ObserverFile {
        listen: PORT,
        spool: Path::new(pod::STATE).join(CONTAINER),
        targets,
        settings: observer.settings.clone(),
    })
}

/// Builds the ConfigMap and the StatefulSet of the in-cluster observer, the pod that polls the nodes.
///
/// # Errors
/// As [`file()`].
pub fn objects(observer: &Observer, addresses: &Addresses, options: &Options) -> Result<Vec<Manifest>, InfraError> {
    let config =
        serde_json::to_string_pretty(&file(observer, addresses)?).expect("the configuration has only string keys");
    let metadata = meta(NAME, options);
    let config_path = format!("{}/{FILE}", pod::SPEC);
    let command = pod::agent_command(&[OBSERVE[0], OBSERVE[1], &config_path]);
    let fields = json!({ "name": CONTAINER, "command": command, "volumeMounts": pod::agent_mounts() });
    let container = pod::restricted_container(&options.own_image, None, fields);
    let volumes = [
        json!({ "name": "trialnet-spec", "configMap": { "name": metadata["name"] } }),
        json!({ "name": "trialnet-state", "emptyDir": { "sizeLimit": SPOOL_SIZE_LIMIT } }),
    ];
    let pod = pod::restricted_pod(options, &[container], &volumes);
    let set = pod::stateful_set(&metadata, json!({ OBSERVER: "true" }), &pod, options);
    Ok(vec![
        options.build::<ConfigMap>(json!({ "metadata": metadata, "data": { FILE: config } })),
        options.build::<StatefulSet>(set),
    ])
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use trialnet_model::definition::spec::{NodeRequest, Port};

    use super::super::tests::{node, options};
    use super::super::{NODE, VOTING, addresses, control_port, pod_name};
    use super::*;

    fn reserved() -> Addresses {
        let request = NodeRequest {
            node: "validator-0".into(),
            ports: vec![Port::new("rpc", 26657)],
            volumes: Vec::new(),
        };
        addresses(&[request], &[], &crate::objects::RunScope::default()).unwrap()
    }

    fn observer(port: &str) -> Observer {
        Observer {
            targets: vec![("validator-0".into(), port.into())],
            settings: json!({ "interval": 100 }),
        }
    }

    #[test]
    fn the_observer_is_a_restricted_pod_without_node_labels() {
        let options = options(&[node("validator-0", Vec::new())]);
        let objects = objects(&observer("rpc"), &reserved(), &options).unwrap();
        let [map, set] = objects.as_slice() else {
            panic!("{objects:?}");
        };
        let (map, set) = (&map.value, &set.value);
        let config: ObserverFile = serde_json::from_str(map["data"][FILE].as_str().unwrap()).unwrap();
        assert_eq!(config.targets["validator-0"], "validator-0:26657");
        assert_eq!(
            (config.listen, &config.settings),
            (control_port(0), &json!({ "interval": 100 }))
        );
        let template = &set["spec"]["template"];
        for label in [NODE, VOTING] {
            assert!(template["metadata"]["labels"][label].is_null(), "{label}");
        }
        assert_eq!(
            set["spec"]["selector"]["matchLabels"][OBSERVER],
            template["metadata"]["labels"][OBSERVER]
        );
        let spec = &template["spec"];
        assert_eq!(spec["automountServiceAccountToken"], false);
        assert_eq!(spec["securityContext"]["runAsNonRoot"], true);
        assert!(spec["initContainers"].is_null(), "the image already contains trialnet");
        let container = &spec["containers"][0];
        let command: Vec<&str> = container["command"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(Value::as_str)
            .collect();
        assert_eq!(
            &command[command.len() - 3..],
            ["observe-pod", "--config", "/trialnet/spec/observer.json"]
        );
        assert!(
            config
                .spool
                .starts_with(container["volumeMounts"][1]["mountPath"].as_str().unwrap())
        );
        assert_eq!(pod_name(NAME), "trialnet-observer-0");
    }

    #[test]
    fn an_unreserved_port_is_rejected() {
        let error = file(&observer("grpc"), &reserved()).unwrap_err();
        assert_eq!(
            (error.code().as_str(), error.node()),
            ("infra/render", Some("validator-0"))
        );
    }
}
