//! MapReduce jobs with the library on this machine. The results are compared with known answers and with simple
//! reference programs, also with very little memory and with failing functions.
//!
//! `QUORATE_MR_MIB` sets the size of the larger inputs in MiB (8 by default).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use quorate_mapreduce::builtin;
use quorate_mapreduce::function::{
    Emit, FunctionResult, Functions, Mapper, Record, Reducer, TaskContext, Values,
};
use quorate_mapreduce::generate::{self, Text};
use quorate_mapreduce::local::{JobFailure, JobReport, LocalOptions, run};
use quorate_mapreduce::logic::counters as names;
use quorate_mapreduce::logic::job::{Form, Function, Job, TaskId};
use quorate_mapreduce::logic::order::KeyOrder;
use quorate_mapreduce::logic::partition::Partitioning;

/// A directory for the inputs and the output of jobs.
struct TestDir {
    dir: tempfile::TempDir,
}

impl TestDir {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().expect("a directory") }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        self.path(name).to_str().expect("UTF-8").to_string()
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().expect("a parent")).expect("created");
        fs::write(self.path(name), content).expect("written");
    }

    fn job(&self, application: &str, args: &[&str], input: &str) -> Job {
        let args: Vec<String> = args.iter().map(ToString::to_string).collect();
        builtin::job(application, &args, vec![self.text(input)], &self.text("out")).expect("a job")
    }

    fn custom_job(&self, input: &str, reducers: u32) -> Job {
        let custom = || Function::builtin("custom", Vec::new());
        let mut job = Job::new("custom", vec![self.text(input)], custom(), custom(), self.text("out"));
        job.reducers = Some(reducers);
        job
    }

    fn run(&self, job: Job, options: &LocalOptions) -> Result<JobReport, JobFailure> {
        run(job, options, &AtomicBool::new(false), |_| ())
    }

    /// Returns the lines of all output files in order, and removes the directory.
    fn output(&self) -> Vec<String> {
        let files = output_files(&self.path("out"));
        assert!(files.iter().any(|name| name == "_SUCCESS"), "{files:?}");
        let mut lines = Vec::new();
        for name in files.iter().filter(|name| *name != "_SUCCESS") {
            let text = fs::read(self.path("out").join(name)).expect("readable");
            lines.extend(String::from_utf8_lossy(&text).lines().map(ToString::to_string));
        }
        fs::remove_dir_all(self.path("out")).expect("removed");
        lines
    }
}

fn output_files(path: &Path) -> Vec<String> {
    let entries = fs::read_dir(path).expect("the output exists");
    let mut names: Vec<String> =
        entries.map(|entry| entry.expect("readable").file_name().into_string().expect("UTF-8")).collect();
    names.sort();
    names
}

fn sorted(mut lines: Vec<String>) -> Vec<String> {
    lines.sort();
    lines
}

/// With so little memory, every task has to spill to disk.
fn minimal_memory() -> LocalOptions {
    LocalOptions { slots: 3, memory_bytes: 0, ..LocalOptions::default() }
}

fn input_bytes() -> u64 {
    let mib = std::env::var("QUORATE_MR_MIB").map_or(8, |text| text.parse().expect("a number of MiB"));
    mib << 20
}

/// Writes generated text to files. Returns the count of each word.
fn write_books(dir: &TestDir, count: u64, bytes: u64) -> BTreeMap<String, u64> {
    let mut text = Text::new(42);
    for number in 0..count {
        let mut bytes_of = Vec::new();
        text.write(bytes / count, &mut bytes_of).expect("no I/O error in memory");
        dir.write(&format!("books/{number}.txt"), bytes_of);
    }
    text.counts()
}

#[test]
fn word_counts_are_correct_for_all_split_sizes() {
    let dir = TestDir::new();
    let counts = write_books(&dir, 8, input_bytes());
    let expected: Vec<String> = counts.iter().map(|(word, count)| format!("{word}\t{count}")).collect();
    for (split, reducers, combined, compress, options) in [
        (None, None, true, false, LocalOptions::default()),
        (Some(100_000), Some(10), true, true, minimal_memory()),
        (Some(300_001), Some(3), false, true, minimal_memory()),
    ] {
        let mut job = dir.job("wc", &[], "books/*.txt");
        (job.limits.split_bytes, job.reducers, job.compress) = (split, reducers, compress);
        if !combined {
            job.combiner = None;
        }
        let report = dir.run(job, &options).expect("it runs");
        let words: u64 = counts.values().sum();
        assert_eq!(report.status.counters.get(names::TASK, names::MAP_OUTPUT_RECORDS), words);
        assert_eq!(report.status.counters.get(names::TASK, names::REDUCE_INPUT_KEYS), counts.len() as u64);
        assert_eq!(
            report.status.counters.get(names::TASK, names::MAP_INPUT_BYTES),
            report.status.input_bytes
        );
        assert_eq!(sorted(dir.output()), expected, "split {split:?}, {reducers:?} reducers");
    }
}

#[test]
fn the_output_is_the_same_with_little_memory() {
    let dir = TestDir::new();
    // All words are different, so that aggregation does not help.
    let text: String = (0..600_000u32).map(|n| format!("{} ", word(n))).collect::<String>() + "\n";
    let lines = text.replace(' ', "\n");
    dir.write("in.txt", lines.as_bytes());
    let mut expected: Vec<String> = (0..600_000).map(|n| format!("{}\t1", word(n))).collect();
    expected.sort();
    for combiner in [Some(Function::builtin("sum", Vec::new())), None] {
        let mut job = dir.job("wc", &[], "in.txt");
        job.combiner = combiner;
        job.limits.split_bytes = Some(u64::MAX);
        let options = LocalOptions { slots: 1, memory_bytes: 0, ..LocalOptions::default() };
        let report = dir.run(job, &options).expect("it runs");
        assert!(
            report.status.counters.get(names::TASK, names::SPILLED_RUNS) > 1,
            "{:?}",
            report.status.counters
        );
        assert_eq!(sorted(dir.output()), expected);
    }
}

/// Returns a unique word for a number.
fn word(mut n: u32) -> String {
    let mut word = String::from("w");
    while n > 0 {
        word.push(char::from(b'a' + (n % 26) as u8));
        n /= 26;
    }
    word.push('x');
    word
}

#[test]
fn the_index_equals_that_of_a_reference_program() {
    let dir = TestDir::new();
    write_books(&dir, 8, input_bytes() / 4);
    let mut index: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for number in 0..8 {
        let path = dir.text(&format!("books/{number}.txt"));
        let text = fs::read_to_string(&path).expect("readable");
        for word in text.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty()) {
            index.entry(word.to_string()).or_default().insert(path.clone());
        }
    }
    let line = |(word, files): (&String, &BTreeSet<String>)| {
        let list: Vec<&str> = files.iter().map(String::as_str).collect();
        format!("{word} {} {}", files.len(), list.join(","))
    };
    let expected: Vec<String> = index.iter().map(line).collect();
    let mut job = dir.job("indexer", &[], "books");
    job.limits.split_bytes = Some(50_000);
    job.reducers = Some(10);
    job.output.form = Form::Labs;
    dir.run(job, &minimal_memory()).expect("it runs");
    let files = output_files(&dir.path("out"));
    assert_eq!(files[1..], (0..10).map(|n| format!("mr-out-{n}")).collect::<Vec<_>>());
    assert_eq!(sorted(dir.output()), expected);
}

#[test]
fn grep_keeps_the_order_of_each_file() {
    let dir = TestDir::new();
    write_books(&dir, 3, input_bytes() / 4);
    let mut job = dir.job("grep", &["th.?e\\b"], "books");
    job.limits.split_bytes = Some(40_000);
    job.reducers = Some(1);
    dir.run(job, &minimal_memory()).expect("it runs");
    let pattern = regex::Regex::new("th.?e\\b").expect("a pattern");
    let mut expected = Vec::new();
    for number in 0..3 {
        let text = fs::read_to_string(dir.path(&format!("books/{number}.txt"))).expect("readable");
        expected.extend(text.lines().filter(|line| pattern.is_match(line)).map(ToString::to_string));
    }
    assert!(expected.len() > 100);
    assert_eq!(dir.output(), expected);
}

#[test]
fn the_concatenated_output_files_of_sort_are_sorted() {
    let dir = TestDir::new();
    let mut bytes = Vec::new();
    generate::records(5, input_bytes() / 100, &mut bytes).expect("no I/O error in memory");
    dir.write("records.txt", &bytes);
    let mut expected: Vec<String> =
        String::from_utf8(bytes).expect("ASCII").lines().map(ToString::to_string).collect();
    expected.sort();
    let mut job = dir.job("sort", &[], "records.txt");
    job.reducers = Some(5);
    job.limits.split_bytes = Some(500_000);
    let report = dir.run(job, &minimal_memory()).expect("it runs");
    let sizes: Vec<u64> = (0..5)
        .map(|n| {
            fs::metadata(dir.path("out").join(Form::Parts.file_name(TaskId::reduce(n))))
                .expect("a file")
                .len()
        })
        .collect();
    let fair = report.status.counters.get(names::TASK, names::OUTPUT_BYTES) / 5;
    assert!(sizes.iter().all(|size| (fair / 2..fair * 2).contains(size)), "{sizes:?}");
    assert!(dir.output() == expected, "the output is not sorted");
}

/// Also when map tasks spill to disk, and reducers merge several map outputs.
#[test]
fn numeric_and_reverse_order_are_those_of_the_sort_command() {
    let dir = TestDir::new();
    let mut random = fastrand::Rng::with_seed(5);
    let mut line = |_| {
        let mut part = |parts: &[&'static str]| parts[random.usize(0..parts.len())];
        let number =
            [part(&["", "-", " ", "x"]), part(&["", "0", "1", "20"]), part(&["1", "7", ".5", ".50"])];
        format!("{}{}\n", number.concat(), "z".repeat(400 + random.usize(0..3)))
    };
    dir.write("in/large.txt", (0..20_000).map(&mut line).collect::<String>());
    dir.write("in/small.txt", (0..100).map(line).collect::<String>());
    for (option, numeric, reverse) in [("-r", false, true), ("-n", true, false), ("-nr", true, true)] {
        let mut job = dir.job("sort", &[], "in");
        (job.order, job.reducers) = (KeyOrder { numeric, reverse }, Some(3));
        job.limits.split_bytes = Some(u64::MAX);
        let report = dir.run(job, &minimal_memory()).expect("it runs");
        assert!(
            report.status.counters.get(names::TASK, names::SPILLED_RUNS) > 1,
            "{:?}",
            report.status.counters
        );
        let files = [dir.path("in/large.txt"), dir.path("in/small.txt")];
        let sort = std::process::Command::new("sort").env("LC_ALL", "C").arg(option).args(files).output();
        let expected = String::from_utf8(sort.expect("it runs").stdout).expect("ASCII");
        assert!(
            dir.output() == expected.lines().collect::<Vec<_>>(),
            "the output differs from sort {option}"
        );
    }
}

#[test]
fn combiners_and_commands_get_the_keys_in_the_order_of_the_job() {
    let dir = TestDir::new();
    dir.write("in.txt", "b a c b");
    let mut job = dir.job("wc", &[], "in.txt");
    (job.order.reverse, job.reducers) = (true, Some(1));
    dir.run(job, &LocalOptions::default()).expect("it runs");
    assert_eq!(dir.output(), ["c\t1", "b\t2", "a\t1"]);

    dir.write("in.txt", "9\ta\n10\tb\n-1\tc\n10\ta\n");
    let cat = || Function::command("cat");
    let mut job = Job::new("stream", vec![dir.text("in.txt")], cat(), cat(), dir.text("out"));
    (job.combiner, job.order.numeric, job.reducers) = (Some(cat()), true, Some(1));
    dir.run(job, &LocalOptions::default()).expect("it runs");
    assert_eq!(dir.output(), ["-1\tc", "9\ta", "10\tb", "10\ta"]);
}

#[test]
fn many_equal_lines_can_be_sorted() {
    let dir = TestDir::new();
    dir.write("same.txt", "same\n".repeat(300_000) + "other\n");
    let mut job = dir.job("sort", &[], "same.txt");
    job.reducers = Some(4);
    job.limits.split_bytes = Some(100_000);
    dir.run(job, &minimal_memory()).expect("it runs");
    let lines = dir.output();
    assert_eq!((lines.len(), lines[0].as_str()), (300_001, "other"));
    assert!(lines[1..].iter().all(|line| line == "same"));
}

#[test]
fn compressed_inputs_are_read_and_damaged_ones_are_errors() {
    use std::io::Write;
    let dir = TestDir::new();
    let text = "one two two\nthree three three\n".repeat(20_000);
    let gzip = |text: &str| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text.as_bytes()).expect("no I/O error in memory");
        encoder.finish().expect("no I/O error in memory")
    };
    let zstd = |text: &str| zstd::encode_all(text.as_bytes(), 1).expect("no I/O error in memory");
    // Files with several members or frames, and a skippable frame.
    dir.write("in/a.gz", [gzip(&text), gzip("end\n")].concat());
    let skippable = [&0x184D_2A50u32.to_le_bytes()[..], &3u32.to_le_bytes(), b"xyz"].concat();
    dir.write("in/b.zst", [zstd(&text), skippable, zstd("end\n")].concat());
    dir.run(dir.job("wc", &[], "in"), &LocalOptions::default()).expect("it runs");
    assert_eq!(sorted(dir.output()), ["end\t2", "one\t40000", "three\t120000", "two\t80000"]);

    for (name, whole) in [("cut.gz", gzip(&text)), ("cut.zst", zstd(&text))] {
        dir.write(name, &whole[..whole.len() / 2]);
        let failure = dir.run(dir.job("wc", &[], name), &LocalOptions::default()).expect_err(name);
        assert!(failure.to_string().contains(name), "{failure}");
        assert!(!dir.path("out").exists());
    }
}

#[test]
fn unusual_inputs_are_read() {
    let dir = TestDir::new();
    dir.write("in/empty", "");
    dir.write("in/binary", b"a\xff\xfeb\0c\r\nd e\n\n\n\xc3");
    dir.write("in/no end", "the end");
    let mut job = dir.job("wc", &[], "in");
    job.reducers = Some(3);
    job.allow_invalid_text();
    dir.run(job, &LocalOptions::default()).expect("it runs");
    assert_eq!(sorted(dir.output()), ["a\t1", "b\t1", "c\t1", "d\t1", "e\t1", "end\t1", "the\t1"]);

    let report = dir.run(dir.job("wc", &[], "in/empty"), &LocalOptions::default()).expect("it runs");
    assert_eq!((report.status.map.tasks, report.status.reduce.tasks), (0, 1));
    assert_eq!(dir.output(), Vec::<String>::new());
}

#[test]
fn an_invalid_job_writes_nothing() {
    let dir = TestDir::new();
    dir.write("in.txt", "a b\n");
    let error = |job: Job| match dir.run(job, &LocalOptions::default()) {
        Err(JobFailure::Refused(text)) => text.replace(&dir.text(""), "/"),
        other => panic!("{other:?}"),
    };
    assert_eq!(error(dir.job("wc", &[], "missing.txt")), "the input /missing.txt does not exist");
    assert_eq!(error(dir.job("wc", &[], "*.pdf")), "no file matches the input \"/*.pdf\"");
    let mut job = dir.job("wc", &[], "in.txt");
    job.mapper = Function::builtin("missing", Vec::new());
    assert!(error(job).starts_with("unknown mapper \"missing\"; the available mappers are "));
    assert!(!dir.path("out").exists());

    dir.write("out/keep", "mine");
    let text = error(dir.job("wc", &[], "in.txt"));
    assert_eq!(
        text,
        "the output /out already exists (it contains no complete output); remove it or choose another one"
    );
    assert_eq!(output_files(&dir.path("out")), ["keep"]);
}

#[test]
fn the_error_of_a_line_that_is_too_long_contains_file_and_offset() {
    let dir = TestDir::new();
    dir.write("in.txt", "short\n".to_owned() + &"x".repeat(3 << 20) + "\nshort\n");
    let mut job = dir.job("wc", &[], "in.txt");
    job.limits.max_record_bytes = 1 << 20;
    let failure = dir.run(job, &LocalOptions::default()).expect_err("too long").to_string();
    let expected = format!("{}: the line at byte 6 is longer than 1048576 bytes", dir.text("in.txt"));
    assert!(failure.contains(&expected), "{failure}");
    assert!(!dir.path("out").exists());
}

// Custom functions.

/// A mapper and reducer that calls closures.
struct Closures<M, R>(M, R);

impl<M, R> Mapper for Closures<M, R>
where
    M: Fn(&Record<'_>, &mut dyn Emit) -> FunctionResult + Send,
    R: Send,
{
    fn map(&mut self, record: &Record<'_>, out: &mut dyn Emit) -> FunctionResult {
        (self.0)(record, out)
    }
}

impl<M, R> Reducer for Closures<M, R>
where
    M: Send,
    R: Fn(&[u8], &mut dyn Values, &mut dyn Emit) -> FunctionResult + Send,
{
    fn reduce(&mut self, key: &[u8], values: &mut dyn Values, out: &mut dyn Emit) -> FunctionResult {
        (self.1)(key, values, out)
    }
}

/// Returns options with the mapper and the reducer `custom`.
fn custom_functions(
    slots: usize,
    map: impl Fn(&Record<'_>, &mut dyn Emit) -> FunctionResult + Clone + Send + Sync + 'static,
    reduce: impl Fn(&[u8], &mut dyn Values, &mut dyn Emit) -> FunctionResult + Clone + Send + Sync + 'static,
) -> LocalOptions {
    let mut functions = Functions::builtin();
    let (map_for_reducer, reduce_for_reducer) = (map.clone(), reduce.clone());
    functions.mapper("custom", move |_: &[String]| Ok(Closures(map.clone(), reduce.clone())));
    functions.reducer("custom", move |_: &[String]| {
        Ok(Closures(map_for_reducer.clone(), reduce_for_reducer.clone()))
    });
    LocalOptions { slots, functions: Arc::new(functions), ..LocalOptions::default() }
}

fn count(values: &mut dyn Values) -> u64 {
    let mut count = 0;
    while values.next().is_some() {
        count += 1;
    }
    count
}

/// Measures how many threads are in a section at the same time.
#[derive(Clone, Default)]
struct ConcurrencyMeter(Arc<(AtomicUsize, AtomicUsize)>);

impl ConcurrencyMeter {
    /// Waits in the section until `expected_count` threads are there, for at most five seconds.
    fn wait_for(&self, expected_count: usize) {
        let (current, peak) = (&self.0.0, &self.0.1);
        let now = current.fetch_add(1, Ordering::SeqCst) + 1;
        peak.fetch_max(now, Ordering::SeqCst);
        let start = std::time::Instant::now();
        while peak.load(Ordering::SeqCst) < expected_count && start.elapsed() < Duration::from_secs(5) {
            std::thread::sleep(Duration::from_millis(1));
        }
        current.fetch_sub(1, Ordering::SeqCst);
    }

    fn peak(&self) -> usize {
        self.0.1.load(Ordering::SeqCst)
    }
}

#[test]
fn the_slots_limit_the_number_of_parallel_tasks() {
    let dir = TestDir::new();
    for number in 0..8 {
        dir.write(&format!("in/{number}"), "line\n");
    }
    let (maps, reduces) = (ConcurrencyMeter::default(), ConcurrencyMeter::default());
    let (in_map, in_reduce) = (maps.clone(), reduces.clone());
    let options = custom_functions(
        2,
        move |_, out| {
            in_map.wait_for(2);
            (b'a'..=b'j').for_each(|letter| out.emit(&[letter], b"1"));
            Ok(())
        },
        move |key, values, out| {
            in_reduce.wait_for(2);
            out.emit_number(key, count(values));
            Ok(())
        },
    );
    dir.run(dir.custom_job("in", 10), &options).expect("it runs");
    assert_eq!((maps.peak(), reduces.peak()), (2, 2));
    let expected: Vec<String> = ('a'..='j').map(|letter| format!("{letter}\t8")).collect();
    assert_eq!(sorted(dir.output()), expected);
}

#[test]
fn each_of_eight_files_is_mapped_exactly_once() {
    let dir = TestDir::new();
    for number in 0..8 {
        dir.write(&format!("in/{number}"), "line\n");
    }
    let calls = Arc::new(AtomicU32::new(0));
    let counted = calls.clone();
    let options = custom_functions(
        4,
        move |record, out| {
            let number = counted.fetch_add(1, Ordering::SeqCst);
            // The durations differ, so that the tasks do not finish in order.
            std::thread::sleep(Duration::from_millis(u64::from((number * 37) % 100)));
            out.emit(b"a", record.file.as_bytes());
            Ok(())
        },
        |key, values, out| {
            out.emit_number(key, count(values));
            Ok(())
        },
    );
    let report = dir.run(dir.custom_job("in", 10), &options).expect("it runs");
    assert_eq!((calls.load(Ordering::SeqCst), report.status.map.tasks, report.status.failures()), (8, 8, 0));
    assert_eq!(dir.output(), ["a\t8"]);
}

#[test]
fn failing_tasks_do_not_change_the_output() {
    let dir = TestDir::new();
    for number in 0..8 {
        dir.write(&format!("in/{number}"), format!("file {number}\n"));
    }
    let expected = |dir: &TestDir| {
        let mut lines = dir.output();
        lines.sort();
        lines
    };
    let reduce = |key: &[u8], values: &mut dyn Values, out: &mut dyn Emit| -> FunctionResult {
        let mut all = Vec::new();
        while let Some(value) = values.next() {
            all.push(String::from_utf8_lossy(value).into_owned());
        }
        all.sort();
        out.emit(key, all.join(" ").as_bytes());
        Ok(())
    };
    let map = |record: &Record<'_>, out: &mut dyn Emit| -> FunctionResult {
        out.emit(b"a", record.line);
        out.emit(b"b", record.line.len().to_string().as_bytes());
        out.emit(b"c", b"xyzzy");
        Ok(())
    };
    dir.run(dir.custom_job("in", 10), &custom_functions(4, map, reduce)).expect("it runs");
    let reference = expected(&dir);
    assert_eq!(reference.len(), 3);

    // One third of the calls panics, and one third returns an error.
    let calls = Arc::new(AtomicU32::new(0));
    let random_failure = move || -> FunctionResult {
        match calls.fetch_add(1, Ordering::SeqCst) % 3 {
            0 => panic!("injected panic"),
            1 => Err("injected error".into()),
            _ => Ok(()),
        }
    };
    let reduce_failure = random_failure.clone();
    let options = custom_functions(
        4,
        move |record: &Record<'_>, out: &mut dyn Emit| random_failure().and_then(|()| map(record, out)),
        move |key: &[u8], values: &mut dyn Values, out: &mut dyn Emit| {
            reduce_failure().and_then(|()| reduce(key, values, out))
        },
    );
    let mut job = dir.custom_job("in", 10);
    job.limits.attempts = 100;
    let report = dir.run(job, &options).expect("it runs");
    assert!(report.status.failures() >= 10, "{}", report.status.failures());
    assert_eq!(expected(&dir), reference);
}

#[test]
fn a_function_that_always_fails_fails_the_job() {
    let dir = TestDir::new();
    dir.write("in.txt", "good\nbad\n");
    let options = custom_functions(
        1,
        |record, _| if record.line == b"bad" { Err("it is bad".into()) } else { Ok(()) },
        |_, _, _| Ok(()),
    );
    let failure = dir.run(dir.custom_job("in.txt", 1), &options).expect_err("it fails").to_string();
    let expected = format!(
        "map-0 failed after 4 attempts: the mapper custom failed: it is bad\n  input: {}, the line at byte 5",
        dir.text("in.txt")
    );
    assert_eq!(failure, expected);
    assert!(!dir.path("out").exists());
}

#[test]
fn a_pair_that_is_too_long_is_reported_with_its_input() {
    let dir = TestDir::new();
    dir.write("in.txt", "line\n");
    let options = custom_functions(
        1,
        |_, out| {
            out.emit(b"k", &[b'v'; 1024]);
            Ok(())
        },
        |_, _, _| Ok(()),
    );
    let mut job = dir.custom_job("in.txt", 1);
    job.limits.max_record_bytes = 1024;
    let failure = dir.run(job, &options).expect_err("it fails").to_string();
    let end = format!("--max-record\n  function: custom\n  input: {}, bytes 0 to 5", dir.text("in.txt"));
    assert!(failure.ends_with(&end), "{failure}");
}

#[test]
fn a_cancelled_job_removes_its_output() {
    let dir = TestDir::new();
    dir.write("in.txt", "line\n".repeat(100_000));
    let cancel = Arc::new(AtomicBool::new(false));
    let flag = cancel.clone();
    let options = custom_functions(
        1,
        move |_, out| {
            flag.store(true, Ordering::Relaxed);
            out.emit(b"k", b"v");
            std::thread::sleep(Duration::from_micros(100));
            Ok(())
        },
        |_, _, _| Ok(()),
    );
    let failure = run(dir.custom_job("in.txt", 1), &options, &cancel, |_| ()).expect_err("cancelled");
    assert_eq!(failure, JobFailure::Cancelled);
    assert!(!dir.path("out").exists());
}

#[test]
fn keys_with_the_same_first_field_are_in_the_same_file() {
    let dir = TestDir::new();
    dir.write("in.txt", (0..200).map(|n| format!("{}.{n}\n", n % 7)).collect::<String>());
    let mut job = dir.job("sort", &[], "in.txt");
    job.partitioning = Partitioning::Fields { separator: b'.', first: 1 };
    job.reducers = Some(4);
    dir.run(job, &LocalOptions::default()).expect("it runs");
    let mut partitions: BTreeMap<String, BTreeSet<u32>> = BTreeMap::new();
    for part in 0..4 {
        let path = dir.path("out").join(Form::Parts.file_name(TaskId::reduce(part)));
        for line in fs::read_to_string(path).expect("readable").lines() {
            let first = line.split('.').next().expect("a field").to_string();
            partitions.entry(first).or_default().insert(part);
        }
    }
    assert_eq!(partitions.len(), 7);
    assert!(partitions.values().all(|parts| parts.len() == 1), "{partitions:?}");
}

#[test]
fn functions_get_the_context_of_their_task() {
    struct ContextMapper(String);
    impl Mapper for ContextMapper {
        fn begin(&mut self, context: &TaskContext<'_>) -> FunctionResult {
            let range = context.range.ok_or("a mapper has a range")?;
            self.0 = format!("{} {}+{}", context.attempt, range.offset, range.length);
            Ok(())
        }
        fn map(&mut self, _record: &Record<'_>, out: &mut dyn Emit) -> FunctionResult {
            out.counter("custom", "lines", 1);
            Ok(())
        }
        fn finish(&mut self, out: &mut dyn Emit) -> FunctionResult {
            out.emit(self.0.as_bytes(), b"");
            Ok(())
        }
    }
    let dir = TestDir::new();
    dir.write("in.txt", "12345678\n".repeat(20));
    let mut functions = Functions::builtin();
    functions.mapper("custom", |_: &[String]| Ok(ContextMapper(String::new())));
    let options = LocalOptions { functions: Arc::new(functions), ..LocalOptions::default() };
    let mut job = dir.custom_job("in.txt", 1);
    job.reducer = Function::builtin("pairs", Vec::new());
    job.limits.split_bytes = Some(100);
    let report = dir.run(job, &options).expect("it runs");
    assert_eq!(dir.output(), ["map-0.1 0+100", "map-1.1 100+80"]);
    assert_eq!(report.status.counters.get("custom", "lines"), 20);
}

#[test]
fn the_error_contains_the_message_of_a_panicked_combiner() {
    let dir = TestDir::new();
    dir.write("in.txt", "one\ntwo\n");
    // The reducer is also the combiner, so it runs in the map task first.
    let options = custom_functions(
        1,
        |record, out| {
            out.emit(record.line, b"1");
            Ok(())
        },
        |_, _, _| panic!("injected panic"),
    );
    let mut job = dir.custom_job("in.txt", 1);
    job.combiner = Some(Function::builtin("custom", Vec::new()));
    job.limits.task_timeout_ms = 2000;
    let failure = dir.run(job, &options).expect_err("it fails").to_string();
    assert!(failure.starts_with("map-0 failed after 4 attempts"), "{failure}");
    assert!(failure.contains("injected panic"), "{failure}");
    assert!(!dir.path("out").exists());
}
