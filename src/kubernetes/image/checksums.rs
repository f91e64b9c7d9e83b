//! Maps the checksum of a binary in a built image, which lacks its symbols, to that of the file that users publish.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Mutex;

use trialnet_host::binary::running::checksum;
use trialnet_model::sync::lock;

use super::elf::FilePrefix;

/// The binaries from which this process has built images, by [`FilePrefix::version`].
static BINARIES: Mutex<BTreeMap<String, Binary>> = Mutex::new(BTreeMap::new());

struct Binary {
    part: FilePrefix,
    /// The SHA-256 of `part` and of the whole file, once they have been needed.
    checksums: Option<(String, String)>,
}

pub(super) fn remember(part: &FilePrefix) -> io::Result<()> {
    lock(&BINARIES).entry(part.version()?).or_insert_with(|| Binary {
        part: part.clone(),
        checksums: None,
    });
    Ok(())
}

/// Replaces each of the `checksums` that is that of a copy in a built image with that of its original. Blocks.
pub(crate) fn of_originals(mut checksums: BTreeSet<String>) -> BTreeSet<String> {
    for binary in lock(&BINARIES).values_mut() {
        if binary.checksums.is_none()
            && let Ok(copy) = checksum(binary.part.read())
            && let Ok(original) = checksum(binary.part.read_whole_file())
        {
            binary.checksums = Some((copy, original));
        }
        if let Some((copy, original)) = &binary.checksums
            && checksums.remove(copy)
        {
            checksums.insert(original.clone());
        }
    }
    checksums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_of_a_copy_becomes_that_of_its_file() {
        let path = std::path::Path::new("/bin/sh");
        let part = super::super::elf::open(path).unwrap().part;
        remember(&part).unwrap();
        let (copy, file) = (
            checksum(part.read()).unwrap(),
            checksum(&std::fs::read(path).unwrap()[..]).unwrap(),
        );
        assert_ne!(copy, file);
        assert_eq!(
            of_originals([copy, "other".to_owned()].into()),
            [file, "other".to_owned()].into()
        );
    }
}
