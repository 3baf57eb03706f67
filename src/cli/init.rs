//! The duties of process 1, which this program is in a container.
//!
//! Process 1 inherits all orphans, such as those of mappers, and must reap them. It cannot also run the command, which
//! waits for children of its own. So it runs the command in a second process.

use std::os::unix::process::CommandExt;
use std::process::Command;

use super::process_tree::{ProcessTree, exit_code};
use super::relay::SignalRelay;
use crate::node::exit::Failure;

/// If this is process 1, runs the command line in a child, passes signals on to it, and returns its exit code.
pub(super) fn run_as_init() -> Option<Result<u8, Failure>> {
    if std::process::id() != 1 {
        return None;
    }
    let mut command = Command::new(std::env::current_exe().ok()?);
    // The name of a link may select the command.
    command.arg0(std::env::args_os().next()?).args(std::env::args_os().skip(1));
    Some(actix::System::new().block_on(async {
        let mut relay = SignalRelay::listen()?;
        let mut processes = ProcessTree::spawn(&mut command)
            .map_err(|error| Failure::internal(format!("cannot start a process: {error}")))?;
        loop {
            if let Some(status) = processes.status() {
                return Ok(exit_code(status));
            }
            let signal = relay.next().await;
            if signal.number != libc::SIGCHLD {
                processes.forward(signal);
            }
        }
    }))
}
