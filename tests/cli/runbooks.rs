//! Follows `docs/runbooks.md`.

use std::fs;
use std::process::Command;

use common::{Cluster, Reserved, Shell, binary, project_file};

/// Prepares the cluster. The keys below `app/` are in both shards.
const FILL: &str = "for n in a b c d; do quorate put app/$n old; done; quorate put other kept";
const MISTAKE: &str = "quorate del --prefix app/; quorate put app/b newer";

/// Starts and fills a cluster with two shards. Returns it with the address for a drill, and the operator's shell.
async fn start() -> (Cluster, Reserved, Shell) {
    let cluster = Cluster::start_sharded(2, &[1], "").await;
    let spare = Reserved::addresses(1);
    let operator = Shell::new(bash).calling(&cluster.addresses).with("DRILL", &spare.addresses[0]);
    operator.run(FILL);
    (cluster, spare, operator)
}

fn bash(script: &str) -> Command {
    let program = binary().canonicalize().expect("the program exists");
    let programs = program.parent().expect("it is in a directory").display();
    let mut command = Command::new("bash");
    command.arg("-euc").arg(format!("trap 'kill $(jobs -p) 2>/dev/null || true' EXIT\n{script}"));
    command.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap_or_default()));
    command
}

/// Returns the blocks of commands below a heading of the page.
fn steps<const N: usize>(heading: &str) -> [String; N] {
    let page = fs::read_to_string(project_file("docs/runbooks.md")).expect("the page exists");
    let (_, rest) = page.split_once(&format!("# {heading}\n")).expect("the heading exists");
    let section = rest.split("\n#").next().expect("a split has a first part");
    let blocks = section.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    let unindented = blocks.map(|block| block.lines().map(str::trim).collect::<Vec<_>>().join("\n"));
    Vec::from_iter(unindented).try_into().expect("the test follows every block")
}

#[tokio::test]
async fn a_scheduled_backup_that_fails_deletes_nothing() {
    let (_cluster, _spare, operator) = start().await;
    let backup = "quorate backup 'b s/' --keep";
    operator.run(&format!("{backup} 2; {backup} 2; touch 'b s/quorate-by-hand.backup'"));
    let list = || operator.run("ls 'b s'");
    let before = list();
    for (script, expected) in [
        (format!("{backup} 0"), 2),
        (format!("{backup} 1 --endpoints $DRILL --timeout 100ms"), 3),
        (format!("flock 'b s/.lock' {backup} 1"), 1),
    ] {
        operator.ends(&script, expected);
        assert_eq!(list(), before, "{script}");
    }

    operator.run(&format!("{backup} 2"));
    let (_, kept) = before.split_once('\n').expect("there are three files");
    let after = list();
    assert!(after.lines().count() == 3 && kept.lines().all(|name| after.contains(name)), "{after}");
}

#[tokio::test]
async fn a_drill_restores_a_scheduled_backup() {
    let (_cluster, _spare, operator) = start().await;
    operator.run("quorate backup backups/ --keep 1");
    operator.run(MISTAKE);
    let [restore, count, stop] = steps("Run a restore drill");
    let output =
        operator.run(&format!("BACKUP=backups/ WHICH=--latest SHARDS=2\n{restore}\n{count}\n{stop}"));
    assert_eq!(output.lines().last(), Some("5"), "{output}");
    assert_eq!(operator.run("quorate range"), "app/b\tnewer\nother\tkept\n", "a drill changes nothing");
}
