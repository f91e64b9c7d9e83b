//! Images whose program the scenario does not name, and images with settings for their dynamic loader.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::json;
use trialnet_model::verdict::Verdict;

use super::{Image, read_libraries};
use crate::kubernetes::harness::{RUN_TIMEOUT, Run};
use crate::kubernetes::opt_in::{cluster, tool};
use crate::support::{self, assert_verdict, require_binary, with_hang_guards};

/// A library that ends the agent, and reports itself in three commands of a node's binary.
const PRELOADED: &str = r#"
#include <stdio.h>
#include <string.h>
#include <unistd.h>
__attribute__((constructor)) static void check(int argc, char **argv) {
    if (strstr(argv[0], "/trialnet/")) _exit(99);
    if (argc > 1 && (!strcmp(argv[1], "init") || !strcmp(argv[1], "start") || !strcmp(argv[1], "help")))
        fprintf(stderr, "preloaded into %s\n", argv[1]);
}
"#;

/// An image that only the host's Docker has. It is removed on drop.
struct HostImage(String);

impl HostImage {
    /// Imports the directory `root` with these Dockerfile instructions.
    fn import(root: &Path, changes: &[&str]) -> Self {
        let name = format!("trialnet-tests/published:{:08x}", rand::random::<u32>());
        let archive = tempfile::NamedTempFile::new().unwrap();
        let mut builder = tar::Builder::new(archive.as_file());
        builder.mode(tar::HeaderMode::Deterministic);
        builder.append_dir_all(".", root).unwrap();
        builder.finish().unwrap();
        let mut import = tool("docker");
        import
            .arg("import")
            .args(changes.iter().flat_map(|change| ["-c", change]));
        let output = import.arg(archive.path()).arg(&name).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        Self(name)
    }
}

impl Drop for HostImage {
    fn drop(&mut self) {
        drop(tool("docker").args(["rmi", &self.0]).output());
    }
}

fn write_executable(root: &Path, path: &str, content: impl AsRef<[u8]>) {
    let path = root.join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, content).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Returns an image of wasmd 0.55.1 that starts it through tini and a script, and preloads a library in both ways.
fn import_old_version() -> HostImage {
    let (root, binary) = (tempfile::tempdir().unwrap(), require_binary("wasmd-0.55.1"));
    let root = root.path();
    for (path, bytes) in read_libraries(&binary) {
        write_executable(root, &path, bytes);
    }
    write_executable(root, "opt/chain/wasmd", fs::read(binary).unwrap());
    let script = "#!/bin/sh\n/opt/chain/wasmd init node\nexec /opt/chain/wasmd \"$@\"\n";
    write_executable(root, "usr/bin/entrypoint.sh", script);
    write_executable(root, "etc/ld.so.preload", "/listed.so\n");
    for (library, source) in [
        ("named.so", PRELOADED),
        ("listed.so", &PRELOADED.replace("preloaded", "listed")),
    ] {
        fs::write(root.join("library.c"), source).unwrap();
        let mut compile = Command::new(require_binary("cc"));
        compile.args(["-shared", "-fPIC", "library.c", "-o", library]);
        assert!(compile.current_dir(root).status().unwrap().success());
    }
    let changes = [
        "ENV PATH=/usr/bin LD_PRELOAD=/named.so WASMD_RPC_LADDR=tcp://127.0.0.1:1",
        r#"ENTRYPOINT ["/sbin/tini", "--", "entrypoint.sh"]"#,
        r#"CMD ["start"]"#,
    ];
    HostImage::import(root, &changes)
}

#[tokio::test]
#[ignore = "needs a cluster, chain binaries and a C compiler"]
async fn a_chain_that_exists_only_as_two_images_passes_its_upgrade() {
    let old = import_old_version();
    // Only the cluster has this one.
    let new = Image {
        binary: ("wasmd-0.60.11", "usr/bin/wasmd"),
        private: &[],
        config: json!({ "Env": ["PATH=/usr/bin"], "Cmd": ["/usr/bin/wasmd", "version"] }),
    };
    let (old_name, new_name) = (&old.0, new.load());
    let scenario = format!(
        r#"
[network]
chain = "cosmos-sdk"
image = "{old_name}"
groups.validator = {{ count = 2, power = [10, 1] }}
[versions.new]
image = "{new_name}"
[[steps]]
run = {{ node = "validator-0", command = "wasmd help" }}
[[steps]]
upgrade = {{ to = "new", plan = "v0.60" }}
[[steps]]
kill = {{ nodes = "validator-1", method = "delete" }}
[[steps]]
heal = "all"
[[steps]]
expect.recovery = {{ within = "2m" }}
"#
    );
    let mut run = Run::start(&cluster().await, &with_hang_guards(&scenario));
    run.wait_for_exit(2 * RUN_TIMEOUT).await;
    assert_verdict(&run.verdict(), Verdict::Passed, run.output());
    let logs = fs::read_dir(run.run_dir().join("logs")).unwrap();
    let logs = logs.filter_map(|file| fs::read_to_string(file.unwrap().path()).ok());
    let output = logs.collect::<String>() + &run.records();
    for command in ["init", "start", "help"] {
        for library in ["preloaded", "listed"] {
            assert!(
                output.contains(&format!("{library} into {command}")),
                "{library}, {command}"
            );
        }
    }
}

/// Renders one Cosmos SDK validator with these further keys of `[network]` and this cluster file. Returns the `program`
/// in its supervisor's configuration, and whether the supervisor also searches the image.
fn render_program(network: &str, cluster_file: &str) -> (String, bool) {
    let dir = tempfile::tempdir().unwrap();
    let scenario = format!("[network]\nchain = 'cosmos-sdk'\nvalidators = 1\n{network}\n");
    fs::write(dir.path().join("scenario.toml"), scenario).unwrap();
    fs::write(
        dir.path().join("cluster.toml"),
        format!("agent_image = 'agent:1'\n{cluster_file}"),
    )
    .unwrap();
    let mut render = support::trialnet(dir.path());
    let output = render
        .args(["render", "scenario.toml", "--cluster-file", "cluster.toml"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let objects = String::from_utf8(output.stdout).unwrap();
    let (_, rest) = objects.split_once(r#""program": ""#).unwrap();
    (
        rest.split('"').next().unwrap().to_owned(),
        rest.contains(r#""search": "#),
    )
}

#[test]
fn the_program_is_named_like_the_binary_unless_it_is_set() {
    let version = "version = 'wasmd-0.55.1'";
    for (network, cluster_file, program, is_searched) in [
        (version, "images.'wasmd-0.55.1' = 'team/node:1'", "wasmd", true),
        (
            version,
            "images.'wasmd-0.55.1' = { image = 'team/node:1', program = '/app' }",
            "/app",
            false,
        ),
        ("version = 'wasmd-0.55.1'\nimage = 'team/node:1'", "", "wasmd", true),
        ("binary = './build/gaiad'\nimage = 'team/gaia:1'", "", "gaiad", true),
        ("image = 'team/node:1'\nprogram = 'noded'", "", "noded", false),
    ] {
        assert_eq!(
            render_program(network, cluster_file),
            (program.to_owned(), is_searched),
            "{network}"
        );
    }
}
