//! `quorate history --backup` and `quorate undo --backup`.

use std::fs;
use std::io::{BufRead, BufReader, Lines};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Stdio};
use std::time::Duration;

use common::{Cluster, Shell, signal};
use serde_json::{Value, json};

use crate::undo::{ShellExt, shell_of, shells_of_users};

/// `quorate backup saved/ --follow`, from its start until it is dropped.
struct Follower {
    child: Child,
    events: Lines<BufReader<ChildStdout>>,
}

impl Follower {
    /// Starts a follower, and waits until it reports `event`.
    fn start(shell: &Shell, event: &str) -> Follower {
        let mut command =
            shell.command(r#"exec "$QUORATE" backup saved/ --follow --interval 100ms --json --timeout 60s"#);
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the shell starts");
        let events = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let mut follower = Follower { child, events };
        let is_awaited = |line: String| serde_json::from_str::<Value>(&line).expect("JSON")["event"] == event;
        assert!(follower.events.by_ref().map_while(Result::ok).any(is_awaited), "the follower has ended");
        follower
    }

    /// Stops the follower, and waits until it has saved all changes.
    fn stop(mut self) {
        assert!(signal(self.child.id(), libc::SIGTERM));
        assert_eq!(self.child.wait().expect("it ends").code(), Some(0));
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Makes changes, and saves them in files of their own.
fn save(shell: &Shell, script: &str) {
    shell.run(script);
    Follower::start(shell, "following").stop();
}

/// Like [`save`], but undoes the merge of the earlier files, which a follower makes if their minute has ended.
fn save_unmerged(shell: &Shell, script: &str) {
    let earlier = files(shell);
    let contents = Vec::from_iter(earlier.iter().map(|file| fs::read(file).expect("it is read")));
    save(shell, script);
    let start = |file: &PathBuf| Some(file.to_str()?.rsplit_once('_')?.0.to_owned());
    for file in files(shell).iter().filter(|file| earlier.iter().any(|it| start(it) == start(file))) {
        fs::remove_file(file).expect("it is deleted");
    }
    for (file, content) in earlier.iter().zip(contents) {
        fs::write(file, content).expect("it is written");
    }
}

/// Compacts the history of each shard up to its last change.
fn compact(shell: &Shell) {
    let mut last = std::collections::BTreeMap::new();
    for change in shell.json("quorate history") {
        last.insert(change["shard"].to_string(), change["revision"].to_string());
    }
    last.iter().for_each(|(shard, revision)| drop(shell.run(&format!("quorate compact {shard}:{revision}"))));
}

/// Returns a time after all changes so far, and before all later ones.
fn now(shell: &Shell) -> String {
    shell.run("sleep 0.02; date -u +%FT%T.%3NZ; sleep 0.02").trim().to_owned()
}

/// Returns the keys with their values, as in `a=1 b=2`.
fn contents(shell: &Shell) -> String {
    let keys = shell.run("quorate range --prefix app/ --keys-only");
    let pair = |key: &str| format!("{}={}", &key["app/".len()..], shell.run(&format!("quorate get {key}")));
    Vec::from_iter(keys.lines().map(pair)).join(" ")
}

/// Returns the command in backticks that begins with these words.
#[track_caller]
fn suggested(text: &str, words: &str) -> String {
    let command = text.split('`').find(|part| part.starts_with(words));
    command.unwrap_or_else(|| panic!("no `{words}` in: {text}")).to_owned()
}

/// Returns standard error of a command that is refused.
#[track_caller]
fn refusal(shell: &Shell, script: &str) -> String {
    let (code, stdout, stderr) = shell.attempt(script);
    assert_eq!(code, Some(1), "{script}\n{stdout}{stderr}");
    stderr
}

/// Returns the files of changes of the only line, the oldest first.
fn files(shell: &Shell) -> Vec<PathBuf> {
    shell.run(r#"ls "$PWD"/saved/archive/line-*/*.changes"#).lines().map(PathBuf::from).collect()
}

#[test]
fn the_archive_shows_what_the_history_has_shown_and_needs_no_cluster() {
    let cluster = Cluster::launch(3, &[1], "", |_| {});
    let [root, alice] = shells_of_users(&cluster, ["root --admin", "alice --write app/"]);
    let follower = Follower::start(&root, "base");
    root.run("for n in {1..9}; do quorate put app/$n $n; quorate put web/$n $n; done");
    follower.stop();
    let middle = now(&root);
    alice.run("quorate put app/2 new; quorate del --prefix app/");
    save(&root, "quorate put app/2 again");
    let deletion = root.json("quorate history app/5 --limit 1").remove(0);
    let selections = [
        String::new(),
        "app/2 --verbose".to_owned(),
        "--limit 1".to_owned(),
        "--prefix app/ --limit 14 --json".to_owned(),
        "--match '*/3' --prefix web/9 --limit 100".to_owned(),
        format!("--prefix app/ --since {middle} --by alice --json"),
        format!("--until {middle} --limit 5"),
        format!("--revision {}:3..{}", deletion["shard"], deletion["revision"]),
        format!("app/5 --revision {}", deletion["revision"]),
    ];
    let shown = selections.each_ref().map(|selection| root.run(&format!("quorate history {selection}")));
    compact(&root);
    let lost = root.answer("quorate history app/2 --since 1h --verbose").1;
    let (advised, said) = root.answer(&suggested(&lost, "quorate history"));
    assert_eq!(advised, shown[1]);
    assert!(said.starts_with("the archive ends at") && said.lines().count() == 1, "{said}");
    let hint = alice.answer("quorate history app/2 --since 1h").1;
    assert!(hint.contains("--backup"), "{hint}");
    drop(cluster);

    for (selection, shown) in selections.iter().zip(&shown) {
        let (found, said) = root.answer(&format!("quorate history {selection} --backup saved/"));
        assert!(!shown.is_empty() && found == *shown, "{selection}:\n{found}\n{shown}");
        let has_end = selection.contains("--until") || selection.contains("--revision");
        assert_eq!(
            (said.contains("the archive ends at"), said.contains("warning")),
            (!has_end, false),
            "{said}"
        );
    }
    // Other followers have saved the same changes in files that overlap.
    for pair in files(&root).windows(2) {
        let [one, other] = [&pair[0], &pair[1]].map(|file| fs::read(file).expect("it is read"));
        let [from, to] = [&pair[0], &pair[1]].map(|file| file.to_str().and_then(|it| it.rsplit_once('_')));
        let name = format!("{}_{}", from.expect("a span").0, to.expect("a span").1);
        fs::write(name, [&one, &other["quorate changes 1\n".len()..]].concat()).expect("it is written");
    }
    for limit in ["", "--limit 1000"] {
        assert_eq!(root.run(&format!("quorate history {limit} --backup saved/")), shown[0]);
    }
    root.fails("quorate history --backup saved/ --revision 5", 2, "SHARD:REVISION");
    root.fails("quorate history --backup saved/ --revision 4:5", 2, "shard 4 of the archive");
    root.fails("quorate history --backup saved/ --shard 1", 2, "takes no --shard");
    root.fails("mkdir empty; quorate history --backup empty/", 1, "has no archive");
}

#[test]
fn only_the_files_of_a_selection_are_read_and_a_bad_one_is_named() {
    let cluster = Cluster::launch(1, &[1], "", |_| {});
    let shell = shell_of(&cluster);
    shell.run("quorate put app/early 0");
    Follower::start(&shell, "base").stop();
    let began = now(&shell);
    save_unmerged(&shell, "quorate put app/a 1");
    let bad = files(&shell).pop().expect("a file");
    save_unmerged(&shell, "quorate put app/b 2");
    // Files are read if they are within five seconds of the selection.
    std::thread::sleep(Duration::from_secs(6));
    let later = now(&shell);
    save_unmerged(&shell, "quorate put app/c 3");
    let keys = |options: &str| {
        let changes = shell.json(&format!("quorate history {options} --backup saved/"));
        let gap = changes[0]["incomplete"][0].clone();
        (Vec::from_iter(changes.iter().map(|it| &it["key"].as_str().expect("text")[4..])).join(" "), gap)
    };
    assert_eq!(keys(""), ("a b c".to_owned(), Value::Null));
    assert_eq!(keys("--since 1h").1["cause"], "start");
    assert!(shell.answer("quorate history --since 1h --backup saved/").1.contains("the archive begins at"));

    // A command that opens a file of a newer format fails.
    let good = fs::read(&bad).expect("it is read");
    fs::write(&bad, "quorate changes 2\n").expect("it is written");
    shell.fails("quorate history --backup saved/", 65, "newer version");
    for options in [&format!("--since {later}"), "--limit 1"] {
        assert_eq!(keys(options), ("c".to_owned(), Value::Null));
    }
    fs::write(&bad, &good[..good.len() - 1]).expect("it is written");
    let (found, gap) = keys(&format!("--since {began}"));
    assert_eq!((&found[..], &gap["cause"], &gap["shard"]), ("b c", &json!("file"), &json!(1)));
    let name = bad.file_name().expect("a name").to_str().expect("text");
    assert!(gap["file"].as_str().is_some_and(|file| file.ends_with(name)), "{gap}");
    compact(&shell);
    let undo = format!("quorate undo --prefix app/ --since {began} --backup saved/ --yes");
    shell.fails(&undo, 1, &format!("{name} is damaged"));
    fs::remove_file(&bad).expect("it is deleted");
    shell.fails(&undo, 1, &format!("{name} is missing"));
    assert_eq!(keys("--limit 3").1["problem"], "is missing");
    shell.run(&format!("quorate undo --prefix app/ --since {later} --backup saved/ --yes"));
    assert_eq!(contents(&shell), "a=1 b=2 early=0");

    let last = files(&shell).pop().expect("a file");
    fs::write(&last, "").expect("it is emptied");
    let said = shell.answer(&format!("quorate history --since {later} --backup saved/")).1;
    assert!(said.contains("changes may be missing") && said.contains("is damaged"), "{said}");
}

#[test]
fn a_compacted_change_is_undone_and_each_later_change_keeps_its_key() {
    let cluster = Cluster::launch(4, &[1], "", |_| {});
    let [root, alice, bob] =
        shells_of_users(&cluster, ["root --admin", "alice --write app/", "bob --write app/"]);
    Follower::start(&root, "base").stop();
    root.run("for key in {a..h} last; do quorate put app/$key old; done");
    save(&root, "quorate put app/long old --ttl 1h; quorate put app/short old --ttl 4s");
    alice.run("quorate del --prefix app/; quorate put app/h mistake; quorate put app/made mistake");
    bob.run("quorate put app/a bob; quorate put app/b bob; quorate del app/b; quorate put app/last old");
    save(&root, "sleep 4");
    let deletion = root.json("quorate history app/e --limit 1").remove(0);
    compact(&root);
    // These changes are only in the cluster's history, not in the archive.
    bob.run("quorate put app/c bob; quorate put app/d bob; quorate del app/d");
    alice.run("quorate del app/last");

    let part =
        format!("quorate undo --prefix app/ --revision {}:{}", deletion["shard"], deletion["revision"]);
    let report = root.report(&format!("{part} --backup saved/ --dry-run"));
    let whole = report["other_parts"]["command"].as_str().expect("other shards have parts");
    assert!(whole.contains("--backup saved/"), "{whole}");
    assert_eq!(root.report(&format!("{whole} --dry-run"))["other_parts"], Value::Null);

    let refused = refusal(&root, "quorate undo --prefix app/ --since 1h --by alice --yes");
    let command = suggested(&refused, "quorate undo");
    // The time to live counts down between the two plans. Its value is checked below.
    let [of_alice, of_root] = [&alice, &root].map(|user| {
        let plan = user.run(&format!("{command} --dry-run"));
        let (before, rest) = plan.split_once("expires in ").expect("app/long has a time to live");
        let (_, after) = rest.split_once('\n').expect("more lines follow");
        (before.to_owned(), after.to_owned())
    });
    assert_eq!(of_alice, of_root);
    let plan = root.json(&format!("{command} --yes"));
    assert_eq!(contents(&root), "a=bob c=bob e=old f=old g=old h=old last=old long=old");
    let kept = plan.iter().filter(|step| step["reason"] == "changed later by bob");
    assert_eq!(Vec::from_iter(kept.map(|step| step["key"].clone())), ["app/a", "app/b", "app/c", "app/d"]);
    let report = plan.last().expect("a report");
    assert_eq!((&report["incomplete"], &report["warnings"]), (&json!([]), &json!([])));
    let left_ms =
        root.json("quorate get app/long")[0]["lifetime"]["ttl_ms"].as_u64().expect("a time to live");
    assert!((3_000_000..=3_596_500).contains(&left_ms), "{left_ms}");
    assert_eq!(root.report(&format!("{command} --yes"))["written"], 0);

    save(&root, "quorate put app/e new; quorate put app/e new");
    compact(&root);
    root.run("quorate put app/e new");
    let refused = refusal(&root, "quorate undo app/e --yes");
    root.run(&format!("{} --yes", suggested(&refused, "quorate undo")));
    assert_eq!(root.run("quorate get app/e"), "old");
}

#[test]
fn a_key_that_may_have_changed_in_a_gap_stays_as_it_is() {
    let cluster = Cluster::launch(1, &[1], "", |_| {});
    let shell = shell_of(&cluster);
    Follower::start(&shell, "base").stop();
    save(&shell, "for key in {a..d}; do quorate put app/$key old; done");
    let since = now(&shell);
    shell.run("quorate put app/a bad; quorate put app/b bad; quorate del app/c; quorate del app/d");
    let until = now(&shell);
    save(&shell, "true");
    shell.run("quorate put app/b later; quorate put app/b bad; quorate put app/c later; quorate del app/c");
    compact(&shell);
    // The node keeps compacted changes for eight seconds.
    shell.run("sleep 12");

    let open_ended = format!("quorate undo --prefix app/ --since {since} --backup saved/");
    let check = |cause: &str, words: &str| {
        shell.fails(&format!("{open_ended} --yes"), 1, words);
        let report = shell.report(&format!("{open_ended} --until {until} --dry-run"));
        let counts = [&report["plan"]["restore"], &report["plan"]["keep"], &report["unproven"]];
        assert_eq!((counts, &report["incomplete"]), ([&json!(1), &json!(3), &json!(2)], &json!([])));
        let report = shell.report("quorate undo --prefix app/ --by 127.0.0.1 --backup saved/ --dry-run");
        assert_eq!(report["incomplete"][0]["cause"], cause);
        shell.fails("quorate undo app/c --backup saved/ --yes", 1, "the change was not taken back");
    };
    check("end", "neither the archive nor the history has the changes between");
    Follower::start(&shell, "base").stop();
    check("lost", "the archive has lost the changes between");
    let changes = shell.json("quorate history --backup saved/");
    assert!(changes.iter().all(|change| change["incomplete"][0]["cause"] == "lost"), "{changes:?}");
    assert_eq!(shell.answer(&format!("quorate history --until {until} --backup saved/")).1, "");

    let warning = shell.answer(&format!("{open_ended} --until {until} --yes")).1;
    assert_eq!(contents(&shell), "a=old b=bad");
    shell.run(&format!("{} --yes", suggested(&warning, "quorate restore")));
    assert_eq!(contents(&shell), "a=old b=bad c=old d=old");
}

#[test]
fn a_restored_cluster_can_use_the_archive_and_a_twin_cannot() {
    let old = Cluster::launch(2, &[1], "", |_| {});
    let shell = shell_of(&old);
    Follower::start(&shell, "base").stop();
    let fill = "for key in {a..e}; do quorate put app/$key old; done";
    let mistake =
        "quorate put app/a bad; quorate put app/b bad; for key in c d e; do quorate del app/$key; done";
    shell.run(fill);
    let since = now(&shell);
    shell.run(mistake);
    let until = now(&shell);
    // The archive must reach beyond that time.
    save(&shell, "quorate put web/0 1");
    let undo = format!("quorate undo --prefix app/ --since {since} --until {until} --backup saved/ --yes");

    let twin = Cluster::launch(2, &[1], "", |_| {});
    let other = shell.calling(&twin.addresses);
    other.run(&format!("{fill}; {mistake}"));
    other.fails(&undo, 1, "is of another cluster");
    other.run("quorate put app/z 1; quorate put app/a bad");
    compact(&other);
    other.fails(&undo, 1, "is of another cluster");
    drop((old, twin));

    for shards in [2, 3] {
        let new = Cluster::launch(shards, &[1], "", |_| {});
        let shell = shell.calling(&new.addresses);
        shell.run("quorate restore saved/ --latest");
        shell.run("quorate put app/b later; quorate put app/c later; quorate del app/c");
        shell.run("quorate undo app/e --backup saved/ --yes");
        if shards == 2 {
            shell.answer(&undo);
            assert_eq!(contents(&shell), "a=old b=later d=old e=old");
            continue;
        }
        // The history no longer shows that `c` has come and gone.
        let follower = Follower::start(&shell, "base");
        shell.run("for n in {1..9}; do quorate put web/$n 1; done");
        follower.stop();
        compact(&shell);
        assert_eq!(shell.report(&undo)["unproven"], 2);
        assert_eq!(contents(&shell), "a=old b=later e=old");
        let (shown, said) = shell.answer(&format!("quorate history --since {since} --backup saved/"));
        assert_eq!(shown.lines().count(), 6);
        let rest = shell.run(&format!("quorate history {}", suggested(&said, "--backup")));
        assert_eq!(rest.lines().count(), 9);
        assert_eq!(shell.run("quorate history --backup saved/"), rest);
    }
}
