//! Starts a binary inside an image that trialnet did not build. Nodes (through the supervisor) and jobs share this
//! code.
//!
//! The image's entry point never runs. Its environment is inherited, except for the variables that would override the
//! configuration that trialnet renders.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::unistd::{AccessFlags, access, getuid};
use serde::{Deserialize, Serialize};
use trialnet_host::binary::is_executable;
use trialnet_template::Variables;

use super::entry_point::Container;

/// The exit code of a container whose image lacks the binary to run. A shell uses the same code for an unknown command.
pub const NOT_FOUND_CODE: u8 = 127;
/// The prefix of the last log line of a container whose image has no usable binary. The reason follows it.
pub const NOT_FOUND_PREFIX: &str = "trialnet: no binary to run: ";
/// The prefix that replaces `LD_` in the environment of a dynamically linked agent, so that its loader ignores the
/// variables that are meant for the node.
pub const HIDDEN_PREFIX: &str = "LD@";

/// The places to look for the program of an image, if the scenario does not name it. The first match counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramSearch {
    /// The names or paths that the program may have.
    pub names: Vec<String>,
    /// The command lines that may start the program, such as the image's entry point.
    pub commands: Vec<Vec<String>>,
}

/// Logs `reason` after [`NOT_FOUND_PREFIX`], for the Kubernetes backend to find, and returns [`NOT_FOUND_CODE`].
pub(crate) fn report_not_found(reason: impl std::fmt::Display) -> u8 {
    // If the log cannot be written, the exit code is all that is left.
    drop(writeln!(io::stderr(), "{NOT_FOUND_PREFIX}{reason}"));
    NOT_FOUND_CODE
}

/// Returns the original name of an environment variable with the [`HIDDEN_PREFIX`]; `None` for any other.
pub(crate) fn reveal(name: &OsString) -> Option<OsString> {
    let rest = name.as_encoded_bytes().strip_prefix(HIDDEN_PREFIX.as_bytes())?;
    Some(OsString::from_vec([b"LD_", rest].concat()))
}

/// Gives `command` the variables that are hidden from this process. Call this before setting its own variables.
pub(crate) fn inherit_hidden(command: &mut Command) {
    for (name, value) in std::env::vars_os() {
        if let Some(original) = reveal(&name) {
            command.env_remove(name).env(original, value);
        }
    }
}

/// Keeps `command` from inheriting the environment variables whose names start with one of `prefixes`. Call this before
/// setting the command's own variables, or the matching ones are removed as well.
pub(crate) fn unset_inherited(command: &mut Command, prefixes: &[String]) {
    for (name, _) in std::env::vars_os() {
        let bytes = name.as_encoded_bytes();
        if prefixes.iter().any(|prefix| bytes.starts_with(prefix.as_bytes())) {
            command.env_remove(name);
        }
    }
}

/// Renders the `templates` of prefixes for [`unset_inherited`], in which `program` is the file name of `binary`. A
/// program can know itself by the name of a symbolic link, or by that of its target.
pub(crate) fn render_prefixes(templates: &[String], binary: &Path) -> io::Result<Vec<String>> {
    let mut prefixes = Vec::new();
    for path in [binary, &binary.canonicalize()?] {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let variables = Variables::default().with("program", &name.into());
        for template in templates {
            prefixes.push(variables.render(template).map_err(io::Error::other)?);
        }
    }
    Ok(prefixes)
}

/// Returns the absolute path of the program in this container: the result of the `program_search`, or without one,
/// `binary`. Call it before leaving the image's working directory.
///
/// # Errors
/// If there is no such executable. The error lists the places searched, and the scenario key to set in `table`.
pub(crate) fn find_binary(
    binary: &Path,
    program_search: Option<&ProgramSearch>,
    env: &BTreeMap<String, String>,
    table: &str,
) -> Result<PathBuf, String> {
    let variable = |name: &str| env.get(name).cloned().or_else(|| std::env::var(name).ok());
    let path = OsString::from(variable("PATH").unwrap_or_default());
    let working_dir = std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/"));
    let find = |name: &str| search(name.as_ref(), &path, &working_dir).ok();
    let container = Container {
        find: &find,
        variable: &variable,
    };
    let mut names = vec![binary.display().to_string()];
    let mut commands = &[][..];
    if let Some(program_search) = program_search {
        names.clone_from(&program_search.names);
        commands = &program_search.commands;
    }
    let found = names.iter().find_map(|name| find(name));
    if let Some(found) = found.or_else(|| commands.iter().find_map(|command| container.find_program(command))) {
        return Ok(found);
    }

    let first_words = commands.iter().filter_map(|command| command.first());
    let mut tried = names.iter().chain(first_words);
    let denied = tried.find_map(|name| search(name.as_ref(), &path, &working_dir).err()?);
    let places = match binary.components().count() {
        1 => "on the image's PATH, in its working directory or in /",
        _ => "in the image",
    };
    let names = if names.is_empty() {
        binary.display().to_string()
    } else {
        names.join("` or `")
    };
    let reason =
        format!("there is no executable `{names}` {places}; set `program` in {table} to the binary's name or path");
    let Some((path, owner)) = denied else {
        return Err(reason);
    };
    let help = match owner {
        0 => "rebuild the image so that all users may access it, since pods never run as root".to_owned(),
        _ => format!("set `user = {owner}` in the scenario's table for this version"),
    };
    let user = getuid();
    let path = path.display();
    Err(format!(
        "{reason}. User {user} may not access {path}; if the binary is there, {help}"
    ))
}

/// Finds the executable `binary`. A name without a slash is searched in `path`, then in `working_dir` and `/`. The
/// error holds the first path that this user may not access and the UID of its owner; `None` if access was not denied.
fn search(binary: &Path, path: &std::ffi::OsStr, working_dir: &Path) -> Result<PathBuf, Option<(PathBuf, u32)>> {
    let mut directories = vec![working_dir.to_owned()];
    if binary.components().count() == 1 {
        directories.splice(..0, std::env::split_paths(path).map(|dir| working_dir.join(dir)));
        directories.push("/".into());
    }
    let candidates: Vec<PathBuf> = directories.iter().map(|dir| dir.join(binary)).collect();
    if let Some(found) = candidates.iter().find(|path| is_executable(path)) {
        return Ok(found.clone());
    }
    for path in candidates.iter().flat_map(|path| path.ancestors()) {
        // The owner may execute or enter the path, but this user may not.
        if let Ok(metadata) = path.metadata()
            && metadata.mode() & 0o100 != 0
            && access(path, AccessFlags::X_OK).is_err()
        {
            return Err(Some((path.to_owned(), metadata.uid())));
        }
    }
    Err(None)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_name_precedes_the_entry_point() {
        let root = tempfile::tempdir().unwrap();
        for name in ["usual", "started"] {
            fs::write(root.path().join(name), "").unwrap();
            fs::set_permissions(root.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        let env = [("PATH".to_owned(), root.path().display().to_string())].into();
        let find = |name: &str, command: &str| {
            let search = ProgramSearch {
                names: vec!["absent".to_owned(), name.to_owned()],
                commands: vec![vec![command.to_owned()]],
            };
            find_binary("absent".as_ref(), Some(&search), &env, "`[network]`")
        };
        assert_eq!(find("usual", "started"), Ok(root.path().join("usual")));
        assert_eq!(find("other", "started"), Ok(root.path().join("started")));
        let error = find("other", "sh").unwrap_err();
        assert!(error.contains("no executable `absent` or `other`"), "{error}");
    }

    #[test]
    fn prefixes_follow_the_name_of_the_binary_and_of_its_link() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("real"), "").unwrap();
        std::os::unix::fs::symlink("real", root.path().join("link")).unwrap();
        let prefixes = render_prefixes(&["{{ program | upper }}_".to_owned()], &root.path().join("link"));
        assert_eq!(prefixes.unwrap(), ["LINK_", "REAL_"]);
    }

    #[test]
    fn a_binary_is_searched_on_path_and_then_in_the_working_directory() {
        let root = tempfile::tempdir().unwrap();
        let (bin, app) = (root.path().join("bin"), root.path().join("app"));
        for (dir, name, mode) in [
            (&bin, "both", 0o755),
            (&app, "both", 0o755),
            (&bin, "chaind", 0o644),
            (&app, "chaind", 0o755),
        ] {
            fs::create_dir_all(dir).unwrap();
            fs::write(dir.join(name), "").unwrap();
            fs::set_permissions(dir.join(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        let find = |binary: &str| search(Path::new(binary), bin.as_os_str(), &app);
        assert_eq!(find("both"), Ok(bin.join("both")));
        assert_eq!(find("./both"), Ok(app.join("both")));
        assert_eq!(find("chaind"), Ok(app.join("chaind")));
        assert_eq!(find(bin.join("both").to_str().unwrap()), Ok(bin.join("both")));
        assert_eq!(find("absent-chaind"), Err(None));
        assert_eq!(find("tmp"), Err(None), "a directory is not a binary");
    }
}
