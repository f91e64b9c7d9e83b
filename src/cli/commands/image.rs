//! `trialnet image`: writes an image archive, for clusters that trialnet cannot load images into.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use trialnet_kubernetes::image::{self, BuiltImage, Platform};
use trialnet_model::Provider;
use trialnet_model::error::{Context, InfraCode};
use trialnet_report::exit;
use trialnet_report::ui::Ui;

use crate::error::CommandError;

#[derive(Clone, Debug, Args)]
pub(crate) struct ImageArgs {
    /// The binary to package with its shared libraries: a path, or a name on PATH [default: the trialnet agent, which
    /// runs in every pod].
    #[arg(value_hint = ValueHint::AnyPath)]
    binary: Option<PathBuf>,

    /// The file name of the binary inside the image [default: its file name on this host].
    #[arg(long = "as", value_name = "NAME", requires = "binary")]
    binary_name: Option<String>,

    /// The CPU architecture of the image with the trialnet agent (the helper that runs in every pod) [default: that of
    /// this host].
    #[arg(long, value_parser = ["amd64", "arm64"], conflicts_with_all = ["binary", "binary_name"])]
    arch: Option<String>,

    /// The image name [default: trialnet.local/BINARY, tagged with a content hash].
    #[arg(long, value_name = "REGISTRY/NAME:TAG", value_parser = parse_image_name)]
    name: Option<String>,

    /// The archive to write, for use with `docker load`, `skopeo` or `kind load image-archive`.
    #[arg(long, short, value_name = "FILE.tar", value_hint = ValueHint::FilePath)]
    output: PathBuf,
}

/// Writes the image archive of the given binary, or else of the trialnet agent. `exe` is the running executable.
pub(super) fn run(args: &ImageArgs, ui: &Ui, exe: &Path) -> Result<u8, CommandError> {
    let mut built = match &args.binary {
        Some(binary) => image::from_binary(binary, args.binary_name.as_deref(), "")?,
        None => {
            let arch = args.arch.clone().unwrap_or(Platform::assume(Provider::Existing).arch);
            image::from_agent(&image::find_agent(exe, &arch)?)?
        }
    };
    if let Some(name) = &args.name {
        built = built.with_tag(name.clone());
    }
    write_archive(&built, &args.output).context(InfraCode::Io, format!("cannot write {}", args.output.display()))?;
    ui.out(&usage_hint(args, &built));
    Ok(exit::PASSED)
}

/// Writes the archive atomically.
fn write_archive(built: &BuiltImage, path: &Path) -> io::Result<()> {
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".draft");
    let temp_path = Path::new(&temp_path);
    let write = || {
        let mut out = BufWriter::new(File::create(temp_path)?);
        built.write(&mut out)?;
        out.into_inner().map_err(io::IntoInnerError::into_error)?.flush()?;
        std::fs::rename(temp_path, path)
    };
    // After a failure, the temporary file may not exist.
    write().inspect_err(|_| drop(std::fs::remove_file(temp_path)))
}

fn usage_hint(args: &ImageArgs, built: &BuiltImage) -> String {
    let (file, name) = (args.output.display(), &built.tag);
    let setting = if args.binary.is_some() {
        format!("[versions.\"…\"] image = \"{name}\"")
    } else {
        format!("[backend.kubernetes] agent_image = \"{name}\"")
    };
    format!(
        "wrote {file}: image {name}, containing {}\ndocker load --input {file} && docker push {name}    or: skopeo \
         copy docker-archive:{file} docker://{name}\nin the scenario: {setting}",
        built.program
    )
}

/// Parses an image name. A tag is required, so that the reference is unambiguous.
fn parse_image_name(text: &str) -> Result<String, &'static str> {
    let (path, tag) = text
        .rsplit_once(':')
        .filter(|(_, tag)| !tag.contains('/'))
        .ok_or("missing tag; expected REGISTRY/NAME:TAG")?;
    // https://github.com/distribution/reference: a host may have a port, path components are in lower case.
    let (host, rest) = path.split_once('/').unwrap_or(("", path));
    let host_good = host.chars().all(|c| c.is_ascii_alphanumeric() || "-.:_".contains(c));
    let lower = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-._".contains(c);
    let rest_good = rest.split('/').all(|part| !part.is_empty() && part.chars().all(lower));
    let tag_good = !tag.is_empty() && tag.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if host_good && rest_good && tag_good && !path.starts_with('/') {
        Ok(text.to_owned())
    } else {
        Err("expected REGISTRY/NAME:TAG with a lower-case path")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_name_requires_tag() {
        for good in [
            "trialnet:1",
            "registry.example/trialnet:0.1.0",
            "127.0.0.1:5000/a/b_c:x-1",
            "team/chain:V2",
        ] {
            assert_eq!(parse_image_name(good).as_deref(), Ok(good));
        }
        for bad in [
            "trialnet",
            "127.0.0.1:5000/trialnet",
            "x/Upper:1",
            "x/a b:1",
            "/a:1",
            "x//a:1",
            "a:",
            ":1",
            "a:b/c",
        ] {
            assert!(parse_image_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn writes_archive_or_reports_write_error() {
        let dir = tempfile::tempdir().unwrap();
        let args = ImageArgs {
            arch: None,
            binary: Some("/bin/sh".into()),
            binary_name: Some("shell".into()),
            name: Some("here/shell:1".into()),
            output: dir.path().join("shell.tar"),
        };
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        run(&args, &ui, Path::new("/no/such")).unwrap();
        assert!(
            captured.out().contains("image = \"here/shell:1\""),
            "{}",
            captured.out()
        );
        assert!(captured.out().contains("/usr/local/bin/shell"), "{}", captured.out());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        let args = ImageArgs {
            output: dir.path().join("no/such/shell.tar"),
            ..args
        };
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        assert_eq!(
            run(&args, &ui, Path::new("/no/such")).unwrap_err().print(&ui),
            exit::INFRASTRUCTURE
        );
        assert!(
            captured.err().contains("cannot write") && captured.err().contains("shell.tar"),
            "{}",
            captured.err()
        );
    }
}
