//! The compression and the names of the output files of a job.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::job::{Form, Job, Phase, TaskId};
use super::options::JobOptions;

/// A format for compressed output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Codec {
    /// gzip, with the suffix `.gz`.
    Gzip,
    /// zlib, with the suffix `.deflate`, which is the default of Hadoop.
    Deflate,
    /// bzip2, with the suffix `.bz2`.
    Bzip2,
    /// Zstandard, with the suffix `.zst`.
    Zstd,
}

impl Codec {
    const ALL: [Self; 4] = [Self::Gzip, Self::Deflate, Self::Bzip2, Self::Zstd];

    /// Returns the compression of an output file with this name.
    pub(crate) fn of_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|codec| name.ends_with(codec.name_and_suffix().1))
    }

    pub(super) fn name_and_suffix(self) -> (&'static str, &'static str) {
        match self {
            Self::Gzip => ("gzip", ".gz"),
            Self::Deflate => ("deflate", ".deflate"),
            Self::Bzip2 => ("bzip2", ".bz2"),
            Self::Zstd => ("zstd", ".zst"),
        }
    }
}

impl FromStr for Codec {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|codec| codec.name_and_suffix().0 == name).ok_or_else(|| {
            let names = Self::ALL.map(|codec| codec.name_and_suffix().0).join(", ");
            format!("{name:?} is not a format for compressed output; the formats are {names}")
        })
    }
}

/// Everything that determines the names of the output files of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Naming {
    /// The format of the output.
    pub form: Form,
    /// Whether the files are named as by Hadoop Streaming instead: `part-00000`.
    pub streaming: bool,
    /// The compression, which adds its suffix.
    pub codec: Option<Codec>,
}

impl Naming {
    /// Returns the name of the output file of a task.
    pub fn file_name(self, task: TaskId) -> String {
        let suffix = self.codec.map_or("", |codec| codec.name_and_suffix().1);
        match task.phase {
            Phase::Commit => self.form.file_name(task),
            _ if self.streaming => format!("part-{:05}{suffix}", task.index),
            _ => self.form.file_name(task) + suffix,
        }
    }
}

impl From<Form> for Naming {
    fn from(form: Form) -> Self {
        Self { form, streaming: false, codec: None }
    }
}

impl Job {
    /// Compresses the files of the output. Their names get the suffix of the format.
    pub fn compress_output(&mut self, codec: Codec) {
        self.options.codec = Some(codec);
    }

    /// Returns how the files of the output are named.
    #[doc(hidden)]
    pub fn naming(&self) -> Naming {
        self.options.naming(self.output.form)
    }
}

impl JobOptions {
    /// Returns how the files of an output with this format are named.
    pub(crate) fn naming(&self, form: Form) -> Naming {
        Naming { form, streaming: self.streaming.is_some(), codec: self.codec }
    }
}
