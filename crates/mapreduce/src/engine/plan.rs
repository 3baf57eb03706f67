//! Turns a job into tasks: finds the input files, cuts them into splits, and samples keys for range partitioning.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use super::bucket_output::BucketOutput;
use super::function::Functions;
use super::input::{Found, find_formats, names};
use super::job_files::JobFiles;
use super::line_reader::{LineReader, LineRules};
use super::map::run_mapper;
use super::scratch::ScratchDirectory;
use super::sink::Sink;
use super::table::{self, by_lines};
use super::task::{Control, RunningTask, Task};
use super::workspace::{Directories, WORK};
use crate::logic::failure::{Cause, TaskFailure};
use crate::logic::job::{Attempt, Function, Job, Plan, Setup, TaskId};
use crate::logic::key_fields::Order;
use crate::logic::partition::{Partitioner, Partitioning, boundaries_in};
use crate::logic::split::{self, Compression, FileRange, InputFile, Split, is_url};
use crate::logic::stores::StoreVariables;

/// The maximum number of places at which the input is sampled.
const MAX_SAMPLES: usize = 24;
/// The longest time for which sampling reads files that cannot be split.
const MAX_READING_TIME: Duration = Duration::from_secs(30);
/// Bytes of input that the mapper gets from each place.
const SAMPLE_BYTES: u64 = 64 << 10;
/// Bytes of a key that are kept. That is enough to separate it from its neighbours.
const MAX_KEY_PREFIX: usize = 256;
/// Bytes of keys that are kept from each place, because a mapper may emit far more than it reads.
const SAMPLE_KEY_BYTES: usize = 1 << 20;
/// The assumed compression ratio, used to choose the number of reducers.
const COMPRESSION_RATIO: u64 = 4;
/// The maximum time to wait for the end of planning when it is cancelled.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// More tasks would not fit into the coordinator's memory.
pub(super) const MAX_SPLITS: usize = 1_000_000;
/// The files of a job for Hadoop are grouped for at least this many slots, so that its combiners read the same pairs
/// on any number of processors up to this one.
const MIN_STREAMING_SLOTS: u32 = 64;

/// Finds the inputs of a job and creates its tasks. `slots` is the number of tasks that can run at the same time.
///
/// If the job is partitioned by ranges, this runs the mapper on a small sample of the input, for at most the task
/// timeout. `control` must be used for this plan only; cancelling it stops the sampling.
///
/// # Errors
/// If the job or its inputs are invalid. The message is for the user.
pub fn plan(
    id: String,
    mut job: Job,
    slots: u32,
    functions: &Functions,
    control: &Control,
) -> Result<Plan, String> {
    job.check()?;
    let whole_bytes = job.options.whole_bytes;
    if is_url(&job.output.directory) {
        job.output.shared.get_or_insert_with(|| fastrand::u64(..));
    }
    control.stores.get_or_init(|| StoreVariables::of(&job));
    let mut found = find_formats(&job.inputs, &job.exclude, whole_bytes, &job.output.directory, control)?;
    if let Some(replacement) = BucketOutput::of(&job).and_then(|output| output.replacement()) {
        replacement.check_input(&job.inputs, &found.files)?;
    }
    check_functions(&job, functions)?;
    found.check_readable(
        job.options.wording("leave them out with --exclude", "remove them, or begin their names with _"),
    )?;
    check_names(&job, control)?;
    // Hadoop reads a file as often as the inputs name it.
    if job.options.streaming.is_none() {
        found.remove_repeated();
    }
    let bytes = found.files.iter().map(uncompressed_bytes).sum();
    let (split_bytes, reducers) = match job.options.framed_input {
        true => (split::function_split_bytes(bytes, slots), split::function_reducers(bytes, slots)),
        false => (split::split_bytes(bytes, slots), split::reducers(bytes, slots)),
    };
    let split_bytes = job.limits.split_bytes.unwrap_or(split_bytes);
    if !whole_bytes {
        found.inspect_objects(if job.limits.lines_per_task.is_some() { 0 } else { split_bytes }, control)?;
    }
    let Found { files, skipped, has_new_formats } = found;
    job.options.has_new_formats = has_new_formats;
    let options = job.options.clone();
    // Without reducers, Hadoop writes an output file for each input file, so small files share no task.
    let for_slots = match options.streaming {
        Some(_) if job.reducers == Some(0) => u32::MAX,
        Some(_) => slots.max(MIN_STREAMING_SLOTS),
        None => slots,
    };
    let range_bytes = if options.whole_files { u64::MAX } else { split_bytes };
    // A file's size does not predict how long a function takes to process it. Each task starts a process, so the files
    // are divided into only one task per slot.
    let max_files = if options.framed_input && job.limits.split_bytes.is_none() {
        files.len().div_ceil(slots.max(1) as usize)
    } else {
        usize::MAX
    };
    let splits = match (job.limits.lines_per_task, options.whole_files) {
        (Some(_), true) => return Err("a job cannot both keep files whole and divide them by lines".into()),
        (Some(lines), false) => cut_by_lines(&files, lines, &job, control)?,
        (None, _) if whole_bytes => {
            split::combine_whole(files.into_iter().map(FileRange::from), split_bytes, max_files)
        }
        (None, _) if let Some(rules) = options.table() => {
            let (ranges, rules) = table::divide(&job, rules, &files, split_bytes, slots, control)?;
            job.options.python.get_or_insert_default().table = Some(rules);
            split::combine_whole(ranges, split_bytes, max_files)
        }
        (None, _) if options.framed_input => {
            let mut ranges = Vec::new();
            for file in &files {
                let is_divided = split::ranges(file, range_bytes).nth(1).is_some();
                let is_whole = is_divided && by_lines::needs_header(file, &job, control)?;
                ranges.extend(split::ranges(file, if is_whole { u64::MAX } else { range_bytes }));
            }
            split::combine_whole(ranges, split_bytes, max_files)
        }
        (None, _) if options.has_one_mapper() => split::combine(&files, range_bytes, split_bytes, max_files),
        (None, _) => split::group(&files, range_bytes, split_bytes, for_slots),
    };
    if splits.len() > MAX_SPLITS {
        return Err(format!(
            "the input has {} splits, but the maximum is {MAX_SPLITS}; increase their size",
            splits.len()
        ));
    }
    if options.streaming.is_some() && !options.combines_files {
        job.options.mappers = count_mappers(&splits);
    }
    let reducers = job.reducers.unwrap_or(reducers);
    let maps = u32::try_from(splits.len()).expect("at most MAX_SPLITS");
    let mut setup = Setup::new(id, job, maps, reducers);
    setup.partitioner = match &setup.job.partitioning {
        Partitioning::Hash => Partitioner::Hash,
        Partitioning::Fields { separator, first } => {
            Partitioner::Fields { separator: *separator, first: *first }
        }
        Partitioning::Range => {
            let order = setup.job.order;
            let keys = match reducers {
                1 => Vec::new(),
                _ => sample_with_files(&setup, &splits, functions, control)?,
            };
            let boundaries = boundaries_in(keys, reducers, &Order::of(&setup.job, &options));
            Partitioner::Range { boundaries, order }
        }
    };
    Ok(Plan { setup, splits, skipped })
}

/// Returns `JobOptions::mappers` for a job that starts a mapper for each file of a split.
fn count_mappers(splits: &[Split]) -> Vec<(u32, u32)> {
    let counts: Vec<u32> = splits.iter().map(|split| split.ranges().count() as u32).collect();
    if counts.iter().all(|count| *count == 1) {
        return Vec::new();
    }
    counts.chunk_by(|a, b| a == b).map(|run| (run.len() as u32, run[0])).collect()
}

/// Refuses a job in which a file would not get the name of its input.
fn check_names(job: &Job, control: &Control) -> Result<(), String> {
    let Some(python) = job.options.python.as_ref().filter(|python| !python.named_inputs.is_empty()) else {
        return Ok(());
    };
    for (name, input) in &python.named_inputs {
        // The caller has searched all inputs, so an error means that this one has no file left.
        let found =
            find_formats(std::slice::from_ref(input), &job.exclude, true, &job.output.directory, control);
        names::check(&python.named_inputs, name, &found.unwrap_or_default().files)?;
    }
    Ok(())
}

/// Planning on a separate thread, because a slow file system or a sampled mapper can block.
#[doc(hidden)]
pub struct Planning<T> {
    control: Arc<Control>,
    planned: Receiver<Result<T, String>>,
}

impl<T: Send + 'static> Planning<T> {
    /// Starts the thread. Dropping the returned value cancels the planning.
    ///
    /// # Errors
    /// If the system cannot create a thread.
    pub fn start(plan: impl FnOnce(&Control) -> Result<T, String> + Send + 'static) -> std::io::Result<Self> {
        let control = Arc::new(Control::default());
        let (sender, planned) = channel();
        let shared = control.clone();
        // Sending fails if the planning was cancelled.
        let work = move || drop(sender.send(plan(&shared)));
        std::thread::Builder::new().name("plan".into()).spawn(work)?;
        Ok(Self { control, planned })
    }

    /// Returns the result, or `None` if there is none within this time.
    pub fn wait(&self, time: Duration) -> Option<Result<T, String>> {
        match self.planned.recv_timeout(time) {
            Ok(planned) => Some(planned),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => {
                Some(Err("a function panicked while the job was planned".into()))
            }
        }
    }
}

impl<T> Drop for Planning<T> {
    fn drop(&mut self) {
        self.control.cancel();
        // Lets the thread remove the working directory of a sampled mapper.
        let _ = self.planned.recv_timeout(STOP_TIMEOUT);
    }
}

/// Divides files into splits with at most this many lines. To find the lines, it reads all files.
fn cut_by_lines(
    files: &[InputFile],
    lines: u64,
    job: &Job,
    control: &Control,
) -> Result<Vec<Split>, TaskFailure> {
    let options = &job.options;
    let mut splits = Vec::new();
    for file in files.iter().filter(|file| file.version.size > 0) {
        if file.compression != Compression::Plain {
            return Err(TaskFailure::permanent(format!(
                "the input {} is compressed, so it cannot be divided by lines; decompress it, or leave out {}",
                file.path,
                options.wording("--lines-per-task", "NLineInputFormat")
            )));
        }
        let range = FileRange::from(file.clone());
        let part = |offset, end| Split::new(&[FileRange { offset, length: end - offset, ..range.clone() }]);
        let mut records =
            LineReader::open(&range, LineRules::new(options, job.limits.max_record_bytes), control)?;
        let mut start = 0;
        let mut count = 0;
        while let Some((offset, _)) = records.next()? {
            if count == lines {
                splits.push(part(start, offset));
                start = offset;
                count = 0;
            }
            count += u64::from(offset > 0 || !options.header);
        }
        records.finish()?;
        splits.push(part(start, range.length));
        if start > 0 {
            by_lines::needs_header(file, job, control)?;
        }
    }
    Ok(splits)
}

fn uncompressed_bytes(file: &InputFile) -> u64 {
    match file.compression {
        Compression::Plain => file.version.size,
        _ => file.version.size.saturating_mul(COMPRESSION_RATIO),
    }
}

fn check_functions(job: &Job, functions: &Functions) -> Result<(), TaskFailure> {
    if let Function::Builtin { name, args } = &job.mapper {
        functions.make_mapper(name, args)?;
    }
    for function in job.combiner.iter().chain([&job.reducer]) {
        if let Function::Builtin { name, args } = function {
            functions.make_reducer(name, args)?;
        }
    }
    Ok(())
}

/// Samples in a temporary working directory if the job has files or is isolated.
fn sample_with_files(
    setup: &Setup,
    splits: &[Split],
    functions: &Functions,
    control: &Control,
) -> Result<Vec<Vec<u8>>, TaskFailure> {
    let attempt = Attempt { task: TaskId::map(0), number: 1 };
    let task = Task { setup: Arc::new(setup.clone()), attempt, worker: None };
    let task = RunningTask::new(&task, functions, control)?;
    let files = JobFiles::find(&setup.job.files).map_err(TaskFailure::permanent)?;
    if setup.job.files.is_empty() && !task.options.isolated {
        return sample(task, splits);
    }
    let scratch = ScratchDirectory::create(&std::env::temp_dir(), "quorate-sample");
    let scratch = scratch.map_err(|error| TaskFailure::machine(error.to_string()))?;
    let directories = Directories::local(&setup.job, files, task.options.isolated, scratch.path());
    directories.run(&scratch.path().join(WORK), control, || sample(task, splits))
}

/// Returns the keys that the mapper emits for a sample of the input.
fn sample(mut task: RunningTask<'_>, splits: &[Split]) -> Result<Vec<Vec<u8>>, TaskFailure> {
    let limit = Duration::from_millis(task.setup.job.limits.task_timeout_ms);
    let sample = cancel_after(limit, task.control, || collect_samples(&mut task, splits))??;
    if sample.keys.is_empty() && task.control.is_cancelled() {
        return Err(TaskFailure::permanent(format!(
            "the mapper {} emitted no key within {limit:?} when the input was sampled for range partitioning; \
             increase --task-timeout, or use one reducer",
            task.setup.job.mapper
        )));
    }
    Ok(sample.keys)
}

/// Runs `work`, and cancels it after `limit`.
fn cancel_after<T>(limit: Duration, control: &Control, work: impl FnOnce() -> T) -> Result<T, TaskFailure> {
    std::thread::scope(|threads| {
        let (done, waiting) = channel::<()>();
        let timer = move || {
            if waiting.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
                control.cancel();
            }
        };
        let timer = std::thread::Builder::new().name("sample-clock".into()).spawn_scoped(threads, timer);
        timer.map_err(|error| TaskFailure::machine(format!("cannot start a thread: {error}")))?;
        let result = work();
        drop(done);
        Ok(result)
    })
}

/// A place in the input at which the mapper is sampled.
struct Probe {
    /// The number of the map task.
    index: u32,
    /// The split of the task, from that place on.
    rest: Split,
    /// The number of samples that it stands for. Several can fall into a file that cannot be split.
    weight: usize,
}

/// Returns places all over the input. The starts of the splits would not do: each file may be sorted.
fn probes(task: &RunningTask<'_>, splits: &[Split]) -> Vec<Probe> {
    let step = splits.len().div_ceil(MAX_SAMPLES).max(1);
    let per_split = MAX_SAMPLES / splits.len().clamp(1, MAX_SAMPLES);
    let mut probes: Vec<Probe> = Vec::new();
    for (order, (split, index)) in splits.iter().zip(0..).step_by(step).enumerate() {
        let count = (split.length / SAMPLE_BYTES).clamp(1, per_split as u64);
        let part = split.length / count;
        // Multiples of the golden ratio are spread evenly, and the same input gets the same ranges.
        let share = (order as f64 * 0.618_034).fract();
        let shift = (part.saturating_sub(SAMPLE_BYTES) as f64 * share) as u64;
        for number in 0..count {
            let rest = skip_bytes(task, split, number * part + shift);
            match probes.last_mut() {
                Some(last) if last.index == index && last.rest == rest => last.weight += 1,
                _ => probes.push(Probe { index, rest, weight: 1 }),
            }
        }
    }
    probes
}

/// Returns a split without its first bytes. If these end in a file that cannot be split, all of that file remains.
fn skip_bytes(task: &RunningTask<'_>, split: &Split, mut bytes: u64) -> Split {
    let mut rest = Vec::new();
    for mut range in split.ranges().flatten() {
        if bytes > 0 && bytes >= range.length {
            bytes -= range.length;
            continue;
        }
        if task.can_split(&range) {
            range.offset += bytes;
            range.length -= bytes;
        }
        bytes = 0;
        rest.push(range);
    }
    Split::new(&rest)
}

/// Lets `task` stand for the map task of each probe in turn.
fn collect_samples(task: &mut RunningTask<'_>, splits: &[Split]) -> Result<KeySample, TaskFailure> {
    let limits = &task.setup.job.limits;
    let max_attempts = limits.attempts;
    let reading_time = (Duration::from_millis(limits.task_timeout_ms) / 2).min(MAX_READING_TIME);
    let mut sample = KeySample::default();
    let mut probes: Vec<_> = probes(task, splits).into_iter().zip(0u32..).collect();
    // Halves, then quarters, then eighths: the samples are spread over the whole input even if time runs out.
    probes.sort_by_key(|(_, order)| order.reverse_bits());
    for (Probe { index, rest, weight }, _) in &probes {
        let earlier_keys = sample.keys.len();
        // A mapper may fail on lines without their neighbours. So further tries read from the start of the split.
        for tries in 0.. {
            let split = if tries == 0 { rest } else { &splits[*index as usize] };
            task.sample_deadline = (tries == 0).then(|| Instant::now() + reading_time / probes.len() as u32);
            task.attempt = Attempt { task: TaskId::map(*index), number: tries.max(1) };
            sample.keys.truncate(earlier_keys);
            sample.remaining_bytes = SAMPLE_KEY_BYTES * weight;
            match run_mapper(task, split, &mut sample, SAMPLE_BYTES * *weight as u64) {
                // The time is up, or there are enough keys from this split.
                Err(failure) if failure.cause == Cause::Cancelled => break,
                Err(failure) if tries == 0 || (failure.cause != Cause::Permanent && tries < max_attempts) => {
                }
                Err(failure) => return Err(failure),
                Ok(_) => break,
            }
        }
        if task.control.is_cancelled() {
            break;
        }
    }
    Ok(sample)
}

#[derive(Default)]
struct KeySample {
    keys: Vec<Vec<u8>>,
    /// Bytes of keys that may still be kept from this split.
    remaining_bytes: usize,
}

impl Sink for KeySample {
    /// Stops mappers that emit too much, or without end.
    fn push(&mut self, key: &[u8], _value: &[u8]) -> Result<(), TaskFailure> {
        if self.remaining_bytes == 0 {
            return Err(TaskFailure::cancelled());
        }
        let key = key[..key.len().min(MAX_KEY_PREFIX)].to_vec();
        self.remaining_bytes = self.remaining_bytes.saturating_sub(key.len() + size_of_val(&key));
        self.keys.push(key);
        Ok(())
    }

    fn counter(&mut self, _group: &str, _name: &str, _amount: u64) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::job::Job;

    /// Plans a job with a command as mapper and two reducers.
    fn plan_command(
        mapper: &str,
        input: &std::path::Path,
        timeout_ms: u64,
        control: &Control,
    ) -> Result<Plan, String> {
        let inputs = vec![input.to_str().expect("UTF-8").to_string()];
        let pairs = Function::builtin("pairs", Vec::new());
        let mut job = Job::new("sampled", inputs, Function::command(mapper), pairs, "out");
        (job.reducers, job.partitioning) = (Some(2), Partitioning::Range);
        (job.limits.split_bytes, job.limits.task_timeout_ms) = (Some(100), timeout_ms);
        plan("1".into(), job, 1, &Functions::builtin(), control)
    }

    fn boundaries_of(plan: &Plan) -> Vec<&[u8]> {
        match &plan.setup.partitioner {
            Partitioner::Range { boundaries, .. } => boundaries.iter().map(Vec::as_slice).collect(),
            other => panic!("{other:?}"),
        }
    }

    fn input(dir: &std::path::Path) -> std::path::PathBuf {
        let lines: String = (100..500).map(|n| format!("{n}\n")).collect();
        std::fs::write(dir.join("in"), lines).expect("written");
        dir.join("in")
    }

    #[test]
    fn an_endless_mapper_is_sampled_up_to_the_limit() {
        let dir = tempfile::tempdir().expect("a directory");
        let plan = plan_command("yes", &input(dir.path()), 600_000, &Control::default()).expect("planned");
        assert_eq!(boundaries_of(&plan), [b"y"]);
    }

    #[test]
    fn a_failed_sample_is_repeated() {
        let dir = tempfile::tempdir().expect("a directory");
        let (input, seen) = (input(dir.path()), dir.path().join("seen"));
        let plan = |mapper: &str| plan_command(mapper, &input, 600_000, &Control::default());
        let fails_once = format!("cat; [ -e {0} ] || {{ touch {0}; exit 9; }}", seen.display());
        let expected = plan("cat").expect("planned");
        assert_eq!(boundaries_of(&plan(&fails_once).expect("planned")), boundaries_of(&expected));
        assert!(plan("cat; exit 9").is_err());
    }

    #[test]
    fn a_mapper_without_keys_before_the_timeout_is_an_error() {
        let dir = tempfile::tempdir().expect("a directory");
        let refused = plan_command("exec sleep 100000", &input(dir.path()), 300, &Control::default());
        let text = refused.expect_err("no key");
        assert!(text.contains("emitted no key within 300ms") && text.contains("--task-timeout"), "{text}");
    }

    #[test]
    fn an_interrupted_sample_covers_the_whole_input() {
        let dir = tempfile::tempdir().expect("a directory");
        let (input, seen, control) = (input(dir.path()), dir.path().join("seen"), Control::default());
        // It hangs at the fifth of sixteen samples.
        let hang = format!("[ $(wc -l < {0}) -lt 5 ] || exec sleep 100000", seen.display());
        let mapper = format!("cat; echo >> {}; {hang}", seen.display());
        let plan = std::thread::scope(|threads| {
            let planning = threads.spawn(|| plan_command(&mapper, &input, 600_000, &control));
            while std::fs::read(&seen).map_or(0, |seen| seen.len()) < 5 {
                std::thread::sleep(Duration::from_millis(10));
            }
            control.cancel();
            planning.join().expect("no panic").expect("planned")
        });
        let border = String::from_utf8_lossy(boundaries_of(&plan)[0]).into_owned();
        assert!(("200".to_string().."400".to_string()).contains(&border), "{border}");
    }

    #[test]
    fn splits_can_have_a_number_of_lines() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name).to_str().expect("UTF-8").to_string();
        std::fs::write(path("a"), "1\n22\n\n4\n5").expect("written");
        std::fs::write(path("b"), "1\n2\n").expect("written");
        std::fs::write(path("empty"), "").expect("written");
        let words = || Function::builtin("wc", Vec::new());
        let plan = |inputs: &[&str], lines: u64| {
            let inputs = inputs.iter().map(|name| path(name)).collect();
            let mut job = Job::new("few", inputs, words(), Function::builtin("sum", Vec::new()), "out");
            job.limits.lines_per_task = Some(lines);
            super::plan("1".into(), job, 8, &Functions::builtin(), &Control::default())
        };
        let ranges = |lines: u64| {
            let plan = plan(&["a", "b", "empty"], lines).expect("planned");
            let ranges = plan.splits.iter().map(|split| split.ranges().next().expect("one").expect("valid"));
            ranges.map(|range| (range.offset, range.length)).collect::<Vec<_>>()
        };
        assert_eq!(ranges(2), [(0, 5), (5, 3), (8, 1), (0, 4)]);
        assert_eq!(ranges(1), [(0, 2), (2, 3), (5, 1), (6, 2), (8, 1), (0, 2), (2, 2)]);
        assert_eq!(ranges(100), [(0, 9), (0, 4)]);
        std::fs::write(path("c.gz"), "compressed").expect("written");
        assert!(plan(&["c.gz"], 1).expect_err("compressed").contains("c.gz is compressed, so it cannot be"));
    }

    #[test]
    fn samples_cover_sorted_files_also_if_they_cannot_be_split() {
        let dir = tempfile::tempdir().expect("a directory");
        let lines: String = (1000..2000).map(|n| format!("{n}\t{:500}\n", "")).collect();
        let gzip = |name: &str| {
            let file = std::fs::File::create(dir.path().join(name)).expect("created");
            let mut file = flate2::write::GzEncoder::new(file, flate2::Compression::fast());
            std::io::Write::write_all(&mut file, lines.as_bytes()).expect("written");
        };
        gzip("in.gz");
        std::fs::write(dir.path().join("in"), &lines).expect("written");
        for (name, copies, whole_files) in
            [("in.gz", 1, false), ("in", 1, true), ("in", 1, false), ("in", 30, false)]
        {
            let copy = |number| {
                let path = dir.path().join(format!("{number}-{name}"));
                std::fs::copy(dir.path().join(name), &path).expect("copied");
                path.display().to_string()
            };
            let inputs = (0..copies).map(copy).collect();
            let pairs = Function::builtin("pairs", Vec::new());
            let mut job = Job::new("sampled", inputs, Function::command("cat"), pairs, "out");
            (job.reducers, job.partitioning) = (Some(2), Partitioning::Range);
            (job.limits.split_bytes, job.limits.task_timeout_ms) = (Some(lines.len() as u64), 600_000);
            job.options.whole_files |= whole_files;
            let plan = plan("1".into(), job, 1, &Functions::builtin(), &Control::default()).expect("planned");
            let border = String::from_utf8_lossy(boundaries_of(&plan)[0]).into_owned();
            assert!(("1400".."1600").contains(&border.as_str()), "{name} {copies} {whole_files}: {border}");
        }
    }
}
