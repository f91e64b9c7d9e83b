//! Unpacks generated archives into a home, and then performs every operation that trialnet has on a home.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use tar::EntryType;
use trialnet_files::archive::{self, Selection};
use trialnet_files::confined::ConfinedDir;
use trialnet_model::definition::spec::WritePolicy;
use trialnet_model::fault::volume::{Damage, SnapshotOp};

use crate::data::{corrupt, files, large_files, snapshots};

/// The content of the files outside the home.
const SECRET: &str = "a file of the user";
/// The parent of the home. It is deep enough that no chain of generated paths is likely to leave the sandbox.
const PARENT: &str = "1/2/3/4/5/6/7/8";
/// Stands for the absolute path of [`PARENT`].
const ABSOLUTE: &str = "/parent";

type Entry = (EntryType, String, String);

/// Generates paths from so few names that entries often repeat, replace and lead through each other.
fn path(hostile: u32) -> impl Strategy<Value = String> {
    let special = [
        "..",
        "..",
        ".",
        large_files::DIRECTORY,
        snapshots::SNAPSHOTS,
        "unpacked",
        "a.trialnet-next",
    ];
    let name = prop_oneof![30 => select(vec!["a", "b", "c"]), hostile => select(special.to_vec())];
    let start = prop_oneof![30 => Just(""), hostile => select(vec!["../", "/parent/", "/parent/home/"])];
    (start, prop::collection::vec(name, 1..4)).prop_map(|(start, names)| format!("{start}{}", names.join("/")))
}

/// Generates the target of a link that a node has created, which often is a file or a directory outside.
fn link_of_the_node() -> impl Strategy<Value = String> {
    let outside = select(vec!["..", "../a", "../b", "/parent/a", "/parent/b"]);
    prop_oneof![path(60), outside.prop_map(str::to_owned)]
}

fn entry() -> impl Strategy<Value = Entry> {
    let kind = prop_oneof![
        12 => Just(EntryType::Symlink),
        8 => Just(EntryType::Regular),
        6 => Just(EntryType::Directory),
        3 => Just(EntryType::Link),
        1 => select(vec![EntryType::Fifo, EntryType::Char, EntryType::Block]),
    ];
    (kind, path(1), path(8))
}

fn build_archive(entries: &[Entry], expand: impl Fn(&str) -> String) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (kind, name, target) in entries {
        // Unlike the header's setters, extensions accept any path.
        let (name, target) = (expand(name), expand(target));
        let paths = [("path", name.as_bytes()), ("linkpath", target.as_bytes())];
        builder.append_pax_extensions(paths).unwrap();
        let content = if kind.is_file() { "content" } else { "" };
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(*kind);
        header.set_mode(0o4777);
        header.set_mtime(1);
        header.set_size(content.len() as u64);
        header.set_cksum();
        builder.append(&header, content.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap()
}

/// Returns the paths in a tree, without following links or entering `skipped`.
fn walk(path: &Path, skipped: &Path) -> Vec<PathBuf> {
    let mut paths = vec![path.to_owned()];
    if path.symlink_metadata().unwrap().is_dir() {
        let children = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
        paths.extend(
            children
                .filter(|child| child != skipped)
                .flat_map(|child| walk(&child, skipped)),
        );
    }
    paths
}

/// Describes everything in `sandbox` except `home`.
fn describe_outside(sandbox: &Path, home: &Path) -> BTreeMap<PathBuf, String> {
    let describe = |path: PathBuf| {
        let metadata = path.symlink_metadata().unwrap();
        let attributes = (metadata.mode(), metadata.nlink(), metadata.modified().unwrap());
        let description = format!("{attributes:?} {:?}", fs::read(&path).ok());
        (path, description)
    };
    walk(sandbox, home).into_iter().map(describe).collect()
}

/// Performs each operation on `path`, and returns all that they have read. Any of them may fail.
fn operate_on(home: &Path, path: &str, stored: &Path) -> String {
    let volume = ConfinedDir::open(home).unwrap();
    let (paths, name) = (vec![path.to_owned()], "one".to_owned());
    let mut exported = snapshots::read(home, path).unwrap_or_default().into_bytes();
    if let Ok(selection) = Selection::new(ConfinedDir::open(home).unwrap(), &paths) {
        drop(selection.pack(Path::new(""), &mut exported));
    }
    let damage = Damage {
        file: path.to_owned(),
        sha256: hex::encode(<sha2::Sha256 as sha2::Digest>::digest(SECRET)),
        offsets: vec![0],
    };
    drop(corrupt::corrupt_files(home, &[damage]));
    drop(snapshots::copy(home, &SnapshotOp::Save { name: name.clone() }));
    let restore = SnapshotOp::Restore {
        name,
        signed: paths.clone(),
    };
    let (file, text) = (path.to_owned(), "text".to_owned());
    for policy in [WritePolicy::Once, WritePolicy::Always, WritePolicy::Absent] {
        drop(files::write(&volume, path.as_ref(), policy, true, || Ok("text")));
    }
    drop(large_files::install(
        stored,
        &volume,
        path.as_ref(),
        WritePolicy::Always,
    ));
    for op in [
        restore.clone(),
        SnapshotOp::Pack { paths: paths.clone() },
        SnapshotOp::Unpack { paths: paths.clone() },
        SnapshotOp::Write { file, text },
    ] {
        drop(snapshots::copy(home, &op));
    }
    drop(snapshots::wipe(home, &paths));
    drop(snapshots::copy(home, &restore));
    String::from_utf8_lossy(&exported).into_owned()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: trialnet_testutil::suite::repetitions(100, 300) as u32,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn nothing_outside_the_home_is_changed_or_read(
        links_of_the_node in prop::collection::vec((path(4), link_of_the_node()), 0..3),
        entries in prop::collection::vec(entry(), 0..7),
        mut paths in prop::collection::vec(path(2), 1..3),
    ) {
        let sandbox = tempfile::tempdir().unwrap();
        let parent = sandbox.path().canonicalize().unwrap().join(PARENT);
        let (home, stored) = (parent.join("home"), parent.join("data.tar"));
        let expand = |path: &str| path.replace(ABSOLUTE, parent.to_str().unwrap());
        let outside = ConfinedDir::create(&parent).unwrap();
        for file in ["a", "b/a", "b/b/a", "b/c", "unpacked"] {
            outside.write(file, SECRET, 0o600).unwrap();
        }
        let bytes = build_archive(&entries, expand);
        fs::write(&stored, &bytes).unwrap();
        let volume = ConfinedDir::create(&home).unwrap();
        // An old time shows a change even within the resolution of the clock.
        for path in walk(&parent, &home) {
            fs::File::open(path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        let before = describe_outside(sandbox.path(), &home);

        for (link, target) in &links_of_the_node {
            let name = link.rsplit('/').next().unwrap();
            drop(symlink(expand(target), home.join(name)));
            paths = [vec![name.to_owned(), format!("{name}/a")], paths].concat();
        }
        let unpacked = large_files::install(&stored, &volume, "data.tar".as_ref(), WritePolicy::Unpack);
        if links_of_the_node.is_empty() {
            let checked = archive::check(std::io::Cursor::new(&bytes));
            prop_assert_eq!(unpacked.map_err(|error| error.to_string()), checked.map_err(|error| error.to_string()));
            for path in walk(&home, &parent) {
                let metadata = path.symlink_metadata().unwrap();
                prop_assert!(metadata.is_dir() || metadata.is_symlink() || metadata.mode() & !0o777 == 0o100_000);
                prop_assert!(!path.canonicalize().is_ok_and(|real| !real.starts_with(&home)), "{:?}", path);
            }
        }
        for path in &paths {
            prop_assert!(!operate_on(&home, &expand(path), &stored).contains(SECRET));
        }
        prop_assert_eq!(describe_outside(sandbox.path(), &home), before);
    }
}
