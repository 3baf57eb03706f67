//! Command lines, batches and histories of release c8b55f2. The expected results are those of that release.

use std::fs;
use std::path::Path;

use common::wait::block_until;
use common::{Cluster, Shell};
use quorate::cli::{check_words, parse_batch};
use serde_json::{Value, json};

const CONFIG: &str =
    "[storage]\nsegment_bytes = 1048576\n[chaos]\nenabled = true\n[mapreduce]\nenabled = true\n";

/// Returns a shell for lines with the arguments of `quorate`.
fn shell_at(endpoints: &[String]) -> Shell {
    let shell = Shell::new(|line| {
        let mut command = common::quorate(&[], &[]);
        command.args(shlex::split(line).expect("the quotes are closed"));
        command
    });
    shell.calling(endpoints).with("QUORATE", common::binary())
}

fn json_of(shell: &Shell, line: &str) -> Value {
    serde_json::from_str(&shell.run_quietly(&format!("{line} --json"))).expect("JSON")
}

fn assert_has(value: &Value, expected: &Value) {
    for (field, expected) in expected.as_object().expect("an object") {
        assert_eq!(&value[field], expected, "{field} of {value}");
    }
}

#[test]
fn every_command_and_option_parses() {
    let lines: Vec<&str> = include_str!("c8b55f2/commands.txt").lines().skip(1).collect();
    assert!(lines.len() > 400, "{} lines", lines.len());
    let problem = |line: &&str| {
        let words = shlex::split(line).expect("the quotes are closed");
        check_words(words.iter().map(String::as_str)).err().map(|error| format!("{line}\n{error}"))
    };
    let problems: Vec<String> = lines.iter().filter_map(problem).collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn old_forms_are_in_no_completion_or_manual_page() {
    let shell = shell_at(&[]);
    shell.run_quietly("generate man man");
    let pages = fs::read_dir(shell.path("man")).expect("it was created");
    let pages = pages.map(|page| fs::read_to_string(page.expect("an entry").path()).expect("text"));
    for text in pages.chain([shell.run_quietly("generate completions bash")]) {
        let text = text.replace("\\-", "-");
        for old in ["--local", "--model", "mr-stream", "mr-submit", "mr,stream", "mr,submit"] {
            assert!(!text.contains(old), "{old} in {text}");
        }
    }
}

#[test]
fn local_jobs() {
    let shell = shell_at(&[]);
    shell.write("in", "b a\na\n");
    let report = json_of(&shell, "mr run wc -i in -o counts -r 1 --local --skip-bad-records 0");
    assert_has(&report, &json!({"map_tasks": 1, "reduce_tasks": 1, "failed_attempts": 0, "skipped": []}));
    assert_eq!(shell.read("counts/part-r-00000"), "a\t2\nb\t1\n");

    let (code, _, stderr) = shell.attempt(
        r#"mr stream --mapper "tr ' ' '\n'" --reducer uniq -i in -o words -r 1 --skip-bad-records 5"#,
    );
    assert_eq!((code, stderr.lines().count()), (Some(0), 1), "{stderr}");
    assert!(stderr.starts_with("warning: --skip-bad-records no longer has an effect"), "{stderr}");
    assert_eq!(shell.read("words/part-r-00000"), "a\t\nb\t\n");
}

#[test]
fn commands_on_a_cluster() {
    let workplace = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start_with(1, CONFIG, |up| {
        up.current_dir(workplace.path());
    });
    let shell = shell_at(&cluster.addresses);
    keys(&shell);
    batches(&shell);
    fences(&shell);
    jobs(&shell, workplace.path());
    administration(&shell);
}

fn keys(shell: &Shell) {
    assert_eq!(shell.run_quietly("put k v --group 1"), "version 1\n");
    assert_eq!(shell.run_quietly("get k --group=1"), "v");
    assert_eq!(shell.run_quietly("cas k 0 other --group 2"), "version 1\n");
    shell.run_quietly(
        r#"lock l --group 2 -- sh -c '"$QUORATE" append k + --group 2 --fence "$QUORATE_FENCE"'"#,
    );
    assert_eq!(shell.run_quietly("range --group 2"), "k\tother+\n");
    assert_eq!(shell.run_quietly("range --group 3"), "");
    assert_eq!(shell.run_quietly("del _quorate-group-2/k"), "deleted\n");
    assert_eq!(json_of(shell, "del k")["existed"], true);
    shell.run_quietly("put --hex ff fe");
    let old = json!({"key_hex": "ff", "value_hex": "fe", "version": 1});
    assert_has(&json_of(shell, "get --hex ff"), &old);
    let listed = json_of(shell, "range --hex ff");
    assert_has(&listed, &old);
    shell.write("listed", &listed.to_string());
    assert_eq!(shell.run_quietly("batch listed"), "version 2\n");
    let lease = json_of(shell, "lease grant 1h --group 1");
    shell.run_quietly(&format!("lease revoke {} --group 2", lease["lease"]));
}

fn batches(shell: &Shell) {
    // Each condition sees the changes before it.
    let text = r#"
        put b/a "x\ty\x21" version=0 ttl=1h
        check b/a version=1
        append b/a it's version=1
        {"op": "append", "key": "b/a", "value_hex": "2e", "version": 2}
        put b/b -x
        del b/b version=1
        check b/b version=0
    "#;
    shell.write("changes", text);
    let (held, deleted) = (json!({"held": true}), json!({"deleted": true, "existed": true}));
    let version = |number: u64| json!({"version": number});
    let results = json!([version(1), held, version(2), version(3), version(1), deleted, held]);
    assert_eq!(json_of(shell, "batch changes")["results"], results);
    let record = json_of(shell, "get b/a");
    assert_eq!(record["value"], "x\ty!it's.");
    assert!(record["lifetime"]["ttl_ms"].is_u64(), "{record}");

    for refused in
        ["put b/a 1\ncheck b/a version=3", "put b/a 1\ncheck b/a version=0", "del b/a\ndel b/a version=3"]
    {
        shell.write("changes", refused);
        assert_eq!(shell.attempt("batch changes").0, Some(1), "{refused}");
    }
    shell.write("changes", "check b/a version=3\ndel b/a\n");
    assert_eq!(shell.run_quietly("batch changes"), "held\ndeleted\n");

    shell.write("changes", "put b/c 'x'\ncheck b/a version=0\n");
    let (code, _, stderr) = shell.attempt("batch changes");
    assert!(code == Some(0) && stderr.contains("line 1 is not quoted as in a shell"), "{stderr}");
    assert_eq!(shell.run_quietly("get b/c"), "'x'");
}

#[test]
fn a_batch_can_mix_both_syntaxes_and_reports_lines_that_have_neither() {
    assert_eq!(parse_batch("cas a 1 v\ndel b version=2"), parse_batch("cas a 1 v\ndel b --version 2"));
    let problems =
        parse_batch("del a version=1\nput k v versoin=1\ndel k ttl=1s\nput k --tll").expect_err("typos");
    assert_eq!(
        problems.iter().map(|problem| &problem[..6]).collect::<Vec<_>>(),
        ["line 2", "line 3", "line 4"]
    );
}

/// A fence was the name of the lock and the token.
fn fences(shell: &Shell) {
    let put = r#""$QUORATE" put f v --fence $QUORATE_LOCK >&2; echo $QUORATE_LOCK_TOKEN"#;
    let (code, token, stderr) = shell.attempt(&format!("lock l --group 1 -- sh -c '{put}'"));
    assert_eq!((code, &*stderr), (Some(0), "version 1\n"));
    let (code, _, stderr) =
        shell.attempt(&format!(r#"lock l -- sh -c '"$QUORATE" put f w --fence l:{token}'"#));
    assert!(code == Some(1) && stderr.contains("no longer held"), "{stderr}");
}

fn jobs(shell: &Shell, workplace: &Path) {
    block_until("a worker to start", || json_of(shell, "mr workers --group 1") != json!([]));
    shell.write("in", "b\na\n");
    // Nothing is shipped: the worker runs its own copy of the script.
    shell.write("m.sh", "exit 1");
    fs::write(workplace.join("m.sh"), "tr a-z A-Z").expect("the file can be written");
    let report = json_of(shell, "mr submit --mapper 'sh m.sh' -i in -o out -r 1 --timeout 60s");
    let expected =
        json!({"name": "stream", "state": "collected", "files": ["out/part-r-00000"], "skipped": []});
    assert_has(&report, &expected);
    assert_eq!(shell.read("out/part-r-00000"), "A\nB\n");
    assert_eq!(json_of(shell, "mr list")[0]["skipped"], json!([]));
}

fn administration(shell: &Shell) {
    let status = json_of(shell, "status");
    assert_eq!(status["groups_without_leader"], json!([]));
    assert_has(&status["nodes"][0]["status"]["groups"][0], &json!({"group": 1, "role": "leader"}));
    assert_eq!(
        json_of(shell, "bench put --threads 1 --clients 1 --seconds 1 --warmup 0 --keys 9")["threads"],
        1
    );
    for actor in ["worker/depot", "worker/shuffle", "group-1/kv", "front/listener"] {
        shell.run_quietly(&format!("chaos panic node/{actor} --node 1"));
    }
}

#[test]
fn histories() {
    let shell = shell_at(&[]);
    let put = r#""op":"put","key":"k","value":"v","expect":0,"result":"ok","version":1"#;
    let batch =
        r#""op":"batch","changes":[{"op":"append","key":"k","value":"w"},{"op":"check","key":"k","expect":"#;
    // The operation after the put, and the exit code.
    for (then, code) in [
        (r#""op":"get","key_hex":"6b","result":"ok","value":"v","version":1"#, 0),
        (r#""op":"get","key":"k","result":"ok","value":"v","version":2"#, 1),
        (r#""op":"get","key":"k","result":"no_key""#, 1),
        (r#""op":"put","key":"k","value":"w","expect":7,"result":"version","version":1"#, 0),
        (r#""op":"put","key":"k","value":"w","expect":7,"result":"version","version":2"#, 1),
        (r#""op":"put","key":"k","value":"w","expect":1,"result":"version""#, 1),
        (r#""op":"put","key":"x","value":"w","expect":1,"result":"version""#, 1),
        (r#""op":"put","key":"x","value":"w","expect":1,"result":"no_key""#, 0),
        (r#""op":"put","key":"k","value":"w","expect":7,"result":"no_key""#, 1),
        (r#""op":"put","key":"k","value":"w","expect":7,"result":"ok""#, 1),
        (r#""op":"put","key":"k","value":"w","expect":7,"result":"maybe""#, 0),
        (r#""op":"append","key":"k","value":"w","result":"ok","version":3"#, 1),
        (r#""op":"delete","key":"k","result":"ok","existed":true"#, 0),
        (r#""op":"delete","key":"k","result":"ok","existed":false"#, 1),
        (&format!(r#"{batch}2}}],"result":"ok","results":[{{"version":2}},{{}}]"#), 0),
        (&format!(r#"{batch}1}}],"result":"ok""#), 1),
        (&format!(r#"{batch}1}}],"result":"version","position":1,"version":2"#), 0),
        (&format!(r#"{batch}2}}],"result":"version""#), 1),
        (r#""op":"put","key":"k","valeu":"w","result":"ok""#, 2),
    ] {
        shell.write("h", &format!("{{\"call\":1,\"return\":2,{put}}}\n{{\"call\":3,\"return\":4,{then}}}\n"));
        let (found, stdout, stderr) = shell.attempt("verify --model versioned h");
        assert_eq!(found, Some(code), "{then}\n{stdout}{stderr}");
    }
}
