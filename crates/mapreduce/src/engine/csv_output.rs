//! Makes one table of the CSV files of a job's output.
//!
//! Each task takes its header from its own first row. So the tasks may order the columns differently, and a task
//! without rows writes no header.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use csv::{ByteRecord, Reader, ReaderBuilder};

use super::archive::Step;
use super::decompress;
use super::encoder::Encoder;
use super::output::{is_part, parts_in, sync_directory};
use super::run_file::cannot_write;
use super::table::{Dialect, Parser};
use crate::logic::failure::TaskFailure;
use crate::logic::naming::Codec;
use crate::logic::python::Quoting;
use crate::logic::split::Format;

/// The runner of Python jobs counts the CSV files that begin with the names of their columns.
pub const FILES_WITH_HEADER: &str = "output files with a header";
const READ_BYTES: usize = 64 << 10;

type Content = Box<dyn Read + Send>;

/// Returns the uncompressed content of a file of the output.
pub fn content(part: &Path) -> io::Result<Content> {
    decompress::content(Format::of_name(&part.to_string_lossy()), Box::new(File::open(part)?), READ_BYTES)
}

/// Returns the first row of a file, which has no fields if the file is empty, and a reader of the others.
fn open(part: &Path) -> io::Result<(ByteRecord, Reader<Content>)> {
    let mut rows = ReaderBuilder::new().flexible(true).from_reader(content(part)?);
    Ok((rows.byte_headers()?.clone(), rows))
}

/// Gives the header of the first file with rows to the empty files, and to those with the same columns in another
/// order. `headers` is the number of tasks that have written one. New files are prepared in `attempts`.
///
/// Several processes may do this at once, and repeat it after a crash.
pub fn align(directory: &Path, attempts: &Path, headers: u64, step: Step<'_>) -> Result<(), TaskFailure> {
    if headers == 0 {
        return Ok(());
    }
    let mut parts = parts_in(directory).map_err(|error| cannot_write(directory, &error))?;
    parts.retain(|part| part.file_name().is_some_and(|name| is_part(&name.to_string_lossy())));
    let header = first_header(&parts, headers, step).map_err(|error| cannot_write(directory, &error))?;
    let Some(header) = header else { return Ok(()) };
    for part in &parts {
        let aligned = align_part(part, &header, attempts, step);
        step()?;
        aligned.map_err(|error| cannot_write(part, &error))?;
    }
    sync_directory(directory)
}

/// Returns `None` if some files begin with data, which must not be taken for a header.
fn first_header(parts: &[PathBuf], headers: u64, step: Step<'_>) -> io::Result<Option<ByteRecord>> {
    let mut first = None;
    let mut tables = 0;
    for part in parts {
        let (header, mut rows) = open(part)?;
        // A task writes its header together with a row.
        if rows.read_byte_record(&mut ByteRecord::new())? {
            tables += 1;
            first.get_or_insert(header);
        }
        step().map_err(io::Error::other)?;
    }
    Ok(first.filter(|_| tables == headers))
}

/// Returns where each column of `wanted` is in `own`, if both have the same columns.
fn positions(wanted: &ByteRecord, own: &ByteRecord) -> Option<Vec<usize>> {
    let mut columns: HashMap<&[u8], usize> = own.iter().zip(0..).collect();
    let found: Option<Vec<usize>> = wanted.iter().map(|name| columns.remove(name)).collect();
    found.filter(|found| found.len() == own.len())
}

/// Returns the first row of a file that is compressed as its future `name` says.
pub(super) fn header(file: &Path, name: &str) -> io::Result<Vec<Vec<u8>>> {
    let content = decompress::content(Format::of_name(name), Box::new(File::open(file)?), READ_BYTES)?;
    let mut rows = ReaderBuilder::new().flexible(true).from_reader(content);
    Ok(rows.byte_headers()?.iter().map(<[u8]>::to_vec).collect())
}

pub(super) fn align_part(
    part: &Path,
    header: &ByteRecord,
    attempts: &Path,
    step: Step<'_>,
) -> io::Result<()> {
    let (own, _) = open(part)?;
    let order = if own.is_empty() { Some(Vec::new()) } else { positions(header, &own) };
    let Some(order) = order.filter(|_| own != *header) else { return Ok(()) };
    let path = attempts.join(format!("aligned-{:016x}", fastrand::u64(..)));
    let mut file = Encoder::new(File::create(&path)?, Codec::of_name(&part.to_string_lossy()))?;
    let mut writer = BufWriter::new(&mut file);
    if own.is_empty() {
        // As in the runner's `csv_lines.py`, quotes mark a name that looks like data.
        let is_odd = |name: &[u8]| {
            !name.first().is_some_and(u8::is_ascii_alphabetic)
                || name.iter().any(|it| it.is_ascii_digit() || b";\t|".contains(it))
        };
        write_row(&mut writer, header.iter().map(|name| (name, is_odd(name))))?;
    }
    // Quotes that a cell does not need tell Quorate's reader something, so they must stay.
    let mut parser = Parser::new(Dialect { separator: ',', is_spaced: false, quoting: Quoting::Lenient });
    for line in BufReader::new(content(part)?).split(b'\n') {
        let line = line?;
        if parser.push(0, &line, b"\n") && !line.is_empty() {
            let row = &parser.row;
            let columns = order.iter().copied().chain(order.len()..row.len());
            write_row(&mut writer, columns.map(|at| (row.get(at).unwrap_or_default(), row.is_quoted(at))))?;
        }
        step().map_err(io::Error::other)?;
    }
    writer.flush()?;
    drop(writer);
    file.finish()?.sync_all()?;
    fs::rename(path, part)
}

/// Writes cells, each of which is quoted if it needs that, or if its flag is set.
fn write_row<'a>(to: &mut impl Write, cells: impl Iterator<Item = (&'a [u8], bool)>) -> io::Result<()> {
    for (at, (cell, is_quoted)) in cells.enumerate() {
        let quote: &[u8] =
            if is_quoted || cell.iter().any(|byte| b",\"\r\n".contains(byte)) { b"\"" } else { b"" };
        let text = cell.split(|byte| *byte == b'"').collect::<Vec<_>>().join(&b"\"\""[..]);
        [if at > 0 { &b","[..] } else { b"" }, quote, &text, quote]
            .iter()
            .try_for_each(|piece| to.write_all(piece))?;
    }
    to.write_all(b"\n")
}

/// Writes the files as one, with their compression. A header that equals the previous one is left out.
pub fn concatenate(parts: &[PathBuf], to: &mut dyn Write) -> io::Result<()> {
    let mut to = Encoder::new(to, parts.first().and_then(|part| Codec::of_name(&part.to_string_lossy())))?;
    let mut previous = ByteRecord::new();
    for part in parts {
        let (header, rows) = open(part)?;
        let mut rest = content(part)?;
        if header == previous {
            io::copy(&mut (&mut rest).take(rows.position().byte()), &mut io::sink())?;
        } else if !header.is_empty() {
            previous = header;
        }
        io::copy(&mut rest, &mut to)?;
    }
    to.finish().map(drop)
}
