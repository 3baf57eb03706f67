//! Kills the processes of commands when this process ends without doing so, as after SIGKILL.
//!
//! The kernel can kill the shell of a command together with its parent, but not the children of the shell. So one more
//! process, the guard, reads from a pipe which commands are running. When the pipe is closed, it kills them. The guard
//! is a shell, because this code may be part of any program.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::time::Duration;

use parking_lot::Mutex;

use super::programs::SHELL;
use crate::engine::task::PROCESS_MARK;

/// Reads lines `add TARGET`, `remove TARGET` and `grace SECONDS`. A target is `-GROUP`, or a text in the environment of
/// processes. With a grace period, those first get SIGTERM.
/// The search is repeated, because a process may have started others in the meantime.
const GUARD: &str = r#"# quorate: kills the commands of tasks and locks when the process that runs them has ended
trap '' HUP INT TERM
targets=' '
grace=
while read -r change target; do
    case $change in
        add) targets="$targets$target " ;;
        grace) grace=$target ;;
        remove) targets="${targets%% $target *} ${targets#* $target }" ;;
    esac
done
for target in $targets; do
    case $target in -*) kill -s KILL -- "$target" ;; esac
done
signal() {
    found=$(grep -lsF "$target" /proc/[0-9]*/environ)
    for file in $found; do
        file=${file#/proc/}
        kill -s "$1" "${file%/environ}"
    done
    [ -n "$found" ]
}
for target in $targets; do
    case $target in -*) continue ;; esac
    [ -n "$grace" ] && signal TERM && sleep "$grace"
    for search in 1 2 3 4 5 6 7 8 9 10; do
        signal KILL || break
    done
done"#;

static STATE: Mutex<State> = Mutex::new(State { guard: None, targets: Vec::new() });

struct State {
    guard: Option<Child>,
    /// What a new guard must be told if the guard was killed.
    targets: Vec<String>,
}

/// Processes that are killed if this process ends before the value is dropped.
pub struct Guarded(String);

impl Guarded {
    /// Guards the processes whose environment contains a word of letters and digits. They get SIGTERM first, and
    /// SIGKILL after `grace`.
    pub fn with_grace(word: &str, grace: Duration) -> Self {
        assert!(
            !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric()),
            "a shell reads the word"
        );
        let guarded = Self::new(word.to_owned());
        STATE.lock().send(&format!("grace {:.3}\n", grace.as_secs_f64()));
        guarded
    }

    /// Guards the processes with this value of [`PROCESS_MARK`].
    pub(super) fn mark(mark: &str) -> Self {
        Self::new(format!("{PROCESS_MARK}={mark}"))
    }

    /// Guards a process group. Drop the value before reaping its leader, because the id may be reused then.
    pub(super) fn group(group: i32) -> Self {
        Self::new(format!("-{group}"))
    }

    fn new(target: String) -> Self {
        let mut state = STATE.lock();
        state.targets.push(target.clone());
        state.send(&format!("add {target}\n"));
        Self(target)
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        let mut state = STATE.lock();
        if let Some(at) = state.targets.iter().position(|target| *target == self.0) {
            state.targets.swap_remove(at);
        }
        state.send(&format!("remove {}\n", self.0));
    }
}

impl State {
    /// Tells the guard of a change of the targets. Starts a guard if none is running. If that fails, commands run
    /// without one until the next change.
    fn send(&mut self, change: &str) {
        if self.write(change).is_ok() {
            return;
        }
        if let Some(mut ended) = self.guard.take() {
            let _ = ended.wait();
        }
        self.guard = start_guard().ok();
        let all: String = self.targets.iter().map(|target| format!("add {target}\n")).collect();
        let _ = self.write(&all);
    }

    fn write(&mut self, lines: &str) -> io::Result<()> {
        let pipe = self.guard.as_mut().and_then(|guard| guard.stdin.as_mut());
        pipe.ok_or(io::ErrorKind::BrokenPipe)?.write_all(lines.as_bytes())
    }
}

fn start_guard() -> io::Result<Child> {
    let mut shell = std::process::Command::new(SHELL);
    shell.args(["-c", GUARD]).current_dir("/");
    shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    // It must survive what kills this process: a signal to its group, or another guard that finds it by its
    // environment.
    shell.process_group(0).env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    super::programs::spawn(&mut shell)
}
