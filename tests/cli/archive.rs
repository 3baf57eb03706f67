//! The archive in a directory: `backup --follow`, and the commands that list, check, read and restore it.
//!
//! The tests that are named after a report repeat failures of Gardener's etcd-backup-restore.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use common::wait::{block_until, with_details};
use common::{Cluster, Shell, binary, quorate, run, signal};
use quorate::logic::ids::NodeId;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

/// Returns a shell for lines with the arguments of `quorate`.
fn operator_of(cluster: &Cluster) -> Shell {
    Shell::new(command).at(cluster)
}

fn command(line: &str) -> Command {
    let mut command = quorate(&[], &Vec::from_iter(line.split(' ')));
    if !line.starts_with("check") && !line.contains("--follow") {
        command.args(["--timeout", "60s"]);
    }
    command
}

/// The commands for the backups in `b/`.
trait Operator {
    /// Returns a shell in the same directory that calls this cluster, with all permissions.
    fn at(&self, cluster: &Cluster) -> Shell;
    fn json(&self, line: &str) -> Value;
    fn start_follower(&self, options: &str) -> Follower;
    /// Starts a follower, and waits for its base.
    fn follow(&self) -> Follower;
    /// Sets a key, waits until the archive has it, and returns the time of that state.
    fn save(&self, key: &str, value: &str) -> String;
    fn lines(&self) -> Vec<Value>;
    /// Returns the files of the last line that have this extension, the oldest first.
    fn files(&self, extension: &str) -> Vec<PathBuf>;
}

impl Operator for Shell {
    fn at(&self, cluster: &Cluster) -> Shell {
        let shell = self.calling(&cluster.addresses);
        let Some(certificates) = &cluster.certificates else { return shell };
        shell.with("QUORATE_CERTIFICATES", certificates.node())
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json"))).expect("it is JSON")
    }

    fn start_follower(&self, options: &str) -> Follower {
        let log = NamedTempFile::new().expect("a file");
        let mut command = self.command(&format!("backup b/ --follow --json {options}"));
        let child = command.stdout(log.reopen().expect("it can be opened")).spawn().expect("it starts");
        Follower { child, log }
    }

    fn follow(&self) -> Follower {
        let follower = self.start_follower("--interval 20ms");
        follower.event("base", 0);
        follower
    }

    fn save(&self, key: &str, value: &str) -> String {
        self.run(&format!("put {key} {value}"));
        let get = || self.attempt(&format!("get {key} --backup b/"));
        block_until(with_details(format!("{key} in the archive"), || format!("{:?}", get())), || {
            get().1 == value
        });
        text(&self.json("check b/ --latest")["time"])
    }

    fn lines(&self) -> Vec<Value> {
        list(&self.json("backup b/ --list")["lines"])
    }

    fn files(&self, extension: &str) -> Vec<PathBuf> {
        let line = self.path(text(&self.lines().last().expect("a line")["line"]));
        let paths = fs::read_dir(line).expect("it can be listed").map(|it| it.expect("an entry").path());
        let mut files =
            Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|it| it == extension)));
        files.sort();
        files
    }
}

/// A running `backup --follow`.
struct Follower {
    child: Child,
    log: NamedTempFile,
}

impl Follower {
    fn log(&self) -> String {
        fs::read_to_string(self.log.path()).expect("it can be read")
    }

    /// Waits for an event of this kind, skipping the first `earlier` such events.
    fn event(&self, kind: &str, earlier: usize) -> Value {
        let find = || {
            let log = self.log();
            let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            events.filter(|event| event["event"] == kind).nth(earlier)
        };
        block_until(with_details(format!("the event {kind}"), || self.log()), || find().is_some());
        find().expect("it was found")
    }

    fn stop(mut self) {
        signal(self.child.id(), libc::SIGTERM);
        assert_eq!(self.child.wait().expect("it ends").code(), Some(0), "{}", self.log());
        self.event("stopped", 0);
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a text")).to_owned()
}

fn list(value: &Value) -> Vec<Value> {
    value.as_array().unwrap_or_else(|| panic!("{value} is not a list")).clone()
}

fn name(file: &Path) -> &str {
    file.file_name().and_then(|name| name.to_str()).expect("a name")
}

/// Returns the start and the end of a file of changes, each as the sum of the revisions of all shards.
fn revisions(file: &Path) -> (u64, u64) {
    let number =
        |at| name(file).split(['-', '_', '.']).nth(at).and_then(|it| it.parse().ok()).expect("a number");
    (number(1), number(3))
}

/// Returns the `--at` options that a message advises.
fn advice(message: &str) -> Vec<&str> {
    message.split('`').filter(|part| part.starts_with("--at ")).collect()
}

/// Stops a cluster of one node, and starts it again without its data.
async fn found_again(cluster: &mut Cluster) {
    cluster.kill_node(NodeId(1));
    fs::remove_dir_all(cluster.data_dir(NodeId(1))).expect("the directory can be deleted");
    cluster.start_node(NodeId(1));
    cluster.settled(&cluster.client().await).await;
}

/// Makes the history lose a change that the follower has not read, and waits for the next base.
fn lose_a_change(operator: &Shell, follower: &Follower) -> Value {
    signal(follower.child.id(), libc::SIGSTOP);
    // A request that is on its way may still read the first change.
    (0..3).for_each(|_| drop(operator.run("put k lost")));
    operator.run(&format!("compact {}", operator.json("get k")["modified"]));
    // The node keeps compacted changes for eight seconds.
    std::thread::sleep(Duration::from_secs(12));
    signal(follower.child.id(), libc::SIGCONT);
    follower.event("base", 1)
}

/// Runs `work` while another thread repeats a command.
fn under_load<T>(operator: &Shell, line: &str, work: impl FnOnce() -> T) -> T {
    struct Done<'a>(&'a AtomicBool);
    impl Drop for Done<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                operator.run(line);
            }
        });
        let _done = Done(&is_done);
        work()
    })
}

#[tokio::test]
async fn a_follower_that_moves_to_an_older_copy_fills_in_the_times_that_the_copy_lacks() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    let follower = operator.follow();
    operator.save("config", "first");
    follower.stop();
    common::succeed(Command::new("cp").args(["-r", "b", "copy"]).current_dir(operator.dir()));
    let follower = operator.start_follower("--interval 20ms");
    let second = operator.save("config", "second");
    operator.save("config", "third");
    follower.stop();

    fs::remove_dir_all(operator.path("b")).expect("it can be deleted");
    fs::rename(operator.path("copy"), operator.path("b")).expect("it can be moved");
    let _follower = operator.start_follower("--interval 20ms");
    operator.save("config", "fourth");
    assert_eq!(operator.run(&format!("get config --backup b/ --at {second}")), "second");
}

#[tokio::test]
async fn an_idle_follower_shows_that_it_is_at_work_and_keeps_a_drill_out() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    let follower = operator.follow();
    let saved = operator.save("config", "production");
    let line = operator.lines().remove(0);
    assert_eq!(line["id"], operator.json("status")["id"]);
    block_until("a later time", || text(&operator.json("check b/ --latest")["time"]) > saved);
    let later = text(&operator.json("check b/ --latest")["time"]);
    let (value, messages) = operator.outputs(&format!("get config --backup b/ --at {later}"));
    assert!(value == "production" && !messages.contains("warning"), "{value} {messages}");

    let other = Cluster::start_without_launcher(1, "").await;
    let drill = operator.at(&other);
    drill.run("restore b/ --latest");
    let status = drill.json("status");
    assert!(status["id"] != line["id"] && status["source"]["id"] == line["id"], "{status}");
    drill.run("put config drill");
    // The interval is how long the drill waits for a sign of life.
    drill.fails("backup b/ --follow --interval 1m", 1, "is alive and is saved to");
    assert_eq!((operator.lines().len(), &*operator.run("get config --backup b/")), (1, "production"));

    // The drill gets in while the follower of production is down.
    follower.stop();
    drill.follow().stop();
    let _follower = operator.start_follower("--interval 20ms");
    operator.run("del config");
    block_until("the two lines to overlap", || operator.attempt("check b/").0 == Some(1));
    operator.fails("get config --backup b/", 1, "several clusters");
    operator.run("undo config --backup b/ --yes");
    assert_eq!(operator.run("get config"), "production");
}

#[tokio::test]
async fn a_drill_of_another_name_is_not_chosen_while_production_has_no_follower() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    let follower = operator.follow();
    operator.save("config", "production");
    follower.stop();
    cluster.reconfigure("[cluster]\nid = \"", "[cluster]\nid = \"drill-");
    found_again(&mut cluster).await;
    operator.run("restore b/ --latest");
    operator.run("put config drill");
    operator.follow().stop();
    let of_drill = text(&operator.lines()[1]["bases"][0]["time"]);
    operator.fails("get config --backup b/", 1, "several clusters");
    operator.fails(&format!("get config --backup b/ --at {of_drill}"), 1, "several clusters");
}

#[tokio::test]
async fn after_a_restore_a_revision_is_found_in_its_line_and_a_time_between_the_lines_is_refused() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    let follower = operator.follow();
    let good = operator.save("config", "good");
    operator.save("config", "mistake");
    let revision = operator.json("get config")["modified"].clone();
    follower.stop();
    found_again(&mut cluster).await;
    operator.run(&format!("restore b/ --at {good}"));
    let between = chrono::DateTime::<chrono::Utc>::from(std::time::SystemTime::now());
    let between = between.to_rfc3339_opts(chrono::SecondsFormat::Millis, true);
    let follower = operator.follow();
    operator.save("config", "later");
    follower.stop();

    let refusal =
        operator.fails(&format!("get config --backup b/ --at {between}"), 1, "no follower was at work");
    assert!(operator.lines().iter().all(|line| refusal.contains(&text(&line["line"]))), "{refusal}");
    found_again(&mut cluster).await;
    operator.run(&format!("restore b/ --before {revision}"));
    assert_eq!(operator.run("get config"), "good");
}

#[tokio::test]
async fn a_line_goes_on_after_an_age_rule_has_deleted_the_id_of_the_archive() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    let follower = operator.follow();
    operator.save("config", "first");
    follower.stop();
    fs::remove_file(operator.path("b/archive/id")).expect("it can be deleted");
    let follower = operator.start_follower("--interval 20ms");
    assert_eq!(follower.event("following", 0)["new"], false);
    operator.save("config", "second");
}

#[tokio::test]
async fn each_saved_time_is_read_and_restored_to_another_number_of_shards() {
    let cluster = Cluster::start_sharded(4, &[1], "").await;
    let operator = operator_of(&cluster);
    (0..8).for_each(|key| drop(operator.run(&format!("put app/{key} old"))));
    let follower = operator.follow();
    let first = operator.save("app/0", "first");
    let before_mistake = operator.run("range");
    operator.save("app/1", "mistake");
    operator.run("del app/2");
    operator.save("app/8", "last");
    follower.stop();

    assert_eq!(operator.run(&format!("range --backup b/ --at {first}")), before_mistake);
    assert_eq!(operator.run("range --backup b/ --json"), operator.run("range --json"));
    // A time that is pasted without quotes arrives as two arguments.
    assert_eq!(operator.run(&format!("get app/1 --backup b/ --at {}", first.replace('T', " "))), "old");
    operator.fails("get app/2 --backup b/", 1, "no such key");
    let refusal = operator.fails("get app/8 --backup b/ --at now", 1, "no follower was at work after");
    assert_eq!(operator.run(&format!("get app/8 --backup b/ {}", advice(&refusal)[0])), "last");
    let refusal = operator.fails("get app/0 --backup b/ --at 3d", 1, "begins later");
    assert_eq!(operator.run(&format!("get app/0 --backup b/ {}", advice(&refusal)[0])), "old");
    operator.fails("restore b/ --at 2099-01-01", 2, "in the future");

    let listed = operator.run("backup b/ --list");
    assert!(!listed.contains("has no backups") && listed.contains("  base  "), "{listed}");
    let period = listed.lines().find_map(|line| line.strip_prefix("  restores  ")?.split_once(" to "));
    let (from, to) = period.expect("a period");
    for time in [from, to] {
        let (_, stderr) = operator.outputs(&format!("range --backup b/ --at {time}"));
        assert!(!stderr.contains("warning"), "{stderr}");
    }
    let mode = |path: &Path| fs::metadata(path).expect("it exists").permissions().mode() & 0o777;
    assert_eq!([mode(&operator.path("b")), mode(&operator.files("changes")[0])], [0o700, 0o600]);

    let history = operator.run("history app/1 --verbose --limit 1 --json");
    let change: Value = serde_json::from_str(history.lines().next().expect("a change")).expect("it is JSON");
    let (shard, revision) = (change["shard"].to_string(), &operator.json("get app/1")["modified"]);
    let smaller = Cluster::start_sharded(2, &[1], "").await;
    let other = operator.at(&smaller);
    other.fails(&format!("restore b/ --before {revision}"), 2, "SHARD:");
    other.fails("restore b/ --before 1:999", 1, "no revision 999");
    assert_eq!(other.json("restore b/ --latest --check")["done"], false);
    let restored = other.json(&format!("restore b/ --before {shard}:{revision}"));
    assert_eq!(restored["revisions"][&shard], revision.as_u64().expect("a number") - 1);
    assert_eq!(other.run("range"), before_mistake);

    operator.run(&format!("restore b/ --at {first} --prefix app/ --yes"));
    assert_eq!([operator.run("get app/2"), operator.run("get app/1")], ["old", "mistake"]);
}

#[tokio::test]
async fn a_bad_file_is_named_before_anything_is_written_and_earlier_times_restore() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    let follower = operator.follow();
    let early = operator.save("k", "early");
    let base = operator.path(text(&lose_a_change(&operator, &follower)["file"]));
    operator.save("k", "good");
    operator.save("k", "bad");
    let revision = operator.json("get k")["modified"].as_u64().expect("a number");
    operator.save("k", "last");
    follower.stop();
    let changes = operator.files("changes").into_iter().find(|it| revisions(it) == (revision - 1, revision));
    let changes = changes.expect("the change has a file");
    assert_eq!(operator.json("check b/")["good"], true);

    found_again(&mut cluster).await;
    for file in [&changes, &base] {
        let good = fs::read(file).expect("it can be read");
        let mut flipped = good.clone();
        flipped[good.len() / 2] ^= 1;
        for content in [None, Some(&good[..good.len() - 1]), Some(&good[..0]), Some(&flipped[..])] {
            content
                .map_or_else(|| fs::remove_file(file), |it| fs::write(file, it))
                .expect("it can be changed");
            let named =
                format!("{} is {}", name(file), if content.is_some() { "damaged" } else { "missing" });
            let (report, _) = operator.ends("check b/", 65);
            assert!(report.contains(&named) && report.contains("  restores  "), "{named}\n{report}");
            operator.fails("check b/ --latest", 65, &named);
            let refusal = operator.fails("restore b/ --latest", 65, &named);
            assert_eq!(operator.run("range --count"), "0\n");
            assert_eq!(operator.json(&format!("restore b/ --at {early} --check"))["keys"], 1);
            if *file == changes {
                assert_eq!(operator.run(&format!("get k --backup b/ {}", advice(&refusal)[0])), "good");
            }
            fs::write(file, &good).expect("it can be written");
        }
    }
    fs::remove_file(base).expect("it can be deleted");
    operator.run(&format!("restore b/ --at {early}"));
    assert_eq!(operator.run("get k"), "early");
}

#[tokio::test]
async fn report_1045_a_lease_of_the_base_that_has_expired_drops_no_change() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    let lease = operator.run("lease grant 5s").trim().to_owned();
    let (follower, alive) = under_load(&operator, &format!("lease renew {lease}"), || {
        operator.run(&format!("put leased first --lease {lease}"));
        let follower = operator.follow();
        operator.run(&format!("put leased second --lease {lease}"));
        operator.run(&format!("put another first --lease {lease}"));
        (follower, operator.save("permanent", "first"))
    });
    block_until("the lease to expire", || operator.run("range --count") == "1\n");
    operator.save("permanent", "second");
    follower.stop();

    assert_eq!(operator.run("range --backup b/"), "permanent\tsecond\n");
    let saved = operator.run(&format!("range --backup b/ --at {alive}"));
    assert_eq!(saved, "another\tfirst\nleased\tsecond\npermanent\tfirst\n");
    found_again(&mut cluster).await;
    assert_eq!(operator.json(&format!("restore b/ --at {alive}"))["keys"], 3);
    block_until("the restored lease to expire", || operator.run("range") == "permanent\tfirst\n");
}

#[tokio::test]
async fn report_1044_a_base_that_is_taken_under_load_has_the_revision_in_its_name() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    operator.run("append log x");
    let follower = under_load(&operator, "append log x", || {
        let follower = operator.follow();
        block_until("later changes", || operator.files("changes").len() > 3);
        follower
    });
    follower.stop();
    let base = &operator.files("backup")[0];
    let revision = name(base).split(['-', '_']).nth(1).expect("a revision");
    assert_eq!(
        operator.json(&format!("get log --backup {}", base.display()))["modified"].to_string(),
        revision
    );
    assert_eq!(operator.json("get log --backup b/"), operator.json("get log"));
}

#[tokio::test]
async fn report_1043_a_change_of_leader_and_files_that_overlap_repeat_no_change() {
    let mut cluster = Cluster::start_without_launcher(3, "").await;
    let operator = operator_of(&cluster);
    let follower = operator.follow();
    for step in 0..4 {
        if step == 2 {
            let leader = cluster.leader(&cluster.client().await).await;
            cluster.kill_node(leader);
        }
        operator.run("append log x");
        operator.save("step", &step.to_string());
    }
    follower.stop();
    let changes = operator.json("check b/")["lines"][0]["changes"].clone();

    // Extend each file with the changes of the next file, so that the files overlap as if two followers wrote them.
    let files = operator.files("changes");
    for pair in files.windows(2) {
        let [one, next] = [&pair[0], &pair[1]].map(|file| fs::read(file).expect("it can be read"));
        let points = next.splitn(2, |byte| *byte == b'\n').nth(1).expect("a line with the format");
        let [(from, _), (_, to)] = [0, 1].map(|at| name(&pair[at]).split_once('_').expect("two positions"));
        fs::write(pair[0].with_file_name(format!("{from}_{to}")), [&one, points].concat())
            .expect("it is written");
    }
    files.iter().for_each(|file| fs::remove_file(file).expect("it can be deleted"));
    assert_eq!([&operator.json("check b/")["lines"][0]["changes"], &changes], [8, 8]);
    assert_eq!(operator.run("range --backup b/ --json"), operator.run("range --json"));
}

#[tokio::test]
async fn report_599_a_compaction_leaves_a_recorded_gap_and_the_archive_goes_on() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    let follower = operator.follow();
    operator.save("k", "before");
    lose_a_change(&operator, &follower);
    follower.event("lost", 0);
    operator.save("k", "after");
    follower.stop();

    let gaps = list(&operator.lines()[0]["gaps"]);
    let gap = gaps.iter().find(|gap| gap["cause"] == "lost").expect("a gap");
    let ms = |end| chrono::DateTime::parse_from_rfc3339(&text(&gap[end])).expect("a time").timestamp_millis();
    let middle = chrono::DateTime::from_timestamp_millis(ms("from").midpoint(ms("to"))).expect("a time");
    let middle = middle.to_rfc3339_opts(chrono::SecondsFormat::Millis, true);
    let refusal = operator.fails(&format!("restore b/ --at {middle}"), 1, "history lost changes");
    let ends =
        Vec::from_iter(advice(&refusal).iter().map(|at| operator.run(&format!("get k --backup b/ {at}"))));
    assert_eq!(ends, ["before", "lost"]);
    assert_eq!(operator.json("check b/")["good"], true);
}

#[tokio::test]
async fn report_283_no_file_ends_within_a_transaction() {
    let cluster = Cluster::start_sharded(4, &[1], "").await;
    let operator = operator_of(&cluster);
    let transfer = (0..8).map(|account| format!("incr account/{account} {}\n", [1, -1][account % 2]));
    fs::write(operator.path("transfer"), transfer.collect::<String>()).expect("it can be written");
    operator.run("batch transfer");
    let follower = operator.follow();
    under_load(&operator, "batch transfer", || block_until("files", || operator.files("changes").len() > 12));
    follower.stop();

    let mut amounts = Vec::new();
    let begins = text(&operator.lines()[0]["periods"][0]["from"]);
    for file in operator.files("changes") {
        let end_ms = name(&file).split(['-', '_']).nth(2).and_then(|it| it.parse().ok()).expect("a time");
        let end = chrono::DateTime::from_timestamp_millis(end_ms).expect("a time");
        let end = end.to_rfc3339_opts(chrono::SecondsFormat::Millis, true);
        // The first base may be of a later point than the first file.
        if end < begins {
            continue;
        }
        let listed = operator.run(&format!("range --backup b/ --at {end}"));
        let values =
            Vec::from_iter(listed.lines().filter_map(|line| line.split_once('\t')?.1.parse::<i64>().ok()));
        assert_eq!(values, [values[0], -values[0]].repeat(4), "{end}");
        amounts.push(values[0]);
    }
    assert!(amounts.is_sorted() && amounts.first() < amounts.last(), "{amounts:?}");
}

/// `benches/backups` measures the time and the memory.
#[tokio::test]
async fn report_druid_132_many_files_of_changes_are_restored_one_at_a_time() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    let follower = operator.follow();
    under_load(&operator, "incr counter", || block_until("files", || operator.files("changes").len() > 60));
    follower.stop();
    let counter = operator.run("get counter");

    found_again(&mut cluster).await;
    let script = "ulimit -n 40 && exec \"$0\" restore b/ --latest --timeout 60s --endpoints \"$1\"";
    let mut restore = Command::new("sh");
    restore.args(["-c", script]).arg(binary()).arg(&cluster.addresses[0]).current_dir(operator.dir());
    let (code, _, stderr) = run(&mut restore);
    assert_eq!((code, operator.run("get counter")), (Some(0), counter), "{stderr}");
}

#[tokio::test]
async fn a_follower_outlasts_two_disasters_and_never_confuses_the_restore() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    operator.run("put k backed-up");
    operator.run("backup b/");
    let follower = operator.follow();
    let first = operator.save("k", "first");

    for (disaster, (lost, next)) in [("first", "second"), ("second", "third")].into_iter().enumerate() {
        found_again(&mut cluster).await;
        follower.event("awaiting_data", disaster);
        let restored = operator.json("restore b/ --latest");
        assert_eq!(restored["warnings"].to_string().contains("1 other line"), disaster == 1, "{restored}");
        assert_eq!(operator.run("get k"), lost);
        follower.event("base", disaster + 1);
        operator.save("k", next);
    }
    assert_eq!(operator.run(&format!("get k --backup b/ --at {first}")), "first");

    // An application fills a new cluster with its defaults before the operator has restored it.
    found_again(&mut cluster).await;
    operator.run("put k default");
    follower.event("base", 3);
    follower.stop();
    let precious = text(&operator.lines()[2]["line"]);
    operator.fails("restore b/ --latest", 1, &precious);
    assert_eq!(operator.run(&format!("get k --backup {precious}")), "third");
    assert_eq!(list(&operator.json(&format!("check {precious}"))["lines"]).len(), 1);
}

#[tokio::test]
async fn a_second_follower_takes_over_after_a_stop_and_after_a_kill() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    let first = operator.follow();
    let second = operator.start_follower("--interval 20ms");
    second.event("standby", 0);
    operator.save("a", "1");
    first.stop();
    assert_eq!(second.event("following", 0)["new"], false);
    operator.save("b", "2");

    let line = operator.path(text(&operator.lines()[0]["line"]));
    let [old, recent] = [".unfinished-old", ".unfinished-recent"].map(|name| line.join(name));
    File::create(&old).and_then(|file| file.set_modified(UNIX_EPOCH)).expect("it can be created");
    File::create(&recent).expect("it can be created");
    let third = operator.start_follower("--interval 20ms");
    third.event("standby", 0);
    drop(second);
    operator.save("c", "3");
    third.stop();
    assert_eq!(operator.run("range --backup b/"), "a\t1\nb\t2\nc\t3\n");
    assert_eq!((operator.lines().len(), old.exists(), recent.exists()), (1, false, true));
    assert_eq!(operator.json("check b/")["lines"][0]["changes"], 3);
    std::fs::rename(operator.path("b/archive"), operator.path("moved")).expect("it can be renamed");
    assert_eq!(operator.run("range --backup moved/"), "a\t1\nb\t2\nc\t3\n");
}

#[tokio::test]
async fn ordinary_backups_and_the_archive_leave_each_other_alone_and_the_later_is_the_latest() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    operator.run("put k first");
    let oldest = text(&operator.json("backup b/ --keep 1")["file"]);
    operator.fails("restore b/ --at 1s", 1, oldest.trim_start_matches("b/"));
    assert_eq!(operator.run("get k --backup b/"), "first");

    let follower = operator.follow();
    let second = operator.save("k", "second");
    assert_eq!(operator.json("backup b/ --keep 1")["deleted"], json!([oldest]));
    operator.save("k", "third");
    follower.stop();
    assert_eq!(operator.run(&format!("get k --backup b/ --at {second}")), "second");
    assert_eq!(operator.json("check b/ --latest")["line"], operator.lines()[0]["line"]);

    operator.run("put k fourth");
    let newest = text(&operator.json("backup b/ --keep 1")["file"]);
    assert_eq!(operator.json("check b/ --latest")["file"], *newest);
    let checked = operator.json("check b/");
    assert_eq!([&checked["backups"][0]["good"], &checked["lines"][0]["good"]], [true, true]);
    fs::write(operator.path(&newest), "quorate backup 3\n").expect("it can be written");
    let (report, _) = operator.ends("check b/", 65);
    assert!(
        report.lines().any(|line| line.starts_with(&newest) && line.contains("invalid backup")),
        "{report}"
    );
    fs::remove_file(operator.path(&newest)).expect("it can be deleted");

    // Neither the name nor the revisions distinguish the new cluster from the old one.
    found_again(&mut cluster).await;
    (0..5).for_each(|_| drop(operator.run("put k default")));
    operator.run("backup b/ --keep 1");
    let refusal = operator.fails("restore b/ --latest", 1, "different clusters");
    assert!(refusal.contains(&text(&operator.lines()[0]["line"])), "{refusal}");
}

#[tokio::test]
async fn a_restore_has_the_users_and_leases_of_its_time() {
    let cluster = Cluster::start_secure(1, "");
    let operator = operator_of(&cluster);
    cluster.add_user("early", &["--read", "app/"]);
    let follower = operator.follow();
    let token = cluster.add_user("alice", &["--read", "app/"]);
    let lease = operator.run("lease grant 1h").trim().to_owned();
    let unused = operator.run("lease grant 1h").trim().to_owned();
    operator.run(&format!("put app/leased here --lease {lease}"));
    operator.save("app/k", "first");
    let time = operator.save("app/k", "second");
    operator.run(&format!("lease revoke {lease}"));
    operator.run("user remove alice");
    cluster.add_user("bob", &["--read", "app/"]);
    operator.save("app/k", "third");
    follower.stop();

    let new = Cluster::start_secure(1, "");
    let other = operator.at(&new);
    other.run(&format!("restore b/ --at {time} --old-users"));
    let users = other.run("user list");
    assert_eq!(["early", "alice", "bob"].map(|name| users.contains(name)), [true, true, false], "{users}");
    let authority = new.certificates.as_ref().expect("it uses TLS").node().join("ca.crt");
    let mut as_alice = other.command("get app/leased");
    assert_eq!(run(as_alice.env("QUORATE_CERTIFICATES", authority).env("QUORATE_TOKEN", token)).1, "here");
    other.run(&format!("lease show {unused}"));
    other.run(&format!("lease revoke {lease}"));
    assert_eq!(other.run("range"), "app/k\tsecond\n");
}

#[tokio::test]
async fn the_latest_state_warns_of_a_fall_and_the_period_of_keep_for_is_pruned() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    (0..4).for_each(|key| drop(operator.run(&format!("put app/{key} precious"))));
    let follower = operator.follow();
    let full = operator.save("k", "first");
    operator.run("del --prefix app/");
    operator.save("k", "second");
    follower.stop();
    let warnings = operator.json("check b/ --latest")["warnings"].to_string();
    assert!(warnings.contains("fell to half or less: this state has 1 key"), "{warnings}");

    let follower = operator.start_follower("--interval 100ms --keep-for 1s");
    // The first base stays until a later one is older than the period.
    (0..).map(|earlier| follower.event("pruned", earlier)).find(|event| text(&event["from"]) > full);
    operator.run("put k third");
    follower.stop();
    assert_eq!(operator.run("get k --backup b/"), "third");
    operator.fails(&format!("restore b/ --at {full}"), 1, "begins later");
}

#[tokio::test]
async fn a_follower_waits_for_its_cluster_and_says_if_changes_stay_unsaved() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    cluster.kill_node(NodeId(1));
    let [stopped, mut follower] = [(); 2].map(|()| operator.start_follower("--interval 20ms --timeout 1s"));
    stopped.event("failing", 0);
    stopped.stop();
    follower.event("failing", 0);
    cluster.start_node(NodeId(1));
    follower.event("base", 0);
    operator.save("k", "saved");

    let line = operator.path(text(&operator.lines()[0]["line"]).trim_end_matches('/'));
    signal(follower.child.id(), libc::SIGSTOP);
    fs::rename(&line, operator.path("away")).and_then(|()| fs::write(&line, "")).expect("it can be replaced");
    signal(follower.child.id(), libc::SIGCONT);
    operator.run("put k unsaved");
    block_until("the writer to fail", || follower.log().contains("\"writer\""));
    // The second signal ends the wait for the store.
    block_until("the follower to end", || {
        signal(follower.child.id(), libc::SIGINT);
        follower.child.try_wait().expect("it can be asked").is_some()
    });
    assert_eq!(follower.child.wait().expect("it has ended").code(), Some(3));
    assert!(follower.log().contains("stopped before the last changes were saved"), "{}", follower.log());
}

#[tokio::test]
async fn a_follower_that_stops_without_its_cluster_does_not_report_success() {
    let mut cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    let mut follower = operator.start_follower("--interval 20ms --timeout 1s");
    follower.event("base", 0);
    signal(follower.child.id(), libc::SIGSTOP);
    operator.run("put k unsaved");
    cluster.kill_node(NodeId(1));
    signal(follower.child.id(), libc::SIGCONT);
    signal(follower.child.id(), libc::SIGTERM);
    assert_eq!(follower.child.wait().expect("it ends").code(), Some(3), "{}", follower.log());
}

#[tokio::test]
async fn an_archive_that_was_deleted_is_reported_and_written_again() {
    let cluster = Cluster::start_without_launcher(1, "").await;
    let operator = operator_of(&cluster);
    // A follower that is stopped at once still saves its base.
    let follower = operator.start_follower("--interval 20ms");
    follower.event("following", 0);
    operator.run("put k first");
    block_until("a file", || operator.attempt("backup b/ --list").1.contains("line-"));
    follower.stop();
    operator.run("check b/");
    operator.files("backup").iter().for_each(|base| fs::remove_file(base).expect("it can be deleted"));
    assert_ne!(operator.attempt("check b/").0, Some(0));

    // The keeper lists the line twice in this period.
    let follower = operator.start_follower("--interval 20ms --keep-for 4s");
    follower.event("base", 0);
    let line = operator.lines().remove(0);
    fs::rename(operator.path("b/archive"), operator.path("away")).expect("it can be moved");
    block_until(with_details("a warning", || follower.log()), || {
        follower.log().contains("has lost its bases")
    });
    follower.event("base", 1);
    follower.stop();
    assert_eq!(operator.run("get k --backup b/"), "first");
    let follower = operator.start_follower("--interval 20ms");
    assert_eq!(follower.event("following", 0)["line"], line["line"]);
    assert_eq!(operator.lines()[0]["cluster"], line["cluster"]);
}

#[test]
fn options_that_do_not_fit_an_archive_are_refused() {
    let reserved = common::Reserved::addresses(1);
    let operator = Shell::new(command).calling(&reserved.addresses);
    for (line, text) in [
        ("backup monday.backup --follow", "--follow needs a directory"),
        ("backup - --follow", "--follow needs a directory"),
        ("backup b/archive/line-1-00ff/ --follow", "one line of an archive"),
        ("backup b/ --follow --keep 3", "--keep"),
        ("backup b/ --follow --stale", "--stale"),
        ("backup b/ --follow --list", "--list"),
        ("backup b/ --follow --shard 1", "leave out --shard"),
        ("backup b/ --follow --interval 0s", "between 10ms and 1h"),
        ("backup b/ --follow --keep-for 0s", "at least 1s"),
        ("backup b/ --follow --keep-for 7", "--keep-for"),
        ("backup b/ --follow --keep-for 5s --interval 1m", "shorter than --interval"),
        ("backup b/ --keep-for 7d", "--follow"),
        ("backup b/ --keep 3 --keep-for 7d", "--keep-for"),
        ("restore monday.backup --at 3d", "--at needs a directory"),
        ("restore b/ --at 1:7", "use --before"),
        ("restore b/ --at 3d --latest", "--latest"),
        ("get k --at 3d", "--backup DIR/"),
        ("get k --at 3d --backup monday.backup", "only one state"),
        ("range --at 42 --backup b/", "takes a time"),
    ] {
        operator.fails(line, 2, text);
    }
    assert!(!operator.path("b").exists());
}

#[test]
fn a_restore_keeps_the_revocations_that_the_archive_knows() {
    let cluster = Cluster::start(1, "");
    let shell = operator_of(&cluster);
    let token = |line: &str| shell.run(line).trim().to_owned();
    let old_root = token("user add root --admin");
    let [leaked, removed, demoted] =
        ["app", "gone", "demoted"].map(|name| token(&format!("user add {name} --write {name}/")));
    for line in ["role add all", "role grant all read k", "user grant demoted all"] {
        shell.run(line);
    }
    let follower = shell.follow();
    let time = shell.save("k", "good");
    shell.run("backup b/by-hand.backup");
    let saved = std::time::Instant::now();
    let [root, rotated] = ["root", "app"].map(|name| token(&format!("user rotate {name}")));
    for line in ["user remove gone", "user revoke demoted all"] {
        shell.run(line);
    }
    let intruder = token("user add intruder --admin");
    // The date of a backup has whole seconds.
    block_until("the next second", || saved.elapsed().as_secs() >= 1);
    shell.save("k", "damaged");
    follower.stop();

    for source in
        [format!("b/ --at {time}"), "b/by-hand.backup".to_owned(), format!("b/ --at {time} --old-users")]
    {
        let new = Cluster::start(1, "");
        let shell = shell.at(&new);
        // The operator still has its present token in its environment.
        let (_, warnings) = shell.with("QUORATE_TOKEN", &root).outputs(&format!("restore {source}"));
        let may = |token: &str, line: &str| shell.with("QUORATE_TOKEN", token).attempt(line).0 == Some(0);
        let is_old = source.contains("--old-users");
        let revoked = [
            may(&old_root, "get k"),
            may(&leaked, "put app/k 1"),
            may(&removed, "put gone/k 1"),
            may(&demoted, "get k"),
        ];
        assert_eq!(revoked, [is_old; 4], "{source}: {warnings}");
        assert_eq!([may(&root, "get k"), may(&rotated, "put app/k 1")], [!is_old; 2], "{source}");
        assert!(may(&demoted, "put demoted/k 1") && !may(&intruder, "get k"), "{source}");
        assert!(
            ["root", "app", "gone", "demoted"]
                .iter()
                .all(|name| warnings.contains(&format!("{name:?}")) != is_old),
            "{warnings}"
        );
        assert_eq!(shell.run("get k"), "good");
        shell.with("QUORATE_TOKEN", "mistyped").fails(&format!("restore {source}"), 1, "invalid token");
    }
}
