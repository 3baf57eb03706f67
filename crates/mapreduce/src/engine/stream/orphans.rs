//! Kills the processes of commands when this process ends without doing so, as after SIGKILL.
//!
//! The kernel can kill the shell of a command together with its parent, but not the children of the shell. So one more
//! process, the guard, reads from a pipe which commands are running. When the pipe is closed, it kills them. The guard
//! is a shell, because this code may be part of any program.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};

use parking_lot::Mutex;

use super::programs::SHELL;
use crate::engine::task::PROCESS_MARK;

/// Reads lines `add TARGET` and `remove TARGET`. A target is `-GROUP`, or a variable in the environment of processes.
/// The search is repeated, because a process may have started others in the meantime.
const GUARD: &str = r#"# quorate: kills the commands of MapReduce tasks when their worker has ended
trap '' HUP INT TERM
targets=' '
while read -r change target; do
    case $change in
        add) targets="$targets$target " ;;
        remove) targets="${targets%% $target *} ${targets#* $target }" ;;
    esac
done
for target in $targets; do
    case $target in -*) kill -s KILL -- "$target" ;; esac
done
for target in $targets; do
    case $target in -*) continue ;; esac
    for search in 1 2 3 4 5 6 7 8 9 10; do
        found=$(grep -lsF "$target" /proc/[0-9]*/environ)
        [ -n "$found" ] || break
        for file in $found; do
            file=${file#/proc/}
            kill -s KILL "${file%/environ}"
        done
    done
done"#;

static STATE: Mutex<State> = Mutex::new(State { guard: None, targets: Vec::new() });

struct State {
    guard: Option<Child>,
    /// What a new guard must be told if the guard was killed.
    targets: Vec<String>,
}

/// Processes that are killed if this process ends before the value is dropped.
pub(super) struct Guarded(String);

impl Guarded {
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
    // It must survive what kills this process: a signal to its group, or the end of a task that has started it.
    shell.process_group(0).env_remove(PROCESS_MARK);
    super::programs::spawn(&mut shell)
}
