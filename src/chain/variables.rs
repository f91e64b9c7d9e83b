//! The template variables that describe a network. `docs/reference/templates.md` documents them.

mod libp2p;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use serde_json::{Map, Value as Json, json};
use trialnet_model::definition::spec::{Addresses, JobOutput, NodeAddresses};
use trialnet_model::fault::link::LinkId;
use trialnet_model::plan::service::Service;
use trialnet_model::{Capability, Node, Plan};
use trialnet_template::{PLACEHOLDER, SharedValue, TemplateError, Variables, secret, tls, track_exposure};

use crate::accounts::{describe_accounts, describe_operator, mark_keys};
use crate::adapter::layout::{HOME, RPC};
use crate::adapter::{Chain, ChainVariables};
use crate::keys::{self, Key, Purpose, secp256k1};
use crate::network::{NETWORK_ID, chain_id, network_id};

/// The template variables of a network and of each of its nodes.
#[derive(Debug)]
pub struct NetworkVariables<'a> {
    chain: &'a dyn Chain,
    plan: &'a Plan,
    addresses: &'a Addresses,
    /// The variables that are the same for all nodes.
    pub shared: Variables,
    /// The error of each of the definition's `vars` that cannot be rendered for some node, which then lacks it. That is
    /// expected while a job whose output it reads has not run.
    pub invalid_vars: BTreeMap<String, TemplateError>,
    /// The elements of the variable `nodes`, in plan order.
    nodes: Vec<SharedValue>,
    /// For each node, the indices of the nodes that it dials.
    dialed: Vec<Vec<usize>>,
    /// The [`ChainVariables::nodes`]; empty until [`Self::with_computed`] is called.
    computed: Vec<Json>,
}

impl<'a> NetworkVariables<'a> {
    /// Describes the network of `plan`. `outputs` holds the finished jobs: under `JOB` if a job ran once for the
    /// network, and under `JOB/NODE` if it ran for each node.
    #[must_use]
    pub fn new(
        chain: &'a dyn Chain,
        plan: &'a Plan,
        addresses: &'a Addresses,
        outputs: &BTreeMap<String, JobOutput>,
    ) -> Self {
        let mut jobs: BTreeMap<&str, Map<String, Json>> = BTreeMap::new();
        for (name, output) in outputs {
            let (job, node) = name.split_once('/').unwrap_or((name, ""));
            let output = describe_output(output);
            jobs.entry(node).or_default().insert(job.to_owned(), output);
        }
        let mut dialed = vec![Vec::new(); plan.network.nodes.len()];
        for (from, to) in &plan.network.links {
            dialed[*from].push(*to);
        }
        let definition = chain.definition(&plan.network);
        let delay = definition.genesis_delay.0;
        let services = plan.services.iter().map(|service| {
            let name = &service.name;
            let mut table = json!({ "name": name, "required_by": service.required_by, "connects": service.connects });
            add_addresses(&mut table, addresses.nodes.get(name));
            (name, table)
        });
        let private_seed = keys::secret(plan.key_seed(), Purpose::Account, "variable private_seed");
        let mut shared = Variables::default()
            .with("services", &services.collect())
            .with("chain_id", &chain_id(plan).into())
            .with(NETWORK_ID, &network_id(plan).into())
            .with("accounts", &mark_keys(describe_accounts(chain, plan)))
            .with("params", &json!(plan.params))
            .with("seed", &plan.seed.into())
            .with("private_seed", &secret(hex::encode(private_seed)))
            .with("genesis_time", &(addresses.time + delay.div_ceil(1000)).into())
            .with("block_time_ms", &plan.network.block_time.0.into())
            .with("config", &describe_config(chain, plan, &BTreeMap::new()))
            .with("tls", &describe_tls(plan, addresses))
            .with("jobs", &Json::Object(jobs.remove("").unwrap_or_default()))
            .with_all(&chain.plan_variables(plan));
        if let Some(server) = addresses.nodes.get(Service::GENESIS_SERVER) {
            let url = format!(
                "http://{}:{}/{}",
                server.host,
                Service::GENESIS_PORT,
                Service::GENESIS_FILE
            );
            shared = shared.with("genesis_url", &url.into());
        }
        let mut invalid_vars = BTreeMap::new();
        let mut nodes = Vec::new();
        for (index, node) in plan.network.nodes.iter().enumerate() {
            let mut table = describe_node(plan, node, addresses.nodes.get(&node.name));
            table["index"] = index.into();
            if let Some(operator) = describe_operator(chain, plan, &node.name) {
                table["operator"] = mark_keys(operator);
            }
            table["jobs"] = Json::Object(jobs.remove(node.name.as_str()).unwrap_or_default());
            table["config"] = describe_config(chain, plan, &node.config);
            if !definition.vars.is_empty() {
                let variables = shared.clone().with("config", &table["config"]);
                invalid_vars.extend(add_vars(&mut table, &definition.vars, &variables));
            }
            nodes.push(SharedValue::new(&table));
        }
        let shared = shared.with_shared("nodes", SharedValue::list(nodes.iter().cloned()));
        Self {
            chain,
            plan,
            addresses,
            shared,
            invalid_vars,
            nodes,
            dialed,
            computed: Vec::new(),
        }
    }

    /// Adds the variables that [`Chain::variables`] has computed.
    #[must_use]
    pub fn with_computed(mut self, computed: &ChainVariables) -> Self {
        self.shared = self.shared.with_all(&computed.network);
        self.computed.clone_from(&computed.nodes);
        self
    }

    /// Returns the variables of a node's command line and files. There, a double signer is a validator. In setup
    /// jobs and in `nodes` it is a full node, which keeps it out of the genesis.
    pub fn of_running_node(&self, index: usize) -> Variables {
        let variables = self.of_node(index);
        if self.plan.network.nodes[index].double_signs_as().is_none() {
            return variables;
        }
        let role = trialnet_model::Role::Validator.as_str().into();
        variables.with_shared("node", self.nodes[index].with_key("role", &role))
    }

    /// Returns the shared variables plus `node` and `peers` for the node with this index, and with its own `config`.
    #[must_use]
    pub fn of_node(&self, index: usize) -> Variables {
        let config = describe_config(self.chain, self.plan, &self.plan.network.nodes[index].config);
        let peers = self.dialed[index].iter().map(|peer| self.describe_peer(index, *peer));
        self.shared
            .clone()
            .with("config", &config)
            .with_shared("node", self.nodes[index].clone())
            .with_shared("peers", SharedValue::list(peers))
            .with_all(self.computed.get(index).unwrap_or(&Json::Null))
    }

    /// Returns the node with the index `to` as an element of the `peers` of the node with the index `from`.
    fn describe_peer(&self, from: usize, to: usize) -> SharedValue {
        let nodes = &self.plan.network.nodes;
        // Links are ordered by their ends, so this one precedes all ports between the two nodes.
        let first = LinkId {
            from: nodes[from].name.clone(),
            to: nodes[to].name.clone(),
            port: String::new(),
        };
        let mut dial = Map::new();
        for (link, address) in self.addresses.links.range(&first..) {
            if link.from != first.from || link.to != first.to {
                break;
            }
            let named = address_by_name(self.plan, self.addresses.nodes.get(&link.to), &link.port);
            dial.insert(link.port.clone(), named.unwrap_or_else(|| address.to_string()).into());
        }
        self.nodes[to].with_key("dial", &Json::Object(dial))
    }
}

fn describe_tls(plan: &Plan, addresses: &Addresses) -> Json {
    let mut table = tls::describe_certificate(addresses, |name| keys::secret(plan.key_seed(), Purpose::Node, name));
    table["private_key"] = secret(table["private_key"].take());
    table
}

/// Returns the output of a job as an element of the variable `jobs`. Any of it can be a key that the job has generated.
fn describe_output(output: &JobOutput) -> Json {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let files: BTreeMap<_, _> = output
        .files
        .iter()
        .map(|(path, bytes)| (path, secret(String::from_utf8_lossy(bytes))))
        .collect();
    json!({ "stdout": secret(stdout.trim()), "stderr": secret(stderr.trim()), "files": files })
}

/// Returns the variable `config` of a node with these keys of its `own`. Keys that are yet to be detected have a
/// placeholder.
fn describe_config(chain: &dyn Chain, plan: &Plan, own: &BTreeMap<String, Json>) -> Json {
    let mut config = Map::new();
    if plan.network_has(Capability::GeneratedFiles) {
        for key in chain.info().detected_keys {
            config.insert((*key).to_owned(), PLACEHOLDER.into());
        }
    }
    config.extend(plan.network.config.clone());
    config.extend(own.clone());
    Json::Object(config)
}

fn describe_ed25519_key(plan: &Plan, purpose: Purpose, owner: &str) -> Json {
    let key = Key::derive(plan.key_seed(), purpose, owner);
    json!({ "private": secret(key.private_base64()), "public": key.validator().public, "id": key.id() })
}

fn describe_node(plan: &Plan, node: &Node, reserved: Option<&NodeAddresses>) -> Json {
    let node_key = secp256k1::Key::derive(plan.key_seed(), Purpose::Node, &node.name);
    let mut table = json!({
        "name": node.name,
        "group": node.group,
        "role": node.role,
        "power": node.power,
        "start": node.start,
        "version": node.version,
        "keys": {
            "consensus": describe_ed25519_key(plan, Purpose::Validator, node.key_owner()),
            "ed25519": describe_ed25519_key(plan, Purpose::Node, &node.name),
            "secp256k1": { "private": secret(node_key.private()), "public": node_key.public() },
            "libp2p": libp2p::describe_identity(plan.key_seed(), &node.name),
        },
    });
    // The private keys of a ready-made home stay in its files.
    let directories = &plan.network.data.directories;
    if let Some(id) = directories.get(&node.name).and_then(|home| home.peer_id.as_ref()) {
        table["keys"]["ed25519"] = json!({ "id": id });
    }
    if let Some(public) = directories
        .get(node.key_owner())
        .and_then(|home| home.consensus_key.as_ref())
    {
        table["keys"]["consensus"] = json!({ "public": public });
    }
    add_addresses(&mut table, reserved);
    if let Some(reserved) = reserved {
        table["advertised"] = json!({});
        for port in plan.network.peer_port_names() {
            let proxied = || reserved.advertised.get(port).map(SocketAddr::to_string);
            if let Some(address) = address_by_name(plan, Some(reserved), port).or_else(proxied) {
                table["advertised"][port] = address.into();
            }
        }
    }
    table
}

/// Returns `HOST:PORT` for a port of the node with the `reserved` addresses, if nodes dial their peers by name.
fn address_by_name(plan: &Plan, reserved: Option<&NodeAddresses>, port: &str) -> Option<String> {
    let reserved = reserved.filter(|_| plan.kubernetes.dial_by_name)?;
    Some(format!("{}:{}", reserved.host, reserved.ports.get(port)?))
}

/// Renders `templates` into `vars` of a `node`'s table. They may read each other in any order. Returns the errors of
/// those that cannot be rendered, by name.
fn add_vars(
    node: &mut Json,
    templates: &BTreeMap<String, String>,
    variables: &Variables,
) -> BTreeMap<String, TemplateError> {
    node["vars"] = json!({});
    let mut pending: Vec<&String> = templates.keys().collect();
    // A template may fail only because it reads a later one, so retry until a round renders nothing new.
    loop {
        let before = pending.len();
        let mut errors = BTreeMap::new();
        for name in &pending {
            let (rendered, exposure) =
                track_exposure(|| variables.clone().with("node", node).render(&templates[*name]));
            match rendered {
                Ok(text) if exposure.has_secret => node["vars"][name.as_str()] = secret(text.trim()),
                Ok(text) => node["vars"][name.as_str()] = text.trim().into(),
                Err(error) => {
                    errors.insert((*name).clone(), error);
                }
            }
        }
        pending.retain(|name| errors.contains_key(*name));
        if pending.len() == before {
            return errors;
        }
    }
}

/// Adds the addresses and the home directory of a node or a service to its `table`.
fn add_addresses(table: &mut Json, reserved: Option<&NodeAddresses>) {
    let Some(reserved) = reserved else { return };
    table["ip"] = json!(reserved.ip);
    table["host"] = json!(reserved.host);
    table["ports"] = json!(reserved.ports);
    table["home"] = json!(reserved.volumes.get(HOME).map(|path| path.to_string_lossy()));
    if let Some(port) = reserved.ports.get(RPC) {
        table["rpc"] = format!("http://{}:{port}", reserved.host).into();
    }
}

/// Returns made-up addresses for a plan's nodes, services and links, to check templates before a run.
#[must_use]
pub fn placeholder_addresses(chain: &dyn Chain, plan: &Plan) -> Addresses {
    let network = &plan.network;
    let mut addresses = Addresses::default();
    let layout = chain.layout(network);
    let ports = layout.ports.iter().map(|port| (port.name.to_string(), port.number));
    let volumes = layout.volumes.iter().map(|name| (name.clone(), name.into()));
    let proxy = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let advertised = network
        .peer_port_names()
        .into_iter()
        .map(|port| (port.to_owned(), proxy));
    let reserved = NodeAddresses {
        ip: Ipv4Addr::LOCALHOST.into(),
        host: Ipv4Addr::LOCALHOST.to_string(),
        ports: ports.collect(),
        advertised: advertised.collect(),
        volumes: volumes.collect(),
    };
    for (from, to) in &network.links {
        for port in reserved.advertised.keys() {
            let link = LinkId {
                from: network.nodes[*from].name.clone(),
                to: network.nodes[*to].name.clone(),
                port: port.clone(),
            };
            addresses.links.insert(link, proxy);
        }
    }
    let nodes = network.nodes.iter().map(|node| (node.name.clone(), reserved.clone()));
    addresses.nodes = nodes.collect();
    for Service { name, component, .. } in &plan.services {
        let own = addresses.nodes.entry(name.clone()).or_insert_with(|| reserved.clone());
        own.ports = component
            .ports
            .iter()
            .map(|(name, port)| (name.clone(), port.number))
            .collect();
    }
    addresses
}
