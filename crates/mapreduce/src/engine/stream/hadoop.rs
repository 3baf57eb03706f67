//! The lines of the commands of a job that was written for Hadoop Streaming.

use std::fmt::NumBuffer;
use std::io::{self, Write};

use crate::engine::part_writer::write_joined;
use crate::logic::job::Role;
use crate::logic::streaming::{Cut, RecordKey, Streaming, cut};

/// Writes a line of input for a mapper. `offset` is its position in the file.
pub(super) fn write_record(
    to: &mut dyn Write,
    rules: &Streaming,
    offset: u64,
    line: &[u8],
) -> io::Result<()> {
    let mut digits = NumBuffer::new();
    let (key, value) = match &rules.record {
        RecordKey::Offset => (offset.format_into(&mut digits).as_bytes(), line),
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
