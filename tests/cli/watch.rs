//! Tests of `quorate watch`.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use common::{Cluster, quorate, run};
use quorate::internal::logic::kv::op::{Command, Op};
use serde_json::Value;

#[tokio::test]
async fn watch_prints_changes_resumes_and_runs_a_command() {
    let cluster = Cluster::start(1, "");
    let client = cluster.client().await;
    let command = |words: &str| quorate(&cluster.addresses, &words.split(' ').collect::<Vec<_>>());
    let write = async |op| client.write(Command::Do(op)).await.expect("the write succeeds").revision;
    let first = write(Op::put("k/a", "1")).await;
    let (second, third) = (first + 1, first + 2);

    let mut live = command("watch --prefix k/ --initial --count 3");
    let mut live = live.stdout(Stdio::piped()).spawn().expect("it starts");
    let mut lines = BufReader::new(live.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
    let listing = Vec::from_iter(lines.by_ref().take(3));
    let (_, id) = listing[2].split_once('@').expect("a cursor names its cluster");
    assert_eq!(
        listing,
        ["reset".to_owned(), format!("put\t{first}\tk/a\t1"), format!("synced\t1:{first}@{id}")]
    );
    write(Op::put("k/b", "two\nlines")).await;
    write(Op::delete_prefix("k/")).await;
    let changes = [
        format!("put\t{second}\tk/b\ttwo\\nlines"),
        format!("del\t{third}\tk/a"),
        format!("del\t{third}\tk/b"),
    ];
    assert_eq!(lines.collect::<Vec<_>>(), changes);
    assert!(live.wait().expect("it ends").success());

    let (code, stdout, _) =
        run(&mut command(&format!("watch --prefix k/ --from {first} --count 3 --json --previous")));
    let events: Vec<Value> = stdout.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let cursors: Vec<_> = events.iter().map(|event| event["cursor"].as_str().map(str::to_owned)).collect();
    assert_eq!(
        (code, cursors),
        (Some(0), vec![Some(format!("1:{second}@{id}")), None, Some(format!("1:{third}@{id}"))])
    );
    assert!(events[1]["type"] == "del" && events[1]["key"] == "k/a" && events[1]["previous"]["value"] == "1");

    let mut script = command(&format!("watch k/b --from 1:{second} -- sh -c"));
    let (code, stdout, _) = run(script.arg("cat; echo $QUORATE_CURSOR; exit 42"));
    assert_eq!((code, stdout), (Some(42), format!("{}\n1:{third}@{id}\n", changes[2])));

    let foreign = format!("1:{second}@{:08x}", !u32::from_str_radix(id, 16).expect("hexadecimal"));
    let (code, stdout, stderr) = run(&mut command(&format!("watch k/b --count 1 --from {foreign}")));
    assert!(code == Some(1) && stdout.is_empty() && stderr.contains("use --initial"), "{code:?} {stderr}");

    client.write(Command::Compact { below: third }).await.expect("the revision exists");
    for (from, why) in [(first, "use --initial"), (third + 1, "is in the future")] {
        let (code, _, stderr) = run(&mut command(&format!("watch k/b --from {from}")));
        assert!(code == Some(1) && stderr.contains(why), "{code:?} {stderr}");
    }
    let (code, _, stderr) = run(&mut command("watch k --from now"));
    assert!(code == Some(2) && stderr.contains("is not a valid cursor"), "{code:?} {stderr}");
}

#[test]
fn the_json_of_a_watch_has_no_control_characters() {
    let cluster = Cluster::start(1, "");
    assert_eq!(run(&mut quorate(&cluster.addresses, &["put", "k", "\u{9b}\u{7f}"])).0, Some(0));
    let words = ["watch", "k", "--initial", "--count", "0", "--json"];
    let (_, stdout, _) = run(&mut quorate(&cluster.addresses, &words));
    assert!(stdout.contains(r#""value":"\u009b\u007f""#), "{stdout:?}");
}
