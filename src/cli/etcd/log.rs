//! Sends the log to the places in `--log-outputs`.

use std::fs::OpenOptions;
use std::io::{self, Write};

use super::given::Given;
use crate::node::config::LogConfig;
use crate::node::exit::Failure;
use crate::node::platform::sandbox;
use crate::node::process::journal;
use crate::node::process::logging::{self, Decoration};

struct Output {
    stream: Box<dyn Write + Send>,
    is_journal: bool,
}

/// Takes lines with priorities, which only the journal gets.
struct Outputs(Vec<Output>);

impl Write for Outputs {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let plain = journal::without_priority(bytes);
        for Output { stream, is_journal } in &mut self.0 {
            // A full disk or a closed pipe must not end the other outputs.
            let _ = stream.write_all(if *is_journal { bytes } else { &plain }).and_then(|()| stream.flush());
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) fn init(given: &Given, config: &LogConfig) -> Result<(), Failure> {
    let flag = if given.text("log-outputs").is_some() { "log-outputs" } else { "log-output" };
    let mut names = given.list(flag);
    // systemd passes standard error to its journal.
    for name in names.iter_mut().filter(|name| ["default", "systemd/journal"].contains(&name.as_str())) {
        "stderr".clone_into(name);
    }
    names.sort();
    names.dedup();
    if names.iter().all(|name| name == "stderr") {
        return logging::init(config);
    }
    let open = |name: &String| -> Result<Output, Failure> {
        Ok(match name.as_str() {
            "stderr" => {
                Output { stream: Box::new(io::stderr()), is_journal: journal::receives(&io::stderr()) }
            }
            "stdout" => {
                Output { stream: Box::new(io::stdout()), is_journal: journal::receives(&io::stdout()) }
            }
            path => {
                let file = OpenOptions::new().create(true).append(true).open(path);
                let invalid =
                    |error| given.invalid(flag, format!("cannot open {path}: {}", sandbox::explain(&error)));
                Output { stream: Box::new(file.map_err(invalid)?), is_journal: false }
            }
        })
    };
    let outputs = Outputs(names.iter().map(open).collect::<Result<_, _>>()?);
    logging::init_with(config, Box::new(outputs), Decoration::Priorities)
}
