//! The lines and variables of the commands of a job that was written for Hadoop Streaming.

use std::io::{self, Write};

use crate::function::Decimal;
use crate::logic::job::Role;
use crate::logic::streaming::{Cut, RecordKey, Streaming, cut};
use crate::part_writer::write_joined;
use crate::task::RunningTask;

/// Writes a line of input for a mapper. `offset` is its position in the file.
pub(super) fn write_record(
    to: &mut dyn Write,
    rules: &Streaming,
    offset: u64,
    line: &[u8],
) -> io::Result<()> {
    let offset = Decimal::new(offset);
    let (key, value) = match &rules.record {
        RecordKey::Offset => (offset.as_bytes(), line),
        RecordKey::Before(separator) => cut(line, separator.as_bytes(), 1),
    };
    match &rules.map_input {
        Some(separator) => write_joined(to, key, separator.as_bytes(), value).map(drop),
        None => write_joined(to, b"", b"", value).map(drop),
    }
}

/// Returns how the output lines of a mapper, combiner or reducer are divided.
pub(super) fn output_cut(rules: &Streaming, role: Role) -> &Cut {
    match role {
        Role::Mapper => &rules.map_output,
        Role::Combiner => rules.combine_output(),
        Role::Reducer => &rules.reduce_output,
    }
}

/// Gives the variables of a command the form that they have in Hadoop. Scripts take IDs and URLs apart.
pub(super) fn adapt_variables(task: &RunningTask<'_>, variables: &mut [(&str, String)]) {
    let Some(rules) = &task.options.streaming else { return };
    for (name, value) in variables {
        match *name {
            "mapreduce_job_id" | "mapred_job_id" => *value = format!("job_{}", rules.id),
            "mapreduce_task_id" | "mapreduce_task_attempt_id" | "mapred_tip_id" | "mapred_task_id" => {
                *value = value.replacen(&format!("_{}_", task.setup.id), &format!("_{}_", rules.id), 1);
            }
            "mapreduce_map_input_file" | "map_input_file" => *value = rules.url(value),
            _ => {}
        }
    }
}
