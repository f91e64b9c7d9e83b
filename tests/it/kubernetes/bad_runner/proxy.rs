//! A loopback proxy that imitates an overloaded API server.
//!
//! It relays plain HTTP to `kubectl proxy`, which has the credentials, so that it can tell the requests apart.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use crate::kubernetes::opt_in::{test_cluster, tool};

const MAX_DELAY: Duration = Duration::from_secs(3);
const STALL: Duration = Duration::from_secs(30);
/// The stall begins at one of this many first requests. A start makes more.
const START_REQUESTS: u32 = 30;
const METHODS: [&[u8]; 5] = [b"GET /", b"POST /", b"PUT /", b"PATCH /", b"DELETE /"];

/// Delays each request by up to 3 s, drops one in ten, and once holds all traffic for 30 s.
pub(super) struct BadProxy {
    port: u16,
    state: Arc<State>,
    kubectl: Child,
    _accepting: AbortOnDropHandle<()>,
}

struct State {
    /// The generator, and how many requests remain until the stall.
    random: Mutex<(ChaCha8Rng, u32)>,
    stall_end: OnceLock<Instant>,
}

/// What happens to one request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Answered,
    /// The connection closes before the server gets the request.
    Reset,
    /// The server carries the request out, and the connection closes in place of the response.
    ResponseLost,
    /// The connection stays open and silent.
    Ignored,
}

impl BadProxy {
    pub(super) async fn start(seed: u64) -> Self {
        let mut command = tool("kubectl");
        command
            .args(["proxy", "--port=0"])
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut kubectl = command.spawn().unwrap();
        let mut serving = String::new();
        BufReader::new(kubectl.stdout.as_mut().unwrap())
            .read_line(&mut serving)
            .unwrap();
        let upstream: u16 = serving.trim().rsplit(':').next().unwrap().parse().unwrap();

        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let until_stall = random.random_range(0..START_REQUESTS);
        let state = Arc::new(State {
            random: Mutex::new((random, until_stall)),
            stall_end: OnceLock::new(),
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (port, shared) = (listener.local_addr().unwrap().port(), Arc::clone(&state));
        let accepting = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, upstream, Arc::clone(&shared)));
            }
        });
        Self {
            port,
            state,
            kubectl,
            _accepting: AbortOnDropHandle::new(accepting),
        }
    }

    /// Writes a kubeconfig in which the test cluster's context leads to this proxy.
    pub(super) fn write_kubeconfig(&self, path: &Path) {
        let name = test_cluster().context;
        let config = json!({
            "current-context": name,
            "contexts": [{ "name": name, "context": { "cluster": name, "user": name } }],
            "clusters": [{ "name": name, "cluster": { "server": format!("http://127.0.0.1:{}", self.port) } }],
            "users": [{ "name": name, "user": {} }],
        });
        fs::write(path, config.to_string()).unwrap();
    }

    pub(super) fn has_stalled(&self) -> bool {
        self.state.stall_end.get().is_some()
    }
}

impl Drop for BadProxy {
    fn drop(&mut self) {
        drop(self.kubectl.kill());
        drop(self.kubectl.wait());
    }
}

impl State {
    /// Draws the delay and the fate of a request, and begins the stall if it is due.
    fn draw(&self) -> (Duration, Fate) {
        let (random, until_stall) = &mut *self.random.lock().unwrap();
        if *until_stall == 0 {
            self.stall_end.get_or_init(|| Instant::now() + STALL);
        }
        *until_stall = until_stall.saturating_sub(1);
        let fate = match random.random_range(0..30) {
            0 => Fate::Reset,
            1 => Fate::ResponseLost,
            2 => Fate::Ignored,
            _ => Fate::Answered,
        };
        (MAX_DELAY.mul_f64(random.random()), fate)
    }

    async fn wait_out_stall(&self) {
        if let Some(&end) = self.stall_end.get().filter(|end| **end > Instant::now()) {
            sleep_until(end).await;
        }
    }
}

/// Relays one connection until either side closes it.
async fn relay(mut client: TcpStream, upstream: u16, state: Arc<State>) -> std::io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", upstream)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut request, mut response) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    let mut fate = Fate::Answered;
    loop {
        tokio::select! {
            length = client.read(&mut request) => {
                let bytes = &request[..length?];
                // A body or a WebSocket frame does not begin like a request.
                if METHODS.iter().any(|method| bytes.starts_with(method)) {
                    let (delay, drawn) = state.draw();
                    fate = drawn;
                    sleep(delay).await;
                }
                state.wait_out_stall().await;
                if bytes.is_empty() || fate == Fate::Reset {
                    return Ok(());
                }
                if fate != Fate::Ignored {
                    server.write_all(bytes).await?;
                }
            }
            length = server.read(&mut response) => {
                let bytes = &response[..length?];
                state.wait_out_stall().await;
                if bytes.is_empty() || fate == Fate::ResponseLost {
                    return Ok(());
                }
                client.write_all(bytes).await?;
            }
        }
    }
}
