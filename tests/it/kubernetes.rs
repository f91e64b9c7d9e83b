//! The Kubernetes backend against a real cluster, and the parts of it that need none.
//!
//! Tests that need a cluster are `#[ignore]`d and fail unless `TRIALNET_TEST_CONTEXT` names the current context of the
//! kubeconfig (see [`opt_in`]). They must run serially: they cordon cluster nodes, install the node agents
//! and run `trialnet gc`. Those in [`kube_nodes`] run on a cluster with three workers, those in [`minikube`] on a
//! minikube with several nodes, all others on any kind cluster. Those in [`shared_cluster`] create their own.

mod agent_failure;
mod attached;
mod bad_runner;
mod clients;
mod cluster;
mod clusters;
mod components;
mod concurrent;
mod containers;
mod created_cluster;
mod deployed;
mod ethereum;
mod every_fault;
mod existing_cluster;
mod explore;
mod fail_fast;
mod harness;
mod image;
mod killed;
mod kube_nodes;
mod leases;
mod least_privilege;
mod minikube;
mod node_agent;
mod node_failures;
mod observer;
mod opt_in;
mod port_forward;
mod read_only;
mod render;
mod session;
mod shared_cluster;
mod smoke;
mod stress;
mod team;
mod upstream_images;
