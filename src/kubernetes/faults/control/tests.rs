use std::assert_matches;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::DuplexStream;
use trialnet_agent::wire::Responder;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);

/// A connector that returns the connections that the test supplies, in order.
struct FakeConnector {
    connect: Connect,
    sender: mpsc::UnboundedSender<(String, DuplexStream)>,
}

fn fake_connector() -> FakeConnector {
    let (sender, given) = mpsc::unbounded_channel::<(String, DuplexStream)>();
    let given = Arc::new(tokio::sync::Mutex::new(given));
    let connect: Connect = Arc::new(move || {
        let given = Arc::clone(&given);
        Box::pin(async move {
            let none = || (RpcFailure::Refused, "no more connections".to_owned());
            let (pod, stream) = given.lock().await.recv().await.ok_or_else(none)?;
            Ok((pod, Box::new(stream) as Box<dyn ByteStream>))
        })
    });
    FakeConnector { connect, sender }
}

/// The supervisor's side of a connection.
struct FakeSupervisor(Connection);

struct Call {
    request: SupervisorRequest,
    responder: Responder,
}

impl FakeSupervisor {
    fn open(connector: &FakeConnector, pod: &str) -> Self {
        let (near, supervisor) = tokio::io::duplex(1 << 16);
        connector.sender.send((pod.to_owned(), near)).unwrap();
        Self(Connection::new(supervisor))
    }

    async fn call(&mut self) -> Call {
        let (request, responder) = self.0.next_request().await.unwrap();
        Call { request, responder }
    }

    async fn send(&mut self, event: Event) {
        self.0.outbox().send_event(&event);
        self.0.outbox().flush().await;
    }

    async fn hello(&mut self, last: u64) -> u64 {
        self.hello_from(1, last).await
    }

    async fn hello_from(&mut self, container: u32, last: u64) -> u64 {
        let Call { request, responder } = self.call().await;
        let SupervisorRequest::Hello { after, .. } = request else {
            panic!("the first request must be the handshake");
        };
        responder.respond(Ok(Hello { last, container }));
        self.0.outbox().flush().await;
        after
    }

    async fn started(&mut self, number: u64, generation: u32) {
        let event = NodeEvent::Started {
            component: "core".into(),
            pid: 7,
            generation,
            version: "1".into(),
        };
        let node = "n-0".into();
        self.send(Event::Node { number, node, event }).await;
    }
}

fn peer() -> Peer {
    Peer {
        node: "n-0".into(),
        component: "core".into(),
        token: "secret".into(),
        before_exit: None,
        last_exit: Arc::new(|| None),
        is_running: Arc::new(|| false),
        limit: Limit::Start(Duration::from_secs(90)),
        memory_limit: Some("64Mi".into()),
        unresponsive: Unresponsive::default(),
    }
}

#[tokio::test(start_paused = true)]
async fn a_supervisor_that_never_connected_is_described_with_the_last_error() {
    let connector = fake_connector();
    let (records, _received) = mpsc::unbounded_channel();
    let control = Control::open(peer(), Arc::clone(&connector.connect), records.clone());
    FakeSupervisor::open(&connector, "pod-a").hello(0).await;
    control.wait_until_up(false).await;
    assert_eq!(control.watch().describe_pending(), None);

    let watch = {
        let refuses = fake_connector().connect;
        let control = Control::open(peer(), refuses, records);
        tokio::time::sleep(TIMEOUT).await;
        control.watch()
    };
    assert_eq!(
        watch.describe_pending().unwrap(),
        "n-0: cannot connect to the supervisor of core: no more connections"
    );
}

#[tokio::test(start_paused = true)]
async fn the_cause_of_an_unrequested_termination_is_recorded_before_the_exit() {
    let connector = fake_connector();
    let (records, mut received) = mpsc::unbounded_channel();
    let causes = records.clone();
    let before_exit: BeforeExit = Arc::new(move |terminated| {
        let causes = causes.clone();
        Box::pin(async move {
            if terminated.as_deref() == Some("pod-a") {
                tokio::time::sleep(Duration::from_secs(1)).await;
                causes.send(Record::Tick).unwrap();
            }
        })
    });
    let peer = Peer {
        before_exit: Some(before_exit),
        ..peer()
    };
    let _control = Control::open(peer, Arc::clone(&connector.connect), records);
    let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
    supervisor.hello(0).await;
    let exited = NodeEvent::Exited {
        component: "core".into(),
        pid: 7,
        generation: 1,
        code: Some(0),
        signal: None,
        requested: true,
        tail: Vec::new(),
        cause: None,
    };
    supervisor
        .send(Event::Node {
            number: 1,
            node: "n-0".into(),
            event: exited.clone(),
        })
        .await;
    assert_eq!(received.recv().await, Some(Record::Tick));
    assert_eq!(event(&mut received).await, exited);
}

fn open_control(connector: &FakeConnector) -> (Control, mpsc::UnboundedReceiver<Record>) {
    let (records, received) = mpsc::unbounded_channel();
    let peer = peer();
    (Control::open(peer, Arc::clone(&connector.connect), records), received)
}

async fn event(received: &mut mpsc::UnboundedReceiver<Record>) -> NodeEvent {
    loop {
        match received.recv().await {
            Some(Record::Node { event, .. }) => return event,
            Some(Record::Supervisor { .. }) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn reconnect_resends_requests_and_deduplicates_events() {
    let connector = fake_connector();
    let (control, mut received) = open_control(&connector);
    let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
    assert_eq!(supervisor.hello(0).await, 0);
    supervisor.started(1, 1).await;
    assert_matches!(event(&mut received).await, NodeEvent::Started { generation: 1, .. });
    let control = Arc::new(control);
    let pending = tokio::spawn({
        let control = Arc::clone(&control);
        async move { control.request::<()>(SupervisorRequest::Pause, TIMEOUT).await }
    });
    assert_eq!(supervisor.call().await.request, SupervisorRequest::Pause);
    drop(supervisor);
    let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
    assert_eq!(supervisor.hello(1).await, 1);
    let again = supervisor.call().await;
    assert_eq!(again.request, SupervisorRequest::Pause);
    supervisor.started(1, 1).await;
    supervisor.started(2, 2).await;
    again.responder.respond(Ok(()));
    pending.await.unwrap().unwrap();
    assert_matches!(event(&mut received).await, NodeEvent::Started { generation: 2, .. });
}

#[tokio::test(start_paused = true)]
async fn error_is_recorded_once_and_acknowledged_each_time() {
    let connector = fake_connector();
    let (_control, mut received) = open_control(&connector);
    let error_message = |id| Event::Error {
        id,
        error: InfraError::new(InfraCode::LeaseLost, "no renewal"),
    };
    let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
    supervisor.hello(0).await;
    supervisor.send(error_message(7)).await;
    assert_eq!(supervisor.call().await.request, SupervisorRequest::Acknowledge(7));
    // The acknowledgment is lost with the connection.
    drop(supervisor);
    let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
    supervisor.hello(0).await;
    supervisor.send(error_message(7)).await;
    supervisor.send(error_message(9)).await;
    assert_eq!(supervisor.call().await.request, SupervisorRequest::Acknowledge(7));
    assert_eq!(supervisor.call().await.request, SupervisorRequest::Acknowledge(9));
    assert_eq!(
        drain(&mut received).await,
        ["infra/lease-lost", "silent", "responds", "infra/lease-lost"]
    );
}

#[tokio::test(start_paused = true)]
async fn new_pod_records_exit_and_continues_generations() {
    let connector = fake_connector();
    let (control, mut received) = open_control(&connector);
    let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
    supervisor.hello(1).await;
    supervisor.started(1, 3).await;
    assert_matches!(event(&mut received).await, NodeEvent::Started { generation: 3, .. });
    drop(supervisor);
    let mut supervisor = FakeSupervisor::open(&connector, "pod-b");
    assert_eq!(supervisor.hello(1).await, 0);
    let NodeEvent::Exited {
        generation: 3,
        requested: false,
        tail,
        ..
    } = event(&mut received).await
    else {
        panic!("expected an unrequested exit");
    };
    assert!(tail[0].contains("pod"), "{tail:?}");
    supervisor.started(1, 1).await;
    assert_matches!(event(&mut received).await, NodeEvent::Started { generation: 4, .. });
    assert_eq!(control.status().pod, "pod-b");
    control.expect_deletion(true);
    drop(supervisor);
    let mut supervisor = FakeSupervisor::open(&connector, "pod-c");
    supervisor.hello(0).await;
    assert_matches!(event(&mut received).await, NodeEvent::Exited { requested: true, .. });
}

#[tokio::test(start_paused = true)]
async fn crash_completes_on_disconnect_and_is_not_resent() {
    let connector = fake_connector();
    let (control, _events) = open_control(&connector);
    let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
    supervisor.hello(0).await;
    let control = Arc::new(control);
    let pending = tokio::spawn({
        let control = Arc::clone(&control);
        async move { control.request::<()>(SupervisorRequest::Crash, TIMEOUT).await }
    });
    assert_eq!(supervisor.call().await.request, SupervisorRequest::Crash);
    drop(supervisor);
    pending.await.unwrap().unwrap();
    let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
    supervisor.hello(0).await;
    let pending = tokio::spawn(async move { control.request::<()>(SupervisorRequest::Start, TIMEOUT).await });
    let next = supervisor.call().await;
    assert_eq!(next.request, SupervisorRequest::Start);
    next.responder.respond(Ok(()));
    pending.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn link_state_is_replayed_first_even_when_empty() {
    let connector = fake_connector();
    let (control, _events) = open_control(&connector);
    let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
    supervisor.hello(0).await;
    drop(supervisor);
    let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
    supervisor.hello(0).await;
    // No link state has been set, so none is sent: the supervisor may already have one.
    tokio::select! {
        call = supervisor.call() => assert_eq!(call.request, SupervisorRequest::Renew),
        early = control.request::<()>(SupervisorRequest::Renew, TIMEOUT) => panic!("{early:?}"),
    }
    // A heal that times out while the container is down still takes effect later.
    drop(supervisor);
    let heal = control
        .request_within::<()>(SupervisorRequest::Shape(Vec::new()), Duration::from_millis(1))
        .await;
    assert_eq!(heal.unwrap_err().code(), InfraCode::SupervisorTimeout);
    let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
    supervisor.hello(0).await;
    assert_eq!(supervisor.call().await.request, SupervisorRequest::Shape(Vec::new()));
    assert!(control.shapes().is_empty());
}

#[tokio::test(start_paused = true)]
async fn container_scoped_faults_are_not_replayed_to_new_container() {
    let connector = fake_connector();
    let (control, _events) = open_control(&connector);
    let shape = |drops| LinkShape {
        link: trialnet_model::fault::link::LinkId {
            from: "n-0".into(),
            to: if drops { "n-1" } else { "n-2" }.into(),
            port: "p2p".into(),
        },
        cut: true,
        latency: trialnet_model::Ms(0),
        jitter: trialnet_model::Ms(0),
        drops,
    };
    let both = vec![shape(true), shape(false)];
    let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
    supervisor.hello(0).await;
    let control = Arc::new(control);
    let pending = tokio::spawn({
        let (control, both) = (Arc::clone(&control), both.clone());
        async move { control.request::<()>(SupervisorRequest::Shape(both), TIMEOUT).await }
    });
    let call = supervisor.call().await;
    assert_eq!(call.request, SupervisorRequest::Shape(both.clone()));
    call.responder.respond(Ok(()));
    pending.await.unwrap().unwrap();
    drop(supervisor);
    // Reconnect to the same container.
    let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
    supervisor.hello(0).await;
    assert_eq!(supervisor.call().await.request, SupervisorRequest::Shape(both));
    drop(supervisor);
    let mut supervisor = FakeSupervisor::open(&connector, "pod-b");
    supervisor.hello(0).await;
    assert_eq!(
        supervisor.call().await.request,
        SupervisorRequest::Shape(vec![shape(false)])
    );
    drop(control);
}

#[tokio::test(start_paused = true)]
async fn timeout_error_includes_disconnect_reason() {
    let attempts = Arc::new(Mutex::new(0));
    let counter = Arc::clone(&attempts);
    let connect: Connect = Arc::new(move || {
        *counter.lock().unwrap() += 1;
        Box::pin(async { Err((RpcFailure::Refused, "no such pod".to_owned())) })
    });
    let (records, _events) = mpsc::unbounded_channel();
    let peer = peer();
    let control = Control::open(peer, connect, records);
    control.wait_until(|view| !view.reason.is_empty()).await;
    let error = control
        .request::<()>(SupervisorRequest::Renew, Duration::from_millis(250))
        .await
        .unwrap_err();
    assert_eq!(error.code(), InfraCode::SupervisorTimeout);
    assert!(error.to_string().contains("no such pod"), "{error}");
    assert!(*attempts.lock().unwrap() > 1, "the connection is retried");
}

#[tokio::test(start_paused = true)]
async fn request_waits_for_busy_cluster_to_connect() {
    let connector = fake_connector();
    let busy = Arc::new(AtomicBool::new(true));
    let (still, open) = (Arc::clone(&busy), Arc::clone(&connector.connect));
    let connect: Connect = Arc::new(move || {
        if still.load(Ordering::Relaxed) {
            return Box::pin(async { Err((RpcFailure::Opening, "not yet".to_owned())) });
        }
        open()
    });
    let (records, _events) = mpsc::unbounded_channel();
    let peer = Peer {
        is_running: Arc::new(|| true),
        ..peer()
    };
    let control = Arc::new(Control::open(peer, connect, records));
    let soon = Duration::from_secs(2);
    assert!(
        control
            .request_within::<()>(SupervisorRequest::Renew, soon)
            .await
            .is_err()
    );
    let late = control.request::<()>(SupervisorRequest::Renew, soon).await.unwrap_err();
    assert!(
        late.to_string()
            .contains("no response within timeouts.start = 1m 30s; not yet"),
        "{late}"
    );
    let pending = tokio::spawn({
        let control = Arc::clone(&control);
        async move { control.request::<()>(SupervisorRequest::Pause, soon).await }
    });
    tokio::time::sleep(soon * 3).await;
    busy.store(false, Ordering::Relaxed);
    let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
    supervisor.hello(0).await;
    let call = supervisor.call().await;
    assert_eq!(call.request, SupervisorRequest::Pause);
    call.responder.respond(Ok(()));
    pending.await.unwrap().unwrap();
}

/// Waits a while, and summarizes the records that have arrived.
async fn drain(received: &mut mpsc::UnboundedReceiver<Record>) -> Vec<&'static str> {
    tokio::time::sleep(TIMEOUT).await;
    let summarize = |record| match record {
        Record::Supervisor { responds: true, .. } => "responds",
        Record::Supervisor { responds: false, .. } => "silent",
        Record::InfraError(error) => error.code().as_str(),
        Record::Node { event, .. } => match event {
            NodeEvent::Started { .. } => "started",
            NodeEvent::Exited {
                cause: Some(cause),
                requested: false,
                ..
            } if cause.contains("`memory_limit` of 64Mi") => "reached limit",
            _ => "exited",
        },
        other => panic!("{other:?}"),
    };
    std::iter::from_fn(|| received.try_recv().ok()).map(summarize).collect()
}

#[tokio::test(start_paused = true)]
async fn a_node_responds_only_while_all_its_supervisors_do() {
    let (records, mut received) = mpsc::unbounded_channel();
    let (node, mut stalled) = (peer(), Vec::new());
    for component in ["core", "app"] {
        let connector = fake_connector();
        let peer = Peer {
            component: component.into(),
            ..node.clone()
        };
        let control = Control::open(peer, Arc::clone(&connector.connect), records.clone());
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        supervisor.hello(0).await;
        control
            .request::<()>(SupervisorRequest::Renew, TIMEOUT)
            .await
            .unwrap_err();
        stalled.push((control, supervisor));
    }
    for ((_, supervisor), expected) in stalled.iter_mut().zip(["silent", "responds"]) {
        supervisor.call().await.responder.respond(Ok(()));
        assert_eq!(drain(&mut received).await, [expected]);
    }
}

/// Kills a container whose stressor holds `memory` bytes, and returns the records that follow the kubelet's late
/// report. If `restarts`, the next container responds before that report.
async fn report_oom_kill_late(memory: u64, restarts: bool) -> Vec<&'static str> {
    let (connector, report) = (fake_connector(), watch::channel(None));
    let (records, mut received) = mpsc::unbounded_channel();
    let peer = Peer {
        last_exit: Arc::new(move || report.1.borrow().clone()),
        ..peer()
    };
    let control = Control::open(peer, Arc::clone(&connector.connect), records);
    let mut first = FakeSupervisor::open(&connector, "pod-a");
    first.hello(1).await;
    first.started(1, 1).await;
    let stress = [(
        "full".into(),
        Stress {
            memory,
            ..Stress::default()
        },
    )];
    control.shared.remember(&SupervisorRequest::Stress(stress.into()));
    assert_eq!(drain(&mut received).await, ["started"]);
    drop(first);
    let mut second = restarts.then(|| FakeSupervisor::open(&connector, "pod-a"));
    drop(connector);
    if let Some(second) = &mut second {
        second.hello_from(2, 3).await;
        let event = NodeEvent::Exited {
            component: "core".into(),
            pid: 7,
            generation: 1,
            code: None,
            signal: None,
            requested: false,
            tail: Vec::new(),
            cause: None,
        };
        let node = "n-0".into();
        second.send(Event::Node { number: 2, node, event }).await;
        second.started(3, 2).await;
    }
    assert_eq!(drain(&mut received).await, ["silent"]);
    control.shared.remember(&SupervisorRequest::Stress(BTreeMap::new()));
    report.0.send_replace(Some(ContainerExit {
        pod: "pod-a".into(),
        count: 1,
        oom_killed: true,
    }));
    drain(&mut received).await
}

#[tokio::test(start_paused = true)]
async fn an_oom_kill_at_the_limit_is_one_unrequested_exit() {
    assert_eq!(report_oom_kill_late(0, false).await, ["reached limit"]);
    assert_eq!(
        report_oom_kill_late(0, true).await,
        ["reached limit", "started", "responds"]
    );
}

#[tokio::test(start_paused = true)]
async fn an_oom_kill_during_a_stress_is_an_infrastructure_error_even_after_the_revert() {
    for restarts in [false, true] {
        let records = report_oom_kill_late(1, restarts).await;
        assert_eq!(records[..2], ["infra/out-of-memory", "reached limit"]);
    }
}
