//! Times and revisions that one command prints can be typed into another, and the manual keeps tokens private.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::fd::FromRawFd;
use std::process::Command;
use std::ptr::null_mut;

use common::{Cluster, Reserved, Shell, project_file};

/// Time zones with explicit rules, so that the tests need no zone files.
const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";
/// A time zone whose clock changes skip and repeat the hour after midnight.
const HAVANA: &str = "CST5CDT,M3.2.0/0,M11.1.0/1";
const KATHMANDU: &str = "NPT-5:45";

/// Starts a cluster with two shards, and returns it with a shell in which `quorate` calls that cluster.
async fn start() -> (Cluster, Shell) {
    let cluster = Cluster::start_sharded(2, &[1], "").await;
    let shell = Shell::new(bash).calling(&cluster.addresses).with("TZ", KATHMANDU);
    (cluster, shell)
}

/// Adds a umask that keeps no file private, and lets a script set the timeout of `quorate`.
fn bash(script: &str) -> Command {
    let start = r#"umask 022; quorate() { "$QUORATE" --timeout "${TIMEOUT:-60s}" "$@"; }"#;
    common::shell::bash(&format!("{start}\n{script}"))
}

/// Runs a script with both outputs on a terminal, and returns what that has shown.
fn on_terminal(shell: &Shell, script: &str) -> String {
    let mut descriptors = [0; 2];
    let [screen, terminal] = &mut descriptors;
    // SAFETY: the pointers are valid or null, and nothing else owns the new descriptors.
    let [screen, terminal] = unsafe {
        assert_eq!(libc::openpty(screen, terminal, null_mut(), null_mut(), null_mut()), 0);
        descriptors.map(|descriptor| File::from_raw_fd(descriptor))
    };
    let mut command = shell.command(&format!("{script} || true; echo; echo FINISHED"));
    command.env("TERM", "dumb").stdout(terminal.try_clone().expect("a second descriptor")).stderr(terminal);
    let mut child = command.spawn().expect("the shell starts");
    let lines = BufReader::new(screen).lines().map(|line| line.expect("the terminal is open"));
    let shown = lines.take_while(|line| line != "FINISHED").collect::<Vec<_>>().join("\n");
    child.wait().expect("the shell ends");
    shown
}

/// Sets a key, and returns the revision as `history --verbose` prints it.
fn put(shell: &Shell, key: &str, value: &str) -> String {
    let line = shell.run(&format!("quorate put {key} {value} >/dev/null; quorate history {key} -v -n 1"));
    line.split_whitespace().nth(3).expect("the revision follows the time and the user").to_owned()
}

/// Returns the day and the time of the first change that `history` has shown.
fn time_in(shown: &str) -> &str {
    let line = shown.lines().find(|line| line.contains("  put  ")).expect("a change is shown");
    line.split("  ").next().expect("a split has a first part")
}

#[tokio::test]
async fn a_shown_time_selects_its_change() {
    let (_cluster, shell) = start().await;
    shell.run("quorate put key value");
    let piped = shell.run("quorate history key");
    let shown = on_terminal(&shell, "quorate history key");
    let [in_utc, local] = [time_in(&piped), time_in(&shown)];
    assert!(in_utc.ends_with('Z') && in_utc.len() == 20, "{piped}");
    let digits = local.strip_suffix("+05:45").expect("a terminal shows the local time");
    for time in [in_utc, local, digits] {
        for bounds in [format!("--since '{time}' --until '{time}'"), format!("--since {time} --until={time}")]
        {
            for keys in ["key", "--prefix k", "k --prefix", ""] {
                assert_eq!(shell.run(&format!("quorate history {keys} {bounds}")), piped, "{keys} {bounds}");
            }
        }
    }
    assert_eq!(shell.run(&format!("quorate history --since {in_utc}")), piped, "the time is not a key");
    assert!(shell.run(&format!("quorate undo key --since {digits} --dry-run")).contains("delete"));
    shell.run("quorate put 12:30 lunch");
    let of_key = shell.run("quorate history --since 2020-01-01 12:30");
    assert!(of_key.contains("lunch") && of_key.lines().count() == 1, "{of_key}");

    let utc_digits = &in_utc[..19];
    let noted = on_terminal(&shell, &format!("quorate history key --since '{utc_digits}' | cat"));
    assert!(noted.contains(&format!("--since is local time, {utc_digits}+05:45; for UTC, add Z")), "{noted}");
    assert_eq!(time_in(&noted), in_utc, "a pipe gets UTC");
    assert!(!on_terminal(&shell, &format!("quorate history key --since {in_utc}")).contains("local time"));
}

#[tokio::test]
async fn times_keep_their_meaning_when_the_clocks_change() {
    let (_cluster, shell) = start().await;
    // The error message of this command shows how the time was parsed.
    let line =
        |zone: &str, time: &str| format!("TZ={zone} quorate history --since '{time}' --until 2020-01-01Z");
    for (zone, typed, in_utc, local) in [
        (BERLIN, "2024-10-27 00:30Z", "2024-10-27 00:30:00Z", "2024-10-27 02:30:00+02:00"),
        (BERLIN, "2024-10-27 01:30Z", "2024-10-27 01:30:00Z", "2024-10-27 02:30:00+01:00"),
        (BERLIN, "2024-10-27 03:00", "2024-10-27 02:00:00Z", "2024-10-27 03:00:00+01:00"),
        (BERLIN, "2024-03-31 01:59", "2024-03-31 00:59:00Z", "2024-03-31 01:59:00+01:00"),
        (BERLIN, "2024-03-31 03:00", "2024-03-31 01:00:00Z", "2024-03-31 03:00:00+02:00"),
        (HAVANA, "2024-03-09", "2024-03-09 05:00:00Z", "2024-03-09 00:00:00-05:00"),
        (HAVANA, "2024-03-10", "2024-03-10 05:00:00Z", "2024-03-10 01:00:00-04:00"),
        (HAVANA, "2024-11-03", "2024-11-03 04:00:00Z", "2024-11-03 00:00:00-04:00"),
    ] {
        let shown = on_terminal(&shell, &line(zone, typed));
        assert!(shown.contains(&format!("({local})")), "{typed}: {shown}");
        for time in [typed, local] {
            shell.fails(&line(zone, time), 2, &format!("({in_utc})"));
        }
    }
    for time in ["2024-10-27 02:30:00", "2024-03-31 02:30"] {
        shell.fails(&line(BERLIN, time), 2, "when the clocks change");
    }
}

#[tokio::test]
async fn a_shown_revision_is_accepted_only_for_its_shard() {
    let (_cluster, shell) = start().await;
    let [a, b] = ["a", "b"].map(|key| put(&shell, key, "old"));
    assert!(a.starts_with("2:") && b.starts_with("1:"), "{a} {b}");
    shell.run("quorate put c later");
    let [new_a, new_b] = ["a", "b"].map(|key| put(&shell, key, "new"));
    for (script, printed) in [
        (format!("quorate get a --at {a}"), "old"),
        (format!("quorate get a --at {new_b},{a}"), "old"),
        (format!("quorate range --at {a},{new_b}"), "a\told\nb\tnew\nc\tlater\n"),
        (format!("quorate range --at {new_a},{b} --reverse"), "b\told\na\tnew\n"),
        (format!("quorate range --at {a},{b} --count"), "2\n"),
        (format!("quorate range --at {a} --shard 2"), "a\told\n"),
        (format!("quorate watch a --from {a} --count 1 | cut -f 4"), "new\n"),
        (format!("printf 'check b --modified {new_b}\\nget b --at {b}' | quorate batch"), "old\n"),
    ] {
        assert_eq!(shell.run(&script), printed, "{script}");
    }
    let misplaced = new_a.replace("2:", "1:");
    for (script, code, remedy) in [
        (format!("quorate get a --at {b}"), 1, "another shard"),
        (format!("quorate range --at {a}"), 1, "no revision for shard 1"),
        (format!("quorate range --at {a},{b} --atomic"), 2, "leave out --at"),
        (format!("quorate del a --modified {misplaced}"), 1, "another shard"),
        (format!("echo del a --modified {misplaced} | quorate batch"), 1, "another shard"),
        (format!("echo get a --at {b} | quorate batch --no-atomic"), 1, "another shard"),
        (format!("quorate compact {new_b} --shard 2"), 2, "leave out --shard"),
        (format!("quorate compact {new_b},3:1"), 1, "no shard 3"),
        (format!("quorate compact {new_b},2:999"), 1, "in the future"),
    ] {
        shell.fails(&script, code, remedy);
    }
    assert_eq!(shell.run(&format!("quorate get b --at {b}")), "old", "a refused compaction changes no shard");

    shell.run(&format!("quorate put a newest --modified {new_a}; quorate compact {new_a}"));
    shell.fails(&format!("quorate get a --at {a}"), 1, "history");
    assert_eq!(shell.run(&format!("quorate get b --at {b}")), "old");
    assert_eq!(shell.run(&format!("quorate compact {new_a},{new_b} --json")), "{\"compacted\":true}\n");
    shell.fails(&format!("quorate get b --at {b}"), 1, "history");
}

/// Returns the commands of a page that give a user a token.
fn token_commands(page: &str) -> Vec<String> {
    let text = fs::read_to_string(project_file(&format!("docs/{page}"))).expect("the page exists");
    let lines = text.split("```").filter_map(|block| block.strip_prefix("sh\n")).flat_map(str::lines);
    let gives_token = |line: &&str| {
        (line.contains("quorate user add") || line.contains("quorate user rotate"))
            && !line.contains("--password")
    };
    lines.filter(gives_token).map(str::to_owned).collect()
}

#[tokio::test]
async fn the_manual_saves_tokens_in_private_files() {
    let (_cluster, shell) = start().await;
    shell.run("quorate user add bob");
    for page in ["users.md", "operations.md", "health.md", "neighbours.md"] {
        let commands = token_commands(page);
        assert!(commands.iter().any(|line| line.contains("--output")), "{page}: {commands:?}");
        let script = commands.join("\n");
        let modes =
            shell.run(&format!("mkdir {page}; cd {page}; ({script}\n) >/dev/null; stat -c %a $(ls -A)"));
        assert!(modes.lines().all(|mode| mode == "600"), "{page}: {modes}");
        shell.run("quorate user remove prometheus || true");
    }
}

#[tokio::test]
async fn a_token_file_always_has_a_valid_token() {
    let (_cluster, shell) = start().await;
    let nowhere = Reserved::addresses(1);
    shell.run("quorate user add root --admin --output token; quorate user logins on; cp token old");
    let as_root = |script: &str| format!("export QUORATE_TOKEN_FILE=token; {script}");
    let of_bob = shell.run(&as_root("quorate user add bob --write k --output -"));
    let rotate = "quorate user rotate root --output";
    for (script, code, remedy) in [
        (format!("TIMEOUT=100ms {rotate} token --endpoints {}", nowhere.addresses[0]), 3, ""),
        (format!("{rotate} missing/token"), 2, "cannot write missing/token"),
        (format!("{rotate} ."), 2, "not a regular file"),
        ("quorate user rotate eve --output second".to_owned(), 1, "no such user"),
        ("quorate user rotate bob --output token".to_owned(), 2, "the token of the user root"),
        ("quorate user add eve --output token".to_owned(), 2, "another token"),
        ("quorate user add root --output second".to_owned(), 1, ""),
    ] {
        shell.fails(&as_root(&script), code, remedy);
        assert_eq!(shell.run(&as_root("cmp token old; quorate put k v >/dev/null; ls -A")), "old\ntoken\n");
    }
    let to_settings = "echo A=1 > app.env; quorate user rotate bob --output app.env";
    shell.fails(&as_root(to_settings), 2, "something other than a token");
    assert_eq!(shell.run("cat app.env"), "A=1\n");
    shell.run(&format!("echo {} > bob; QUORATE_TOKEN_FILE=bob quorate put k v", of_bob.trim()));
    // The first rotation invalidates the token in the file. The second rotation may still overwrite that file.
    let printed = shell.run(&as_root("quorate user rotate bob --output -; test ! -e ./-"));
    assert!(printed.len() == of_bob.len() && printed != of_bob, "{printed}");
    shell.run(&as_root("quorate user rotate bob --output bob; QUORATE_TOKEN_FILE=bob quorate put k v"));
    for (before, after) in [("600", "600"), ("640", "640"), ("400", "400"), ("644", "600")] {
        let script =
            format!("chmod {before} token; ln -sf token link; {rotate} link --json; stat -c %a token");
        let printed = shell.run(&as_root(&script));
        assert!(printed.ends_with(&format!("}}\n{after}\n")) && !printed.contains("\"token\""), "{printed}");
        shell.run(&as_root("test -L link; quorate put k v"));
    }
    shell.fails("QUORATE_TOKEN_FILE=old quorate put k v", 1, "token");
}
