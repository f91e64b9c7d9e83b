//! Helpers for tests: virtual time beside real I/O, reserved ports, a TCP relay, a private state directory and seeds.
//!
//! A test without real I/O needs only `#[tokio::test(start_paused = true)]`. With real I/O that is not enough: tokio
//! advances a paused clock to the next timer whenever all tasks wait, so every timeout would fire before the I/O
//! completes. Such a test also calls [`step_clock`] or [`freeze_clock`].

mod capture;
mod relay;
pub mod sample;
pub mod suite;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::Duration;

use tokio::net::TcpSocket;
use trialnet_model::Ms;
use trialnet_model::definition::spec::NodeAddresses;

pub use self::capture::{Captured, capture};
pub use crate::relay::Relay;

/// The timeout for waits that only a failing test reaches.
pub const HANG_GUARD: Ms = Ms::secs(60);

/// Makes the paused clock advance in small steps, with a poll for I/O between them, until the runtime ends.
///
/// Virtual time then counts turns of the scheduler, so it does not pass while the test is starved of CPU. Both ends of
/// each connection must run on the test's runtime.
pub fn step_clock() {
    const STEP: Duration = Duration::from_millis(5);
    tokio::spawn(async {
        loop {
            tokio::time::sleep(STEP).await;
            // Gives the kernel time to deliver loopback packets: virtual time runs at most ten times as fast.
            std::thread::sleep(STEP / 10);
        }
    });
}

/// Stops the paused clock until the returned guard is dropped or [`HANG_GUARD`] has passed in real time.
///
/// No timeout fires meanwhile, however slow a child process or another thread is.
#[must_use]
pub fn freeze_clock() -> impl Sized {
    let (guard, dropped) = mpsc::channel::<()>();
    // Tokio does not advance a paused clock while a blocking task runs.
    tokio::task::spawn_blocking(move || dropped.recv_timeout(HANG_GUARD.duration()));
    guard
}

/// Returns a loopback address that refuses connections, and the socket that keeps parallel tests from being assigned
/// its port.
///
/// On Linux a listener with `SO_REUSEADDR` can still bind the address explicitly.
pub fn reserve_port() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

/// Returns the state directory of the calling test, which replaces the user's. It is removed when the test's thread
/// ends.
pub fn state_dir() -> PathBuf {
    thread_local! {
        static PARENT: tempfile::TempDir = tempfile::tempdir().unwrap();
    }
    PARENT.with(|parent| parent.path().join("state"))
}

/// Returns the addresses of a node without ports and volumes.
#[must_use]
pub fn node_addresses(ip: std::net::IpAddr, host: &str) -> NodeAddresses {
    NodeAddresses {
        ip,
        host: host.to_owned(),
        ports: BTreeMap::new(),
        advertised: BTreeMap::new(),
        volumes: BTreeMap::new(),
    }
}

/// Starts a test server that passes every request to `handler`.
pub async fn serve<T: 'static>(handler: impl axum::handler::Handler<T, ()>) -> std::net::SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port is free");
    let address = listener.local_addr().expect("the listener is bound");
    let server = axum::Router::new().fallback(handler);
    tokio::spawn(async move { axum::serve(listener, server).await });
    address
}
