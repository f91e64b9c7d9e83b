//! Waits until a log file has caught up with its container, and detects lines that the kubelet has rotated away.

use std::io;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kube::api::LogParams;
use tokio::time::{Instant, sleep, timeout};
use trialnet_model::error::BoxError;
use trialnet_model::sync::lock;

use super::OPEN_TIMEOUT;
use super::file::split_timestamp;
use super::follow::{Follower, RETRY_DELAY};
use crate::limit::Limit;

/// How often to check whether a log file has caught up with its container.
const POLL: Duration = Duration::from_millis(50);
/// A log stream that has delivered nothing for this long is assumed to have no backlog.
const IDLE: Duration = Duration::from_secs(2);
/// The least time for which a log stream may deliver nothing while it has to catch up.
const STALLED: Duration = Duration::from_secs(15);
/// By default the kubelet rotates a log of this many bytes (`containerLogMaxSize`).
const ROTATION_BYTES: usize = 10 << 20;
/// By default the kubelet rotates a log at most once in this many seconds (`containerLogMonitorInterval`).
const ROTATION_SECS: i64 = 10;
/// How many trailing bytes are compared to recognize a container's last log line.
const SUFFIX: usize = 32;

/// The reason why a log file may be missing lines.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each variant is described by its message")]
pub enum LogGap {
    #[error("the kubelet rotated the log while its stream was interrupted")]
    Rotated,
    #[error("the log stream fell so far behind that the kubelet's log rotation may have removed unread lines")]
    Lagged,
    #[error("the pod was removed before its log had been read")]
    PodRemoved,
    #[error("the log stream of the pod {0} stalled before its last line, for {1}")]
    Stalled(String, Limit),
    #[error("the logs are not being streamed")]
    Stopped,
    #[error("cannot read the log: {0}")]
    Unreadable(String),
    #[error("{0}")]
    Unwritable(String),
}

impl From<io::Error> for LogGap {
    fn from(error: io::Error) -> Self {
        Self::Unwritable(error.to_string())
    }
}

/// The progress of copying a container's log into its file, used to tell whether the file is up to date.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The latest timestamp of a line in the file.
    newest: Option<Timestamp>,
    /// The last [`SUFFIX`] bytes that the log stream delivered, to recognize the end of a very long line.
    suffix: Vec<u8>,
    /// When the log stream last delivered bytes; `None` if it has delivered none.
    received: Option<Instant>,
    /// The number of bytes that the current log stream has delivered since it was opened.
    bytes: usize,
    /// The shortest delay so far between a log line's timestamp and its arrival, in seconds. It includes the offset
    /// between the clocks of the cluster and the host.
    least_delay: Option<i64>,
    /// The log stream's backlog in seconds: how much longer the latest line took to arrive than the fastest line.
    lag: i64,
    /// The first reason why the file may be missing lines; `None` if no gap is known.
    pub(super) gap: Option<LogGap>,
}

impl Progress {
    /// Resets the per-stream counters (bytes received and delay estimates) when a log stream is opened or reopened.
    pub(super) fn begin(&mut self) {
        self.bytes = 0;
        self.least_delay = None;
        self.lag = 0;
    }

    /// Notes that the log stream delivered `bytes` at the time `now`. `newest` is the latest timestamp in the log file.
    pub(super) fn advance(&mut self, bytes: &[u8], newest: Option<Timestamp>, now: Timestamp) {
        self.received = Some(Instant::now());
        self.bytes += bytes.len();
        self.suffix
            .extend_from_slice(&bytes[bytes.len().saturating_sub(SUFFIX)..]);
        self.suffix.drain(..self.suffix.len().saturating_sub(SUFFIX));
        let Some(time) = newest else { return };
        if newest <= self.newest {
            return;
        }
        self.newest = newest;
        let delay = now.as_second() - time.as_second();
        let least = self.least_delay.map_or(delay, |least| least.min(delay));
        self.least_delay = Some(least);
        self.lag = delay - least;
        // After a rotation the kubelet continues with the current file, and skips any file in between.
        if self.lag > ROTATION_SECS && self.bytes > ROTATION_BYTES {
            self.record_gap(LogGap::Lagged);
        }
    }

    /// Notes that the container's log can no longer be read. If the log stream was behind, marks the file as
    /// incomplete.
    pub(super) fn cut_off(&mut self) {
        if self.lag > IDLE.as_secs().cast_signed() {
            self.record_gap(LogGap::PodRemoved);
        }
    }

    /// Notes that the log file may be missing lines. Only the first reason is kept.
    pub(super) fn record_gap(&mut self, gap: LogGap) {
        self.gap.get_or_insert(gap);
    }

    /// Returns whether the log file has caught up with `last`, the container's latest log line including its timestamp.
    fn has_reached(&self, last: &[u8]) -> bool {
        let idle = self.received.is_none_or(|received| received.elapsed() >= IDLE);
        match split_timestamp(last) {
            // The runtime stores a long line in pieces, and a stream shows only the timestamp of the first.
            Some((time, _)) => self.newest >= Some(time) || idle && self.bytes > 0 && last.ends_with(&self.suffix),
            // The log is empty, or has just been rotated.
            None => idle,
        }
    }
}

impl Follower {
    /// Waits until the log file holds everything that the container has written so far; see [`super::Logs::sync`].
    pub(super) async fn sync(&self) -> Result<(), LogGap> {
        let began = Instant::now();
        let limit = self.pods.with_view(|view| view.limit).at_least(STALLED);
        let last = loop {
            match self.last_line().await {
                Ok(last) => break last,
                Err(error) if began.elapsed() > limit.duration() => return Err(error),
                Err(_) => sleep(RETRY_DELAY).await,
            }
        };
        loop {
            {
                let progress = lock(&self.progress);
                if progress.has_reached(&last) {
                    return progress.gap.clone().map_or(Ok(()), Err);
                }
                if progress.received.unwrap_or(began).max(began).elapsed() > limit.duration() {
                    let gap = progress.gap.clone();
                    return Err(gap.unwrap_or_else(|| LogGap::Stalled(self.pod.clone(), limit)));
                }
            }
            sleep(POLL).await;
        }
    }

    /// Fetches the container's latest log line, with its timestamp; empty if the log is empty or the container is down.
    async fn last_line(&self) -> Result<Vec<u8>, LogGap> {
        if !self.current().is_some_and(|current| current.is_running()) {
            return Ok(Vec::new());
        }
        let params = LogParams {
            container: Some(self.container.clone()),
            tail_lines: Some(1),
            since_time: self.from,
            timestamps: true,
            ..LogParams::default()
        };
        let read = async {
            let mut stream = std::pin::pin!(self.api.log_stream(&self.pod, &params).await?);
            let mut line = Vec::new();
            futures::AsyncReadExt::read_to_end(&mut stream, &mut line).await?;
            Ok::<_, BoxError>(line)
        };
        let line = timeout(OPEN_TIMEOUT, Box::pin(read)).await;
        let line = line.unwrap_or_else(|_| Err(format!("the log request for {} timed out", self.pod).into()));
        line.map_err(|error| LogGap::Unreadable(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_is_current_once_it_holds_the_last_line() {
        let mut progress = Progress::default();
        let last = format!("{} the end\n", at(5));
        progress.advance(b"earlier\n", Some(at(4)), at(4));
        assert!(!progress.has_reached(b""));
        tokio::time::advance(IDLE).await;
        assert!(progress.has_reached(b"") && !progress.has_reached(last.as_bytes()));
        progress.advance(last.as_bytes(), Some(at(5)), at(5));
        assert!(progress.has_reached(last.as_bytes()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_lags_across_two_rotations_has_a_gap() {
        for (bytes, lag, lost) in [(ROTATION_BYTES, 11, true), (ROTATION_BYTES, 5, false), (100, 60, false)] {
            let mut progress = Progress::default();
            // The clocks differ by 100 s.
            progress.advance(b"first\n", Some(at(0)), at(100));
            progress.advance(&vec![0; bytes], Some(at(1)), at(101 + lag));
            assert_eq!(progress.gap.is_some(), lost, "{bytes} bytes, {lag} s");
        }
    }
}
