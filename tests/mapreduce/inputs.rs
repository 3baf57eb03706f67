//! Inputs of jobs on the command line: files that change, cannot be read or are damaged, and how they are divided.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

struct TestDir(tempfile::TempDir);

struct Finished {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl TestDir {
    fn new() -> Self {
        let dir = Self(tempfile::tempdir().expect("a directory"));
        fs::create_dir(dir.path("in")).expect("created");
        dir
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).expect("written");
    }

    /// Runs `quorate mr ... --input in --output out` in this directory.
    fn mr(&self, args: &[&str]) -> Finished {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.arg("mr").args(args).args(["--input", "in", "--output", "out"]);
        let (code, stdout, stderr) = common::run(command.current_dir(self.0.path()));
        Finished { code, stdout, stderr }
    }

    /// Runs a job that must succeed. Returns its report and its output, which is removed.
    fn run(&self, args: &[&str]) -> (Value, String) {
        let run = self.mr(&[args, &["--json"]].concat());
        assert_eq!(run.code, Some(0), "{args:?}: {}", run.stdout);
        let mut parts: Vec<PathBuf> = fs::read_dir(self.path("out"))
            .expect("the output")
            .map(|e| e.expect("an entry").path())
            .collect();
        parts.sort();
        let output = parts.iter().map(|part| fs::read_to_string(part).expect("UTF-8")).collect();
        fs::remove_dir_all(self.path("out")).expect("removed");
        (serde_json::from_str(&run.stdout).expect("JSON"), output)
    }

    /// Runs a job that must fail. Returns the error.
    fn fail(&self, args: &[&str]) -> String {
        let run = self.mr(args);
        assert_eq!((run.code, run.stdout.as_str()), (Some(1), ""), "{args:?}: {}", run.stderr);
        assert!(!self.path("out").exists());
        run.stderr
    }
}

#[test]
fn a_file_that_is_replaced_during_a_job_fails_the_job() {
    let dir = TestDir::new();
    dir.write("in/data", "old\n".repeat(50_000));
    // The first task still reads the old file.
    let stream = |mapper| ["run", "--mapper", mapper, "--reducers", "0", "--slots", "1", "--split", "100K"];
    let (_, output) = dir.run(&stream("echo appended >> in/data; cat"));
    assert_eq!(output, "old\n".repeat(50_000), "appending is allowed");

    dir.write("new", "new\n".repeat(60_000));
    let error = dir.fail(&stream("if [ -e new ]; then mv new in/data; fi; cat"));
    assert!(error.starts_with("quorate: map-1 failed: in/data changed during the job"), "{error}");
}

#[test]
fn unreadable_files_in_a_directory_fail_the_job_until_they_are_excluded() {
    let dir = TestDir::new();
    dir.write("in/a.txt", "word\n");
    for number in 0..12 {
        dir.write(&format!("in/{number:02}.zip"), "PK");
    }
    let error = dir.fail(&["run", "sort"]);
    let lines: Vec<&str> = error.lines().collect();
    let first = "quorate: input files that cannot be read: 12; leave them out with --exclude";
    assert_eq!((lines.len(), lines[0]), (11, first));
    assert!(lines[1].trim().starts_with("in/00.zip has an unsupported"), "{error}");

    let error = dir.fail(&["run", "sort", "--exclude", "0?.*", "--exclude", "*/x"]);
    assert!(error.contains("cannot be read: 2;"), "{error}");
    assert_eq!(dir.run(&["run", "sort", "--exclude", "*.zip"]).1, "word\n");
    let error = dir.fail(&["run", "sort", "--input", "in/00.zip"]);
    assert!(error.starts_with("quorate: the input in/00.zip has an unsupported"), "{error}");
}

#[test]
fn a_damaged_file_fails_the_job_unless_it_is_allowed() {
    let text: String = (0..40_000).map(|n| format!("line {n}\n")).collect();
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(text.as_bytes()).expect("no I/O error in memory");
    let gzip = gzip.finish().expect("no I/O error in memory");
    let mut zstd = zstd::Encoder::new(Vec::new(), 1).expect("an encoder");
    // A block is decoded as a whole or not at all, so they must be small.
    for block in text.as_bytes().chunks(16 << 10) {
        zstd.write_all(block).and_then(|()| zstd.flush()).expect("no I/O error in memory");
    }
    let zstd = zstd.finish().expect("no I/O error in memory");
    for (name, whole) in [("in/cut.gz", gzip), ("in/cut.zst", zstd)] {
        let dir = TestDir::new();
        dir.write(name, &whole[..whole.len() * 2 / 3]);
        dir.write("in/z", "last\n");
        for job in [&["run", "grep", "."][..], &["run", "--mapper", "cat", "--reducers", "0"]] {
            let error = dir.fail(job);
            assert!(error.contains(&format!("{name} is damaged")), "{error}");
            assert!(error.contains("--allow-damaged uses the lines before the damage"), "{error}");
            let (report, output) = dir.run(&[job, &["--allow-damaged"]].concat());
            assert_eq!(report["damaged_files"]["count"], 1);
            assert!(report["damaged_files"]["first"][0].as_str().expect("text").starts_with(name));
            let lines = output.strip_suffix("last\n").expect("the other file is complete");
            assert!(text.starts_with(lines) && lines.ends_with('\n'), "only whole lines are used");
            assert!(lines.len() > text.len() / 3, "{name}: {} of {} bytes", lines.len(), text.len());
        }
    }
}

#[test]
fn small_files_share_tasks_and_keep_their_names() {
    let dir = TestDir::new();
    let names: Vec<String> = (0..100).map(|number| format!("in/{number:03}")).collect();
    for name in &names {
        dir.write(name, format!("{name}\n"));
    }
    let job = ["run", "indexer", "--slots", "2"];
    let (report, output) = dir.run(&job);
    assert_eq!(report["map"]["tasks"], 8);
    assert_eq!(output, format!("in\t100 {}\n", names.join(",")));
    let mapper = "read name; [ $(pwd -P)/$name = $mapreduce_map_input_file ] && echo $name";
    let (_, output) = dir.run(&["run", "--slots", "2", "--reducers", "0", "--mapper", mapper]);
    assert!(output.lines().eq(&names), "{output}");

    let error = dir.fail(&["run", "--slots", "2", "--attempts", "1", "--mapper", "! grep 042"]);
    assert!(error.contains("\n  input: in/042, bytes 0 to 7\n"), "{error}");
}

#[test]
fn a_task_can_have_a_number_of_lines() {
    let dir = TestDir::new();
    dir.write("in/few", "1\n2\n3\n4\n5\n");
    let args = ["run", "--mapper", "wc -l", "--reducers", "0", "--lines-per-task", "2"];
    let (report, output) = dir.run(&args);
    assert_eq!((&report["map"]["tasks"], output.replace(' ', "").as_str()), (&3.into(), "2\n2\n1\n"));
}

#[test]
fn line_endings_of_other_systems_are_removed() {
    let dir = TestDir::new();
    dir.write("in/dos", "b\r\na\r\n\r\nc\rd\r\n");
    let (_, output) = dir.run(&["run", "sort"]);
    assert_eq!(output, "\na\nb\nc\rd\n");
}

#[test]
fn each_file_is_read_once_wherever_it_is() {
    let dir = TestDir::new();
    for directory in ["in/_year=2020", "other"] {
        fs::create_dir(dir.path(directory)).expect("created");
    }
    dir.write("in/_year=2020/part-0", "partition\n");
    dir.write("in/today", "today\n");
    dir.write("other/may", "may\n");
    for (target, link) in [("today", "in/current"), ("../other", "in/older")] {
        std::os::unix::fs::symlink(target, dir.path(link)).expect("linked");
    }
    assert_eq!(dir.run(&["run", "sort", "--input", "./in/today"]).1, "may\npartition\ntoday\n");
}

#[test]
fn a_failed_command_of_a_pipeline_fails_the_job() {
    let dir = TestDir::new();
    dir.write("in/data", "a\n".repeat(100_000));
    for (mapper, cause) in [
        ("(head -n 10; exit 3) | tr a b", "`(head -n 10; exit 3)` exited with code 3"),
        ("no-such-parser | cat", "`no-such-parser` exited with code 127"),
    ] {
        let error = dir.fail(&["run", "--attempts", "1", "--mapper", mapper]);
        assert!(error.contains(cause), "{error}");
    }
    for (mapper, count) in
        [("cat | head -n 3", "3"), ("grep b | cat", "0"), ("{ false || true; } | cat", "0")]
    {
        assert_eq!(dir.run(&["run", "--mapper", mapper, "--reducer", "wc -l"]).1.trim(), count, "{mapper}");
    }
}
