//! A shell command with its environment.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::{frames, hadoop, line_ends, process};
use crate::engine::groups::Pairs;
use crate::engine::input;
use crate::engine::line_reader::LineReader;
use crate::engine::part_writer::{write_joined, write_pair};
use crate::engine::python;
use crate::engine::sink::Sink;
use crate::engine::task::RunningTask;
use crate::logic::counters::{REDUCE_INPUT_RECORDS, TASK};
use crate::logic::failure::TaskFailure;
use crate::logic::job::{EMPTY_VALUE, Phase, Role, Setup};
use crate::logic::split::FileRange;

/// Writes the input of a command. It is called once, on a separate thread.
pub(crate) type InputWriter<'a> = &'a mut (dyn FnMut(&mut dyn Write) -> io::Result<()> + Send);

/// A command that runs for a task.
pub(crate) struct Command<'a> {
    pub(crate) role: Role,
    pub(crate) line: &'a str,
    pub(crate) task: &'a RunningTask<'a>,
    /// The input of a mapper.
    pub(crate) range: Option<&'a FileRange>,
    /// The number of mappers that the task has started before this one.
    pub(crate) position: u32,
}

impl Command<'_> {
    /// Returns the number of the task as the command sees it.
    fn index(&self) -> u32 {
        let task = self.task.attempt.task;
        match self.task.options.mappers_before(task.index) {
            Some(first) if task.phase == Phase::Map => first.saturating_add(self.position),
            _ => task.index,
        }
    }

    /// Returns the ID of the task without `task_`, as the command sees it.
    fn task_id(&self) -> String {
        let id = self.task.options.streaming.as_ref().map_or(&self.task.setup.id, |rules| &rules.id);
        let phase = if self.task.attempt.task.phase == Phase::Map { "m" } else { "r" };
        format!("{id}_{phase}_{:06}", self.index())
    }

    fn attempt_id(&self) -> String {
        format!("attempt_{}_{}", self.task_id(), self.task.attempt.number - 1)
    }

    /// Returns the path of its log, which is named after the attempt that it sees. `None` if the job keeps no logs.
    pub(super) fn log_path(&self) -> Option<PathBuf> {
        let directory = self.task.options.log_directory.as_ref()?;
        Some(Path::new(directory).join(self.attempt_id().replace('/', "_")))
    }

    /// Returns the variables that are added to the environment of the command.
    ///
    /// They are the variables that Hadoop Streaming derives from the job configuration, with their current and their
    /// old names, as far as programs are known to use them.
    pub(super) fn environment(&self) -> Vec<(String, String)> {
        let Setup { id, job, maps, reducers, .. } = &*self.task.setup;
        let maps = self.task.options.mappers_before(*maps).unwrap_or(*maps);
        let is_map = self.task.attempt.task.phase == Phase::Map;
        // In a job for Hadoop, IDs and URLs have the form that they have there. Scripts take them apart.
        let rules = self.task.options.streaming.as_ref();
        let id = rules.map_or_else(|| id.clone(), |rules| format!("job_{}", rules.id));
        let mut renamed = vec![
            ("mapreduce_job_id", "mapred_job_id", id),
            ("mapreduce_job_name", "mapred_job_name", job.name.clone()),
            ("mapreduce_job_maps", "mapred_map_tasks", maps.to_string()),
            ("mapreduce_job_reduces", "mapred_reduce_tasks", reducers.to_string()),
            ("mapreduce_task_id", "mapred_tip_id", format!("task_{}", self.task_id())),
            ("mapreduce_task_attempt_id", "mapred_task_id", self.attempt_id()),
            ("mapreduce_task_partition", "mapred_task_partition", self.index().to_string()),
            ("mapreduce_task_ismap", "mapred_task_is_map", is_map.to_string()),
        ];
        if let Some(range) = self.range {
            let path = input::absolute(&range.file);
            let file = rules.map_or_else(|| path.clone(), |rules| rules.url(&path));
            renamed.extend([
                ("mapreduce_map_input_file", "map_input_file", file),
                ("mapreduce_map_input_start", "map_input_start", range.offset.to_string()),
                ("mapreduce_map_input_length", "map_input_length", range.length.to_string()),
            ]);
        }
        let mut variables = vec![("mapreduce_job_output_dir".to_owned(), job.output.directory.clone())];
        for (name, old_name, value) in renamed {
            variables.extend([(name.to_owned(), value.clone()), (old_name.to_owned(), value)]);
        }
        if self.task.options.framed_input {
            variables.push((frames::VARIABLE.to_owned(), frames::content(&self.task.options).to_owned()));
        }
        variables.extend(job.environment.iter().cloned());
        variables
    }

    /// Writes the lines of a file or a part of it for a mapper.
    pub(crate) fn write_records(
        &self,
        range: &FileRange,
        records: &mut LineReader<'_>,
        stdin: &mut dyn Write,
    ) -> io::Result<()> {
        if self.task.options.framed_input {
            return frames::write(range, records, &self.task.options, stdin);
        }
        let rules = &self.task.options.streaming;
        while let Some((offset, line)) = records.next().map_err(io::Error::other)? {
            if let Some(rules) = rules {
                hadoop::write_record(stdin, rules, offset, line)?;
                continue;
            }
            stdin.write_all(line)?;
            stdin.write_all(b"\n")?;
        }
        Ok(())
    }

    /// Runs a combiner or reducer on pairs.
    pub(crate) fn reduce<P: Pairs + Send>(
        &self,
        pairs: &mut P,
        out: &mut impl Sink,
    ) -> Result<(), TaskFailure> {
        if self.task.options.python.is_some() {
            let mut uncounted = 0;
            self.run(
                &mut |stdin| python::write_groups(pairs, self.task, stdin).map(|it| uncounted = it),
                out,
            )?;
            out.counter(TASK, REDUCE_INPUT_RECORDS, uncounted);
            return Ok(());
        }
        let separator = self.task.setup.job.fields.separator;
        let no_value = if self.task.options.always_separator { EMPTY_VALUE } else { &[] };
        let rules = &self.task.options.streaming;
        let control = self.task.control;
        let mut feed = |stdin: &mut dyn Write| -> io::Result<()> {
            while let Some((key, value)) = pairs.peek() {
                match rules {
                    Some(rules) => write_joined(stdin, key, rules.reduce_input.as_bytes(), value)?,
                    None => {
                        write_pair(stdin, key, separator, if value.is_empty() { no_value } else { value })?
                    }
                };
                pairs.advance().map_err(io::Error::other)?;
                control.step();
            }
            Ok(())
        };
        self.run(&mut feed, out)
    }

    /// Runs the command. `feed` writes its input. Each output line is a pair, or a line of the job's output.
    pub(crate) fn run<S: Sink>(&self, feed: InputWriter<'_>, out: &mut S) -> Result<(), TaskFailure> {
        let RunningTask { setup, options, .. } = self.task;
        let is_output = self.role == Role::Reducer || setup.is_map_only();
        let cut = options.streaming.as_ref().map(|rules| hadoop::output_cut(rules, self.role));
        let is_hadoop_combiner = options.hadoop_combiner && self.role == Role::Combiner;
        let mut is_first = true;
        let mut add_line = |out: &mut S, line: &[u8]| {
            if is_hadoop_combiner && let Some(rules) = &options.streaming {
                let (key, value) = rules.cut_combined(line);
                return out.push(key, value);
            }
            let line = if is_output { line } else { line_ends::trim(line, std::mem::take(&mut is_first)) };
            let (key, value) = match cut {
                Some(cut) => cut.cut(line),
                None if is_output => (line, &[][..]),
                None => setup.job.fields.cut(line),
            };
            out.push(key, value)
        };
        let counters = process::run(self, feed, &mut |pipe| match options.python {
            Some(_) if !is_output => python::read_groups(pipe, self.task, out),
            _ => process::read_lines(pipe, self, |line| add_line(out, line)),
        })?;
        for (group, name, amount) in counters.iter() {
            out.counter(group, name, amount);
        }
        Ok(())
    }
}
