//! Nodes and jobs in images as upstream projects build them. Each test builds a look-alike from a binary on `PATH`.

mod published_images;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trialnet_model::Provider;
use trialnet_model::verdict::Verdict;

use super::harness::{RUN_TIMEOUT, Run};
use super::opt_in::{cluster, test_cluster, tool};
use crate::support::{assert_verdict, require_binary, with_hang_guards};

/// An image without a shell, `/tmp` or `/etc`.
pub(super) struct Image<'a> {
    /// The binary on `PATH`, and its path in the image.
    pub(super) binary: (&'a str, &'a str),
    /// Directories that only their owner, user 100, may enter.
    pub(super) private: &'a [&'a str],
    /// The `config` object of the OCI image configuration.
    pub(super) config: Value,
}

impl Image<'_> {
    /// Loads the image into the test cluster and returns its name, which is the same for the same content.
    pub(super) fn load(&self) -> String {
        let binary = require_binary(self.binary.0);
        let mut files = read_libraries(&binary);
        files.push((self.binary.1.to_owned(), fs::read(binary).unwrap()));
        let files = files.iter().map(|(path, bytes)| (&**path, Some(&**bytes)));
        let directories = self.private.iter().map(|path| (*path, None));
        let layer = archive(directories.chain(files));
        let config = json!({
            "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
            "os": "linux",
            "config": self.config,
            "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{}", hex::encode(Sha256::digest(&layer)))] },
        })
        .to_string();
        let name = format!("trialnet-tests/upstream:{}", hex::encode(&Sha256::digest(&config)[..8]));
        let manifest = json!([{ "Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"] }]).to_string();
        let files = [
            ("manifest.json", Some(manifest.as_bytes())),
            ("config.json", Some(config.as_bytes())),
            ("layer.tar", Some(layer.as_slice())),
        ];
        let dir = tempfile::tempdir().unwrap();
        let path: PathBuf = dir.path().join("image.tar");
        fs::write(&path, archive(files)).unwrap();
        let cluster = test_cluster();
        let (binary, args) = match cluster.provider {
            Provider::Minikube => ("minikube", ["image", "load", "--profile"]),
            _ => ("kind", ["load", "image-archive", "--name"]),
        };
        let output = tool(binary).args(args).arg(cluster.name).arg(path).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        name
    }
}

/// Returns the shared libraries of a binary, by their paths in an image. A static binary has none.
fn read_libraries(binary: &Path) -> Vec<(String, Vec<u8>)> {
    let listed = String::from_utf8(Command::new("ldd").arg(binary).output().unwrap().stdout).unwrap();
    let words = listed.split_whitespace();
    let paths: Vec<_> = words.filter(|word| word.starts_with('/')).map(Path::new).collect();
    let libc = paths.iter().find(|path| path.ends_with("libc.so.6"));
    let mut libraries = Vec::new();
    for path in &paths {
        // Without the host's cache, the loader finds a library only beside libc.
        let is_loader = !listed.contains(&format!("=> {}", path.display()));
        let beside_libc = libc.map(|libc| libc.with_file_name(path.file_name().unwrap()));
        let in_image = beside_libc.filter(|_| !is_loader).unwrap_or_else(|| path.into());
        libraries.push((in_image.to_str().unwrap()[1..].to_owned(), fs::read(path).unwrap()));
    }
    libraries
}

/// Returns a tar archive of executable files. An entry without content becomes a private directory.
fn archive<'a>(entries: impl IntoIterator<Item = (&'a str, Option<&'a [u8]>)>) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, content) in entries {
        let mut header = tar::Header::new_gnu();
        let (kind, mode) = content.map_or((tar::EntryType::Directory, 0o700), |_| (tar::EntryType::Regular, 0o755));
        let content = content.unwrap_or_default();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_uid(100);
        header.set_gid(100);
        header.set_size(content.len() as u64);
        builder.append_data(&mut header, path, content).unwrap();
    }
    builder.into_inner().unwrap()
}

/// Runs one validator until it has two blocks, and returns the records. `network` and `version` are extra keys for
/// those tables.
pub(super) async fn run(network: &str, image: &str, version: &str, expected: Verdict) -> String {
    let scenario = format!(
        r#"
format = 2
name = "NAME"
[network]
{network}
version = "v1"
groups.validator = {{ role = "validator", count = 1 }}
[versions.v1]
image = "{image}"
{version}
[[steps]]
expect.height = {{ at_least = 2, within = "2m" }}
"#
    );
    let mut run = Run::start(&cluster().await, &with_hang_guards(&scenario));
    run.wait_for_exit(RUN_TIMEOUT).await;
    assert_verdict(&run.verdict(), expected, run.output());
    run.records()
}

/// With `keys = "in-place"`, the key generation jobs must ignore `CMTHOME` too.
#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn cometbft_ignores_the_home_and_user_of_its_official_image() {
    let image = Image {
        binary: ("cometbft-0.38.17", "usr/bin/cometbft"),
        private: &["cometbft"],
        config: json!({
            "Env": ["PATH=/usr/bin", "CMTHOME=/cometbft", "CMT_RPC_LADDR=tcp://127.0.0.1:1"],
            "User": "tmuser", "WorkingDir": "/cometbft", "Volumes": { "/cometbft": {} },
            "Entrypoint": ["docker-entrypoint.sh"], "Cmd": ["node"],
        }),
    };
    let network = "chain = \"cometbft\"\nkeys = \"in-place\"";
    run(network, &image.load(), "", Verdict::Passed).await;
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn geth_ignores_the_data_directory_of_its_image() {
    let image = Image {
        binary: ("geth-1.13.15", "usr/local/bin/geth"),
        private: &["data"],
        config: json!({
            "Env": ["PATH=/usr/local/bin", "GETH_DATADIR=/data"], "Volumes": { "/data": {} }, "Entrypoint": ["geth"],
        }),
    };
    run("chain = \"ethereum-clique\"", &image.load(), "", Verdict::Passed).await;
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn a_cosmos_sdk_chain_runs_in_a_scratch_image() {
    let image = Image {
        binary: ("wasmd-0.55.1", "simd"),
        private: &[],
        config: json!({ "Env": ["SIMD_RPC_LADDR=tcp://127.0.0.1:1"], "Entrypoint": ["/simd"] }),
    };
    run("chain = \"cosmos-sdk\"", &image.load(), "", Verdict::Passed).await;
}

/// Cosmos SDK detects the missing binary in its genesis job, CometBFT in the node's own pod.
#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn an_inaccessible_binary_is_reported_with_the_entry_point_and_keys_to_set() {
    let image = Image {
        binary: ("cometbft-0.38.17", "app/mychaind"),
        private: &["app"],
        config: json!({ "User": "nonroot", "WorkingDir": "/app", "Entrypoint": ["./mychaind", "start"] }),
    };
    let image = image.load();
    for chain in ["cosmos-sdk", "cometbft"] {
        let records = run(&format!("chain = \"{chain}\""), &image, "", Verdict::Infrastructure).await;
        for part in [
            "infra/binary-not-found",
            "is `./mychaind start`",
            r#"set `program` in `[versions.\"v1\"]`"#,
            "`user = 100`",
        ] {
            assert!(records.contains(part), "{part} in\n{records}");
        }
    }
    run("chain = \"cometbft\"", &image, "user = 100", Verdict::Passed).await;
}
