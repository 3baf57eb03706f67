//! The properties of a job (`-D`), under their old and new names.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::str::FromStr;

use super::conf::{self, Setting};
use crate::Error;

/// The old and the new names of the properties that have an effect, or that commands are known to read.
const RENAMED: &[(&str, &str)] = &[
    ("fs.default.name", "fs.defaultFS"),
    ("key.value.separator.in.input.line", "mapreduce.input.keyvaluelinerecordreader.key.value.separator"),
    ("map.output.key.field.separator", "mapreduce.map.output.key.field.separator"),
    ("mapred.cache.archives", "mapreduce.job.cache.archives"),
    ("mapred.cache.files", "mapreduce.job.cache.files"),
    ("mapred.compress.map.output", "mapreduce.map.output.compress"),
    ("mapred.input.dir", "mapreduce.input.fileinputformat.inputdir"),
    ("mapred.input.pathFilter.class", "mapreduce.input.pathFilter.class"),
    ("mapred.job.name", "mapreduce.job.name"),
    ("mapred.job.queue.name", "mapreduce.job.queuename"),
    ("mapred.line.input.format.linespermap", "mapreduce.input.lineinputformat.linespermap"),
    ("mapred.map.child.env", "mapreduce.map.env"),
    ("mapred.map.max.attempts", "mapreduce.map.maxattempts"),
    ("mapred.map.tasks", "mapreduce.job.maps"),
    ("mapred.mapoutput.key.class", "mapreduce.map.output.key.class"),
    ("mapred.mapoutput.value.class", "mapreduce.map.output.value.class"),
    ("mapred.max.map.failures.percent", "mapreduce.map.failures.maxpercent"),
    ("mapred.max.reduce.failures.percent", "mapreduce.reduce.failures.maxpercent"),
    ("mapred.max.split.size", "mapreduce.input.fileinputformat.split.maxsize"),
    ("mapred.min.split.size", "mapreduce.input.fileinputformat.split.minsize"),
    ("mapred.output.compress", "mapreduce.output.fileoutputformat.compress"),
    ("mapred.output.compression.codec", "mapreduce.output.fileoutputformat.compress.codec"),
    ("mapred.output.dir", "mapreduce.output.fileoutputformat.outputdir"),
    ("mapred.output.key.comparator.class", "mapreduce.job.output.key.comparator.class"),
    ("mapred.output.value.groupfn.class", "mapreduce.job.output.group.comparator.class"),
    ("mapred.reduce.child.env", "mapreduce.reduce.env"),
    ("mapred.reduce.max.attempts", "mapreduce.reduce.maxattempts"),
    ("mapred.reduce.tasks", "mapreduce.job.reduces"),
    ("mapred.skip.map.max.skip.records", "mapreduce.map.skip.maxrecords"),
    ("mapred.skip.reduce.max.skip.groups", "mapreduce.reduce.skip.maxgroups"),
    ("mapred.task.timeout", "mapreduce.task.timeout"),
    ("mapred.text.key.comparator.options", "mapreduce.partition.keycomparator.options"),
    ("mapred.text.key.partitioner.options", "mapreduce.partition.keypartitioner.options"),
    ("mapred.textoutputformat.separator", "mapreduce.output.textoutputformat.separator"),
    ("mapreduce.partitioner.class", "mapreduce.job.partitioner.class"),
    ("user.name", "mapreduce.job.user.name"),
];

/// The properties that would change the result, each with the only value that is supported, if there is one.
const UNSUPPORTED: &[(&str, Option<&str>)] = &[
    ("aggregate.max.num.unique.values", None),
    ("mapred.combiner.class", None),
    ("mapred.mapper.class", None),
    ("mapred.reducer.class", None),
    ("mapreduce.aggregate.max.num.unique.values", None),
    ("mapreduce.input.linerecordreader.line.maxlength", None),
    ("mapreduce.input.pathFilter.class", None),
    ("mapreduce.job.output.group.comparator.class", None),
    ("mapreduce.job.partitioner.class", None),
    ("mapreduce.map.output.value.class", Some("org.apache.hadoop.io.Text")),
    ("stream.io.identifier.resolver.class", None),
    ("stream.map.input", Some("text")),
    ("stream.map.output", Some("text")),
    ("stream.recordreader.class", None),
    ("stream.reduce.input", Some("text")),
    ("stream.reduce.output", Some("text")),
    ("stream.stderr.reporter.prefix", Some("reporter:")),
];

/// The properties with which Hadoop lets a job succeed without a part of its input.
const LEAVING_OUT: &[&str] = &[
    "mapreduce.input.fileinputformat.input.dir.nonrecursive.ignore.subdirs",
    "mapreduce.map.failures.maxpercent",
    "mapreduce.map.skip.maxrecords",
    "mapreduce.reduce.failures.maxpercent",
    "mapreduce.reduce.skip.maxgroups",
];

/// The first parts of the names of Hadoop's own properties. All others belong to the commands of the job.
const NAMESPACES: &[&str] = &["dfs", "fs", "hadoop", "io", "ipc", "mapred", "mapreduce", "stream", "yarn"];

/// Properties by their new names. It remembers which ones were read.
#[derive(Debug, Default)]
pub(super) struct Properties {
    values: BTreeMap<String, Setting>,
    read: BTreeSet<String>,
    /// Warnings for the user.
    pub(super) notes: Vec<String>,
}

fn new_name(written: &str) -> &str {
    RENAMED.iter().find(|(old, _)| *old == written).map_or(written, |(_, new)| *new)
}

impl Properties {
    /// Sets `NAME=VALUE`.
    pub(super) fn set(&mut self, text: &str) {
        let Some((written, value)) = text.split_once('=') else {
            return self.notes.push(format!("as in Hadoop, -D {text:?} has no effect; write NAME=VALUE"));
        };
        let property = Setting { name: written.trim().to_owned(), value: value.to_owned(), is_final: true };
        self.values.insert(new_name(&property.name).to_owned(), property);
    }

    /// Sets the properties of a configuration file, unless the command line sets them.
    pub(super) fn load(&mut self, path: &str) -> Result<(), Error> {
        let local = path.strip_prefix("file://").or(path.strip_prefix("file:")).unwrap_or(path);
        let settings = match std::fs::read(local) {
            Ok(bytes) => conf::parse(&String::from_utf8_lossy(&bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.notes.push(format!(
                    "as in Hadoop, -conf {path} has no effect, because the file does not exist"
                ));
                Ok(Vec::new())
            }
            Err(error) => Err(Error::invalid(error)),
        };
        let settings = settings
            .map_err(|error| Error::Invalid(format!("cannot read the configuration {path}: {error}")))?;
        for setting in settings {
            let name = new_name(&setting.name).to_owned();
            if !self.values.get(&name).is_some_and(|property| property.is_final) {
                self.values.insert(name, setting);
            }
        }
        Ok(())
    }

    /// Returns a value as it is. An empty one counts as missing, because Hadoop drops it on the way to the tasks.
    pub(super) fn text(&mut self, name: &str) -> Option<String> {
        self.read.insert(name.to_owned());
        self.values.get(name).map(|property| property.value.clone()).filter(|value| !value.is_empty())
    }

    /// Returns a value without the spaces around it.
    pub(super) fn word(&mut self, name: &str) -> Option<String> {
        self.text(name).map(|text| text.trim().to_owned())
    }

    pub(super) fn number<T: FromStr>(&mut self, name: &str) -> Result<Option<T>, Error> {
        let number = self.word(name).map(|word| word.parse()).transpose();
        number.map_err(|_| Error::Invalid(format!("{} is not a valid number", self.shown(name))))
    }

    /// Returns `None` for anything but `true` and `false`, because Hadoop then takes the default.
    pub(super) fn flag(&mut self, name: &str) -> Option<bool> {
        let flag = self.word(name)?.to_lowercase().parse().ok();
        if flag.is_none() {
            self.notes.push(format!("as in Hadoop, {} has no effect; write true or false", self.shown(name)));
        }
        flag
    }

    /// Returns a property as the user wrote it.
    pub(super) fn shown(&self, name: &str) -> String {
        let show = |Setting { name, value, .. }: &Setting| format!("-D {name}={}", value.escape_debug());
        self.values.get(name).map_or_else(|| name.to_owned(), show)
    }

    /// Returns an error if a property would change the result in a way that is not supported.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        for (name, supported) in UNSUPPORTED {
            let is_supported = |value: &str| supported.is_some_and(|only| only.eq_ignore_ascii_case(value));
            if self.word(name).is_some_and(|value| !is_supported(&value)) {
                return Err(Error::Invalid(format!(
                    "{} is not supported, and the result would differ without it",
                    self.shown(name)
                )));
            }
        }
        for name in LEAVING_OUT {
            if self.word(name).is_some_and(|value| !["0", "false"].contains(&value.as_str())) {
                self.notes.push(format!(
                    "{} has no effect: a job reads all its input or fails, where Hadoop could leave out a part",
                    self.shown(name)
                ));
            }
        }
        Ok(())
    }

    /// Returns the names of Hadoop's properties that were not read.
    pub(super) fn ignored(&self) -> impl Iterator<Item = String> {
        let is_hadoops =
            |name: &str| name.split_once('.').is_some_and(|(first, _)| NAMESPACES.contains(&first));
        let ignored =
            self.values.iter().filter(move |(name, _)| is_hadoops(name) && !self.read.contains(*name));
        ignored.map(|(_, property)| property.name.escape_debug().to_string())
    }

    /// Returns the properties as environment variables, under both names.
    pub(super) fn variables(&self) -> Vec<(String, String)> {
        // Commands get the real numbers of tasks.
        let is_passed =
            |name: &String| !["", "mapreduce.job.maps", "mapreduce.job.reduces"].contains(&name.as_str());
        let mut variables = Vec::new();
        for (name, property) in self.values.iter().filter(|(name, _)| is_passed(name)) {
            let old = RENAMED.iter().find(|(_, new)| *new == name.as_str()).map(|(old, _)| *old);
            for name in old.into_iter().chain([name.as_str()]) {
                variables
                    .push((name.replace(|c: char| !c.is_ascii_alphanumeric(), "_"), property.value.clone()));
            }
        }
        variables
    }
}
