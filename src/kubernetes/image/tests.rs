use std::fs;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use trialnet_testutil::HANG_GUARD;

use super::*;

/// Returns the unpacked layer of an image, and the bytes of the archive.
fn unpack(image: &BuiltImage) -> (tempfile::TempDir, Vec<u8>) {
    let mut bytes = Vec::new();
    image.write(&mut bytes).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut archive = tar::Archive::new(bytes.as_slice());
    let mut names = Vec::new();
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let name = entry.path().unwrap().to_string_lossy().into_owned();
        if name.ends_with("layer.tar") {
            let mut layer = tar::Archive::new(&mut entry);
            layer.set_preserve_permissions(true);
            layer.unpack(dir.path()).unwrap();
        }
        names.push(name);
    }
    assert_eq!(names.len(), 2 + image.layers.len(), "{names:?}");
    (dir, bytes)
}

/// Runs a binary that this process has just written.
///
/// Retries on ETXTBSY: a process that a parallel test has forked holds the file open until it calls exec.
fn run_unpacked(command: &mut Command) -> Output {
    let deadline = Instant::now() + HANG_GUARD.duration();
    loop {
        match command.output() {
            Err(error) if error.kind() == std::io::ErrorKind::ExecutableFileBusy && Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(10));
            }
            output => return output.unwrap(),
        }
    }
}

/// Compiles C code with `cc`, which building this crate requires as well.
fn cc(dir: &Path, out: &str, source: &str, args: &[&str]) -> PathBuf {
    let (code, out) = (dir.join("code.c"), dir.join(out));
    fs::create_dir_all(out.parent().unwrap()).unwrap();
    fs::write(&code, source).unwrap();
    let built = Command::new("cc")
        .arg(&code)
        .arg("-o")
        .arg(&out)
        .args(args)
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    out
}

#[test]
fn trialnet_is_truncated_and_runs_from_its_directory() {
    let exe = std::env::current_exe().unwrap();
    let (root, _) = unpack(&from_agent(&exe).unwrap());
    let inside = |path: &str| root.path().join(path.trim_start_matches('/'));
    let size = |path: &Path| fs::metadata(path).unwrap().len();
    let (whole, cut) = (size(&exe), size(&inside("/trialnet/bin/trialnet")));
    assert!(cut < whole, "{cut} of {whole} bytes: a test binary has debug sections");
    // The scripts name absolute paths.
    for script in [AGENT_PATH, "/trialnet/bin/lib:/start"].map(inside) {
        let text = fs::read_to_string(&script).unwrap();
        fs::write(script, text.replace(AGENT_DIR, inside(AGENT_DIR).to_str().unwrap())).unwrap();
    }
    let ld = inside("/trialnet/bin/ld.so");
    let launcher = loader::launcher(elf::open(&exe).unwrap().arch, ld.to_str().unwrap());
    fs::write(inside("/trialnet/bin/launcher"), launcher).unwrap();
    let mut list_libraries = Command::new(&ld);
    list_libraries.arg("--library-path").arg(inside("/trialnet/bin/lib"));
    let libraries = run_unpacked(list_libraries.arg("--list").arg(inside("/trialnet/bin/trialnet")));
    let libc = inside("/trialnet/bin/lib/libc.so.6").display().to_string();
    assert!(
        String::from_utf8_lossy(&libraries.stdout).contains(&libc),
        "{libraries:?}"
    );
    assert!(!String::from_utf8_lossy(&fs::read(&ld).unwrap()).contains("/etc/ld.so.preload"));

    // Like the libraries of another C library, this one needs a symbol that the host lacks.
    let source = "extern int absent; int *use = &absent;";
    let library = cc(root.path(), "alloc.so", source, &["-shared", "-fPIC"]);
    let listed = run_unpacked(
        Command::new(inside(AGENT_PATH))
            .args(["--list", "image::tests"])
            .env("LD_PRELOAD", library),
    );
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    assert!(
        listed.contains("trialnet_is_truncated_and_runs_from_its_directory"),
        "{listed}"
    );
}

#[test]
fn a_static_agent_is_the_only_file_in_its_directory() {
    let dir = tempfile::tempdir().unwrap();
    let exe = cc(dir.path(), "agent", "void _start() {}", &["-static", "-nostdlib"]);
    let image = from_agent(&exe).unwrap();
    let files: Vec<_> = image.layers[0]
        .files
        .keys()
        .filter(|path| path.starts_with(AGENT_DIR))
        .collect();
    assert_eq!(files, [Path::new(AGENT_PATH)]);
}

#[test]
fn an_image_with_the_agent_shares_its_layer_and_changes_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let exe = cc(dir.path(), "program", "void _start() {}", &["-static", "-nostdlib"]);
    let (agent, plain) = (from_agent(&exe).unwrap(), from_binary(&exe, None, "").unwrap());
    let both = plain.clone().with_agent(&agent);
    assert_eq!(both.layers[0].digest, agent.layers[0].digest);
    let (root, _) = unpack(&both);
    for path in [AGENT_PATH, &both.program] {
        assert!(root.path().join(&path[1..]).is_file(), "{path}");
    }
    // The digest that this process has computed must not be used for the changed file.
    fs::write(&exe, [fs::read(&exe).unwrap(), vec![1]].concat()).unwrap();
    assert_ne!(plain.with_agent(&from_agent(&exe).unwrap()).tag, both.tag);
}

#[test]
fn same_binary_gives_same_image() {
    let dir = tempfile::tempdir().unwrap();
    let exe = cc(dir.path(), "a/Some_Program--1.0", "int main() { return 7; }", &[]);
    let first = from_binary(&exe, None, "").unwrap();
    let copy = dir.path().join("b").join(exe.file_name().unwrap());
    fs::create_dir(copy.parent().unwrap()).unwrap();
    fs::copy(&exe, &copy).unwrap();
    let second = from_binary(&copy, None, "").unwrap();
    assert_eq!(first.tag, second.tag);
    assert_eq!(unpack(&first).1, unpack(&second).1);
    let (name, sum) = first.tag.rsplit_once(':').unwrap();
    assert_eq!(name, "trialnet.local/some_program-1.0");
    assert!(sum.len() == 16 && sum.chars().all(|c| c.is_ascii_hexdigit()), "{sum}");
    let other = cc(dir.path(), "c/Some_Program--1.0", "int main() { return 8; }", &[]);
    assert_ne!(from_binary(&other, None, "").unwrap().tag, first.tag);
}

#[test]
fn image_has_a_user_and_tmp_directory() {
    let dir = tempfile::tempdir().unwrap();
    // Without libc, because not every distribution installs a static one.
    let exe = cc(dir.path(), "program", "void _start() {}", &["-static", "-nostdlib"]);
    let image = from_binary(&exe, None, "").unwrap();
    let (root, _) = unpack(&image);
    assert!(
        fs::read_to_string(root.path().join("etc/passwd"))
            .unwrap()
            .contains(":1000:1000:")
    );
    assert_eq!(
        fs::metadata(root.path().join("tmp")).unwrap().permissions().mode() & 0o7777,
        0o1777
    );
    assert!(
        !root.path().join("lib").exists() && !root.path().join("lib64").exists(),
        "it is static"
    );
    let config: serde_json::Value = serde_json::from_slice(&image.config()).unwrap();
    assert_eq!(config["config"]["User"], "1000:1000");
    assert_eq!(
        config["config"]["Entrypoint"],
        serde_json::json!(["/usr/local/bin/program"])
    );
}

/// Builds a binary that links `libone`, which links `libtwo`. Each library is in its own directory, given relative to
/// `$ORIGIN`.
fn build_with_libraries(dir: &Path, tags: &str, one: &[&str]) -> PathBuf {
    let dtags = format!("-Wl,{tags}");
    cc(
        dir,
        "lib/two/libtwo.so",
        "int two() { return 2; }",
        &["-shared", "-fPIC"],
    );
    let args = [&["-shared", "-fPIC", "-Llib/two", "-ltwo", &dtags], one].concat();
    cc(
        dir,
        "lib/libone.so",
        "int two(); int one() { return 40 + two(); }",
        &args,
    );
    let main = "int one(); int main() { return one(); }";
    let args = [
        "-Llib",
        "-lone",
        "-Wl,-rpath-link,lib/two",
        "-Wl,-rpath,$ORIGIN/../lib:$ORIGIN/../lib/two",
        &dtags,
    ];
    cc(dir, "bin/program", main, &args)
}

#[test]
fn libraries_are_found_through_rpath_and_runpath() {
    for (tags, one) in [
        // The library's RUNPATH names the directory of the other library.
        ("--enable-new-dtags", &["-Wl,-rpath,$ORIGIN/two"][..]),
        // The binary's RPATH applies to all of its dependencies.
        ("--disable-new-dtags", &[]),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let exe = build_with_libraries(dir.path(), tags, one);
        let ran = Command::new(&exe).status().unwrap();
        assert_eq!(ran.code(), Some(42), "{tags}: the host's loader finds the libraries");
        let (root, _) = unpack(&from_binary(&exe, None, "").unwrap());
        assert!(root.path().join("usr/local/bin/program").is_file());
        assert!(root.path().join("usr/local/lib/libone.so").is_file(), "{tags}");
        assert!(root.path().join("usr/local/lib/two/libtwo.so").is_file(), "{tags}");
        let ran = run_unpacked(&mut Command::new(root.path().join("usr/local/bin/program"))).status;
        assert_eq!(
            ran.code(),
            Some(42),
            "{tags}: the libraries keep their paths relative to the binary"
        );
    }
}

#[test]
fn runpath_does_not_apply_to_transitive_libraries() {
    let dir = tempfile::tempdir().unwrap();
    let exe = build_with_libraries(dir.path(), "--enable-new-dtags", &[]);
    let ran = Command::new(&exe).output().unwrap();
    assert!(!ran.status.success(), "the host's loader does not find it either");
    let error = from_binary(&exe, None, "").unwrap_err();
    assert_eq!(error.code().as_str(), "infra/image-binary");
    assert!(error.to_string().contains("libtwo.so"), "{error}");
}

#[test]
fn non_executables_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, content: &[u8]| {
        let path = dir.path().join(name);
        fs::write(&path, content).unwrap();
        path
    };
    let library = cc(dir.path(), "lib.so", "int f() { return 0; }", &["-shared", "-fPIC"]);
    for (path, message) in [
        (write("script", b"#!/bin/sh\nexit 0\n"), "it is a script (#!/bin/sh)"),
        (write("text", b"hello"), "it is not a Linux binary"),
        (
            write("macho", &[0xcf, 0xfa, 0xed, 0xfe, 7, 0, 0, 1].repeat(20)),
            "it is not a Linux binary",
        ),
        (library, "it is a library"),
    ] {
        let error = from_binary(&path, None, "").unwrap_err();
        assert_eq!(error.code().as_str(), "infra/image-binary", "{error}");
        assert!(error.to_string().contains(message), "{error}");
    }
    for missing in [dir.path().join("gone"), PathBuf::from("no-such-program-anywhere")] {
        assert_eq!(
            from_binary(&missing, None, "").unwrap_err().code().as_str(),
            "infra/binary-not-found"
        );
    }
}

#[test]
fn trailing_data_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let exe = cc(dir.path(), "program", "int main() { return 0; }", &["-g"]);
    let length = |path: &Path| elf::open(path).unwrap().part.length;
    let whole = fs::metadata(&exe).unwrap().len();
    assert!(length(&exe) < whole);
    let mut bytes = fs::read(&exe).unwrap();
    bytes.extend(b"an archive that the program reads from its own file");
    fs::write(&exe, &bytes).unwrap();
    assert_eq!(length(&exe), bytes.len() as u64);
    let mut read = Vec::new();
    elf::open(&exe).unwrap().part.read().read_to_end(&mut read).unwrap();
    assert!(read == bytes, "the file is unchanged");
}

#[test]
fn modified_binary_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let source = "const char padding[8192] = {1}; int main() { return 0; }";
    let exe = cc(dir.path(), "program", source, &[]);
    let image = from_binary(&exe, None, "").unwrap();
    let mut bytes = fs::read(&exe).unwrap();
    bytes[5000] ^= 1;
    fs::write(&exe, &bytes).unwrap();
    let error = image.write(std::io::sink()).unwrap_err();
    assert!(error.to_string().contains("changed"), "{error}");
}

#[test]
fn image_names_are_valid_references() {
    assert_eq!(image_name("cometbft-0.38.17"), "cometbft-0.38.17");
    assert_eq!(image_name("My Chain_(v2)"), "my-chain_v2");
    assert_eq!(image_name("--"), "program");
    assert_eq!(image_name("éa"), "a");
}
