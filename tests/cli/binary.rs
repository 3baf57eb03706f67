//! The binary without a cluster: exit codes, output streams and messages.

use std::net::TcpListener;
use std::process::Command;

struct Run {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

fn run(args: &[&str], environment: &[(&str, &str)]) -> Run {
    let mut command = common::quorate(&[], args);
    let (code, stdout, stderr) = common::run(command.envs(environment.iter().copied()));
    Run { code, stdout, stderr }
}

fn quorate(args: &[&str]) -> Run {
    run(args, &[])
}

/// Writes a file, and returns its path with the directory that must outlive it.
fn file(text: &str) -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("test.toml");
    std::fs::write(&path, text).expect("written");
    let path = path.to_str().expect("UTF-8").to_string();
    (dir, path)
}

#[test]
fn every_command_rejects_an_invalid_configuration_with_code_2() {
    let (_dir, path) = file("[raft]\nelection_timeout_ms = 0\nheartbeat_s = 5\n");
    for args in [
        &["config", "check", &path][..],
        &["node", "--id", "1", "--config", &path],
        &["up", "--config", &path],
        &["get", "k", "--config", &path],
    ] {
        let run = quorate(args);
        assert_eq!(run.code, Some(2), "{args:?}: {}", run.stderr);
        assert_eq!(run.stdout, "", "{args:?}");
        for problem in
            ["raft.election_timeout_ms (line 2): ", "raft.heartbeat_s (line 3): ", "cluster.nodes: "]
        {
            assert!(run.stderr.contains(problem), "{args:?} does not say {problem:?}: {}", run.stderr);
        }
    }
}

#[test]
fn config_check_can_print_json() {
    let (_dir, path) = file("[raft]\nheartbeat_s = 5\n");
    let run = quorate(&["config", "check", &path, "--json"]);
    assert_eq!((run.code, run.stderr.as_str()), (Some(2), ""));
    let answer: serde_json::Value = serde_json::from_str(&run.stdout).expect("JSON");
    assert_eq!(answer["ok"], false);
    assert_eq!(answer["problems"][0]["path"], "raft.heartbeat_s");
    assert_eq!(answer["problems"][0]["line"], 2);

    let good = concat!(env!("CARGO_MANIFEST_DIR"), "/config/reference.toml");
    let run = quorate(&["config", "check", good, "--json"]);
    assert_eq!(run.code, Some(0), "{}", run.stdout);
}

#[test]
fn all_configuration_errors_are_reported_at_once_as_text_and_json() {
    let (_dir, path) = file(
        "[cluster]\nid = \"two words\"\n[[cluster.nodes]]\nid = 0\naddress = \"nowhere\"\n[[cluster.nodes]]\nid = 2\n\
         [limits]\nmax_key_bytes = 65537\nmax_leases = \"many\"\n[storage]\nsegment_byte = 1\n",
    );
    let expected = [
        ("cluster.id", Some(2)),
        ("cluster.nodes[0].id", Some(4)),
        ("cluster.nodes[0].address", Some(5)),
        ("cluster.nodes[1].address", Some(6)),
        ("limits.max_key_bytes", Some(9)),
        ("limits.max_leases", Some(10)),
        ("storage.segment_byte", Some(12)),
    ];
    let run = quorate(&["config", "check", &path]);
    assert_eq!((run.code, &*run.stdout), (Some(2), ""));
    let reported: Vec<&str> = run.stderr.lines().collect();
    assert_eq!(reported[0], format!("quorate: configuration {path}: 7 problems"));
    assert_eq!(reported.len(), 8, "{}", run.stderr);
    for ((key, line), reported) in expected.iter().zip(&reported[1..]) {
        let start = format!("  {key} (line {}): ", line.expect("each has one"));
        assert!(reported.starts_with(&start), "{reported:?} does not begin with {start:?}");
    }
    let run = quorate(&["config", "check", &path, "--json"]);
    let answer: serde_json::Value = serde_json::from_str(&run.stdout).expect("JSON");
    let problems = answer["problems"].as_array().expect("a list");
    let found: Vec<_> = problems
        .iter()
        .map(|problem| (problem["path"].as_str().expect("text"), problem["line"].as_u64()))
        .collect();
    assert_eq!((run.code, &found[..]), (Some(2), &expected[..]));
}

#[test]
fn errors_name_a_configuration_file_that_cannot_be_read_or_parsed() {
    let (dir, malformed) = file("[raft\nheartbeat_s = \n");
    let binary = dir.path().join("binary.toml");
    std::fs::write(&binary, [0xff, 0xfe, 0x00]).expect("written");
    let (binary, folder) = (binary.to_str().expect("UTF-8"), dir.path().to_str().expect("UTF-8"));
    let (missing, long) = (format!("{folder}/missing.toml"), format!("{folder}/long.toml"));
    let file = std::fs::File::create(&long).expect("created");
    file.set_len((1 << 20) + 1).expect("a sparse file needs no space");
    for (path, expected) in [
        (&*malformed, "malformed TOML"),
        (binary, "cannot be read"),
        (folder, "cannot be read"),
        (&missing, "cannot be read"),
        (&long, "larger than 1 MiB"),
    ] {
        for args in [
            &["config", "check", path][..],
            &["node", "--id", "1", "--config", path],
            &["up", "--config", path],
        ] {
            let run = quorate(args);
            assert_eq!((run.code, &*run.stdout), (Some(2), ""), "{args:?}: {}", run.stderr);
            assert!(
                run.stderr.starts_with(&format!("quorate: configuration {path}: ")),
                "{args:?}: {}",
                run.stderr
            );
            assert!(run.stderr.contains(expected), "{args:?}: {}", run.stderr);
        }
    }
}

#[test]
fn the_node_id_must_be_given_and_exist() {
    let run = quorate(&["node", "--id", "9"]);
    assert_eq!(run.code, Some(2));
    assert!(run.stderr.contains("has no node 9, only 1, 2, 3"), "{}", run.stderr);
    let run = quorate(&["node"]);
    assert_eq!(run.code, Some(2));
    assert!(run.stderr.contains("--id ID or QUORATE_NODE=ID"), "{}", run.stderr);
    let run = self::run(&["node"], &[("QUORATE_NODE", "n9")]);
    assert!(run.stderr.contains("has no node 9"), "{}", run.stderr);
}

#[test]
fn an_invalid_log_level_is_rejected() {
    let run = run(&["node", "--id", "1"], &[("QUORATE_LOG", "loud")]);
    assert_eq!(run.code, Some(2), "{}", run.stderr);
    assert!(run.stderr.contains("QUORATE_LOG: \"loud\" is not a log level"), "{}", run.stderr);
}

#[test]
fn a_silent_cluster_is_reported_as_unavailable_in_text_and_json() {
    // It accepts connections and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = silent.local_addr().expect("bound").to_string();
    let args = ["get", "k", "--timeout", "200ms", "--endpoints", &address];
    let run = quorate(&args);
    assert_eq!(run.code, Some(3), "{}", run.stderr);
    assert_eq!(run.stdout, "");
    assert!(run.stderr.starts_with("quorate: ") && run.stderr.contains("quorate status"), "{}", run.stderr);

    let run = quorate(&[&args[..], &["--json"]].concat());
    assert_eq!((run.code, run.stderr.as_str()), (Some(3), ""));
    let answer: serde_json::Value = serde_json::from_str(&run.stdout).expect("JSON");
    assert_eq!((&answer["error"]["kind"], &answer["error"]["code"]), (&"unavailable".into(), &3.into()));

    let run = self::run(&["get", "k"], &[("QUORATE_ENDPOINTS", "nonsense")]);
    assert_eq!(run.code, Some(2), "the environment variable was ignored: {}", run.stderr);
}

#[test]
fn a_lock_is_not_reported_as_held_if_the_cluster_does_not_answer() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = silent.local_addr().expect("bound").to_string();
    let run = quorate(&["lock", "l", "--wait", "200ms", "--endpoints", &address, "--", "true"]);
    assert_eq!(run.code, Some(3), "{}", run.stderr);
    assert!(
        run.stderr.starts_with("quorate: cannot find out whether the lock \"l\" is held: "),
        "{}",
        run.stderr
    );
}

#[test]
fn usage_errors_are_printed_as_json_on_request() {
    for args in [&["get", "--json"][..], &["put", "k", "v", "--ttl", "5", "--json"], &["fly", "--json"]] {
        let run = quorate(args);
        assert_eq!((run.code, run.stderr.as_str()), (Some(2), ""), "{args:?}");
        let answer: serde_json::Value = serde_json::from_str(&run.stdout).expect("JSON");
        assert_eq!((&answer["error"]["kind"], &answer["error"]["code"]), (&"usage".into(), &2.into()));
        let message = answer["error"]["message"].as_str().expect("text");
        assert!(!message.is_empty() && !message.starts_with("error"), "{message}");
    }
    // Help is always text, and options after -- belong to another program.
    let run = quorate(&["get", "--json", "--help"]);
    assert!(run.code == Some(0) && run.stdout.contains("Usage: quorate get"), "{}", run.stdout);
    let run = quorate(&["lock", "--", "true", "--json"]);
    assert!(run.code == Some(2) && run.stdout.is_empty() && !run.stderr.is_empty(), "{}", run.stdout);
}

#[test]
fn a_json_error_falls_back_to_standard_error() {
    let full = std::fs::File::options().write(true).open("/dev/full").expect("it is there");
    let mut command = common::quorate(&[], &["config", "check", "/nowhere", "--json"]);
    let (_, _, stderr) = common::run(command.stdout(full));
    assert!(stderr.starts_with("quorate: "), "{stderr}");
}

#[test]
fn help_fails_on_a_full_disk_and_ends_quietly_on_a_closed_pipe() {
    let help = |stdout: std::process::Stdio| {
        let (code, _, stderr) = common::run(common::quorate(&[], &["--help"]).stdout(stdout));
        (code, stderr)
    };
    let full = std::fs::File::options().write(true).open("/dev/full").expect("it is there");
    let (code, text) = help(full.into());
    assert_eq!(code, Some(70), "{text}");
    assert!(text.starts_with("quorate: cannot write to standard output: "), "{text}");
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    assert_eq!(help(writer.into()), (Some(141), String::new()));
}

/// With another exit code, the launcher would restart the node forever.
#[test]
fn an_unusable_data_directory_is_a_usage_error() {
    let (dir, path) = file("[[cluster.nodes]]\nid = 1\naddress = \"127.0.0.1:1\"\n");
    let run = quorate(&["node", "--config", &path, "--data", &path]);
    assert_eq!(run.code, Some(2), "{}", run.stderr);
    assert!(run.stderr.ends_with("set data_dir (or --data) to a directory that this user can write to\n"));
    drop(dir);
    // The default directory contains the ID of the node, which is not known yet.
    let run = quorate(&["node", "--join", "127.0.0.1:1"]);
    assert_eq!(run.code, Some(2), "{}", run.stderr);
    assert!(run.stderr.ends_with("node-{id}; choose one with --data DIR\n"), "{}", run.stderr);
}

#[test]
fn up_rejects_addresses_that_are_in_use() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("bound").to_string();
    let (dir, path) = file(&format!("[[cluster.nodes]]\nid = 1\naddress = \"{address}\"\n"));
    let data = dir.path().join("data");
    let run = quorate(&["up", "--config", &path, "--data", data.to_str().expect("UTF-8")]);
    assert_eq!(run.code, Some(2), "{}", run.stderr);
    assert!(run.stderr.contains(&format!("{address}, an address of n1, is in use")), "{}", run.stderr);
    assert!(!data.exists(), "no data directory is created");
}

#[test]
fn invalid_arguments_are_usage_errors() {
    for args in [
        &["put", "k"][..],
        &["put", "k", "v", "--stdin"],
        &["put", "k", "v", "--ttl", "5"],
        &["put", "k", "xyz", "--hex"],
        &["put", "k", "--stdni"],
        &["append", "k", "-v"],
        &["put", "k", "v", "--shard", "0"],
        &["get", "k", "--endpoints", ":7101"],
        &["get", "k", "--node", "1"],
        &["get", "k", "--endpoints", "nonsense"],
        &["chaos", "disk-fail"],
        &["bench", "put", "--clients", "0"],
        &["fly"],
    ] {
        let run = quorate(args);
        assert_eq!(run.code, Some(2), "{args:?}: {}", run.stderr);
        assert!(run.stdout.is_empty() && !run.stderr.is_empty(), "{args:?}");
    }
}

#[test]
fn help_shows_examples_and_exit_codes() {
    let run = quorate(&["--help"]);
    assert_eq!(run.code, Some(0));
    assert!(
        run.stdout.contains("Examples:\n  quorate up") && run.stdout.contains("Exit codes:"),
        "{}",
        run.stdout
    );
    let run = quorate(&["put", "--help"]);
    assert!(run.stdout.contains("quorate put greeting hello"), "{}", run.stdout);
    assert!(run.stdout.contains("Usage: quorate put [OPTIONS] <KEY> <VALUE"), "{}", run.stdout);
    let run = quorate(&["--version"]);
    assert_eq!(run.stdout, concat!("quorate ", env!("CARGO_PKG_VERSION"), "\n"));
}

#[test]
fn without_arguments_the_first_commands_are_shown() {
    let run = quorate(&[]);
    assert_eq!((run.code, run.stdout.as_str()), (Some(2), ""));
    assert!(run.stderr.contains("quorate up") && run.stderr.contains("quorate --help"), "{}", run.stderr);
    assert!(run.stderr.lines().count() <= 15, "{}", run.stderr);
}

#[test]
fn verify_accepts_the_documented_history_and_finds_a_violation() {
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/verify.md")).expect("the page");
    let history: String =
        page.lines().filter(|line| line.starts_with('{')).map(|line| format!("{line}\n")).collect();
    assert_eq!(history.lines().count(), 6);
    let (_dir, path) = file(&history);
    let run = quorate(&["verify", &path]);
    assert_eq!((run.code, run.stderr.as_str()), (Some(0), ""), "{}", run.stdout);
    assert_eq!(run.stdout, "linearizable: 6 operations on 1 key\n");

    // The last get returns a value that was deleted before.
    let stale = history.replace(r#"{"record":null}"#, r#"{"record":{"key":"k","value":"v","version":1}}"#);
    let (_dir, path) = file(&stale);
    let run = quorate(&["verify", &path, "--json"]);
    assert_eq!((run.code, run.stderr.as_str()), (Some(1), ""), "{}", run.stdout);
    let answer: serde_json::Value = serde_json::from_str(&run.stdout).expect("JSON");
    assert_eq!(answer["linearizable"], false);
    assert_eq!(answer["violations"][0]["keys"][0], "k");
    assert_eq!(answer["violations"][0]["operations"][0], 5, "{answer}");
}

#[test]
fn verify_reports_every_invalid_line() {
    let line = |op: &str, result: &str| {
        let answer = format!(r#"{{"ok":{{"result":{result}}}}}"#);
        format!(r#"{{"call":1,"return":2,"command":{{"do":{{{op}}}}},"answer":{answer}}}"#)
    };
    let good = line(r#""get":{"key":"k"}"#, r#"{"record":null}"#);
    let (_dir, path) = file(&format!("{good}\n\n{{\"call\":1}}\n{good}\nnonsense\n"));
    let run = quorate(&["verify", &path]);
    assert_eq!((run.code, run.stdout.as_str()), (Some(2), ""));
    let lines: Vec<&str> = run.stderr.lines().collect();
    assert_eq!(lines.len(), 2, "{}", run.stderr);
    assert!(lines[0].contains("line 3: ") && lines[1].contains("line 5: "), "{}", run.stderr);
    assert_eq!(quorate(&["verify", "/nowhere"]).code, Some(2));
    let missing = quorate(&["verify", "/nowhere", "--json"]);
    assert_eq!((missing.code, missing.stderr.as_str()), (Some(2), ""));
    // One step decides a single operation, but not a history that needs a search.
    let append = |letter| line(&format!(r#""append":{{"key":"k","value":"{letter}"}}"#), r#""done""#);
    let (_dir, path) = file(&append('a'));
    let run = quorate(&["verify", "--budget", "1", &path]);
    assert_eq!(run.code, Some(0), "{}", run.stdout);
    let read = line(r#""get":{"key":"k"}"#, r#"{"record":{"key":"k","value":"hgfedcba"}}"#);
    let (_dir, path) = file(&format!("{}\n{read}\n", ('a'..='h').map(append).collect::<Vec<_>>().join("\n")));
    let run = quorate(&["verify", "--budget", "1", &path]);
    assert_eq!(run.code, Some(1));
    assert!(run.stdout.contains("undecided after 1 steps"), "{}", run.stdout);
}

/// Returns the soft and the hard limit of open files of a process.
#[cfg(target_os = "linux")]
fn open_files(pid: u32) -> Option<(String, String)> {
    let limits = std::fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    let mut words = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?.split_whitespace();
    Some((words.next()?.to_owned(), words.next()?.to_owned()))
}

#[cfg(target_os = "linux")]
#[test]
fn nodes_and_workers_raise_their_limit_of_open_files() {
    let reserved = common::Reserved::addresses(2);
    let address = &reserved.addresses[0];
    let node = format!("[cluster]\nid = \"files\"\nnodes = [{{ id = 1, address = \"{address}\" }}]\n");
    let (dir, config) = file(&node);
    let data = dir.path().join("data").display().to_string();
    let worker = dir.path().join("worker").display().to_string();
    for args in [
        &["node", "--config", &config, "--data", &data][..],
        &["mr", "worker", "--endpoints", &reserved.addresses[1], "--dir", &worker],
    ] {
        let mut command = Command::new("sh");
        command.args(["-c", "ulimit -Sn 200; exec \"$@\"", "sh", env!("CARGO_BIN_EXE_quorate")]);
        let mut child = command.args(args).stderr(std::process::Stdio::null()).spawn().expect("it runs");
        let raised = (0..1000).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            // Until the exec, this is the shell, whose limits may be equal, too.
            has_become(child.id(), args[0]) && open_files(child.id()).is_some_and(|(soft, hard)| soft == hard)
        });
        let limits = open_files(child.id());
        let _ = child.kill();
        let _ = child.wait();
        assert!(raised, "{args:?}: {limits:?}");
    }
}

/// Whether the shell has replaced itself with the program that has this first argument.
#[cfg(target_os = "linux")]
fn has_become(pid: u32, argument: &str) -> bool {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    line.split(|byte| *byte == 0).nth(1) == Some(argument.as_bytes())
}
