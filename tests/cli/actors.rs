//! Runs the commands of the table of actors in docs/supervision.md, while clients write and a job runs.
#![cfg(target_os = "linux")]

use std::fs;
use std::process::Stdio;
use std::time::{Duration, Instant};

use common::wait::{wait_for, wait_until};
use common::writers::Writers;
use common::{Cluster, project_file, quorate, run};
use quorate::Client;
use quorate::logic::ids::NodeId;

use super::readme::CHAOS_AND_JOBS;

/// The node that the commands of the table name.
const VICTIM: NodeId = NodeId(1);

/// One task for each slot of the three workers.
const TASKS: usize = 3;

/// Returns the name, the path and the command of each row.
fn table() -> Vec<[String; 3]> {
    let page = fs::read_to_string(project_file("docs/supervision.md")).expect("the page exists");
    let rows = page.lines().filter(|line| line.starts_with('|') && line.contains("`quorate chaos"));
    let cell = |row: &str, at| row.split('|').nth(at).expect("a cell").trim().trim_matches('`').to_owned();
    rows.map(|row| [cell(row, 1), cell(row, 2), cell(row, 3)]).collect()
}

/// Returns why the actor has ended last, if it is running again.
async fn cause_of_restart(client: &Client, path: &str) -> Option<String> {
    let mut actor = client.tree(VICTIM).await.ok()?;
    for name in path.split('/').skip(1) {
        actor = actor.children.into_iter().find(|child| child.name == name)?;
    }
    actor.last_cause.filter(|_| actor.state == "running")
}

#[tokio::test]
async fn writes_locks_and_a_job_survive_each_crash_of_the_table() {
    let table = table();
    let names = Vec::from_iter(table.iter().map(|[name, ..]| name));
    assert_eq!(names, ["Raft peer", "applier", "KV server", "clerk", "coordinator", "worker"]);

    let cluster = Cluster::start(3, &format!("{CHAOS_AND_JOBS}slots = 1\n"));
    let client = cluster.client().await;
    let guard =
        client.lock("held").with_ttl(Duration::from_secs(120)).acquire().await.expect("the lock is free");
    let writers = Writers::start(&cluster, 4, Duration::from_millis(50)).await;

    let dir = tempfile::tempdir().expect("a directory");
    let [input, gate] = ["input", "gate"].map(|name| dir.path().join(name).display().to_string());
    fs::write(&input, "a\nb\nc\n").expect("written");
    let mapper = format!("until [ -e {gate} ]; do sleep 0.1; done; cat");
    let job =
        ["mr", "run", "--cluster", "-i", &input, "-o", "-", "--lines-per-task", "1", "--mapper", &mapper];
    let job = quorate(&cluster.addresses, &job).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let job = job.expect("the binary starts");
    wait_until("a task on each worker", async || {
        let jobs = client.jobs().await.unwrap_or_default();
        jobs.first().is_some_and(|job| job.status.map.attempts as usize >= TASKS)
    })
    .await;

    for [name, path, command] in &table {
        // The crashes of a leader, and of the active coordinator, are the ones that clients notice.
        wait_until("the victim to lead", async || {
            let _ = client.transfer_leader(VICTIM).await;
            cluster.leader(&client).await == VICTIM
        })
        .await;
        assert!(command.contains(&format!(" {path} ")), "{command}");
        let words = Vec::from_iter(command.split(' ').skip(1));
        let (code, _, errors) = run(&mut quorate(&cluster.addresses, &words));
        assert_eq!(code, Some(0), "{command}: {errors}");
        wait_for(format!("the restart of the {name}"), async || {
            cause_of_restart(&client, path).await.filter(|cause| cause.contains("injected panic"))
        })
        .await;
        writers.wait_for_writes_since(Instant::now()).await;
    }

    fs::write(&gate, "").expect("written");
    let output = tokio::task::spawn_blocking(|| job.wait_with_output()).await.expect("no panic");
    let output = output.expect("the job ends");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    let mut lines = Vec::from_iter(text.lines().map(str::trim));
    lines.sort_unstable();
    assert_eq!(lines, ["a", "b", "c"]);
    client.fenced(guard.fence()).put("fenced", "yes").await.expect("the lock is still held");
    writers.finish(&cluster).await;
}
