//! Tests how trialnet gets a chain's binary: under its plain name on PATH, or from a URL. Scripts stand in for chains.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use sha2::{Digest as _, Sha256};

use crate::support;

const PROGRAM: &[u8] = b"#!/bin/sh\necho 0.38.17\n";

/// A host with its own PATH and cache, and a scenario file.
struct Host(tempfile::TempDir);

impl Host {
    fn new() -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        std::fs::create_dir(host.path("bin")).unwrap();
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Puts a program on PATH that has only the subcommand `version`.
    fn install(&self, name: &str, version: &str) {
        let path = self.path("bin").join(name);
        std::fs::write(&path, format!("#!/bin/sh\n[ \"$1\" = version ] && echo '{version}'\n")).unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Writes the scenario. `rest` continues its `[network]` table.
    fn write(&self, chain: &str, rest: &str) {
        let network = format!("[network]\nchain = '{chain}'\ngroups.v = {{ role = 'validator', count = 4 }}");
        let text = format!("format = 2\nname = 'a'\n{network}\n{rest}\n[[steps]]\nwait = '1s'\n");
        std::fs::write(self.path("a.toml"), text).unwrap();
    }

    fn write_download(&self, url: &str, content: &[u8]) {
        let sha256 = hex::encode(Sha256::digest(content));
        self.write(
            "cometbft",
            &format!("[versions.'0.38.17']\nurl = '{url}'\nsha256 = '{sha256}'"),
        );
    }

    fn command(&self, subcommand: &str) -> Command {
        let mut command = support::trialnet(self.0.path());
        command.args(subcommand.split(' ')).arg("a.toml");
        command
            .env("PATH", self.path("bin"))
            .env("XDG_CACHE_HOME", self.path("cache"));
        for name in ["http_proxy", "all_proxy", "no_proxy"] {
            command.env_remove(name).env_remove(name.to_uppercase());
        }
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn spawn(&self, subcommand: &str) -> Child {
        self.command(subcommand).spawn().unwrap()
    }

    #[track_caller]
    fn expect(&self, subcommand: &str, code: i32, text: &str) {
        self.expect_of(self.spawn(subcommand), code, text);
    }

    /// Checks the exit code, and that the output contains `text`. Ignores line breaks and the host's directory.
    #[track_caller]
    fn expect_of(&self, child: Child, code: i32, text: &str) {
        let output = child.wait_with_output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let words = printed.split_whitespace().collect::<Vec<_>>().join(" ");
        let words = words.replace(self.0.path().to_str().unwrap(), "");
        assert_eq!(output.status.code(), Some(code), "{printed}");
        assert!(words.contains(text), "`{text}` is missing in:\n{printed}");
    }

    fn count_cached(&self) -> usize {
        std::fs::read_dir(self.path("cache/trialnet/downloads")).map_or(0, Iterator::count)
    }
}

/// An HTTP server whose responses the test writes.
struct Server {
    url: String,
    /// The first line of each request, and its connection.
    requests: mpsc::Receiver<(String, TcpStream)>,
}

impl Server {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (sender, requests) = mpsc::channel();
        std::thread::spawn(move || {
            for stream in listener.incoming().map(Result::unwrap) {
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                drop(sender.send((head[0].clone(), stream)));
            }
        });
        Self { url, requests }
    }

    /// Answers the next request, which must be for `target`. Returns the connection, which is still open.
    fn respond(&self, target: &str, status: &str, length: usize, body: &[u8]) -> TcpStream {
        let hang_guard = std::time::Duration::from_secs(120);
        let (request, mut stream) = self.requests.recv_timeout(hang_guard).unwrap();
        assert_eq!(request, format!("GET {target} HTTP/1.1"));
        let head = format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n");
        stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
        stream
    }
}

fn archive(names: &[&str]) -> Vec<u8> {
    let mut builder = tar::Builder::new(flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast()));
    for name in names {
        let mut header = tar::Header::new_gnu();
        header.set_size(PROGRAM.len() as u64);
        header.set_mode(0o755);
        builder.append_data(&mut header, name, PROGRAM).unwrap();
    }
    builder.into_inner().unwrap().finish().unwrap()
}

#[test]
fn a_plain_binary_is_used_only_for_the_version_that_it_reports() {
    let host = Host::new();
    host.install("cometbft", "0.38.17+d03254d");
    host.write("cometbft", "version = '0.38.17'");
    host.expect("doctor", 0, "version 0.38.17 /bin/cometbft all");
    host.write("cometbft", "version = '0.38.1'");
    let found = "cometbft-0.38.1 is not on PATH, and /bin/cometbft reports version 0.38.17";
    host.expect("doctor", 96, found);
    host.install("cometbft-0.38.1", "any");
    host.install("cometbft", "0.38.1");
    host.expect("doctor", 0, "version 0.38.1 /bin/cometbft-0.38.1");

    host.write("cosmos-sdk", "version = 'old'\n[versions.old]\nbinary = 'wasmd-0.55.1'");
    host.expect("doctor", 96, "neither wasmd-0.55.1 nor wasmd is on PATH");
    host.install("wasmd", "");
    host.expect(
        "doctor",
        96,
        "/bin/wasmd reports no version (`version` printed nothing)",
    );
    host.install("wasmd", "v0.55.1");
    host.expect("doctor", 0, "version old /bin/wasmd");
}

#[test]
fn a_network_without_a_version_runs_the_installed_one() {
    let host = Host::new();
    host.install("cometbft", "1.0.1");
    host.write("cometbft", "");
    host.expect("plan", 0, "1.0.1: binary cometbft-1.0.1");
    host.expect("doctor", 0, "version 1.0.1 /bin/cometbft");
    host.install("cometbft-0.38.17", "0.38.17");
    host.expect("doctor", 0, "version 0.38.17 /bin/cometbft-0.38.17");

    host.install("wasmd", "0.55.1");
    host.write("cosmos-sdk", "");
    host.expect("doctor", 0, "version wasmd-0.55.1 /bin/wasmd");

    host.install("geth", "1.17.10-stable");
    host.write("ethereum-clique", "");
    host.expect("doctor", 96, "/bin/geth reports version 1.17.10");
    host.expect("doctor", 96, "go install -ldflags=-checklinkname=0");
}

#[test]
fn the_installed_version_never_replaces_a_wanted_one() {
    let host = Host::new();
    host.install("cometbft", "0.38.26");
    for rest in [
        "version = '0.38.17'",
        "[matrix]\nversion = ['0.38.17']",
        "[[steps]]\nupgrade.to = '0.38.26'",
    ] {
        host.write("cometbft", rest);
        host.expect(
            "doctor",
            96,
            "cometbft-0.38.17 is not on PATH, and /bin/cometbft reports version 0.38.26",
        );
    }
}

#[test]
fn concurrent_commands_download_a_file_once() {
    let (host, server, content) = (Host::new(), Server::start(), archive(&["bin/cometbft", "bin/abci-cli"]));
    host.write_download(&format!("{}/cometbft_0.38.17.tar.gz", server.url), &content);
    host.expect("validate", 0, "");
    host.expect("plan", 0, "downloaded from http://");
    assert!(!host.path("cache").exists());
    std::fs::create_dir_all(host.path("cache/trialnet/downloads/.partial-of-a-killed-run")).unwrap();
    let commands = [host.spawn("doctor"), host.spawn("doctor")];
    server.respond("/cometbft_0.38.17.tar.gz", "302 Found\r\nLocation: /moved", 0, b"");
    server.respond("/moved", "200 OK", content.len(), &content);
    for command in commands {
        host.expect_of(command, 0, "/archive/bin/cometbft");
    }
    assert!(server.requests.try_recv().is_err());
    assert_eq!(host.count_cached(), 1);
}

#[test]
fn a_download_uses_the_proxy() {
    let (host, proxy, url) = (Host::new(), Server::start(), "http://releases.invalid/noded-v1.0.0");
    host.write_download(url, PROGRAM);
    let command = host.command("doctor").env("HTTP_PROXY", &proxy.url).spawn().unwrap();
    proxy.respond(url, "200 OK", PROGRAM.len(), PROGRAM);
    host.expect_of(command, 0, "/noded all");
}

#[test]
fn a_failed_download_is_an_infrastructure_error_and_is_not_cached() {
    let (host, server, page) = (Host::new(), Server::start(), &b"<html>"[..]);
    for (expected, status, code, message) in [
        (PROGRAM, "404 Not Found", "download", "responded with 404 Not Found"),
        (PROGRAM, "200 OK", "checksum", "its SHA-256 checksum is"),
        (page, "200 OK", "download", "it is not a binary"),
    ] {
        host.write_download(&format!("{}/file", server.url), expected);
        let run = host.spawn("run --dir run");
        server.respond("/file", status, page.len(), page);
        host.expect_of(run, 96, message);
        let report: serde_json::Value =
            serde_json::from_slice(&std::fs::read(host.path("run/verdict.json")).unwrap()).unwrap();
        assert_eq!(report["findings"][0]["code"], format!("infra/{code}"));
        assert_eq!(host.count_cached(), 0);
        std::fs::remove_dir_all(host.path("run")).unwrap();
    }
}

#[test]
fn a_download_is_retried_after_a_transient_failure() {
    let (host, server) = (Host::new(), Server::start());
    let checksum = hex::encode(Sha256::digest(PROGRAM));
    let url = format!("{}/noded?checksum=sha256:{checksum}&arch=any", server.url);
    host.write("cometbft", &format!("[versions.'0.38.17']\nurl = '{url}'"));
    let command = host.spawn("doctor");
    server.respond("/noded?arch=any", "503 Service Unavailable\r\nRetry-After: 0", 0, b"");
    server.respond("/noded?arch=any", "200 OK", PROGRAM.len(), &PROGRAM[..4]);
    server.respond("/noded?arch=any", "200 OK", PROGRAM.len(), PROGRAM);
    host.expect_of(command, 0, "/noded all");

    host.write(
        "cometbft",
        &format!("[versions.'0.38.17']\nurl = '{url}'\nsha256 = '{}'", "0".repeat(64)),
    );
    host.expect("validate", 94, "`sha256` differs from the checksum in `url`");

    host.write_download(&format!("{}/other", server.url), b"other");
    let command = host.spawn("doctor");
    for _ in 0..5 {
        server.respond("/other", "429 Too Many Requests\r\nRetry-After: 0", 0, b"");
    }
    host.expect_of(command, 96, "responded with 429");
}

#[test]
fn an_interrupted_download_leaves_nothing() {
    let (host, server) = (Host::new(), Server::start());
    host.write_download(&format!("{}/file", server.url), PROGRAM);
    for (subcommand, signal, code) in [
        ("run", Signal::SIGINT, Some(3)),
        ("doctor", Signal::SIGINT, Some(3)),
        ("render", Signal::SIGTERM, Some(3)),
        ("run", Signal::SIGKILL, None),
    ] {
        let run = host.spawn(subcommand);
        let _connection = server.respond("/file", "200 OK", PROGRAM.len(), &PROGRAM[..4]);
        kill(Pid::from_raw(run.id().cast_signed()), signal).unwrap();
        assert_eq!(run.wait_with_output().unwrap().status.code(), code);
        assert_eq!(host.count_cached(), 0);
    }
}
