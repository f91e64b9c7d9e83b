//! Notices files that were deleted from saved homes between two runs. The next run would blame the chain for the loss.
//!
//! A tool may legitimately replace a database's files, as in a compaction. So files count as deleted only if their
//! directory has gained no other.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use trialnet_chain::{Chain, HOME};
use trialnet_files::confined::{ConfinedDir, quote};
use trialnet_model::stored::Versioned;
use trialnet_model::{NodeName, Plan};

use crate::{Manifest, StateDir};

/// The file name of the [`Inventory`], next to the homes.
pub(crate) const INVENTORY: &str = "files.json";

/// The names in each directory of a home, by the directory's path in it.
type Listing = BTreeMap<String, BTreeSet<String>>;

/// The files that stopped nodes have left.
#[derive(Default, Serialize, Deserialize)]
struct Inventory {
    /// The files of each node, by its name.
    homes: BTreeMap<NodeName, Listing>,
}

/// Lists the files of the stopped nodes of `manifest`, whose homes are in the directory `homes`.
///
/// # Errors
/// If the list cannot be written.
pub fn write_inventory(homes: &Path, manifest: &Manifest) -> io::Result<()> {
    let homes = ConfinedDir::open(homes)?;
    let mut inventory = Inventory::default();
    for node in &manifest.plan.network.nodes {
        if let Ok(home) = homes.open_dir(Path::new(node.name.as_str()).join(HOME)) {
            inventory.homes.insert(node.name.clone(), list_tree(&home));
        }
    }
    homes.write(INVENTORY, serde_json::to_vec(&Versioned::new(&inventory))?, 0o600)
}

/// Checks that the nodes and services which `plan` starts from a directory still have their data there.
///
/// # Errors
/// `NotFound`, with the node and the first missing path.
pub fn check_saved_homes(plan: &Plan, chain: &dyn Chain) -> io::Result<()> {
    let Some(from) = plan.network.data.from.as_ref().filter(|from| from.is_dir()) else {
        return Ok(());
    };
    let homes = ConfinedDir::open(&StateDir::homes(from))?;
    let inventory = read_inventory(&homes).unwrap_or_default();
    let definition = chain.definition(&plan.network);
    let mut data_paths = definition.data_files;
    if data_paths.is_empty() {
        data_paths.push(String::new());
    }
    data_paths.extend(definition.signing_state.unwrap_or_default());
    for name in plan.network.data.heights.keys() {
        let home = match homes.open_dir(Path::new(name.as_str()).join(HOME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(io::Error::new(error.kind(), format!("the home of {name} is missing")));
            }
            home => home.map_err(|error| io::Error::new(error.kind(), format!("in the home of {name}, {error}")))?,
        };
        if let Some(saved) = inventory.homes.get(name)
            && let Some(path) = find_deleted(&home, saved, &data_paths)
        {
            let message = format!("{} is missing from the home of {name}", quote(&path));
            return Err(io::Error::new(io::ErrorKind::NotFound, message));
        }
    }
    Ok(())
}

/// Returns `None` if the nodes have run since the inventory was written, or if an earlier release has saved them.
fn read_inventory(homes: &ConfinedDir) -> Option<Inventory> {
    serde_json::from_reader(io::BufReader::new(homes.open_file(INVENTORY).ok()?)).ok()
}

/// Lists the files and directories in `home`. It follows no link, and skips what it cannot read.
fn list_tree(home: &ConfinedDir) -> Listing {
    let mut listing = Listing::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(directory) = pending.pop() {
        let mut names = BTreeSet::new();
        for (name, kind) in home.list(&directory).unwrap_or_default() {
            if !kind.is_dir() && !kind.is_file() {
                continue;
            }
            let Some(text) = name.to_str() else {
                continue;
            };
            names.insert(text.to_owned());
            if kind.is_dir() {
                pending.push(directory.join(name));
            }
        }
        listing.insert(directory.display().to_string(), names);
    }
    listing
}

/// Returns the first path of `saved` at or below one of `data_paths` that has been deleted from `home`.
fn find_deleted(home: &ConfinedDir, saved: &Listing, data_paths: &[String]) -> Option<PathBuf> {
    let current = list_tree(home);
    let nothing = BTreeSet::new();
    for (directory, saved_names) in saved {
        let names = current.get(directory).unwrap_or(&nothing);
        // A new file may have replaced the missing ones, as in a compaction.
        if !names.is_subset(saved_names) {
            continue;
        }
        for name in saved_names.difference(names) {
            let path = Path::new(directory).join(name);
            // A link may have replaced it.
            if data_paths.iter().any(|data| path.starts_with(data)) && !home.exists(&path).unwrap_or(true) {
                return Some(path);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Returns the path that counts as deleted after these paths of a home are removed and added.
    fn find_after(removed: &[&str], added: &[&str], data_path: &str) -> Option<String> {
        let temp = tempfile::tempdir().unwrap();
        let home = ConfinedDir::open(temp.path()).unwrap();
        for file in ["debug.log", "data/signed", "data/db/1.ldb", "data/db/2.ldb"] {
            fs::create_dir_all(temp.path().join(file).parent().unwrap()).unwrap();
            home.write(file, "", 0o600).unwrap();
        }
        let saved = list_tree(&home);
        for path in removed {
            home.remove_all(path).unwrap();
        }
        for path in added {
            home.write(path, "", 0o600).unwrap();
        }
        find_deleted(&home, &saved, &[data_path.to_owned()]).map(|path| path.display().to_string())
    }

    #[test]
    fn deleted_data_is_found_but_neither_a_compaction_nor_another_file() {
        for (removed, added, data_path, expected) in [
            (&[][..], &[][..], "", None),
            (&["data", "debug.log"], &[], "", Some("data")),
            (&["data"], &["data.tar"], "data", Some("data/db")),
            (&["data"], &[], "data/db", Some("data/db")),
            (&["data/db/2.ldb"], &[], "data", Some("data/db/2.ldb")),
            (&["data/db/1.ldb", "data/db/2.ldb"], &["data/db/3.ldb"], "data", None),
            (&["debug.log"], &[], "data", None),
            (&["debug.log"], &[], "", Some("debug.log")),
        ] {
            assert_eq!(
                find_after(removed, added, data_path).as_deref(),
                expected,
                "{removed:?}"
            );
        }
    }

    #[test]
    fn a_saved_home_must_keep_its_files_until_the_next_session_begins() {
        let temp = tempfile::tempdir().unwrap();
        let mut plan = trialnet_samples::plan("cometbft", 1, 0);
        let name = plan.network.nodes[0].name.clone();
        plan.network.data.from = Some(temp.path().to_owned());
        plan.network.data.heights = [(name.clone(), 5)].into();
        let check =
            || check_saved_homes(&plan, trialnet_chains::chain_by_name("cometbft")).map_err(|error| error.to_string());
        let session = crate::Session {
            run: "run".to_owned(),
            is_in_place: true,
        };
        let state = StateDir::lock(temp.path()).unwrap();
        state.begin(&session).unwrap();
        let home = StateDir::homes(temp.path()).join(&name).join(HOME);
        fs::create_dir_all(home.join("data")).unwrap();
        let manifest = Manifest {
            plan: plan.clone(),
            ..crate::state_dir::tests::manifest(1)
        };
        state.save(&manifest).unwrap();
        assert_eq!(check(), Ok(()));

        fs::remove_dir(home.join("data")).unwrap();
        assert!(
            check()
                .unwrap_err()
                .ends_with(&format!("is missing from the home of {name}"))
        );
        state.begin(&session).unwrap();
        assert_eq!(check(), Ok(()));
        fs::remove_dir(home).unwrap();
        assert_eq!(check(), Err(format!("the home of {name} is missing")));
    }
}
