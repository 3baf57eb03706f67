//! Runs command lines and scripts as a user does: in a directory, with environment variables.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use tempfile::TempDir;

use crate::{Outcome, binary, run};

/// A temporary working directory and environment variables. Clones share the directory.
#[derive(Clone)]
pub struct Shell {
    interpreter: fn(&str) -> Command,
    dir: Arc<TempDir>,
    /// `None` removes an inherited variable.
    variables: BTreeMap<&'static str, Option<OsString>>,
}

impl Shell {
    /// Creates a shell in an empty directory. `interpreter` turns a line or a script into a command, as [`bash`] does.
    pub fn new(interpreter: fn(&str) -> Command) -> Shell {
        let dir = Arc::new(tempfile::tempdir().expect("a temporary directory"));
        Shell { interpreter, dir, variables: BTreeMap::new() }
    }

    /// Returns a shell in the same directory that calls the cluster at these addresses.
    pub fn calling(&self, endpoints: &[String]) -> Shell {
        self.with("QUORATE_ENDPOINTS", endpoints.join(","))
    }

    /// Returns a shell in the same directory that sets a variable.
    pub fn with(&self, name: &'static str, value: impl Into<OsString>) -> Shell {
        let mut shell = self.clone();
        shell.variables.insert(name, Some(value.into()));
        shell
    }

    /// Returns a shell in the same directory that removes these variables.
    pub fn without(&self, names: &[&'static str]) -> Shell {
        let mut shell = self.clone();
        shell.variables.extend(names.iter().map(|name| (*name, None)));
        shell
    }

    /// Returns the value of a variable that this shell sets.
    pub fn variable(&self, name: &str) -> &str {
        self.variables[name].as_ref().and_then(|value| value.to_str()).expect("the variable is set to a text")
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("the file can be written");
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect("the file can be read")
    }

    /// Gives a command the directory and the variables of this shell.
    pub fn prepare(&self, mut command: Command) -> Command {
        command.current_dir(self.dir());
        for (name, value) in &self.variables {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command
    }

    /// Returns the command for a line, which the caller can spawn or [`feed`](crate::feed).
    pub fn command(&self, line: &str) -> Command {
        self.prepare((self.interpreter)(line))
    }

    /// Runs a line that may fail.
    pub fn attempt(&self, line: &str) -> Outcome {
        run(&mut self.command(line))
    }

    /// Runs a line that must exit with this code. Returns its standard output and standard error.
    #[track_caller]
    pub fn ends(&self, line: &str, expected: i32) -> (String, String) {
        let (code, stdout, stderr) = self.attempt(line);
        assert_eq!(code, Some(expected), "{line}\n{stdout}{stderr}");
        (stdout, stderr)
    }

    /// Runs a line that must succeed. Returns its standard output and standard error.
    #[track_caller]
    pub fn outputs(&self, line: &str) -> (String, String) {
        self.ends(line, 0)
    }

    /// Runs a line that must succeed. Returns its standard output.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        self.outputs(line).0
    }

    /// Like [`run`](Self::run), and checks that the standard error is empty.
    #[track_caller]
    pub fn run_quietly(&self, line: &str) -> String {
        let (stdout, stderr) = self.outputs(line);
        assert_eq!(stderr, "", "{line}\n{stdout}");
        stdout
    }

    /// Runs a line that must exit with this code, and with `text` in its standard error. Returns its standard error.
    #[track_caller]
    pub fn fails(&self, line: &str, expected: i32, text: &str) -> String {
        let (stdout, stderr) = self.ends(line, expected);
        assert!(stderr.contains(text), "{line}: no {text:?} in the error\n{stdout}{stderr}");
        stderr
    }
}

/// Returns the command for a bash script that ends at its first failure. In the script, `$QUORATE` is the program, and
/// `quorate` calls the program with a timeout that suits a busy machine.
pub fn bash(script: &str) -> Command {
    let mut command = Command::new("bash");
    command.arg("-ec").arg(format!("quorate() {{ \"$QUORATE\" --timeout 60s \"$@\"; }}\n{script}"));
    command.env("QUORATE", binary().canonicalize().expect("the program exists")).stdin(Stdio::null());
    command
}
