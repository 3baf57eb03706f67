//! Reads a new password from standard input. There is no flag for it, because other users of the machine can read
//! command lines.

use std::io::{self, BufRead, IsTerminal, Read};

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

/// Reads a line from the terminal without showing it. The terminal's settings are restored, also after Ctrl-C.
fn ask(prompt: &str) -> Result<String, Failure> {
    rpassword::prompt_password(prompt).map_err(|error| unreadable("the password from the terminal", &error))
}
