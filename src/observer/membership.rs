//! Polls the peers, the validator set and the consensus round of one node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use trialnet_model::record::{Query, Record};
use trialnet_model::series::BuiltinSeries;
use trialnet_rpc::{Leader, Peers, Rpc};

use crate::{Closed, Config, HEARTBEAT, NodeView, QueryRecorder};

/// The interval at which a node without peers is asked again.
const PEER_RETRY: Duration = Duration::from_millis(250);

pub(crate) struct Membership {
    recorder: QueryRecorder,
    rpc: Rpc,
    config: Arc<Config>,
    last_peers: Option<Peers>,
    last_powers: Option<BTreeMap<String, u64>>,
    last_round: u64,
}

impl Membership {
    pub(crate) const fn new(recorder: QueryRecorder, rpc: Rpc, config: Arc<Config>) -> Self {
        Self {
            recorder,
            rpc,
            config,
            last_peers: None,
            last_powers: None,
            last_round: 0,
        }
    }

    /// Polls the node while it is reachable, starting after `offset`: once per second, or after twice `pause` if that
    /// is longer and no expectation needs fresh values.
    pub(crate) async fn run(
        mut self,
        mut view: watch::Receiver<NodeView>,
        pause: Duration,
        offset: Duration,
    ) -> Result<(), Closed> {
        let interval = match self.config.tested.is_empty() {
            true => (2 * pause).max(HEARTBEAT.duration()),
            false => HEARTBEAT.duration(),
        };
        let mut due = Instant::now() + offset;
        let mut last_height = None;
        loop {
            sleep_until(due).await;
            let height = view.wait_for(|view| view.reachable).await.map_err(|_| Closed)?.height;
            due = Instant::now() + interval;
            self.poll_peers().await?;
            self.poll_validators().await?;
            // While the chain grows, the commits of its blocks show the rounds.
            let stands_still = last_height == Some(height);
            last_height = Some(height);
            if stands_still || self.last_round > 0 || self.config.tested.contains(&Query::Round) {
                self.poll_round().await?;
            }
            // A recovery waits for the node's first peer.
            while self.last_peers.as_ref().is_some_and(|peers| peers.count == 0) && Instant::now() + PEER_RETRY < due {
                sleep(PEER_RETRY).await;
                if view.borrow().reachable {
                    self.poll_peers().await?;
                }
            }
        }
    }

    /// Records the node's round. A failure is not recorded: a node has no round while it starts or syncs.
    async fn poll_round(&mut self) -> Result<(), Closed> {
        if !self.rpc.shows(BuiltinSeries::Round) {
            return Ok(());
        }
        let sent = self.recorder.output.now();
        let Ok(Leader { round, .. }) = self.rpc.leader().await else {
            return Ok(());
        };
        self.last_round = round;
        let node = self.recorder.node.clone();
        self.recorder.output.write(Record::Round { node, sent, round }).await
    }

    async fn poll_peers(&mut self) -> Result<(), Closed> {
        let sent = self.recorder.output.now();
        let response = self.rpc.peers().await;
        let Some(peers) = self.recorder.check(Query::Peers, response).await? else {
            return Ok(());
        };
        if self.last_peers.as_ref() == Some(&peers) && !self.config.tested.contains(&Query::Peers) {
            return Ok(());
        }
        self.last_peers = Some(peers.clone());
        let Peers { count, names } = peers;
        let node = self.recorder.node.clone();
        let record = Record::Peers {
            node,
            sent,
            count,
            names,
        };
        self.recorder.output.write(record).await
    }

    async fn poll_validators(&mut self) -> Result<(), Closed> {
        let sent = self.recorder.output.now();
        let response = self.rpc.validators(None).await;
        let Some(set) = self.recorder.check(Query::Validators, response).await? else {
            return Ok(());
        };
        let named = set.validators.into_iter().map(|validator| {
            let name = self.config.validators.get(&validator.address);
            (name.map_or(validator.key, String::from), validator.power)
        });
        let powers: BTreeMap<String, u64> = named.collect();
        if self.last_powers.as_ref() == Some(&powers) && !self.config.tested.contains(&Query::Validators) {
            return Ok(());
        }
        self.last_powers = Some(powers.clone());
        let node = self.recorder.node.clone();
        let height = set.height;
        self.recorder
            .output
            .write(Record::Validators {
                node,
                sent,
                height,
                powers,
            })
            .await
    }
}
