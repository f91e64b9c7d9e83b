//! Prepares a local node's binary, environment and files.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component as Part, Path, PathBuf};

use trialnet_agent::binary::{find_binary, is_executable};
use trialnet_agent::{NODE_VARIABLE, RUN_VARIABLE, snapshots};
use trialnet_model::crash;
use trialnet_model::crash::ExitLog;
use trialnet_model::error::{InfraError, infra_error, node_infra_error};
use trialnet_model::spec::{File, NodeSpec, Program, WritePolicy};

/// The placeholder in messages for a version without a binary.
const NO_BINARY: &str = "(only an image is known)";

/// The paths of the chain's binaries, by their name in the specs.
pub(super) struct Binaries(BTreeMap<String, PathBuf>);

impl Binaries {
    pub(super) fn path(&self, program: &Program, exe: &Path) -> PathBuf {
        match program {
            Program::Trialnet => exe.to_path_buf(),
            Program::Attached => PathBuf::new(),
            Program::Chain { binary, .. } => {
                let binary = binary.as_deref().unwrap_or_default();
                self.0.get(binary).cloned().unwrap_or_else(|| PathBuf::from(binary))
            }
        }
    }
}

/// Resolves the binaries of all components.
///
/// # Errors
/// Lists every missing binary, with a hint on how to get it.
pub(super) fn resolve_binaries(specs: &[NodeSpec], exe: &Path) -> Result<Binaries, InfraError> {
    let mut found = BTreeMap::new();
    let mut missing = BTreeMap::new();
    for program in specs
        .iter()
        .flat_map(|spec| &spec.components)
        .map(|component| &component.program)
    {
        let Program::Chain { binary, hint, .. } = program else {
            continue;
        };
        let binary = binary.as_deref().unwrap_or(NO_BINARY);
        if found.contains_key(binary) || missing.contains_key(binary) {
            continue;
        }
        match find_binary(binary) {
            Some(path) => drop(found.insert(binary.to_owned(), path)),
            None => drop(missing.insert(binary.to_owned(), hint.clone())),
        }
    }
    if !is_executable(exe) {
        missing.insert(exe.display().to_string(), "it is trialnet's own executable".to_owned());
    }
    if missing.is_empty() {
        Ok(Binaries(found))
    } else {
        Err(missing_binaries_error(&missing))
    }
}

/// Resolves one binary.
pub(super) fn resolve_binary(program: &Program, exe: &Path) -> Result<PathBuf, InfraError> {
    match program {
        Program::Trialnet => Ok(exe.to_path_buf()),
        Program::Attached => {
            let hint = "only the kubernetes backend can attach to existing nodes".to_owned();
            Err(missing_binaries_error(&BTreeMap::from([(NO_BINARY.to_owned(), hint)])))
        }
        Program::Chain { binary, hint, .. } => {
            let binary = binary.as_deref().unwrap_or(NO_BINARY);
            find_binary(binary)
                .ok_or_else(|| missing_binaries_error(&BTreeMap::from([(binary.to_owned(), hint.clone())])))
        }
    }
}

fn missing_binaries_error(missing: &BTreeMap<String, String>) -> InfraError {
    let names: Vec<&str> = missing.keys().map(String::as_str).collect();
    let observed = missing.iter().map(|(name, hint)| {
        let problem = if name.contains('/') {
            "missing or not executable"
        } else {
            "not on PATH"
        };
        format!("{name} is {problem}: {hint}")
    });
    infra_error(
        "infra/binary-not-found",
        format!("the binary {}", names.join(", ")),
        observed.collect::<Vec<_>>().join("; "),
    )
}

/// Builds the complete environment of a process: its own variables, the markers that identify its run and node, and
/// trialnet's PATH. `TMPDIR` is its home, so temporary files are removed with it.
pub(super) fn environment(
    run: &str,
    node: Option<&str>,
    home: &Path,
    own: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let path = std::env::var("PATH").ok();
    let mut all: BTreeMap<String, String> = path.map(|path| ("PATH".to_owned(), path)).into_iter().collect();
    for name in ["HOME", "TMPDIR"] {
        all.insert(name.to_owned(), home.display().to_string());
    }
    all.extend(own.clone());
    // Set last, so that the markers cannot be overridden.
    all.insert(RUN_VARIABLE.to_owned(), run.to_owned());
    if let Some(node) = node {
        all.insert(NODE_VARIABLE.to_owned(), node.to_owned());
    }
    all
}

/// Writes a node's files into its home, before every start. Write-once files are never overwritten, but are recreated
/// if they were deleted.
pub(super) fn write(home: &Path, spec: &NodeSpec) -> Result<(), InfraError> {
    let failed = |path: &Path, error: io::Error| {
        node_infra_error(
            "infra/home",
            &spec.name,
            format!("{} can be written", path.display()),
            error.to_string(),
        )
    };
    create_volumes(home, &spec.name, &spec.volumes)?;
    std::fs::create_dir_all(home).map_err(|error| failed(home, error))?;
    for file in spec.components.iter().flat_map(|component| &component.files) {
        let path = home.join(&file.volume).join(&file.path);
        match file.write {
            WritePolicy::Once if path.exists() => continue,
            WritePolicy::Once | WritePolicy::Always => {}
            WritePolicy::Absent => {
                match std::fs::remove_file(&path) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(&path, error)),
                    _ => continue,
                };
            }
        }
        check_inside_home(&Path::new(&file.volume).join(&file.path))
            .and_then(|()| write_file(&path, file))
            .map_err(|error| failed(&path, error))?;
    }
    Ok(())
}

/// Creates a node's missing volume directories.
pub(super) fn create_volumes(home: &Path, node: &str, volumes: &[String]) -> Result<(), InfraError> {
    for volume in volumes {
        let path = home.join(volume);
        check_inside_home(Path::new(volume))
            .and_then(|()| std::fs::create_dir_all(&path))
            .map_err(|error| {
                node_infra_error(
                    "infra/home",
                    node,
                    format!("{} can be created", path.display()),
                    error.to_string(),
                )
            })?;
    }
    Ok(())
}

/// Empties the volumes of a node.
pub(super) fn empty_volumes(home: &Path, spec: &NodeSpec) -> Result<(), InfraError> {
    for volume in &spec.volumes {
        let path = home.join(volume);
        check_inside_home(Path::new(volume))
            .and_then(|()| std::fs::create_dir_all(&path))
            .and_then(|()| snapshots::wipe_data(&path))
            .map_err(|error| {
                let expected = format!("{} can be emptied", path.display());
                node_infra_error("infra/home", &spec.name, expected, error.to_string())
            })?;
    }
    Ok(())
}

/// Rejects a path that leads outside the home.
fn check_inside_home(inside: &Path) -> io::Result<()> {
    if inside
        .components()
        .all(|part| matches!(part, Part::Normal(_) | Part::CurDir))
    {
        Ok(())
    } else {
        Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "the path is outside the node's home",
        ))
    }
}

fn write_file(path: &Path, file: &File) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    let mode = if file.secret { 0o600 } else { 0o644 };
    OpenOptions::new()
        .create(true)
        .write(true)
        .truncate(true)
        .mode(mode)
        .open(path)?
        .write_all(&file.content)
}

/// Explains the failure of a job from its output files, as a suffix for a message. The first file takes precedence.
pub(super) fn explain_job_failure(outputs: [&Path; 2]) -> String {
    let logs = outputs.map(|path| ExitLog::from_file(path, 0).unwrap_or_default());
    let tail = logs.iter().map(ExitLog::tail).find(|tail| !tail.is_empty());
    crash::explanation(
        logs.iter().find_map(ExitLog::cause).as_deref(),
        &tail.unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use trialnet_model::spec::{Component, Placement};

    use super::*;

    fn file(path: &str, content: &str, secret: bool, write: WritePolicy) -> File {
        File {
            volume: "data".to_owned(),
            path: path.into(),
            content: content.into(),
            secret,
            write,
        }
    }

    fn spec(program: Program, files: Vec<File>) -> NodeSpec {
        NodeSpec {
            name: "a".to_owned(),
            placement: Placement::default(),
            components: vec![Component {
                name: "node".to_owned(),
                program,
                version: "1".to_owned(),
                args: Vec::new(),
                env: BTreeMap::new(),
                ports: Vec::new(),
                files,
                user: None,
                resources: trialnet_model::Resources::default(),
            }],
            volumes: vec!["data".to_owned()],
            started: true,
        }
    }

    fn chain(binary: &str) -> Program {
        Program::Chain {
            binary: Some(binary.to_owned()),
            program: String::new(),
            image: None,
            hint: "make it".to_owned(),
            table: String::new(),
            unset_env: Vec::new(),
        }
    }

    #[test]
    fn files_are_written_once_or_always_and_keys_are_private() {
        let dir = tempfile::tempdir().unwrap();
        let files = |content| {
            vec![
                file("config/key", content, true, WritePolicy::Once),
                file("config.toml", content, false, WritePolicy::Always),
            ]
        };
        write(dir.path(), &spec(Program::Trialnet, files("first"))).unwrap();
        write(dir.path(), &spec(Program::Trialnet, files("second"))).unwrap();
        let key = dir.path().join("data/config/key");
        assert_eq!(std::fs::read_to_string(&key).unwrap(), "first");
        assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(
            std::fs::read_to_string(dir.path().join("data/config.toml")).unwrap(),
            "second"
        );
    }

    #[test]
    fn nothing_is_written_outside_the_home() {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().join("home");
        for path in ["../../out", "/tmp/out"] {
            let error = write(
                &home,
                &spec(Program::Trialnet, vec![file(path, "x", false, WritePolicy::Always)]),
            )
            .unwrap_err();
            assert_eq!(error.code, "infra/home");
            assert_eq!(error.node.as_deref(), Some("a"));
        }
    }

    #[test]
    fn all_missing_binaries_are_listed_with_hints() {
        let specs = [
            spec(chain("no-such-program-1"), vec![]),
            spec(chain("/no/such"), vec![]),
            spec(chain("sh"), vec![]),
        ];
        let exe = std::env::current_exe().unwrap();
        let error = resolve_binaries(&specs, &exe).err().unwrap();
        assert_eq!(error.code, "infra/binary-not-found");
        assert!(error.expected.contains("/no/such, no-such-program-1"), "{error}");
        assert!(error.observed.contains("not on PATH: make it"), "{error}");
        let found = resolve_binaries(&specs[2..], &exe).unwrap();
        assert!(found.path(&chain("sh"), &exe).is_absolute());
        assert_eq!(resolve_binary(&Program::Trialnet, &exe), Ok(exe));
    }

    #[test]
    fn the_environment_is_clean_and_marked() {
        let own = BTreeMap::from([
            ("A".to_owned(), "1".to_owned()),
            (RUN_VARIABLE.to_owned(), "stolen".to_owned()),
        ]);
        let all = environment("r-1", Some("a"), Path::new("/h"), &own);
        assert_eq!(all[RUN_VARIABLE], "r-1");
        assert_eq!(
            (all["HOME"].as_str(), all["A"].as_str(), all[NODE_VARIABLE].as_str()),
            ("/h", "1", "a")
        );
        assert!(!all.contains_key("CARGO_MANIFEST_DIR"));
    }
}
