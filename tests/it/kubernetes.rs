//! The Kubernetes backend against a real cluster, and the parts of it that need none.
//!
//! Tests that need a cluster are `#[ignore]`d and fail unless `TRIALNET_TEST_CONTEXT` names the current context of the
//! kubeconfig (see [`opt_in`]). They must run serially: they cordon cluster nodes, kill the agents that all runs share
//! and run `trialnet gc`. Those in [`machines`] run on a cluster with three workers, those in [`minikube`] on a
//! minikube with several nodes, all others on any kind cluster.

mod agent;
mod attached;
mod caught;
mod cluster;
mod components;
mod containers;
mod created;
mod desk;
mod existing;
mod fail_fast;
mod image;
mod killed;
mod leases;
mod locked;
mod lost_agent;
mod machines;
mod minikube;
mod observer;
mod opt_in;
mod render;
mod runs;
mod side_by_side;
mod smoke;
mod stress;
mod tunnel;
mod upstream_images;
