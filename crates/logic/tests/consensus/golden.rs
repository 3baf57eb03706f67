//! Runs the scripts in `tests/consensus/scripts` and compares their output with the expected one.
//!
//! A script is a sequence of blocks: commands, a line `---`, and the expected output up to an empty line. It is named
//! after the rule that it demonstrates. `QUORATE_REWRITE=1 cargo test --test consensus golden` writes the actual
//! output into the scripts. Commit a difference only if you can explain it.
//!
//! | command | |
//! |---|---|
//! | `cluster voters=1,2,3 [spare=4] [leader=1] [lease= keep= cache= append= window= uncommitted= log=]` | start |
//! | `cluster ... no-lease=2,3` | start with lease reads turned off on these nodes |
//! | `tick <nodes> <ms>` | let time pass on these nodes (`all`, or ids with commas) |
//! | `campaign <node>` | start an election |
//! | `suspect <nodes> <other>` | tell these nodes that the process of another has ended |
//! | `propose <node> <command>...` | propose several commands in one batch |
//! | `read <node> <name> [lease] [no-tick]` | read (`no-tick`: without a tick after the read) |
//! | `deliver [from=] [to=] [kind=] [skip=n] [first=n] [keep]` | deliver messages (`keep`: and leave a copy) |
//! | `drop [from=] [to=] [kind=] [skip=n] [first=n]` | drop messages |
//! | `persist <nodes>` | complete the pending disk writes of these nodes |
//! | `transfer <node> [to]` | transfer leadership |
//! | `members <node> <voters> [learners=4,5]` | change the membership |
//! | `place <nodes> <number> <ids>` | give these nodes a new placement |
//! | `ask <node> <other>` | let a replica ask another whether it is still a member |
//! | `snapshot <node>` | take a snapshot of the applied state |
//! | `crash <node>`, `restart <node>` | lose everything that is not durable; start from the disk |
//! | `forget <node> <index>` | remove the entries after this index from the disk of a stopped node |
//! | `status [nodes]` | show the state of the replicas |
//! | `settle [among=1,2]` | deliver and persist until idle, drop other messages, show only results |

use std::collections::{BTreeMap, BTreeSet};
use std::panic::catch_unwind;
use std::path::Path;
use std::time::Duration;

use crate::cluster::{Cluster, command};
use crate::show::{kind, show_envelope, show_output, show_status};
use quorate_logic::ids::{NodeId, ShardId};
use quorate_logic::raft::Input;
use quorate_logic::raft::membership::{Membership, Placement};
use quorate_logic::raft::message::{Births, Envelope, Message};

/// A running script.
struct Runner {
    cluster: Cluster,
    /// The names of the requests in the script.
    names: BTreeMap<u64, String>,
    lines: Vec<String>,
}

/// The arguments of a command.
struct Arguments<'a>(Vec<&'a str>);

impl<'a> Arguments<'a> {
    fn plain(&self, at: usize) -> &'a str {
        self.0
            .iter()
            .filter(|word| !word.contains('='))
            .nth(at)
            .unwrap_or_else(|| panic!("argument {at} is missing"))
    }

    fn has(&self, word: &str) -> bool {
        self.0.contains(&word)
    }

    fn value(&self, key: &str) -> Option<&'a str> {
        self.0.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
    }

    fn number(&self, key: &str) -> Option<usize> {
        self.value(key).map(|text| text.parse().unwrap_or_else(|_| panic!("{key}={text} is not a number")))
    }

    fn node(&self, at: usize) -> NodeId {
        ids(self.plain(at))[0]
    }
}

fn ids(text: &str) -> Vec<NodeId> {
    text.split(',')
        .map(|id| NodeId(id.parse().unwrap_or_else(|_| panic!("{text} is not a list of ids"))))
        .collect()
}

impl Runner {
    fn new() -> Self {
        let cluster = Cluster::new([], Membership::default(), |_| {});
        Runner { cluster, names: BTreeMap::new(), lines: Vec::new() }
    }

    fn run(&mut self, line: &str) {
        let mut words = line.split_whitespace();
        let name = words.next().expect("a command has a name");
        let arguments = Arguments(words.collect());
        match name {
            "cluster" => self.start(&arguments),
            "tick" => {
                let elapsed = Duration::from_millis(arguments.plain(1).parse().expect("milliseconds"));
                for node in self.nodes(arguments.plain(0)) {
                    self.step(node, Input::Tick { elapsed });
                }
            }
            "campaign" => self.step(arguments.node(0), Input::Campaign),
            "suspect" => {
                for node in self.nodes(arguments.plain(0)) {
                    self.cluster.suspect(node, arguments.node(1));
                    self.step(node, Input::Tick { elapsed: Duration::ZERO });
                }
            }
            "propose" => self.propose(&arguments),
            "read" => self.read(&arguments),
            "deliver" => self.deliver(&arguments),
            "drop" => {
                for envelope in self.take(&arguments) {
                    self.lines.push(format!("dropped: {}", show_envelope(&envelope)));
                }
            }
            "persist" => {
                for node in self.nodes(arguments.plain(0)) {
                    while self.cluster.persist_one(node) {}
                    self.flush(node);
                }
            }
            "transfer" => {
                let id = self.request("transfer");
                let to = arguments.0.get(1).map(|text| ids(text)[0]);
                self.step(arguments.node(0), Input::TransferLeader { id, to });
            }
            "members" => self.members(&arguments),
            "place" => {
                let number = arguments.plain(1).parse().expect("a number");
                let nodes: BTreeSet<NodeId> = ids(arguments.plain(2)).into_iter().collect();
                for node in self.nodes(arguments.plain(0)) {
                    self.step(
                        node,
                        Input::Place(Placement { number, nodes: nodes.clone(), ..Placement::default() }),
                    );
                }
            }
            "ask" => {
                let (from, to) = (arguments.node(0), arguments.node(1));
                let births = Births { from: self.cluster.node(from).config.birth, to: Default::default() };
                let (shard, body) = (ShardId(1), Message::AskMembership);
                self.step(to, Input::Message(Envelope { shard, from, to, term: 1, births, body }));
            }
            "snapshot" => {
                let position = self.cluster.take_snapshot(arguments.node(0)).expect("an entry is applied");
                self.lines.push(format!("{} takes a snapshot at {position}", arguments.node(0)));
            }
            "crash" => self.cluster.crash(arguments.node(0)),
            "forget" => {
                let last: u64 = arguments.plain(1).parse().expect("an index");
                let disk = &mut self.cluster.node_mut(arguments.node(0)).disk;
                disk.entries.retain(|entry| entry.index <= last);
                disk.damaged = true;
            }
            "restart" => {
                self.cluster.restart(arguments.node(0));
                self.flush(arguments.node(0));
            }
            "status" => {
                let nodes = arguments.0.first().copied().unwrap_or("all");
                for node in self.nodes(nodes) {
                    self.lines.push(show_status(self.cluster.node(node)));
                }
            }
            "settle" => self.settle(&arguments),
            other => panic!("unknown command {other}"),
        }
    }

    fn start(&mut self, arguments: &Arguments<'_>) {
        let voters = ids(arguments.value("voters").expect("voters="));
        let spare = arguments.value("spare").map(ids).unwrap_or_default();
        let all: Vec<u64> = voters.iter().chain(&spare).map(|node| node.0).collect();
        self.cluster = Cluster::new(all, Membership::of_voters(voters), |config| {
            if let Some(lease) = arguments.number("lease") {
                (config.lease_reads, config.timeouts.lease) = (true, Duration::from_millis(lease as u64));
            }
            if arguments.value("no-lease").is_some_and(|nodes| ids(nodes).contains(&config.id)) {
                config.lease_reads = false;
            }
            config.keep_bytes = arguments.number("keep").unwrap_or(0);
            config.cache_bytes = arguments.number("cache").unwrap_or(config.cache_bytes);
            config.max_append_bytes = arguments.number("append").unwrap_or(config.max_append_bytes);
            config.max_inflight_appends = arguments.number("window").unwrap_or(config.max_inflight_appends);
            config.max_uncommitted_bytes =
                arguments.number("uncommitted").unwrap_or(config.max_uncommitted_bytes);
            if let Some(log) = arguments.number("log") {
                config.max_log_bytes = log;
            }
        });
        if let Some(leader) = arguments.value("leader") {
            self.run(&format!("campaign {leader}"));
            self.run("settle");
            self.lines.clear();
        }
    }

    fn nodes(&self, text: &str) -> Vec<NodeId> {
        if text == "all" { self.cluster.nodes.keys().copied().collect() } else { ids(text) }
    }

    fn request(&mut self, name: &str) -> u64 {
        let id = self.cluster.request();
        self.names.insert(id, name.into());
        id
    }

    /// Passes an input to a node, followed by a tick without elapsed time.
    fn step(&mut self, node: NodeId, input: Input) {
        self.cluster.step(node, input);
        self.cluster.step(node, Input::Tick { elapsed: Duration::ZERO });
        self.flush(node);
    }

    fn flush(&mut self, node: NodeId) {
        loop {
            let output = self.cluster.flush(node);
            self.lines.extend(show_output(node, &output, &self.names));
            // The requested chunks and entries have been read in the meantime.
            if output.snapshot_wanted.is_empty() && output.entries_wanted.is_empty() {
                break;
            }
        }
    }

    fn propose(&mut self, arguments: &Arguments<'_>) {
        let node = arguments.node(0);
        for text in &arguments.0[1..] {
            let id = self.request(text);
            self.cluster.step(node, Input::Propose { id, command: command(text) });
        }
        self.flush(node);
    }

    fn read(&mut self, arguments: &Arguments<'_>) {
        let (node, lease) = (arguments.node(0), arguments.has("lease"));
        let id = self.request(arguments.plain(1));
        let read = Input::Read { id, lease };
        if arguments.has("no-tick") {
            self.cluster.step(node, read);
            self.flush(node);
        } else {
            self.step(node, read);
        }
    }

    fn members(&mut self, arguments: &Arguments<'_>) {
        let voters = ids(arguments.plain(1)).into_iter().collect();
        let learners = arguments.value("learners").map(ids).unwrap_or_default().into_iter().collect();
        let id = self.request("change");
        self.step(arguments.node(0), Input::ProposeMembership { id, voters, learners });
    }

    /// Removes the selected messages from the network.
    fn take(&mut self, arguments: &Arguments<'_>) -> Vec<Envelope> {
        let matches = |envelope: &Envelope| {
            arguments.value("from").is_none_or(|from| ids(from).contains(&envelope.from))
                && arguments.value("to").is_none_or(|to| ids(to).contains(&envelope.to))
                && arguments.value("kind").is_none_or(|name| name == kind(&envelope.body))
        };
        let mut skip = arguments.number("skip").unwrap_or(0);
        let limit = arguments.number("first").unwrap_or(usize::MAX);
        let mut taken = Vec::new();
        for envelope in std::mem::take(&mut self.cluster.network) {
            let skipped = matches(&envelope) && skip > 0;
            skip -= usize::from(skipped);
            let is_taken = matches(&envelope) && !skipped && taken.len() < limit;
            if is_taken {
                taken.push(envelope.clone());
            }
            if !is_taken || arguments.has("keep") {
                self.cluster.network.push_back(envelope);
            }
        }
        taken
    }

    fn deliver(&mut self, arguments: &Arguments<'_>) {
        let taken = self.take(arguments);
        if taken.is_empty() {
            self.lines.push("no messages in flight".into());
        }
        for envelope in taken {
            let to = envelope.to;
            self.lines.push(show_envelope(&envelope));
            self.step(to, Input::Message(envelope));
        }
    }

    fn settle(&mut self, arguments: &Arguments<'_>) {
        let among: BTreeSet<NodeId> =
            self.nodes(arguments.value("among").unwrap_or("all")).into_iter().collect();
        let before = self.lines.len();
        for _ in 0..1000 {
            let mut moved = false;
            for envelope in std::mem::take(&mut self.cluster.network) {
                if among.contains(&envelope.from) && among.contains(&envelope.to) {
                    moved = true;
                    let to = envelope.to;
                    self.step(to, Input::Message(envelope));
                }
            }
            for node in &among {
                while self.cluster.persist_one(*node) {
                    moved = true;
                    self.flush(*node);
                }
            }
            if !moved {
                let is_result = |line: &String| {
                    !["writes", "sends", "applies", "stores", "fetches"]
                        .iter()
                        .any(|word| line.split_whitespace().nth(1) == Some(word))
                };
                let results: Vec<String> =
                    self.lines.split_off(before).into_iter().filter(is_result).collect();
                self.lines.extend(results);
                return;
            }
        }
        panic!("the shard does not settle");
    }
}

/// Runs a script and returns it with the actual output.
fn play(script: &str) -> String {
    let mut runner = Runner::new();
    let mut played = String::new();
    let mut commands = 0;
    let mut block: Vec<String> = Vec::new();
    let mut lines = script.lines();
    while let Some(line) = lines.next() {
        if line == "---" {
            while lines.next().is_some_and(|line| !line.is_empty()) {}
            played.push_str("---\n");
            let nothing = block.is_empty();
            for line in std::mem::take(&mut block) {
                played.push_str(&format!("{line}\n"));
            }
            played.push_str(if nothing { "(nothing)\n\n" } else { "\n" });
            commands = 0;
            continue;
        }
        played.push_str(&format!("{line}\n"));
        let text = line.split('#').next().unwrap_or_default().trim();
        if !text.is_empty() {
            commands += 1;
            if commands > 1 || block_has_more_commands(&lines) {
                block.push(format!("> {text}"));
            }
            runner.run(text);
            block.append(&mut runner.lines);
        }
    }
    assert!(block.is_empty(), "the last block of the script has no `---`");
    format!("{}\n", played.trim_end())
}

/// Whether another command follows in this block.
fn block_has_more_commands(rest: &std::str::Lines<'_>) -> bool {
    let mut ahead = rest.clone().take_while(|line| *line != "---");
    ahead.any(|line| !line.split('#').next().unwrap_or_default().trim().is_empty())
}

#[test]
fn scripts_have_the_expected_output() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/consensus/scripts");
    let rewrite = std::env::var_os("QUORATE_REWRITE").is_some();
    let entries = std::fs::read_dir(&directory).expect("the script directory is readable");
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("readable").path()).collect();
    paths.sort();
    let mut different = Vec::new();
    for path in &paths {
        let name = path.file_name().expect("a file").to_string_lossy().into_owned();
        let script = std::fs::read_to_string(path).expect("a readable script");
        println!("playing {name}");
        // A violated invariant in one script must not hide the results of the others.
        let played =
            catch_unwind(|| play(&script)).unwrap_or_else(|_| "an invariant was violated, see above".into());
        if rewrite {
            std::fs::write(path, &played).expect("a writable script");
        } else if played != script {
            let first = played.lines().zip(script.lines()).find(|(actual, expected)| actual != expected);
            println!("SCRIPT {name} has different output");
            different.push(format!("{name}: {first:#?}"));
        }
    }
    assert!(paths.len() >= 35, "found only {} scripts", paths.len());
    assert!(different.is_empty(), "scripts with different output (actual, expected): {different:#?}");
}
