//! Finds the descendants of a process with `ps`, on systems that have no `/proc` and cannot adopt orphans.

use std::os::unix::process::CommandExt;
use std::process::Command;

use libc::pid_t;

/// The descendants that the last search has found. They are remembered, because nothing leads to them once their
/// parents have ended.
#[derive(Default)]
pub(super) struct Descendants(Vec<Process>);

struct Process {
    id: pid_t,
    parent: pid_t,
    /// Tells the process from a later one with the same ID.
    started: String,
}

impl Descendants {
    /// Returns `root`, the processes of the last search that still run, and the descendants of both, parents first.
    pub(super) fn search(&mut self, root: Option<pid_t>) -> Vec<pid_t> {
        let Some(mut others) = list() else { return Vec::from_iter(root) };
        let mut found: Vec<Process> = others.extract_if(.., |other| Some(other.id) == root).collect();
        for known in &self.0 {
            found.extend(
                others.extract_if(.., |other| other.id == known.id && other.started == known.started),
            );
        }
        let mut next = 0;
        while let Some(parent) = found.get(next).map(|process| process.id) {
            found.extend(others.extract_if(.., |other| other.parent == parent));
            next += 1;
        }
        self.0 = found;
        self.0.iter().map(|process| process.id).collect()
    }
}

/// Returns all processes that have not ended, or `None` if `ps` fails.
fn list() -> Option<Vec<Process>> {
    let mut command = Command::new("/bin/ps");
    command.args(["-A", "-o", "pid=", "-o", "ppid=", "-o", "state=", "-o", "lstart="]);
    // In its own group, it gets neither Ctrl-C nor Ctrl-Z.
    let output = command.process_group(0).output().ok().filter(|output| output.status.success())?;
    Some(parse(&String::from_utf8_lossy(&output.stdout)))
}

fn parse(table: &str) -> Vec<Process> {
    let process = |line: &str| {
        let mut words = line.split_whitespace();
        let id = words.next()?.parse().ok()?;
        let parent = words.next()?.parse().ok()?;
        let is_running = !words.next()?.starts_with('Z');
        is_running.then(|| Process { id, parent, started: words.collect() })
    };
    table.lines().filter_map(process).collect()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::Stdio;

    use super::*;

    #[test]
    fn a_descendant_is_still_found_after_its_parent_has_ended() {
        let mut command = Command::new("sh");
        command
            .args(["-c", "exec 3<&0; cat <&3 & echo $!; wait"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut shell = command.spawn().expect("it starts");
        // `cat` ends when this is dropped.
        let _input = shell.stdin.take();
        let mut line = String::new();
        BufReader::new(shell.stdout.take().expect("it is piped")).read_line(&mut line).expect("a line");
        let cat: pid_t = line.trim().parse().expect("an ID");
        let root = shell.id().cast_signed();

        let mut descendants = Descendants::default();
        assert_eq!(descendants.search(Some(root)), [root, cat]);
        shell.kill().expect("it is killed");
        shell.wait().expect("it ends");
        assert_eq!(descendants.search(None), [cat]);
        descendants.0[0].started = "earlier".to_owned();
        assert!(descendants.search(None).is_empty(), "the ID belongs to another process");
    }
}
