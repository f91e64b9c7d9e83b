//! Validates the parts that describe a process: its executable, ports, and the templates of its files and environment.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use trialnet_chain::definition::host_files::{MAX_SIZE, list_files};
use trialnet_chain::{P2P, RPC};
use trialnet_files::template_text;
use trialnet_files::text::{self, MAX_TEMPLATE, MAX_TOML};
use trialnet_model::Corrupt;
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::template_text::TemplateText;
use trialnet_model::definition::{Component, Executable, FileSource, Handshake, Port};
use trialnet_model::plan::binary::Download;
use trialnet_template::{PLACEHOLDER, Variables};

use super::reporter::Reporter;
use super::template::check_template;
use crate::diag::{Problem, Span};
use crate::raw::{self, At, FileContent, Named, OptionalKey as _};
use crate::source::Source;

/// The help for a program that has an image but no binary, on a backend that runs no images.
pub(super) const IMAGE_ONLY_HELP: &str = "to run the image with Docker and kind, add \
    `--backend kubernetes --create --cluster trialnet` to `trialnet run` or `chain check`; \
     later runs reuse that cluster. To run it as a local process, set `binary`";

/// The help for a directory in the place of a file.
const DIRECTORY_HELP: &str = "name a file; `inputs` in a chain definition and `data` in a group copy a directory";

/// Resolves a path from the directory of the file that contains it, which may be a chain definition.
pub(super) fn resolve_path(path: &At<String>, out: &Reporter<'_>) -> PathBuf {
    out.source.resolve(path, &path.at)
}

/// Reads a TOML file, so that diagnostics can point into it.
pub(super) fn include_file<'a>(path: &At<String>, out: &mut Reporter<'a>) -> Option<&'a Source> {
    include_within(path, MAX_TOML, out)
}

/// Like [`include_file`], for a template, which may be larger.
pub(super) fn include_template<'a>(path: &At<String>, out: &mut Reporter<'a>) -> Option<&'a Source> {
    include_within(path, MAX_TEMPLATE, out)
}

fn include_within<'a>(path: &At<String>, limit: u64, out: &mut Reporter<'a>) -> Option<&'a Source> {
    let resolved = resolve_path(path, out);
    let error = match out.source.include(&resolved, limit) {
        Ok(file) => return Some(file),
        Err(error) => error,
    };
    let help = match error.kind() {
        ErrorKind::IsADirectory => DIRECTORY_HELP,
        ErrorKind::InvalidData => "convert it in your editor, or with `iconv -f ENCODING -t UTF-8`",
        ErrorKind::FileTooLarge => {
            "name a smaller file; the page \"Limits and platforms\" of the book lists all limits"
        }
        _ => "a relative path starts at the directory of the file that contains it",
    };
    let message = format!("cannot read {}: {error}", out.source.shown(&resolved).display());
    out.reject(code::UNREADABLE, &path.at, message, "unreadable", help)
}

/// Reads a template for the plan, which stores only a reference to the file.
pub(super) fn refer_to_template(path: &At<String>, out: &mut Reporter<'_>) -> Option<TemplateText> {
    let file = include_template(path, out)?;
    Some(template_text::refer_to(
        Path::new(&to_absolute_template(path, out).value),
        file.text(),
    ))
}

/// Returns the template of a file, with its span in the file that holds the text.
pub(super) fn file_template(content: &At<FileContent>, out: &mut Reporter<'_>) -> Option<At<String>> {
    match &content.value {
        FileContent::Text(text) => Some(content.with(text.clone())),
        FileContent::From(path) => Some(include_template(path, out)?.spanned_text()),
    }
}

/// Returns the template of the absolute path of a file that is copied rather than rendered: one that is not text, is
/// too large for a template, or whose path is itself a template.
fn find_copied_file(content: &FileContent, out: &Reporter<'_>) -> Option<At<String>> {
    let FileContent::From(path) = content else { return None };
    let is_copied = path.contains("{{") || is_data_file(&resolve_path(path, out), out);
    is_copied.then(|| to_absolute_template(path, out))
}

/// Returns whether `path` is a regular file that cannot be a template.
fn is_data_file(path: &Path, out: &Reporter<'_>) -> bool {
    let error = out.source.include(path, MAX_TEMPLATE).err();
    path.is_file()
        && error.is_some_and(|error| matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::FileTooLarge))
}

/// Warns if the file at `path`, which cannot be a template, looks like one or like text in another encoding.
fn warn_of_unrendered_text(path: &At<String>, out: &mut Reporter<'_>) {
    let resolved = Path::new(&path.value);
    let Ok(bytes) = text::open(resolved).and_then(|file| text::read_bytes(file, MAX_SIZE)) else {
        return;
    };
    let has_expression = !bytes.contains(&0) && String::from_utf8_lossy(&bytes).contains("{{");
    if !has_expression && !text::has_other_encoding(&bytes) {
        return;
    }
    if let Err(reason) = text::read(resolved, MAX_TEMPLATE) {
        let message = format!("{path} is copied without being rendered: {reason}");
        let help = "to copy it unchanged without this warning, make the path a template: end it with `{{ '' }}`";
        out.warn(
            Problem::new(code::TEMPLATE, &path.at, message)
                .label("not a template")
                .help(help),
        );
    }
}

/// Resolves the template of a path on the host.
pub(super) fn to_absolute_template(path: &At<String>, out: &Reporter<'_>) -> At<String> {
    let absolute = std::path::absolute(resolve_path(path, out)).unwrap_or_default();
    path.with(absolute.display().to_string())
}

/// Returns whether a `files` table copies a file, which may be another one for each node.
pub(super) fn copies_files(files: Option<&At<Named<FileContent>>>, out: &Reporter<'_>) -> bool {
    let mut contents = files.into_iter().flat_map(|files| &files.value.0);
    contents.any(|(_, content)| find_copied_file(content, out).is_some())
}

/// Validates the paths of a `files` table, and returns the sources by path. See `check_files`.
pub(super) fn file_sources(
    files: Option<&At<Named<FileContent>>>,
    out: &mut Reporter<'_>,
) -> BTreeMap<String, FileSource> {
    let mut sources = BTreeMap::new();
    for (path, content) in files.into_iter().flat_map(|files| &files.value.0) {
        check_home_path(path, out);
        let source = match (find_copied_file(content, out), &content.value) {
            (Some(from), _) => {
                warn_of_unrendered_text(&from, out);
                Some(FileSource::Copy { from: from.value })
            }
            (None, FileContent::From(path)) => refer_to_template(path, out).map(FileSource::Template),
            (None, FileContent::Text(text)) => Some(text.as_str().into()),
        };
        sources.extend(source.map(|source| (path.value.clone(), source)));
    }
    sources
}

/// Renders the template of an absolute path on the host, and returns the path if its files can be copied.
pub(super) fn check_host_path(path: &At<String>, variables: &Variables, out: &mut Reporter<'_>) -> Option<PathBuf> {
    let rendered = check_template(&path.at, variables.render(path), out)?;
    let rendered = PathBuf::from(Some(rendered).filter(|text| !text.contains(PLACEHOLDER))?);
    let Err(error) = list_files(&rendered) else {
        return Some(rendered);
    };
    let help = "a relative path starts at the directory of the file that contains it";
    out.reject(code::UNREADABLE, &path.at, error.to_string(), "cannot be copied", help)
}

/// Reports a path that leads out of the home directory.
pub(super) fn check_home_path(path: &At<String>, out: &mut Reporter<'_>) {
    if !Corrupt::is_path(path) {
        let message = format!("\"{path}\" is not a path inside the home directory");
        let help = "use a relative path, for example \"config/genesis.json\"";
        out.report(code::DEFINITION, &path.at, message, "invalid path", help);
    }
}

/// Reports the templates of a `files` table that cannot be rendered with `variables`.
pub(super) fn check_files(files: Option<&At<Named<FileContent>>>, variables: &Variables, out: &mut Reporter<'_>) {
    for (_, content) in files.into_iter().flat_map(|files| &files.value.0) {
        check_file(content, variables, out);
    }
}

/// Like [`check_files`], for one file.
pub(super) fn check_file(content: &At<FileContent>, variables: &Variables, out: &mut Reporter<'_>) {
    if let Some(from) = find_copied_file(content, out) {
        if let Some(directory) = check_host_path(&from, variables, out).filter(|path| path.is_dir()) {
            let message = format!("{} is a directory", directory.display());
            out.report(code::UNREADABLE, &from.at, message, "not a file", DIRECTORY_HELP);
        }
    } else if let Some(template) = file_template(content, out) {
        check_template(&template.at, variables.render(&template), out);
    }
}

/// Reports the templates of an `env` table that cannot be rendered with `variables`.
pub(super) fn check_env(env: Option<&At<Named<String>>>, variables: &Variables, out: &mut Reporter<'_>) {
    for (_, template) in env.into_iter().flat_map(|env| &env.value.0) {
        check_template(&template.at, variables.render(template), out);
    }
}

/// Reports the templates of a component that cannot be rendered with `variables`.
pub(super) fn check_component(component: &raw::Component, variables: &Variables, out: &mut Reporter<'_>) {
    if let Some(args) = &component.args {
        check_template(&args.at, variables.render_args(args), out);
    }
    check_env(component.env.as_ref(), variables, out);
}

/// Validates a component, except for its templates. It may lack a program; see `require_executable`.
pub(super) fn validate_component(name: &At<String>, component: &raw::Component, out: &mut Reporter<'_>) -> Component {
    out.check_name("component name", name, 20);
    let keys = &component.executable;
    let executable = validate_executable(keys, out);
    let source = (keys.binary.value().or_else(|| executable.binary.clone())).or(keys.image.value());
    let file_name = source.and_then(|source| source.rsplit('/').next().map(str::to_owned));
    let ports = component.ports.iter().flat_map(|ports| &ports.value.0);
    let ports = ports.map(|(name, port)| (name.value.clone(), validate_port(name, &port.value.0, out)));
    Component {
        ports: ports.collect(),
        name: name.value.clone(),
        executable,
        version: (component.version.value().or(file_name)).unwrap_or_else(|| "default".to_owned()),
        args: component.args.value().unwrap_or_default(),
        env: Named::to_map(component.env.as_ref()),
        wildcard_bind: component.wildcard_bind.value().unwrap_or_default(),
        ..Component::default()
    }
}

/// Validates the keys that select a program. On Kubernetes, an image takes precedence over a binary.
pub(super) fn validate_executable(keys: &raw::Executable, out: &mut Reporter<'_>) -> Executable {
    out.require_non_empty(&[&keys.binary, &keys.image, &keys.program]);
    // Like a built-in version, a built-in definition uses its image only if the host lacks the binary.
    let has_image = keys
        .image
        .as_ref()
        .is_some_and(|image| !out.source.file_at(&image.at).is_builtin);
    let uses_image = has_image && out.options.backend.properties().runs_images;
    let download = validate_download(keys, out);
    let user = out.number_in_range(&keys.user, "user", 1, 2_147_483_647);
    let mut executable = Executable {
        binary: None,
        download: None,
        image: keys.image.value(),
        replaced_binary: None,
        program: keys.program.value(),
        inherits_program: false,
        user: user.and_then(|user| u32::try_from(user).ok()),
    };
    if uses_image {
        let name = keys.binary.as_ref().and_then(|binary| binary.rsplit('/').next());
        executable.replaced_binary = name.map(str::to_owned);
    } else if let Some(download) = download {
        executable.binary = Some(
            keys.binary
                .value()
                .unwrap_or_else(|| download.program_name().to_owned()),
        );
        executable.download = Some(Box::new(download));
    } else if let Some(binary) = &keys.binary
        && binary.contains('/')
        && let Ok(path) = std::path::absolute(resolve_path(binary, out))
    {
        executable.binary = Some(path.display().to_string());
    } else {
        // A name without a slash is looked up on PATH.
        executable.binary = keys.binary.value();
    }
    executable
}

/// Validates `url` and `sha256`. Also returns an invalid download, so that its binary is not reported as missing.
fn validate_download(keys: &raw::Executable, out: &mut Reporter<'_>) -> Option<Download> {
    const CHECKSUM_HELP: &str = "copy `sha256` from the publisher's checksums, or from the output of `sha256sum FILE`";
    let Some(url) = &keys.url else {
        if keys.present.has("url") {
            return None;
        }
        let at = keys.sha256.key_span()?;
        let help = "add the `url` of the file, or remove `sha256`";
        return out.reject(code::DOWNLOAD, at, "`sha256` requires `url`", "no effect", help);
    };
    let location = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    if location.is_none_or(|rest| rest.is_empty() || rest.starts_with('/') || rest.contains(char::is_whitespace)) {
        let message = format!("\"{url}\" is not an HTTP or HTTPS URL");
        let help = "write `https://HOST/PATH`; for a file on this host, use `binary` without `url`";
        out.report(code::DOWNLOAD, &url.at, message, "invalid URL", help);
    }
    let (plain_url, in_url) = split_checksum(url);
    if let Some((sha256, in_url)) = keys.sha256.as_ref().zip(in_url)
        && !sha256.eq_ignore_ascii_case(in_url)
    {
        let message = "`sha256` differs from the checksum in `url`";
        out.report(
            code::DOWNLOAD,
            &sha256.at,
            message,
            "another checksum",
            "remove `sha256`, or correct one of them",
        );
    }
    if !keys.present.has("sha256") && in_url.is_none() {
        out.report(
            code::DOWNLOAD,
            &url.key,
            "`url` requires `sha256`",
            "unverified download",
            CHECKSUM_HELP,
        );
    }
    if let Some(sha256) = &keys.sha256
        && hex::decode_to_slice(&sha256.value, &mut [0; 32]).is_err()
    {
        let message = "`sha256` must be 64 hex digits";
        out.report(code::DOWNLOAD, &sha256.at, message, "invalid checksum", CHECKSUM_HELP);
    }
    if let Some(binary) = &keys.binary
        && !Corrupt::is_path(binary.trim_start_matches("./"))
    {
        let message = format!("\"{binary}\" is not a path inside the archive");
        let help = "with `url`, `binary` names a downloaded file, such as \"bin/noded\"; it can usually be omitted";
        out.report(code::DOWNLOAD, &binary.at, message, "invalid path", help);
    }
    let sha256 = keys.sha256.value().or(in_url.map(str::to_owned));
    Some(Download {
        url: plain_url,
        sha256: sha256.unwrap_or_default().to_ascii_lowercase(),
        file: keys.binary.value(),
    })
}

/// Splits a URL as Cosmovisor does: into the URL without its parameter `checksum`, which is not meant for the server,
/// and the hex digits of that checksum if it is a SHA-256.
fn split_checksum(url: &str) -> (String, Option<&str>) {
    let Some((location, query)) = url.split_once('?') else {
        return (url.to_owned(), None);
    };
    let (checksums, others): (Vec<_>, Vec<_>) = query.split('&').partition(|pair| pair.starts_with("checksum="));
    let digits = checksums.first().map(|pair| {
        let value = pair.trim_prefix("checksum=").trim_prefix("sha256");
        value.trim_prefix(':').trim_prefix("%3A").trim_prefix("%3a")
    });
    let digits = digits.filter(|digits| hex::decode_to_slice(digits, &mut [0; 32]).is_ok());
    let separator = if others.is_empty() { "" } else { "?" };
    (format!("{location}{separator}{}", others.join("&")), digits)
}

/// Reports an executable that the backend cannot run. `subject` names its owner, such as ``component `node` ``.
pub(super) fn require_executable(
    code: &'static str,
    executable: &Executable,
    subject: &str,
    span: &Span,
    out: &mut Reporter<'_>,
) {
    let backend = out.options.backend.properties();
    let (message, help) = match (&executable.binary, &executable.image) {
        (None, Some(_)) if !backend.runs_images => (
            format!(
                "{subject} has only an image, which the {} backend cannot run",
                backend.title
            ),
            IMAGE_ONLY_HELP,
        ),
        (None, None) => (
            format!("{subject} has no binary or image"),
            "add `binary = \"…\"` with a name on PATH or a path",
        ),
        _ => return,
    };
    out.report(code, span, message, "nothing to run", help);
}

fn validate_port(name: &At<String>, port: &raw::PortTable, out: &mut Reporter<'_>) -> Port {
    // Kubernetes limits port names to 15 characters.
    out.check_name("port name", name, 15);
    let number = out.number_in_range(&port.number, name, 1, 65_535);
    let peer = port.peer.value().unwrap_or(name.value == P2P);
    if peer
        && name.value == RPC
        && let Some(at) = port.peer.key_span()
    {
        let message = "`rpc` cannot be a peer port, because clients connect to it without the link proxies";
        let help = "make the node listen for its peers on a second port, and name that port `p2p`";
        out.report(code::DEFINITION, at, message, "not allowed on `rpc`", help);
    }
    let handshake = port.handshake.as_ref().and_then(|text| {
        if !peer {
            let message = "`handshake` only applies to a peer port";
            let help = "add `peer = true`";
            return out.reject(code::DEFINITION, &text.key, message, "no effect", help);
        }
        match text.strip_prefix("0x").map(hex::decode) {
            None if text.value == "rlpx" => Some(Handshake::Rlpx),
            None => Some(Handshake::Bytes(text.as_bytes().to_vec())),
            Some(Ok(bytes)) => Some(Handshake::Bytes(bytes)),
            Some(Err(error)) => {
                let message = format!("invalid hex string \"{text}\": {error}");
                let help = "write `0x` followed by two hex digits per byte, or plain text without the prefix";
                out.reject(code::DEFINITION, &text.at, message, "invalid hex data", help)
            }
        }
    });
    Port {
        number: number.and_then(|number| u16::try_from(number).ok()).unwrap_or_default(),
        peer,
        handshake,
    }
}
