//! Reads a new password from standard input. There is no flag for it, because other users of the machine can read
//! command lines.

use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::mem::MaybeUninit;

use super::input::unreadable;
use crate::logic::access::PASSWORD_BYTES;
use crate::node::exit::Failure;

/// Returns the first line. A terminal is asked twice.
pub(super) fn read_new() -> Result<String, Failure> {
    let password = if io::stdin().is_terminal() {
        let first = ask("Password: ")?;
        if first != ask("Password again: ")? {
            return Err(Failure::usage("the two passwords differ; try again"));
        }
        first
    } else {
        line()?
    };
    if !(1..=PASSWORD_BYTES).contains(&password.len()) {
        let text = format!(
            "the password, which is the first line of standard input, must have 1 to {PASSWORD_BYTES} bytes"
        );
        return Err(Failure::usage(text));
    }
    Ok(password)
}

fn line() -> Result<String, Failure> {
    let mut line = String::new();
    let read = io::stdin().lock().take(4 * PASSWORD_BYTES as u64).read_line(&mut line);
    read.map_err(|error| unreadable("the password", &error))?;
    Ok(line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
}

/// Reads a line from the terminal without showing it.
fn ask(prompt: &str) -> Result<String, Failure> {
    let mut settings = MaybeUninit::<libc::termios>::uninit();
    // SAFETY: the pointer is valid for a write of the structure.
    if unsafe { libc::tcgetattr(libc::STDIN_FILENO, settings.as_mut_ptr()) } != 0 {
        return Err(unreadable("the settings of the terminal", &io::Error::last_os_error()));
    }
    // SAFETY: the call has succeeded, so it has filled the structure.
    let before = unsafe { settings.assume_init() };
    let hidden = libc::termios { c_lflag: (before.c_lflag & !libc::ECHO) | libc::ECHONL, ..before };
    // SAFETY: the call only reads the structure.
    let set =
        |settings: &libc::termios| unsafe { libc::tcsetattr(libc::STDIN_FILENO, libc::TCSANOW, settings) };
    set(&hidden);
    // The password can be typed without the prompt, too.
    let _ = write!(io::stderr(), "{prompt}");
    let password = line();
    set(&before);
    password
}
