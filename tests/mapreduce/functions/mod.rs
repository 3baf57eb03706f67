//! Jobs that are two functions, in Python and in Rust.
//!
//! `QUORATE_MR_VALUES` sets the number of values of the key in the memory test (20,000 by default).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use common::skip::skip_without;
use common::wait::block_until;
use common::{project_file, run};

use crate::processes::{FileSystems, JobTest, binary, block_on, env_number, wait_with_deadline};
use crate::text;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Language {
    Python,
    Rust,
}

fn example(name: &str) -> PathBuf {
    common::example(name).expect("jobs in Rust run only if the examples are built")
}

/// `PATH` with the directory of the Python interpreter first. `python3` may be a wrapper, such as that of pyenv, which
/// takes longer to start than a task takes to run.
static PATH_WITH_PYTHON: LazyLock<String> = LazyLock::new(|| {
    let script =
        "import os, sys; print(os.path.dirname(sys.executable), os.environ['PATH'], sep=':', end='')";
    run(Command::new("python3").args(["-c", script])).1
});

fn python(script: &Path) -> Command {
    let mut command = Command::new(binary());
    command.args(["mr", "run"]).arg(script);
    command
}

impl Language {
    /// Returns the languages whose jobs can run.
    fn all() -> impl Iterator<Item = Self> {
        [Self::Python, Self::Rust].into_iter().filter(|language| language.is_available())
    }

    fn is_available(self) -> bool {
        if self == Self::Rust {
            return ["test_jobs", "word_count"].iter().all(|name| common::example(name).is_some());
        }
        let check = ["-c", "import sys; sys.exit(sys.version_info < (3, 9))"];
        let is_available = Command::new("python3").args(check).status().is_ok_and(|status| status.success());
        if !is_available {
            skip_without("Python 3.9");
        }
        is_available
    }

    /// Returns the command that runs a job of the tests on `input`, and writes to `out`.
    fn job(self, name: &str, dir: &Path) -> Command {
        let mut command = match self {
            Self::Python => {
                let mut command = python(&project_file("tests/python-jobs/jobs.py"));
                command
                    .env("PATH", &*PATH_WITH_PYTHON)
                    .args(["--env", &format!("PATH={}", *PATH_WITH_PYTHON)]);
                command
            }
            Self::Rust => Command::new(example("test_jobs")),
        };
        command.env("JOB", name).args(["--env", &format!("JOB={name}")]);
        in_directory(command, dir)
    }
}

fn in_directory(mut command: Command, dir: &Path) -> Command {
    let _ = fs::remove_dir_all(dir.join("out"));
    command.args(["-i", "input", "-o", "out", "--task-timeout", "10m"]).current_dir(dir).stdin(Stdio::null());
    // A backtrace would push the message of a panic out of what is kept of standard error.
    command.env_remove("RUST_BACKTRACE");
    command
}

/// Returns a directory whose `input` has files with these contents.
fn directory_with<T: AsRef<[u8]>>(files: impl IntoIterator<Item = T>) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    fs::create_dir(dir.path().join("input")).expect("created");
    for (number, contents) in files.into_iter().enumerate() {
        fs::write(dir.path().join(format!("input/{number}.txt")), contents).expect("written");
    }
    dir
}

/// Runs a job that must succeed. Returns the sorted lines of its output.
fn succeed(command: &mut Command) -> String {
    common::succeed(command);
    text::sorted_output(&command.get_current_dir().expect("it has a directory").join("out"))
}

/// Runs a job that must fail with this code, and with all of these texts in its error.
fn fail(command: &mut Command, expected_code: i32, texts: &[&str]) {
    let (code, _, stderr) = run(command.args(["--attempts", "1"]));
    assert_eq!(code, Some(expected_code), "{command:?}\n{stderr}");
    texts.iter().for_each(|text| assert!(stderr.contains(text), "{text:?} is not in:\n{stderr}"));
}

/// Writes the input of a job, and returns the sorted lines that a sequential program computes from it.
fn prepare(job: &str, dir: &Path) -> String {
    let dir = dir.canonicalize().expect("it exists");
    let input = dir.join("input");
    let _ = fs::remove_dir_all(&input);
    fs::create_dir(&input).expect("created");
    let mut lines = Vec::new();
    if job == "join" {
        // Some users have no order, and some orders no user.
        let users: Vec<_> = (-50..150).map(|user| (user, format!("name\t{user}"))).collect();
        let mut random = fastrand::Rng::with_seed(1);
        let orders: Vec<_> = (0..2000).map(|order| (random.i32(-20..200), format!("{order}.5"))).collect();
        for (name, rows) in [("users.csv", &users), ("orders.csv", &orders)] {
            let rows: Vec<_> = rows.iter().map(|(user, rest)| format!("{user},{rest}\n")).collect();
            fs::write(input.join(name), rows.concat()).expect("written");
        }
        for (user, name) in &users {
            let prices = orders.iter().filter(|(other, _)| other == user);
            lines.extend(prices.map(|(_, price)| format!("{user}\t[{name:?},{price}]\n")));
        }
    } else {
        let mut paths_of_word: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for path in text::files(&dir, 6, 5000) {
            for word in fs::read_to_string(&path).expect("readable").split_whitespace() {
                paths_of_word.entry(word.to_owned()).or_default().push(path.clone());
            }
        }
        lines.extend(paths_of_word.iter().map(|(word, paths)| match job {
            "count" => format!("{word}\t{}\n", paths.len()),
            _ => format!("{word}\t{}\n", serde_json::json!(paths.iter().collect::<BTreeSet<_>>())),
        }));
    }
    lines.sort();
    lines.concat()
}

const JOBS: [&str; 3] = ["count", "index", "join"];
/// Several tasks in each phase. A map task reads several files, or a part of one.
const TASKS: [&str; 4] = ["--split", "12K", "--reducers", "2"];

#[test]
fn local_jobs_equal_a_sequential_program() {
    let dir = tempfile::tempdir().expect("a directory");
    for language in Language::all() {
        for job in JOBS {
            let expected = prepare(job, dir.path());
            assert_eq!(succeed(language.job(job, dir.path()).args(TASKS)), expected, "{language:?} {job}");
        }
    }
}

/// While a reducer of each job runs, the coordinator's node is killed, and so is the worker, which loses its disk.
fn survive_faults(language: Language) {
    if !language.is_available() {
        return;
    }
    let test = JobTest::new(3, FileSystems::Shared);
    let cluster = &test.cluster;
    let mut worker = test.worker("before-count");
    for (job, next) in JOBS.into_iter().zip(["before-index", "before-join", "last"]) {
        let expected = prepare(job, test.path());
        let gate = test.create_dir(job);
        let mut command = language.job(job, test.path());
        command.args(TASKS).args([
            "--cluster",
            "--timeout",
            "120s",
            "--endpoints",
            &cluster.addresses.join(","),
        ]);
        command.args(["--env", &format!("GATE={}", gate.display())]);
        let output = std::thread::scope(|threads| {
            let submitter = threads.spawn(|| wait_with_deadline(cluster, &mut command));
            while !gate.join("reached").exists() && !submitter.is_finished() {
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
            worker.kill();
            block_until("the coordinator's node to be killed", || {
                let leader = block_on(async { cluster.leader(&cluster.client().await).await });
                cluster.signal(leader, libc::SIGKILL)
            });
            fs::write(gate.join("open"), "").expect("written");
            worker = test.worker(next);
            submitter.join().expect("the job ends")
        });
        assert!(output.status.success(), "{job}: {}", String::from_utf8_lossy(&output.stderr));
        assert!(gate.join("reached").exists(), "{job} ended before the faults");
        assert_eq!(text::sorted_output(&test.path().join("out")), expected, "{job}");
    }
}

#[test]
fn python_jobs_survive_the_loss_of_worker_and_coordinator() {
    survive_faults(Language::Python);
}

#[test]
fn rust_jobs_survive_the_loss_of_worker_and_coordinator() {
    survive_faults(Language::Rust);
}

#[test]
fn the_manual_begins_with_the_examples_and_they_count_words() {
    let read = |name: &str| fs::read_to_string(project_file(name)).expect("readable");
    let page = read("docs/mapreduce.md");
    let block =
        |start: &str| page.split(start).nth(1).and_then(|rest| rest.split("```").next()).expect("a block");
    assert!(read("examples/word_count.py").contains(block("```python\n")));
    assert!(read("examples/word_count.rs").ends_with(block("```rust\n")));

    let dir = directory_with(["to be or\r\n\nnot to be", "", "to\n"]);
    // Its name is that of a module which the runner imports.
    let script = dir.path().join("json.py");
    fs::write(&script, block("```python\n")).expect("written");
    for language in Language::all() {
        let commands = match language {
            Language::Python => vec![python(&project_file("examples/word_count.py")), python(&script)],
            Language::Rust => vec![Command::new(example("word_count"))],
        };
        for command in commands {
            assert_eq!(succeed(&mut in_directory(command, dir.path())), "be\t2\nnot\t1\nor\t1\nto\t3\n");
        }
    }
}

/// The jobs check most of this themselves.
#[test]
fn keys_and_values_keep_their_types_and_printing_does_not_disturb_them() {
    let dir = directory_with(["one line\n"]);
    for language in Language::all() {
        succeed(&mut language.job("types", dir.path()));
        let output = fs::read_to_string(dir.path().join("out/part-r-00000")).expect("readable");
        assert_eq!(output, "-1\t\u{feff}\\\n9\t\n10\t\"a\\tb\\n\"\n", "{language:?}");
    }
}

#[test]
fn a_job_without_reducers_writes_the_pairs_of_map_in_order() {
    let dir = directory_with(["b a\nb\n"]);
    for language in Language::all() {
        succeed(language.job("count", dir.path()).args(["--reducers", "0"]));
        let output = fs::read_to_string(dir.path().join("out/part-m-00000")).expect("readable");
        assert_eq!(output, "b\t1\na\t1\nb\t1\n", "{language:?}");
    }
}

#[test]
fn an_error_shows_where_it_was_raised_and_the_line_or_key() {
    for language in Language::all() {
        let fails = |line: &str, texts: &[&str]| {
            let dir = directory_with(["1\n".to_owned(), format!("1\n{line}\n1\n"), "1\n".to_owned()]);
            fail(&mut language.job("fail", dir.path()), 1, texts);
        };
        fails("quit", &["exited with code 0 before it had processed all input"]);
        if language == Language::Python {
            fails(
                "0",
                &[
                    "Traceback",
                    "in fail_map",
                    "1 // int(line)",
                    "ZeroDivisionError",
                    "input/1.txt, line 2: '0'",
                ],
            );
            fails("2", &["in fail_reduce", "in reduce, at the key '2'"]);
            fails("exit", &["SystemExit", "input/1.txt, line 2: 'exit'"]);
            fails("background", &["Traceback", "ValueError", "input/1.txt, line 2: 'background'"]);
            fails("set", &["a key cannot be of type set", "input/1.txt, line 2: 'set'"]);
        } else {
            fails("0", &["jobs.rs:", "divide by zero", "input/1.txt: \"0\""]);
            fails("2", &["jobs.rs:", "in reduce, at the key \"2\""]);
        }
    }
}

#[test]
fn mistakes_in_a_python_job_are_explained() {
    let dir = directory_with(["a\n"]);
    let script = dir.path().join("job.py");
    let command = || in_directory(python(&script), dir.path());
    fail(&mut command(), 2, &["cannot find the file"]);
    fs::write(&script, "").expect("written");
    fail(command().arg("--numeric"), 2, &["--numeric cannot be used with map and reduce functions"]);
    if !Language::Python.is_available() {
        return;
    }
    for (source, expected) in [
        ("def map(:", "SyntaxError"),
        ("import helper", "ship a module of your own with --file"),
        ("def map(path, line): pass", "job.py has no function reduce"),
        ("def map(path, line): yield 1\nreduce = map", "`yield key, value`"),
    ] {
        fs::write(&script, source).expect("written");
        fail(&mut command(), 1, &[expected]);
    }
    fs::write(&script, "from helper import map, reduce").expect("written");
    fs::write(dir.path().join("helper.py"), "def map(a, b): yield 'k', None\nreduce = map").expect("written");
    assert_eq!(succeed(command().args(["--file", "helper.py"])), "k\n");
    let nans =
        "def map(a, b): return [(float('nan'), 1), (-float('nan'), 1)]\ndef reduce(k, v): yield k, sum(v)";
    fs::write(&script, nans).expect("written");
    assert_eq!(succeed(&mut command()), "NaN\t2\n");
}

#[test]
fn small_files_get_one_process_for_each_slot() {
    let dir = directory_with(["line\n"; 100]);
    for language in Language::all() {
        let output = succeed(language.job("processes", dir.path()).args(["--slots", "4"]));
        assert_eq!(output, "files\t25\n".repeat(4), "{language:?}");
    }
}

/// The task has one line, and its pairs fill no buffer.
#[test]
fn a_closure_that_emits_steadily_reports_progress() {
    if !Language::Rust.is_available() {
        return;
    }
    // A frame: the lengths of the path and of the lines, and both.
    let dir = directory_with(["1 5\naline\n"]);
    let mut task = Command::new("sh")
        .args(["-c", "exec \"$0\" --quorate-task map 3<input/0.txt 4>/dev/null"])
        .arg(example("test_jobs"))
        .env("JOB", "steady")
        .stderr(Stdio::piped())
        .current_dir(dir.path())
        .spawn()
        .expect("it starts");
    let lines = BufReader::new(task.stderr.take().expect("a pipe")).lines();
    let reports =
        lines.map_while(Result::ok).filter(|line| line == "reporter:status:running").take(3).count();
    task.kill().expect("it is a child");
    task.wait().expect("it ends");
    assert_eq!(reports, 3);
}

#[test]
fn the_values_of_a_key_need_not_fit_into_memory() {
    const ALL_VALUES_BYTES: u64 = 80_000_000;
    const MAX_PEAK_KIB: u64 = 64 << 10;
    let count = env_number("QUORATE_MR_VALUES", 20_000);
    let dir = directory_with([format!("{count} {}\n", ALL_VALUES_BYTES / count)]);
    for language in Language::all() {
        let output = succeed(language.job("large", dir.path()).args(["--memory", "64M"]));
        println!("{language:?}:\n{output}");
        let peak = output.strip_prefix(&format!("count\t{count}\npeak\t")).expect("all values arrive");
        assert!(peak.trim().parse::<u64>().expect("a number") < MAX_PEAK_KIB, "{language:?}: {peak} KiB");
    }
}
