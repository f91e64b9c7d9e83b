//! Tests of the in-cluster observer. Losing the connection to it may delay the judge, but must not change the findings.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use trialnet_backend::{BoxFuture, Deployer, LinkState, NodeOps, Observer, Teardown};
use trialnet_model::definition::spec::{Addresses, Job, JobOutput, NodeRequest, NodeSpec};
use trialnet_model::error::InfraError;
use trialnet_model::fault::link::{LinkId, LinkShape};
use trialnet_observer::pod::{PodObserver, Settings};
use trialnet_observer::{Config, Target};
use trialnet_rpc::endpoint::{ByteStream, Dialer};

use super::*;

/// The in-memory backend plus an observer that is reachable only while the connection is up.
#[derive(Clone)]
struct ObserverBackend {
    memory: Memory,
    connection: Arc<Connection>,
}

#[derive(Default)]
struct Connection {
    down: AtomicBool,
    open: Mutex<Vec<CancellationToken>>,
    /// The observer, once started, and the directory of its records.
    pod: Mutex<Option<(Arc<PodObserver>, tempfile::TempDir)>>,
}

impl Connection {
    fn cut(&self) {
        self.down.store(true, Ordering::Relaxed);
        for broken in self.open.lock().unwrap().drain(..) {
            broken.cancel();
        }
    }

    fn restore(&self) {
        self.down.store(false, Ordering::Relaxed);
    }
}

impl ObserverBackend {
    fn pod(&self, observer: &Observer) -> Arc<PodObserver> {
        let mut known = self.connection.pod.lock().unwrap();
        let (pod, _) = known.get_or_insert_with(|| {
            let settings: Settings = serde_json::from_value(observer.settings.clone()).unwrap();
            let ops = self.memory.ops();
            let target = |(node, port): &(NodeName, String)| Target {
                node: node.clone(),
                endpoint: ops.nodes.endpoint(node, port).unwrap(),
                client: settings.client.clone().into_factory(|_, _| None).unwrap(),
            };
            let config = Config {
                records_branches: false,
                targets: observer.targets.iter().map(target).collect(),
                ..settings.config.clone()
            };
            let dir = tempfile::tempdir().unwrap();
            let (pod, _task) = PodObserver::start(config, dir.path(), CancellationToken::new()).unwrap();
            (pod, dir)
        });
        Arc::clone(pod)
    }
}

impl Deployer for ObserverBackend {
    fn reserve<'a>(
        &'a self,
        requests: &'a [NodeRequest],
        links: &'a [LinkId],
    ) -> BoxFuture<'a, Result<Addresses, InfraError>> {
        Box::pin(async move { self.memory.reserve(requests, links).await })
    }

    fn run_job<'a>(&'a self, job: &'a Job) -> BoxFuture<'a, Result<JobOutput, InfraError>> {
        Box::pin(async move { self.memory.run_job(job).await })
    }

    fn apply<'a>(&'a self, specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<NodeOps, InfraError>> {
        Box::pin(async move { self.memory.apply(specs).await })
    }

    fn destroy(&self, teardown: Teardown) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move { self.memory.destroy(teardown).await })
    }

    fn add_observer(&self, observer: &Observer) -> Result<Dialer, InfraError> {
        let (backend, observer) = (self.clone(), observer.clone());
        Ok(Arc::new(move || {
            let (backend, observer) = (backend.clone(), observer.clone());
            Box::pin(async move {
                if backend.connection.down.load(Ordering::Relaxed) {
                    return Err("the API server is unavailable".into());
                }
                let pod = backend.pod(&observer);
                let (near, far) = tokio::io::duplex(4096);
                let broken = CancellationToken::new();
                backend.connection.open.lock().unwrap().push(broken.clone());
                tokio::spawn(async move { broken.run_until_cancelled(pod.serve(far)).await });
                Ok(Box::new(near) as Box<dyn ByteStream>)
            })
        }))
    }
}

/// Runs a plan with an in-cluster observer. `during` runs concurrently, starting at the first step.
async fn run_with_observer<F>(mut plan: Plan, during: impl FnOnce(ObserverBackend, Cancel) -> F) -> EndedRun
where
    F: Future<Output = ()> + Send + 'static,
{
    plan.kubernetes.observe = ObserveFrom::Cluster;
    let plan = Arc::new(plan);
    let (memory, reports, events) = Memory::new(Arc::clone(&plan), Tamper::None);
    let backend = ObserverBackend {
        memory: memory.clone(),
        connection: Arc::default(),
    };
    let cancel = Cancel::default();
    let running = CancellationToken::new();
    let task = {
        let (running, during) = (running.clone(), during(backend.clone(), cancel.clone()));
        tokio::spawn(async move {
            running.cancelled().await;
            during.await;
        })
    };
    let records = Mutex::new(Vec::new());
    let mut sink = |event: Event| {
        if let Event::Record(stamped) = event {
            if stamped.record == Record::Phase(trialnet_model::record::Phase::Running) {
                running.cancel();
            }
            records.lock().unwrap().push(stamped);
        }
    };
    let finished = trialnet_engine::run(Setup {
        plan,
        run: "test".to_owned(),
        deployer: Arc::new(backend),
        records: reports,
        events,
        chain: trialnet_chains::chain_by_name("devnode"),
        cancel,
        control: trialnet_engine::Control::default(),
        sink: &mut sink,
        keep: Keep::Never,
    })
    .await;
    task.await.unwrap();
    EndedRun {
        finished,
        memory,
        records: records.into_inner().unwrap(),
    }
}

/// The duration of the outage, which exceeds the longest allowed stall and polling gap.
const GAP: Duration = Duration::from_secs(5);

fn wait(time: Ms) -> (&'static str, Action) {
    ("", Action::Wait(time))
}

/// Returns the recorded times of the disconnect and the reconnect.
fn gap(records: &[TimedRecord]) -> (Ms, Ms) {
    let at = |connected: bool| {
        let is = |stamped: &&TimedRecord| matches!(&stamped.record, Record::Observer { connected: is, .. } if *is == connected);
        let mut found = records.iter().filter(is);
        if connected { found.nth(1) } else { found.next() }.unwrap().at
    };
    (at(false), at(true))
}

/// Returns the heights sampled between `from` and `to`.
fn heights(records: &[TimedRecord], from: Ms, to: Ms) -> BTreeSet<u64> {
    let height = |stamped: &TimedRecord| match &stamped.record {
        Record::Sample(sample) if sample.sent > from && sample.sent < to => Some(sample.height),
        _ => None,
    };
    records.iter().filter_map(height).collect()
}

#[tokio::test(start_paused = true)]
async fn a_connection_outage_loses_no_samples() {
    // The expectation's whole window lies within the outage.
    let progress = expect(Condition::Progress { blocks: 3 }, Window::Within(Ms::secs(2)));
    let steps = vec![wait(Ms::secs(1)), ("", progress), wait(Ms::secs(1))];
    let ended = run_with_observer(plan(steps), |backend, _| async move {
        backend.connection.cut();
        tokio::time::sleep(GAP).await;
        backend.connection.restore();
    })
    .await;
    ended.assert_verdict(Verdict::Passed);
    let (down, up) = gap(&ended.records);
    assert!(up.since(down) >= Ms(4500), "{down} to {up}");
    let observed = heights(&ended.records, down, up);
    assert!(observed.len() > 20, "{observed:?}");
    assert!(ended.records.windows(2).all(|pair| pair[0].at <= pair[1].at));
    let late = |stamped: &&TimedRecord| matches!(&stamped.record, Record::Sample(sample) if stamped.at.since(sample.sent + sample.took) > Ms(1000));
    assert_eq!(
        ended.records.iter().filter(late).count(),
        0,
        "samples must keep their original timestamps"
    );
}

#[tokio::test(start_paused = true)]
async fn a_stall_during_a_connection_outage_is_detected() {
    let ended = run_with_observer(plan(vec![wait(Ms::secs(20))]), |backend, _| async move {
        backend.connection.cut();
        tokio::time::sleep(Duration::from_millis(500)).await;
        // No step declares this cut, so the stall is a finding.
        let name = |index| format!("validator-{index}");
        let pairs = (0..4).flat_map(|a| (0..4).filter(move |b| *b != a).map(move |b| (a, b)));
        let cut: Vec<LinkShape> = pairs
            .map(|(from, to)| LinkShape {
                link: LinkId {
                    from: name(from).into(),
                    to: name(to).into(),
                    port: "p2p".to_owned(),
                },
                cut: true,
                latency: Ms(0),
                jitter: Ms(0),
                drops: false,
            })
            .collect();
        backend
            .memory
            .ops()
            .links
            .set_links(&LinkState {
                shapes: cut.to_vec(),
                packets: Vec::new(),
            })
            .await
            .unwrap();
        tokio::time::sleep(GAP).await;
        backend.connection.restore();
    })
    .await;
    ended.assert_verdict(Verdict::LivenessFailed);
    assert_eq!(ended.codes()[0], ("liveness/stall", None));
    let (down, up) = gap(&ended.records);
    let ready = ended
        .records
        .iter()
        .find(|stamped| stamped.record == Record::Ready)
        .unwrap()
        .at;
    let since = Ms(u64::try_from(ended.finished.report.findings[0].since_ms).unwrap()) + ready;
    assert!(since >= down && since < up, "{since} is not between {down} and {up}");
}

#[tokio::test(start_paused = true)]
async fn losing_the_observer_records_is_an_infra_error() {
    let progress = expect(Condition::Progress { blocks: 3 }, Window::Within(Ms::secs(1)));
    let ended = run_with_observer(
        plan(vec![wait(Ms(300)), ("", progress), wait(Ms::secs(20))]),
        |backend, _| async move {
            backend.connection.cut();
            tokio::time::sleep(GAP).await;
            // The next connection starts a new observer.
            drop(backend.connection.pod.lock().unwrap().take());
            backend.connection.restore();
        },
    )
    .await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes()[0], ("infra/observer-lost", None));
}

#[tokio::test(start_paused = true)]
async fn an_interrupt_does_not_wait_for_the_observer_to_reconnect() {
    let began = tokio::time::Instant::now();
    let progress = expect(Condition::Progress { blocks: 3 }, Window::Within(Ms::secs(1)));
    let ended = run_with_observer(
        plan(vec![wait(Ms(300)), ("", progress)]),
        |backend, cancel| async move {
            backend.connection.cut();
            tokio::time::sleep(Duration::from_secs(3)).await;
            cancel.stop("SIGINT");
        },
    )
    .await;
    ended.assert_verdict(Verdict::Interrupted);
    assert!(began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
}
