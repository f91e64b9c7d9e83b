//! Reads how many processes the OOM killer has killed in this container.

/// The files with the container's OOM kill count in cgroup v2 and v1 (see the kernel's `Documentation/admin-guide`).
const FILES: [&str; 2] = [
    "/sys/fs/cgroup/memory.events",
    "/sys/fs/cgroup/memory/memory.oom_control",
];

/// Returns the number of processes that the OOM killer has killed in this container; 0 if unknown.
pub(super) fn oom_kills() -> u64 {
    let texts = FILES.iter().filter_map(|file| std::fs::read_to_string(file).ok());
    texts
        .into_iter()
        .find_map(|text| parse_oom_kills(&text))
        .unwrap_or_default()
}

fn parse_oom_kills(text: &str) -> Option<u64> {
    let mut lines = text.lines();
    lines.find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_v1_and_v2_counters_are_parsed() {
        let two = "low 0\nhigh 0\nmax 7\noom 2\noom_kill 1\noom_group_kill 0\n";
        let one = "oom_kill_disable 0\nunder_oom 0\noom_kill 3\n";
        assert_eq!([two, one, "low 0\n"].map(parse_oom_kills), [Some(1), Some(3), None]);
    }
}
