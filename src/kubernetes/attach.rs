//! Pods that somebody else made are the nodes of a run: they are found, watched, reached and struck like any other, and no object of theirs is ever
//! changed.
//!
//! Nothing is made, labelled or annotated, so that there is nothing to put back: a pod that a fault removes is brought back by whoever made it, under the
//! same name (a StatefulSet) or another one (a Deployment). [`Seats`] follow the nodes from pod to pod. There is no supervisor in them: links are cut, and
//! processes halted and ended, by the agents of the machines ([`super::packets`]), under leases of the kernel, and the same agents look from within the pods.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1;
use tokio::sync::{OnceCell, mpsc};
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::packets::protocol::{Ask, Reply};
use trialnet_chain::endpoint::Endpoint;
use trialnet_engine::backend::{Deployer, NodeOps, Teardown};
use trialnet_model::error::{Trouble, node_trouble, trouble};
use trialnet_model::labels::Selector;
use trialnet_model::link::{LinkEvidence, LinkId, LinkLook, LinkShape, PacketEvidence, PacketShape, Volley};
use trialnet_model::process::{ComponentState, Incarnation, NodeState, RunState, StressEvidence};
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::spec::{Addresses, Capabilities, Job, JobOutput, NodeAddresses, NodeSpec, Wanted};
use trialnet_model::{Attach, Ms, NodeName, Part, Persistence, Removal, Stress, labels};

use super::api::{Api, Cause, Failure};
use super::claim::Claim;
use super::datagrams::{self, Datagrams};
use super::deletions::Deletions;
use super::logs::{self, Logs};
use super::packet_links::{AgentProbe, PacketRules};
use super::packets::{Packets, odd};
use super::tunnel::{self, Forward};
use super::watch::{self, Container, Crashed, Pods, State, Terminated, View};
use super::{Kubernetes, KubernetesOptions, LAST_WORDS, LOST, PROMPT, RENEW, access, capabilities, lock, provider};

/// How long the pods that are there may take to be read.
const READ: Duration = Duration::from_secs(10);
/// Some of what keeps a pod from running depends on how long it lasts, so it is looked at this often.
const LOOK: Duration = Duration::from_millis(500);

/// Which pod is which node: a node keeps its seat while its pods come and go.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seats(Vec<Seat>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Seat {
    node: NodeName,
    /// Which pods may take it.
    selector: Selector,
    pod: String,
    uid: String,
    owner: Option<String>,
    maker: Option<String>,
    /// The containers of its pods, which are named also while there is none.
    containers: Vec<String>,
    /// The uids of its former pods.
    former: BTreeSet<String>,
    /// The ids of containers that had ended before anybody looked at it, and how often each had been restarted, by name.
    past: BTreeSet<String>,
    restarts: BTreeMap<String, u32>,
    /// The uid of the pod of which that is so.
    first: String,
}

impl Seats {
    /// Seats for these nodes on these pods, in the natural order of the pods' names; later only those that the selector selects take their places.
    #[must_use]
    pub fn of(nodes: &[NodeName], selector: &Selector, mut pods: Vec<watch::Pod>) -> Self {
        pods.sort_by(|one, other| natural(&one.name, &other.name));
        let seats = nodes.iter().zip(pods).map(|(node, pod)| {
            let mut seat = Seat {
                node: node.clone(),
                selector: selector.clone(),
                pod: String::new(),
                uid: String::new(),
                owner: None,
                maker: None,
                containers: Vec::new(),
                former: BTreeSet::new(),
                past: (pod.containers.iter())
                    .filter_map(|container| Some(container.last.as_ref()?.id.clone()))
                    .collect(),
                restarts: (pod.containers.iter())
                    .map(|container| (container.name.clone(), container.restarts))
                    .collect(),
                first: pod.uid.clone(),
            };
            seat.take(&pod);
            seat
        });
        Self(seats.collect())
    }

    /// The uid of a node's pod, the last that it had.
    #[must_use]
    pub fn uid(&self, node: &str) -> Option<&str> {
        self.seat(node).map(|seat| seat.uid.as_str())
    }

    /// Gives the seats of pods that are on their way out, or gone, to those that came instead: of the same name, else one that the same
    /// owner made, else one of the same maker (a rollout gives a Deployment another ReplicaSet), else one whose maker no seat knows.
    pub fn settle(&mut self, pods: &BTreeMap<String, watch::Pod>) {
        let sits = |seats: &[Seat], pod: &watch::Pod| {
            let knows = |seat: &Seat| seat.uid == pod.uid || seat.former.contains(&pod.uid);
            seats.iter().any(knows)
        };
        for index in 0..self.0.len() {
            let seat = &self.0[index];
            if pods.values().any(|pod| pod.uid == seat.uid && stays(pod)) {
                continue;
            }
            let may = |pod: &&watch::Pod| stays(pod) && seat.selector.matches(&pod.labels) && !sits(&self.0, pod);
            let mut free: Vec<&watch::Pod> = pods.values().filter(may).collect();
            free.sort_by(|one, other| natural(&one.name, &other.name));
            let same_name = free.iter().find(|pod| pod.name == seat.pod);
            let same_owner = || free.iter().find(|pod| pod.owner.is_some() && pod.owner == seat.owner);
            let same_maker = || free.iter().find(|pod| pod.maker.is_some() && pod.maker == seat.maker);
            // One more pod of a maker that is known makes up for one of its own, or is one too many.
            let known = |pod: &watch::Pod| {
                let made = |seat: &Seat| {
                    (seat.owner.is_some() && seat.owner == pod.owner)
                        || (seat.maker.is_some() && seat.maker == pod.maker)
                };
                self.0.iter().any(made)
            };
            let stranger = || free.iter().find(|pod| !known(pod));
            if let Some(pod) = same_name.or_else(same_owner).or_else(same_maker).or_else(stranger) {
                self.0[index].take(pod);
            }
        }
    }

    /// Tells every pod which node it is or was, and lets containers that run forget how they ended before anybody looked: that is no matter of the run.
    pub fn name(&self, pods: &mut BTreeMap<String, watch::Pod>) {
        for pod in pods.values_mut() {
            let seat = (self.0.iter()).find(|seat| seat.uid == pod.uid || seat.former.contains(&pod.uid));
            pod.node = seat.map(|seat| seat.node.clone());
            let past = |ended: &Terminated| seat.is_some_and(|seat| seat.past.contains(&ended.id));
            let first = seat.filter(|seat| seat.first == pod.uid);
            for container in &mut pod.containers {
                let before = first.and_then(|seat| seat.restarts.get(&container.name));
                container.before = before.copied().unwrap_or_default();
                if matches!(container.state, State::Running { .. }) {
                    container.last = container.last.take().filter(|ended| !past(ended));
                }
            }
        }
    }

    fn seat(&self, node: &str) -> Option<&Seat> {
        self.0.iter().find(|seat| seat.node == node)
    }
}

impl Seat {
    fn take(&mut self, pod: &watch::Pod) {
        if !self.uid.is_empty() {
            self.former.insert(std::mem::take(&mut self.uid));
        }
        self.pod.clone_from(&pod.name);
        self.uid.clone_from(&pod.uid);
        self.owner.clone_from(&pod.owner);
        self.maker.clone_from(&pod.maker);
        self.containers = proper(pod).map(|container| container.name.clone()).collect();
    }
}

/// Whether a pod is there to stay: one that has ended is left by its owner as it is.
fn stays(pod: &watch::Pod) -> bool {
    !pod.deleting && !matches!(pod.phase.as_str(), "Succeeded" | "Failed")
}

/// The containers that are the node, not those that prepare it.
fn proper(pod: &watch::Pod) -> impl Iterator<Item = &Container> {
    pod.containers.iter().filter(|container| !container.init)
}

/// Names with numbers in them as people order them: `node-2` before `node-10`.
fn natural(one: &str, other: &str) -> Ordering {
    let key = |text: &str| {
        let mut parts: Vec<(bool, u128, String)> = Vec::new();
        for char in text.chars() {
            let digit = char.is_ascii_digit();
            match parts.last_mut() {
                Some((is_digit, _, part)) if *is_digit == digit => part.push(char),
                _ => parts.push((digit, 0, char.to_string())),
            }
        }
        for (_, number, part) in parts.iter_mut().filter(|(digit, ..)| *digit) {
            *number = part.parse().unwrap_or(u128::MAX);
        }
        parts
    };
    key(one).cmp(&key(other)).then_with(|| one.cmp(other))
}

/// The backend for nodes that are found. A copy is the same backend.
#[derive(Clone)]
pub struct Found {
    shared: Arc<Shared>,
}

struct Shared {
    options: KubernetesOptions,
    attach: Attach,
    records: mpsc::UnboundedSender<Record>,
    site: OnceCell<Site>,
    reserved: OnceLock<(Seats, Addresses)>,
    links: OnceLock<Vec<LinkId>>,
    network: OnceLock<Network>,
    /// By node and port.
    tunnels: Mutex<BTreeMap<(NodeName, String), Forward>>,
    /// The uids of pods that a step removed, and the ids of containers that one ended.
    ended: Mutex<BTreeSet<String>>,
    /// A run of its own by which the agents know this one, where something is done to nodes that only they can do.
    beside: Option<Kubernetes>,
    agents: OnceLock<Packets>,
    rules: PacketRules,
    /// Nodes that a step has halted, now or before.
    halted: Mutex<BTreeSet<NodeName>>,
    watching: Mutex<Option<AbortOnDropHandle<()>>>,
    over: std::sync::atomic::AtomicBool,
}

struct Site {
    client: kube::Client,
    api: Api,
}

struct Network {
    pods: Pods,
    deletions: Deletions,
    logs: tokio::sync::Mutex<Option<Logs>>,
    versions: BTreeMap<NodeName, String>,
    /// The containers that were seen, by node and name.
    known: Mutex<BTreeMap<(NodeName, String), Known>>,
}

/// What was seen last of a container.
#[derive(Clone, Debug, Default)]
struct Known {
    pod: String,
    uid: String,
    id: String,
    generation: u32,
    runs: bool,
    /// Whether its start was reported: nobody is shown it before, so that nobody tells first what follows from it.
    told: bool,
}

impl Found {
    /// A backend for one run on the pods that `attach` names; what happens to them by itself goes to `records`. Nothing is looked for before
    /// [`Deployer::reserve`].
    #[must_use]
    pub fn new(options: KubernetesOptions, attach: Attach, records: mpsc::UnboundedSender<Record>) -> Self {
        let needed = options.duties.any();
        let beside = needed.then(|| Kubernetes::beside(options.clone(), records.clone()));
        Self {
            shared: Arc::new(Shared {
                options,
                attach,
                records,
                site: OnceCell::new(),
                reserved: OnceLock::new(),
                links: OnceLock::new(),
                network: OnceLock::new(),
                tunnels: Mutex::default(),
                ended: Mutex::default(),
                beside,
                agents: OnceLock::new(),
                rules: PacketRules::default(),
                halted: Mutex::default(),
                watching: Mutex::default(),
                over: std::sync::atomic::AtomicBool::new(false),
            }),
        }
    }

    async fn do_reserve(&self, wanted: &[Wanted]) -> Result<Addresses, Trouble> {
        let shared = &self.shared;
        let site = shared.site().await?;
        let Attach {
            namespace, selector, ..
        } = &shared.attach;
        let pods = site.api.list::<v1::Pod>(Some(namespace), selector).await;
        let pods = pods.map_err(Failure::trouble)?.into_iter();
        let pods: Vec<_> = pods.map(|pod| watch::read(pod, None)).filter(stays).collect();
        let nodes: Vec<_> = wanted.iter().map(|wanted| wanted.node.clone()).collect();
        let seats = seats(&site.api, &shared.attach, &nodes, &pods)?;
        let addresses = wanted.iter().map(|wanted| {
            let ports = wanted.ports.iter().map(|port| (port.name.to_string(), port.number));
            let of = NodeAddresses {
                ip: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
                ports: ports.collect(),
                volumes: BTreeMap::new(),
            };
            (wanted.node.clone(), of)
        });
        let addresses = Addresses {
            nodes: addresses.collect(),
            links: BTreeMap::new(),
        };
        drop(shared.reserved.set((seats, addresses.clone())));
        Ok(addresses)
    }

    async fn do_apply(&self, specs: &[NodeSpec]) -> Result<(), Trouble> {
        let shared = &self.shared;
        let site = shared.site().await?;
        let Some((seats, _)) = shared.reserved.get() else {
            return Err(trouble(
                "infra/io",
                "pods that were found",
                "nobody looked for them yet",
            ));
        };
        let Attach {
            namespace, selector, ..
        } = &shared.attach;
        let pods = Pods::found(&site.api, namespace, selector, seats.clone());
        let logs = Logs::spawn(site.client.clone(), namespace, pods.clone(), &shared.options.run_dir)
            .map_err(|error| trouble("infra/run-folder", "files for the logs", error.to_string()))?;
        let read = |view: &View| {
            if view.synced {
                Ok(())
            } else {
                Err("they are not read yet".to_owned())
            }
        };
        let synced = pods.until(READ, read).await;
        synced.map_err(|seen| trouble("infra/cluster-unreachable", format!("the pods of {namespace}"), seen))?;
        let network = Network {
            deletions: Deletions::new(site.api.clone(), pods.clone(), shared.records.clone()),
            pods,
            logs: tokio::sync::Mutex::new(Some(logs)),
            versions: specs
                .iter()
                .filter_map(|spec| Some((spec.name.clone(), spec.components.first()?.version.clone())))
                .collect(),
            known: Mutex::default(),
        };
        if shared.network.set(network).is_err() {
            return Err(trouble(
                "infra/io",
                "a network that is found once",
                "it was found before",
            ));
        }
        if let Some(beside) = &shared.beside {
            let pods = shared.network()?.pods.clone();
            let agents = Box::pin(beside.agents_for(&Claim::of(&shared.attach), namespace, pods)).await?;
            agents.ready(shared.options.duties, shared.options.start).await?;
            // It is applied once.
            drop(shared.agents.set(agents));
            if shared.options.duties.packets {
                self.is_open().await?;
            }
        }
        let (me, handle) = (Arc::clone(shared), tokio::runtime::Handle::current());
        *lock(&shared.watching) = Some(AbortOnDropHandle::new(
            handle.spawn(Box::pin(async move { me.watch().await })),
        ));
        Ok(())
    }

    /// Whether pods reach each other at the ports that a look at links takes, which are any: else each cut would seem to stay for ever.
    async fn is_open(&self) -> Result<(), Trouble> {
        let links: Vec<LinkId> = self.shared.links.get().into_iter().flatten().take(8).cloned().collect();
        // That pods do not run is found as such, and one that is slow is no closed door.
        let Ok(seen) = self.do_probe(&links, &Ms::secs(3).into()).await else {
            return Ok(());
        };
        if seen.is_empty() || seen.iter().any(|link| link.first_byte.is_some()) {
            return Ok(());
        }
        Err(trouble(
            "infra/found-pods",
            "pods that reach each other at any port, which the probes of faults on links need",
            format!(
                "no connection came about between any two of {}: a NetworkPolicy may admit the chain's ports alone; let its pods reach each other, or leave faults \
                 on links out",
                self.shared.attach.namespace
            ),
        ))
    }

    async fn do_remove(&self, node: &str, how: Removal) -> Result<(), Trouble> {
        let shared = &self.shared;
        let site = shared.site().await?;
        let network = shared.network()?;
        let Some(found) = network.pods.look(|view| view.pod_of(node).cloned()) else {
            return Err(node_trouble(
                "infra/io",
                node,
                "a pod to remove",
                "there is none at the moment",
            ));
        };
        may_go(node, &found, shared.options.persistence)?;
        let (pod, uid) = (found.name, found.uid);
        lock(&shared.ended).insert(uid.clone());
        let remove = Box::pin(site.api.remove_pod(&shared.attach.namespace, (&pod, &uid), how));
        let done = network.deletions.expect_while(&uid, remove).await;
        if done.is_err() {
            lock(&shared.ended).remove(&uid);
        }
        done.map_err(Failure::trouble)
    }

    /// Ends processes, which the platform starts again.
    async fn do_crash(&self, node: &str, component: Option<&str>) -> Result<(), Trouble> {
        let shared = &self.shared;
        let agents = shared.agents(Some(node), "a process killed in")?;
        let resumes = |view: &View| view.pod_of(node).is_none_or(|pod| pod.resumes);
        if !shared.network()?.pods.look(resumes) {
            return Err(node_trouble(
                "infra/found-pods",
                node,
                "a pod whose processes can be killed",
                "its containers are not started again (`restartPolicy: Never`), or have no volume, so that the data would be gone".to_owned(),
            ));
        }
        let target = agents.target(node, component)?;
        let ids = target.ids();
        // Whoever watches may see it before the answer is here.
        lock(&shared.ended).extend(ids.iter().cloned());
        let done = agents.kill(&target, PROMPT).await;
        if done.is_err() {
            lock(&shared.ended).retain(|id| !ids.contains(id));
        }
        done
    }

    async fn do_halt(&self, node: &str, on: bool) -> Result<(), Trouble> {
        let shared = &self.shared;
        let agents = shared.agents(Some(node), "a process halted in")?;
        lock(&shared.halted).insert(node.to_owned());
        agents.halt(node, on, PROMPT).await
    }

    async fn do_stress(&self, node: &str, all: &BTreeMap<String, Stress>) -> Result<(), Trouble> {
        match self.shared.agents.get() {
            Some(agents) => agents.stress(node, all, PROMPT).await,
            None if all.is_empty() => Ok(()),
            None => Err(self.shared.refusal(Some(node), "processors kept busy in")),
        }
    }

    async fn do_stressed(&self, node: &str, fault: &str) -> Result<Vec<StressEvidence>, Trouble> {
        let agents = self.shared.agents(Some(node), "processors kept busy in")?;
        let target = agents.target(node, None)?;
        let ask = Ask::Stressed {
            containers: target.ids(),
            fault: fault.to_owned(),
        };
        let seen = match agents.ask(&target.host, &ask, PROMPT).await? {
            Reply::Stressed(seen) => seen,
            other => return Err(odd(&target.host, &other)),
        };
        let each = target.containers.into_iter().zip(seen);
        Ok(each
            .map(|((component, _), seen)| StressEvidence { component, seen })
            .collect())
    }

    async fn do_shape(&self, shapes: &[LinkShape]) -> Result<(), Trouble> {
        self.shared.rules.set_shapes(shapes);
        self.force().await
    }

    async fn do_filter(&self, shapes: &[PacketShape]) -> Result<(), Trouble> {
        self.shared.rules.set_filters(shapes);
        self.force().await
    }

    /// Has the agents make of packets what links and packets are to suffer.
    async fn force(&self) -> Result<(), Trouble> {
        let (shapes, slow) = self.shared.rules.merged();
        match self.shared.agents.get() {
            Some(agents) => agents.filter(&shapes, &slow, PROMPT).await,
            None if shapes.is_empty() && slow.is_empty() => Ok(()),
            None => Err(self.shared.refusal(None, "links cut between")),
        }
    }

    async fn do_state(&self, node: &str) -> Result<NodeState, Trouble> {
        let mut state = self.shared.state(node)?;
        // Of processes that nobody has halted the cluster says enough.
        let asked = lock(&self.shared.halted).contains(node);
        let Some(agents) = self.shared.agents.get().filter(|_| asked) else {
            return Ok(state);
        };
        let Ok(target) = agents.target(node, None) else {
            return Ok(state);
        };
        let ask = Ask::Processes {
            pod: target.pod.clone(),
            containers: target.ids(),
        };
        let seen = match agents.ask(&target.host, &ask, PROMPT).await? {
            Reply::Processes(seen) => seen,
            other => return Err(odd(&target.host, &other)),
        };
        for ((name, _), seen) in target.containers.iter().zip(seen) {
            let known = (state.components.iter_mut()).find(|known| known.name == *name && known.run != RunState::Gone);
            if let Some(known) = known {
                known.pid = seen.map(|(pid, _)| pid);
                known.run = seen.map_or(RunState::Gone, |(_, run)| run);
            }
        }
        Ok(state)
    }

    async fn do_another(&self, node: &str) -> Result<String, Trouble> {
        let mut pods = self.shared.network()?.pods.clone();
        let before = pods.look(|view| incarnations(view, node));
        loop {
            let now = pods.look(|view| incarnations(view, node));
            let mut both = before.iter().zip(&now);
            if let Some(seen) = both.find_map(|(before, now)| super::replaced(before.as_ref(), now.as_ref())) {
                return Ok(format!("{node}: {seen}"));
            }
            pods.changed().await;
        }
    }

    /// Probes from inside the pods. An error names `node`, if the probe is about one.
    fn probe(&self, node: Option<&str>) -> Result<AgentProbe<'_>, Trouble> {
        Ok(AgentProbe {
            agents: self.shared.agents(node, "links looked at between")?,
            pods: &self.shared.network()?.pods,
        })
    }

    async fn do_probe(&self, links: &[LinkId], look: &LinkLook) -> Result<Vec<LinkEvidence>, Trouble> {
        self.probe(None)?.links(links, look).await
    }

    /// Ends the watch and the logs, and takes the run off the agents. The pods stay as they are.
    async fn leave(&self, how: Teardown) -> Vec<String> {
        let shared = &self.shared;
        shared.over.store(true, std::sync::atomic::Ordering::Relaxed);
        drop(lock(&shared.watching).take());
        if let Some(network) = shared.network.get()
            && let Some(logs) = network.logs.lock().await.take()
        {
            for missing in logs.finish(LAST_WORDS).await {
                tracing::debug!("{missing}");
            }
        }
        lock(&shared.tunnels).clear();
        match &shared.beside {
            Some(beside) => Box::pin(beside.do_destroy(how)).await,
            None => Vec::new(),
        }
    }
}

impl Datagrams for Found {
    async fn listen(&self, node: &str) -> Result<SocketAddr, Trouble> {
        Ok(self.probe(Some(node))?.listen(node).await?.0)
    }

    async fn send(&self, node: &str, to: Vec<SocketAddr>, sender: u16, volley: Volley) -> Result<Ms, Trouble> {
        let ask = |pod| Ask::Send {
            pod,
            to,
            sender,
            volley,
        };
        match self.probe(Some(node))?.request(node, ask).await? {
            Reply::Sent { took } => Ok(took),
            other => Err(odd(node, &other)),
        }
    }

    async fn heard(&self, node: &str, port: u16) -> Result<(BTreeMap<u16, u32>, u64), Trouble> {
        match self
            .probe(Some(node))?
            .request(node, |pod| Ask::Heard { pod, port })
            .await?
        {
            Reply::Heard { counts, overrun } => Ok((counts, overrun)),
            other => Err(odd(node, &other)),
        }
    }
}

impl Shared {
    async fn site(&self) -> Result<&Site, Trouble> {
        self.site.get_or_try_init(|| Box::pin(self.find_site())).await
    }

    async fn find_site(&self) -> Result<Site, Trouble> {
        let KubernetesOptions { settings, flags, .. } = &self.options;
        if self.over.load(std::sync::atomic::Ordering::Relaxed) {
            return Err(trouble(
                "infra/io",
                "a run that is not over",
                "it was torn down already",
            ));
        }
        if flags.create {
            return Err(trouble(
                "infra/cluster-config",
                "a cluster in which the pods of `attach` are",
                "--create makes a new one, which has none; leave it out",
            ));
        }
        let cluster = provider::choose_async(settings, flags).await?;
        let client = cluster.client().await?;
        provider::answers(&client, provider::ANSWER_LIMIT).await?;
        let namespace = &self.attach.namespace;
        access::require_found(&client, namespace).await?;
        let api = Api::new(client.clone()).in_context(&cluster.context);
        match api.get::<v1::Namespace>(None, namespace).await {
            Ok(Some(_)) => {}
            Ok(None) => {
                return Err(trouble(
                    "infra/object-missing",
                    format!("the namespace {namespace}, which `attach` names"),
                    format!(
                        "the cluster of the context {} has none; `{}` shows those that there are",
                        cluster.context,
                        api.kubectl(None, "get namespaces")
                    ),
                ));
            }
            // Whoever may look at its pods need not be allowed to look at it.
            Err(failure) if failure.cause == Cause::Forbidden => {}
            Err(failure) => return Err(failure.trouble()),
        }
        Ok(Site { client, api })
    }

    fn network(&self) -> Result<&Network, Trouble> {
        let none = || trouble("infra/io", "a network that was found", "none was yet");
        self.network.get().ok_or_else(none)
    }

    /// Reports what happens to the pods by itself, and what keeps them from running, each thing once.
    async fn watch(&self) {
        let (Some(network), Some(site)) = (self.network.get(), self.site.get()) else {
            return;
        };
        let mut pods = network.pods.clone();
        let mut told = BTreeSet::new();
        let mut lost = Some(Box::pin(provider::lost(&site.client, LOST)));
        loop {
            let mut events = Vec::new();
            let calm: Vec<NodeName> = pods.look(|view| {
                let mut known = lock(&network.known);
                let mut calm = Vec::new();
                for (node, version) in &network.versions {
                    let asked = |known: &Known| {
                        let ended = lock(&self.ended);
                        ended.contains(&known.uid) || ended.contains(watch::bare(&known.id))
                    };
                    changes(view, node, version, &mut known, &asked, &mut events);
                    // What a step removed may take its time to come back.
                    let runs = view.pod_of(node).is_some_and(|pod| pod.running());
                    let struck = (known.iter()).any(|((name, _), known)| name == node && asked(known));
                    if runs || !struck {
                        calm.push(node.clone());
                    }
                }
                calm
            });
            network.deletions.check().await;
            for change in events {
                self.tell(site, change).await;
            }
            lock(&network.known).values_mut().for_each(|known| known.told = true);
            if let Some(trouble) = pods.trouble(&site.client, &calm).await
                && told.insert((trouble.code.clone(), trouble.node.clone()))
            {
                self.record(trouble.into());
            }
            let changed = tokio::time::timeout(LOOK, pods.changed());
            match &mut lost {
                None => drop(changed.await),
                Some(waiting) => tokio::select! {
                    _ = changed => {}
                    trouble = waiting => {
                        self.record(trouble.into());
                        lost = None;
                    }
                },
            }
        }
    }

    /// The agents; or why something cannot be done to a node without.
    fn agents(&self, node: Option<&str>, what: &str) -> Result<&Packets, Trouble> {
        self.agents.get().ok_or_else(|| self.refusal(node, what))
    }

    /// Records a change; of a container that ended by itself with its last lines, if they can still be had.
    async fn tell(&self, site: &Site, change: Change) {
        let Change {
            node,
            mut event,
            crashed,
        } = change;
        if let (
            NodeEvent::Exited {
                tail, cause, signal, ..
            },
            Some(crashed),
        ) = (&mut event, crashed)
        {
            let log = logs::exit_log(&site.client, &self.attach.namespace, &crashed).await;
            (*tail, *cause) = (log.tail(), log.cause_of_exit(*signal));
        }
        self.record(Record::Node { node, event });
    }

    fn record(&self, record: Record) {
        // Nobody listens any more: the run is over.
        drop(self.records.send(record));
    }

    fn state(&self, node: &str) -> Result<NodeState, Trouble> {
        let network = self.network()?;
        let known = lock(&network.known);
        let components = network.pods.look(|view| {
            let pod = view.pod_of(node);
            let names = view
                .seats
                .as_ref()
                .and_then(|seats| seats.seat(node))
                .map(|seat| &seat.containers);
            let component = |name: &String| {
                let container = pod.and_then(|pod| pod.container(name));
                let runs = container.filter(|container| matches!(container.state, State::Running { .. }));
                let known = known.get(&(node.to_owned(), name.clone()));
                let told = |container: &Container| known.is_some_and(|known| known.told && known.id == container.id);
                let runs = runs.is_some_and(told);
                ComponentState {
                    name: name.clone(),
                    pid: None,
                    generation: known.map_or(0, |known| known.generation),
                    run: if runs { RunState::Running } else { RunState::Gone },
                    place: pod.zip(container).map(|(pod, container)| Incarnation {
                        pod_uid: pod.uid.clone(),
                        container_id: container.id.clone(),
                        restarts: container.restarts,
                    }),
                }
            };
            names.map(|names| names.iter().map(component).collect::<Vec<_>>())
        });
        match components {
            Some(components) => Ok(NodeState { components }),
            None => Err(node_trouble(
                "infra/io",
                node,
                "a node that was found",
                "there is none of this name",
            )),
        }
    }

    fn endpoint(&self, node: &str, port: &str) -> Result<Endpoint, Trouble> {
        let mut tunnels = lock(&self.tunnels);
        let key = (node.to_owned(), port.to_owned());
        if let Some(forward) = tunnels.get(&key) {
            return Ok(forward.endpoint());
        }
        let known = self
            .reserved
            .get()
            .and_then(|(_, addresses)| addresses.nodes.get(node)?.ports.get(port));
        let (Some(number), Some(site), Some(network)) = (known, self.site.get(), self.network.get()) else {
            let seen = format!("no port {port} of {node}");
            return Err(node_trouble("infra/io", node, "a port that was reserved", seen));
        };
        let (pods, name) = (network.pods.clone(), node.to_owned());
        let pod = move || {
            let seat = |view: &View| {
                view.seats
                    .as_ref()
                    .and_then(|seats| seats.seat(&name))
                    .map(|seat| seat.pod.clone())
            };
            pods.look(seat).unwrap_or_default()
        };
        let forward = tunnel::open_to(site.client.clone(), &self.attach.namespace, node, *number, pod)?;
        let endpoint = forward.endpoint();
        tunnels.insert(key, forward);
        Ok(endpoint)
    }

    /// That something cannot be done to pods of somebody else.
    fn refusal(&self, node: Option<&str>, what: &str) -> Trouble {
        Trouble {
            node: node.map(str::to_owned),
            ..trouble(
                "infra/not-offered",
                format!("{what} the pods that were found in {}", self.attach.namespace),
                "that needs a supervisor in the pod, which pods of somebody else do not have; use another fault, or let trialnet make the nodes",
            )
        }
    }

    fn refused<T: Send + 'static>(&self, node: &str, what: &str) -> BoxFuture<'static, Result<T, Trouble>> {
        let refusal = self.refusal(Some(node), what);
        async { Err(refusal) }.boxed()
    }
}

/// Whether the pod of a node comes back once it is removed, and with its data, unless the file says that they go with it.
fn may_go(node: &str, pod: &watch::Pod, persistence: Persistence) -> Result<(), Trouble> {
    let refused = |seen: String| {
        Err(node_trouble(
            "infra/found-pods",
            node,
            "a pod that can be removed",
            seen,
        ))
    };
    if pod.owner.is_none() {
        return refused(format!(
            "nobody would make {} again: no controller owns it; kill its process instead, with `down = \"platform\"`",
            pod.name
        ));
    }
    if !pod.keeps && !persistence.is_lost(true) {
        return refused(format!(
            "the data of {} would go with it: it has no volume that stays; if that is meant, say `persistence = \"memory\"` for the network and \
             `wipe = true` for the step",
            pod.name
        ));
    }
    Ok(())
}

/// The containers of a node as the platform knows them, and whether they run; `None`: there is none.
fn incarnations(view: &View, node: &str) -> Vec<Option<(Incarnation, bool)>> {
    let names = view
        .seats
        .as_ref()
        .and_then(|seats| seats.seat(node))
        .map(|seat| seat.containers.as_slice());
    let pod = view.pod_of(node);
    let incarnation = |name: &String| {
        let (pod, container) = (pod?, pod?.container(name)?);
        let place = Incarnation {
            pod_uid: pod.uid.clone(),
            container_id: container.id.clone(),
            restarts: container.restarts,
        };
        Some((place, matches!(container.state, State::Running { .. })))
    };
    names.unwrap_or_default().iter().map(incarnation).collect()
}

/// Something that happened to a node.
struct Change {
    node: NodeName,
    event: NodeEvent,
    /// Whose last lines say why.
    crashed: Option<Crashed>,
}

/// What is new of the containers of a node, and what is known of them from now on. `asked` says whether a step ended one.
fn changes(
    view: &View,
    node: &NodeName,
    version: &str,
    known: &mut BTreeMap<(NodeName, String), Known>,
    asked: &dyn Fn(&Known) -> bool,
    changes: &mut Vec<Change>,
) {
    let Some(seat) = view.seats.as_ref().and_then(|seats| seats.seat(node)) else {
        return;
    };
    let pod = view.pod_of(node);
    for name in &seat.containers {
        let known = known.entry((node.clone(), name.clone())).or_default();
        let now = pod.and_then(|pod| pod.container(name).map(|container| (pod, container)));
        let runs = now.is_some_and(|(_, container)| matches!(container.state, State::Running { .. }));
        let id = now.map(|(_, container)| container.id.clone()).unwrap_or_default();
        if known.runs && !(runs && id == known.id) {
            let ended = now.and_then(|(_, container)| end_of(container, &known.id));
            let asked = asked(known);
            let crashed = now.filter(|(pod, _)| pod.uid == known.uid && !asked).map(|_| Crashed {
                pod: known.pod.clone(),
                container: name.clone(),
                again: runs,
            });
            changes.push(Change {
                node: node.clone(),
                event: NodeEvent::Exited {
                    component: name.clone(),
                    pid: 0,
                    generation: known.generation,
                    code: ended.map(|ended| ended.code),
                    signal: ended.and_then(|ended| ended.signal),
                    asked,
                    tail: Vec::new(),
                    cause: None,
                },
                crashed,
            });
            known.runs = false;
        }
        if runs && id != known.id {
            let (pod, _) = now.expect("it runs");
            *known = Known {
                pod: pod.name.clone(),
                uid: pod.uid.clone(),
                id,
                generation: known.generation + 1,
                runs: true,
                told: false,
            };
            changes.push(Change {
                node: node.clone(),
                event: NodeEvent::Started {
                    component: name.clone(),
                    pid: 0,
                    generation: known.generation,
                    version: version.to_owned(),
                },
                crashed: None,
            });
        }
    }
}

/// How the container of this id ended, if its pod still says so.
fn end_of<'a>(container: &'a Container, id: &str) -> Option<&'a Terminated> {
    let now = match &container.state {
        State::Terminated(ended) => Some(ended),
        State::Running { .. } | State::Waiting { .. } => None,
    };
    now.or(container.last.as_ref()).filter(|ended| ended.id == id)
}

/// Which of the pods is which node.
fn seats(api: &Api, attach: &Attach, nodes: &[NodeName], pods: &[watch::Pod]) -> Result<Seats, Trouble> {
    let all = [Part {
        selector: String::new(),
        nodes: nodes.to_vec(),
    }];
    let parts = if attach.parts.is_empty() {
        &all
    } else {
        attach.parts.as_slice()
    };
    let mut seats = Vec::new();
    let mut taken: BTreeMap<&str, &str> = BTreeMap::new();
    for Part { selector, nodes } in parts {
        // It was read when the file was.
        let parsed = labels::parse(selector).map_err(|wrong| trouble("infra/found-pods", "a label selector", wrong))?;
        let own: Vec<&watch::Pod> = pods.iter().filter(|pod| parsed.matches(&pod.labels)).collect();
        for pod in &own {
            if let Some(other) = taken.insert(&pod.name, selector) {
                let expected = format!("each pod of {} in one group", attach.namespace);
                let seen = format!(
                    "{} is selected by {other} and by {selector}; make the selectors narrower",
                    pod.name
                );
                return Err(trouble("infra/found-pods", expected, seen));
            }
        }
        let own: Vec<watch::Pod> = own.into_iter().cloned().collect();
        if own.len() != nodes.len() {
            return Err(miscounted(api, attach, selector, nodes.len(), own));
        }
        seats.extend(Seats::of(nodes, &parsed, own).0);
    }
    Ok(Seats(seats))
}

/// That there are more or fewer pods than nodes.
fn miscounted(api: &Api, attach: &Attach, selector: &str, wanted: usize, mut pods: Vec<watch::Pod>) -> Trouble {
    let namespace = &attach.namespace;
    let selectors = [attach.selector.as_str(), selector];
    let selector = selectors
        .into_iter()
        .filter(|text| !text.is_empty())
        .collect::<Vec<_>>()
        .join(",");
    pods.sort_by(|one, other| natural(&one.name, &other.name));
    let names: Vec<&str> = pods.iter().map(|pod| pod.name.as_str()).take(20).collect();
    let more = if pods.len() > names.len() { ", …" } else { "" };
    let found = match pods.len() {
        0 => "none".to_owned(),
        count => format!("{count}: {}{more}", names.join(", ")),
    };
    let look = api.kubectl(Some(namespace), &format!("get pods --selector '{selector}'"));
    trouble(
        "infra/found-pods",
        format!("{wanted} pods in {namespace} with {selector}, one for each node of the file"),
        format!("{found}; change `count` or the selector; `{look}` shows them"),
    )
}

impl Deployer for Found {
    fn capabilities(&self) -> &Capabilities {
        capabilities()
    }

    fn reserve<'a>(&'a self, wanted: &'a [Wanted], links: &'a [LinkId]) -> BoxFuture<'a, Result<Addresses, Trouble>> {
        // It is reserved once.
        drop(self.shared.links.set(links.to_vec()));
        self.do_reserve(wanted).boxed()
    }

    fn run_job<'a>(&'a self, _job: &'a Job) -> BoxFuture<'a, Result<JobOutput, Trouble>> {
        let refusal = self.shared.refusal(None, "a job run for");
        async { Err(refusal) }.boxed()
    }

    fn apply<'a>(&'a self, specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<(), Trouble>> {
        self.do_apply(specs).boxed()
    }

    fn exhausted_resource(&self) -> BoxFuture<'_, Option<Trouble>> {
        let evicted = (self.shared.network.get()).and_then(|network| network.pods.look(View::eviction));
        let directories = vec![self.shared.options.run_dir.clone()];
        async { trialnet_agent::host::check(directories, None).await.or(evicted) }.boxed()
    }

    fn ops(&self) -> Arc<dyn NodeOps> {
        Arc::new(self.clone())
    }

    fn destroy(&self, how: Teardown) -> BoxFuture<'_, Vec<String>> {
        self.leave(how).boxed()
    }
}

impl NodeOps for Found {
    fn kill<'a>(&'a self, node: &'a str, _component: Option<&'a str>) -> BoxFuture<'a, Result<(), Trouble>> {
        self.shared.refused(node, "a process held down in")
    }

    fn crash<'a>(&'a self, node: &'a str, component: Option<&'a str>) -> BoxFuture<'a, Result<(), Trouble>> {
        self.do_crash(node, component).boxed()
    }

    fn remove<'a>(&'a self, node: &'a str, how: Removal) -> BoxFuture<'a, Result<(), Trouble>> {
        self.do_remove(node, how).boxed()
    }

    fn wipe<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), Trouble>> {
        self.shared.refused(node, "the volumes emptied of")
    }

    fn stop<'a>(&'a self, node: &'a str, _grace: Ms) -> BoxFuture<'a, Result<(), Trouble>> {
        self.shared.refused(node, "a process stopped in")
    }

    fn start<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), Trouble>> {
        self.shared.refused(node, "a process started in")
    }

    fn pause<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), Trouble>> {
        self.do_halt(node, true).boxed()
    }

    fn resume<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), Trouble>> {
        self.do_halt(node, false).boxed()
    }

    fn stress<'a>(&'a self, node: &'a str, all: &'a BTreeMap<String, Stress>) -> BoxFuture<'a, Result<(), Trouble>> {
        self.do_stress(node, all).boxed()
    }

    fn stressed<'a>(&'a self, node: &'a str, fault: &'a str) -> BoxFuture<'a, Result<Vec<StressEvidence>, Trouble>> {
        self.do_stressed(node, fault).boxed()
    }

    fn shape<'a>(&'a self, shapes: &'a [LinkShape]) -> BoxFuture<'a, Result<(), Trouble>> {
        self.do_shape(shapes).boxed()
    }

    fn filter<'a>(&'a self, shapes: &'a [PacketShape]) -> BoxFuture<'a, Result<(), Trouble>> {
        self.do_filter(shapes).boxed()
    }

    fn probe_packets<'a>(
        &'a self,
        pairs: &'a [(NodeName, NodeName)],
        volley: Volley,
    ) -> BoxFuture<'a, Result<Vec<PacketEvidence>, Trouble>> {
        datagrams::probe(self, pairs, volley).boxed()
    }

    fn state<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<NodeState, Trouble>> {
        self.do_state(node).boxed()
    }

    fn another<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<String, Trouble>> {
        self.do_another(node).boxed()
    }

    fn probe_links<'a>(
        &'a self,
        links: &'a [LinkId],
        look: LinkLook,
    ) -> BoxFuture<'a, Result<Vec<LinkEvidence>, Trouble>> {
        async move {
            if links.is_empty() {
                return Ok(Vec::new());
            }
            self.do_probe(links, &look).await
        }
        .boxed()
    }

    fn endpoint(&self, node: &str, _component: &str, port: &str) -> Result<Endpoint, Trouble> {
        self.shared.endpoint(node, port)
    }

    fn sync_logs<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), String>> {
        async move {
            let network = self.shared.network().map_err(|trouble| trouble.to_string())?;
            let syncing = network.logs.lock().await.as_ref().map(|logs| logs.sync(node));
            syncing.ok_or("the logs are not being streamed")?.await
        }
        .boxed()
    }

    fn log(&self, node: &str, component: &str) -> PathBuf {
        let first = |view: &View| view.seats.as_ref()?.seat(node)?.containers.first().cloned();
        let container = self.shared.network.get().and_then(|network| network.pods.look(first));
        let container = container.unwrap_or_else(|| component.to_owned());
        let logs = self.shared.options.run_dir.join("logs");
        logs.join(format!("{node}.{container}.log"))
    }

    fn renew(&self) -> BoxFuture<'_, Result<(), Trouble>> {
        async {
            match self.shared.agents.get() {
                Some(agents) => agents.renew(RENEW).await,
                None => Ok(()),
            }
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str, uid: &str, owner: &str) -> watch::Pod {
        watch::Pod {
            name: name.to_owned(),
            uid: uid.to_owned(),
            owner: Some(owner.to_owned()),
            phase: "Running".to_owned(),
            ..watch::Pod::default()
        }
    }

    fn view(pods: Vec<watch::Pod>) -> BTreeMap<String, watch::Pod> {
        pods.into_iter().map(|pod| (pod.name.clone(), pod)).collect()
    }

    fn nodes(count: usize) -> Vec<NodeName> {
        (0..count).map(|index| format!("validator-{index}")).collect()
    }

    fn sits(seats: &Seats) -> Vec<(&str, &str)> {
        seats
            .0
            .iter()
            .map(|seat| (seat.node.as_str(), seat.uid.as_str()))
            .collect()
    }

    #[test]
    fn pods_are_nodes_in_the_order_in_which_people_count() {
        let pods = vec![pod("tm-10", "k", "s"), pod("tm-2", "b", "s"), pod("tm-01", "a", "s")];
        let seats = Seats::of(&nodes(3), &Selector::default(), pods);
        assert_eq!(
            sits(&seats),
            [("validator-0", "a"), ("validator-1", "b"), ("validator-2", "k")]
        );
    }

    #[test]
    fn a_seat_goes_to_the_next_pod_of_the_same_name() {
        let mut seats = Seats::of(
            &nodes(2),
            &Selector::default(),
            vec![pod("tm-0", "a", "s"), pod("tm-1", "b", "s")],
        );
        let mut pods = view(vec![pod("tm-0", "a", "s"), pod("tm-1", "b2", "s")]);
        seats.settle(&pods);
        seats.name(&mut pods);
        assert_eq!(sits(&seats), [("validator-0", "a"), ("validator-1", "b2")]);
        assert_eq!(pods["tm-1"].node.as_deref(), Some("validator-1"));
    }

    #[test]
    fn a_seat_goes_to_the_pod_that_the_same_owner_made_instead() {
        let mut seats = Seats::of(
            &nodes(2),
            &Selector::default(),
            vec![pod("x-aaa", "a", "one"), pod("y-bbb", "b", "two")],
        );
        let mut going = pod("y-bbb", "b", "two");
        going.deleting = true;
        let mut pods = view(vec![pod("x-aaa", "a", "one"), going.clone(), pod("x-new", "z", "one")]);
        seats.settle(&pods);
        seats.name(&mut pods);
        assert_eq!(
            sits(&seats)[1],
            ("validator-1", "b"),
            "another owner's pod is no successor"
        );
        assert_eq!(pods["x-new"].node, None);
        let mut pods = view(vec![pod("x-aaa", "a", "one"), going, pod("y-ccc", "c", "two")]);
        seats.settle(&pods);
        seats.name(&mut pods);
        assert_eq!(sits(&seats)[1], ("validator-1", "c"));
        assert_eq!(
            pods["y-bbb"].node.as_deref(),
            Some("validator-1"),
            "its log is still the node's"
        );
        // The former pod is never taken for a new one.
        seats.settle(&view(vec![pod("x-aaa", "a", "one"), pod("y-bbb", "b", "two")]));
        assert_eq!(sits(&seats)[1], ("validator-1", "c"));
    }

    #[test]
    fn a_rollout_hands_the_seats_on_to_the_pods_of_the_new_revision() {
        let made = |name: &str, uid: &str, owner: &str, maker: &str| watch::Pod {
            maker: Some(maker.to_owned()),
            ..pod(name, uid, owner)
        };
        let (x, y) = ("Deployment/x", "Deployment/y");
        let old = [made("x-1-a", "a", "x1", x), made("y-1-b", "b", "y1", y)];
        let mut seats = Seats::of(&nodes(2), &Selector::default(), old.to_vec());
        // The new pods are there before the old ones go.
        let new = [made("x-2-c", "c", "x2", x), made("y-2-d", "d", "y2", y)];
        seats.settle(&view([old.clone(), new.clone()].concat()));
        assert_eq!(sits(&seats), [("validator-0", "a"), ("validator-1", "b")]);
        // The later one goes first.
        seats.settle(&view([&old[..1], &new[..]].concat()));
        assert_eq!(sits(&seats), [("validator-0", "a"), ("validator-1", "d")]);
        seats.settle(&view(new.to_vec()));
        assert_eq!(sits(&seats), [("validator-0", "c"), ("validator-1", "d")]);
        // Somebody makes the pods of y in another way.
        let other = made("z-0", "e", "z", "StatefulSet/z");
        seats.settle(&view(vec![new[0].clone(), other]));
        assert_eq!(sits(&seats), [("validator-0", "c"), ("validator-1", "e")]);
    }

    #[test]
    fn how_containers_ended_before_anybody_looked_is_no_matter_of_the_run() {
        let ended = |id: &str| Terminated {
            id: id.to_owned(),
            reason: "OOMKilled".to_owned(),
            ..Terminated::default()
        };
        let with = |last: &str| watch::Pod {
            containers: vec![Container {
                name: "node".to_owned(),
                init: false,
                image: String::new(),
                id: "now".to_owned(),
                restarts: 1,
                ready: true,
                state: State::Running { since: None },
                last: Some(ended(last)),
                before: 0,
            }],
            ..pod("tm-0", "a", "s")
        };
        let seats = Seats::of(&nodes(1), &Selector::default(), vec![with("old")]);
        for (last, forgotten) in [("old", true), ("new", false)] {
            let mut pods = view(vec![with(last)]);
            seats.name(&mut pods);
            assert_eq!(pods["tm-0"].containers[0].last.is_none(), forgotten, "{last}");
        }
    }

    #[test]
    fn a_pod_that_nobody_brings_back_with_its_data_is_not_removed() {
        let made = watch::Pod {
            keeps: true,
            ..pod("tm-0", "a", "s")
        };
        let refused = |pod: &watch::Pod, persistence| may_go("v-0", pod, persistence).err().map(|trouble| trouble.seen);
        assert_eq!(refused(&made, Persistence::Volume), None);
        let alone = watch::Pod {
            owner: None,
            ..made.clone()
        };
        assert!(
            refused(&alone, Persistence::Volume)
                .unwrap()
                .contains("no controller owns it")
        );
        let forgetful = watch::Pod { keeps: false, ..made };
        assert!(
            refused(&forgetful, Persistence::Volume)
                .unwrap()
                .contains("would go with it")
        );
        assert_eq!(refused(&forgetful, Persistence::Memory), None);
    }

    #[tokio::test]
    async fn groups_have_pods_of_their_own() {
        let labelled = |name: &str, role: &str| watch::Pod {
            labels: BTreeMap::from([("role".to_owned(), role.to_owned())]),
            ..pod(name, name, role)
        };
        let part = |selector: &str, nodes: &[&str]| Part {
            selector: selector.to_owned(),
            nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
        };
        let attach = |parts| Attach {
            namespace: "chain".to_owned(),
            selector: String::new(),
            rpc_port: None,
            parts,
        };
        let (client, _) = super::super::mock::server(|asked| panic!("asked for {}", asked.path));
        let api = Api::new(client);
        let pods = [labelled("a", "full"), labelled("b", "validator"), labelled("c", "none")];
        let seated = |parts| seats(&api, &attach(parts), &[], &pods);
        let mut good = seated(vec![part("role=validator", &["v-0"]), part("role=full", &["f-0"])]).unwrap();
        assert_eq!(sits(&good), [("v-0", "b"), ("f-0", "a")]);
        // Nobody of another group takes the place of one that goes.
        good.settle(&view(vec![labelled("a", "full"), labelled("d", "full")]));
        assert_eq!(sits(&good), [("v-0", "b"), ("f-0", "a")]);
        let few = seated(vec![part("role=validator", &["v-0", "v-1"])]).unwrap_err();
        assert!(few.expected.contains("2 pods") && few.seen.contains("1: b"), "{few}");
        let twice = seated(vec![
            part("role=full", &["f-0"]),
            part("role!=none,role!=validator", &["x-0"]),
        ]);
        assert!(
            twice.unwrap_err().seen.contains("a is selected by"),
            "one pod, two nodes"
        );
    }

    #[test]
    fn an_evicted_pod_that_is_left_lying_has_left_its_seat() {
        let mut seats = Seats::of(&nodes(1), &Selector::default(), vec![pod("y-bbb", "b", "two")]);
        let mut evicted = pod("y-bbb", "b", "two");
        evicted.phase = "Failed".to_owned();
        seats.settle(&view(vec![evicted, pod("y-ccc", "c", "two")]));
        assert_eq!(sits(&seats), [("validator-0", "c")]);
    }

    #[test]
    fn what_happens_to_a_container_is_told_once() {
        let container = |id: &str, state: State, last| Container {
            name: "node".into(),
            init: false,
            image: String::new(),
            id: id.into(),
            restarts: 0,
            ready: true,
            state,
            last,
            before: 0,
        };
        let running = || State::Running { since: None };
        let with = |uid: &str, container: Container| {
            let mut pod = pod("tm-0", uid, "s");
            pod.containers = vec![container];
            pod
        };
        let first = with("a", container("c1", running(), None));
        let seats = Seats::of(&nodes(1), &Selector::default(), vec![first.clone()]);
        let mut known = BTreeMap::new();
        let mut look = |pods: Vec<watch::Pod>, ended: &str| {
            let mut told = Vec::new();
            let mut view = View {
                pods: view(pods),
                seats: Some(seats.clone()),
                ..View::default()
            };
            let View { pods, seats, .. } = &mut view;
            let seats = seats.as_mut().unwrap();
            seats.settle(pods);
            seats.name(pods);
            let node = nodes(1).remove(0);
            let asked = |known: &Known| known.uid == ended || known.id == ended;
            changes(&view, &node, "1", &mut known, &asked, &mut told);
            told.into_iter()
                .map(|change| match change.event {
                    NodeEvent::Started { generation, .. } => format!("started {generation}"),
                    NodeEvent::Exited { asked, code, .. } => format!("exited {asked} {code:?}"),
                    NodeEvent::Wiped | NodeEvent::Damaged { .. } => "lost".to_owned(),
                })
                .collect::<Vec<_>>()
        };
        assert_eq!(look(vec![first.clone()], ""), ["started 1"]);
        assert_eq!(look(vec![first], ""), [""; 0]);
        let last = Terminated {
            id: "c1".into(),
            code: 2,
            ..Terminated::default()
        };
        let again = with("a", container("c2", running(), Some(last)));
        assert_eq!(look(vec![again], ""), ["exited false Some(2)", "started 2"]);
        assert_eq!(look(vec![], "a"), ["exited true None"]);
        assert_eq!(
            look(vec![with("b", container("c3", running(), None))], "a"),
            ["started 3"]
        );
        let again = container("c4", running(), None);
        assert_eq!(
            look(vec![with("b", again)], "c3"),
            ["exited true None", "started 4"],
            "a step ended the container alone"
        );
    }
}
