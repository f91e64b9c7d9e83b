//! Runs the commands that the tasks consist of.

use std::path::PathBuf;
use std::process::Command;

/// Returns a `cargo` command with these arguments.
pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let mut command = Command::new("cargo");
    remove_package_variables(&mut command).args(arguments);
    command
}

/// Returns the directory of cargo's output.
pub(crate) fn target_dir() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| "target".into(), PathBuf::from)
}

/// Prints a command and runs it.
///
/// # Errors
/// If it cannot be started or does not exit with code 0.
pub(crate) fn run(command: &mut Command) -> Result<(), String> {
    let line = format_command(command);
    println!("+ {line}");
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("`{line}` failed ({status})")),
        Err(error) => Err(format!("could not start `{line}`: {error}")),
    }
}

/// Runs a command, and returns its standard output.
///
/// # Errors
/// Like [`run`], with the command's standard error.
pub(crate) fn read_output(command: &mut Command) -> Result<String, String> {
    let line = format_command(command);
    let output = command
        .output()
        .map_err(|error| format!("could not start `{line}`: {error}"))?;
    if !output.status.success() {
        return Err(format!(
            "`{line}` failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        ));
    }
    Ok(String::from_utf8_lossy_owned(output.stdout))
}

/// Returns the program and its arguments, separated by spaces.
pub(crate) fn format_command(command: &Command) -> String {
    let args = std::iter::once(command.get_program()).chain(command.get_args());
    args.map(|arg| arg.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// Checks that a cargo subcommand such as `nextest` is installed.
pub(crate) fn require_subcommand(name: &str) -> Result<(), String> {
    match cargo(&[name, "--version"]).output() {
        Ok(output) if output.status.success() => Ok(()),
        _ => Err(format!(
            "cargo-{name} is not installed; run `cargo install --locked cargo-{name}`"
        )),
    }
}

/// Removes the variables that describe the xtask package. Some build scripts track them, so a nested cargo that
/// inherited them would rebuild those crates and everything that depends on them.
fn remove_package_variables(command: &mut Command) -> &mut Command {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}
