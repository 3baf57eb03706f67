//! Jobs whose commands need files: scripts, modules and data that are shipped with `--file`.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

use common::skip::skip_without;
use common::wait::wait_until;

use crate::embedded::{Embedded, run_system};
use crate::processes::{FileSystems, JobTest, binary, submit_command, success_report};
use crate::text;
use quorate::internal::logic::kv::op::Range;
use quorate::internal::logic::mapreduce::shipped::CHUNK_BYTES;
use quorate::internal::mapreduce::job_files::JobFiles;
use quorate::internal::mapreduce::task::Control;
use quorate::logic::mapreduce::job::Job;
use quorate::mapreduce::function::Functions;
use quorate::mapreduce::plan::plan;

/// A job with two stages, both with the same reducer. The first counts words, the second counts how many words have the
/// same count.
struct Stages {
    name: &'static str,
    /// The scripts and their modules.
    files: &'static [(&'static str, &'static str)],
    mappers: [&'static str; 2],
    reducer: &'static str,
    /// What is shipped.
    shipped: &'static [&'static str],
}

const SHELL: Stages = Stages {
    name: "shell",
    files: &[
        ("words.sh", "#!/bin/sh\n. ./lib/split.sh\nsplit | sed 's/$/\\t1/'\n"),
        ("counts.sh", "#!/bin/sh\nexec awk -F '\\t' '{print $2 \"\\t1\"}'\n"),
        ("lib/split.sh", "split() { tr -cs A-Za-z '\\n' | grep .; }\n"),
        (
            "awk/sum.awk",
            "BEGIN {FS = OFS = \"\\t\"}\n$1 != key {if (NR > 1) print key, sum; key = $1; sum = 0}\n\
             {sum += $2}\nEND {if (NR) print key, sum}\n",
        ),
    ],
    mappers: ["./words.sh", "./counts.sh"],
    reducer: "awk -f sum.awk",
    shipped: &["words.sh", "./counts.sh", "lib/", "awk/sum.awk"],
};

/// As it would be written for Hadoop: `-mapper words.py -file words.py`.
const PYTHON: Stages = Stages {
    name: "python",
    files: &[
        (
            "words.py",
            "#!/usr/bin/env python3\nimport sys\nfrom helper import words\nfor line in sys.stdin:\n    \
             for word in words(line):\n        print('%s\\t%d' % (word, 1))\n",
        ),
        (
            "counts.py",
            "#!/usr/bin/env python3\nfrom helper import pairs\nfor word, count in pairs():\n    \
             print('%s\\t%d' % (count, 1))\n",
        ),
        (
            "sum.py",
            "#!/usr/bin/env python3\nfrom itertools import groupby\nfrom helper import pairs\n\
             for key, group in groupby(pairs(), lambda pair: pair[0]):\n    \
             print('%s\\t%d' % (key, sum(int(count) for _, count in group)))\n",
        ),
        (
            "helper.py",
            "import re, sys\ndef words(line):\n    return re.findall('[A-Za-z]+', line)\ndef pairs():\n    \
             return (line.rstrip('\\n').split('\\t', 1) for line in sys.stdin)\n",
        ),
    ],
    mappers: ["words.py", "counts.py"],
    reducer: "sum.py",
    shipped: &["words.py", "counts.py", "sum.py", "helper.py"],
};

fn write_files(dir: &Path, files: &[(&str, &str)]) {
    for (name, content) in files {
        let path = dir.join(name);
        std::fs::create_dir_all(path.parent().expect("it has one")).expect("created");
        std::fs::write(&path, content).expect("written");
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).expect("changed");
    }
}

#[test]
fn two_stages() {
    check_two_stages(FileSystems::Shared);
}

#[test]
fn two_stages_isolated() {
    check_two_stages(FileSystems::Isolated { disk_bytes: None });
}

fn check_two_stages(file_systems: FileSystems) {
    if !file_systems.is_supported() {
        return skip_without("root, for private mounts");
    }
    let mut jobs = vec![SHELL];
    match Command::new("python3").arg("-c").arg("").output() {
        Ok(output) if output.status.success() => jobs.push(PYTHON),
        _ => skip_without("python3"),
    }
    let test = JobTest::new(1, file_systems);
    let user = test.create_dir("user");
    jobs.iter().for_each(|job| write_files(&user, job.files));
    let input = test.path().join("input");
    let texts = text::files(&input, 3, 5_000);
    let run = |job: &Stages, stage: usize, from: &Path| {
        let out = input.join(format!("{}-{stage}", job.name));
        let mut command = submit_command(&test.cluster, &out, &["--reducers", "2", "--input"]);
        command.arg(from).args(["--mapper", job.mappers[stage], "--reducer", job.reducer]);
        job.shipped.iter().for_each(|file| _ = command.args(["--file", file]));
        success_report(command.current_dir(&user).output().expect("the binary starts"));
        out
    };
    let start_workers = || [test.worker("w1"), test.worker("w2")];

    let workers = start_workers();
    test.wait_for_workers(2);
    let counts: Vec<_> = jobs.iter().map(|job| run(job, 0, &input.join("input"))).collect();
    // The workers see the output of the first stage as an input.
    drop(workers);
    let _workers = start_workers();
    let expected = text::word_counts(&texts);
    let mut frequencies: BTreeMap<&str, u32> = BTreeMap::new();
    for line in expected.lines() {
        *frequencies.entry(line.split_once('\t').expect("a pair").1).or_default() += 1;
    }
    let mut lines: Vec<_> = frequencies.iter().map(|(count, words)| format!("{count}\t{words}\n")).collect();
    lines.sort();
    for (job, counts) in jobs.iter().zip(&counts) {
        assert_eq!(text::sorted_output(counts), expected, "{}", job.name);
        assert_eq!(text::sorted_output(&run(job, 1, counts)), lines.concat(), "{}", job.name);
    }
}

#[test]
fn large_files_are_shipped_in_chunks_and_deleted_with_the_job() {
    run_system(async {
        let cluster = Embedded::start(2).await;
        let client = cluster.client().await;
        let input = text::files(cluster.path(), 6, 100);
        let (large, lib) = (cluster.path().join("large"), cluster.path().join("lib"));
        let mut bytes = vec![0; 12 * CHUNK_BYTES + 1];
        fastrand::Rng::with_seed(7).fill(&mut bytes);
        std::fs::write(&large, &bytes).expect("written");
        std::fs::create_dir_all(lib.join("empty")).expect("created");
        let files = [&large, &lib].map(|path| path.to_str().expect("UTF-8").to_owned()).to_vec();
        let stream =
            cluster.stream("cksum < large; echo *; ls lib; touch temporary", "cut -f1 | uniq", &input, 1);
        let job = Job { files, ..stream };
        let (shipped, contents) =
            JobFiles::find(&job.files).and_then(|files| files.pack(7)).expect("readable");
        let mut plan =
            plan(String::new(), job, 2, &Functions::builtin(), &Control::default()).expect("a valid job");
        let refused = client.submit_job(1, plan.clone()).await.expect_err("it has files");
        assert!(refused.to_string().contains("were not uploaded"), "{refused}");
        plan.setup.shipped = shipped;
        let refused = client.submit_job(1, plan.clone()).await.expect_err("nothing was uploaded");
        assert!(refused.to_string().contains("are not in the store"), "{refused}");

        let node = cluster.client_of_node().await;
        let stored = async || {
            let range = Range { keys_only: true, ..Range::prefix("_quorate/mapreduce/file/") };
            node.range(range).await.expect("readable").records.len()
        };
        client.upload_files(7, &contents).await.expect("stored");
        assert_eq!(stored().await, 13);
        // The next coordinator finds the chunks.
        cluster.crash_coordinator(&client).await;
        let job = client.submit_job(1, plan).await.expect("it is accepted");
        let cksum = Command::new("sh").arg("-c").arg("cksum < large").current_dir(cluster.path()).output();
        let cksum = String::from_utf8(cksum.expect("it runs").stdout).expect("UTF-8");
        assert_eq!(cluster.collect(&client, job).await, format!("{cksum}empty\nlarge lib\n"));
        cluster.wait_until_deleted(job).await;
        wait_until("the chunks to be deleted", async || stored().await == 0).await;
        cluster.stop().await;
    });
}

/// Runs `quorate mr` in a directory.
fn mr(dir: &Path, args: &[&str]) -> Output {
    Command::new(binary()).arg("mr").args(args).current_dir(dir).output().expect("the binary starts")
}

#[test]
fn a_command_that_needs_an_unshipped_file_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    write_files(dir.path(), &[("m.py", ""), ("no-such-program", ""), ("lib/r.py", ""), ("other/m.py", "")]);
    write_files(dir.path(), &[("in.txt", "a\n"), ("cat", "")]);
    assert!(Command::new("mkfifo").arg(dir.path().join("pipe")).status().expect("it runs").success());
    // There is no cluster, so the command fails in any case.
    let submit = ["run", "--cluster", "--timeout", "50ms", "--endpoints", "127.0.0.1:1"];
    for (args, expected) in [
        (&["--mapper", "./m.py"][..], "./m.py is a file on this machine; ship it with --file ./m.py\n"),
        (&["--mapper", "no-such-program"], "; ship it with --file no-such-program\n"),
        (&["--mapper", "cat", "--reducer", "cat|python3 lib/r.py"], {
            "; ship it with --file lib/r.py, and write ./r.py in --reducer\n"
        }),
        (&["--mapper", "lib/r.py", "--file", "lib/r.py"], {
            "lib/r.py will be r.py on the workers, because of --file lib/r.py; write ./r.py in --mapper\n"
        }),
        (&["--mapper", "./m.py", "--file", "lib"], "; ship it with --file ./m.py\n"),
        (&["--mapper", "./m.py", "--file", "m.py"], "no answer in time"),
        (&["--mapper", "cat; lib/r.py > in.txt", "--file", "lib/"], "no answer in time"),
    ] {
        let output = mr(dir.path(), &[&submit[..], args, &["--input", "in.txt", "--output", "out"]].concat());
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(text.contains(expected), "{args:?}: {text}");
        assert_eq!(
            output.status.code(),
            Some(if expected.ends_with('\n') { 2 } else { 3 }),
            "{args:?}: {text}"
        );
    }
    for (files, expected) in [
        (&["m.py", "other/m.py"][..], "--file m.py and --file other/m.py would both be m.py"),
        (&["m.py", "gone"], "cannot read gone: No such file"),
        (&["m.py", "pipe"], "pipe is neither a file nor a directory"),
        (&["m.py", ".."], "--file .. has no name"),
        (&["lib"], "./m.py is a file on this machine; ship it with --file ./m.py"),
    ] {
        let files: Vec<&str> = files.iter().flat_map(|file| ["--file", file]).collect();
        let run = ["run", "--mapper", "./m.py", "--input", "in.txt", "--output", "out"];
        let output = mr(dir.path(), &[&run[..], &files].concat());
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && text.contains(expected), "{files:?}: {text}");
        assert!(!dir.path().join("out").exists());
    }
}

#[test]
fn a_job_on_this_machine_runs_in_a_directory_with_its_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let mapper = "#!/bin/sh\n. ./words.sh\nwords < \"$mapreduce_map_input_file\"\necho x > temporary\n";
    write_files(dir.path(), &[("bin/m.sh", mapper), ("lib/words.sh", "words() { tr ' ' '\\n'; }\n")]);
    write_files(dir.path(), &[("in.txt", "to be or\nnot to be\n")]);
    // With --total-order, the mapper also runs on a sample of the input.
    let run = ["run", "--mapper", "m.sh", "--reducer", "cut -f1 | uniq -c | sed 's/^ *//'", "--total-order"];
    let files = ["--file", "bin/m.sh", "--file", "lib/words.sh", "--input", "in.txt", "--output", "out"];
    let output = mr(dir.path(), &[&run[..], &files, &["--reducers", "2", "--split", "1M"]].concat());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(text::sorted_output(&dir.path().join("out")), "1 not\n1 or\n2 be\n2 to\n");
    let mut left: Vec<_> = std::fs::read_dir(dir.path()).expect("readable").flatten().collect();
    left.retain(|entry| !["bin", "lib", "in.txt", "out"].contains(&&*entry.file_name().to_string_lossy()));
    assert!(left.is_empty(), "{left:?}");
}
