//! How commands are run: shipped scripts, standard error, counters, combiners, and control characters in what they
//! write. Each test runs on this machine and on a cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use common::wait::block_until;
use serde_json::{Value, json};

use crate::processes::{FileSystems, JobTest, binary};
use crate::text;

/// Where jobs run, and the directory in which they are submitted.
struct Place {
    dir: tempfile::TempDir,
    cluster: Option<JobTest>,
}

#[derive(Debug)]
struct Finished {
    succeeded: bool,
    stdout: String,
    stderr: String,
    /// The lines of the output of a job, in the order of its files.
    output: String,
}

impl Finished {
    fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|_| panic!("{self:?}"))
    }
}

impl Place {
    fn local() -> Place {
        Place { dir: tempfile::tempdir().expect("a directory"), cluster: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, mode: u32, content: &str) {
        fs::write(self.path(name), content).expect("written");
        fs::set_permissions(self.path(name), PermissionsExt::from_mode(mode)).expect("changed");
    }

    fn mr(&self, args: &[&str]) -> Finished {
        let mut command = Command::new(binary());
        command.arg("mr").args(args).current_dir(self.dir.path());
        if let Some(test) = &self.cluster {
            command.args(["--timeout", "60s", "--endpoints", &test.cluster.addresses.join(",")]);
        }
        let (code, stdout, stderr) = common::run(&mut command);
        Finished { succeeded: code == Some(0), stdout, stderr, output: String::new() }
    }

    /// Runs a job on the input `in`, and removes its output.
    fn try_run(&self, args: &[&str]) -> Finished {
        // With a colon, which `PATH` cannot have.
        let out = "12:00";
        let place = if self.cluster.is_some() { &["--cluster"][..] } else { &[] };
        let mut finished =
            self.mr(&[&["run", "-i", "in", "-o", out, "--attempts", "1"], place, args].concat());
        if let Ok(entries) = fs::read_dir(self.path(out)) {
            let mut files: Vec<PathBuf> = entries.map(|entry| entry.expect("readable").path()).collect();
            files.sort();
            finished.output = files.iter().map(|file| fs::read_to_string(file).expect("UTF-8")).collect();
            fs::remove_dir_all(self.path(out)).expect("removed");
        }
        finished
    }

    fn run(&self, args: &[&str]) -> Finished {
        let finished = self.try_run(args);
        assert!(finished.succeeded, "{args:?}: {finished:?}");
        finished
    }
}

/// Runs a test on this machine and on a cluster, with two lines of input.
fn everywhere(test: impl Fn(&Place)) {
    let cluster = JobTest::new(1, FileSystems::Shared);
    let _worker = cluster.worker("w1");
    for place in [Place::local(), Place { cluster: Some(cluster), ..Place::local() }] {
        place.write("in", 0o644, "a\nb\n");
        test(&place);
    }
}

#[test]
fn the_end_of_the_standard_error_of_successful_attempts_is_shown() {
    everywhere(|place| {
        let job = ["--mapper", "nosuchtool; echo a", "--reducer", "seq 9999 >&2; echo reporter:status:x >&2"];
        let run = place.run(&[&job[..], &["--lines-per-task", "1", "-r", "1", "--json"]].concat());
        assert!(
            run.stderr.starts_with("warning: 3 tasks succeeded, but wrote to standard error\n"),
            "{run:?}"
        );
        assert_eq!(run.stderr.matches("nosuchtool").count(), 1, "{run:?}");
        assert!(run.stderr.ends_with("\n    9998\n    9999\n") && !run.stderr.contains(" 5000\n"), "{run:?}");
        let stderr = &run.json()["stderr"];
        assert_eq!((&stderr["tasks"], &stderr["ends"][1]["attempt"]), (&json!(3), &json!("reduce-0.1")));
        if place.cluster.is_some() {
            assert_eq!(place.mr(&["logs", "1"]).stdout.matches("nosuchtool").count(), 2);
            assert_eq!(place.mr(&["logs", "1", "--json"]).stdout.matches("nosuchtool").count(), 2);
            assert!(place.mr(&["status", "1"]).stdout.contains("nosuchtool"));
            place.run(&[&job[..], &["--detach"]].concat());
            assert!(place.mr(&["collect", "2", "-o", "collected"]).stderr.contains("nosuchtool"));
        }
        assert_eq!(place.run(&["--mapper", "echo reporter:status:x >&2"]).stderr, "");
    });
}

#[test]
fn shipped_programs_come_before_those_of_the_system_and_the_shell() {
    everywhere(|place| {
        for name in ["sum", "test", "sh"] {
            place.write(name, 0o755, "#!/bin/sh\nsed s/^/mine/\n");
            for more in [&[][..], &["--env", "PATH=/usr/bin:/bin"]] {
                let job =
                    ["--mapper", "cat", "--reducer", &format!("cat | {name}"), "--file", name, "-r", "1"];
                assert_eq!(place.run(&[&job[..], more].concat()).output, "minea\nmineb\n", "{name}");
            }
        }
    });
}

#[test]
fn shipped_scripts_run_without_the_execute_bit_and_with_the_line_ends_of_windows() {
    everywhere(|place| {
        // Data keeps its line ends, and does not hide the program with its name.
        place.write("cat", 0o644, "x\r\n");
        place.write("inner", 0o644, "#!/bin/sh\r\ncat cat - | tr '\\r' R\r\n");
        for (mode, script) in [
            (0o644, "#!/bin/sh\ninner\n"),
            (0o644, "inner\n"),
            (0o755, "#!/usr/bin/env sh\r\ninner\r\n"),
            (0o644, "\u{feff}#!/bin/sh\r\ninner\r\n"),
            (0o755, "inner\r\n"),
        ] {
            place.write("sum", mode, script);
            for mapper in ["sum", "./sum"] {
                let files = ["--file", "sum", "--file", "inner", "--file", "cat"];
                let run = place.run(&[&["--mapper", mapper, "-r", "0"][..], &files].concat());
                assert_eq!(run.output, "xR\na\nb\n", "{script:?}");
            }
            let original = fs::metadata(place.path("sum")).expect("it exists");
            assert_eq!((original.permissions().mode() & 0o777, original.len()), (mode, script.len() as u64));
        }
    });
}

#[test]
fn the_error_says_why_a_script_that_is_not_shipped_does_not_run() {
    everywhere(|place| {
        for (mode, script, why) in [
            (0o755, "#!/bin/sh\r\ncat\r\n", "m.sh has the line ends (CRLF)"),
            (0o755, "#!/usr/bin/env sh\r\ncat\r\n", "m.sh has the line ends (CRLF)"),
            (0o644, "#!/bin/sh\ncat\n", "m.sh is not executable"),
        ] {
            place.write("m.sh", mode, script);
            let run = place.try_run(&["--mapper", place.path("m.sh").to_str().expect("UTF-8")]);
            assert!(!run.succeeded && run.stderr.contains(why), "{run:?}");
        }
    });
}

#[test]
fn counters_can_be_decreased() {
    everywhere(|place| {
        let count = |amounts| format!("cat; printf 'reporter:counter:g,%s\\n' {amounts} >&2");
        let (mapper, reducer) = (count("up,-2 down,+3 zero,4 zero,-4 only,-1"), count("up,5 down,-10"));
        let job = ["--mapper", &mapper, "--reducer", &reducer, "--lines-per-task", "1", "-r", "1"];
        let run = place.run(&[&job[..], &["--json"]].concat());
        assert_eq!(run.json()["counters"]["g"], json!({"up": 1, "down": -4, "zero": 0, "only": -2}));
        assert_eq!(run.stderr, "");
        assert!(place.run(&job).stdout.contains("g: down = -4\n  g: only = -2\n  g: up = 1\n"));
    });
}

#[test]
fn too_many_counters_cause_a_warning_and_do_not_displace_the_built_in_ones() {
    everywhere(|place| {
        // Each of two tasks has this many counters of its own.
        for (each, is_too_many) in [(500, false), (501, true), (1500, true)] {
            let mapper = format!("read x; echo $x; seq {each} | sed \"s/.*/reporter:counter:g,$x&,1/\" >&2");
            let run = place.run(&["--mapper", &mapper, "--lines-per-task", "1", "--json"]);
            assert_eq!(run.stderr.contains("warning: the job has more than 1000 counters"), is_too_many);
            let counters = &run.json()["counters"];
            assert_eq!(counters["g"].as_object().expect("a group").len(), 1000);
            assert_eq!([&counters["task"]["map input records"], &counters["task"]["output records"]], [2, 2]);
        }
    });
}

#[test]
fn a_combiner_may_write_its_keys_in_any_order() {
    let combiner = r#"awk '{c[$1] += $2} END {for (k in c) print k "\t" c[k]}'"#;
    everywhere(|place| {
        let lines: String = (0..3000).map(|number| format!("{}\t1\n", number % 1000)).collect();
        place.write("in", 0o644, &lines);
        let job = ["--mapper", "cat", "--combiner", combiner, "--numeric", "-r", "1"];
        let expected: String = (0..1000).map(|number| format!("{number}\t3\n")).collect();
        assert_eq!(place.run(&job).output, expected);
    });
}

#[test]
fn the_output_of_a_combiner_need_not_fit_into_memory() {
    let place = Place::local();
    let line = |number: u32| format!("{number:05}\t{}\n", "v".repeat(500));
    let lines: String = (0..20_000).map(line).collect();
    place.write("in", 0o644, &lines);
    let job = ["run", "--mapper", "cat", "--combiner", "tac", "-r", "2", "--memory", "48M", "--slots", "1"];
    let run = place.mr(&[&job[..], &["-i", "in", "-o", "out", "--split", "100M", "--json"]].concat());
    assert!(run.json()["counters"]["task"]["spilled runs"].as_u64() > Some(1), "{run:?}");
    assert!(text::sorted_output(&place.path("out")) == lines);
    for part in ["out/part-r-00000", "out/part-r-00001"] {
        assert!(fs::read_to_string(place.path(part)).expect("readable").lines().is_sorted());
    }
}

#[test]
fn all_output_on_standard_error_is_progress() {
    everywhere(|place| {
        // Each of the two tasks takes longer than the timeout, and only one of them ends its lines.
        let mapper = "read x; for i in $(seq 30); do [ $x = a ] && echo . || printf .; sleep 0.1; done >&2";
        place.run(&["--mapper", mapper, "--lines-per-task", "1", "--task-timeout", "2s"]);
    });
}

#[test]
fn control_characters_reach_neither_terminals_nor_logs() {
    const NAME: &str = "j\x1b[31m\u{9b}\x7f\nfake";
    let check = |text: &str| {
        assert!(!text.contains(|c: char| c.is_control() && c != '\n'), "{text:?}");
        assert!(!text.contains("\nfake") && text.contains("[31m"), "{text:?}");
    };
    everywhere(|place| {
        fs::remove_file(place.path("in")).and_then(|()| fs::create_dir(place.path("in"))).expect("created");
        place.write(&format!("in/{NAME}"), 0o644, "a\n");
        let noisy = r"printf 'reporter:counter:g\033[31m,n\r\033[31m,1\n\033[31m\r\302\233\nfake\n' >&2";
        for json in [&[][..], &["--json"]] {
            let run = place.run(&[&["--mapper", noisy, "--name", NAME], json].concat());
            check(&run.stdout);
            check(&run.stderr);
            let run =
                place.try_run(&[&["--mapper", &format!("{noisy}; false"), "--name", NAME], json].concat());
            check(&(run.stdout + &run.stderr));
            let run = place.try_run(&[&["wc", "-i", &format!("missing{NAME}")], json].concat());
            check(&(run.stdout + &run.stderr));
            if let Some(test) = &place.cluster {
                for args in
                    [&["list"][..], &["status", "1"], &["status", "2"], &["logs", "1"], &["logs", "2"]]
                {
                    check(&place.mr(&[args, json].concat()).stdout);
                }
                let log = || fs::read_to_string(test.path().join("w1.log")).expect("readable");
                block_until("the log of the worker", || log().contains("attempt failed"));
                check(&log());
            }
        }
        std::os::unix::fs::symlink("nowhere", place.path(&format!("in/dangling{NAME}"))).expect("created");
        check(&place.try_run(&["wc"]).stderr);
    });
}
