//! Builds the static `trialnet-agent` binaries, and checks that the product compiles for other platforms.

use std::path::PathBuf;
use std::process::Command;

use crate::command::{cargo, run, target_dir};

const ARM64_AGENT: &str = "aarch64-unknown-linux-musl";
const AGENT_TARGETS: [&str; 2] = ["x86_64-unknown-linux-musl", ARM64_AGENT];
const MACOS: &str = "aarch64-apple-darwin";
/// Makes the linker compress the table of relocations and merge identical functions.
const SIZE_FLAGS: [&str; 2] = ["-Clink-arg=-zpack-relative-relocs", "-Clink-arg=--icf=all"];

/// Builds the agents and copies them to `dirs`, by default to where cargo puts `trialnet`.
pub(crate) fn build(dirs: &[&str]) -> Result<(), String> {
    AGENT_TARGETS
        .iter()
        .try_for_each(|target| build_for(target, dirs).map(drop))
}

/// Builds the agent for this host's architecture, and returns its size in bytes.
pub(crate) fn build_native() -> Result<u64, String> {
    build_for(&format!("{}-unknown-linux-musl", std::env::consts::ARCH), &[])
}

fn build_for(target: &str, dirs: &[&str]) -> Result<u64, String> {
    add_target(target)?;
    // rust-lld comes with Rust and links for any target, so no C toolchain for the target is needed.
    let linker = format!("--config=target.{target}.linker='rust-lld'");
    let mut build = cargo(&[
        "rustc",
        "--package=trialnet-agent",
        "--bin=trialnet-agent",
        "--profile=agent",
    ]);
    run(build.args(["--target", target, &linker, "--"]).args(SIZE_FLAGS))?;

    let mut dirs: Vec<PathBuf> = dirs.iter().map(PathBuf::from).collect();
    if dirs.is_empty() {
        dirs.push(target_dir().join("release"));
        // A debug build for Linux is its own agent. A copy beside it would be outdated after the next edit.
        let is_native = cfg!(target_os = "linux") && target.starts_with(std::env::consts::ARCH);
        dirs.extend((!is_native).then(|| target_dir().join("debug")));
    }
    let (built, mut size) = (target_dir().join(target).join("agent/trialnet-agent"), 0);
    for dir in dirs {
        let copy = dir.join(format!("trialnet-agent-{target}"));
        let copied = std::fs::create_dir_all(&dir).and_then(|()| std::fs::copy(&built, &copy));
        size = copied.map_err(|error| format!("could not write {}: {error}", copy.display()))?;
        println!("{} ({} kB)", copy.display(), size / 1000);
    }
    Ok(size)
}

/// Type-checks `trialnet` for macOS, and the agent for arm64 with musl.
pub(crate) fn check_other_platforms() -> Result<(), String> {
    let check = |package: &str, target: &str| cargo(&["check", "--quiet", "--package", package, "--target", target]);
    add_target(MACOS)?;
    // Some build scripts compile C, which needs Apple's toolchain. A check links nothing, so it can skip that.
    let no_c_toolchain = ["CC", "AR"].map(|tool| (format!("{tool}_{}", MACOS.replace('-', "_")), "true"));
    run(check("trialnet", MACOS).envs(no_c_toolchain))?;
    add_target(ARM64_AGENT)?;
    run(&mut check("trialnet-agent", ARM64_AGENT))
}

/// Installs the standard library for a target, unless it is installed already.
fn add_target(target: &str) -> Result<(), String> {
    let printed = Command::new("rustc")
        .args(["--print=target-libdir", "--target", target])
        .output();
    if printed.is_ok_and(|printed| PathBuf::from(String::from_utf8_lossy(&printed.stdout).trim()).is_dir()) {
        return Ok(());
    }
    run(Command::new("rustup").args(["target", "add", target]))
}
