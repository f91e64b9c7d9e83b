//! Codes of the Kubernetes backend.

use super::Code;

pub(super) const CODES: &[Code] = &[
    (
        "infra/cluster-forbidden",
        "the cluster does not let trialnet do something",
        "The finding names verb and resource, or the credentials are not accepted. `trialnet rbac` prints what a run needs.",
    ),
    (
        "infra/quota",
        "a quota of the cluster is too small",
        "A ResourceQuota refused an object or leaves no room for a pod. Ask for less (`resources` of a group), or raise the quota that the finding names.",
    ),
    (
        "infra/object-refused",
        "a rule of the cluster refused an object",
        "An admission rule (a policy, a limit range, Pod Security) said no, in the words that stand in the finding.",
    ),
    (
        "infra/namespace-gone",
        "the namespace of the run was deleted externally",
        "Nothing can be made in it any more. Look for a `trialnet gc` on a machine with another clock, or for a person.",
    ),
    (
        "infra/object-invalid",
        "the cluster does not accept an object as it is",
        "A field has a value that the API server refuses, or its version does not know. `trialnet render` shows the objects.",
    ),
    (
        "infra/object-missing",
        "an object that was there is gone, or the cluster does not know its kind",
        "Somebody else removed it, or the API server is too old.",
    ),
    (
        "infra/object-conflict",
        "an object was changed by somebody else at the same time",
        "Trialnet tried again and somebody else was faster each time: a controller that fights over the object.",
    ),
    (
        "infra/eviction-refused",
        "a disruption budget did not let a pod be evicted",
        "So many nodes are down already that the chain would lose its quorum, and the API server says 429. Let fewer be down at the time, or say `refused = true` where that is what the scenario is to show.",
    ),
    (
        "infra/cluster-busy",
        "the API server is there and cannot answer",
        "It refused several times, over several seconds, with the words that stand in the finding: overload, a lost etcd, a webhook that fails.",
    ),
    (
        "infra/cluster-unreachable",
        "the API server does not answer",
        "The cluster is down, the kubeconfig names an old address, or the network is cut. The finding has the words of the connection.",
    ),
    (
        "infra/cluster-config",
        "the cluster for the run cannot be told",
        "There is no kubeconfig, it has no such context, or the settings contradict each other. Name a context with --context, or let trialnet make a kind cluster with --create.",
    ),
    (
        "infra/cluster-remote",
        "the cluster is not verified to be local",
        "Trialnet creates and deletes namespaces and kills pods. It does so without confirmation only in a running kind cluster or minikube \
         profile on this host, as reported by the container engine or by minikube. A context name or a loopback address is no proof: it may be \
         a tunnel. Start the cluster if it is stopped, or name it with --context and --allow-remote on the command line.",
    ),
    (
        "infra/cluster-create",
        "a kind cluster could not be made or removed",
        "The words of kind stand in the finding. `trialnet gc` removes what is left of it.",
    ),
    (
        "infra/image-program",
        "a program cannot be made into an image",
        "It is a script, a program of another system, or one of which a library is missing. Link it statically, or name an `image` that the cluster can pull.",
    ),
    (
        "infra/image-name",
        "an image has no name that the cluster could pull",
        "Into a cluster that is neither of kind nor of minikube nothing can be loaded, so that it has to pull every image. `trialnet image` writes \
         the image of trialnet itself, or of a version's program, as a file; push it to a registry that the cluster reaches, and name it: \
         `own_image` of [backend.kubernetes], or `image` of the version.",
    ),
    (
        "infra/image-load",
        "an image could not be loaded into the cluster",
        "The words of docker or minikube stand in the finding. A cluster that is neither of kind nor of minikube has to pull its images: name an `image`.",
    ),
    (
        "infra/pull-secret",
        "a Secret with registry credentials cannot be copied",
        "`pull_secrets` of [backend.kubernetes] names Secrets as \"namespace/name\", or as \"name\" in the namespace `default`. They are of the type \
     kubernetes.io/dockerconfigjson, as `kubectl create secret docker-registry` makes them, and are copied into the namespace of each run.",
    ),
    (
        "infra/machines-few",
        "the cluster has too few machines that take pods",
        "Each node that a `drain`, `cordon` or `machine` names gets a machine on which no other node of the network is, and the others need one too. Drain fewer at a time, or use a cluster of more machines (`kind create cluster` with workers).",
    ),
    (
        "infra/machine-none",
        "a node is on no machine at the moment",
        "Its pod waits, or is being made: another fault has removed it. Wait for its recovery before its machine is struck.",
    ),
    (
        "infra/machine-shared",
        "another node of the network is on the machine that is to be struck",
        "It would be struck too, which the plan does not reckon with. Trialnet keeps them apart when it places them; somebody or something has moved a pod since.",
    ),
    (
        "infra/machine-docker",
        "a machine cannot be made to fail, or cannot be started again",
        "Only machines of a kind cluster can: they are containers of this machine, which docker kills or pauses and starts again. The words of docker stand in the finding. The machine of the API server is never struck.",
    ),
    (
        "infra/machine-held",
        "a machine takes no pods for another reason, or is not in the state that a fault requires",
        "Somebody else has cordoned it, or another run has struck it, before the fault; or somebody has undone the fault while it was on. `kubectl get nodes --show-labels` says who.",
    ),
    (
        "infra/api-answers",
        "the API server answers although it is to be out",
        "`api_outage` halts the processes of the API server in the containers of a kind cluster's control plane. Somebody has let them go on, or the \
     address in the kubeconfig leads to another server.",
    ),
    (
        "infra/not-replaced",
        "a node's pod was not replaced by one of the new version",
        "For an upgrade the node's StatefulSet is changed, and the cluster has to replace its pod: the new one has the label `controller-revision-hash` \
     with the StatefulSet's `updateRevision`, and its containers run. `kubectl -n NAMESPACE describe statefulset NODE` says what keeps it from that.",
    ),
];
