//! mr generate: generates test input from a seed.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::cli::output::{print, unwritable};
use crate::cli::text::{parse_size, size_text};
use crate::mapreduce::generate::{Text, records};
use crate::node::exit::Failure;

/// The size of a generated record in bytes.
const RECORD_BYTES: u64 = 100;

/// Generate test input: text with known word counts, or records to sort.
///
/// The same seed generates the same bytes.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate mr generate text --size 1G --to text.txt --answer words.tsv
  quorate mr generate records --size 1G --to records.txt")]
pub(super) struct Args {
    /// text: lines with the word frequencies of a natural language. records: lines of 100 bytes that begin with a
    /// random key of ten bytes
    kind: Kind,
    /// Approximate size
    #[arg(long, value_name = "SIZE", default_value = "100M", value_parser = parse_size)]
    size: u64,
    /// Seed of the random generator
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// File to write; an existing one is replaced
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// Write the count of each word to this file, which is the expected output of `mr run wc`
    #[arg(long, value_name = "FILE")]
    answer: Option<PathBuf>,
    /// Print JSON on standard output, including errors
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Kind {
    Text,
    Records,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        if self.answer.is_some() && self.kind != Kind::Text {
            return Err(Failure::usage("--answer is supported only for text"));
        }
        let written = match self.kind {
            Kind::Records => {
                let count = self.size.div_ceil(RECORD_BYTES);
                write_file(&self.to, |file| records(self.seed, count, file))?;
                count * RECORD_BYTES
            }
            Kind::Text => {
                let mut text = Text::new(self.seed);
                let written = write_file(&self.to, |file| text.write(self.size, file))?;
                if let Some(path) = &self.answer {
                    write_file(path, |file| {
                        text.counts().iter().try_for_each(|(word, count)| writeln!(file, "{word}\t{count}"))
                    })?;
                }
                written
            }
        };
        let to = self.to.display().to_string();
        print(self.json, format!("{to}: {}", size_text(written)), &json!({"file": to, "bytes": written}))
    }
}

fn write_file<T>(
    path: &Path,
    write: impl FnOnce(&mut BufWriter<File>) -> io::Result<T>,
) -> Result<T, Failure> {
    let write = |file| {
        let mut file = BufWriter::with_capacity(1 << 20, file);
        let written = write(&mut file)?;
        file.flush()?;
        Ok(written)
    };
    File::create(path).and_then(write).map_err(|error| unwritable(path, &error))
}
