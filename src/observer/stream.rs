//! Streams records from the in-cluster observer to trialnet, and reconnects whenever the connection breaks. Each record
//! is delivered exactly once.
//!
//! Timestamps are converted from the observer's clock to the run's clock. To measure the offset between the clocks,
//! trialnet queries the observer's clock on each new connection and every ten seconds. A converted time is off by at
//! most half the shortest round trip, plus the clock drift since the last query.

use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout};
use tokio_util::codec::{Framed, LinesCodec, LinesCodecError};
use tokio_util::sync::CancellationToken;
use trialnet_model::Ms;
use trialnet_model::error::with_causes;
use trialnet_model::record::Record;
use trialnet_rpc::MAX_BODY;
use trialnet_rpc::endpoint::{ByteStream, Dialer};
use trialnet_tasks as tasks;

use crate::clock::Clock;
use crate::pod::{ObserverMessage, ObserverRequest, PROTOCOL};

/// The interval between connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The connect timeout, including port-forward setup.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for the handshake and the initial clock queries.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The read and write timeout of the connection to the observer. Even an idle observer sends a message every 50 ms.
const IO_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of times that the observer's clock is queried on a new connection.
const INITIAL_CLOCK_QUERIES: u64 = 5;
const CLOCK_QUERY_INTERVAL: Duration = Duration::from_secs(10);
/// The interval between acknowledgments of received records.
const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum length of a message from the observer, in bytes. It is enough for a record with one full RPC response.
const MAX_LINE: usize = 2 * MAX_BODY;
/// The observer's clock and trialnet's are assumed to drift apart by at most 1 ms in this many milliseconds.
const DRIFT: i64 = 10_000;

/// An event from the observer stream. Events arrive in chronological order.
#[derive(Clone, Debug, PartialEq)]
pub enum StreamEvent {
    /// A record and its timestamp on the run's clock.
    Record(Ms, Record),
    /// All records from before this time have been delivered.
    Watermark(Ms),
    /// Trialnet has connected to the observer. The text tells the user how accurate the records' timestamps are.
    Connected(String),
    /// The connection to the observer failed, for the given reason. Sent again after each failed reconnect.
    Disconnected(String),
    /// Records are permanently lost, with the reason. This is the final event.
    Lost(String),
}

/// Spawns a task that streams an observer's records until `cancel` fires or `out` is closed. Requires a tokio runtime.
pub fn follow(dial: Dialer, clock: Clock, out: mpsc::Sender<StreamEvent>, cancel: CancellationToken) -> JoinHandle<()> {
    let stream = ObserverStream {
        clock,
        out,
        offset: None,
        last_delivered: 0,
        observer_id: None,
    };
    tasks::spawn(async move {
        // Neither outcome is an error.
        let _end: Option<()> = Box::pin(cancel.run_until_cancelled(stream.run(dial))).await;
    })
}

/// The reason why a connection ended.
enum Disconnect {
    Broken(String),
    Lost(String),
    /// The channel for [`StreamEvent`]s was closed, so streaming stops.
    Closed,
}

impl From<LinesCodecError> for Disconnect {
    fn from(error: LinesCodecError) -> Self {
        Self::Broken(error.to_string())
    }
}

/// A connection to the observer.
struct Connection(Framed<Box<dyn ByteStream>, LinesCodec>);

impl Connection {
    /// Receives the next message. Cancel-safe.
    async fn receive(&mut self) -> Result<ObserverMessage, Disconnect> {
        let Some(line) = self.0.next().await else {
            return Err(Disconnect::Broken(
                "the connection to the observer was closed".to_owned(),
            ));
        };
        serde_json::from_str(&line?)
            .map_err(|error| Disconnect::Broken(format!("invalid message from the observer: {error}")))
    }

    async fn send(&mut self, request: ObserverRequest) -> Result<(), Disconnect> {
        let line = serde_json::json!(request).to_string();
        Ok(within(IO_TIMEOUT, "could not write to the observer", self.0.send(line)).await??)
    }
}

/// Awaits `future` for at most `limit`. On timeout, the connection counts as broken with the message `failure`.
async fn within<T>(limit: Duration, failure: &str, future: impl Future<Output = T>) -> Result<T, Disconnect> {
    let result = timeout(limit, future).await;
    result.map_err(|_| Disconnect::Broken(format!("{failure} within {}", Ms::from(limit))))
}

struct ObserverStream {
    clock: Clock,
    out: mpsc::Sender<StreamEvent>,
    offset: Option<ClockOffset>,
    /// The sequence number of the last record that was delivered; 0 before the first.
    last_delivered: u64,
    /// The ID of the observer that the records come from; `None` before the first handshake.
    observer_id: Option<String>,
}

impl ObserverStream {
    async fn run(mut self, dial: Dialer) {
        loop {
            let Err(disconnect) = Box::pin(self.stream_records(&dial)).await;
            let (event, is_final) = match disconnect {
                Disconnect::Closed => return,
                Disconnect::Lost(reason) => (StreamEvent::Lost(reason), true),
                Disconnect::Broken(reason) => (StreamEvent::Disconnected(reason), false),
            };
            if self.emit(event).await.is_err() || is_final {
                return;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Connects and delivers records until the connection ends.
    async fn stream_records(&mut self, dial: &Dialer) -> Result<!, Disconnect> {
        let bytes = within(DIAL_TIMEOUT, "no connection to the observer", dial()).await?;
        let bytes = bytes.map_err(|error| Disconnect::Broken(with_causes(&*error)))?;
        let mut connection = Connection(Framed::new(bytes, LinesCodec::new_with_max_length(MAX_LINE)));
        let failure = "the observer did not complete the handshake";
        within(HANDSHAKE_TIMEOUT, failure, self.handshake(&mut connection)).await??;
        let known = self.offset.as_ref().map_or(Ms(0), ClockOffset::error);
        self.emit(StreamEvent::Connected(format!(
            "the observer's timestamps are accurate to ±{known}"
        )))
        .await?;
        let mut clock = interval(CLOCK_QUERY_INTERVAL);
        let mut ack = interval(ACK_INTERVAL);
        clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ack.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_received = Instant::now();
        // The ID and the time of the latest query of the clock. The handshake has used the IDs up to this one.
        let mut id = INITIAL_CLOCK_QUERIES;
        let mut sent_at = Ms(0);
        loop {
            tokio::select! {
                message = connection.receive() => {
                    last_received = Instant::now();
                    match message? {
                        ObserverMessage::Clock { id: of, now } => if of == id {
                            self.update_offset(sent_at, now);
                        },
                        message => self.handle_message(message).await?,
                    }
                }
                _ = clock.tick() => {
                    id += 1;
                    sent_at = self.clock.now();
                    connection.send(ObserverRequest::Clock { id }).await?;
                }
                _ = ack.tick() => connection.send(ObserverRequest::Have { number: self.last_delivered }).await?,
                () = sleep_until(last_received + IO_TIMEOUT) => {
                    return Err(Disconnect::Broken(format!("no data from the observer for {}", Ms::from(IO_TIMEOUT))));
                }
            }
        }
    }

    /// Checks the observer's identity, measures its clock offset, and requests the records after the last delivered
    /// one.
    async fn handshake(&mut self, connection: &mut Connection) -> Result<(), Disconnect> {
        connection.send(ObserverRequest::Hello { protocol: PROTOCOL }).await?;
        let ObserverMessage::Hello { protocol, observer_id } = connection.receive().await? else {
            return Err(Disconnect::Broken(
                "the observer sent an unexpected first message".into(),
            ));
        };
        if protocol != PROTOCOL {
            let reason = format!("the observer uses protocol version {protocol}, but this trialnet uses {PROTOCOL}");
            return Err(Disconnect::Lost(reason));
        }
        if self.observer_id.as_ref().is_some_and(|known| *known != observer_id) {
            let reason = "the observer was replaced and its records are lost: its pod was deleted or its \
                          cluster node rebooted";
            return Err(Disconnect::Lost(reason.to_owned()));
        }
        self.observer_id = Some(observer_id);
        for id in 1..=INITIAL_CLOCK_QUERIES {
            let sent_at = self.clock.now();
            connection.send(ObserverRequest::Clock { id }).await?;
            match connection.receive().await? {
                ObserverMessage::Clock { id: of, now } if of == id => self.update_offset(sent_at, now),
                other => {
                    return Err(Disconnect::Broken(format!(
                        "the observer answered a query of its clock with {other:?}"
                    )));
                }
            }
        }
        connection
            .send(ObserverRequest::Follow {
                after: self.last_delivered,
            })
            .await
    }

    async fn handle_message(&mut self, message: ObserverMessage) -> Result<(), Disconnect> {
        match message {
            ObserverMessage::Record { number, .. } if number <= self.last_delivered => Ok(()),
            ObserverMessage::Record { number, .. } if number > self.last_delivered + 1 => {
                let first = self.last_delivered + 1;
                let last = number - 1;
                let reason = format!("the observer no longer has its records {first} to {last}");
                Err(Disconnect::Lost(reason))
            }
            ObserverMessage::Record { number, at, mut record } => {
                self.last_delivered = number;
                record.map_sent_time(|sent| self.to_run_time(sent));
                self.emit(StreamEvent::Record(self.to_run_time(at), record)).await
            }
            ObserverMessage::Upto { at } => self.emit(StreamEvent::Watermark(self.to_run_time(at))).await,
            ObserverMessage::Hello { .. } | ObserverMessage::Clock { .. } => Ok(()),
        }
    }

    async fn emit(&self, event: StreamEvent) -> Result<(), Disconnect> {
        self.out.send(event).await.map_err(|_| Disconnect::Closed)
    }

    /// Converts an observer timestamp to the run's clock.
    fn to_run_time(&self, remote_time: Ms) -> Ms {
        self.offset
            .as_ref()
            .map_or(remote_time, |offset| offset.to_run_time(remote_time))
    }

    /// Refines the clock offset with the observer's time `remote_time`, which was requested at `sent_at` and just
    /// arrived.
    fn update_offset(&mut self, sent_at: Ms, remote_time: Ms) {
        let sample = ClockOffset::between(sent_at, remote_time, self.clock.now());
        self.offset = Some(match self.offset.take() {
            None => sample,
            Some(known) => known.intersect(sample),
        });
    }
}

/// The milliseconds to add to an observer timestamp to convert it to the run's clock, with lower and upper bounds.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ClockOffset {
    min: i64,
    max: i64,
    /// The offset that is added to the observer's timestamps. It is adjusted only if it falls outside `min..=max`,
    /// because each adjustment distorts the intervals between converted timestamps.
    estimate: i64,
    /// When the observer's clock was last read, on the run's clock.
    at: Ms,
}

impl ClockOffset {
    /// Computes the offset from one query of the observer's clock, which read `remote_time` between the local times
    /// `sent_at` and `received_at`. The bounds allow 1 ms for rounding.
    fn between(sent_at: Ms, remote_time: Ms, received_at: Ms) -> Self {
        let min = signed(sent_at) - signed(remote_time) - 1;
        let max = signed(received_at) - signed(remote_time) + 1;
        Self {
            min,
            max,
            estimate: min + (max - min) / 2,
            at: received_at,
        }
    }

    /// Combines this clock offset with the newer measurement `sample`. The result has the bounds that satisfy both,
    /// allowing for clock drift.
    fn intersect(self, sample: Self) -> Self {
        let drift = 1 + signed(sample.at.since(self.at)) / DRIFT;
        let min = sample.min.max(self.min - drift);
        let max = sample.max.min(self.max + drift);
        if min > max {
            // One of the clocks jumped, so discard the old bounds.
            return sample;
        }
        Self {
            min,
            max,
            estimate: self.estimate.clamp(min, max),
            at: sample.at,
        }
    }

    fn to_run_time(&self, remote_time: Ms) -> Ms {
        Ms(u64::try_from(signed(remote_time) + self.estimate).unwrap_or(0))
    }

    /// Returns the largest possible error of a timestamp that is converted with this offset.
    fn error(&self) -> Ms {
        Ms(self.estimate.abs_diff(self.min).max(self.estimate.abs_diff(self.max)))
    }
}

fn signed(time: Ms) -> i64 {
    i64::try_from(time.0).unwrap_or(i64::MAX / 4)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
    use std::sync::{Arc, Mutex};

    use trialnet_model::record::RpcFailure;
    use trialnet_testutil::{HANG_GUARD, step_clock};

    use super::*;
    use crate::Config;
    use crate::pod::PodObserver;

    const LIMIT: Duration = HANG_GUARD.duration();

    #[test]
    fn each_reading_bounds_the_clock_offset() {
        let slow = ClockOffset::between(Ms(1000), Ms(50), Ms(1100));
        assert_eq!((slow.min, slow.max, slow.estimate), (949, 1051, 1000));
        let quick = ClockOffset::between(Ms(2000), Ms(1030), Ms(2004));
        let both = slow.clone().intersect(quick);
        assert_eq!((both.min, both.max), (969, 975));
        assert_eq!(
            both.estimate, 975,
            "the estimate moves only as far as the bounds require"
        );
        assert_eq!(both.error(), Ms(6));
        assert_eq!(both.to_run_time(Ms(25)), Ms(1000));
        // A slow response does not narrow the bounds.
        let later = both
            .clone()
            .intersect(ClockOffset::between(Ms(3000), Ms(2500), Ms(4000)));
        assert_eq!(later.estimate, both.estimate);
        assert!(later.max - later.min <= both.max - both.min + 2);
        // Drift widens the bounds: after an hour, a shift of 300 ms counts as drift and one of a minute as a jump.
        let hour = 3_600_000;
        let drifted = later
            .clone()
            .intersect(ClockOffset::between(Ms(hour), Ms(hour - 1275), Ms(hour + 4)));
        assert_eq!((drifted.estimate, drifted.error()), (1274, Ms(6)), "{drifted:?}");
        let jumped = later.intersect(ClockOffset::between(Ms(hour), Ms(hour - 61_000), Ms(hour + 4)));
        assert_eq!(jumped.estimate, 61_002);
        assert_eq!(
            ClockOffset::between(Ms(5), Ms(500), Ms(6)).to_run_time(Ms(10)),
            Ms(0),
            "before the run"
        );
    }

    /// An observer of an unreachable node, with connections that the test can break.
    struct RemoteObserver {
        pod: Arc<PodObserver>,
        down: AtomicBool,
        dials: AtomicUsize,
        open: Mutex<Vec<CancellationToken>>,
        stop: CancellationToken,
        writer: Mutex<Option<JoinHandle<std::io::Result<()>>>>,
    }

    impl RemoteObserver {
        fn start(dir: &std::path::Path) -> Arc<Self> {
            let config = Config {
                records_branches: false,
                targets: vec![crate::Target {
                    node: "n-0".into(),
                    // This port is closed, so each poll is refused immediately.
                    endpoint: std::net::SocketAddr::from(([127, 0, 0, 1], 1)).into(),
                    client: trialnet_model::definition::query::BuiltinClient::Cometbft.into(),
                }],
                interval: Ms(20),
                timeout: HANG_GUARD,
                validators: BTreeMap::new(),
                depth: 0,
                initial_height: Some(1),
                tested: Default::default(),
            };
            let stop = CancellationToken::new();
            let (pod, writer) = PodObserver::start(config, dir, stop.clone()).unwrap();
            Arc::new(Self {
                pod,
                down: AtomicBool::new(false),
                dials: AtomicUsize::new(0),
                open: Mutex::default(),
                stop,
                writer: Mutex::new(Some(writer)),
            })
        }

        fn dial(self: &Arc<Self>) -> Dialer {
            let remote = Arc::clone(self);
            Arc::new(move || {
                let remote = Arc::clone(&remote);
                Box::pin(async move {
                    remote.dials.fetch_add(1, Ordering::Relaxed);
                    if remote.down.load(Ordering::Relaxed) {
                        return Err("the API server is down".into());
                    }
                    // A small buffer, so that the connection breaks in the middle of a line.
                    let (near, other) = tokio::io::duplex(256);
                    let broken = CancellationToken::new();
                    remote.open.lock().unwrap().push(broken.clone());
                    let pod = Arc::clone(&remote.pod);
                    tokio::spawn(async move { broken.run_until_cancelled(pod.serve(other)).await });
                    Ok(Box::new(near) as Box<dyn ByteStream>)
                })
            })
        }

        fn cut(&self) {
            self.down.store(true, Ordering::Relaxed);
            for broken in self.open.lock().unwrap().drain(..) {
                broken.cancel();
            }
        }

        /// Stores a record as if it had been observed.
        async fn observe(&self, number: u64) {
            let (by, interval) = (Ms(number), Ms(1));
            self.pod.spool.write(Record::PollDelay { by, interval }).await.unwrap();
        }

        async fn shut_down(&self) {
            self.cut();
            self.stop.cancel();
            let writer = self.writer.lock().unwrap().take().unwrap();
            writer.await.unwrap().unwrap();
        }
    }

    /// Collects the events up to the record with this number. A [`StreamEvent::Watermark`] goes to `others` only if it
    /// is out of order.
    async fn collect_until(
        events: &mut mpsc::Receiver<StreamEvent>,
        until: u64,
        all: &mut Vec<(Ms, u64)>,
        others: &mut Vec<StreamEvent>,
    ) {
        let deadline = Instant::now() + LIMIT;
        while all.last().is_none_or(|(_, number)| *number < until) {
            match tokio::time::timeout_at(deadline, events.recv()).await.unwrap().unwrap() {
                StreamEvent::Record(at, Record::PollDelay { by, interval: Ms(1) }) => all.push((at, by.0)),
                // Records from the observer's own polling.
                StreamEvent::Record(_, Record::PollDelay { .. }) => {}
                StreamEvent::Record(_, Record::RpcFailure { cause, .. }) => assert_eq!(cause, RpcFailure::Refused),
                StreamEvent::Watermark(at) if all.iter().all(|(before, _)| *before <= at) => {}
                other => others.push(other),
            }
        }
    }

    /// Breaks the connection five times while records arrive, and checks that each record arrives exactly once.
    /// Returns the time and number of each record, and the other messages.
    async fn follow_with_breaks(clock: Clock) -> (Vec<(Ms, u64)>, Vec<StreamEvent>) {
        let dir = tempfile::tempdir().unwrap();
        let remote = RemoteObserver::start(dir.path());
        let (out, mut events) = mpsc::channel(4);
        let cancel = CancellationToken::new();
        let following = follow(remote.dial(), clock, out, cancel.clone());
        let (mut all, mut others) = (Vec::new(), Vec::new());
        let mut number = 0;
        for round in 0..5 {
            for _ in 0..200 {
                number += 1;
                remote.observe(number).await;
            }
            // Break the connection in the middle of the stream.
            collect_until(&mut events, number - 150, &mut all, &mut others).await;
            remote.cut();
            for _ in 0..50 {
                number += 1;
                remote.observe(number).await;
            }
            let dials = remote.dials.load(Ordering::Relaxed);
            while remote.dials.load(Ordering::Relaxed) < dials + 2 {
                // Data already in flight still arrives.
                if let Ok(Some(one)) = timeout(Duration::from_millis(10), events.recv()).await {
                    match one {
                        StreamEvent::Record(at, Record::PollDelay { by, interval: Ms(1) }) => all.push((at, by.0)),
                        StreamEvent::Record(..) | StreamEvent::Watermark(_) => {}
                        other => others.push(other),
                    }
                }
            }
            assert!(
                all.last().unwrap().1 < number,
                "round {round}: the connection must be down"
            );
            remote.down.store(false, Ordering::Relaxed);
        }
        collect_until(&mut events, number, &mut all, &mut others).await;
        let numbers: Vec<u64> = all.iter().map(|(_, number)| *number).collect();
        assert_eq!(numbers, (1..=number).collect::<Vec<_>>());
        cancel.cancel();
        following.await.unwrap();
        (all, others)
    }

    #[tokio::test(start_paused = true)]
    async fn records_are_delivered_exactly_once_across_reconnects() {
        step_clock();
        let (_, others) = follow_with_breaks(Clock::start()).await;
        let ups = others
            .iter()
            .filter(|event| matches!(event, StreamEvent::Connected(_)))
            .count();
        assert_eq!(ups, 6, "{others:?}");
        assert!(others.contains(&StreamEvent::Disconnected("the API server is down".to_owned())));
    }

    /// The observer reads the system's monotonic clock, so its timestamps cannot be compared with virtual time.
    #[tokio::test]
    #[ignore = "depends on the wall clock"]
    async fn timestamps_stay_in_order_across_reconnects() {
        let clock = Clock::start();
        let (all, others) = follow_with_breaks(clock).await;
        assert!(
            all.windows(2).all(|pair| pair[0].0 <= pair[1].0),
            "timestamps must be in order"
        );
        assert!(
            all.last().unwrap().0 <= clock.now() + Ms(100),
            "timestamps must be on the run's clock"
        );
        assert!(
            !others.iter().any(|event| matches!(event, StreamEvent::Watermark(_))),
            "{others:?}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn replaced_observer_is_detected() {
        step_clock();
        let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (before, after) = (
            RemoteObserver::start(first.path()),
            RemoteObserver::start(second.path()),
        );
        let now = Arc::new(Mutex::new(before.dial()));
        let dial: Dialer = {
            let now = Arc::clone(&now);
            Arc::new(move || now.lock().unwrap()())
        };
        let (out, mut events) = mpsc::channel(64);
        let _following = follow(dial, Clock::start(), out, CancellationToken::new());
        before.observe(1).await;
        collect_until(&mut events, 1, &mut Vec::new(), &mut Vec::new()).await;
        *now.lock().unwrap() = after.dial();
        before.cut();
        loop {
            match timeout(LIMIT, events.recv()).await.unwrap() {
                Some(StreamEvent::Lost(reason)) => break assert!(reason.contains("was replaced"), "{reason}"),
                Some(_) => {}
                None => panic!("the stream ended without reporting the loss"),
            }
        }
        assert_eq!(events.recv().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn stream_resumes_after_an_observer_restart() {
        step_clock();
        let dir = tempfile::tempdir().unwrap();
        let (out, mut events) = mpsc::channel(64);
        let before = RemoteObserver::start(dir.path());
        let now = Arc::new(Mutex::new(before.dial()));
        let dial: Dialer = {
            let now = Arc::clone(&now);
            Arc::new(move || now.lock().unwrap()())
        };
        let _following = follow(dial, Clock::start(), out, CancellationToken::new());
        let (mut all, mut others) = (Vec::new(), Vec::new());
        before.observe(1).await;
        collect_until(&mut events, 1, &mut all, &mut others).await;
        before.observe(2).await;
        before.shut_down().await;
        let after = RemoteObserver::start(dir.path());
        after.observe(3).await;
        *now.lock().unwrap() = after.dial();
        collect_until(&mut events, 3, &mut all, &mut others).await;
        let numbers: Vec<u64> = all.iter().map(|(_, number)| *number).collect();
        assert_eq!(numbers, [1, 2, 3]);
        assert!(
            !others.iter().any(|event| matches!(event, StreamEvent::Lost(_))),
            "{others:?}"
        );
    }
}
