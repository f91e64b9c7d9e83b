//! Codes of the Kubernetes backend.

use super::Code;

pub(super) const CODES: &[Code] = &[
    (
        "infra/cluster-forbidden",
        "the cluster denied a request",
        "An RBAC permission is missing (the finding names the verb and resource), or the credentials were rejected. \
         `trialnet rbac` prints the permissions that a run needs.",
    ),
    (
        "infra/quota",
        "a cluster quota is too small",
        "A ResourceQuota rejected an object or has no capacity for a pod. Lower the group's `resources`, or raise the \
         quota that the finding names.",
    ),
    (
        "infra/object-refused",
        "an admission rule rejected an object",
        "An admission rule (a policy, a LimitRange, Pod Security) rejected the object. The finding includes its \
         message.",
    ),
    (
        "infra/namespace-gone",
        "the run's namespace was deleted externally",
        "No more objects can be created in it. It was deleted manually, or by `trialnet gc` on a host with a \
         different clock.",
    ),
    (
        "infra/object-invalid",
        "the cluster rejected an object as invalid",
        "The API server rejects a field's value, or its version does not support the field. `trialnet render` shows \
         the objects.",
    ),
    (
        "infra/object-missing",
        "an object no longer exists, or the cluster does not support its kind",
        "The object was deleted externally, or the API server is too old.",
    ),
    (
        "infra/object-conflict",
        "an object was modified concurrently",
        "Every retry conflicted with another update. A controller is probably modifying the same object.",
    ),
    (
        "infra/eviction-refused",
        "a disruption budget blocked a pod eviction",
        "So many nodes are already down that the chain would lose its quorum, so the API server returned 429. Take \
         fewer nodes down at a time, or set `expect_blocked = true` if the scenario is meant to test this.",
    ),
    (
        "infra/cluster-busy",
        "the API server is reachable but cannot serve requests",
        "Several attempts failed over several seconds; the finding includes the server's message. Typical causes are \
         overload, an unavailable etcd or a failing webhook.",
    ),
    (
        "infra/cluster-unreachable",
        "the API server does not respond",
        "The cluster is down, the kubeconfig has an outdated address, or there is no network connection. The finding \
         includes the connection error.",
    ),
    (
        "infra/cluster-config",
        "the cluster for the run cannot be determined",
        "There is no kubeconfig, the context does not exist, or the settings conflict. Select a context with \
         --context, or let trialnet create a kind cluster with --create.",
    ),
    (
        "infra/cluster-remote",
        "the cluster is not verified to be local",
        "Trialnet creates and deletes namespaces and kills pods. It does so without confirmation only in a running \
         kind cluster or minikube profile on this host, as reported by the container engine or by minikube. A context \
         name or a loopback address is no proof: it may be a tunnel. Start the cluster if it is stopped, or name it \
         with --context and --allow-remote on the command line.",
    ),
    (
        "infra/cluster-create",
        "a kind cluster could not be created or deleted",
        "The finding includes kind's output. `trialnet gc` removes any leftovers.",
    ),
    (
        "infra/image-binary",
        "an image cannot be built from a binary",
        "The file is a script, is built for another platform, or needs a missing library. Link it statically, or set \
         an `image` that the cluster can pull.",
    ),
    (
        "infra/image-name",
        "an image has no name that the cluster could pull",
        "Images can be loaded only into kind and minikube clusters; any other cluster has to pull them. `trialnet \
         image` writes the image of trialnet, or of a version's binary, to a file. Push it to a registry that the \
         cluster can reach, and set `agent_image` in [backend.kubernetes] or `image` in the version.",
    ),
    (
        "infra/image-load",
        "an image could not be loaded into the cluster",
        "The finding includes the output of docker or minikube. Clusters other than kind and minikube have to pull \
         their images: set an `image`.",
    ),
    (
        "infra/pull-secret",
        "a Secret with registry credentials cannot be copied",
        "`pull_secrets` in [backend.kubernetes] names Secrets as \"namespace/name\", or as \"name\" in the namespace \
         `default`. They must have the type kubernetes.io/dockerconfigjson, as created by `kubectl create secret \
         docker-registry`, and are copied into each run's namespace.",
    ),
    (
        "infra/kube-nodes-insufficient",
        "the cluster has too few schedulable nodes",
        "Each target of a `drain`, `cordon` or `node_failure` fault needs a dedicated cluster node, and the remaining \
         nodes need one more. Target fewer nodes, or use a larger cluster (`kind create cluster` with workers).",
    ),
    (
        "infra/kube-node-missing",
        "a node's pod is not scheduled on a cluster node",
        "Another fault deleted the pod, and its replacement is pending or being created. Wait for the node to recover \
         before targeting its cluster node.",
    ),
    (
        "infra/kube-node-shared",
        "the target cluster node also hosts a chain node that the fault does not target",
        "The fault would affect that node too, which the quorum analysis does not account for. Trialnet schedules the \
         nodes apart, so a pod has been moved since.",
    ),
    (
        "infra/kube-node-docker",
        "a cluster node cannot be stopped, paused or restarted",
        "This works only on kind, whose cluster nodes are containers on this host that docker can kill, pause and \
         restart. The finding includes docker's output. Control-plane nodes are never targeted.",
    ),
    (
        "infra/kube-node-state",
        "a cluster node is already unschedulable, or is not in the state that a fault requires",
        "It was cordoned outside trialnet or targeted by another run before the fault, or the fault was reverted \
         externally while active. `kubectl get nodes --show-labels` shows which run has labelled it.",
    ),
    (
        "infra/api-outage-no-effect",
        "the API server responds during an injected outage",
        "`api_outage` pauses the API server processes in the control-plane containers of a kind cluster. Either they \
         were resumed externally, or the address in the kubeconfig leads to a different server.",
    ),
    (
        "infra/not-replaced",
        "a node's pod was not replaced by one of the new version",
        "An upgrade updates the node's StatefulSet and waits for a running pod whose `controller-revision-hash` label \
         equals the StatefulSet's `updateRevision`. `kubectl -n NAMESPACE describe statefulset NODE` shows why there \
         is none.",
    ),
];
