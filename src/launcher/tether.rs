//! Ends a child process with its parent on systems whose kernel cannot do that, such as macOS.
//!
//! A shell reads from a pipe that only the parent has open. If the pipe closes without a line, the parent has died.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{ChildStdin, Command, Stdio};

/// The reader runs in the background, so that it is no child for which the parent would have to wait.
const SCRIPT: &str = r#"trap '' HUP INT TERM; exec 3<&0; { read -r line <&3 || kill "-$1" "$2"; } &"#;

/// Signals a child if this process dies. Drop it when the child has ended, because its ID may then be reused.
pub(crate) struct Tether {
    pipe: Option<ChildStdin>,
}

impl Tether {
    /// Does for a running child what `end_with_parent` has done on Linux. Kills the child if that fails.
    pub(crate) fn new(child: u32, signal: i32) -> io::Result<Tether> {
        if cfg!(target_os = "linux") {
            return Ok(Tether { pipe: None });
        }
        Tether::with_shell(child, signal).inspect_err(|_| {
            // SAFETY: kill takes plain numbers. The child has not been reaped, so its ID is still its own.
            unsafe { libc::kill(child.cast_signed(), libc::SIGKILL) };
        })
    }

    fn with_shell(child: u32, signal: i32) -> io::Result<Tether> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", SCRIPT, "quorate-tether", &signal.to_string(), &child.to_string()]);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // It must survive a signal to the group of this process.
        let mut shell = command.process_group(0).spawn()?;
        let pipe = shell.stdin.take();
        if !shell.wait()?.success() {
            return Err(io::Error::other("/bin/sh cannot start a process; check `ulimit -u`"));
        }
        Ok(Tether { pipe })
    }
}

impl Drop for Tether {
    fn drop(&mut self) {
        if let Some(pipe) = &mut self.pipe {
            // If this fails, the shell has ended already.
            let _ = pipe.write_all(b"\n");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn only_the_death_of_the_parent_signals_the_child() {
        let mut child = Command::new("sleep").arg("60").spawn().expect("it starts");
        drop(Tether::with_shell(child.id(), libc::SIGKILL).expect("the shell starts"));
        let mut tether = Tether::with_shell(child.id(), libc::SIGTERM).expect("the shell starts");
        // The death of a process closes its pipes.
        tether.pipe = None;
        assert_eq!(child.wait().expect("it ends").signal(), Some(libc::SIGTERM));
    }
}
