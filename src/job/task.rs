//! Calls the closures of a job for one task. `src/cli/mr/functions.rs` describes its streams.

use std::collections::HashMap;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::os::fd::FromRawFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::text::{Result, read_key, read_value, write_key, write_output, write_value};
use super::{Combine, Emitter, Map, MapReduce, Reduce, Values};
use crate::cli::{INPUT_DESCRIPTOR, OUTPUT_DESCRIPTOR, Task};

const BUFFER_BYTES: usize = 64 << 10;
/// A mapper writes its combined pairs when they take this much memory.
const COMBINED_BYTES: usize = 32 << 20;
/// The estimated memory of a combined pair, besides its data.
const PAIR_BYTES: usize = 100;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// An error shows this many characters of a line or key, because only the end of standard error is kept.
const SHOWN_CHARACTERS: usize = 300;

/// Whether to report progress at the next line or pair. Checking this flag is cheaper than reading the clock each time.
static IS_REPORT_DUE: AtomicBool = AtomicBool::new(false);

/// Runs a task. A failure ends the process, so that it counts even if `main` ignores the exit code.
pub(super) fn run<K, V, L, W>(job: MapReduce<'_, K, V, L, W>, task: Task) -> ExitCode
where
    K: Serialize + DeserializeOwned,
    V: Serialize + DeserializeOwned,
    L: Serialize,
    W: Serialize,
{
    let MapReduce { map, combine, reduce } = job;
    let work = || -> Result<()> {
        start_progress_timer()?;
        let input = Input::new(inherit(INPUT_DESCRIPTOR)?);
        let mut output = BufWriter::with_capacity(BUFFER_BYTES, inherit(OUTPUT_DESCRIPTOR)?);
        match task {
            Task::Map => {
                let mut pairs = MapOutput::new(combine, &mut output);
                run_map(map, input, |key, value| pairs.push(&key, value))?;
                pairs.flush()?;
            }
            Task::MapOnly => run_map(map, input, |key, value| write_output(&key, &value, &mut output))?,
            Task::Reduce => run_reduce(reduce, input, &mut output)?,
        }
        output.flush()?;
        // A closure may have printed a line without its end.
        Ok(io::stderr().write_all(b"\nreporter:status:complete\n")?)
    };
    if let Err(error) = work() {
        eprintln!("{error}");
        std::process::exit(1);
    }
    ExitCode::SUCCESS
}

fn start_progress_timer() -> io::Result<()> {
    let timer = || {
        loop {
            std::thread::sleep(PROGRESS_INTERVAL);
            IS_REPORT_DUE.store(true, Ordering::Relaxed);
        }
    };
    std::thread::Builder::new().name("progress".into()).spawn::<_, ()>(timer).map(drop)
}

/// Tells the worker that the task is making progress. With a slow closure, buffered I/O would hide that progress.
fn report_progress() -> io::Result<()> {
    if IS_REPORT_DUE.load(Ordering::Relaxed) {
        IS_REPORT_DUE.store(false, Ordering::Relaxed);
        io::stderr().write_all(b"reporter:status:running\n")?;
    }
    Ok(())
}

/// Takes a descriptor that the command line of the task has opened, and keeps it from child processes.
fn inherit(descriptor: i32) -> Result<File> {
    // SAFETY: the call takes only numbers.
    if unsafe { libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC) } != 0 {
        return Err("only a worker can start a task; run the program with --input and --output".into());
    }
    // SAFETY: the descriptor has been open since the process started, so nothing else in it owns the descriptor.
    Ok(unsafe { File::from_raw_fd(descriptor) })
}

/// The input of a task.
struct Input {
    from: BufReader<File>,
    /// The last line that was read, without its line end.
    line: Vec<u8>,
}

impl Input {
    fn new(file: File) -> Self {
        Self { from: BufReader::with_capacity(BUFFER_BYTES, file), line: Vec::new() }
    }

    /// Reads a line. Returns its length with the line end, which is 0 at the end of the input.
    fn advance(&mut self) -> io::Result<usize> {
        report_progress()?;
        self.line.clear();
        let length = self.from.read_until(b'\n', &mut self.line)?;
        self.line.pop();
        Ok(length)
    }

    /// Reads the start of a frame. Returns the path of its file and the length of its lines.
    fn next_frame(&mut self) -> Result<Option<(String, usize)>> {
        if self.advance()? == 0 {
            return Ok(None);
        }
        let lengths = str::from_utf8(&self.line)?.split_once(' ');
        let (path_bytes, line_bytes) = lengths.ok_or("the input has an invalid frame")?;
        let path = io::read_to_string((&mut self.from).take(path_bytes.parse()?))?;
        Ok(Some((path, line_bytes.parse()?)))
    }

    /// Returns the key and the value in the last line, or `None` at the end of the input.
    fn pair(&self) -> Option<(&[u8], &[u8])> {
        let tab = memchr::memchr(b'\t', &self.line)?;
        Some((&self.line[..tab], &self.line[tab + 1..]))
    }
}

/// Calls a closure with an emitter that passes its pairs to `push`. Returns the first error of `push`, or an error for
/// a panic, whose message the panic hook has printed.
fn call<K, V>(
    push: &mut impl FnMut(K, V) -> Result<()>,
    closure: impl FnOnce(&mut Emitter<'_, K, V>),
) -> Result<()> {
    let mut result = Ok(());
    let mut emit = |key, value| {
        if result.is_ok() {
            let pushed = push(key, value).and_then(|()| Ok(report_progress()?));
            result = pushed.map_err(|error| format!("cannot emit a pair: {error}").into());
        }
    };
    let returned = catch_unwind(AssertUnwindSafe(|| closure(&mut Emitter(&mut emit))));
    result.and(returned.map_err(|_| "the closure panicked".into()))
}

fn shown(text: impl Display) -> String {
    let mut text = text.to_string();
    if let Some((end, _)) = text.char_indices().nth(SHOWN_CHARACTERS) {
        text.replace_range(end.., "...");
    }
    text
}

fn run_map<K, V>(
    mut map: Map<'_, K, V>,
    mut input: Input,
    mut push: impl FnMut(K, V) -> Result<()>,
) -> Result<()> {
    let mut map_lines = |input: &mut Input, path: &str, mut bytes: usize| -> Result<()> {
        while bytes > 0
            && let length @ 1.. = input.advance()?
        {
            bytes = bytes.saturating_sub(length);
            let line = String::from_utf8_lossy(&input.line);
            call(&mut push, |out| map(path, &line, out)).map_err(|error| {
                format!("{error}\nin map, at this line of {path}: {}", shown(format_args!("{line:?}")))
            })?;
        }
        Ok(())
    };
    while let Some((path, bytes)) = input.next_frame()? {
        map_lines(&mut input, &path, bytes)?;
    }
    Ok(())
}

/// Combines the pairs of a mapper, and writes them for the reducers.
struct MapOutput<'a, 'b, V> {
    combine: Option<Combine<'a, V>>,
    /// The value for the text of each key. It is `None` only while it is combined.
    combined: HashMap<Vec<u8>, Option<V>>,
    /// An estimate of the memory of `combined`. It assumes that a combined value is as large as its parts.
    bytes: usize,
    line: Vec<u8>,
    output: &'b mut BufWriter<File>,
}

impl<'a, 'b, V: Serialize + DeserializeOwned> MapOutput<'a, 'b, V> {
    fn new(combine: Option<Combine<'a, V>>, output: &'b mut BufWriter<File>) -> Self {
        Self { combine, combined: HashMap::new(), bytes: 0, line: Vec::new(), output }
    }

    fn push<K: Serialize + DeserializeOwned>(&mut self, key: &K, value: V) -> Result<()> {
        self.line.clear();
        write_key(key, &mut self.line)?;
        let Some(combine) = &mut self.combine else {
            return write_pair(&mut self.line, &value, self.output);
        };
        let mut size = ByteCount(0);
        rmp_serde::encode::write(&mut size, &value)?;
        self.bytes += size.0;
        if let Some(held) = self.combined.get_mut(&self.line) {
            *held = held.take().map(|earlier| combine(earlier, value));
        } else {
            self.bytes += PAIR_BYTES + size_of::<V>() + self.line.len();
            self.combined.insert(self.line.clone(), Some(value));
        }
        if self.bytes > COMBINED_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        self.bytes = 0;
        self.combined.drain().try_for_each(|(mut key, value)| {
            write_pair(&mut key, &value.ok_or("the combiner panicked")?, self.output)
        })
    }
}

/// Completes a line that has the text of a key, and writes it.
fn write_pair<V: Serialize + DeserializeOwned>(
    line: &mut Vec<u8>,
    value: &V,
    output: &mut impl Write,
) -> Result<()> {
    line.push(b'\t');
    write_value(value, line)?;
    line.push(b'\n');
    Ok(output.write_all(line)?)
}

/// Counts what is written to it.
struct ByteCount(usize);

impl Write for ByteCount {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn run_reduce<K: Serialize + DeserializeOwned, V: DeserializeOwned, L: Serialize, W: Serialize>(
    mut reduce: Reduce<'_, K, V, L, W>,
    mut input: Input,
    output: &mut impl Write,
) -> Result<()> {
    let mut push = |key: L, value: W| write_output(&key, &value, output);
    let mut text = Vec::new();
    input.advance()?;
    while let Some((next, _)) = input.pair() {
        next.clone_into(&mut text);
        let key = read_key(&text)?;
        let mut failure = None;
        let mut next_value = || {
            let (_, value) = input.pair().filter(|(key, _)| *key == text && failure.is_none())?;
            let value = read_value(value).and_then(|value| Ok(input.advance().map(|_| value)?));
            value.map_err(|error| failure = Some(error)).ok()
        };
        let result = call(&mut push, |out| reduce(key, Values(&mut next_value), out));
        // If a value was unreadable, the closure did not get all values, so its own result is irrelevant.
        if let Some(error) = failure.or(result.err()) {
            let key = serde_json::to_string(&read_key::<K>(&text)?).unwrap_or_default();
            return Err(format!("{error}\nin reduce, at the key {}", shown(key)).into());
        }
        while input.pair().is_some_and(|(key, _)| key == text) {
            input.advance()?;
        }
    }
    Ok(())
}
