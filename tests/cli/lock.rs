//! `quorate lock` with real processes: the environment of the command, exit codes, and what happens when `quorate lock`
//! itself is stopped or killed.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::fd::FromRawFd;
use std::os::unix::ffi::OsStrExt;
use std::process::{Child, Command, Stdio};
use std::ptr::null_mut;
use std::time::{Duration, Instant};

use common::wait::block_until;
use common::{Cluster, signal};

use quorate::logic::ids::NodeId;
use serde_json::{Value, json};

pub fn quorate(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = common::quorate(&cluster.addresses, args);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs a shell script under the lock.
fn locked(cluster: &Cluster, lock: &str, options: &[&str], script: &str) -> (Option<i32>, String, String) {
    cluster.run(&[&["lock", lock], options, &["--", "sh", "-c", script]].concat())
}

/// Starts a shell script under the lock, and waits for the first line of its output.
fn start_locked(cluster: &Cluster, lock: &str, options: &[&str], script: &str) -> (Child, String) {
    let mut child = quorate(cluster, &[&["lock", lock], options, &["--", "sh", "-c", script]].concat())
        .spawn()
        .expect("the binary starts");
    let mut line = String::new();
    let stdout = child.stdout.as_mut().expect("it is piped");
    BufReader::new(stdout).read_line(&mut line).expect("it is readable");
    assert!(line.ends_with('\n'), "the script did not start: {line:?}");
    (child, line.trim().to_owned())
}

pub fn status(cluster: &Cluster, lock: &str) -> Value {
    let (code, stdout, stderr) = cluster.run(&["lock", lock, "--status", "--json"]);
    assert_eq!((code, &*stderr), (Some(0), ""));
    serde_json::from_str(&stdout).expect("JSON")
}

#[test]
fn lock_runs_a_command() {
    let cluster = Cluster::start(3, "");
    the_command_gets_its_fence_and_the_endpoints(&cluster);
    the_exit_code_is_that_of_the_command(&cluster);
    waiting_for_a_held_lock_is_optional(&cluster);
    a_deletion_spares_locks(&cluster);
    the_processes_of_the_command_write_with_its_fences(&cluster);
    a_broken_lock_is_not_taken_for_an_outage(&cluster);
    a_stopped_holder_loses_the_lock_and_terminates_its_command(&cluster);
    the_command_ends_with_a_killed_holder(&cluster);
    signals_are_forwarded(&cluster);
    arguments_may_be_any_bytes(&cluster);
    a_job_succeeds_once_in_its_period(&cluster);
    a_record_of_0_7_0_keeps_its_meaning(&cluster);
    periods_follow_the_time_zone(&cluster);
    a_caller_waits_only_for_one_period(&cluster);
    a_limit_admits_that_many_holders(&cluster);
    slots_that_are_kept_for_killed_waiters_count_as_held(&cluster);
}

fn a_job_succeeds_once_in_its_period(cluster: &Cluster) {
    let daily = ["--once-per", "1d"];
    let silent = |code, stdout: &str| (Some(code), stdout.to_owned(), String::new());
    assert_eq!(locked(cluster, "nightly", &daily, "echo ran; exit 7"), silent(7, "ran\n"));
    assert_eq!(locked(cluster, "nightly", &daily, "echo ran; kill -9 $$"), silent(137, "ran\n"));
    let shuts_down = "trap 'exit 0' TERM; echo ran; while :; do sleep 0.1; done";
    let (mut cancelled, _) = start_locked(cluster, "nightly", &daily, shuts_down);
    assert!(signal(cancelled.id(), libc::SIGTERM));
    assert_eq!(cancelled.wait().expect("it ends").code(), Some(143));
    let failed = status(cluster, "nightly")["once"].take();
    assert!(failed["last_success"].is_null() && failed["tried"].is_string(), "{failed}");
    assert_eq!(
        locked(cluster, "nightly", &["--once-per", "1d", "--owner", "ann"], "echo ran"),
        silent(0, "ran\n")
    );
    assert_eq!(locked(cluster, "nightly", &daily, "echo ran"), silent(0, ""));
    let done = status(cluster, "nightly")["once"].take();
    assert!(done["last_success"]["owner"] == "ann" && done["tried"].is_null(), "{done}");
    assert!(done["last_success"]["began"].as_str() < done["next_due"].as_str(), "{done}");
    let shown = cluster.run(&["lock", "nightly", "--status"]).1;
    assert!(shown.contains(" by ann, ") && shown.contains("\nnext due: 2"), "{shown}");
    let said = on_terminal(quorate(cluster, &["lock", "nightly", "--once-per", "1d", "--", "false"]));
    assert!(said.contains("is not due") && said.contains(" by ann, ") && said.contains("next due"), "{said}");
    let (_, stdout, _) = locked(cluster, "nightly", &["--once-per", "1d", "--json"], "echo ran");
    assert_eq!(serde_json::from_str::<Value>(&stdout).expect("JSON"), json!({"skipped": true}));
    assert_eq!(cluster.run(&["del", "nightly/once"]).0, Some(0));

    let binary = env!("CARGO_BIN_EXE_quorate");
    let (code, _, stderr) =
        locked(cluster, "nightly", &daily, &format!("{binary} del ${{QUORATE_FENCE%:*}}"));
    assert_eq!(code, Some(3), "{stderr}");
    assert_eq!(locked(cluster, "nightly", &daily, "echo ran"), silent(0, "ran\n"));
}

/// Returns what a successful command prints on its standard error, if that is a terminal.
fn on_terminal(mut command: Command) -> String {
    let (mut screen, mut terminal) = (0, 0);
    // SAFETY: the pointers are valid or null, and nothing else owns the new descriptors.
    let (screen, terminal) = unsafe {
        assert_eq!(libc::openpty(&mut screen, &mut terminal, null_mut(), null_mut(), null_mut()), 0);
        (File::from_raw_fd(screen), File::from_raw_fd(terminal))
    };
    assert!(command.stderr(terminal).status().expect("it starts").success());
    // Child processes of other tests may have inherited the terminal, so end-of-file may never come.
    let lines = BufReader::new(screen).lines().map_while(Result::ok);
    lines.take_while(|line| !line.contains("quorate del")).collect()
}

fn a_record_of_0_7_0_keeps_its_meaning(cluster: &Cluster) {
    // 2026-01-01, 02:00 UTC.
    let record = "start=1767232800000 called=1767232800000 token=7 polled=0";
    assert_eq!(cluster.run(&["put", "old/once", record]).0, Some(0));
    assert!(status(cluster, "old")["once"]["next_due"].is_null());
    let shown = cluster.run(&["lock", "old", "--status", "--once-per", "1d"]).1;
    assert!(shown.ends_with("next due: 2026-01-01 20:00:00Z\n"), "{shown}");
    assert_eq!(cluster.run(&["put", "old/once", "other data"]).0, Some(0));
    assert_eq!(status(cluster, "old"), json!({"holder": null, "waiting": 0}));
}

fn periods_follow_the_time_zone(cluster: &Cluster) {
    // Of two zones that are half a day apart, at least one has its midnight more than 35% of a day away.
    let ends_at_midnight = |(zone, midnight): (&str, &str)| {
        let mut command = quorate(cluster, &["lock", zone, "--once-per", "1d", "--", "true"]);
        assert_eq!(common::run(command.env("TZ", zone)).0, Some(0));
        status(cluster, zone)["once"]["next_due_at_latest"].as_str().expect("a time").ends_with(midnight)
    };
    assert!([("EAST-5", "T19:00:00Z"), ("WEST7", "T07:00:00Z")].into_iter().any(ends_at_midnight));
}

fn a_caller_waits_only_for_one_period(cluster: &Cluster) {
    let (mut stuck, _) = start_locked(cluster, "stuck", &[], "echo begun; exec sleep 600");
    let (code, stdout, stderr) = locked(cluster, "stuck", &["--once-per", "1s", "--ttl", "2s"], "echo ran");
    assert_eq!((code, &*stdout), (Some(1), ""), "{stderr}");
    assert!(stderr.contains("has been held for a whole period"), "{stderr}");
    assert!(signal(stuck.id(), libc::SIGTERM));
    stuck.wait().expect("it ends");
}

#[test]
fn the_process_that_outlives_a_caller_in_an_outage_is_named_and_ends() {
    let cluster = Cluster::start(1, "");
    let node = NodeId(1);
    let (mut holder, _) = start_locked(&cluster, "left", &["--ttl", "1h"], "echo begun; exec sleep 600");
    let waiter =
        quorate(&cluster, &["lock", "left", "--ttl", "1h", "--", "true"]).spawn().expect("it starts");
    block_until("the queue", || status(&cluster, "left")["waiting"] == 1);
    assert!(cluster.signal(node, libc::SIGSTOP));
    assert!(signal(waiter.id(), libc::SIGINT));
    let output = waiter.wait_with_output().expect("it ends");
    let stderr = String::from_utf8_lossy(&output.stderr);
    let process = stderr.split_once("; process ").and_then(|(_, rest)| rest.split(' ').next());
    // A process that has ended has no arguments, even before it is reaped.
    let arguments = || std::fs::read_to_string(format!("/proc/{}/cmdline", process?)).ok();
    let is_revoking = || arguments().is_some_and(|arguments| arguments.contains("revoke"));
    let was_revoking = is_revoking();
    assert!(cluster.signal(node, libc::SIGCONT));
    assert!(was_revoking, "{stderr}");
    block_until("the revocation", || status(&cluster, "left")["waiting"] == 0 && !is_revoking());
    assert!(signal(holder.id(), libc::SIGTERM));
    holder.wait().expect("it ends");
}

fn a_limit_admits_that_many_holders(cluster: &Cluster) {
    let two = ["--limit", "2"];
    let holders =
        [(); 2].map(|()| start_locked(cluster, "builds", &two, "echo $QUORATE_FENCE; exec sleep 600"));
    let shown = status(cluster, "builds");
    assert_eq!((&shown["limit"], shown["holders"].as_array().map(Vec::len)), (&json!(2), Some(2)), "{shown}");
    assert_eq!(locked(cluster, "builds", &["--limit", "2", "--no-wait"], "true").0, Some(1));
    for other in [&["--limit", "3"][..], &[]] {
        let (code, stdout, stderr) = locked(cluster, "builds", other, "echo ran");
        assert_eq!((code, &*stdout), (Some(1), ""), "{stderr}");
        assert!(stderr.contains("is in use with a limit of 2"), "{stderr}");
    }
    for (mut holder, fence) in holders {
        assert_eq!(cluster.run(&["put", "built", "yes", "--fence", &fence]).0, Some(0));
        assert!(signal(holder.id(), libc::SIGTERM));
        holder.wait().expect("it ends");
        assert_eq!(cluster.run(&["put", "built", "late", "--fence", &fence]).0, Some(1));
        assert_eq!(locked(cluster, "builds", &two, "true").0, Some(0));
    }
}

fn arguments_may_be_any_bytes(cluster: &Cluster) {
    let bytes = b"\xff\xfe";
    let mut command = quorate(cluster, &["lock", "bytes", "--", "printf", "%s"]);
    let output = command.arg(OsStr::from_bytes(bytes)).output().expect("the binary starts");
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &bytes[..]), "{output:?}");
}

fn the_command_gets_its_fence_and_the_endpoints(cluster: &Cluster) {
    let script = "echo $QUORATE_FENCE $QUORATE_FENCING_TOKEN $QUORATE_ENDPOINTS";
    let (code, stdout, stderr) = locked(cluster, "given", &[], script);
    assert_eq!((code, &*stderr), (Some(0), ""));
    let words: Vec<&str> = stdout.split_whitespace().collect();
    let token: u64 = words[1].parse().expect("a number");
    assert!(words[0].starts_with("given/") && words[0].ends_with(&format!(":{token}")), "{stdout}");
    assert_eq!(words[2], cluster.addresses.join(","));

    let binary = env!("CARGO_BIN_EXE_quorate");
    let put = format!(
        "{binary} put fenced yes --fence $QUORATE_FENCE && {binary} del fenced --fence $QUORATE_FENCE"
    );
    let (code, stdout, stderr) = locked(cluster, "given", &[], &put);
    assert_eq!((code, &*stdout, &*stderr), (Some(0), "version 1\ndeleted\n", ""));
    for change in [&["put", "k", "v"][..], &["append", "k", "v"], &["cas", "k", "0", "v"], &["del", "k"]] {
        let (code, _, stderr) = cluster.run(&[change, &["--fence", words[0]]].concat());
        assert_eq!(code, Some(1), "{change:?}: {stderr}");
        assert_eq!(
            stderr,
            "quorate: the lock \"given\" is no longer held under this fence; nothing was changed\n"
        );
    }
    assert_eq!(status(cluster, "given"), json!({"holder": null, "waiting": 0}));
}

fn the_exit_code_is_that_of_the_command(cluster: &Cluster) {
    assert_eq!(locked(cluster, "codes", &[], "exit 7").0, Some(7));
    assert_eq!(locked(cluster, "codes", &[], "kill -9 $$").0, Some(137));
    let (code, _, stderr) = cluster.run(&["lock", "codes", "--", "/no/such/program"]);
    assert_eq!(code, Some(2), "{stderr}");
    assert!(stderr.contains("cannot run \"/no/such/program\""), "{stderr}");
    let (code, _, stderr) = cluster.run(&["lock", "codes"]);
    assert_eq!(code, Some(2), "{stderr}");
    // These fail if a command above did not release the lock.
    assert_eq!(locked(cluster, "codes", &["--no-wait"], "true").0, Some(0));
    assert_eq!(locked(cluster, "codes", &["--wait", "0s"], "true").0, Some(0));
}

fn a_deletion_spares_locks(cluster: &Cluster) {
    let binary = env!("CARGO_BIN_EXE_quorate");
    let script = r#""$0" put catalog/item old && "$0" del --prefix catalog/ &&
        echo 'del --prefix catalog/' | "$0" batch && "$0" range --prefix catalog/ --count &&
        "$0" range --prefix catalog/ --count --locks"#;
    let inner = [binary, "lock", "catalog/part", "--limit", "2", "--", "sh", "-c", script, binary];
    let (code, stdout, stderr) = cluster.run(&[&["lock", "catalog", "--"][..], &inner].concat());
    assert_eq!((code, &*stdout), (Some(0), "version 1\ndeleted 1 key\ndeleted 0 keys\n0\n2\n"), "{stderr}");

    let (mut holder, _) = start_locked(cluster, "catalog", &[], "echo begun; exec sleep 600");
    assert_eq!(cluster.run(&["del", "--prefix", "catalog/"]).1, "deleted 0 keys\n");
    assert_eq!(cluster.run(&["ls", "catalog/"]).1, "");
    assert_eq!(cluster.run(&["del", "--prefix", "catalog//"]).1, "deleted 1 key\n");
    assert_eq!(holder.wait().expect("it ends").code(), Some(3));
}

fn the_processes_of_the_command_write_with_its_fences(cluster: &Cluster) {
    let binary = env!("CARGO_BIN_EXE_quorate");
    let other = Cluster::start(1, "");
    // As a daemon has them after its script has ended: the inner lock is held, but the outer one is not.
    let (_, exports, _) = locked(cluster, "outer", &[], "export -p | grep QUORATE_");
    let run = |script: &str| {
        let script = format!("{exports}\nexec \"$0\" lock inner -- sh -c '{script}' \"$0\"");
        common::run(Command::new("sh").args(["-c", &script, binary]))
    };
    let refusal = "quorate: the lock \"outer\" is no longer held under this fence; nothing was changed. To write \
                   without the lock, unset QUORATE_FENCE\n";
    let by_name = cluster.addresses[0].replace("127.0.0.1", "localhost");
    for script in
        ["$0 put late 1", "echo incr late | $0 batch", &format!("$0 put late 1 --endpoints {by_name}")]
    {
        assert_eq!(run(script), (Some(1), String::new(), refusal.to_owned()), "{script}");
    }
    assert_eq!(run("$0 range --prefix late --count").1, "0\n");
    assert_eq!(
        run(&format!("$0 put late 1 --endpoints {} --timeout 60s", other.addresses[0])).1,
        "version 1\n"
    );
    assert_eq!(run("unset QUORATE_FENCE; $0 put late 1").1, "version 1\n");
}

fn a_broken_lock_is_not_taken_for_an_outage(cluster: &Cluster) {
    let binary = env!("CARGO_BIN_EXE_quorate");
    let script = format!("env -u QUORATE_FENCE {binary} del --prefix broken//; exec sleep 600");
    let (code, _, stderr) = locked(cluster, "broken", &[], &script);
    assert!(code == Some(3) && stderr.contains("was lost") && !stderr.contains("warning"), "{stderr}");
}

fn slots_that_are_kept_for_killed_waiters_count_as_held(cluster: &Cluster) {
    let two = ["--limit", "2", "--ttl", "1h"];
    let holders = [(); 2].map(|()| start_locked(cluster, "kept", &two, "echo begun; exec sleep 600").0);
    let waiter = [&["lock", "kept"], &two[..], &["--", "true"]].concat();
    let waiters = [(); 2].map(|()| quorate(cluster, &waiter).spawn().expect("it starts"));
    block_until("the queue", || status(cluster, "kept")["waiting"] == 2);
    for (processes, number) in [(waiters, libc::SIGKILL), (holders, libc::SIGTERM)] {
        for mut process in processes {
            assert!(signal(process.id(), number));
            process.wait().expect("it ends");
        }
    }
    let (code, _, stderr) = locked(cluster, "kept", &["--limit", "2", "--wait", "1s"], "true");
    assert!(code == Some(1) && stderr.contains("kept for earlier waiters"), "{stderr}");
}

fn waiting_for_a_held_lock_is_optional(cluster: &Cluster) {
    let (mut holder, _) =
        start_locked(cluster, "held", &["--owner", "the first"], "echo begun; exec sleep 600");
    for options in [&["--no-wait"][..], &["--wait", "0s"], &["--wait", "100ms"]] {
        let (code, stdout, stderr) = locked(cluster, "held", options, "echo never");
        assert_eq!((code, &*stdout), (Some(1), ""), "{stderr}");
        assert!(stderr.starts_with("quorate: the lock \"held\" is held; "), "{stderr}");
    }
    let waiter = quorate(cluster, &["lock", "held", "--", "echo", "at last"]).spawn().expect("it starts");
    block_until("the queue", || status(cluster, "held")["waiting"] == 1);
    let found = status(cluster, "held");
    assert_eq!(found["holder"]["owner"], "the first");
    // Revoking the lease passes the lock to the waiting client.
    let lease = found["holder"]["lease"].as_str().expect("a lease").to_owned();
    assert_eq!(cluster.run(&["lease", "revoke", &lease]).0, Some(0));
    let output = waiter.wait_with_output().expect("it ends");
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"at last\n"[..]));
    assert_eq!(holder.wait().expect("it ends").code(), Some(3), "its command was terminated");
}

#[test]
fn a_client_that_stops_waiting_leaves_the_queue_before_it_exits() {
    let cluster = Cluster::start(1, "");
    let node = NodeId(1);
    let (mut holder, _) = start_locked(&cluster, "slow", &[], "echo begun; exec sleep 600");
    let join_queue = |options: &[&str]| {
        let arguments = [&["lock", "slow", "--ttl", "60s"], options, &["--", "true"]].concat();
        let waiter = quorate(&cluster, &arguments).spawn().expect("it starts");
        block_until("the queue", || status(&cluster, "slow")["waiting"] == 1);
        waiter
    };
    let resume_node = |waiter: Child, code: i32| {
        assert!(cluster.signal(node, libc::SIGCONT));
        let output = waiter.wait_with_output().expect("it ends");
        assert_eq!(output.status.code(), Some(code), "{}", String::from_utf8_lossy(&output.stderr));
        assert_eq!(status(&cluster, "slow")["waiting"], 0, "after exit code {code}");
    };

    // A busy machine may stop the node too late. The round is then repeated.
    block_until("a timeout while the node is stopped", || {
        let (wait, margin) = (Duration::from_secs(3), Duration::from_millis(500));
        // The timer of the waiter starts after its process, and before it is in the queue.
        let earliest_timeout = Instant::now() + wait;
        let mut waiter = join_queue(&["--wait", "3s"]);
        let latest_timeout = Instant::now() + wait;
        sleep_until(earliest_timeout - margin);
        assert!(cluster.signal(node, libc::SIGSTOP));
        let is_in_time = Instant::now() < earliest_timeout;
        if is_in_time {
            sleep_until(latest_timeout);
            assert_waits_for_the_node(&mut waiter);
            sleep_until(latest_timeout + margin);
        }
        resume_node(waiter, 1);
        is_in_time
    });

    let mut waiter = join_queue(&[]);
    assert!(cluster.signal(node, libc::SIGSTOP));
    assert!(signal(waiter.id(), libc::SIGINT));
    let end_of_outage = Instant::now() + Duration::from_secs(1);
    assert_waits_for_the_node(&mut waiter);
    sleep_until(end_of_outage);
    resume_node(waiter, 130);

    assert!(signal(holder.id(), libc::SIGTERM));
    holder.wait().expect("it ends");
}

fn sleep_until(moment: Instant) {
    std::thread::sleep(moment.saturating_duration_since(Instant::now()));
}

/// Waits until a process has handled the signal or the timer that woke it, and checks that the process has not exited.
fn assert_waits_for_the_node(waiter: &mut Child) {
    let threads = format!("/proc/{}/task", waiter.id());
    block_until("all threads of the waiter to sleep", || {
        let threads = std::fs::read_dir(&threads).into_iter().flatten().flatten();
        let mut stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
        !stats.any(|stat| stat.contains(") R ") || stat.contains(") D "))
    });
    assert_eq!(waiter.try_wait().expect("it can be polled"), None, "the waiter exited during the outage");
}

fn a_stopped_holder_loses_the_lock_and_terminates_its_command(cluster: &Cluster) {
    let binary = env!("CARGO_BIN_EXE_quorate");
    let attempts = tempfile::NamedTempFile::new().expect("a file");
    let attempts_path = attempts.path().display();
    // The command ignores SIGTERM and keeps writing.
    let script = format!(
        "trap '' TERM; echo begun; while :; do {binary} put stopped old || echo refused >&2; \
         echo >> {attempts_path}; sleep 0.1; done"
    );
    let (mut holder, _) = start_locked(cluster, "stopped", &["--ttl", "500ms", "--grace", "1s"], &script);
    assert!(signal(holder.id(), libc::SIGSTOP));
    let put = format!("{binary} put stopped new");
    assert_eq!(locked(cluster, "stopped", &[], &put).0, Some(0), "the lock is free after its time to live");
    // The old command is still running, but its writes are rejected.
    let count = || attempts.as_file().metadata().expect("it exists").len();
    let before = count();
    block_until("a write that began after the new one", || count() >= before + 2);
    assert_eq!(cluster.run(&["get", "stopped"]).1, "new");
    assert!(signal(holder.id(), libc::SIGCONT));
    let mut stderr = String::new();
    let mut pipe = BufReader::new(holder.stderr.take().expect("it is piped"));
    std::io::Read::read_to_string(&mut pipe, &mut stderr).expect("UTF-8");
    assert_eq!(holder.wait().expect("it ends").code(), Some(3), "{stderr}");
    assert!(stderr.contains("refused\n") && stderr.contains("the lock \"stopped\" was lost"), "{stderr}");
}

fn the_command_ends_with_a_killed_holder(cluster: &Cluster) {
    if !cfg!(target_os = "linux") {
        return;
    }
    let (mut holder, pid) = start_locked(cluster, "killed", &["--ttl", "500ms"], "echo $$; exec sleep 600");
    holder.kill().expect("it is a child process");
    holder.wait().expect("it ends");
    let gone = || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
        stat.map_or(true, |stat| stat.contains(") Z "))
    };
    block_until("the end of the command", gone);
    assert_eq!(locked(cluster, "killed", &[], "true").0, Some(0));
}

fn signals_are_forwarded(cluster: &Cluster) {
    let (holder, _) =
        start_locked(cluster, "signals", &[], "trap 'exit 9' TERM; echo begun; while :; do sleep 0.05; done");
    assert!(signal(holder.id(), libc::SIGTERM));
    let output = holder.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(9));
    // A waiting client leaves the queue on SIGINT.
    let (mut holder, _) = start_locked(cluster, "signals", &[], "echo begun; exec sleep 600");
    let waiter = quorate(cluster, &["lock", "signals", "--", "true"]).spawn().expect("it starts");
    block_until("the queue", || status(cluster, "signals")["waiting"] == 1);
    assert!(signal(waiter.id(), libc::SIGINT));
    assert_eq!(waiter.wait_with_output().expect("it ends").status.code(), Some(130));
    block_until("an empty queue", || status(cluster, "signals")["waiting"] == 0);
    assert!(signal(holder.id(), libc::SIGTERM));
    assert_eq!(holder.wait().expect("it ends").code(), Some(143));
}
