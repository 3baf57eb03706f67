//! The directories, IDs and logs of attempts, and the commands that watch and stop jobs.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::time::{Duration, Instant};

use common::wait::block_until;
use common::{binary, signal};
use quorate::logic::ids::NodeId;

use super::paths::snapshot;
use super::{HDFS, HadoopShell, everywhere, job_with_files, on_a_cluster};
use crate::processes::{FileSystems, JobTest};

/// Prints its input and all that it finds, and then spoils all of it.
const VANDAL: &str = r#"#!/bin/sh
cat >> scratch; cat scratch; ls "$TMPDIR"; find -L . -name '*.txt' | sort | xargs cat
for file in $(find -L . -type f ! -name '*.sh' ! -name hadoop); do echo spoilt > "$file"; done
touch "$TMPDIR/left"
case $mapreduce_task_partition in
    *[036]) rm -rf ./*/* ./* ;;
    *[14]) mkdir -p new/deep; chmod 0 new . ;;
esac
"#;

/// More files than there are map tasks, so that tasks start several mappers.
const FILES: usize = 300;

fn write_files(shell: &HadoopShell, directory: &str) {
    (0..FILES).for_each(|n| shell.write(&format!("{directory}/{n:03}"), format!("{n:03}\n")));
}

/// Runs a job of vandals, and checks that each has found `texts`, and that nothing else has changed.
fn check_vandals(shell: &HadoopShell, before_command: &str, options: &str, texts: &[&str]) {
    let before = snapshot(&shell.path(""));
    let (code, output, log) = shell.script(&format!(
        "{before_command} bin/hadoop streaming {options} -input /many -output /out -mapper vandal.sh -reducer 'uniq -c' &&
        bin/hadoop fs -cat /out/part-00000 && bin/hadoop fs -rm -r /out >&2"
    ));
    let once = (0..FILES).map(|n| format!("{:7} {n:03}\t\n", 1));
    let expected: String = once.chain(texts.iter().map(|text| format!("{FILES:7} {text}\t\n"))).collect();
    assert_eq!((code, output), (Some(0), expected), "{log}");
    assert!(snapshot(&shell.path("")) == before, "the job has changed files");
}

fn with_vandal(shell: HadoopShell) -> HadoopShell {
    let shell = shell.with_hdfs();
    write_files(&shell, &format!("{HDFS}/many"));
    shell.write("vandal.sh", VANDAL);
    shell.write("a.txt", "a\n");
    shell.write("lib/b.txt", "b\n");
    shell
}

#[test]
fn tasks_find_the_files_of_the_caller_and_cannot_change_them() {
    check_files_of_the_caller("");
}

#[test]
fn tasks_on_one_core_find_the_files_of_the_caller_and_cannot_change_them() {
    check_files_of_the_caller(
        "taskset -c \"$(sed -n 's/^Cpus_allowed_list:.\\([0-9]*\\).*/\\1/p' /proc/self/status)\"",
    );
}

fn check_files_of_the_caller(before_command: &str) {
    let shell = with_vandal(HadoopShell::new(""));
    symlink(shell.path("a.txt"), shell.path("lib/link")).expect("created");
    check_vandals(&shell, before_command, "", &["a", "b"]);
}

#[test]
fn tasks_cannot_change_shipped_files_and_archives() {
    check_shipped_files(HadoopShell::new(""));
}

#[test]
fn tasks_cannot_change_shipped_files_and_archives_on_a_cluster() {
    on_a_cluster("", check_shipped_files);
}

fn check_shipped_files(shell: HadoopShell) {
    let shell = with_vandal(shell);
    shell.write(&format!("{HDFS}/c.txt"), "c\n");
    assert_eq!(shell.script("tar -cf lib.tar lib").0, Some(0));
    let options = "-files vandal.sh,a.txt,hdfs:///c.txt -archives lib.tar";
    check_vandals(&shell, "", options, &["a", "b", "c"]);
}

#[test]
fn a_single_change_among_many_files_is_undone() {
    let shell = HadoopShell::new("");
    write_files(&shell, "many");
    write_files(&shell, "lib/deep");
    shell.write(
        "m.sh",
        "#!/bin/sh\ncat lib/deep/007\ncase $mapreduce_task_partition in\n*0) rm -r lib;; *[25]) echo 008 > lib/deep/007\nesac\n",
    );
    assert_eq!(shell.text("-input many -mapper m.sh -reducer 'uniq -c'"), format!("{FILES:7} 007\t\n"));
}

#[test]
fn unshipped_files_are_found_wherever_they_were() {
    let shell = HadoopShell::new("");
    shell.write("up.sh", "#!/bin/sh\ncat - large/0; echo c > large/0; rm -rf ./*/*\n");
    shell.write("project/in", "a\n");
    // It must not take the place of the program.
    shell.write("project/cat", "");
    for directory in ["large", "unused"] {
        (0..1001).for_each(|n| shell.write(&format!("project/{directory}/{n}"), "b\n"));
    }
    let (_, output, log) = shell
        .script("cd project; ../bin/hadoop streaming -input in -output out -mapper ../up.sh; cat out/part*");
    assert_eq!(output, "a\t\nb\t\n", "{log}");
    assert!(log.contains("a copy of the current directory without unused,"), "{log}");
    assert_eq!(shell.script("cat project/large/0 project/unused/0").1, "b\nb\n");
}

#[test]
fn mr_run_isolates_commands_only_if_asked() {
    let shell = HadoopShell::new("a\nb\n");
    let run = |options: &str| {
        let (code, _, log) = shell.script(&format!(
            "rm -rf out; '{}' mr run -i in -o out --mapper 'cat - data; echo changed > data' {options}",
            binary().display()
        ));
        assert_eq!(code, Some(0), "{log}");
        fs::read_to_string(shell.path("data")).expect("readable")
    };
    shell.write("data", "kept\n");
    for options in ["--isolate", "--isolate --file data", "--isolate --total-order --reducers 2"] {
        assert_eq!(run(options), "kept\n", "{options}");
    }
    assert_eq!(run(""), "changed\n");
}

#[test]
fn each_mapper_has_its_own_task_id() {
    check_task_ids(HadoopShell::new(""));
}

#[test]
fn each_mapper_has_its_own_task_id_on_a_cluster() {
    on_a_cluster("", check_task_ids);
}

fn check_task_ids(shell: HadoopShell) {
    write_files(&shell, "many");
    shell.write(
        "m.sh",
        "#!/bin/sh\necho $(cat) $mapreduce_task_partition ${mapred_task_id#*_m_} $mapreduce_job_maps\n",
    );
    let expected: String = (0..FILES).map(|n| format!("{n:03} {n} {n:06}_0 {FILES}\t\n")).collect();
    assert_eq!(shell.text("-input many -file m.sh -mapper m.sh"), expected);
}

#[test]
fn reducers_without_input_run_and_tasks_know_their_files() {
    everywhere("a\n", |shell| {
        let parts = shell.job("-mapper cat -reducer 'wc -l' -numReduceTasks 3");
        assert_eq!(Vec::from_iter(parts.values()), ["0\t\n", "0\t\n", "1\t\n"]);
        job_with_files(&shell);
        let text = shell.text(
            "-files in#x -archives a.jar -mapper 'printenv mapreduce_job_cache_files mapred_cache_archives' -reducer NONE",
        );
        let directory = shell.path("").canonicalize().expect("it exists");
        assert_eq!(text, format!("file:{0}/in#x\t\nfile:{0}/a.jar\t\n", directory.display()));
    });
}

/// Repeats a command until its output has a text.
fn wait_for(shell: &HadoopShell, line: &str, text: &str) -> String {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let output = shell.ok(line);
        if output.contains(text) {
            return output;
        }
        assert!(Instant::now() < deadline, "{line}: {output}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_hanging_job_is_found_read_and_killed() {
    everywhere("a\n", |shell| {
        let shell = shell.with_hdfs();
        shell.ok("fs -put in");
        let job = "streaming -D mapreduce.job.name=hangs -D mapreduce.task.timeout=120000 -D mapred.map.max.attempts=1 \
                   -input in -output out -mapper \"sh -c 'echo waiting in $mapreduce_job_id >&2; sleep 1000'\"";
        for (command, prefix) in [("job", "job_"), ("application", "application_")] {
            std::thread::scope(|threads| {
                let running = threads.spawn(|| shell.hadoop(job));
                let list = wait_for(&shell, &format!("{command} -list"), "hangs");
                let id = list.split_whitespace().find(|word| word.starts_with(prefix)).expect("an ID");
                let number = &id[prefix.len()..];
                let logs = wait_for(&shell, &format!("logs -applicationId application_{number}"), "waiting");
                assert!(logs.contains(&format!("attempt_{number}_m_000000_0\n")), "{logs}");
                assert!(logs.contains(&format!("\nwaiting in job_{number}\n")), "{logs}");
                assert!(shell.ok(&format!("{command} -status {id}")).contains(": RUNNING"));
                shell.ok(&format!("{command} -kill {id}"));
                assert_eq!(shell.hadoop("fs -test -e out").0, Some(1));
                let (code, _, log) = running.join().expect("no panic");
                assert!(code == Some(1) && log.contains(&format!("Running job: job_{number}\n")), "{log}");
                assert!(shell.ok(&format!("{command} -status {id}")).contains(": KILLED"));
                assert!(!shell.ok(&format!("{command} -list")).contains(id));
            });
        }
        assert!(shell.ok("job -list all").starts_with("Total jobs:2\n"));
        assert_eq!(shell.hadoop("job -kill job_1_0001").0, Some(255));
    });
}

/// Puts the record of a running job back into the states that it has during the submission.
#[test]
fn a_job_has_no_second_id_while_it_is_submitted() {
    let test = JobTest::new(1, FileSystems::Shared);
    let _worker = test.worker("w");
    test.wait_for_workers(1);
    let shell = HadoopShell::new("a\n").on(&test.cluster);
    let jobs = shell.home.path().join(".local/state/quorate/jobs");
    let record_path = || Some(fs::read_dir(&jobs).ok()?.next()?.ok()?.path().join("job.json"));
    let record = || serde_json::from_slice::<serde_json::Value>(&fs::read(record_path()?).ok()?).ok();
    std::thread::scope(|threads| {
        threads.spawn(|| shell.try_job("-mapper 'sleep 600'"));
        block_until("the submission", || record().is_some_and(|record| record["number"] == 1));
        let path = record_path().expect("the job has registered");
        let submitted = record().expect("the job has registered");

        let mut submitting = submitted.clone();
        submitting["number"] = serde_json::Value::Null;
        submitting["is_submitting"] = true.into();
        fs::write(&path, submitting.to_string()).expect("written");
        let without_number = shell.ok("job -list");

        // The command has read the records when it dials this listener, and gets no answer until the node resumes.
        fs::remove_file(&path).expect("removed");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let endpoints = format!("{},{}", listener.local_addr().expect("bound"), test.cluster.addresses[0]);
        let line = format!("QUORATE_HADOOP_CLUSTER={endpoints} bin/hadoop job -list");
        assert!(test.cluster.signal(NodeId(1), libc::SIGSTOP));
        let shell = &shell;
        let listing = threads.spawn(move || shell.script(&line).1);
        listener.set_nonblocking(true).expect("supported");
        block_until("a connection", || listener.accept().is_ok());
        drop(listener);
        fs::write(&path, submitted.to_string()).expect("written");
        assert!(test.cluster.signal(NodeId(1), libc::SIGCONT));
        let without_record = listing.join().expect("no panic");

        let id = format!("job_{}", submitted["id"].as_str().expect("an ID"));
        shell.ok(&format!("job -kill {id}"));
        let lists = format!("{id}\n{without_number}{without_record}");
        assert!(without_number.starts_with("Total jobs:1\n") && without_number.contains(&id), "{lists}");
        assert!(without_record.starts_with("Total jobs:0\n"), "{lists}");
    });
}

#[test]
fn the_end_of_the_standard_error_of_each_attempt_is_kept() {
    everywhere("a\n", |shell| {
        let log =
            shell.fails("-D mapred.map.max.attempts=2 -mapper \"sh -c 'seq 300000 >&2; false'\"", "code 1");
        let id = log.split_whitespace().find(|word| word.starts_with("job_")).expect("an ID");
        assert!(shell.ok(&format!("job -status {id}")).contains("Job state: FAILED"));
        let (_, output, error) = shell.script(&format!("'{}' mr logs {id} --json", binary().display()));
        assert_eq!(output.lines().count(), 2, "{error}");
        for line in output.lines() {
            let value: serde_json::Value = serde_json::from_str(line).expect("JSON");
            let text = value["stderr"].as_str().expect("a text");
            assert!((512 << 10..1100 << 10).contains(&text.len()) && text.ends_with("\n299999\n300000\n"));
        }
    });
}

#[test]
fn copies_of_files_are_private_and_are_removed_when_the_job_is_killed() {
    let shell = HadoopShell::new("a\n");
    shell.write("diary.txt", "private\n");
    let started = shell.home.path().join("started");
    let count = |condition: &str| shell.script(&format!("find out tmp {condition} -name diary.txt -print")).1;
    for options in ["", "-file diary.txt"] {
        let (_, process, _) = shell.script(&format!(
            "umask 022; rm -rf out '{0}'; bin/hadoop streaming {options} -input in -output out \
             -mapper \"sh -c 'touch {0}; exec sleep 600'\" > /dev/null 2>&1 & echo $!",
            started.display()
        ));
        block_until("the mapper", || started.exists());
        let (all, readable) = (count(""), count("-type d ! -perm -o=x -prune -o"));
        assert!(signal(process.trim().parse().expect("a process ID"), libc::SIGKILL));
        assert!(!all.is_empty() && readable.is_empty(), "{all} {readable}");
        block_until("the removal of the copies", || count("").is_empty());
    }
}

/// Runs `quorate mr`, and returns its output.
fn mr(shell: &HadoopShell, line: &str) -> String {
    let (code, output, error) = shell.script(&format!("'{}' mr {line}", binary().display()));
    assert_eq!(code, Some(0), "{line}: {error}");
    output
}

fn job_id(text: &str) -> &str {
    text.split_whitespace().find(|word| word.starts_with("job_")).expect("an ID")
}

#[test]
fn both_command_lines_show_the_counters_and_the_cause_of_a_failure() {
    everywhere("a\n", |shell| {
        let (_, log) = shell.try_job("-mapper \"sh -c 'echo reporter:counter:own,seen,7 >&2; cat'\"");
        assert!(shell.ok(&format!("job -status {}", job_id(&log))).contains("\town\n\t\tseen=7"));
        for (name, amount) in [("seen", "7"), ("unseen", "0")] {
            assert_eq!(shell.ok(&format!("job -counter {} own {name}", job_id(&log))).trim(), amount);
        }
        let status = mr(&shell, &format!("status {} --json", job_id(&log)));
        let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
        assert!(status["counters"]["own"]["seen"] == 7 && status["output_written"] == true, "{status}");

        let log = shell.fails("-D mapred.map.max.attempts=1 -mapper \"sh -c 'exit 9'\"", "code 9");
        let id = job_id(&log);
        let shown = [shell.ok(&format!("job -status {id}")), shell.ok(&format!("application -status {id}"))];
        for text in shown.into_iter().chain([mr(&shell, &format!("status {id}"))]) {
            assert!(text.contains("exited with code 9"), "{text}");
        }
        assert!(shell.ok("application -appTypes spark,mapreduce -list -appStates ALL").contains("):2\n"));
        assert!(shell.ok("application -list -appStates ALL -appTypes SPARK").contains("):0\n"));

        let started = shell.home.path().join("started");
        let mapper = format!("-mapper \"sh -c 'touch {}; exec sleep 600'\"", started.display());
        std::thread::scope(|threads| {
            let running = threads.spawn(|| shell.try_job(&mapper));
            block_until("the mapper", || started.exists());
            let list = shell.ok("job -list");
            assert!(list.starts_with("Total jobs:1\n"), "{list}");
            assert_eq!(mr(&shell, &format!("cancel {}", job_id(&list))), "cancelled\n");
            assert_eq!(running.join().expect("no panic").0, Some(1));
        });
    });
}

#[test]
fn a_job_has_succeeded_only_when_its_output_is_there() {
    let test = JobTest::new(1, FileSystems::Shared);
    let _worker = test.worker("w");
    test.wait_for_workers(1);
    let shell = HadoopShell::new("a\n").on(&test.cluster);
    let open = shell.path("open");
    let (_, client, _) = shell.script(&format!(
        "bin/hadoop streaming -input in -output out \
         -mapper \"sh -c 'until test -e {}; do sleep 0.05; done; cat'\" > /dev/null 2>&1 & echo $!",
        open.display()
    ));
    let jobs = shell.home.path().join(".local/state/quorate/jobs");
    block_until("the submission", || {
        shell.script(&format!("grep -r 'number.:1' {}", jobs.display())).0 == Some(0)
    });
    assert!(signal(client.trim().parse().expect("a process ID"), libc::SIGTERM));
    block_until("the end of the client", || !shell.path("out").exists());
    fs::write(open, "").expect("written");
    let list = shell.ok("job -list all");
    let id = job_id(&list);
    let status = wait_for(&shell, &format!("job -status {id}"), "fetch it with `quorate mr collect 1`");
    assert!(status.contains("Job state: FAILED"), "{status}");
    mr(&shell, &format!("collect {id}"));
    assert!(shell.ok(&format!("job -status {id}")).contains("Job state: SUCCEEDED"));
    assert_eq!(fs::read_to_string(shell.path("out/part-00000")).expect("readable"), "a\t\n");
}
