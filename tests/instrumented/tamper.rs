//! Makes the fault injectors report success without acting, by rewriting the requests on their way to them. Tests use
//! this to check that trialnet detects a fault that had no effect or was not reverted.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, ExitCode, Stdio};
use std::thread;

use serde_json::{Value, json};
use trialnet_agent::node_agent::protocol::PORT;
use trialnet_agent::node_agent::{self, AgentArgs};

/// The environment variable that selects the malfunction: `cut-nothing` (no link, packet or mount fault is injected),
/// `heal-nothing` (link faults are not reverted), `pause-nothing`, `resume-nothing`, `skew-nothing` or `disk-nothing`.
const VARIABLE: &str = "TRIALNET_TAMPER";
/// The only malfunction of a node agent. Its pod does not inherit [`VARIABLE`], so the scenario's name selects it.
const CUT_NOTHING: &str = "cut-nothing";
/// The subcommand that runs [`relay_stdin`].
pub(crate) const RELAY: &str = "relay-requests";
/// The port of a node agent behind a relay.
const HIDDEN_PORT: u16 = PORT + 1;

/// The command line of `node-agent`.
#[derive(clap::Parser)]
pub(crate) struct NodeAgent {
    #[command(flatten)]
    pub(crate) args: AgentArgs,
}

/// Puts a relay before this process's standard input, if [`VARIABLE`] selects a malfunction.
pub(crate) fn intercept_stdin() -> io::Result<()> {
    if std::env::var(VARIABLE).unwrap_or_default().is_empty() {
        return Ok(());
    }
    // The relay is a process, because a disk server must have only one thread. It exits when trialnet disconnects.
    let (reader, writer) = io::pipe()?;
    let mut relay = Command::new(std::env::current_exe()?);
    relay.arg(RELAY).stdout(writer).stderr(Stdio::null()).spawn()?;
    Ok(nix::unistd::dup2_stdin(reader)?)
}

/// Copies requests from standard input to standard output.
pub(crate) fn relay_stdin() -> io::Result<ExitCode> {
    let malfunction = std::env::var(VARIABLE).map_err(io::Error::other)?;
    copy_requests(io::stdin(), io::stdout(), &malfunction)?;
    Ok(ExitCode::SUCCESS)
}

/// Runs a node agent. It injects nothing if it serves a namespace with [`CUT_NOTHING`] in its name.
pub(crate) fn run_node_agent(args: &AgentArgs) -> io::Result<ExitCode> {
    let mut keys = std::fs::read_dir(&args.keys)?.flatten();
    if !keys.any(|key| key.file_name().to_string_lossy().contains(CUT_NOTHING)) {
        return Ok(node_agent::run(args, PORT));
    }
    let listener = TcpListener::bind(("127.0.0.1", PORT))?;
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || relay_connection(&client));
        }
    });
    Ok(node_agent::run(args, HIDDEN_PORT))
}

fn relay_connection(client: &TcpStream) -> io::Result<()> {
    let agent = TcpStream::connect(("127.0.0.1", HIDDEN_PORT))?;
    thread::scope(|scope| {
        scope.spawn(|| {
            drop(io::copy(&mut &agent, &mut &*client));
            client.shutdown(Shutdown::Both)
        });
        drop(copy_requests(client, &agent, CUT_NOTHING));
        agent.shutdown(Shutdown::Both)
    })
}

fn copy_requests(from: impl Read, mut to: impl Write, malfunction: &str) -> io::Result<()> {
    for line in BufReader::new(from).lines() {
        let mut call: Value = serde_json::from_str(&line?)?;
        call["request"] = rewrite(call["request"].take(), malfunction);
        to.write_all(format!("{call}\n").as_bytes())?;
    }
    Ok(())
}

/// Returns `request`, or a request that does nothing if the malfunction disables this kind of request.
fn rewrite(request: Value, malfunction: &str) -> Value {
    let has = |variant: &str| request.get(variant).is_some();
    match malfunction {
        "cut-nothing" if has("Apply") || has("Mount") => json!({ "Apply": { "lease": 1, "pods": [] } }),
        "cut-nothing" if has("SetLinks") => json!("Renew"),
        "heal-nothing" if request["SetLinks"] == json!({ "shapes": [], "rates": [] }) => json!("Renew"),
        "pause-nothing" if request["Node"]["request"] == "Pause" => json!("Renew"),
        "resume-nothing" if request["Node"]["request"] == "Resume" => json!("Renew"),
        "skew-nothing" if request["Node"]["request"].get("SkewClock").is_some() => json!("Renew"),
        "disk-nothing" if has("SetFaults") || has("ControlDisk") => json!({ "SetFaults": [[], 1] }),
        _ => request,
    }
}
