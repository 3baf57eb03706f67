//! Sends the records of a table to a mapper, column by column. The runner makes strings only of those that it needs.
//!
//! Each frame is a tuple of:
//!
//! 1. the names of the columns, or `None` if the rows are lists
//! 2. for each column, `bytes` with a zero byte after each cell
//! 3. the cells that cannot be written so, as tuples: column, row, and `bytes` or `None` for a missing cell
//! 4. the line of each row, as `bytes` with 64 bits for each

use std::io::{self, Write};
use std::rc::Rc;

use super::marshal::{BYTES, INT, NONE, STRING, TUPLE, push_head, push_sized};
use crate::engine::stream::write_frame;
use crate::engine::table::{Fields, Row};

/// The size at which a frame ends. The objects of a larger one would not stay in the processor's cache.
const FRAME_BYTES: usize = 64 << 10;
/// About the size of a cell of the third item, besides its text.
const EXCEPTION_BYTES: usize = 16;

/// Collects rows, and writes them in frames.
#[derive(Default)]
pub(crate) struct RowWriter {
    fields: Option<Rc<Fields>>,
    columns: Vec<Vec<u8>>,
    exceptions: Vec<(usize, usize, Option<Vec<u8>>)>,
    lines: Vec<u64>,
    bytes: usize,
}

impl RowWriter {
    /// Adds a row of the file `source`.
    pub(crate) fn push(
        &mut self,
        source: &str,
        row: &Row,
        fields: Option<&Rc<Fields>>,
        to: &mut dyn Write,
    ) -> io::Result<()> {
        let width = fields.map_or(row.len(), |fields| fields.positions.len());
        if self.fields.as_ref().map(Rc::as_ptr) != fields.map(Rc::as_ptr)
            || width > self.columns.len()
            || self.lines.is_empty()
        {
            self.flush(source, to)?;
            self.fields = fields.cloned();
            self.columns.resize(width, Vec::new());
        }
        let has_zero = row.contains(0);
        for (at, column) in self.columns.iter_mut().enumerate() {
            match row.get(fields.map_or(at, |fields| fields.positions[at])) {
                Some(cell) if !has_zero => column.extend_from_slice(cell),
                cell => {
                    self.exceptions.push((at, self.lines.len(), cell.map(<[u8]>::to_vec)));
                    self.bytes += EXCEPTION_BYTES;
                }
            }
            column.push(0);
        }
        self.lines.push(row.line);
        self.bytes += row.bytes() + size_of::<u64>() + width;
        if self.bytes >= FRAME_BYTES { self.flush(source, to) } else { Ok(()) }
    }

    /// Writes the collected rows. Call it at the end of each file.
    pub(crate) fn flush(&mut self, source: &str, to: &mut dyn Write) -> io::Result<()> {
        if self.lines.is_empty() {
            return Ok(());
        }
        let mut frame = Vec::with_capacity(2 * std::mem::take(&mut self.bytes));
        push_head(&mut frame, TUPLE, 4);
        match &self.fields {
            Some(fields) => {
                push_head(&mut frame, TUPLE, fields.names.len());
                fields.names.iter().for_each(|name| push_sized(&mut frame, STRING, name.as_bytes()));
            }
            None => frame.push(NONE),
        }
        push_head(&mut frame, TUPLE, self.columns.len());
        for column in &mut self.columns {
            push_sized(&mut frame, BYTES, column);
            column.clear();
            // One large cell must not keep its memory.
            column.shrink_to(FRAME_BYTES);
        }
        push_head(&mut frame, TUPLE, self.exceptions.len());
        for (column, row, cell) in self.exceptions.drain(..) {
            push_head(&mut frame, TUPLE, 3);
            push_head(&mut frame, INT, column);
            push_head(&mut frame, INT, row);
            match cell {
                Some(cell) => push_sized(&mut frame, BYTES, &cell),
                None => frame.push(NONE),
            }
        }
        push_head(&mut frame, BYTES, size_of_val(&self.lines[..]));
        frame.extend(self.lines.drain(..).flat_map(u64::to_ne_bytes));
        write_frame(source, &[&frame], to)
    }
}
