//! The process of a node or of a follower.

use std::fmt;
use std::future::Future;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::ChildStdin;
use tokio::task::JoinHandle;

use super::console::{Console, Source};
use super::tether::Tether;

/// Longer lines are split, so that a process cannot make the launcher use more and more memory.
const MAX_LINE_BYTES: u64 = 16 * 1024;
/// How long to wait for the last output of a process that has ended. Its own child processes may keep the pipes open
/// forever.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// How a process ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    /// The exit code, unless it was killed by a signal.
    pub code: Option<i32>,
    /// A description such as `exited with code 3`.
    pub what: String,
    /// The last line that it wrote to standard error.
    pub last_stderr_line: Option<String>,
}

impl Ending {
    pub(super) fn not_started(error: &io::Error) -> Self {
        Self { code: None, what: format!("could not be started: {error}"), last_stderr_line: None }
    }

    fn new(status: io::Result<ExitStatus>, last_stderr_line: Option<String>) -> Self {
        let what = match &status {
            Ok(status) => match (status.code(), status.signal()) {
                (Some(code), _) => format!("exited with code {code}"),
                (None, Some(signal)) => format!("was killed by signal {signal}{}", signal_name(signal)),
                (None, None) => format!("ended: {status}"),
            },
            Err(error) => format!("could not be waited for: {error}"),
        };
        Self { code: status.ok().and_then(|status| status.code()), what, last_stderr_line }
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

fn signal_name(signal: i32) -> &'static str {
    match signal {
        libc::SIGKILL => " (SIGKILL: by hand, or by the kernel because memory ran out)",
        libc::SIGTERM => " (SIGTERM)",
        libc::SIGINT => " (SIGINT)",
        libc::SIGABRT => " (SIGABRT)",
        libc::SIGSEGV => " (SIGSEGV)",
        libc::SIGBUS => " (SIGBUS)",
        _ => "",
    }
}

/// A running process. The future that [`spawn`](Self::spawn) returns waits for its end.
pub(super) struct Child {
    pid: libc::pid_t,
    /// Set once the process was reaped, since its pid may then belong to another process. Reaping and setting happen
    /// in one poll on the thread that also sends signals, so no signal can come in between.
    reaped: Arc<AtomicBool>,
}

impl Child {
    /// Starts a process. The returned future completes when the process ends.
    pub(super) fn spawn(
        mut command: Command,
        input: Bytes,
        source: Source,
        console: &Console,
    ) -> io::Result<(Self, impl Future<Output = Ending> + 'static)> {
        command.stdin(if input.is_empty() { Stdio::null() } else { Stdio::piped() });
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        // In its own process group, so that Ctrl-C in the terminal reaches only the launcher.
        command.process_group(0);
        end_with_parent(&mut command, libc::SIGKILL);
        let mut command = tokio::process::Command::from(command);
        let mut process = command.kill_on_drop(true).spawn()?;
        let pid = process.id().and_then(|pid| libc::pid_t::try_from(pid).ok());
        let pid = pid.expect("a process that was not reaped has a pid");
        let tether = Tether::new(pid.unsigned_abs(), libc::SIGKILL)?;

        if let Some(pipe) = process.stdin.take() {
            tokio::spawn(feed(pipe, input));
        }
        let stdout = pump(process.stdout.take().expect("it is piped"), source, console.clone());
        let stderr = pump(process.stderr.take().expect("it is piped"), source, console.clone());
        let reaped = Arc::new(AtomicBool::new(false));
        let child = Self { pid, reaped: reaped.clone() };
        let ending = async move {
            let status = process.wait().await;
            drop(tether);
            reaped.store(true, Ordering::Relaxed);
            let drained = async {
                let last_stderr_line = stderr.await.ok().flatten();
                let _ = stdout.await;
                last_stderr_line
            };
            let last_stderr_line = tokio::time::timeout(DRAIN_TIMEOUT, drained).await.unwrap_or_default();
            Ending::new(status, last_stderr_line)
        };
        Ok((child, ending))
    }

    pub(super) fn pid(&self) -> u32 {
        self.pid.unsigned_abs()
    }

    /// Sends a signal, unless the process is known to have ended.
    pub(super) fn signal(&self, signal: i32) {
        if !self.reaped.load(Ordering::Relaxed) {
            // SAFETY: kill takes plain numbers. The process has not been reaped, so its number is still its own.
            // It fails only when there is nothing left to signal.
            let _ = unsafe { libc::kill(self.pid, signal) };
        }
    }
}

/// Makes the kernel send `signal` to the child process when its parent ends, for whatever reason. Only Linux can.
pub fn end_with_parent(command: &mut Command, signal: i32) {
    #[cfg(target_os = "linux")]
    {
        let parent = std::process::id();
        // SAFETY: between fork and exec only async-signal-safe calls are made: prctl and getppid. Nothing is
        // allocated.
        unsafe {
            command.pre_exec(move || {
                if libc::prctl(libc::PR_SET_PDEATHSIG, signal) == -1 {
                    return Err(io::Error::last_os_error());
                }
                // The parent may have ended before the call.
                if libc::getppid().unsigned_abs() != parent {
                    return Err(io::Error::from_raw_os_error(libc::ESRCH));
                }
                Ok(())
            });
        }
    }
    #[cfg(not(target_os = "linux"))]
    let _ = (command, signal);
}

/// Writes the standard input of a process.
async fn feed(mut pipe: ChildStdin, input: Bytes) {
    // If the process ends before it has read everything, its exit is reported anyway.
    let _ = pipe.write_all(&input).await;
}

/// Copies the lines of a pipe to the console. Returns the last line.
fn pump<R: AsyncRead + Unpin + 'static + Send>(
    pipe: R,
    source: Source,
    console: Console,
) -> JoinHandle<Option<String>> {
    tokio::spawn(async move {
        let mut reader = BufReader::new(pipe);
        let mut last_stderr_line = None;
        let mut line = Vec::new();
        while let Ok(1..) = (&mut reader).take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await {
            let text = line.trim_ascii_end();
            if !text.is_empty() {
                last_stderr_line = Some(String::from_utf8_lossy(text).into_owned());
            }
            console.write(source, text);
            line.clear();
        }
        last_stderr_line
    })
}
