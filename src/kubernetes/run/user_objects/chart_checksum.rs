//! Computes the checksum of a local chart.

use std::io;
use std::path::Path;

use sha2::{Digest as _, Sha256};
use trialnet_model::error::{Context as _, InfraCode, InfraError};

/// The files that Helm renders. The chart's directory may hold others, such as the run's own.
const RENDERED: [&str; 6] = [
    "Chart.yaml",
    "values.yaml",
    "values.schema.json",
    "templates/**/*",
    "charts/**/*",
    "crds/**/*",
];

/// Returns the checksum of the directory or archive that `reference` names; `None` if the chart is remote.
pub(super) fn checksum_chart(reference: &str) -> Result<Option<String>, InfraError> {
    if !Path::new(reference).is_absolute() {
        return Ok(None);
    }
    let checksum = checksum_files(reference).context(InfraCode::Helm, "cannot read the chart")?;
    Ok(Some(checksum))
}

fn checksum_files(chart: &str) -> io::Result<String> {
    let root = glob::Pattern::escape(chart);
    let mut checksum = Sha256::new();
    for pattern in RENDERED.map(|files| format!("{root}/{files}")).iter().chain([&root]) {
        for path in glob::glob(pattern).map_err(io::Error::other)? {
            let path = path.map_err(io::Error::other)?;
            if path.is_file() {
                checksum.update(path.as_os_str().as_encoded_bytes());
                checksum.update(Sha256::digest(fs_err::read(&path)?));
            }
        }
    }
    Ok(hex::encode(checksum.finalize()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_that_helm_renders_change_the_checksum() {
        let chart = tempfile::Builder::new().prefix("chart[1]").tempdir().unwrap();
        fs_err::create_dir_all(chart.path().join("templates/node")).unwrap();
        let write = |file: &str, text: &str| {
            fs_err::write(chart.path().join(file), text).unwrap();
            checksum_chart(chart.path().to_str().unwrap()).unwrap().unwrap()
        };
        let first = write("templates/node/pod.yaml", "a");
        assert_eq!(write("report.json", "{}"), first);
        assert_ne!(write("templates/node/pod.yaml", "b"), first);
        assert_eq!(write("templates/node/pod.yaml", "a"), first);
        assert_ne!(write("values.yaml", ""), first);
        assert_eq!(checksum_chart("oci://registry.example/node").unwrap(), None);
    }
}
