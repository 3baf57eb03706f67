//! Runs the example programs against a live cluster.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};

use common::skip::skip_without;
use common::wait::{block_until, with_details};
use common::{Cluster, Reserved, cluster_id, example, project_file, run};

#[path = "../../examples/job_queue.rs"]
#[allow(dead_code, reason = "only its test runs here")]
mod job_queue;

#[test]
fn the_embedded_client_counts_its_runs() {
    let Some(program) = example("embed") else { return };
    let cluster = Cluster::start(3, "");
    for number in 1..=3 {
        // The address of any node is enough.
        let (code, stdout, stderr) = run(Command::new(&program).arg(&cluster.addresses[number % 3]));
        let expected = format!("runs of this program so far: {number}\n");
        assert_eq!((code, stdout, &*stderr), (Some(0), expected, ""));
    }
}

#[test]
fn the_transfers_of_the_example_keep_the_total() {
    let Some(program) = example("transfers") else { return };
    let cluster = Cluster::launch(4, &[1], "", |_| {});
    for _ in 0..2 {
        let (code, stdout, stderr) = run(Command::new(&program).args(&cluster.addresses));
        assert_eq!((code, stdout.lines().last(), &*stderr), (Some(0), Some("total: 500"), ""));
    }
}

/// Returns the fenced blocks of a page that are in this language.
fn blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    page.split("```")
        .skip(1)
        .step_by(2)
        .filter_map(|block| block.strip_prefix(language))
        .map(str::trim)
        .collect()
}

#[test]
fn the_bank_fails_and_is_fixed_as_its_page_shows() {
    let read = |path| std::fs::read_to_string(project_file(path)).expect("the file is readable");
    let page = read("docs/testing.md");
    let source = read("examples/bank.rs");
    let mut code = blocks(&page, "rust");
    assert_eq!(code.len(), 6);
    // The body of the page's first test is the doctest of `Simulation`.
    let body: Vec<&str> = code.remove(0).lines().filter_map(|line| line.strip_prefix("    ")).collect();
    let doctest = format!("\n///\n/// {}\n/// ```", body.join("\n/// "));
    assert!(read("src/sim/simulation.rs").contains(&doctest), "`Simulation` lacks this doctest:{doctest}");
    for block in code {
        assert!(source.contains(block), "the example lacks this code of the page:\n{block}");
    }
    let Some(program) = example("bank") else { return };
    let bank = |arguments: &[&str], seed: &str| {
        run(Command::new(&program).args(arguments).env("QUORATE_SEED", seed).env("RUST_BACKTRACE", "0"))
    };
    let report_in = |stderr: &str| {
        let report = &stderr[stderr.find("\nseed ").expect("a seed fails")..];
        // A seed that is not the first ends with a hint.
        report.split("\nIf it passes alone").next().unwrap_or(report).trim().to_owned()
    };
    let (code, _, stderr) = bank(&[], "");
    assert_eq!(code, Some(101), "{stderr}");
    let report = report_in(&stderr);

    // Any change to a node or a client may change the seed, its faults and its times.
    let form = |report: &str| -> Vec<String> {
        let variable = regex::Regex::new("trace [0-9a-f]+|[0-9]+").expect("a valid pattern");
        let is_fault = |line: &str| line.contains(" s  ") || line == "   ..." || line.ends_with("left out)");
        let lines = report.lines().filter(|line| !is_fault(line) && !line.starts_with("note: "));
        lines.map(|line| variable.replace_all(line, "N").into_owned()).collect()
    };
    assert_eq!(form(&report), form(blocks(&page, "text")[0]));

    let seed = report.split(' ').nth(1).expect("the report begins with its seed");
    assert_eq!(report_in(&bank(&[], seed).2), report, "the seed repeats the failure");
    let (code, stdout, stderr) = bank(&["fixed"], seed);
    assert_eq!((code, &*stdout), (Some(0), "no seed has failed\n"), "{stderr}");
}

/// Kills its process when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_job_queue_retries_jobs_and_survives_the_death_of_a_process() {
    let Some(program) = example("job_queue") else { return };
    let directory = tempfile::tempdir().expect("a directory can be created");
    let reserved = Reserved::addresses(3);
    let mut config = format!("[cluster]\nid = \"{}\"\n", cluster_id());
    for (id, address) in (1..).zip(&reserved.addresses) {
        config += &format!("[[cluster.nodes]]\nid = {id}\naddress = \"{address}\"\n");
    }
    std::fs::write(directory.path().join("cluster.toml"), config).expect("it is writable");
    let output = directory.path().join("output");
    let start = |id| {
        let output =
            std::fs::File::options().append(true).create(true).open(&output).expect("it is writable");
        let mut command = Command::new(&program);
        command.args(["cluster.toml", id]).current_dir(directory.path()).stdin(Stdio::piped()).stdout(output);
        Process(command.spawn().expect("it starts"))
    };
    let mut processes = ["1", "2", "3"].map(start);
    let printed = || std::fs::read_to_string(&output).expect("it is readable");
    let mut add_and_expect = |jobs: &str, lines: &[&str]| {
        let input = processes[0].0.stdin.as_mut().expect("it is a pipe");
        input.write_all(jobs.as_bytes()).expect("the process reads");
        block_until(with_details("the jobs", printed), || lines.iter().all(|line| printed().contains(line)));
    };
    add_and_expect(
        "good true\ngood false\nbad false\nflaky ! mkdir tried 2>/dev/null\n",
        &["good: attempt 1 succeeded", "bad: attempt 3 failed", "flaky: attempt 2 succeeded"],
    );
    add_and_expect("fatal ! mkdir killed 2>/dev/null || kill -9 $PPID\n", &["fatal: attempt 2 succeeded"]);
    assert_eq!(printed().lines().count(), 7, "{}", printed());
}

#[test]
fn the_scheduler_of_the_example_continues_in_another_process() {
    let Some(program) = example("scheduler") else { return };
    let cluster = Cluster::start(1, "");
    let directory = tempfile::tempdir().expect("a directory can be created");
    let command = |arguments: &[&str]| {
        let mut command = Command::new(&program);
        command.args(arguments).env("QUORATE_ENDPOINTS", cluster.addresses.join(","));
        command
    };
    let start = |role, output: &str| {
        let output = std::fs::File::create(directory.path().join(output)).expect("it is writable");
        Process(command(&[role]).stdout(output).spawn().expect("it starts"))
    };
    let expect = |output: &str, line: &str| {
        let printed = || std::fs::read_to_string(directory.path().join(output)).expect("it is readable");
        block_until(with_details(line, printed), || printed().contains(line));
    };
    let add = |job| assert_eq!(run(&mut command(&["add", job])), (Some(0), String::new(), String::new()));

    let first = start("scheduler", "first");
    add("early");
    let _second = start("scheduler", "second");
    drop(first);
    let _worker = start("worker", "worker");
    add("late");
    expect("worker", "running early");
    expect("second", "finished early");
    expect("second", "finished late");
}

pub(super) fn has_msgpack() -> bool {
    let import = Command::new("python3").args(["-c", "import msgpack"]).output();
    import.is_ok_and(|output| output.status.success())
}

/// Returns the command for the Python client, or `None` if Python or msgpack is not installed.
pub(super) fn python_client() -> Option<fn() -> Command> {
    if !has_msgpack() {
        skip_without("python3 with the package msgpack");
        return None;
    }
    Some(|| {
        let mut command = Command::new("python3");
        command.arg(project_file("examples/client.py"));
        command
    })
}

#[test]
fn the_python_client_works_with_a_cluster() {
    let Some(client) = python_client() else { return };
    let cluster = Cluster::start(3, "");
    let python = |args: &[&str]| run(client().args(["--nodes", &cluster.addresses.join(",")]).args(args));
    let says = |args: &[&str], expected: &str| {
        assert_eq!(python(args), (Some(0), expected.to_owned(), String::new()), "{args:?}");
    };
    let fails = |args: &[&str], expected: &str| {
        assert_eq!(python(args), (Some(1), String::new(), expected.to_owned()), "{args:?}");
    };
    says(&["put", "user/1", "alice"], "version 1\n");
    says(&["get", "user/1"], "alice (version 1)\n");
    fails(&["get", "user/2"], "no such key\n");
    says(&["cas", "user/2", "0", "bob"], "version 1\n");
    says(&["cas", "user/1", "1", "carol"], "version 2\n");
    fails(&["cas", "user/1", "1", "dave"], "refused: another version: 2\n");
    says(&["list", "user/"], "user/1 = carol (version 2)\nuser/2 = bob (version 1)\n");
    let page = project_file("docs/reference/wire.md");
    let page = page.to_str().expect("UTF-8");
    says(&["check", page], &format!("7 of 7 frames are as in {page}\n"));
    // The client works with any order of nodes, and with an unreachable one among them.
    let reserved = Reserved::addresses(1);
    let closed = &reserved.addresses[0];
    for address in &cluster.addresses {
        says(&["--nodes", &format!("{closed},{address}"), "get", "user/1"], "carol (version 2)\n");
    }
}

#[test]
fn the_python_client_commits_a_transaction_across_shards() {
    const SCRIPT: &str = "
import sys
from client import Client, if_version, put
client = Client(sys.argv[1:], deadline=60)
assert client.shard_of(b'foo') != client.shard_of(b'bar')
for value in b'1', b'2':
    _, outcome = client.write(client.shard_of(b'foo'), if_version(b'foo', 0, put(b'bar', value)))
    print(outcome['succeeded'], client.get(b'bar'))
    client.write(client.shard_of(b'bar'), {'txn': {'then': [put(b'bar', b'x'), put(b'foo', b'y')]}})
print(client.get(b'foo'))
";
    if python_client().is_none() {
        return;
    }
    let cluster = Cluster::launch(2, &[1], "", |_| {});
    let mut python = Command::new("python3");
    python.args(["-B", "-c", SCRIPT]).args(&cluster.addresses).current_dir(project_file("examples"));
    let expected = "True (b'1', 1)\nFalse (b'x', 2)\n(b'y', 2)\n";
    assert_eq!(run(&mut python), (Some(0), expected.to_owned(), String::new()));
}

/// The number of the client's frame with the put, after the hello and the opening of the session.
const PUT: usize = 3;

/// Proxies a connection to a node, but drops the answer to the first put.
fn drop_the_answer(listener: &TcpListener, node: &str) {
    let (mut client, _) = listener.accept().expect("a client comes");
    let mut node = TcpStream::connect(node).expect("the node listens");
    for number in 1..=PUT {
        forward_frame(&mut client, &mut node);
        if number < PUT {
            forward_frame(&mut node, &mut client);
        }
    }
    // The answer: the put has taken effect.
    node.read_exact(&mut [0; 4]).expect("the node answers");
}

fn forward_frame(from: &mut TcpStream, to: &mut TcpStream) {
    let mut length = [0; 4];
    from.read_exact(&mut length).expect("a frame");
    let mut body = vec![0; u32::from_be_bytes(length) as usize];
    from.read_exact(&mut body).expect("the rest of it");
    to.write_all(&length).and_then(|()| to.write_all(&body)).expect("the frame is forwarded");
}

#[test]
fn the_python_client_repeats_a_put_whose_answer_was_lost() {
    let Some(client) = python_client() else { return };
    let cluster = Cluster::start(1, "");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let node = cluster.addresses[0].clone();
    let proxy = std::thread::spawn(move || drop_the_answer(&listener, &node));
    // The client knows the address of the node from its welcome and repeats the put there. It takes effect once.
    let put = run(client().args(["--nodes", &address, "put", "key", "value"]));
    proxy.join().expect("the put went through it");
    assert_eq!(put, (Some(0), "version 1\n".to_owned(), String::new()));
    let found = run(client().args(["--nodes", &cluster.addresses[0], "get", "key"]));
    assert_eq!(found, (Some(0), "value (version 1)\n".to_owned(), String::new()));
}
