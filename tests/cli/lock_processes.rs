//! What `quorate lock` does with the processes that its command starts, and with the terminal.
#![cfg(target_os = "linux")]

use std::fs::File;
use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::os::fd::FromRawFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::ptr::{null, null_mut};

use common::wait::block_until;
use common::{Cluster, binary, signal};
use quorate::logic::ids::NodeId;

use super::lock::{quorate, status};

/// Starts a plain descendant, an orphan in another session without an environment, and one that ignores SIGTERM. Each
/// prints its ID when it is ready. The shell then waits; it ends at any signal.
const FAMILY: &str = r#"
    ulimit -c 0
    sh -c 'echo $$; exec sleep 120' &
    (setsid env -i sh -c 'echo $$; exec sleep 120' &)
    setsid sh -c 'trap "" TERM; echo $$; exec sleep 120' &
    echo $$
    wait
"#;

/// `quorate lock` with a script that prints the IDs of its processes.
struct Holder {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    processes: Vec<u32>,
}

impl Holder {
    fn start(cluster: &Cluster, options: &[&str], script: &str, processes: usize) -> Holder {
        Holder::of(
            quorate(cluster, &[&["lock", "job"], options, &["--", "sh", "-c", script]].concat()),
            processes,
        )
    }

    fn of(mut command: Command, processes: usize) -> Holder {
        // SAFETY: signal is async-signal-safe. A test that runs in the background of a script inherits ignored signals.
        unsafe {
            command.pre_exec(|| {
                for number in 1..32 {
                    libc::signal(number, libc::SIG_DFL);
                }
                Ok(())
            });
        }
        // In its own process group, as a shell starts it: otherwise the kernel may discard SIGTSTP.
        let mut child = command.process_group(0).stderr(Stdio::inherit()).spawn().expect("it starts");
        let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        let ids = lines.by_ref().take(processes).map(|line| line.expect("text").parse().expect("an ID"));
        let ids: Vec<u32> = ids.collect();
        assert_eq!(ids.len(), processes, "the script starts");
        Holder { child, lines, processes: ids }
    }

    fn signal(&self, number: i32) {
        assert!(signal(self.child.id(), number));
    }

    fn exit_code(&mut self) -> Option<i32> {
        block_until("the end of the holder", || state(self.child.id()) == Some('Z'));
        self.child.wait().expect("it has ended").code()
    }

    fn survivors(&self) -> Vec<u32> {
        self.processes.iter().copied().filter(|process| state(*process).is_some()).collect()
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        for process in self.survivors() {
            signal(process, libc::SIGKILL);
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the state of a process, such as `T` for stopped, or `None` if it does not exist.
fn state(process: u32) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next()
}

#[test]
fn the_next_holder_finds_no_process_of_one_that_got_a_signal() {
    let cluster = Cluster::start(1, "");
    let signals =
        [libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGQUIT, libc::SIGUSR1, libc::SIGSEGV, 40];
    for number in signals {
        let mut holder = Holder::start(&cluster, &["--ttl", "60s", "--grace", "200ms"], FAMILY, 4);
        let ids: Vec<String> = holder.processes.iter().map(u32::to_string).collect();
        let script = format!("for id in {}; do test ! -e /proc/$id || echo $id; done", ids.join(" "));
        let next = quorate(&cluster, &["lock", "job", "--", "sh", "-c", &script]).spawn().expect("it starts");
        block_until("the queue", || status(&cluster, "job")["waiting"] == 1);
        holder.signal(number);
        assert_eq!(holder.exit_code(), Some(128 + number));
        let output = next.wait_with_output().expect("it ends");
        assert_eq!(
            (output.status.code(), &*String::from_utf8_lossy(&output.stdout)),
            (Some(0), ""),
            "{number}"
        );
    }
}

#[test]
fn no_process_outlives_a_holder_that_is_killed() {
    let cluster = Cluster::start(1, "");
    let script = r#"
        sh -c 'trap "echo cleaned up; exit" TERM; echo $$; while :; do sleep 0.1; done' &
        setsid sh -c 'trap "" TERM; echo $$; exec sleep 120' &
        "$0" lock inner -- sh -c 'trap "" TERM; echo $$; exec sleep 120' &
        echo $$
        wait
    "#;
    let mut command = quorate(&cluster, &["lock", "job", "--ttl", "60s", "--", "sh", "-c", script]);
    command.arg(binary());
    let mut holder = Holder::of(command, 4);
    holder.signal(libc::SIGKILL);
    // Process 1 may never reap them.
    block_until("their end", || {
        holder.survivors().into_iter().all(|it| state(it).is_none_or(|it| it == 'Z'))
    });
    assert!(holder.lines.any(|line| line.expect("text") == "cleaned up"));
}

#[test]
fn a_lock_is_held_until_the_background_work_of_its_command_ends() {
    let cluster = Cluster::start(1, "");
    for (is_cancelled, code) in [(false, 0), (true, 143)] {
        let mut holder = Holder::start(&cluster, &["--ttl", "60s"], "sleep 120 & echo $!; echo $$", 2);
        block_until("the end of the command", || state(holder.processes[1]).is_none());
        assert_eq!(cluster.run(&["lock", "job", "--wait", "1s", "--", "true"]).0, Some(1));
        assert!(signal(if is_cancelled { holder.child.id() } else { holder.processes[0] }, libc::SIGTERM));
        assert_eq!((holder.exit_code(), holder.survivors()), (Some(code), vec![]));
    }
}

#[test]
fn a_command_cannot_wait_for_its_own_lock() {
    let cluster = Cluster::start(1, "");
    let program = env!("CARGO_BIN_EXE_quorate");
    let nested =
        |inner| cluster.run(&["lock", "job", "--ttl", "60s", "--", program, "lock", inner, "--", "true"]);
    assert_eq!(nested("other").0, Some(0));
    let (code, _, error) = nested("job");
    assert!(code == Some(1) && error.contains("not reentrant"), "{code:?} {error}");
}

#[test]
fn only_a_command_that_finishes_may_leave_daemons_behind() {
    let cluster = Cluster::start(1, "");
    let options = ["--ttl", "60s", "--grace", "200ms"];
    for (end, code, survivors) in [("exit 0", 0, 1), ("kill -9 $$", 137, 0)] {
        let mut holder = Holder::start(&cluster, &options, &format!("setsid sleep 120 & echo $!; {end}"), 1);
        assert_eq!((holder.exit_code(), holder.survivors().len()), (Some(code), survivors), "{end}");
    }

    let mut holder = Holder::start(&cluster, &options, &format!("trap 'exit 0' TERM; {FAMILY}"), 4);
    holder.signal(libc::SIGTERM);
    assert_eq!((holder.exit_code(), holder.survivors()), (Some(0), vec![]));

    let mut holder = Holder::start(&cluster, &["--ttl", "4s", "--grace", "200ms"], FAMILY, 4);
    let lease = status(&cluster, "job")["holder"]["lease"].as_str().expect("a lease").to_owned();
    assert_eq!(cluster.run(&["lease", "revoke", &lease]).0, Some(0));
    assert_eq!((holder.exit_code(), holder.survivors()), (Some(3), vec![]));

    // The first process is a child of `quorate lock`, but does not belong to the command.
    let script = "sleep 120 & echo $!; exec \"$0\" lock job --grace 200ms -- sh -c \"$1\"";
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).arg(binary()).arg(FAMILY).stdout(Stdio::piped());
    shell.env("QUORATE_ENDPOINTS", cluster.addresses.join(","));
    let mut holder = Holder::of(shell, 5);
    holder.signal(libc::SIGTERM);
    assert_eq!((holder.exit_code(), holder.survivors()), (Some(143), vec![holder.processes[0]]));
}

#[test]
fn a_holder_without_a_cluster_ends_its_processes_with_the_lease_whatever_the_grace_period() {
    let cluster = Cluster::start(1, "");
    let script = format!("trap 'echo warned' TERM; {FAMILY}");
    let mut holder =
        Holder::start(&cluster, &["--ttl", "6s", "--grace", "1h", "--timeout", "2s"], &script, 4);
    assert!(cluster.signal(NodeId(1), libc::SIGSTOP));
    assert_eq!((holder.exit_code(), holder.survivors()), (Some(3), vec![]));
    assert_eq!(holder.lines.next().expect("a line").expect("text"), "warned");
}

#[test]
fn all_processes_stop_and_continue_with_the_holder() {
    let cluster = Cluster::start(1, "");
    let mut holder = Holder::start(&cluster, &["--ttl", "60s", "--grace", "200ms"], FAMILY, 4);
    let all: Vec<u32> = holder.processes.iter().copied().chain([holder.child.id()]).collect();
    for (number, expected) in [(libc::SIGTSTP, 'T'), (libc::SIGCONT, 'S'), (libc::SIGTTIN, 'T')] {
        holder.signal(number);
        block_until("the new state", || all.iter().all(|process| state(*process) == Some(expected)));
    }
    // As `kill %1` does for a stopped job.
    holder.signal(libc::SIGTERM);
    holder.signal(libc::SIGCONT);
    assert_eq!((holder.exit_code(), holder.survivors()), (Some(143), vec![]));
}

#[test]
fn an_interactive_command_reads_the_terminal_and_survives_ctrl_c() {
    let cluster = Cluster::start(1, "");
    let (mut keyboard, mut terminal) = (0, 0);
    // SAFETY: the pointers are valid or null, and nothing else owns the new descriptors.
    let (mut keyboard, terminal) = unsafe {
        assert_eq!(libc::openpty(&mut keyboard, &mut terminal, null_mut(), null(), null()), 0);
        (File::from_raw_fd(keyboard), File::from_raw_fd(terminal))
    };
    // SIGUSR1 is passed on after SIGINT, so it shows that no second SIGINT is on its way.
    // Ctrl-C would end `seq` too, and with it the loop, so it runs before the greeting.
    let script = "trap 'echo interrupted' INT; trap 'exit 7' USR1; turns=$(seq 1200); read name </dev/tty; \
                  echo hello $name; for i in $turns; do sleep 0.1; done";
    let mut command = quorate(&cluster, &["lock", "job", "--ttl", "60s", "--", "sh", "-c", script]);
    // SAFETY: both calls are async-signal-safe.
    unsafe {
        command.stdin(terminal).pre_exec(|| {
            let has_terminal = libc::setsid() != -1 && libc::ioctl(0, libc::TIOCSCTTY, 0) == 0;
            if has_terminal { Ok(()) } else { Err(std::io::Error::last_os_error()) }
        });
    }
    let mut holder = command.spawn().expect("it starts");
    let mut output = BufReader::new(holder.stdout.take().expect("it is piped"));
    for (typed, expected) in [("ann\n", "hello ann\n"), ("\x03", "interrupted\n")] {
        keyboard.write_all(typed.as_bytes()).expect("the terminal is open");
        let mut line = String::new();
        output.read_line(&mut line).expect("text");
        assert_eq!(line, expected);
    }
    assert!(status(&cluster, "job")["holder"].is_object());
    assert!(signal(holder.id(), libc::SIGUSR1));
    let mut rest = String::new();
    output.read_to_string(&mut rest).expect("text");
    assert_eq!((holder.wait().expect("it ends").code(), &*rest), (Some(7), ""));
}
