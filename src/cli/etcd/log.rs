//! Sends the log to the places in `--log-outputs`.

use std::fs::OpenOptions;
use std::io::{self, Write};

use super::given::Given;
use crate::node::config::LogConfig;
use crate::node::exit::Failure;
use crate::node::process::logging;

struct Outputs(Vec<Box<dyn Write + Send>>);

impl Write for Outputs {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for output in &mut self.0 {
            // A full disk or a closed pipe must not end the other outputs.
            let _ = output.write_all(bytes).and_then(|()| output.flush());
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
    let open = |name: &String| -> Result<Box<dyn Write + Send>, Failure> {
        Ok(match name.as_str() {
            "stderr" => Box::new(io::stderr()),
            "stdout" => Box::new(io::stdout()),
            path => {
                let file = OpenOptions::new().create(true).append(true).open(path);
                Box::new(file.map_err(|error| given.invalid(flag, format!("cannot open {path}: {error}")))?)
            }
        })
    };
    logging::init_with(config, Box::new(Outputs(names.iter().map(open).collect::<Result<_, _>>()?)), false)
}
