//! A host that forbids the mechanisms of some faults, as Ubuntu forbids user namespaces to users without root.
#![cfg(target_os = "linux")]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use crate::support::{self, require_binary};

/// Runs its arguments without root, and with the system call `DENIED` failing. A seccomp filter stands in for AppArmor.
const RESTRICT: &str = r"
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>
int main(int argc, char **argv) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, DENIED, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EPERM),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {4, rules};
    if (!getuid() && (setgid(65534) || setuid(65534))) return 2;
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program)) return 2;
    return execv(argv[1], argv + 1);
}
";

/// Checks that every command names the `remedy` if the system call `denied` fails, which the fault in `step` needs.
fn assert_remedy_is_named(denied: &str, step: &str, remedy: &str) {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::set_permissions(dir, fs::Permissions::from_mode(0o777)).unwrap();
    // Another user may be unable to reach the build directory.
    fs::copy(support::exe(), dir.join("trialnet")).unwrap();
    fs::write(dir.join("restrict.c"), RESTRICT).unwrap();
    let mut compile = Command::new(require_binary("cc"));
    compile.args([&format!("-DDENIED={denied}"), "restrict.c", "-o", "restrict"]);
    assert!(compile.current_dir(dir).status().unwrap().success());
    let base = "[network]\nchain = 'devnode'\nvalidators = 4\n";
    fs::write(dir.join("base.toml"), base).unwrap();
    fs::write(dir.join("fault.toml"), format!("{base}[[steps]]\n{step}")).unwrap();
    let run = |args: &str| {
        let mut command = support::isolated_command(&dir.join("restrict"), dir);
        let output = command
            .arg(dir.join("trialnet"))
            .args(args.split(' '))
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (
            output.status.code(),
            text.split_whitespace().collect::<Vec<_>>().join(" "),
        )
    };

    for (args, expected) in [
        ("doctor", 0),
        ("doctor fault.toml", 96),
        ("run fault.toml --dir run", 96),
        ("explore base.toml --list", 0),
    ] {
        let (code, text) = run(args);
        assert!(
            code == Some(expected) && text.contains(remedy),
            "{args}: {code:?}\n{text}"
        );
    }
    let (code, text) = run("doctor base.toml");
    assert!(code == Some(0) && !text.contains(remedy), "{text}");
    let (fault, (_, features)) = (step.split(' ').next().unwrap(), run("explore base.toml --list"));
    assert!(
        features.contains(&format!("{fault} no:")) && features.contains("kill yes"),
        "{features}"
    );
}

#[test]
#[ignore = "needs a C compiler, and starts nodes"]
fn without_user_namespaces_the_sysctl_is_named() {
    let step = "power_loss = { nodes = 'validator-0', for = '1s' }";
    assert_remedy_is_named("SYS_unshare", step, "kernel.apparmor_restrict_unprivileged_userns=0");
}

#[test]
#[ignore = "needs a C compiler, and starts nodes"]
fn without_writes_to_the_memory_of_a_process_the_kernel_option_is_named() {
    let step = "clock_skew = { nodes = 'validator-0', offset = '10s', for = '1s' }";
    assert_remedy_is_named("SYS_pwrite64", step, "proc_mem.force_override=always");
}
