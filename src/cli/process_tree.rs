//! A child process with all its descendants.
//!
//! On Linux, this process adopts the orphans among them, so a descendant can be found whatever its process group,
//! session or environment is. The child can therefore stay in the process group that has the terminal. Other systems
//! know only the descendants that a search has found while their parents ran (`descendants`).

mod descendants;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};

use libc::pid_t;
use rustix::process::{WaitOptions, wait};

use self::descendants::Descendants;
use super::relay::Received;
use crate::launcher::tether::Tether;

const ADOPTS_ORPHANS: bool = cfg!(target_os = "linux");

/// How often to search for processes that others started while they were being stopped.
const MAX_SEARCHES: usize = 20;

/// A child process and its descendants. It reaps all children of this process, so nothing else may wait for one.
pub(super) struct ProcessTree {
    child: pid_t,
    /// Set when the child is reaped. Its ID may then belong to another process.
    status: Option<ExitStatus>,
    /// Children that this process had before, such as the `tee` of `quorate lock ... > >(tee log)` in bash.
    inherited: BTreeSet<pid_t>,
    /// Used only if this process cannot adopt orphans.
    descendants: RefCell<Descendants>,
    /// Present until the child is reaped.
    tether: Option<Tether>,
}

impl ProcessTree {
    pub(super) fn spawn(command: &mut Command) -> io::Result<ProcessTree> {
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        let inherited = children_by_parent().remove(&own_id()).into_iter().flatten().collect();
        crate::mapreduce::task::allow_huge_pages(command);
        let child = command.spawn()?.id().cast_signed();
        let tether = Some(Tether::new(child.unsigned_abs(), libc::SIGTERM)?);
        Ok(ProcessTree { child, status: None, inherited, descendants: RefCell::default(), tether })
    }

    /// Returns how the child has ended, or `None` if it still runs.
    pub(super) fn status(&mut self) -> Option<ExitStatus> {
        self.reap();
        self.status
    }

    /// Returns whether all processes have ended.
    pub(super) fn has_ended(&mut self) -> bool {
        if !ADOPTS_ORPHANS {
            return self.status().is_some() && self.processes().is_empty();
        }
        // While any descendant exists, so does a child of this process. A search cannot miss that one, because it
        // stays until it is reaped here.
        !self.reap() || (self.status.is_some() && !self.inherited.is_empty() && self.processes().is_empty())
    }

    /// Returns the processes that have not detached themselves as daemons do, by starting a session.
    pub(super) fn attached(&mut self) -> Vec<pid_t> {
        self.reap();
        // SAFETY: getsid takes a plain number. It fails if the process has ended.
        let session_of = |process| unsafe { libc::getsid(process) };
        let mut processes = self.processes();
        processes.retain(|process| session_of(*process) == session_of(0));
        processes
    }

    /// Reaps the children that have ended. Returns whether there are others.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(None) => return true,
                // A call that does not block fails only if there is no child.
                Err(_) => return false,
                Ok(Some((child, status))) if child.as_raw_pid() == self.child && self.status.is_none() => {
                    self.status = Some(ExitStatus::from_raw(status.as_raw()));
                    drop(self.tether.take());
                }
                Ok(Some((other, _))) => drop(self.inherited.remove(&other.as_raw_pid())),
            }
        }
    }

    /// Passes a signal on to the child, unless the child has received it from the terminal, too.
    pub(super) fn forward(&self, signal: Received) {
        if !ADOPTS_ORPHANS {
            // The signal may end the child, which is the only way to its descendants.
            self.processes();
        }
        // Only Linux says who has sent a signal. A terminal sends none to a process in the background.
        let is_from_terminal = signal.is_from_terminal && (cfg!(target_os = "linux") || is_in_foreground());
        // SAFETY: the calls take plain numbers.
        let has_it = is_from_terminal && unsafe { libc::getpgid(self.child) == libc::getpgrp() };
        if self.status.is_none() && !has_it {
            send(self.child, signal.number);
        }
    }

    /// Sends a signal to all processes.
    pub(super) fn signal_all(&self, number: i32) {
        self.processes().into_iter().for_each(|process| send(process, number));
    }

    /// Stops all processes until they get SIGCONT.
    pub(super) fn stop_all(&self) {
        let mut stopped = BTreeSet::new();
        for _ in 0..MAX_SEARCHES {
            let before = stopped.len();
            for process in self.processes().into_iter().filter(|process| stopped.insert(*process)) {
                send(process, libc::SIGSTOP);
            }
            if stopped.len() == before {
                return;
            }
        }
    }

    /// Returns all processes, parents first: a shell that outlives its child would start its next command.
    pub(super) fn processes(&self) -> Vec<pid_t> {
        if !ADOPTS_ORPHANS {
            return self.descendants.borrow_mut().search(self.status.is_none().then_some(self.child));
        }
        let mut children = children_by_parent();
        let mut found = children.remove(&own_id()).unwrap_or_default();
        found.retain(|process| !self.inherited.contains(process));
        if self.status.is_none() && !found.contains(&self.child) {
            found.push(self.child);
        }
        let mut next = 0;
        while let Some(parent) = found.get(next) {
            found.extend(children.remove(parent).unwrap_or_default());
            next += 1;
        }
        found
    }
}

/// Returns the exit code that shells show for a process.
pub(super) fn exit_code(status: ExitStatus) -> u8 {
    match status.code() {
        Some(code) => u8::try_from(code).unwrap_or(u8::MAX),
        None => signal_exit_code(status.signal().unwrap_or_default()),
    }
}

/// Returns the exit code that shells use for a process ended by a signal.
pub(super) fn signal_exit_code(number: i32) -> u8 {
    u8::try_from(128 + number).unwrap_or(u8::MAX)
}

fn send(process: pid_t, number: i32) {
    // SAFETY: kill takes plain numbers. It fails if the process has ended or belongs to another user.
    let _ = unsafe { libc::kill(process, number) };
}

fn is_in_foreground() -> bool {
    // SAFETY: the calls take plain numbers, and the file is open.
    File::open("/dev/tty")
        .is_ok_and(|terminal| unsafe { libc::tcgetpgrp(terminal.as_raw_fd()) == libc::getpgrp() })
}

fn own_id() -> pid_t {
    std::process::id().cast_signed()
}

/// Whether `/proc` shows the processes. A `/proc` of another PID namespace has other process IDs.
pub(super) fn has_own_proc() -> bool {
    std::fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == &*own_id().to_string())
}

/// Returns the children of every process, as far as `/proc` shows them.
fn children_by_parent() -> BTreeMap<pid_t, Vec<pid_t>> {
    let mut children: BTreeMap<pid_t, Vec<pid_t>> = BTreeMap::new();
    if !has_own_proc() {
        return children;
    }
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(process) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        if let Some(parent) = std::fs::read(entry.path().join("stat")).ok().and_then(|stat| parent(&stat)) {
            children.entry(parent).or_default().push(process);
        }
    }
    children
}

/// Returns the parent in `/proc/ID/stat`, which starts with `ID (NAME) STATE PARENT`. A name can have any bytes.
fn parent(stat: &[u8]) -> Option<pid_t> {
    let rest = stat.rsplit(|byte| *byte == b')').next()?;
    std::str::from_utf8(rest).ok()?.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_process_does_not_hide_its_parent() {
        assert_eq!(parent(b"12 (sh) S 7 12 12 0"), Some(7));
        assert_eq!(parent(b"12 (a) R 1 \xff\n) S 7 12 12 0"), Some(7));
        assert_eq!(parent(b""), None);
    }
}
