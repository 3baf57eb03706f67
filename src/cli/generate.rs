//! generate: shell completions and manual pages.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use clap::CommandFactory;
use clap_complete::Shell;

use super::Cli;
use super::output::{Output, unwritable};
use crate::node::exit::{self, Failure};

/// Generate shell completions or manual pages.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Action {
    /// Print the completion script for a shell.
    #[command(after_help = "Examples:
  quorate generate completions bash > /usr/share/bash-completion/completions/quorate
  quorate generate completions zsh > /usr/share/zsh/site-functions/_quorate")]
    Completions {
        /// Name of the shell
        shell: Shell,
    },
    /// Write a manual page for each command.
    #[command(after_help = "Examples:
  quorate generate man /usr/share/man/man1")]
    Man {
        /// Output directory, created if it does not exist
        dir: PathBuf,
    },
}

impl Action {
    pub(super) fn run(self) -> Result<u8, Failure> {
        match self {
            Action::Completions { shell } => {
                let mut text = Vec::new();
                clap_complete::generate(shell, &mut Cli::command(), "quorate", &mut text);
                let mut out = Output::new(false);
                out.raw(&text)?;
                out.flush()?;
            }
            Action::Man { dir } => man(&dir).map_err(|error| unwritable(&dir, &error))?,
        }
        Ok(exit::OK)
    }
}

fn man(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    clap_mangen::generate_to(Cli::command(), dir)
}
