//! Prepares a local node's binary, environment and files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use trialnet_agent::data::{files, large_files};
use trialnet_files::confined::ConfinedDir;
use trialnet_host::binary::{find_program, is_executable};
use trialnet_host::{NODE_VARIABLE, RUN_VARIABLE};
use trialnet_model::definition::spec::{Content, File, NodeSpec, Program};
use trialnet_model::error::{Context, InfraCode, InfraError};

/// Checks that trialnet's own executable and the binaries of all components exist.
///
/// # Errors
/// Lists every missing binary, with a hint on how to get it.
pub(super) fn check_binaries(specs: &[NodeSpec], exe: &Path) -> Result<(), InfraError> {
    let programs = specs
        .iter()
        .flat_map(|spec| &spec.components)
        .map(|component| &component.program);
    let missing = programs
        .chain([&Program::Trialnet])
        .filter_map(|program| resolve_binary(program, exe).err());
    let missing: BTreeSet<String> = missing.map(|error| error.to_string()).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let message = missing.into_iter().collect::<Vec<_>>().join("; ");
    Err(InfraError::new(InfraCode::BinaryNotFound, message))
}

/// Returns the path of a program's binary on this host. `exe` is trialnet's own executable.
pub(super) fn resolve_binary(program: &Program, exe: &Path) -> Result<PathBuf, InfraError> {
    let exe_name = exe.to_string_lossy();
    let (name, download, hint) = match program {
        Program::Trialnet if is_executable(exe) => return Ok(exe.to_path_buf()),
        Program::Trialnet => (Some(&*exe_name), None, "it is trialnet's own executable"),
        Program::Attached => (None, None, "only the kubernetes backend can attach to existing nodes"),
        Program::Chain {
            binary, download, hint, ..
        } => (binary.as_deref(), download.as_deref(), hint.as_str()),
    };
    let found = match name {
        Some(name) => find_program(name, download),
        None => Err("no local binary is configured for a node".to_owned()),
    };
    found.map_err(|problem| InfraError::new(InfraCode::BinaryNotFound, format!("{problem}: {hint}")))
}

/// Builds the complete environment of a node or job.
///
/// It contains trialnet's own `PATH`, the directory `home` as both `HOME` and `TMPDIR`, the variables in `own`, and the
/// variables that identify the run and the node.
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
    all.extend(node.map(|node| (NODE_VARIABLE.to_owned(), node.to_owned())));
    all
}

/// Writes a node's files into its home, before every start. Large files are stored in `scratch`.
pub(super) fn write(home: &Path, scratch: &Path, spec: &NodeSpec) -> Result<(), InfraError> {
    create_volumes(home, &spec.volumes)?;
    for file in spec.components.iter().flat_map(|component| &component.files) {
        let path = home.join(&file.volume).join(&file.path);
        write_file(home, scratch, file).context(InfraCode::Home, format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

fn write_file(home: &Path, scratch: &Path, file: &File) -> std::io::Result<()> {
    let volume = create_volume(home, &file.volume)?;
    match &file.content {
        Content::Bytes(bytes) => files::write(&volume, &file.path, file.write, file.secret, || Ok(bytes)),
        Content::Path { .. } => {
            let stored = large_files::import(scratch, &file.content)?;
            large_files::install(&stored, &volume, &file.path, file.write)
        }
    }
}

/// Creates a node's home and its volume directories, if they are missing.
pub(super) fn create_volumes(home: &Path, volumes: &[String]) -> Result<(), InfraError> {
    for dir in std::iter::once("").chain(volumes.iter().map(String::as_str)) {
        create_volume(home, dir).context(InfraCode::Home, format!("cannot create {}", home.join(dir).display()))?;
    }
    Ok(())
}

fn create_volume(home: &Path, volume: &str) -> std::io::Result<ConfinedDir> {
    std::fs::create_dir_all(home)?;
    let home = ConfinedDir::open(home)?;
    home.create_dir_all(volume)?;
    home.open_dir(volume)
}

/// Returns the working directory of nodes, jobs and commands: as in a pod, the first of the node's volumes.
pub(super) fn working_directory(home: &Path, volumes: &[String]) -> PathBuf {
    volumes
        .first()
        .map_or_else(|| home.to_owned(), |volume| home.join(volume))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use trialnet_model::definition::spec::{Component, File, SCRATCH, WritePolicy};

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
            name: "a".into(),
            components: vec![Component {
                name: "node".to_owned(),
                program,
                version: "1".to_owned(),
                args: Vec::new(),
                env: BTreeMap::new(),
                ports: Vec::new(),
                files,
                user: None,
                has_secret: false,
                resources: trialnet_model::Resources::default(),
            }],
            volumes: vec!["data".to_owned()],
            started: true,
        }
    }

    fn write(home: &Path, spec: &NodeSpec) -> Result<(), InfraError> {
        super::write(home, &home.with_file_name(SCRATCH), spec)
    }

    fn chain(binary: &str) -> Program {
        Program::Chain {
            binary: Some(binary.to_owned()),
            download: None,
            program: String::new(),
            guesses: None,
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
    fn nodes_share_one_copy_of_a_file_on_the_host() {
        let dir = tempfile::tempdir().unwrap();
        let (path, homes) = (dir.path().join("export.json"), dir.path().join("homes"));
        std::fs::write(&path, "state").unwrap();
        let genesis = File {
            content: Content::Path { path, size: 5 },
            ..file("genesis.json", "", false, WritePolicy::Always)
        };
        for node in ["a", "b", "a"] {
            write(&homes.join(node), &spec(Program::Trialnet, vec![genesis.clone()])).unwrap();
            let written = homes.join(node).join("data/genesis.json");
            assert!(written.is_symlink());
            assert_eq!(std::fs::read_to_string(written).unwrap(), "state");
        }
        assert_eq!(std::fs::read_dir(homes.join(SCRATCH)).unwrap().count(), 1);
    }

    #[test]
    fn nothing_is_written_or_removed_outside_the_home() {
        let dir = tempfile::tempdir().unwrap();
        let (home, outside) = (dir.path().join("home"), dir.path().join("out"));
        std::fs::write(&outside, "kept").unwrap();
        std::fs::create_dir_all(home.join("data")).unwrap();
        std::os::unix::fs::symlink(dir.path(), home.join("data/link")).unwrap();
        for path in ["../../out", outside.to_str().unwrap(), "link/out"] {
            for policy in [WritePolicy::Always, WritePolicy::Absent] {
                let error = write(&home, &spec(Program::Trialnet, vec![file(path, "x", false, policy)])).unwrap_err();
                assert_eq!(error.code(), InfraCode::Home);
            }
        }
        assert_eq!(std::fs::read_to_string(&outside).unwrap(), "kept");
    }

    #[test]
    fn all_missing_binaries_are_listed_with_hints() {
        let specs = [
            spec(chain("no-such-program-1"), vec![]),
            spec(chain("/no/such"), vec![]),
            spec(chain("sh"), vec![]),
        ];
        let exe = std::env::current_exe().unwrap();
        let error = check_binaries(&specs, &exe).unwrap_err();
        assert_eq!(error.code(), InfraCode::BinaryNotFound);
        assert_eq!(
            error.to_string(),
            "/no/such is missing or not executable: make it; no-such-program-1 is not on PATH: make it"
        );
        check_binaries(&specs[2..], &exe).unwrap();
        assert!(resolve_binary(&chain("sh"), &exe).unwrap().is_absolute());
        assert_eq!(resolve_binary(&Program::Trialnet, &exe).unwrap(), exe);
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
