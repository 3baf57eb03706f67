//! Tells a service manager that the node is ready, and tells systemd what the node does until then.
//!
//! A systemd start job that waits for other nodes must end, because it holds up the boot and all other jobs of its
//! unit. It must not succeed, or a rolling restart would go on to the next machine. Yet the node must be running when
//! the other nodes return. So:
//!
//! 1. A node that is [`working`] extends the timeout of its start. A node that is [`waiting`] does not, so the start
//!    fails, and systemd starts the node again.
//! 2. The units in `contrib` record that in [`RESULT_FILE`]. No command waits for the second start, so a node that is
//!    still waiting then reports that it is ready.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use crate::node::platform::sandbox::is_under_systemd;

/// The environment variable with the socket of the service manager.
const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";
/// The file in the unit's runtime directory with the `SERVICE_RESULT` of the previous process.
const RESULT_FILE: &str = "last-result";

const READY: &str = "READY=1";
/// Gives the start another minute.
const EXTEND: &str = "EXTEND_TIMEOUT_USEC=60000000";
const TICK: Duration = Duration::from_secs(1);
/// How long a node waits after a timed-out start before it reports that it is ready anyway. If a majority is back, the
/// node is working or ready before then.
const SECOND_WAIT: Duration = Duration::from_secs(5);
/// How long a process that ends waits until its last status is sent.
const END_TIMEOUT: Duration = Duration::from_millis(200);

enum Event {
    Working(String),
    Waiting(String),
    Ready,
    /// The final status. The sender is dropped once the status has been sent.
    End(String, Sender<()>),
}

/// The inbox of the thread that sends the notifications; `None` without a service manager.
static EVENTS: OnceLock<Option<Sender<Event>>> = OnceLock::new();

/// Reports work that ends without the help of an operator, however long it takes.
pub(crate) fn working(status: impl Into<String>) {
    report(Event::Working(status.into()));
}

/// Reports a wait that may never end without an operator's help.
pub(crate) fn waiting(status: impl Into<String>) {
    report(Event::Waiting(status.into()));
}

/// Like [`working`], but does nothing if the node is embedded in another program, which reports its own status.
pub(crate) fn working_if_own_process(status: &str) {
    if EVENTS.get().is_some() {
        working(status);
    }
}

pub(super) fn ready() {
    report(Event::Ready);
}

/// Replaces the status for the last time, because systemd also shows it after the process has ended.
pub(crate) fn ending(status: &str) {
    let (sent, done) = channel();
    if let Some(Some(events)) = EVENTS.get()
        && events.send(Event::End(status.to_owned(), sent)).is_ok()
    {
        let _ = done.recv_timeout(END_TIMEOUT);
    }
}

/// Whether anything reads the status.
pub(super) fn has_status() -> bool {
    is_under_systemd() && EVENTS.get_or_init(start).is_some()
}

fn report(event: Event) {
    // Service managers other than systemd get only `READY=1`, which all of them understand.
    if (is_under_systemd() || matches!(event, Event::Ready))
        && let Some(events) = EVENTS.get_or_init(start)
    {
        // The thread has ended if the process is stopping.
        let _ = events.send(event);
    }
}

/// Starts the thread that sends the notifications. A starting node blocks the main thread, and a manager that does not
/// read must not block actors.
fn start() -> Option<Sender<Event>> {
    let socket = std::env::var_os(SOCKET_VARIABLE).filter(|socket| !socket.is_empty())?;
    let (events, inbox) = channel();
    let thread = std::thread::Builder::new().name("notify".to_owned()).spawn(move || run(&socket, &inbox));
    if let Err(error) = thread {
        tracing::warn!(%error, "cannot start the thread that notifies the service manager");
        return None;
    }
    Some(events)
}

fn run(socket: &OsStr, inbox: &Receiver<Event>) {
    let mut start = Start { is_second: has_timed_out(), ..Start::default() };
    let mut has_warned = false;
    loop {
        let event = match inbox.recv_timeout(TICK) {
            Ok(Event::End(status, _sent)) => return drop(send(socket, &status_message(&status))),
            Ok(event) => Some(event),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        for message in start.step(event, Instant::now()) {
            if let Err(error) = send(socket, &message)
                && !std::mem::replace(&mut has_warned, true)
            {
                tracing::warn!(
                    socket = %socket.display(),
                    %error,
                    "cannot notify the service manager; check {SOCKET_VARIABLE}"
                );
            }
        }
    }
}

fn has_timed_out() -> bool {
    let Some(dirs) = std::env::var_os("RUNTIME_DIRECTORY") else { return false };
    let says_so =
        |dir: &Path| std::fs::read(dir.join(RESULT_FILE)).is_ok_and(|result| result == b"timeout\n");
    std::env::split_paths(&dirs).any(|dir| says_so(&dir))
}

/// The state of a start, which decides what the service manager is told.
#[derive(Default)]
struct Start {
    /// Whether the previous start has timed out.
    is_second: bool,
    is_over: bool,
    status: String,
    /// `None` while the node is working.
    waiting_since: Option<Instant>,
}

impl Start {
    fn step(&mut self, event: Option<Event>, now: Instant) -> Vec<String> {
        let is_ready = matches!(event, Some(Event::Ready));
        let status = match event {
            Some(Event::Working(status)) => {
                self.waiting_since = None;
                Some(status)
            }
            Some(Event::Waiting(status)) => {
                self.waiting_since.get_or_insert(now);
                Some(status)
            }
            _ => None,
        };
        let mut messages = Vec::new();
        if let Some(status) = status.filter(|status| *status != self.status) {
            messages.push(status_message(&status));
            self.status = status;
        }
        let has_waited = self.waiting_since.is_some_and(|since| now - since >= SECOND_WAIT);
        if is_ready || (!self.is_over && self.is_second && has_waited) {
            if !is_ready {
                tracing::warn!(status = self.status, "the start ends, but this node does not serve yet");
            }
            self.is_over = true;
            messages.push(READY.to_owned());
        } else if !self.is_over && self.waiting_since.is_none() {
            messages.push(EXTEND.to_owned());
        }
        messages
    }
}

fn status_message(status: &str) -> String {
    // A newline would begin another assignment, and systemd ignores a message of more than 4096 bytes.
    let line = status.chars().take(1000).map(|letter| if letter.is_control() { ' ' } else { letter });
    format!("STATUS={}", line.collect::<String>())
}

fn send(socket: &OsStr, message: &str) -> io::Result<usize> {
    let address = match socket.as_encoded_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_work_extends_a_start_and_only_a_second_start_ends_while_the_node_waits() {
        for is_second in [false, true] {
            let mut start = Start { is_second, ..Start::default() };
            let zero = Instant::now();
            let mut step = |event, seconds| start.step(event, zero + Duration::from_secs(seconds));
            assert_eq!(step(Some(Event::Working("a\nREADY=1".into())), 0), ["STATUS=a READY=1", EXTEND]);
            assert_eq!(step(None, 100), [EXTEND]);
            assert_eq!(step(Some(Event::Waiting("b".into())), 101), ["STATUS=b"]);
            assert_eq!(step(Some(Event::Waiting("b".into())), 105), [""; 0]);
            assert_eq!(step(None, 106), if is_second { vec![READY] } else { vec![] });
            assert_eq!(step(None, 999), [""; 0]);
            assert_eq!(step(Some(Event::Ready), 1000), [READY]);
            assert_eq!(step(Some(Event::Working("c".into())), 1001), ["STATUS=c"]);
        }
    }
}
