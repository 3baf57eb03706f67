//! Writes one file of the job's output.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use super::checksum::ChecksumWriter;
use super::disk_reserve::Meter;
use super::encoder::Encoder;
use super::run_file::{Index, cannot_write};
use super::sink::Sink;
use super::task::{Control, RunningTask, TaskOutput};
use crate::logic::counters::{self, Counters};
use crate::logic::failure::TaskFailure;
use crate::logic::job::EMPTY_VALUE;
use crate::logic::record::TaskResult;

/// The size of the write buffer in bytes.
pub(super) const OUTPUT_BUFFER: usize = 1 << 20;
/// The kernel is asked to start writing to disk each time this many bytes have been written. At the end, the progress
/// is updated each time this many bytes are on disk.
const WRITEBACK_BYTES: u64 = 16 << 20;

/// Writes the output of an attempt to a file, which is deleted unless it is finished.
pub(super) struct PartWriter {
    file: BufWriter<Encoder<ChecksumWriter<File>>>,
    meter: Meter,
    path: PathBuf,
    separator: u8,
    /// The separator of a job of Hadoop Streaming, which follows every key.
    streaming: Option<String>,
    counters: Counters,
    lines: u64,
    /// The length of the lines. After the sync, that of the file.
    bytes: u64,
    /// The kernel was asked to write the file up to here.
    writeback_end: u64,
    finished: bool,
}

impl PartWriter {
    /// Creates the file of an attempt in the directory for attempts.
    pub(super) fn create(task: &RunningTask<'_>, attempts: &Path) -> Result<Self, TaskFailure> {
        let path = attempts.join(task.setup.attempt_file(task.attempt));
        let encode = |file| Encoder::new(ChecksumWriter::new(file), task.options.codec);
        let file = File::create(&path).and_then(encode).map_err(|error| cannot_write(&path, &error))?;
        Ok(Self {
            file: BufWriter::with_capacity(OUTPUT_BUFFER, file),
            meter: Meter::new(&path),
            path,
            separator: task.setup.job.output_separator(),
            streaming: task.options.streaming.as_ref().map(|rules| rules.output.clone()),
            counters: Counters::default(),
            lines: 0,
            bytes: 0,
            writeback_end: 0,
            finished: false,
        })
    }

    fn write(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.meter.add((key.len() + value.len() + 2) as u64)?;
        self.bytes += match &self.streaming {
            None => write_pair(&mut self.file, key, self.separator, value)?,
            Some(separator) => write_joined(&mut self.file, key, separator.as_bytes(), value)?,
        };
        self.lines += 1;
        if self.bytes - self.writeback_end >= WRITEBACK_BYTES {
            self.start_writeback();
        }
        Ok(())
    }

    /// Starts writing to disk while the merge continues, so that the final sync is short.
    fn start_writeback(&mut self) {
        let written = self.bytes - OUTPUT_BUFFER as u64;
        // Compression is slower than a disk, so the kernel keeps up by itself.
        if let Encoder::Plain(file) = self.file.get_ref() {
            // Errors are reported by the final sync.
            let _ = write_back(&file.inner, self.writeback_end, written - self.writeback_end, false);
        }
        self.writeback_end = written;
    }

    /// Syncs and closes the file.
    pub(super) fn finish(mut self, control: &Control) -> Result<TaskOutput, TaskFailure> {
        let checksum = self.sync(control)?;
        self.counters.count(counters::OUTPUT_RECORDS, self.lines);
        self.counters.count(counters::OUTPUT_BYTES, self.bytes);
        self.finished = true;
        let counters = std::mem::take(&mut self.counters);
        let result = TaskResult { bytes: self.bytes, checksum, counters, ..TaskResult::default() };
        Ok(TaskOutput { path: self.path.clone(), index: Index::default(), result })
    }

    /// Waits until the whole file is on disk, one range after the other. So the task shows progress and can be
    /// cancelled, even if the disk needs minutes. Returns the checksum of the file.
    fn sync(&mut self, control: &Control) -> Result<u64, TaskFailure> {
        control.check()?;
        let failure = |error| cannot_write(&self.path, &error);
        self.file.flush().map_err(failure)?;
        let written = self.file.get_mut().finish().map_err(failure)?;
        let file = &written.inner;
        self.bytes = file.metadata().map_err(failure)?.len();
        for start in (0..self.bytes).step_by(WRITEBACK_BYTES as usize) {
            write_back(file, start, WRITEBACK_BYTES, true).map_err(failure)?;
            control.step();
            control.check()?;
        }
        file.sync_all().map_err(failure)?;
        Ok(written.checksum())
    }
}

impl Sink for PartWriter {
    #[inline]
    fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), TaskFailure> {
        self.write(key, value).map_err(|error| cannot_write(&self.path, &error))
    }

    fn counter(&mut self, group: &str, name: &str, amount: u64) {
        self.counters.add(group, name, amount);
    }
}

impl Drop for PartWriter {
    fn drop(&mut self) {
        if !self.finished {
            // If this fails, the file is removed together with the directory for attempts.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Writes a pair as a line, and returns the length of the line in bytes. A key without a value gets no separator.
#[inline]
pub(super) fn write_pair(
    to: &mut (impl Write + ?Sized),
    key: &[u8],
    separator: u8,
    value: &[u8],
) -> io::Result<u64> {
    let mut length = key.len() + 1;
    to.write_all(key)?;
    if !value.is_empty() {
        let value: &[u8] = if value == EMPTY_VALUE { &[] } else { value };
        to.write_all(&[separator])?;
        to.write_all(value)?;
        length += 1 + value.len();
    }
    to.write_all(b"\n")?;
    Ok(length as u64)
}

/// Writes a pair as a line with a separator, and returns the length of the line in bytes.
#[inline(never)]
pub(super) fn write_joined(
    to: &mut (impl Write + ?Sized),
    key: &[u8],
    separator: &[u8],
    value: &[u8],
) -> io::Result<u64> {
    [key, separator, value, b"\n"].into_iter().try_for_each(|part| to.write_all(part))?;
    Ok((key.len() + separator.len() + value.len() + 1) as u64)
}

/// Asks the kernel to write a range of a file to disk, and waits for the end if `wait` is true. This does not replace a
/// sync, and does nothing if the system does not support it.
///
/// # Errors
/// If writing failed. A later sync does not report this error again.
#[cfg(target_os = "linux")]
fn write_back(file: &File, from: u64, length: u64, wait: bool) -> io::Result<()> {
    use std::os::fd::AsRawFd;
    let (Ok(from), Ok(length)) = (i64::try_from(from), i64::try_from(length)) else { return Ok(()) };
    let wait_flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    let flags = libc::SYNC_FILE_RANGE_WRITE | if wait { wait_flags } else { 0 };
    // SAFETY: the call takes only numbers. The descriptor is open because the file is borrowed.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), from, length, flags) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        // The file system does not support the call, or a sandbox forbids it.
        Some(libc::ENOSYS | libc::EOPNOTSUPP | libc::EINVAL | libc::ESPIPE | libc::EPERM) => Ok(()),
        _ => Err(error),
    }
}

#[cfg(not(target_os = "linux"))]
fn write_back(_file: &File, _from: u64, _length: u64, _wait: bool) -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use xxhash_rust::xxh3::xxh3_64;

    use super::*;
    use crate::engine::function::Functions;
    use crate::engine::task::Task;
    use crate::logic::job::{Attempt, Function, Job, Setup, TaskId};

    #[test]
    fn a_finished_part_has_a_checksum_and_its_sync_shows_progress() {
        let dir = tempfile::tempdir().expect("a directory");
        let function = || Function::builtin("sort", Vec::new());
        let job = Job::new("t", vec!["in".into()], function(), function(), "out");
        let attempt = Attempt { task: TaskId::reduce(0), number: 1 };
        let task = Task { setup: Arc::new(Setup::new("1".into(), job, 1, 1)), attempt, worker: None };
        let functions = Functions::builtin();
        let control = Control::default();
        let task = RunningTask::new(&task, &functions, &control).expect("a valid job");
        let mut writer = PartWriter::create(&task, dir.path()).expect("created");
        let value = vec![b'x'; 1 << 20];
        (0..40).for_each(|key: u32| writer.push(key.to_string().as_bytes(), &value).expect("written"));
        let TaskOutput { path, result, .. } = writer.finish(&control).expect("written");
        let bytes = std::fs::read(path).expect("readable");
        assert!(bytes.len() > 40 << 20);
        assert_eq!((result.bytes, result.checksum), (bytes.len() as u64, xxh3_64(&bytes)));
        assert_eq!(control.progress().steps, 3, "one for each 16 MiB");
    }
}
