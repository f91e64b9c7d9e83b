//! Keeps the networks of a scenario in step. Each network has its own driver, dispatcher and judge.
//!
//! The networks become ready together and run the steps in one order. No network is removed while another is still
//! judged. If a network fails, every network that has steps left is stopped, because those steps may depend on it.

use std::sync::{Arc, Weak};

use tokio::sync::watch;
use trialnet_model::Plan;

use crate::network::Network;
use crate::outputs::StepOutputs;

/// How far a network has got, in chronological order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Starting,
    /// The nodes respond and the chain has a block.
    Ready,
    /// The services are ready too, so the first step can begin.
    Running,
    /// The network runs the step with this index, or waits for another network to run it.
    Step(usize),
    /// The network waits for its background steps and its chaos schedule.
    Finishing,
    Finished,
    /// The judge has stopped evaluating observations.
    Closed,
}

/// The state of one network, as the other networks see it.
#[derive(Debug)]
struct Member {
    name: String,
    stage: Stage,
    /// The last stage in which the network has work of its own.
    last_work: Stage,
    /// Whether the network's plan has an `outcome`.
    has_outcome: bool,
    has_failed: bool,
    /// Whether the network had not failed when its judge stopped evaluating observations.
    has_passed: bool,
    /// Whether the network has failed and stays up for inspection.
    is_held: bool,
    /// The network, once its nodes have been started.
    network: Weak<Network>,
    outputs: Arc<StepOutputs>,
}

/// A network of the scenario whose nodes have been started.
pub(crate) struct PublishedNetwork {
    /// The network's key in `[networks]`.
    pub(crate) name: String,
    pub(crate) network: Arc<Network>,
    pub(crate) outputs: Arc<StepOutputs>,
}

/// One network's handle to the state of all networks. With a single network, no method waits.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coordinator {
    /// The position of this handle's network in `members`.
    index: usize,
    members: watch::Sender<Vec<Member>>,
}

impl Coordinator {
    /// Adds the network of `plan`, and returns its handle. An open-ended network has work until it is told to finish.
    pub(crate) fn add(&self, plan: &Plan, is_open_ended: bool) -> Self {
        let load = plan.whole_run_load().map(|step| step.index);
        let mut stages = Vec::new();
        for step in &plan.steps {
            if step.remote().is_some() || Some(step.index) == load {
                continue;
            }
            if step.background {
                stages.push(Stage::Finishing);
            } else {
                stages.push(Stage::Step(step.index));
            }
        }
        if plan.chaos.is_some() || is_open_ended {
            stages.push(Stage::Finishing);
        }
        // The audit of the escrows reads the other networks.
        if !plan.counterparties().is_empty() {
            stages.push(Stage::Finished);
        }
        let member = Member {
            name: plan.network_name().unwrap_or_default().to_owned(),
            stage: Stage::Starting,
            last_work: stages.into_iter().max().unwrap_or(Stage::Running),
            has_outcome: plan.outcome.is_some(),
            has_failed: false,
            has_passed: false,
            is_held: false,
            network: Weak::new(),
            outputs: Arc::default(),
        };
        let index = self.members.borrow().len();
        let members = self.members.clone();
        members.send_modify(|members| members.push(member));
        Self { index, members }
    }

    fn update(&self, change: impl FnOnce(&mut Member)) {
        self.members.send_modify(|members| {
            if let Some(own) = members.get_mut(self.index) {
                change(own);
            }
        });
    }

    /// Tells the other networks that this one has reached `stage`.
    pub(crate) fn enter(&self, stage: Stage) {
        // The aborted task of the steps may still run for a moment after the teardown has begun.
        self.update(|own| own.stage = own.stage.max(stage));
    }

    /// Tells the other networks that this one has ended early.
    pub(crate) fn fail(&self) {
        self.update(|own| own.has_failed = true);
    }

    /// Tells the other networks that this one has been judged to its end without a failure.
    pub(crate) fn mark_passed(&self) {
        self.update(|own| own.has_passed = true);
    }

    pub(crate) fn has_any_outcome(&self) -> bool {
        self.members.borrow().iter().any(|member| member.has_outcome)
    }

    pub(crate) fn have_all_passed(&self) -> bool {
        self.members.borrow().iter().all(|member| member.has_passed)
    }

    /// Tells the other networks that this one stays up, so that they do too.
    pub(crate) fn hold(&self) {
        self.update(|own| own.is_held = true);
    }

    pub(crate) fn is_any_held(&self) -> bool {
        self.members.borrow().iter().any(|member| member.is_held)
    }

    /// Makes the started network and the output of its steps available to the others.
    pub(crate) fn publish(&self, network: &Arc<Network>, outputs: &Arc<StepOutputs>) {
        self.update(|own| {
            own.network = Arc::downgrade(network);
            own.outputs = Arc::clone(outputs);
        });
    }

    /// Returns the published networks, including this one. Empty for a scenario with `[network]`.
    pub(crate) fn networks(&self) -> Vec<PublishedNetwork> {
        let mut networks = Vec::new();
        for member in self.members.borrow().iter() {
            if let Some(network) = member.network.upgrade() {
                networks.push(PublishedNetwork {
                    name: member.name.clone(),
                    network,
                    outputs: Arc::clone(&member.outputs),
                });
            }
        }
        networks
    }

    /// Returns how far this network has got.
    pub(crate) fn stage(&self) -> Option<Stage> {
        self.members.borrow().get(self.index).map(|own| own.stage)
    }

    /// Enters `stage`, and waits until all networks have reached it.
    pub(crate) async fn synchronize(&self, stage: Stage) {
        self.enter(stage);
        self.wait_for_all(|member| member.stage >= stage).await;
    }

    /// Waits until the network named `network` has run the step with this index, or has ended early.
    pub(crate) async fn wait_for_step(&self, network: &str, step: usize) {
        self.wait_for_all(|member| member.name != network || member.stage > Stage::Step(step))
            .await;
    }

    /// Waits until `holds` is true of every network. Never resolves if this network must stop.
    async fn wait_for_all(&self, holds: impl Fn(&Member) -> bool) {
        let mut changes = self.members.subscribe();
        let over = changes.wait_for(|members| members.iter().all(&holds) && self.find_failure(members).is_none());
        // The channel cannot close, because this handle holds a sender.
        drop(over.await);
    }

    /// Waits until this network must stop because another one has failed. Returns the name of that network.
    pub(crate) async fn wait_for_failure(&self) -> String {
        let mut failed = None;
        let mut changes = self.members.subscribe();
        let failure = changes.wait_for(|members| {
            failed = self.find_failure(members).map(|member| member.name.clone());
            failed.is_some()
        });
        drop(failure.await);
        failed.unwrap_or_default()
    }

    /// Returns a network that has failed, unless this network has finished its own work.
    fn find_failure<'a>(&self, members: &'a [Member]) -> Option<&'a Member> {
        let own = members.get(self.index)?;
        let has_work = own.stage <= own.last_work;
        members.iter().find(|member| member.has_failed && has_work)
    }
}
