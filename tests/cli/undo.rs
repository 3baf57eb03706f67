//! `quorate history`, `quorate undo`, and the commands that take keys from a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::FromRawFd;
use std::process::Stdio;
use std::ptr::null_mut;
use std::time::Duration;

use common::shell::bash;
use common::wait::block_until;
use common::{Cluster, QUICK_FAILOVER, Shell, project_file};
use futures_util::future::try_join_all;
use quorate::client::{Op, Range, WatchOptions};
use quorate::{Client, ClientOptions};
use serde_json::{Value, json};

/// Returns a shell in an empty directory, in which `quorate` calls the cluster without a token.
pub(crate) fn shell_of(cluster: &Cluster) -> Shell {
    Shell::new(bash).calling(&cluster.addresses).with("QUORATE_TOKEN", "")
}

/// Adds users with these options, enables authentication, and returns a shell for each user.
pub(crate) fn shells_of_users<const N: usize>(cluster: &Cluster, users: [&str; N]) -> [Shell; N] {
    let shell = shell_of(cluster);
    let tokens = users.map(|user| shell.run(&format!("quorate user add {user}")).trim().to_owned());
    shell.run("quorate user logins on");
    tokens.map(|token| shell.with("QUORATE_TOKEN", token))
}

/// Connects a client with the endpoints and the token of a shell.
async fn client_of(shell: &Shell) -> Client {
    let mut options = ClientOptions::new(shell.variable("QUORATE_ENDPOINTS").split(','));
    options.token = shell.variable("QUORATE_TOKEN").into();
    options.deadline = Some(Duration::from_secs(60));
    Client::connect(options).await.expect("the client starts")
}

pub(crate) trait ShellExt {
    /// Runs a line, which must exit with 6 if it warns that its answer may lack a part, and otherwise with 0.
    fn answer(&self, line: &str) -> (String, String);
    fn json(&self, line: &str) -> Vec<Value>;
    /// Returns the last object of a plan.
    fn report(&self, line: &str) -> Value {
        self.json(line).pop().expect("a report")
    }
    /// Runs a script with standard input and standard error on a terminal. Returns what the terminal has shown.
    fn on_terminal(&self, script: &str, typed: &str) -> String;
}

impl ShellExt for Shell {
    #[track_caller]
    fn answer(&self, line: &str) -> (String, String) {
        let (code, stdout, stderr) = self.attempt(line);
        let doubts =
            ["changes may be missing", "may be incomplete", "only a part of", "later changes are missing"];
        let is_incomplete = doubts.iter().any(|doubt| stderr.contains(doubt));
        assert_eq!(code, Some(if is_incomplete { 6 } else { 0 }), "{line}\n{stdout}{stderr}");
        (stdout, stderr)
    }

    fn json(&self, line: &str) -> Vec<Value> {
        self.answer(&format!("{line} --json"))
            .0
            .lines()
            .map(|line| serde_json::from_str(line).expect("JSON"))
            .collect()
    }

    fn on_terminal(&self, script: &str, typed: &str) -> String {
        let mut descriptors = [0; 2];
        let [keyboard, terminal] = &mut descriptors;
        // SAFETY: the pointers are valid or null, and nothing else owns the new descriptors.
        let [mut keyboard, terminal] = unsafe {
            assert_eq!(libc::openpty(keyboard, terminal, null_mut(), null_mut(), null_mut()), 0);
            descriptors.map(|descriptor| File::from_raw_fd(descriptor))
        };
        keyboard.write_all(typed.as_bytes()).expect("the terminal is open");
        let mut command = self.command(&format!("{script} || true; echo >&2; echo FINISHED >&2"));
        command
            .env("TERM", "dumb")
            .stdin(terminal.try_clone().expect("a second descriptor"))
            .stderr(terminal);
        command.output().expect("the shell starts");
        let lines = BufReader::new(keyboard).lines().map(|line| line.expect("the terminal is open"));
        lines.take_while(|line| line != "FINISHED").collect::<Vec<_>>().join("\n")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_deletion_is_undone_beside_a_writer_although_the_command_and_a_leader_are_killed() {
    const KEYS: usize = 100_000;
    let key = |number: usize| format!("app/{number:06}");
    let mut cluster = Cluster::start_sharded(4, &[1, 1, 1], QUICK_FAILOVER).await;
    let [root, alice, bob] =
        shells_of_users(&cluster, ["root --admin", "alice --write app/", "bob --write app/"]);
    let admin = client_of(&root).await;
    for first in (0..KEYS).step_by(5000) {
        let batch = |first: usize| {
            admin.batch(Vec::from_iter((first..first + 1000).map(|it| Op::put(key(it), "old"))))
        };
        try_join_all((first..first + 5000).step_by(1000).map(batch)).await.expect("they are written");
    }
    assert_eq!(alice.run("quorate del --prefix app/"), "deleted 100000 keys\n");

    let mut watch = admin.watch(WatchOptions::prefix("app/")).await.expect("a watch");
    let (restoring, mut has_restored) = tokio::sync::mpsc::unbounded_channel();
    let watcher = tokio::spawn(async move {
        let mut newer = BTreeSet::new();
        let mut ends = 0;
        while ends < 64 {
            for event in watch.next().await.expect("it goes on").expect("events").events {
                match &event.record.value[..] {
                    b"old" => {
                        assert!(
                            !newer.contains(&event.record.key),
                            "an old value has replaced a newer one: {event:?}"
                        );
                        let _ = restoring.send(());
                    }
                    b"end" => ends += 1,
                    _ => drop(newer.insert(event.record.key)),
                }
            }
        }
    });
    let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
    let client = client_of(&bob).await;
    let writer = tokio::spawn(async move {
        let mut touched = BTreeMap::new();
        while stopped.try_recv().is_err() {
            let number = fastrand::usize(..KEYS);
            client.put(key(number), "new").await.expect("it is written");
            let is_kept = fastrand::bool() || !client.delete(key(number)).await.expect("it is deleted");
            touched.insert(number, is_kept);
        }
        touched
    });

    let mut undo = root.command(r#"exec "$QUORATE" undo --prefix app/ --by alice --yes --timeout 60s"#);
    let mut undo = undo.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it starts");
    has_restored.recv().await.expect("the first key is restored");
    undo.kill().and_then(|()| undo.wait()).expect("it is killed");
    let leader = cluster.leader(&admin).await;
    cluster.kill_node(leader);
    let mut said = String::new();
    undo.stderr.take().expect("a pipe").read_to_string(&mut said).expect("text");
    let finish =
        said.lines().find(|line| line.starts_with("  quorate undo ")).unwrap_or_else(|| panic!("{said}"));
    tokio::task::block_in_place(|| root.run(finish));

    stop.send(()).expect("the writer runs");
    let touched = writer.await.expect("the writer ends");
    let expected = (0..KEYS).filter_map(|number| match touched.get(&number) {
        None => Some((key(number), "old")),
        Some(is_kept) => is_kept.then(|| (key(number), "new")),
    });
    let found = admin.pages(Range::prefix("app/")).all().await.expect("they are read");
    let found = found
        .iter()
        .map(|it| (String::from_utf8_lossy(&it.key).into_owned(), str::from_utf8(&it.value).unwrap()));
    assert!(found.eq(expected), "other keys than those that bob has not touched are back");
    assert!(touched.values().any(|is_kept| !is_kept), "bob has deleted nothing");
    // Each shard gets some of these keys, so the watcher sees everything before them.
    admin
        .batch(Vec::from_iter((0..64).map(|it| Op::put(format!("app/end/{it}"), "end"))))
        .await
        .expect("it is written");
    watcher.await.expect("the watcher sees no old value replace a newer one");
}

#[test]
fn history_names_the_users_and_undo_keeps_later_changes() {
    let cluster = Cluster::launch(3, &[1], "", |_| {});
    let [_, deploy, alice] =
        shells_of_users(&cluster, ["root --admin", "deploy --admin", "alice --write app/"]);
    deploy.run(
        "quorate put app/db/host 10.0.0.7; quorate put app/motd hi; quorate put app/gone x; quorate put b 1",
    );
    alice.run("quorate del --prefix app/; quorate put app/new $'\\e[2J'");
    deploy.run("quorate put app/motd later; quorate put app/gone y; quorate del app/gone");
    let text = alice.run("quorate history app/db/host");
    let lines = Vec::from_iter(text.lines().map(|line| &line[20..]));
    assert_eq!(lines, [r#"  deploy  put  app/db/host  "10.0.0.7""#, "  alice   del  app/db/host"], "{text}");
    assert!(!alice.run("quorate history app/ --prefix --verbose").contains('\x1b'));
    let changes = alice.json("quorate history --prefix app/ --by alice --since 1h");
    assert_eq!(
        Vec::from_iter(changes.iter().map(|change| change["op"].clone())),
        ["del", "del", "del", "put"]
    );
    assert_eq!(alice.json("quorate history --prefix app/ --limit 1")[0]["previous"]["value"], "y");

    let undo = "quorate undo --prefix app/ --since 15m --by alice";
    let before = deploy.run("quorate range");
    deploy.fails(undo, 1, "add --yes");
    assert!(deploy.on_terminal(undo, "n\n").contains("Restore 1 key and delete 1 key? [y/N]"));
    let shown = deploy.run(&format!("{undo} --dry-run"));
    let (heading, plan) = shown.split_once('\n').expect("a heading");
    assert!(
        heading.starts_with("selected 4 changes of 4 keys, ") && heading.ends_with("Z, by alice"),
        "{heading}"
    );
    assert_eq!(
        plan,
        "restore  app/db/host  \"10.0.0.7\"\nkeep     app/gone     changed later by deploy\n\
         keep     app/motd     changed later by deploy\ndelete   app/new\nwould restore 1 key and delete 1 key\n"
    );
    assert_eq!(deploy.run("quorate range"), before);
    deploy.on_terminal(undo, "y\n");
    assert_eq!(deploy.run("quorate range"), "app/db/host\t10.0.0.7\napp/motd\tlater\nb\t1\n");
    deploy.run("quorate undo app/db/host --yes; quorate undo app/new --yes");
    assert_eq!(deploy.run("quorate range"), before, "an undo can be undone");
}

#[test]
fn a_deletion_on_a_terminal_names_the_command_that_undoes_exactly_it() {
    let cluster = Cluster::launch(4, &[1], "", |_| {});
    let shell = shell_of(&cluster);
    assert!(shell.run(r#"quorate put "it's/1" 1; quorate status"#).contains("; 1 key, "));
    for option in ["", "--atomic"] {
        shell.run(r#"for n in 1 2 3; do quorate put "it's/$n" $n; done; quorate del "it's/3""#);
        let shown = shell.on_terminal(&format!(r#"quorate del --prefix "it's/" {option}"#), "");
        let undo = shown
            .lines()
            .find(|line| line.starts_with("  quorate undo "))
            .unwrap_or_else(|| panic!("{shown}"));
        shell.run(&format!(r#"quorate put "it's/4" 4; {undo} --yes"#));
        assert_eq!(shell.run("quorate range"), "it's/1\t1\nit's/2\t2\nit's/4\t4\n", "{undo}");
    }
}

#[test]
fn an_undo_that_misses_its_aim_says_why() {
    let cluster = Cluster::start(1, "");
    let shell = shell_of(&cluster);
    shell.run("quorate put app/a 1; quorate del --prefix app/; quorate put k good");
    let report = shell.report("quorate undo --prefix app/ --since 1h --yes");
    assert_eq!((&report["plan"]["same"], &report["created_and_deleted"]), (&json!(1), &json!(1)));
    assert!(
        report["warnings"][0].as_str().is_some_and(|text| text.contains("does not restore 1 key")),
        "{report}"
    );
    assert!(shell.run("quorate history --match app/ 2>&1").contains("use --prefix"));
    assert!(shell.run("quorate del --prefix 'app/*' 2>&1").contains("plain character"));
    shell.fails("quorate del --prefix app/ --dry-run", 2, "tip: this command has no dry run");
    assert!(shell.run("quorate undo --prefix app/ --since 1h --yes 2>&1").contains("a later --since"));
    shell.fails("quorate undo app/ --yes", 1, "use --prefix");
    assert!(shell.run("quorate history /registry 2>&1").contains("begin with {NAME}"));
    shell.run(r#"quorate put k oops --lease "$(quorate lease grant 1h)""#);
    assert!(shell.run("quorate history k").ends_with("\"oops\"  with a lease\n"));
    let earlier_value = |key: &str| {
        let (code, _, said) = shell.attempt(&format!("quorate undo {key} --yes"));
        assert_eq!(code, Some(1), "{said}");
        shell.run(said.split('`').find(|part| part.starts_with("quorate get")).expect("a command"))
    };
    assert_eq!(earlier_value("k"), "good");
    assert_eq!(shell.run("quorate range"), "k\toops\n");
    let shown = shell.on_terminal("quorate del --prefix k", "");
    assert!(shown.contains("had a lease") && !shown.contains("To take this back"), "{shown}");
    shell.run("quorate put t kept; quorate expire t 1ms");
    block_until("the expiry", || shell.run("quorate history t").contains("(expiry)"));
    assert_eq!(earlier_value("t"), "kept");
}

#[test]
fn a_user_sees_and_undoes_only_its_own_keys() {
    let cluster = Cluster::launch(2, &[1], "[limits]\nmax_txn_ops = 8\n", |_| {});
    let [root, ann] = shells_of_users(&cluster, ["root --admin", "ann --read app/ --write app/a"]);
    root.run("for key in app/a{1..9} app/b secret; do quorate put $key 1; done");
    root.run("quorate del --prefix app/; quorate del secret");
    for script in ["history", "history secret", "undo secret --yes", "undo --all --since 1h --yes"] {
        ann.fails(&format!("quorate {script}"), 1, "may not read");
    }
    ann.fails("quorate compact 1:3", 1, "needs an administrator");
    let deletion = format!("--by root --since {}", ann.json("quorate history --prefix app/")[10]["time"]);
    ann.fails(&format!("quorate undo --prefix app/ {deletion} --yes"), 1, "may not write");
    assert_eq!(root.run("quorate range --count"), "0\n", "a part was written");
    ann.run(&format!("quorate undo --prefix app/a {deletion} --yes"));
    assert_eq!(root.run("quorate range --count"), "9\n");
}

#[test]
fn undo_leaves_out_locks_machines_and_expiries() {
    let cluster = Cluster::start(1, "");
    let shell = shell_of(&cluster);
    shell.run(
        "quorate put a/short 1 --ttl 1ms; quorate put a/long 1 --ttl 1h; quorate put 'a/m/{a/m}/head' 1",
    );
    block_until("the expiry", || shell.run("quorate history a/short").contains("(expiry)"));
    let script = r#"quorate put a/l 1 --lease "$(quorate lease grant 1h)"; quorate del --prefix a/"#;
    shell.run(script);
    let last = &shell.json("quorate history --prefix a/ --limit 1")[0]["revision"];
    // The selection includes the keys of two locks: one that was released, and the one under which the undo runs.
    let undo = format!(r#""$QUORATE" undo --prefix a/ --revision {last}..$((3 + {last})) --yes --json"#);
    let report =
        shell.run(&format!("quorate lock a/lock -- true; quorate lock a/lock -- sh -c '{undo}' | tail -n 1"));
    let report: Value = serde_json::from_str(&report).expect("JSON");
    assert_eq!((&report["plan"]["restore"], &report["plan"]["managed"]), (&json!(1), &json!(1)));
    assert_eq!(report["plan"]["leased"], 2, "{report}");
    let left = shell.json("quorate range");
    assert!(left.len() == 1 && left[0]["lifetime"]["ttl_ms"].as_u64() < Some(3_600_000), "{left:?}");
}

#[test]
fn bad_input_names_its_remedy_and_changes_nothing() {
    let cluster = Cluster::launch(2, &[1], "", |_| {});
    let shell = shell_of(&cluster);
    shell.run(
        "for n in {1..6}; do quorate put app/$n 1; done; quorate backup good; quorate del --prefix app/",
    );
    // A restore ignores the trailer, so the file loses that and the byte before it.
    shell.run("head -c -$(( $(tail -c 20 good | od -An -tu4 -N4) + 21 )) good > cut");
    shell.run("{ head -c 90 good; printf '\\377'; tail -c +92 good; } > flipped");
    assert!(shell.run("quorate status").contains("\nhistory: has all changes so far\n"));
    let newest = shell.json("quorate history --shard 1 --limit 1")[0]["revision"].clone();
    shell.run(&format!("quorate compact {newest} --shard 1"));
    assert!(shell.run("quorate status").contains("\nhistory: reaches back "));
    assert!(shell.json("quorate status")[0]["history_since_ms"].as_u64() > Some(0));
    for (line, code, remedy) in [
        ("undo --prefix app/ --since 1h", 1, "`quorate restore FILE --prefix app/`"),
        ("undo --prefix app/ --revision 1:2..3,2:2..3", 1, "`quorate restore FILE --prefix app/`"),
        ("undo --prefix app/ --by nobody", 1, "see `quorate history --prefix app/`"),
        ("undo --prefix '' --since 1h", 2, "add --all"),
        ("undo --prefix app/ --match '*' --since 1h", 2, "add --all"),
        ("undo --match '' --since 1h", 2, "the pattern is empty"),
        (r"undo --match 'a\b' --since 1h", 2, "for a backslash"),
        ("undo --match '6*1' --hex --since 1h", 2, "not hexadecimal"),
        ("undo --prefix 'app/*' --by nobody", 1, "use --match"),
        ("restore good --match 'app/*/x'", 1, "--keys-only` lists its keys"),
        ("restore good --match '**'", 2, "add --all"),
        ("undo --since 1h", 2, "name a KEY or a --prefix"),
        ("undo --prefix app/", 2, "--since, --by or --revision"),
        ("undo --prefix app/ --by ''", 2, "`quorate history` shows"),
        ("undo --prefix app/ --revision 5", 2, "SHARD:REVISION"),
        ("undo --prefix app/ --since 15", 2, "write a duration before now"),
        ("undo --prefix app/ --since 01/02/2027", 2, "write a duration before now"),
        ("undo --prefix app/ --since 2999-01-01", 2, "in the future"),
        ("undo --prefix app/ --since 1m --until 2m", 2, "--since needs the longer one"),
        ("restore cut --prefix app/", 65, "use another copy"),
        ("restore flipped --prefix app/", 65, "use another copy"),
        ("restore - --prefix app/ < cut", 65, "use another copy"),
        ("restore good --prefix ''", 2, "add --all"),
        ("restore good --prefix typo/", 1, "--keys-only` lists its keys"),
        ("restore good --overwrite", 2, "--prefix"),
    ] {
        shell.fails(&format!("quorate {line} --yes"), code, remedy);
    }
    let in_summer_time =
        "TZ=CET-1CEST,M3.5.0,M10.5.0/3 quorate undo --prefix app/ --yes --since '2026-10-25 02:30'";
    shell.fails(in_summer_time, 2, "needs a zone");
    assert_eq!(shell.run("quorate range --count"), "0\n");
    assert!(shell.answer("quorate history --since 1h").1.contains("warning: earlier changes may be missing"));
}

#[test]
fn a_prefix_of_a_backup_goes_into_another_running_cluster() {
    let staging = Cluster::launch(3, &[1], "", |_| {});
    let shell = shell_of(&staging);
    shell.run("for n in {1..4}; do quorate put app/$n saved; done; quorate put app/5 saved --ttl 1h; quorate put b 1");
    shell.run(r#"quorate put app/6 x --lease "$(quorate lease grant 1h --for app/6)"; quorate backup file"#);
    let listed = shell.run("quorate range --prefix app/");
    let checked: Value = serde_json::from_str(&shell.run(r#""$QUORATE" check file --json"#)).expect("JSON");
    assert!(checked["cluster"].is_string() && checked["time"].as_str() > Some("2026"), "{checked}");
    drop(staging);
    assert_eq!(shell.run("quorate range --prefix app/ --backup file"), listed);
    assert_eq!(shell.run("quorate get app/ --prefix --count --backup - < file"), "6\n");
    assert_eq!(shell.run("quorate get app/2 --backup file"), "saved");
    shell.fails("quorate get app/9 --backup file", 1, "app/9");

    let production = Cluster::launch(2, &[1], "", |_| {});
    let shell = shell.calling(&production.addresses);
    shell.run("quorate put app/1 saved; quorate put app/2 other; quorate put app/7 own");
    shell.fails("quorate restore file --prefix app/", 1, "add --yes");
    assert!(shell.run("quorate restore file --prefix app/ --yes").contains("keep     app/2  differs"));
    let keys = |second| {
        format!("app/1\tsaved\napp/2\t{second}\napp/3\tsaved\napp/4\tsaved\napp/5\tsaved\napp/7\town\n")
    };
    assert_eq!(shell.run("quorate range"), keys("other"));
    assert!(shell.json("quorate get app/5")[0]["lifetime"]["ttl_ms"].is_u64());
    assert_eq!(
        shell.json("quorate restore file --prefix app/ --overwrite --yes").pop().expect("a report")["written"],
        1
    );
    assert_eq!(shell.run("quorate range"), keys("saved"));
}

#[test]
fn the_keys_of_each_released_format_of_backups_are_read_and_restored() {
    let cluster = Cluster::launch(2, &[1], "", |_| {});
    let shell = shell_of(&cluster);
    for (format, archive) in
        [(1, "d425237/backup"), (2, "5d6c033/backup-2"), (3, "5d6c033/backup"), (4, "c3af60e/backup-4")]
    {
        let archive =
            File::open(project_file(&format!("tests/releases/{archive}.tar.gz"))).expect("it exists");
        tar::Archive::new(flate2::read::GzDecoder::new(archive)).unpack(shell.dir()).expect("it unpacks");
        assert_eq!(shell.run("head -n 1 keys.backup"), format!("quorate backup {format}\n"));
        let checked: Value =
            serde_json::from_str(&shell.run(r#""$QUORATE" check keys.backup --json"#)).expect("JSON");
        let saved = shell.json("quorate range --locks --backup keys.backup");
        assert_eq!((&checked["keys"], &checked["time"]), (&json!(saved.len()), &Value::Null));
        let (plan, said) = shell
            .outputs("quorate del --prefix '' --all; quorate restore keys.backup --prefix '' --all --yes");
        assert_eq!(said.contains("the backup has no date"), plan.contains("expires in"), "{plan}{said}");
        let permanent = |records: Vec<Value>| {
            let records = records.into_iter().filter(|record| record["lifetime"].is_null());
            Vec::from_iter(records.map(|record| (record["key"].clone(), record["value"].clone())))
        };
        let expected = permanent(saved);
        assert!(
            !expected.is_empty() && permanent(shell.json("quorate range")) == expected,
            "format {format}"
        );
    }
}

#[test]
fn history_and_undo_say_that_one_shard_has_lost_its_part_of_a_deletion() {
    let cluster = Cluster::launch(3, &[1], "", |_| {});
    let shell = shell_of(&cluster);
    shell.run(
        "for n in {1..12}; do quorate put app/$n 1; done; quorate backup file; quorate del --prefix app/",
    );
    let deletions = |changes: Vec<Value>| {
        let deletions = changes.into_iter().filter(|change| change["op"] == "del");
        Vec::from_iter(BTreeSet::from_iter(deletions.map(|it| format!("{}:{}", it["shard"], it["revision"]))))
    };
    let all = deletions(shell.json("quorate history --prefix app/"));
    assert_eq!(all.len(), 3);
    let undo =
        |revisions: &[String]| format!("quorate undo --prefix app/ --revision {}", revisions.join(","));
    assert_eq!(shell.outputs(&format!("{} --dry-run", undo(&all))).1, "");
    let report = shell.report(&format!("{} --dry-run", undo(&all[..2])));
    assert_eq!(report["incomplete"], json!([]), "all histories are whole");
    let lost = shell.json("quorate history --shard 3 --limit 1").remove(0);
    let times =
        shell.json("quorate history --prefix app/").into_iter().filter(|change| change["op"] == "del");
    let since = times.min_by_key(|change| change["unix_ms"].as_u64()).expect("a deletion")["time"].clone();
    shell.run(&format!("quorate compact {} --shard 3", &all[2][2..]));

    let warning = shell.answer("quorate history --prefix app/").1;
    assert!(
        warning.contains("history of s3 reaches") && warning.contains("restore FILE --prefix app/"),
        "{warning}"
    );
    let changes = shell.json("quorate history --prefix app/");
    assert!(changes.iter().all(|change| change["incomplete"][0]["shard"] == 3), "{changes:?}");
    let key = changes[0]["key"].as_str().expect("text");
    assert_eq!(shell.outputs(&format!("quorate history {key}; quorate undo {key} --dry-run")).1, "");
    assert_eq!(deletions(changes), all[..2]);

    assert!(!shell.answer("quorate history").1.contains("restore"));
    shell.fails(
        &format!("quorate undo {} --yes", lost["key"]),
        1,
        "may have lost the change: the history of s3",
    );
    for refused in [undo(&all), format!("quorate undo --prefix app/ --since {since}")] {
        let (code, _, said) = shell.attempt(&format!("{refused} --yes"));
        let (_, rest) = said.split_once("run: ").unwrap_or_else(|| panic!("{said}"));
        assert!(code == Some(1) && rest.contains(&format!("--revision {}", all[..2].join(","))), "{said}");
        let planned = shell.report(&format!("{} --dry-run", rest.trim()));
        assert_eq!((&planned["plan"], &planned["incomplete"][0]["shard"]), (&report["plan"], &json!(3)));
    }

    let undo = undo(&all[..2]);
    let asked = shell.on_terminal(&undo, "n\n");
    assert!(
        asked.split_once("[y/N]").is_some_and(|(before, _)| before.contains("may be incomplete")),
        "{asked}"
    );
    assert_eq!(shell.report(&format!("{undo} --dry-run"))["incomplete"][0]["shard"], 3);
    assert!(shell.answer(&format!("{undo} --yes")).0.ends_with("because the history of s3 is too short\n"));
    shell.run("quorate restore file --prefix app/ --yes");
    assert_eq!(shell.run("quorate range --count"), "12\n");
    assert_eq!(
        shell.outputs("quorate history --prefix app/ --limit 1").1,
        "",
        "all reach back to that change"
    );
}

#[test]
fn an_undo_of_one_shards_part_of_a_deletion_names_the_others() {
    let cluster = Cluster::launch(3, &[1], "", |_| {});
    let [_, ann, bob] = shells_of_users(&cluster, ["root --admin", "ann --write app/", "bob --write app/"]);
    ann.run("for n in {1..12}; do quorate put app/$n 1; done");
    let puts = ann.json("quorate history --prefix app/");
    let keys_in = |shard: u32| puts.iter().filter(move |put| put["shard"] == shard).map(|put| &put["key"]);
    bob.run(&format!("quorate del {}", keys_in(2).next().expect("a key")));
    // The parts of an atomic deletion have the same time, however slow the machine is.
    ann.run("quorate del --prefix app/ --atomic");
    let revision = &ann.json("quorate history --prefix app/ --shard 1 --limit 1")[0]["revision"];
    let part = format!("quorate undo --prefix app/ --revision 1:{revision}");
    let others = 11 - keys_in(1).count();
    let asked = ann.on_terminal(&part, "n\n");
    let warning = format!("deleted {others} more keys in 2 other shards");
    assert!(asked.split_once("[y/N]").is_some_and(|(before, _)| before.contains(&warning)), "{asked}");
    assert!(
        ann.answer(&format!("{part} --yes")).0.ends_with(&format!("{others} deleted keys in other shards\n"))
    );
    let parts = &ann.report(&format!("{part} --yes"))["other_parts"];
    assert_eq!((&parts["keys"], &parts["shards"]), (&json!(others), &json!([2, 3])));
    let whole = parts["command"].as_str().expect("text");
    assert_eq!(ann.outputs(&format!("{whole} --yes")).1, "");
    assert_eq!(ann.run("quorate range --prefix app/ --count"), "11\n");
    assert_eq!(ann.outputs(&format!("{part} --yes")).1, "", "the other parts are back");

    // The same user empties a shard just before the deletion, which therefore has no part there.
    let shown =
        ann.on_terminal("quorate del --prefix app/ --shard 3 2> /dev/null; quorate del --prefix app/", "");
    let undo =
        shown.lines().find(|line| line.starts_with("  quorate undo ")).unwrap_or_else(|| panic!("{shown}"));
    assert_eq!(ann.outputs(&format!("{undo} --yes")).1, "");
    assert_eq!(ann.run("quorate range --prefix app/ --count"), format!("{}\n", 11 - keys_in(3).count()));
}

#[test]
fn a_repeated_undo_says_that_the_keys_are_back() {
    let cluster = Cluster::launch(2, &[1], "", |_| {});
    let [root, ann] = shells_of_users(&cluster, ["root --admin", "ann --write app/"]);
    root.run("for n in {1..5}; do quorate put app/$n 1; done; quorate put app/6 1 --ttl 1h");
    ann.run("quorate del --prefix app/; quorate put app/new 1");
    let undo = "quorate undo --prefix app/ --by ann --yes";
    root.run(&format!("{undo}; quorate put app/2 other"));
    let (plan, said) = root.outputs(undo);
    assert_eq!(
        (plan.split_once('\n').expect("a heading").1, said.as_str()),
        (
            "keep     app/2  changed later by root\nleft out: 6 keys already restored\n\
             nothing to write; 6 keys already restored\n",
            ""
        )
    );
    let lines = root.json(undo);
    assert_eq!((&lines[0]["action"], &lines[0]["already_restored"]), (&json!("keep"), &json!(true)));
    assert_eq!((&lines[7]["plan"]["keep"], &lines[7]["already_restored"]), (&json!(7), &json!(6)));
    root.run("quorate undo app/1 --by ann --yes");
    root.fails("quorate undo app/2 --by ann --yes", 1, "not taken back");
    for (key, line) in
        [("2", r#""1"  (now "other")"#), ("1", r#"(now "1")"#), ("new", r#""1"  (now absent)"#)]
    {
        let plan = root.run(&format!("quorate undo app/{key} --dry-run"));
        assert!(plan.contains(&format!("app/{key}  {line}\n")), "{plan}");
    }
}

#[test]
fn the_undo_of_a_key_skips_writes_that_repeat_its_value() {
    let cluster = Cluster::start(1, "");
    let shell = shell_of(&cluster);
    for (key, option) in [("plain", ""), ("timed", "--ttl 1h")] {
        shell
            .run(&format!("quorate put {key} good; for n in 1 2 3; do quorate put {key} bad {option}; done"));
        let (plan, said) = shell.outputs(&format!("quorate undo {key} --yes"));
        assert!(plan.starts_with("selected 3 changes of 1 key, ") && said.is_empty(), "{plan}{said}");
        let values = format!("quorate get {key}; quorate undo {key} --yes > /dev/null; quorate get {key}");
        assert_eq!(shell.run(&values), "goodbad");
    }
    shell.run("quorate put timed bad --ttl 1m; quorate undo timed --yes");
    assert!(
        shell.json("quorate get timed")[0]["lifetime"]["ttl_ms"].as_u64() > Some(60_000),
        "that was no repeat"
    );

    shell.run("quorate put plain bad");
    let newest = &shell.json("quorate history --limit 1")[0]["revision"];
    let said = shell.outputs(&format!("quorate undo plain --revision {newest} --yes")).1;
    assert!(said.contains("had the same value before") && !said.contains("created"), "{said}");
    shell.run(&format!("quorate compact {newest}; quorate put plain bad"));
    shell.fails("quorate undo plain --yes", 1, "`quorate restore FILE --match plain`");
}

#[test]
fn a_plan_names_its_selection_and_shows_where_long_values_differ() {
    let cluster = Cluster::start(1, "");
    let [root, ann] = shells_of_users(&cluster, ["root --admin", "ann --write app/"]);
    let put = |pool: &str| format!("quorate put app/config '{} pool = {pool}'", "option = on; ".repeat(20));
    root.run(&format!("{}; quorate backup file; quorate put app/a 1", put("twenty")));
    ann.run(&format!("quorate put app/b 1; {}", put("two")));
    for line in [
        "history app/config -v -n 1",
        "undo app/config --dry-run",
        "restore file --prefix app/ --overwrite --check",
    ] {
        let shown = root.run(&format!("quorate {line}"));
        assert!(shown.contains("pool = twenty") && shown.contains("pool = two"), "{shown}");
    }
    let changes = root.json("quorate history --prefix app/");
    let undo = format!("quorate undo --prefix app/ --since {} --dry-run", changes[1]["time"]);
    assert!(root.run(&undo).lines().next().is_some_and(|line| line.ends_with(", by ann (2), root (1)")));
    let expected = json!({
        "changes": 3, "keys": 3, "first_time": changes[1]["time"], "last_time": changes[3]["time"], "authors": 2,
        "by": [{"name": "ann", "changes": 2}, {"name": "root", "changes": 1}], "unmatched": [],
    });
    assert_eq!(root.report(&undo)["selected"], expected);
}

#[test]
fn patterns_select_a_namespace_of_kubernetes() {
    let cluster = Cluster::launch(2, &[1], "[limits]\nmax_txn_ops = 4\n", |_| {});
    let shell = shell_of(&cluster);
    let wanted =
        "/r/example.com/widgets/shop/x\n/r/namespaces/shop\n/r/pods/shop/it's*\n/r/services/specs/shop/web\n";
    let others = "/r/namespaces/shop2 /r/pods/shop2/web /r/pods/other/shop";
    for key in wanted.lines().chain(others.split(' ')) {
        shell.run(&format!("quorate put \"{key}\" 1"));
    }
    shell.run("quorate backup file; quorate del --prefix /r/");
    let keys = "--match '/r/*/shop/*' --match /r/namespaces/shop --prefix /r/pods/shop/";
    let changes = shell.json(&format!("quorate history {keys}"));
    assert_eq!(changes.len(), 8, "overlaps count once");
    assert_eq!(shell.json(&format!("quorate history {keys} --limit 5"))[0], changes[3]);
    assert_eq!(shell.json(r"quorate history --match '*\*'").len(), 2);
    assert_eq!(shell.json("quorate history --hex --match '2f72*2a' --prefix ff").len(), 2);

    let undo = format!("quorate undo {keys} --since {}", changes[4]["time"]);
    let asked = shell.on_terminal(&undo, "n\n");
    let finish =
        asked.lines().find(|line| line.starts_with("  quorate undo ")).unwrap_or_else(|| panic!("{asked}"));
    assert_eq!(shell.run(&format!("{finish} > /dev/null; quorate range --keys-only")), wanted);

    shell.run("quorate del --prefix /r/");
    let report = shell.report(&format!("quorate restore file {keys} --prefix /typo/ --yes"));
    assert_eq!(report["selected"]["unmatched"], json!(["--prefix /typo/"]));
    assert!(report["warnings"][0].as_str().is_some_and(|text| text.contains("/typo/")), "{report}");
    assert_eq!(shell.run("quorate range --keys-only"), wanted);
}

#[test]
fn several_prefixes_need_no_right_to_the_keys_between_them() {
    let cluster = Cluster::launch(2, &[1], "", |_| {});
    let [root, ann, bob] =
        shells_of_users(&cluster, ["root --admin", "ann --write a/ --write c/", "bob --read a/ --read c/"]);
    root.run("for key in {a,b,c}/{1,2}; do quorate put $key 1; done; quorate backup file");
    let keys = "--prefix c/ --match 'a/*1'";
    assert_eq!(bob.json(&format!("quorate history {keys}")).len(), 3);
    assert_eq!(bob.report(&format!("quorate undo {keys} --by root --dry-run"))["plan"]["delete"], 3);
    assert_eq!(ann.report(&format!("quorate undo {keys} --by root --yes"))["written"], 3);
    assert_eq!(root.run("quorate range --keys-only"), "a/2\nb/1\nb/2\n");
    assert_eq!(ann.report(&format!("quorate restore file {keys} --yes"))["written"], 3);
}

#[test]
fn neither_undo_nor_restore_lets_a_daily_job_run_again() {
    let cluster = Cluster::start(1, "");
    let shell = shell_of(&cluster);
    let job = "quorate lock app/job --once-per 1d -- sh -c 'echo ran >> runs'";
    shell.run("quorate put app/once mine; quorate put app/once/tried mine");
    shell.run("quorate lock app/job --once-per 1d -- false || true; quorate backup file");
    let undo = "quorate undo --prefix app/ --since 1h --yes";
    let (plan, said) = shell.outputs(&format!("{job}; {undo}"));
    assert!(plan.contains("left out: 2 keys of jobs with --once-per") && said.is_empty(), "{plan}{said}");
    assert_eq!(shell.run("quorate range --locks --keys-only"), "app/job/once\n");
    shell.run(&format!(
        "quorate del --prefix app/; quorate del app/job/once; {undo}; \
         quorate restore file --prefix app/ --overwrite --yes"
    ));
    assert_eq!(shell.run("quorate range --locks --keys-only"), "app/job/once\napp/once\napp/once/tried\n");
    assert_eq!(shell.run(&format!("{job}; cat runs")), "ran\n");
    // After two mistakes, too, the undo ends at the newest record of success.
    shell.run(&format!("quorate put app/job/once oops; quorate del app/job/once; {undo}"));
    assert_eq!(shell.run(&format!("{job}; cat runs")), "ran\n");
}

#[test]
fn a_restored_key_expires_when_it_would_have() {
    let cluster = Cluster::start(1, "");
    let shell = shell_of(&cluster);
    shell.run("quorate put app/long 1 --ttl 1h; quorate put app/short 1 --ttl 2s; quorate backup file");
    block_until("the expiry", || shell.run("quorate history app/short").contains("(expiry)"));
    let left_ms = |line: &str| shell.json(line)[0]["lifetime"]["ttl_ms"].as_u64().expect("a time to live");
    // On a slow machine, the key may have expired before the backup.
    std::thread::sleep(Duration::from_millis(500));
    shell.run("quorate del app/long; quorate restore file --prefix app/ --yes");
    assert_eq!(shell.run("quorate range --keys-only"), "app/long\n");
    assert!(left_ms("quorate get app/long") + 400 < left_ms("quorate range --backup file"));
}

#[test]
fn a_disk_that_others_have_filled_costs_no_keys() {
    let cluster = Cluster::start(1, "[chaos]\nenabled = true\n");
    let shell = shell_of(&cluster);
    shell.run("for n in 1 2 3; do quorate put app/$n 1; done; quorate chaos disk-full 0 --node 1");
    let put = || shell.attempt("quorate put fill 1");
    block_until("the disk is full", || put().2.contains("deleting keys does not help"));
    let status = shell.attempt("quorate status").1;
    assert!(status.contains("free space on the disk of n1") && !status.contains("delete keys"), "{status}");
    shell.run("quorate del --prefix app/; quorate chaos disk-full heal --node 1");
    block_until("there is space", || put().0 == Some(0));
    let deletion = &shell.json("quorate history --prefix app/ --limit 1")[0]["revision"];
    shell.run(&format!("quorate undo --prefix app/ --revision {deletion} --yes"));
    assert_eq!(shell.run("quorate range --prefix app/ --count"), "3\n");
}
