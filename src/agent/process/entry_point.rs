//! Finds the program that an image's entry point starts, without running the entry point. An entry point often prepares
//! a node for a public network.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::{Path, PathBuf};

/// Programs that run the command or the script in their arguments.
const LAUNCHERS: &str = "catatonit chroot doas dumb-init env exec gosu java nice node nohup python python3 runuser \
                         s6-setuidgid setpriv setsid su-exec sudo tini tini-static";
const SHELLS: &str = "ash bash busybox dash sh zsh";
/// Programs that are no node, although a container may run them last.
const UTILITIES: &str = "cat echo false init printf sleep supervisord tail test true wait";
/// A process manager, and the variable that names the program which it runs.
const MANAGER: (&str, &str) = ("cosmovisor", "$DAEMON_NAME");
/// The most bytes of a script that are read.
const MAX_SCRIPT: u64 = 1 << 16;
/// The most scripts that may start each other.
const MAX_DEPTH: usize = 4;

/// The files and the environment of a container.
pub(super) struct Container<'a> {
    /// Returns the path of the executable that a name or a path stands for.
    pub(super) find: &'a dyn Fn(&str) -> Option<PathBuf>,
    /// Returns the value of an environment variable.
    pub(super) variable: &'a dyn Fn(&str) -> Option<String>,
}

impl Container<'_> {
    /// Returns the program that `command` starts in the end, through any launchers and shell scripts. `None` if it
    /// starts none, or a script can start several.
    pub(super) fn find_program(&self, command: &[String]) -> Option<PathBuf> {
        self.follow(command, 0)
    }

    fn follow(&self, command: &[String], depth: usize) -> Option<PathBuf> {
        let mut has_launcher = false;
        for (index, word) in command.iter().enumerate() {
            let word = self.expand(word);
            let args = &command[index + 1..];
            let name = word.rsplit('/').next().unwrap_or_default();
            if is_listed(SHELLS, name)
                && let [option, script, args @ ..] = args
                && option.starts_with('-')
                && option.ends_with('c')
            {
                // The first argument is `$0`.
                return self.follow_script(script, args.get(1..).unwrap_or_default(), depth);
            }
            if is_listed(LAUNCHERS, name) || is_listed(SHELLS, name) {
                has_launcher = true;
                continue;
            }
            if is_listed(UTILITIES, name) {
                return None;
            }
            if name == MANAGER.0 {
                return (self.find)(&self.expand(MANAGER.1));
            }
            match (self.find)(&word) {
                Some(path) => match read_shell_script(&path) {
                    Some(script) => return self.follow_script(&script, args, depth),
                    None => return Some(path),
                },
                // An option, a user's name or an assignment.
                None if has_launcher || word.contains('=') => {}
                None => return None,
            }
        }
        None
    }

    /// Follows the commands of a shell script that begin with `exec`; without any, those that get the script's `args`,
    /// or else the last one.
    fn follow_script(&self, script: &str, args: &[String], depth: usize) -> Option<PathBuf> {
        if depth == MAX_DEPTH {
            return None;
        }
        let all = split_commands(script);
        let mut commands: Vec<_> = all.iter().filter(|words| words[0] == "exec").collect();
        if commands.is_empty() {
            commands.extend(
                all.iter()
                    .filter(|words| words.iter().any(|word| is_all_arguments(word))),
            );
        }
        if commands.is_empty() {
            commands.extend(all.last());
        }
        let mut programs = BTreeSet::new();
        for words in commands {
            let mut command = Vec::new();
            for word in words {
                if is_all_arguments(word) {
                    command.extend_from_slice(args);
                } else {
                    command.push(word.clone());
                }
            }
            programs.extend(self.follow(&command, depth + 1));
        }
        // If the script can run different programs, none of them is known to be the node.
        if programs.len() == 1 {
            programs.pop_first()
        } else {
            None
        }
    }

    /// Returns the value of a word that is `$NAME` or `${NAME}`, and any other word unchanged.
    fn expand(&self, word: &str) -> String {
        let name = word.strip_prefix('$').map(|name| name.trim_matches(['{', '}']));
        name.and_then(self.variable).unwrap_or_else(|| word.to_owned())
    }
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|listed| listed == name)
}

/// Whether a shell expands `word` to all arguments of its script.
fn is_all_arguments(word: &str) -> bool {
    matches!(word, "$@" | "${@}" | "$*")
}

/// Returns the text of the file at `path`; `None` unless its `#!` line names a shell.
fn read_shell_script(path: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).ok()?;
    file.take(MAX_SCRIPT).read_to_end(&mut bytes).ok()?;
    let text = String::from_utf8_lossy_owned(bytes);
    let mut words = text.strip_prefix("#!")?.lines().next()?.split([' ', '/']);
    words.any(|word| is_listed(SHELLS, word)).then_some(text)
}

/// Splits a shell script into its simple commands, each with at least one word. Quotes are removed, and do not join
/// words, which matters only for arguments.
fn split_commands(script: &str) -> Vec<Vec<String>> {
    let mut commands = Vec::new();
    let script = script.replace("\\\n", " ").replace("&&", ";").replace("||", ";");
    for line in script.lines().filter(|line| !line.trim_start().starts_with('#')) {
        for command in line.split(';') {
            let words = command.split_whitespace().map(|word| word.replace(['"', '\''], ""));
            let words = words.skip_while(|word| is_listed("then else do fi done esac", word) || word.ends_with(')'));
            commands.push(words.collect::<Vec<_>>());
        }
    }
    commands.retain(|words| !words.is_empty());
    commands
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the name of the program that `command` starts, in an image in which `start.sh` is this shell script.
    fn find(command: &[&str], script: &str) -> Option<String> {
        let dir = tempfile::tempdir().unwrap();
        for name in ["noded", "other", "mkdir", "sleep", "tini", "node", "cosmovisor"] {
            std::fs::write(dir.path().join(name), "\x7fELF").unwrap();
        }
        std::fs::write(dir.path().join("cli.js"), "#!/usr/bin/env node\n").unwrap();
        std::fs::write(dir.path().join("start.sh"), format!("#!/usr/bin/env bash\n{script}\n")).unwrap();
        let container = Container {
            find: &|word| Some(dir.path().join(word.trim_start_matches('/'))).filter(|path| path.is_file()),
            variable: &|name| (name == "DAEMON_NAME").then(|| "noded".to_owned()),
        };
        let command: Vec<_> = command.iter().map(|word| (*word).to_owned()).collect();
        Some(container.find_program(&command)?.file_name()?.display().to_string())
    }

    #[test]
    fn the_program_is_found_behind_launchers() {
        for command in [
            &["noded", "other"][..],
            &["/tini", "-g", "--", "/noded", "start"],
            &["gosu", "1000:1000", "env", "A=b", "noded"],
            &["/bin/sh", "-c", "mkdir -p /data && HOME=/data noded start"],
            &["bash", "-ec", "exec \"$@\"", "--", "noded"],
            &["cosmovisor", "run", "start"],
        ] {
            assert_eq!(find(command, "").as_deref(), Some("noded"), "{command:?}");
        }
        assert_eq!(find(&["node", "--trace", "cli.js"], "").as_deref(), Some("cli.js"));
    }

    #[test]
    fn the_program_is_found_in_a_shell_script() {
        for (args, script) in [
            (&["other"][..], "other init\n# exec other\nexec \\\n  noded \"$@\""),
            (&["noded", "start"], "mkdir /data\nexec \"$@\""),
            (&[], "if [ -n \"$A\" ]; then exec gosu app noded; else exec noded; fi"),
            (
                &[],
                "case $1 in\n  shell) exec bash ;;\n  *) exec \"${DAEMON_NAME}\" ;;\nesac",
            ),
            (&[], "exec 2>&1\nexec tini -- noded"),
            (&["start"], "noded \"$@\" &\nwait"),
            (&[], "other init\nnoded start"),
        ] {
            for shell in [&[][..], &["sh"]] {
                let command = [shell, &["start.sh"], args].concat();
                assert_eq!(find(&command, script).as_deref(), Some("noded"), "{script}");
            }
        }
    }

    #[test]
    fn no_program_is_guessed() {
        for command in [
            &[][..],
            &["/bin/sh"],
            &["sleep", "infinity"],
            &["absent", "noded"],
            &["node"],
        ] {
            assert_eq!(find(command, ""), None, "{command:?}");
        }
        for script in ["[ $A ] && exec noded\nexec other", "exec start.sh", "exec \"$@\"", ""] {
            assert_eq!(find(&["start.sh"], script), None, "{script}");
        }
    }
}
