//! Runs a command: writes its input, reads its output, and waits for its end.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, PipeReader, PipeWriter, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, ChildStdout, ExitStatus, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use super::command::{Command, InputWriter};
use super::explain::explain;
use super::line_ends::LineEnds;
use super::orphans::Guarded;
use super::pipelines::{DESCRIPTOR, Pipelines};
use super::programs;
use super::stderr::{Remarks, read_stderr};
use crate::engine::input::task_failure_in;
use crate::engine::task::{PROCESS_MARK, allow_huge_pages, kill_group, kill_marked};
use crate::engine::workspace::CommandLocation;
use crate::logic::counters::Counters;
use crate::logic::failure::TaskFailure;
use crate::logic::job::{Function, Limits, Role};

const BUFFER: usize = 64 << 10;
/// How long the background processes of a failed command may still write before they are killed.
const GRACE_AFTER_FAILURE: Duration = Duration::from_secs(1);

/// Reads the output of a command. It is called once.
type Drain<'a> = &'a mut dyn FnMut(ChildStdout) -> Result<(), TaskFailure>;

/// Runs a command to its end. `feed` writes its input on a separate thread, `drain` reads its output.
pub(super) fn run(
    command: &Command<'_>,
    feed: InputWriter<'_>,
    drain: Drain<'_>,
) -> Result<Counters, TaskFailure> {
    let control = command.task.control;
    let place = prepare_place(command)?;
    let _marked = Guarded::mark(control.process_mark());
    let cannot_start = |error| TaskFailure::machine(format!("cannot start sh: {error}"));
    let pipe = io::pipe().map_err(cannot_start)?;
    if command.task.options.framed_input {
        enlarge(&pipe.0);
    }
    let pipelines = Pipelines::of(command.line);
    let reports = pipelines.as_ref().map(|_| report_file()).transpose().map_err(cannot_start)?;
    let script = pipelines.as_ref().map_or(command.line.to_owned(), Pipelines::script);
    let mut child = start(command, &script, reports.as_ref(), &place, &pipe.0).map_err(cannot_start)?;
    let group = i32::try_from(child.id()).expect("a process id is positive");
    let guarded = Guarded::group(group);
    control.add_group(group);
    let outcome = communicate(&mut child, group, pipe, command, feed, drain);
    control.remove_group(group);
    if outcome.is_err() || control.is_cancelled() {
        // Some processes may have closed their pipes and still run.
        kill_marked(control.process_mark());
    } else {
        // So may background processes. Searching for those that have left the group would take too long for jobs with
        // many small files.
        kill_group(group);
    }
    drop(guarded);
    // The process has exited, so this only reaps it.
    let status = child
        .wait()
        .map_err(|error| TaskFailure::machine(format!("cannot wait for the command: {error}")))?;
    let (counters, remarks) = outcome?;
    control.check()?;
    // A function may end its process with code 0, and the rest of the input would be missing from the output.
    if status.success() && command.task.options.framed_input && !remarks.is_complete {
        return Err(explain(command, "exited with code 0 before it had processed all input", &remarks.tail));
    }
    if let Some((pipelines, mut reports)) = pipelines.zip(reports) {
        let reports = reports.rewind().and_then(|()| io::read_to_string(reports));
        let reports =
            reports.map_err(|error| TaskFailure::machine(format!("cannot read exit codes: {error}")))?;
        if let Some((stage, code)) = pipelines.failure(&reports) {
            let ending = exit_text(ExitStatus::from_raw(i32::from(code) << 8), "");
            let reason = format!(
                "failed, because `{stage}` {ending}; if that is normal, write `{{ {stage} || true; }}`"
            );
            return Err(explain(command, &reason, &remarks.tail));
        }
    }
    if status.success() {
        control.remarks.lock().append(&remarks);
        return Ok(counters);
    }
    let mut reason = exit_text(status, command.line);
    let option = command.task.options.wording("--file", "-file");
    if let Some(126 | 127) = status.code()
        && let Some(obstacle) =
            programs::obstacle(place.directory.as_deref().unwrap_or(Path::new("")), command.line, option)
    {
        reason = format!("{reason}: {obstacle}");
    }
    Err(explain(command, &reason, &remarks.tail))
}

/// Returns where a command runs, and puts back what earlier commands have changed there.
fn prepare_place(command: &Command<'_>) -> Result<CommandLocation, TaskFailure> {
    let control = command.task.control;
    let mut workspace = control.workspace.lock();
    let Some(workspace) = workspace.as_mut() else {
        let directory = control.directory.get().cloned();
        return Ok(CommandLocation { is_shipped: directory.is_some(), directory, temporary: None });
    };
    // A combiner shares the directory of its mapper, which may be running.
    let has_mapper = matches!(command.task.setup.job.mapper, Function::Command { .. });
    if command.role != Role::Combiner || !has_mapper {
        workspace.restore(control)?;
    }
    Ok(workspace.place())
}

/// Lets a pipe hold a few frames, so that the engine and the command do not wake each other within each one.
fn enlarge(pipe: &PipeReader) {
    #[cfg(target_os = "linux")]
    // SAFETY: the call takes only numbers. If it fails, the pipe keeps its size.
    unsafe {
        libc::fcntl(pipe.as_raw_fd(), libc::F_SETPIPE_SZ, 512 << 10);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = pipe;
}

/// Returns a file without a name, to which several processes can append.
fn report_file() -> io::Result<File> {
    let file = tempfile::tempfile()?;
    rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::APPEND)?;
    Ok(file)
}

fn start(
    command: &Command<'_>,
    script: &str,
    reports: Option<&File>,
    place: &CommandLocation,
    stdin: &PipeReader,
) -> io::Result<Child> {
    let mut shell = std::process::Command::new(programs::SHELL);
    shell.envs(place.temporary.iter().map(|directory| ("TMPDIR", directory)));
    shell.arg0("sh").arg("-c").envs(command.environment());
    if let Some(directory) = &place.directory {
        shell.current_dir(directory);
    }
    if place.is_shipped
        && let Some(directory) = &place.directory
    {
        // As with Hadoop, shipped programs are found without `./`.
        let of_job = shell.get_envs().find(|(name, _)| *name == "PATH").and_then(|(_, value)| value);
        let path = of_job.map(ToOwned::to_owned).or_else(|| std::env::var_os("PATH"));
        programs::prepare(directory, command.line)?;
        shell.env("PATH", programs::search_path(directory, path));
        shell.arg(programs::aliases(directory, command.line) + script);
    } else {
        shell.arg(script);
    }
    if let Some(reports) = reports.map(File::as_raw_fd) {
        // SAFETY: the closure makes only system calls, which are allowed between fork and exec.
        unsafe {
            shell.pre_exec(move || {
                let failed =
                    libc::dup2(reports, DESCRIPTOR) < 0 || libc::fcntl(DESCRIPTOR, libc::F_SETFD, 0) < 0;
                if failed { Err(io::Error::last_os_error()) } else { Ok(()) }
            });
        }
    }
    shell
        .env(PROCESS_MARK, command.task.control.process_mark())
        .stdin(stdin.try_clone()?)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // A separate process group, so that a whole pipeline can be killed at once and does not receive Ctrl-C.
        .process_group(0);
    #[cfg(target_os = "linux")]
    let_kernel_kill(&mut shell);
    allow_huge_pages(&mut shell);
    programs::spawn(&mut shell)
}

/// Makes the kernel kill the shell when this thread ends, because a killed process cannot clean up. The other processes
/// of the command are [`Guarded`].
///
/// Also makes it choose the command when memory runs out. The command would otherwise inherit the protection of a node.
#[cfg(target_os = "linux")]
fn let_kernel_kill(shell: &mut std::process::Command) {
    // SAFETY: the closure makes only system calls, which are allowed between fork and exec, with valid pointers.
    unsafe {
        shell.pre_exec(|| {
            if libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) != 0 {
                return Err(io::Error::last_os_error());
            }
            let file = libc::open(c"/proc/self/oom_score_adj".as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC);
            // If this fails, the command runs with the inherited value.
            libc::write(file, b"1000".as_ptr().cast(), 4);
            Ok(())
        });
    }
}

/// Writes the input and reads the output of a command until it has exited. Does not reap it.
fn communicate(
    child: &mut Child,
    group: i32,
    (unread, stdin): (PipeReader, PipeWriter),
    command: &Command<'_>,
    feed: InputWriter<'_>,
    drain: Drain<'_>,
) -> Result<(Counters, Remarks), TaskFailure> {
    let control = command.task.control;
    let stdout = child.stdout.take().expect("it is piped");
    let stderr = child.stderr.take().expect("it is piped");
    std::thread::scope(|threads| {
        let watched = control.unread.watch(group, unread);
        let feeder = threads.spawn(move || {
            let mut stdin = BufWriter::with_capacity(BUFFER, stdin);
            let fed = feed(&mut stdin).and_then(|()| stdin.flush());
            // Any other error means that the command has stopped reading, as `head` does.
            let failure = fed.err().and_then(|error| task_failure_in(&error).cloned());
            if failure.is_some() {
                // With incomplete input, the command must not succeed.
                control.kill_commands();
            }
            failure
        });
        let stderr_reader = threads.spawn(move || read_stderr(stderr, command.log_path(), control));
        let (pipes_open, pipes_closed) = mpsc::channel::<()>();
        threads.spawn(move || {
            // Background processes that keep the pipes open would hide the failure until the task times out.
            if !wait_for_exit(group)
                && pipes_closed.recv_timeout(GRACE_AFTER_FAILURE) == Err(RecvTimeoutError::Timeout)
            {
                kill_group(group);
            }
        });
        let read = drain(stdout);
        if read.is_err() {
            control.kill_commands();
        }
        wait_for_exit(group);
        drop(watched);
        let failure = feeder.join().expect("writing input does not panic");
        let summary = stderr_reader.join().expect("reading standard error does not panic");
        drop(pipes_open);
        failure.map_or(read, Err).map(|()| summary)
    })
}

/// Calls `each` for each output line of a command.
pub(super) fn read_lines(
    stdout: ChildStdout,
    command: &Command<'_>,
    mut each: impl FnMut(&[u8]) -> Result<(), TaskFailure>,
) -> Result<(), TaskFailure> {
    let limit = u64::from(command.task.setup.job.limits.max_record_bytes) + 1;
    let stdout = LineEnds::new(stdout, command.task.options.cr_ends_lines);
    let mut stdout = BufReader::with_capacity(BUFFER, stdout);
    let mut line = Vec::new();
    loop {
        line.clear();
        let read = (&mut stdout).take(limit).read_until(b'\n', &mut line);
        let read = read.map_err(|error| TaskFailure::machine(format!("cannot read from a pipe: {error}")))?;
        if read == 0 {
            return Ok(());
        }
        if line.last() == Some(&b'\n') {
            line.pop();
        } else if read as u64 == limit {
            let reason =
                format!("wrote a line longer than {} bytes; {}", read - 1, Limits::record_remedy(read - 1));
            return Err(explain(command, &reason, ""));
        }
        each(&line)?;
        command.task.control.step();
    }
}

/// Waits until a process has exited, but does not reap it. So its id cannot be reused yet. Returns whether it has
/// succeeded.
fn wait_for_exit(process: i32) -> bool {
    use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

    let id = Pid::from_raw(process).expect("a process id is positive");
    let status =
        rustix::io::retry_on_intr(|| waitid(WaitId::Pid(id), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT));
    status.ok().flatten().is_some_and(|status| status.exit_status() == Some(0))
}

fn exit_text(status: ExitStatus, line: &str) -> String {
    match (status.code(), status.signal()) {
        (Some(127), _) => "exited with code 127 (command not found)".into(),
        (Some(1), _) if line.contains("grep") => {
            "exited with code 1 (grep does this if no line matches)".into()
        }
        (Some(code), _) => format!("exited with code {code}"),
        (None, Some(signal)) => format!("was killed by signal {signal}"),
        (None, None) => "ended with an unknown status".into(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::engine::function::Functions;
    use crate::engine::map::run_map;
    use crate::engine::plan::plan;
    use crate::engine::task::{Control, Env, Task};
    use crate::logic::job::{Attempt, Function, Job, TaskId};

    #[test]
    fn reading_input_that_is_already_in_the_pipe_is_progress() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        std::fs::write(path("in"), "1\n2\n3\n").expect("written");
        let mapper = format!(
            "cd '{}'; while read -r n; do touch read$n; until [ -e go$n ]; do sleep 0.01; done; done",
            dir.path().display()
        );
        let pairs = Function::builtin("pairs", Vec::new());
        let job =
            Job::new("slow", vec![path("in").display().to_string()], Function::command(mapper), pairs, "out");
        let functions = Arc::new(Functions::builtin());
        let plan = plan("1".into(), job, 1, &functions, &Control::default()).expect("planned");
        let task = Task {
            setup: Arc::new(plan.setup),
            attempt: Attempt { task: TaskId::map(0), number: 1 },
            worker: None,
        };
        let env = Env { scratch: path(""), attempts: path(""), memory_bytes: 8 << 20, functions };
        let control = Control::default();
        let steps = std::thread::scope(|threads| {
            let running = threads.spawn(|| run_map(&task, &plan.splits[0], &env, &control));
            [1, 2, 3].map(|line| {
                while !path(&format!("read{line}")).exists() && !running.is_finished() {
                    std::thread::sleep(std::time::Duration::from_millis(5));
                }
                let steps = control.progress().steps;
                std::fs::write(path(&format!("go{line}")), "").expect("written");
                steps
            })
        });
        assert!(steps[0] < steps[1] && steps[1] < steps[2], "{steps:?}");
    }
}
