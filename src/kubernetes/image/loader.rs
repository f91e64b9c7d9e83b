//! Keeps an image's settings for its dynamic loader, such as `LD_PRELOAD`, away from a dynamically linked agent.
//!
//! The agent runs on the host's C library, so the image's libraries cannot be loaded into it. A pod spec cannot remove
//! a variable without losing its value, and a loader has no option to ignore one. So a static *launcher* renames the
//! variables before it executes the loader, and the agent restores them for the programs that it starts.

use std::io::{self, Read as _};

use object::elf::{EM_AARCH64, EM_X86_64, ET_EXEC, PF_R, PF_X, PT_LOAD};
use trialnet_agent::process::launch::HIDDEN_PREFIX;

use super::elf::FilePrefix;

/// The character that replaces the `_` of `LD_`.
const MARK: u8 = HIDDEN_PREFIX.as_bytes()[2];

/// The launcher's instructions for x86-64. The loader's path follows them.
#[rustfmt::skip]
const AMD64: &[&[u8]] = &[
    b"\x48\x8b\x0c\x24",             // mov rcx, [rsp] (argc)
    b"\x48\x8d\x74\x24\x08",         // lea rsi, [rsp + 8] (argv)
    b"\x48\x8d\x54\xce\x08",         // lea rdx, [rsi + rcx * 8 + 8] (envp)
    b"\x48\x89\xd3",                 // mov rbx, rdx
    b"\x48\x8b\x03",                 // 0x11: mov rax, [rbx]
    b"\x48\x83\xc3\x08",             // add rbx, 8
    b"\x48\x85\xc0\x74\x13",         // test rax, rax; jz 0x30
    b"\x66\x81\x38LD\x75\xed",       // cmp word [rax], "LD"; jne 0x11
    b"\x80\x78\x02_\x75\xe7",        // cmp byte [rax + 2], "_"; jne 0x11
    b"\xc6\x40\x02", &[MARK],        // mov byte [rax + 2], MARK
    b"\xeb\xe1",                     // jmp 0x11
    b"\x48\x8d\x3d\x13\x00\x00\x00", // 0x30: lea rdi, [path]
    b"\xb8\x3b\x00\x00\x00\x0f\x05", // mov eax, SYS_execve; syscall
    b"\xbf\x7e\x00\x00\x00",         // mov edi, 126
    b"\xb8\x3c\x00\x00\x00\x0f\x05", // mov eax, SYS_exit; syscall
];

/// The same for arm64.
#[rustfmt::skip]
const ARM64: &[u32] = &[
    0xf940_03e3,                      // ldr x3, [sp] (argc)
    0x9100_23e1,                      // add x1, sp, 8 (argv)
    0x8b03_0c22, 0x9100_2042,         // add x2, x1, x3, lsl 3; add x2, x2, 8 (envp)
    0xaa02_03e3,                      // mov x3, x2
    0x5288_8986,                      // mov w6, "LD"
    0x5280_0007 | (MARK as u32) << 5, // mov w7, MARK
    0xf840_8464, 0xb400_0124,         // 0x1c: ldr x4, [x3], 8; cbz x4, 0x44
    0x7940_0085, 0x6b06_00bf,         // ldrh w5, [x4]; cmp w5, w6
    0x54ff_ff81,                      // b.ne 0x1c
    0x3940_0885, 0x7101_7cbf,         // ldrb w5, [x4, 2]; cmp w5, "_"
    0x54ff_ff21,                      // b.ne 0x1c
    0x3900_0887, 0x17ff_fff7,         // strb w7, [x4, 2]; b 0x1c
    0x1000_00c0,                      // 0x44: adr x0, path
    0xd280_1ba8, 0xd400_0001,         // mov x8, SYS_execve; svc 0
    0xd280_0fc0,                      // mov x0, 126
    0xd280_0ba8, 0xd400_0001,         // mov x8, SYS_exit; svc 0
];

/// The address at which the launcher is mapped, and the sizes of its two headers in bytes.
const ADDRESS: u64 = 0x40_0000;
const FILE_HEADER: u16 = 64;
const PROGRAM_HEADER: u16 = 56;

/// The file that lists the libraries which glibc's loader loads into every program, and a path of the same length that
/// cannot exist.
const PRELOAD_FILE: &[u8; 18] = b"/etc/ld.so.preload";
const NO_FILE: &[u8; 18] = b"/dev/null/.preload";

/// Returns a static executable for `arch` (`amd64` or `arm64`) that hides the variables `LD_*`, and then executes the
/// file `loader` with its own arguments.
pub(super) fn launcher(arch: &str, loader: &str) -> Vec<u8> {
    let (machine, code) = match arch {
        "arm64" => (EM_AARCH64, ARM64.iter().flat_map(|word| word.to_le_bytes()).collect()),
        _ => (EM_X86_64, AMD64.concat()),
    };
    let body = [&code, loader.as_bytes(), b"\0"].concat();
    let headers = u64::from(FILE_HEADER + PROGRAM_HEADER);
    let size = headers + body.len() as u64;

    let mut file = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
    file.extend([ET_EXEC.0, machine.0].map(u16::to_le_bytes).concat());
    // The version, the entry point, the offsets of the program and section headers, and the flags.
    file.extend(1_u32.to_le_bytes());
    file.extend(
        [ADDRESS + headers, FILE_HEADER.into(), 0]
            .map(u64::to_le_bytes)
            .concat(),
    );
    file.extend(0_u32.to_le_bytes());
    // One program header, and no sections.
    file.extend([FILE_HEADER, PROGRAM_HEADER, 1, 0, 0, 0].map(u16::to_le_bytes).concat());
    // The segment is the whole file: its offset, two addresses, two sizes and the alignment.
    file.extend([PT_LOAD.0, PF_R.0 | PF_X.0].map(u32::to_le_bytes).concat());
    file.extend(
        [0, ADDRESS, ADDRESS, size, size, 0x1_0000]
            .map(u64::to_le_bytes)
            .concat(),
    );
    file.extend(body);
    file
}

/// Returns a copy of the dynamic `loader` that ignores the image's [`PRELOAD_FILE`].
pub(super) fn without_preload_file(loader: &FilePrefix) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    loader.read().read_to_end(&mut bytes)?;
    while let Some(start) = bytes.array_windows().position(|window| window == PRELOAD_FILE) {
        bytes[start..start + NO_FILE.len()].copy_from_slice(NO_FILE);
    }
    Ok(bytes)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::process::Command;

    use trialnet_model::Provider;

    use super::*;
    use crate::image::Platform;

    #[test]
    fn the_launcher_renames_only_the_variables_of_the_loader() {
        let dir = tempfile::tempdir().unwrap();
        let bytes = launcher(&Platform::assume(Provider::Kind).arch, "/usr/bin/env");
        std::fs::write(dir.path().join("bytes"), bytes).unwrap();
        // A child of another test could inherit a descriptor for writing, which would make the file busy.
        let script = "install bytes env && exec env -i LD_PRELOAD=a LDFLAGS=b L=c OLD_X=d LD_AUDIT= ./env LAST=e";
        let output = Command::new("sh").args(["-c", script]).current_dir(&dir).output();
        assert_eq!(
            String::from_utf8(output.unwrap().stdout).unwrap(),
            "LD@PRELOAD=a\nLDFLAGS=b\nL=c\nOLD_X=d\nLD@AUDIT=\nLAST=e\n"
        );
    }
}
