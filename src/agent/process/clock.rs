//! Skews the wall clock of a running process by patching its vDSO (Linux on x86-64).
//!
//! Programs read the time through the vDSO, a library that the kernel maps into every process, even a static Go binary.
//! A write to `/proc/PID/mem` gives the process a private copy of it, and a parent needs no privileges for that. The
//! patch redirects three functions to [`CODE`], which makes the real system call and skews the result. Monotonic clocks
//! are unchanged.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use object::read::elf::{ElfFile64, ProgramHeader as _};
use object::{Architecture, Endianness, Object as _, ObjectSegment as _, ObjectSymbol as _};
use procfs::process::{MMapPath, Process};
use trialnet_host::process_table;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::fault::clock::ClockSkew;

/// The instructions that follow the two 8-byte parameters `shift` and `drift`. A time of `t` nanoseconds becomes
/// `t + t × drift / 2⁶² + shift`.
#[rustfmt::skip]
const CODE: &[&[u8]] = &[
    // 0x10: clock_gettime(rdi: clock, rsi: timespec)
    b"\xb8\xe4\x00\x00\x00",         // mov eax, SYS_clock_gettime
    b"\x0f\x05",                     // syscall
    b"\x85\xc0\x75\x3c",             // test eax, eax; jnz 0x57
    b"\x85\xff\x74\x05",             // test edi, edi; jz 0x24 (CLOCK_REALTIME)
    b"\x83\xff\x05\x75\x33",         // cmp edi, CLOCK_REALTIME_COARSE; jne 0x57
    b"\x48\x69\x0e\x00\xca\x9a\x3b", // 0x24: imul rcx, [rsi], 1000000000
    b"\x48\x03\x4e\x08",             // add rcx, [rsi + 8]
    b"\x48\x8b\x05\xd2\xff\xff\xff", // mov rax, [drift]
    b"\x48\xf7\xe9",                 // 0x36: imul rcx
    b"\x48\x8d\x04\x91",             // lea rax, [rcx + rdx * 4]
    b"\x48\x03\x05\xbc\xff\xff\xff", // add rax, [shift]
    b"\x31\xd2",                     // 0x44: xor edx, edx
    b"\xb9\x00\xca\x9a\x3b",         // mov ecx, 1000000000
    b"\x48\xf7\xf1",                 // div rcx
    b"\x48\x89\x06",                 // mov [rsi], rax
    b"\x48\x89\x56\x08",             // mov [rsi + 8], rdx
    b"\x31\xc0",                     // xor eax, eax
    b"\xc3",                         // 0x57: ret
    // 0x58: time(rdi: seconds or null), which also leaves the nanoseconds in rcx
    b"\x57",                         // push rdi
    b"\x48\x83\xec\x10",             // sub rsp, 16
    b"\x48\x89\xe6",                 // mov rsi, rsp
    b"\x31\xff",                     // xor edi, edi
    b"\xe8\xa9\xff\xff\xff",         // call 0x10
    b"\x58\x59\x5f",                 // pop rax; pop rcx; pop rdi
    b"\x48\x85\xff\x74\x03",         // test rdi, rdi; jz 0x72
    b"\x48\x89\x07",                 // mov [rdi], rax
    b"\xc3",                         // 0x72: ret
    // 0x73: gettimeofday(rdi: timeval or null, rsi: timezone or null)
    b"\xb8\x60\x00\x00\x00",         // mov eax, SYS_gettimeofday
    b"\x0f\x05",                     // syscall
    b"\x48\x85\xff\x74\x16",         // test rdi, rdi; jz 0x95
    b"\xe8\xd4\xff\xff\xff",         // call 0x58
    b"\x89\xc8\x31\xd2",             // mov eax, ecx; xor edx, edx
    b"\xb9\xe8\x03\x00\x00",         // mov ecx, 1000
    b"\xf7\xf1",                     // div ecx
    b"\x48\x89\x47\x08",             // mov [rdi + 8], rax
    b"\x31\xc0",                     // xor eax, eax
    b"\xc3",                         // 0x95: ret
];

/// The size of the parameters and [`CODE`], which go into the unused end of the vDSO's last page.
const PATCH_SIZE: usize = 0x96;

/// The functions of the vDSO that read the wall clock, each with the offset of its replacement in the patch.
const FUNCTIONS: [(&str, usize); 3] = [
    ("__vdso_clock_gettime", 0x10),
    ("__vdso_time", 0x58),
    ("__vdso_gettimeofday", 0x73),
];

/// The offsets in the patch at which a thread has read one parameter but not the other.
const BETWEEN_PARAMETERS: Range<usize> = 0x36..0x44;

/// The opcode and the size of `jmp` with a 32-bit displacement.
const JUMP: u8 = 0xe9;
const JUMP_SIZE: usize = 5;

/// How long to try to stop a process at a point at which it can be patched.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// What a host needs for [`set_skew`].
pub(crate) const HELP: &str = "`clock_skew` needs x86-64, `kernel.yama.ptrace_scope` at most 1, and a kernel that \
                               allows writes to /proc/PID/mem (the boot option `proc_mem.force_override=always`)";

/// The unpatched vDSO, which is the same in all processes. It is read from the first one, before any is patched.
static ORIGINAL: OnceLock<Vdso> = OnceLock::new();

struct Vdso {
    image: Vec<u8>,
    /// The offset of each of [`FUNCTIONS`] in the image, and that of its replacement.
    jumps: Vec<(usize, usize)>,
}

impl Vdso {
    fn parse(image: Vec<u8>) -> io::Result<Self> {
        let elf = parse_elf(&image)?;
        let patch = image.len() - PATCH_SIZE;
        if elf
            .segments()
            .any(|segment| segment.address() + segment.size() > patch as u64)
        {
            return Err(io::Error::other("this kernel's vDSO has no room for the patch"));
        }
        let mut jumps = Vec::new();
        for (name, replacement) in FUNCTIONS {
            let Some(symbol) = elf.dynamic_symbols().find(|symbol| symbol.name() == Ok(name)) else {
                return Err(io::Error::other(format!("the vDSO has no function {name}")));
            };
            jumps.push((symbol.address() as usize, patch + replacement));
        }
        Ok(Self { image, jumps })
    }

    /// Returns the image with this skew. Even without a skew it has the patch, which a thread may be executing.
    fn with_skew(&self, skew: ClockSkew) -> Vec<u8> {
        let drift = ((i128::from(skew.drift_ppm) << 62) / 1_000_000) as i64;
        let parameters = [skew.offset_ms.wrapping_mul(1_000_000), drift]
            .map(i64::to_le_bytes)
            .concat();
        let mut image = [
            &self.image[..self.image.len() - PATCH_SIZE],
            &parameters,
            &CODE.concat(),
        ]
        .concat();
        if skew == ClockSkew::default() {
            return image;
        }
        for &(from, to) in &self.jumps {
            image[from] = JUMP;
            image[from + 1..from + JUMP_SIZE].copy_from_slice(&((to - from - JUMP_SIZE) as u32).to_le_bytes());
        }
        image
    }

    /// Returns whether a thread that is stopped at this offset could not continue correctly in another image.
    fn is_critical(&self, offset: usize) -> bool {
        BETWEEN_PARAMETERS.contains(&offset.wrapping_sub(self.image.len() - PATCH_SIZE))
            || self
                .jumps
                .iter()
                .any(|(from, _)| (from + 1..from + JUMP_SIZE).contains(&offset))
    }
}

fn parse_elf(bytes: &[u8]) -> io::Result<ElfFile64<'_, Endianness>> {
    let elf = ElfFile64::parse(bytes)
        .ok()
        .filter(|elf| elf.architecture() == Architecture::X86_64);
    elf.ok_or_else(|| io::Error::other("only x86-64 programs are supported"))
}

/// Checks that the program of process `pid` reads the time through the vDSO, as far as its binary shows.
pub(crate) fn check_program(pid: u32) -> io::Result<()> {
    let binary = object::ReadCache::new(File::open(format!("/proc/{pid}/exe"))?);
    let elf = ElfFile64::<Endianness, _>::parse(&binary).map_err(io::Error::other)?;
    let headers = elf.elf_program_headers();
    let is_dynamic = headers
        .iter()
        .any(|header| header.p_type(elf.endian()) == object::elf::PT_INTERP);
    // Go always uses the vDSO, and its binaries are too large to search.
    if is_dynamic || elf.section_by_name(".go.buildinfo").is_some() {
        return Ok(());
    }
    for segment in elf.segments() {
        if let Ok(data) = segment.data()
            && memchr::memmem::find(data, b"__vdso_").is_some()
        {
            return Ok(());
        }
    }
    Err(io::Error::other(
        "its static binary does not read the time through the vDSO",
    ))
}

/// Gives process `pid` this skew, unless it has it. Stops the process meanwhile, and resumes it unless it `is_paused`.
/// A process keeps its skew across `fork`, but not across `exec`.
pub(crate) fn set_skew(pid: u32, skew: ClockSkew, is_paused: bool) -> io::Result<()> {
    // Opened first, because the file stays with the old address space if the process calls `exec`.
    let memory = File::options()
        .read(true)
        .write(true)
        .open(format!("/proc/{pid}/mem"))?;
    let maps = Process::new(pid.cast_signed()).and_then(|process| process.maps());
    let map = maps
        .map_err(io::Error::other)?
        .into_iter()
        .find(|map| map.pathname == MMapPath::Vdso);
    let (start, end) = map.ok_or_else(|| io::Error::other("the process has no vDSO"))?.address;
    let mut current = vec![0; (end - start) as usize];
    memory.read_exact_at(&mut current, start)?;
    let vdso = match ORIGINAL.get() {
        Some(vdso) => vdso,
        None => Vdso::parse(current.clone()).map(|parsed| ORIGINAL.get_or_init(|| parsed))?,
    };
    let header = ..size_of::<object::elf::FileHeader64<Endianness>>();
    if current.len() != vdso.image.len() || current[header] != vdso.image[header] {
        return Err(io::Error::other("only x86-64 programs are supported"));
    }
    let desired = vdso.with_skew(skew);
    if current == desired {
        return Ok(());
    }
    let written = stop_outside(pid, |address| vdso.is_critical(address.wrapping_sub(start) as usize)).and_then(|()| {
        memory
            .write_all_at(&desired, start)
            .map_err(|error| io::Error::other(format!("the kernel refuses writes to /proc/{pid}/mem: {error}")))
    });
    if !is_paused {
        process_table::signal(pid, Signal::SIGCONT);
    }
    written
}

/// Starts `command`, which must wait for its standard input, skews the clock of its process, and kills it.
///
/// # Errors
/// `infra/unsupported` if this host does not allow that.
pub fn try_on_child(command: &mut Command) -> Result<(), InfraError> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command
        .spawn()
        .context(InfraCode::StartFailed, "cannot start a process")?;
    // `spawn` can return before the kernel has mapped the vDSO. The arguments appear after that.
    let arguments = format!("/proc/{}/cmdline", child.id());
    let deadline = Instant::now() + STOP_TIMEOUT;
    while std::fs::read(&arguments).is_ok_and(|bytes| bytes.is_empty()) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
    let patched = set_skew(child.id(), ClockSkew::default(), false);
    // The process may have exited already.
    drop(child.kill().and_then(|()| child.wait()));
    let patched = patched.context(InfraCode::Unsupported, "cannot skew the clock of a process");
    patched.map_err(|error| error.with_help(HELP))
}

/// Stops all threads of a process, so that none is at an address for which `is_critical` is true.
fn stop_outside(pid: u32, is_critical: impl Fn(u64) -> bool) -> io::Result<()> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    while Instant::now() < deadline {
        process_table::signal(pid, Signal::SIGSTOP);
        if process_table::are_threads_stopped(pid) {
            let threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
            if !threads.filter_map(read_instruction_pointer).any(&is_critical) {
                return Ok(());
            }
            process_table::signal(pid, Signal::SIGCONT);
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Err(io::Error::other("the process did not stop"))
}

/// Returns the instruction pointer of a stopped thread, given its entry in `/proc/PID/task`.
fn read_instruction_pointer(thread: std::fs::DirEntry) -> Option<u64> {
    // It is the last field (proc_pid_syscall(5)).
    let state = std::fs::read_to_string(thread.path().join("syscall")).ok()?;
    u64::from_str_radix(state.trim().rsplit_once("0x")?.1, 16).ok()
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};

    use super::*;

    #[test]
    #[ignore = "patches a bash process"]
    fn a_running_process_is_skewed_and_restored() {
        // These variables use `time` or `gettimeofday`, and both replacements call that of `clock_gettime`.
        let script = "while read; do printf '%(%s)T %s\\n' -1 $EPOCHREALTIME; done";
        let mut command = Command::new("bash");
        command.args(["-c", script]).env("LC_ALL", "C");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (mut input, mut output) = (
            child.stdin.take().unwrap(),
            BufReader::new(child.stdout.take().unwrap()).lines(),
        );
        let now = || std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
        let mut assert_skew = |skew: ClockSkew| {
            let before = now();
            writeln!(input).unwrap();
            let (line, after) = (output.next().unwrap().unwrap(), now());
            for (seconds, resolution) in line.split(' ').zip([1020, 3]) {
                let time = (seconds.parse::<f64>().unwrap() * 1000.0) as i64;
                let allowed = before + skew.at(before) - resolution..=after + skew.at(after) + 3;
                assert!(allowed.contains(&time), "{skew:?}: {time} is outside {allowed:?}");
            }
        };
        assert_skew(ClockSkew::default());
        check_program(child.id()).unwrap();
        for (offset_ms, drift_ppm) in [(3_600_500, 0), (-86_400_000, 0), (0, 500_000), (250, -500_000), (0, 0)] {
            let skew = ClockSkew::default().with_fault(ClockSkew { offset_ms, drift_ppm }, now() - 3_600_000);
            set_skew(child.id(), skew, false).unwrap();
            assert_skew(skew);
        }
        drop(input);
        assert!(child.wait().unwrap().success());
    }
}
