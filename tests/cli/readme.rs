//! Checks README.md, the tutorial and the pages for operators: runs their commands in order against a real cluster and
//! compares their output, and checks the sample program and tables.
//!
//! In a `console` block, a line `$ ...` is a command, followed by its output. A line `...` stands for any number of
//! lines. Columns of `status` that vary between runs and numbers in messages of the launcher are not compared.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use common::wait::{block_until, wait_until, with_details};
use common::writers::Writers;
use common::{Cluster, Reserved, project_file, signal, tail};

use super::examples::has_msgpack;
use quorate::logic::ids::NodeId;
use quorate::node::config::{Config, HttpApi};
use quorate::node::exit;

/// The time limit for every wait. Commands that only read are repeated until then, because an election may be under
/// way.
const TIMEOUT: Duration = Duration::from_secs(30);

const CONFIG: &str = "[chaos]\nenabled = true\n";

/// What config/chaos.toml adds to the built-in configuration.
pub(super) const CHAOS_AND_JOBS: &str = "[chaos]\nenabled = true\n[mapreduce]\nenabled = true\n";

fn text_of(name: &str) -> String {
    std::fs::read_to_string(project_file(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Returns the pages with commands as one text. The commands run in this order against the same cluster.
fn tested_pages() -> String {
    [TUTORIAL, "docs/operations.md", "docs/backup.md", "docs/supervision.md", "docs/membership.md"]
        .map(text_of)
        .concat()
}

const TUTORIAL: &str = "docs/tutorial.md";

/// The page whose commands need another cluster.
const SHARDS: &str = "docs/shards.md";

/// Returns the language and lines of each fenced block of a page.
fn blocks(page: &str) -> Vec<(String, Vec<String>)> {
    let mut blocks = Vec::new();
    let mut open: Option<(String, Vec<String>)> = None;
    for line in page.lines() {
        match (line.strip_prefix("```"), &mut open) {
            (Some(language), None) => open = Some((language.to_owned(), Vec::new())),
            (Some(_), Some(_)) => blocks.extend(open.take()),
            (None, Some((_, lines))) => lines.push(line.to_owned()),
            (None, None) => {}
        }
    }
    assert!(open.is_none(), "a block does not end");
    blocks
}

fn blocks_in(page: &str, language: &str) -> Vec<Vec<String>> {
    blocks(page).into_iter().filter(|(found, _)| found == language).map(|(_, lines)| lines).collect()
}

struct Step {
    command: String,
    output: Vec<String>,
}

/// Returns the commands of all `console` blocks, in order.
fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for line in blocks_in(page, "console").into_iter().flatten() {
        match line.strip_prefix("$ ") {
            Some(command) => steps.push(Step { command: command.to_owned(), output: Vec::new() }),
            None => steps.last_mut().expect("a block begins with a command").output.push(line),
        }
    }
    steps
}

/// Whether the output matches the page, where a line `...` stands for any number of lines.
fn fits(shown: &[String], real: &[String], same: &dyn Fn(&str, &str) -> bool) -> bool {
    match (shown.split_first(), real.split_first()) {
        (None, None) => true,
        (Some((first, rest)), _) if first == "..." => {
            (0..=real.len()).any(|skipped| fits(rest, &real[skipped..], same))
        }
        (Some((first, shown)), Some((line, real))) => same(first, line) && fits(shown, real, same),
        _ => false,
    }
}

/// Whether two lines are equal, except for the digits of words that start with one.
fn same_but_numbers(shown: &str, real: &str) -> bool {
    let mask = |word: &str| word.replace(|c: char| c.is_ascii_digit(), "").replace('.', "");
    let number = |word: &str| word.trim_start_matches('(').starts_with(|c: char| c.is_ascii_digit());
    let (shown, real): (Vec<_>, Vec<_>) = (shown.split(' ').collect(), real.split(' ').collect());
    shown.len() == real.len()
        && shown.iter().zip(&real).all(|(a, b)| a == b || (number(a) && number(b) && mask(a) == mask(b)))
}

/// Returns the cells of a line of a table.
fn cells(line: &str) -> Vec<&str> {
    line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect()
}

/// Whether two lines of a table are equal. Ignores the uptime, disk, memory, term, log positions, limit and hash, which
/// vary.
fn same_status(shown: &str, real: &str) -> bool {
    let (shown, real) = (cells(shown), cells(real));
    let varies: &[usize] = match shown.len() {
        // The leader and the number of keys in the table of `shard list`.
        6 => &[3, 4],
        8 => &[3, 5, 6],
        12 => &[3, 4, 5, 6, 10, 11],
        _ => &[],
    };
    shown.len() == real.len() && (0..shown.len()).all(|i| shown[i] == real[i] || varies.contains(&i))
}

/// A cluster, with the nodes that join it.
struct Stage {
    cluster: Cluster,
    /// The real addresses of the nodes, which replace 127.0.0.1:7101 and so on.
    addresses: Vec<String>,
    joined: Vec<Child>,
    _reserved: Reserved,
    dir: tempfile::TempDir,
}

impl Stage {
    /// `joining`: the number of nodes that will join.
    fn new(cluster: Cluster, joining: usize) -> Stage {
        let reserved = Reserved::addresses(joining);
        let addresses = [&cluster.addresses[..], &reserved.addresses[..]].concat();
        let dir = tempfile::tempdir().expect("a directory");
        Stage { cluster, addresses, joined: Vec::new(), _reserved: reserved, dir }
    }

    /// Runs a command that starts a node in the background, and waits until the node has joined the cluster.
    fn join(&mut self, line: &str) {
        let line = self.with_real_addresses(line).replace("/tmp", &self.dir.path().display().to_string());
        let log = std::fs::File::create(self.dir.path().join("log")).expect("a log");
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.args(line.split(' ').skip(1)).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.joined.push(command.spawn().expect("the binary starts"));
        let address = format!("127.0.0.1:710{}", self.cluster.addresses.len() + self.joined.len());
        let what = with_details(format!("the node to join: {line}"), || tail(&self.cluster.log(), 40));
        block_until(what, || shell(self, "quorate node list --json").concat().contains(&address));
    }

    fn with_real_addresses(&self, line: &str) -> String {
        let shown = (1..).map(|node| format!("127.0.0.1:710{node}"));
        shown.zip(&self.addresses).fold(line.to_owned(), |line, (shown, real)| line.replace(&shown, real))
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        for node in &mut self.joined {
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

/// Runs a line in a shell, and returns the lines of its standard output and standard error.
fn shell(stage: &Stage, line: &str) -> Vec<String> {
    let program = Path::new(env!("CARGO_BIN_EXE_quorate"));
    let path = format!(
        "{}:{}",
        program.parent().expect("a program is in a directory").display(),
        std::env::var("PATH").unwrap_or_default()
    );
    let cluster = &stage.cluster;
    let mut line = stage.with_real_addresses(line);
    if let Some(arguments) = line.strip_prefix("cargo run --profile quick --example embed -- ") {
        line = format!("{} {arguments}", common::example("embed").expect("it is built").display());
    }
    let output = Command::new("/bin/sh")
        .args(["-c", &format!("{{ {line}\n}} 2>&1")])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .env("PATH", path)
        .env("QUORATE_ENDPOINTS", cluster.addresses.join(","))
        .envs(
            [1, 2]
                .map(|node| (format!("N{node}"), cluster.pid(NodeId(node)).unwrap_or_default().to_string())),
        )
        .env_remove("QUORATE_LOG")
        .stdin(Stdio::null())
        .output()
        .expect("a shell runs");
    let mut text = String::from_utf8(output.stdout).expect("the output is UTF-8");
    for (node, address) in (1..).zip(&stage.addresses) {
        text = text.replace(address, &format!("127.0.0.1:710{node}"));
    }
    text.lines().map(str::to_owned).collect()
}

/// Makes n1 the leader, as at the start of the tutorial.
async fn make_node_1_leader(cluster: &Cluster) {
    let client = cluster.client().await;
    wait_until("n1 to lead", async || {
        if cluster.leader(&client).await == NodeId(1) {
            return true;
        }
        // Refused while another transfer is under way.
        let _ = client.transfer_leader(Some(NodeId(1))).await;
        false
    })
    .await;
    client.close().await.expect("the session ends");
}

/// Runs a command and compares its output. Repeats a command that only reads until the output matches.
fn check_step(stage: &Stage, step: &Step) {
    // The files that a page names there may belong to another user.
    const SHOWN_DIR: &str = "/tmp/";
    let private = stage.cluster.data_dir(NodeId(1)).with_file_name("tmp-").display().to_string();
    let is_read =
        ["quorate status", "quorate tree", "quorate get", "quorate node list", "quorate shard list"]
            .iter()
            .any(|command| step.command.starts_with(command));
    let same: &dyn Fn(&str, &str) -> bool = match step.command.as_str() {
        "quorate status" | "quorate node list" | "quorate shard list" => &same_status,
        command if command.starts_with("quorate history") || command.starts_with("quorate undo") => {
            &same_but_numbers
        }
        // Revisions depend on other entries in the log.
        _ => &|shown, real| shown.split(",\"created\":").next() == real.split(",\"created\":").next(),
    };
    let until = Instant::now() + TIMEOUT;
    loop {
        let real = shell(stage, &step.command.replace(SHOWN_DIR, &private));
        let real: Vec<String> = real.iter().map(|line| line.replace(&private, SHOWN_DIR)).collect();
        if fits(&step.output, &real, same) {
            return;
        }
        assert!(
            is_read && Instant::now() < until,
            "$ {}\n{}\nbut the page shows\n{}\n\n{}",
            step.command,
            real.join("\n"),
            step.output.join("\n"),
            tail(&stage.cluster.log(), 40)
        );
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[tokio::test]
async fn a_cluster_grows_under_writes_as_the_page_shows() {
    let mut steps = steps(&text_of(SHARDS));
    assert_eq!(steps.remove(0).command, "cargo run --profile quick -- up --config config/growing.toml");
    let config = Config::load(&project_file("config/growing.toml")).expect("it is good");
    let groups: Vec<u32> = config.cluster.nodes.iter().map(|node| node.group.0).collect();
    let mut stage = Stage::new(Cluster::launch(config.cluster.shards, &groups, "", |_| {}), 6);
    // The first step shows an empty cluster.
    check_step(&stage, &steps.remove(0));
    let writers = Writers::start(&stage.cluster, 16, Duration::from_millis(100)).await;
    for step in steps {
        let run = move || {
            if step.command.starts_with("quorate node --join") {
                stage.join(&step.command);
            } else {
                check_step(&stage, &step);
            }
            stage
        };
        // The writers go on meanwhile, on this thread.
        stage = tokio::task::spawn_blocking(run).await.expect("the step succeeds");
    }
    assert_eq!(stage.addresses.len(), 3 + stage.joined.len(), "all nine nodes have started");
    writers.wait_for_writes_since(Instant::now()).await;
    writers.finish(&stage.cluster).await;
}

#[tokio::test]
async fn every_command_prints_what_the_pages_show() {
    let page = tested_pages();
    let steps = steps(&page);
    assert!(steps.len() > 25, "only {} commands were found", steps.len());
    let cluster = Cluster::start(3, CONFIG);
    make_node_1_leader(&cluster).await;
    let mut stage = Stage::new(cluster, 1);
    let python = has_msgpack();
    for step in &steps {
        if step.command.starts_with("cargo run --profile quick -- up") {
            // `up_prints_what_the_tutorial_shows` checks this command.
        } else if step.command.starts_with("quorate node --join") {
            stage.join(&step.command);
        } else if step.command.contains("--example embed") && common::example("embed").is_none() {
            // The step has been reported as skipped. A later step counts the key that it would have written.
            assert_eq!(shell(&stage, "quorate incr examples/embed/runs"), ["1"]);
        } else if step.command.starts_with("python3") && !python {
            common::skip::skip_without("python3 with the package msgpack");
        } else {
            check_step(&stage, step);
        }
    }
    let log = stage.cluster.log();
    for line in blocks_in(&page, "text").iter().flatten() {
        assert!(
            log.lines().any(|real| same_but_numbers(line, real)),
            "the launcher did not print: {line}\n{log}"
        );
    }
}

#[test]
fn the_tour_prints_what_the_readme_shows() {
    let page = text_of("README.md");
    assert!(page.contains("up --etcd --config config/chaos.toml"));
    let stage = Stage::new(Cluster::start(3, CHAOS_AND_JOBS), 0);
    let steps = steps(&page);
    assert!(steps.len() > 5, "only {} commands were found", steps.len());
    steps.iter().for_each(|step| check_step(&stage, step));
}

#[test]
fn the_test_in_the_readme_is_one_of_the_project() {
    let shown = blocks_in(&text_of("README.md"), "rust");
    assert_eq!(shown.len(), 1);
    assert!(text_of("tests/store/actors.rs").contains(&shown[0].join("\n")));
}

#[test]
fn up_prints_what_the_tutorial_shows() {
    let shown = steps(&text_of(TUTORIAL)).swap_remove(0);
    assert_eq!(shown.command, "cargo run --profile quick -- up");
    let dir = tempfile::tempdir().expect("a directory");
    // The built-in configuration, with free ports.
    let (config, data) = (dir.path().join("local.toml"), dir.path().join("data"));
    let reserved = Reserved::addresses(4);
    let (http, addresses) = reserved.addresses.split_last().expect("four addresses");
    let http = http.replace("127.0.0.1", "127.0.0.{id}");
    let mut text = text_of("config/local.toml").replace("127.0.0.1:720{id}", &http);
    for (node, address) in (1..).zip(addresses) {
        text = text.replace(&format!("127.0.0.1:710{node}"), address);
    }
    std::fs::write(&config, text).expect("written");
    let mut up = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(["up", "--config"])
        .arg(&config)
        .arg("--data")
        .arg(&data)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("the binary starts");
    let mut output = Vec::new();
    for line in BufReader::new(up.stdout.take().expect("it is piped")).lines() {
        let mut line = line.expect("UTF-8");
        for (node, address) in (1..).zip(addresses) {
            line = line.replace(address, &format!("127.0.0.1:710{node}"));
        }
        line = line.replace(&http.replace("{id}", "1"), "127.0.0.1:7201");
        line = line.replace(&data.display().to_string(), "quorate-data");
        line = line.replace(&config.display().to_string(), "built in");
        // This line is only printed if the addresses are not the default ones.
        if !line.starts_with("  export QUORATE_ENDPOINTS=") {
            output.push(line);
        }
        if output.len() == shown.output.len() {
            break;
        }
    }
    signal(up.id(), libc::SIGINT);
    let ended = up.wait().expect("it ends");
    assert!(fits(&shown.output, &output, &same_but_numbers), "{output:#?}");
    assert_eq!(ended.code(), Some(i32::from(exit::OK)));
}

#[test]
fn the_other_local_configurations_only_enable_fault_injection_or_jobs() {
    let mut chaos = Config::load(&project_file("config/chaos.toml")).expect("it is good");
    assert!(chaos.chaos.enabled && chaos.mapreduce.enabled);
    assert_eq!(chaos.http.api, HttpApi::Write, "the README goes on to use it");
    chaos.http.api = HttpApi::Off;
    chaos.chaos.enabled = false;
    chaos.mapreduce.enabled = false;
    assert_eq!(chaos, Config::local());
    let mut jobs = Config::load(&project_file("config/mapreduce.toml")).expect("it is good");
    assert!(jobs.mapreduce.enabled);
    jobs.mapreduce.enabled = false;
    assert_eq!(jobs, Config::local());
}

#[test]
fn the_configuration_for_three_machines_is_the_sample() {
    let shown = blocks_in(&text_of("docs/operations.md"), "toml").swap_remove(0).join("\n");
    let sample = text_of("config/cluster/three-machines.toml");
    assert_eq!(shown.parse::<toml::Table>().expect("TOML"), sample.parse().expect("TOML"));
}

#[test]
fn the_sample_function_is_from_the_example() {
    let shown = blocks_in(&text_of(TUTORIAL), "rust");
    assert_eq!(shown.len(), 1);
    assert!(text_of("examples/embed.rs").contains(&shown[0].join("\n")));
}

/// Returns the first and second cell of all table rows whose first cell matches.
fn rows(page: &str, first: impl Fn(&str) -> bool) -> Vec<(String, String)> {
    let rows = page.lines().filter_map(|line| {
        let mut cells = line.strip_prefix("| ")?.split(" |").map(str::trim);
        Some((cells.next()?.trim_matches('`').to_owned(), cells.next()?.to_owned()))
    });
    rows.filter(|(cell, _)| first(cell)).collect()
}

#[test]
fn limits_are_correct() {
    let reference: toml::Table = text_of("config/reference.toml").parse().expect("TOML");
    let limits = rows(&text_of("docs/capacity.md"), |cell| cell.starts_with("limits."));
    assert!(limits.len() > 5, "{limits:?}");
    for (key, value) in limits {
        let name = key.trim_start_matches("limits.");
        assert_eq!(reference["limits"][name].as_integer(), value.parse().ok(), "{key}");
    }
}

#[test]
fn blocks_have_known_languages_and_named_tests_exist() {
    let page = text_of("README.md") + &tested_pages() + &text_of(SHARDS);
    let languages: BTreeSet<String> = blocks(&page).into_iter().map(|(language, _)| language).collect();
    // The blocks in Python run in python/tests and tests/python-jobs.
    assert_eq!(
        languages.into_iter().collect::<Vec<_>>(),
        ["console", "python", "rust", "sh", "text", "toml"]
    );
    for page in pages() {
        let text = text_of(&page);
        for name in text.split("--test ").skip(1) {
            let name: String = name.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
            let is_there = |file: String| project_file(&file).exists();
            let of_crates = ["buckets", "logic", "mapreduce", "storage", "supervision"]
                .map(|it| format!("crates/{it}/tests"));
            let mut folders = of_crates.iter().map(String::as_str).chain(["tests", "tests/tidy"]);
            let found = folders.any(|folder| {
                is_there(format!("{folder}/{name}.rs")) || is_there(format!("{folder}/{name}/main.rs"))
            });
            assert!(found, "{page}: there is no test {name}");
        }
    }
    assert!(page.contains("<!-- figures -->\n") && page.contains("<!-- /figures -->\n"));
}

/// Returns the paths of all documents of the project.
fn pages() -> Vec<String> {
    let mut pages: Vec<String> =
        ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md"].map(str::to_owned).to_vec();
    for folder in ["docs", "docs/internals", "docs/reference"] {
        for entry in std::fs::read_dir(project_file(folder)).expect("there are documents") {
            let name = entry.expect("readable").file_name().to_string_lossy().into_owned();
            if name.ends_with(".md") {
                pages.push(format!("{folder}/{name}"));
            }
        }
    }
    pages
}

#[test]
fn comparisons_find_differences() {
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
    let exact = |shown: &str, real: &str| shown == real;
    assert!(fits(&lines("a\n...\nd"), &lines("a\nb\nc\nd"), &exact));
    assert!(fits(&lines("a\n...\nd"), &lines("a\nd"), &exact));
    assert!(!fits(&lines("a\n...\nd"), &lines("a\nb\nc"), &exact));
    assert!(!fits(&lines("a"), &lines("a\nb"), &exact));
    assert!(same_but_numbers("n2 after 0.4 s (process 12,", "n2 after 10.25 s (process 7,"));
    assert!(!same_but_numbers("n2 after 1 s", "n1 after 1 s"));
    assert!(!same_but_numbers("100 ms", "100 s"));
    let real = "n1    127.0.0.1:7101  up     2s        0         64.0 MiB  9.0 MiB  0.1.0";
    assert!(same_status("n1  127.0.0.1:7101  up  41s  0  192.0 MiB  20.5 MiB  0.1.0", real));
    assert!(!same_status("n1  127.0.0.1:7101  up  41s  1  192.0 MiB  20.5 MiB  0.1.0", real));
    assert!(!same_status("n1  127.0.0.1:7101  down  41s  0  192.0 MiB  20.5 MiB  0.1.0", real));
}
