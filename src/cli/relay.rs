//! Receives signals on behalf of a child process.
//!
//! tokio's signals cannot do this: they do not tell whether the terminal sent a signal, and exclude some that `kill`
//! can send.

use std::io;
use std::os::fd::IntoRawFd;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

use super::signals::is_ignored;
use crate::node::exit::Failure;

/// The signals of job control that stop a process and can be caught.
pub(super) const STOPS: [i32; 3] = [libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU];
/// The signals that cannot be caught, or that do not end this program.
const HARMLESS: [i32; 7] =
    [libc::SIGKILL, libc::SIGCHLD, libc::SIGSTOP, libc::SIGCONT, libc::SIGPIPE, libc::SIGURG, libc::SIGWINCH];
/// The signals with which the kernel reports a crash.
const FAULTS: [i32; 6] =
    [libc::SIGSEGV, libc::SIGBUS, libc::SIGILL, libc::SIGFPE, libc::SIGTRAP, libc::SIGSYS];
/// The highest signal number, including real-time signals.
const LAST: i32 = if cfg!(target_os = "linux") { 64 } else { 31 };

/// The socket to which the handler writes.
static SOCKET: AtomicI32 = AtomicI32::new(-1);
/// The signals that are in the socket. Each is there at most once, so a write never blocks or fails.
static PENDING: [AtomicBool; LAST as usize + 1] = [const { AtomicBool::new(false) }; LAST as usize + 1];

/// A signal that this process has received.
#[derive(Clone, Copy, Debug)]
pub(super) struct Received {
    pub(super) number: i32,
    /// Whether the terminal sent it to the whole process group.
    pub(super) is_from_terminal: bool,
}

/// Receives SIGCHLD and all signals that would end this process. A process has at most one.
pub(super) struct SignalRelay {
    socket: UnixStream,
}

impl SignalRelay {
    /// Starts to receive the signals. Panics outside a tokio runtime.
    pub(super) fn listen() -> Result<SignalRelay, Failure> {
        let open = || {
            let (reader, writer) = UnixStream::pair()?;
            SOCKET.store(writer.into_std()?.into_raw_fd(), Ordering::SeqCst);
            Ok(SignalRelay { socket: reader })
        };
        let relay = open().map_err(|error: io::Error| {
            Failure::internal(format!("cannot register a signal handler: {error}"))
        })?;
        for number in ending().chain([libc::SIGCHLD]) {
            // The child inherits an ignored signal, as `nohup` intends.
            if !is_ignored(number) || [libc::SIGINT, libc::SIGTERM, libc::SIGCHLD].contains(&number) {
                catch(number);
            }
        }
        Ok(relay)
    }

    /// Also receives [`STOPS`] and SIGCONT, until the result is dropped.
    pub(super) fn catch_stops(&self) -> CaughtStops {
        let numbers: Vec<i32> = STOPS.into_iter().filter(|number| !is_ignored(*number)).collect();
        numbers.iter().copied().chain([libc::SIGCONT]).for_each(catch);
        CaughtStops(numbers)
    }

    /// Waits for the next signal. No signal is lost if the future is dropped.
    pub(super) async fn next(&mut self) -> Received {
        let byte = self.socket.read_u8().await.expect("the other end is never closed");
        let number = byte >> 1;
        PENDING[usize::from(number)].store(false, Ordering::SeqCst);
        let number = i32::from(number);
        let is_from_kernel = byte & 1 == 1;
        let is_of_terminal = [libc::SIGINT, libc::SIGQUIT].contains(&number) || STOPS.contains(&number);
        Received { number, is_from_terminal: is_from_kernel && is_of_terminal }
    }

    /// Returns whether a signal that would end this process is waiting to be received.
    pub(super) fn is_interrupted(&self) -> bool {
        ending().any(|number| self.is_pending(number))
    }

    /// Returns whether this signal is waiting to be received.
    pub(super) fn is_pending(&self, number: i32) -> bool {
        PENDING[number as usize].load(Ordering::SeqCst)
    }

    /// Waits for the next signal other than SIGCHLD, and returns its number.
    pub(super) async fn interruption(&mut self) -> i32 {
        loop {
            let Received { number, .. } = self.next().await;
            if number != libc::SIGCHLD {
                return number;
            }
        }
    }
}

/// While this exists, the signals of job control do not stop this process.
pub(super) struct CaughtStops(Vec<i32>);

impl CaughtStops {
    /// Stops this process as the signal would have. Returns when the process continues: at once, if no shell controls
    /// its process group.
    pub(super) fn stop(&self, number: i32) {
        restore_default(number);
        // SAFETY: raise takes a plain number.
        unsafe { libc::raise(number) };
        catch(number);
    }
}

impl Drop for CaughtStops {
    fn drop(&mut self) {
        self.0.iter().copied().for_each(restore_default);
    }
}

/// Returns the signals that would end this process and can be caught.
fn ending() -> impl Iterator<Item = i32> {
    (1..=LAST).filter(|number| !HARMLESS.contains(number) && !STOPS.contains(number))
}

fn catch(number: i32) {
    // SAFETY: all zeros is a valid value of this struct, and the handler makes only async-signal-safe calls. The call
    // fails for the numbers that the C library reserves.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handle as *const () as libc::sighandler_t;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
        libc::sigaction(number, &action, std::ptr::null_mut());
    }
}

fn restore_default(number: i32) {
    // SAFETY: signal takes plain numbers.
    unsafe { libc::signal(number, libc::SIG_DFL) };
}

extern "C" fn handle(number: i32, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
    // SAFETY: with SA_SIGINFO, the kernel passes a valid pointer. Only Linux tells the senders apart in this way.
    let is_from_kernel = !cfg!(target_os = "linux") || unsafe { (*info).si_code } > 0;
    if is_from_kernel && FAULTS.contains(&number) {
        // This process cannot continue after a crash of its own.
        restore_default(number);
        // SAFETY: raise takes a plain number.
        unsafe { libc::raise(number) };
    } else if !PENDING[number as usize].swap(true, Ordering::SeqCst) {
        let byte = (number as u8) << 1 | u8::from(is_from_kernel);
        // SAFETY: the pointer is valid for one byte.
        unsafe { libc::write(SOCKET.load(Ordering::SeqCst), (&raw const byte).cast(), 1) };
    }
}
