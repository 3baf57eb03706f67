//! State machines of the user on clusters of real processes: faults, permissions and backups.
//!
//! For a longer run: `QUORATE_FAULT_SECONDS=300 cargo test --test cluster processes_that_fail -- --nocapture`

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use common::nemesis::{Fault, InjectedNetworkFaults, Nemesis};
use common::wait::{wait_for, wait_until};
use common::{Cluster, quorate, run, signal};
use futures_util::future::join_all;
use quorate::client::Range;
use quorate::internal::sim::chain::{self, Answer, Call, Chain, Request};
use quorate::rsm::{Error, Reason, Replicated};
use quorate::{Client, ClientOptions};
use tokio::time::sleep;

use crate::random_faults::{CONFIG, Run};

/// Makes the test a submitter, and has the file for its calls, and the addresses of the nodes.
const SUBMITTER: &str = "QUORATE_TEST_SUBMITTER";
const CALLERS: usize = 4;

/// The time on a clock that all processes share.
fn now() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for the write.
    assert_eq!(unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut time) }, 0);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

async fn open(client: &Client) -> Replicated<Chain> {
    wait_for("the machine", async || match client.replicate("app/chain").await {
        Err(Error::Store(_)) => None,
        opened => Some(opened.expect("no copy stops")),
    })
    .await
}

/// Calls the machine until the process is killed. Each call is written to the file before and after it.
async fn submit(task: &str) {
    let mut words = task.split(',');
    let file = File::options().append(true).create(true).open(words.next().expect("it names a file"));
    let file = file.expect("the file can be created");
    let record = |call: &Call| {
        let line = serde_json::to_string(call).expect("a call can be serialized") + "\n";
        (&file).write_all(line.as_bytes()).expect("the file can be written");
    };
    let client = Client::connect(ClientOptions::new(words)).await.expect("the client starts");
    let chain = open(&client).await.with_deadline(Duration::from_secs(2));
    let caller = async || {
        loop {
            let request = Request::draw(fastrand::u64(..), &mut fastrand::Rng::new());
            let call = Call { request, begun: now(), ended: u64::MAX, answer: Answer::Unknown };
            record(&call);
            let answer = request.send(&chain).await.expect("no copy stops");
            record(&Call { ended: now(), answer, ..call });
            sleep(Duration::from_millis(fastrand::u64(..20))).await;
        }
    };
    join_all((0..CALLERS).map(|_| caller())).await;
}

/// A process that runs [`submit`]. Dropping it kills it.
struct Submitter(Child);

impl Submitter {
    fn start(cluster: &Cluster, file: &Path) -> Submitter {
        let test = std::thread::current().name().expect("a test's thread has its name").to_owned();
        let mut command = Command::new(std::env::current_exe().expect("the path of this program"));
        command.args(["--exact", &test, "--nocapture"]).stdout(Stdio::null());
        command.env(SUBMITTER, format!("{},{}", file.display(), cluster.addresses.join(",")));
        Submitter(command.spawn().expect("it starts"))
    }

    fn assert_runs(&mut self) {
        assert_eq!(self.0.try_wait().expect("it is a child"), None, "a submitter has failed");
    }
}

impl Drop for Submitter {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the calls in a file. A kill may have cut a line short, which then only lacks its answer.
fn read_calls(file: &Path) -> Vec<Call> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let calls = text.lines().filter_map(|line| serde_json::from_str::<Call>(line).ok());
    calls.map(|call| (call.begun, call)).collect::<BTreeMap<_, _>>().into_values().collect()
}

#[tokio::test]
async fn processes_that_fail_keep_one_linearizable_machine() {
    if let Ok(task) = std::env::var(SUBMITTER) {
        return submit(&task).await;
    }
    let Run { seconds, seed, .. } = Run::from_environment(8);
    let mut rng = fastrand::Rng::with_seed(seed);
    let cluster = Cluster::start(3, &format!("{CONFIG}[history]\nmax_bytes = 1048576\n"));
    let admin = cluster.client().await;
    let nemesis = Nemesis {
        cluster: &cluster,
        admin: &admin,
        network: InjectedNetworkFaults { cluster: &cluster, admin: &admin },
    };
    let directory = tempfile::tempdir().expect("a directory can be created");
    let files: Vec<PathBuf> = (0..3).map(|number| directory.path().join(number.to_string())).collect();
    let mut submitters: Vec<Submitter> = files.iter().map(|file| Submitter::start(&cluster, file)).collect();

    let began = Instant::now();
    let mut faults = 0;
    while began.elapsed().as_secs() < seconds {
        sleep(Duration::from_millis(rng.u64(300..1000))).await;
        let kinds = [Fault::Kill, Fault::KillLeader, Fault::KillAll, Fault::Stop, Fault::StopLeader];
        nemesis.inject(kinds[rng.usize(..kinds.len())], &mut rng).await;
        let victim = rng.usize(..submitters.len());
        submitters[victim].assert_runs();
        if rng.bool() {
            submitters[victim] = Submitter::start(&cluster, &files[victim]);
        } else {
            signal(submitters[victim].0.id(), libc::SIGSTOP);
        }
        faults += 2;
        sleep(Duration::from_millis(rng.u64(0..1500))).await;
        nemesis.heal().await;
        sleep(Duration::from_millis(rng.u64(0..1500))).await;
        signal(submitters[victim].0.id(), libc::SIGCONT);
    }

    let healed = now();
    for file in &files {
        let has_submitted = |call: &Call| {
            call.begun > healed
                && matches!((call.request, call.answer), (Request::Submit(_), Answer::Seen(_)))
        };
        wait_until("every process to be served", async || read_calls(file).iter().any(has_submitted)).await;
    }
    submitters.iter_mut().for_each(Submitter::assert_runs);
    drop(submitters);
    let last = open(&admin).await.with_deadline(None).query(Chain::clone).await.expect("the copy serves");
    let calls: Vec<Call> = files.iter().flat_map(|file| read_calls(file)).collect();
    chain::check(&calls, &last).expect("the history is right");
    let count = |answer| calls.iter().filter(|call| call.answer == answer).count();
    println!(
        "{faults} faults, {} calls, {} commands applied; {} refused, {} unknown, {} replies lost",
        calls.len(),
        last.links.len(),
        count(Answer::Refused),
        count(Answer::Unknown),
        count(Answer::ReplyLost)
    );
}

#[tokio::test]
async fn a_user_needs_the_right_to_the_keys_of_a_machine() {
    let cluster = Cluster::start_secure(1, "");
    let connect = async |name: &str, role: &[&str]| {
        let certificates = cluster.certificates.as_ref().expect("the cluster uses TLS");
        let transport = certificates.transport(&certificates.authority().join("ca.crt"));
        let token = cluster.add_user(name, role).as_str().into();
        let options = ClientOptions { transport, token, deadline: None, ..cluster.options() };
        Client::connect(options).await.expect("the client starts")
    };
    let is_denied = |error: Error| matches!(error, Error::Store(quorate::Error::PermissionDenied(_)));
    let writer = open(&connect("writer", &["--write", "app/chain/"]).await).await;
    let reader = open(&connect("reader", &["--read", "app/"]).await).await;
    let stranger = connect("stranger", &["--write", "other/"]).await;
    assert!(stranger.replicate::<Chain>("app/chain").await.is_err_and(is_denied));
    assert!(reader.submit(0).await.is_err_and(is_denied));

    for command in 1..=50 {
        writer.submit(command).await.expect("the role allows it");
    }
    assert_eq!(reader.query(|chain| chain.links.len()).await, Ok(50));
    let admin = cluster.client().await;
    wait_until("a snapshot", async || {
        matches!(admin.get("app/chain/{app/chain}/snapshot").await, Ok(Some(_)))
    })
    .await;

    let removal = quorate::internal::logic::cluster::ClusterChange::RemoveUser { name: "reader".into() };
    admin.change_cluster(removal).await.expect("the user is removed");
    writer.submit(51).await.expect("the role allows it");
    let stopped = wait_for("the copy to stop", async || reader.query_stale(|_| ()).await.err()).await;
    assert!(matches!(stopped, Error::Stopped { reason: Reason::Refused(_), .. }), "{stopped}");
}

#[tokio::test]
async fn an_operator_lists_shows_and_deletes_machines() {
    let cluster = Cluster::launch(2, &[1], "", |_| {});
    let client = cluster.client().await.with_deadline(None);
    let machine = |words: &[&str]| run(quorate(&cluster.addresses, &["machine"]).args(words));
    let json =
        |words: &[&str]| serde_json::from_str::<serde_json::Value>(&machine(words).1).expect("it is JSON");
    let chain = open(&client).await;
    for command in 1..=30 {
        chain.submit(command).await.expect("the store serves");
    }
    wait_until("a snapshot", async || chain.status().snapshot.is_some()).await;
    client.put("app/chain/{other}/head", "1").await.expect("the store serves");
    client.put("bad\x1b/{bad\x1b}/head", "1").await.expect("the store serves");

    let shown = json(&["show", "app/chain", "--json"]);
    assert_eq!(shown["type"], "Chain {links} / number");
    assert!(
        shown["version"] == 1 && shown["position"] == 30 && shown["snapshot_position"].is_u64(),
        "{shown}"
    );
    assert_eq!(json(&["list", "app/", "--json"])["machines"].as_array().map(Vec::len), Some(1));
    let (code, table, _) = machine(&["list"]);
    assert!(code == Some(0) && table.contains("damaged") && !table.contains('\x1b'), "{table}");
    assert_eq!(machine(&["show", "bad\x1b"]).0, Some(1));
    let is_noticed = async || {
        // A snapshot that was still being written may replace the damaged one.
        client.delete_prefix("app/chain/{app/chain}/chunk/").await.expect("the store serves");
        let (code, _, error) = machine(&["show", "app/chain"]);
        code == Some(1) && error.contains("does not have its checksum")
    };
    wait_until("the damage to be shown", is_noticed).await;

    for name in ["app/chain", "bad\x1b"] {
        assert_eq!(machine(&["delete", name]).0, Some(0));
        assert_eq!(machine(&["delete", name]).0, Some(1));
        assert_eq!(machine(&["show", name]).0, Some(1));
    }
    let stopped = wait_for("the copy to stop", async || chain.status().stopped).await;
    assert!(matches!(stopped, Reason::Replaced { position: 30, .. }), "{stopped}");
    assert_eq!(client.count(Range::prefix("app/"), 0).await, Ok(1));
}

#[tokio::test]
async fn a_machine_survives_a_restore_into_more_shards() {
    let directory = tempfile::tempdir().expect("a directory can be created");
    let file = directory.path().join("backup").display().to_string();
    let old = Cluster::start(1, "");
    let client = old.client().await.with_deadline(None);
    let copies = [open(&client).await, open(&client).await];
    let mut command = 0;
    // The order of the entries must come from their revisions, and not from their keys.
    while command < 50
        || client.count(Range::prefix("app/chain/{app/chain}/log/"), 0).await.expect("it serves") < 5
    {
        command += 1;
        copies[command % 2].submit(command as u64).await.expect("the store serves");
    }
    let before = copies[0].query(Chain::clone).await;
    let (code, _, stderr) = run(&mut quorate(&old.addresses, &["backup", &file]));
    assert_eq!(code, Some(0), "{stderr}");

    let new = Cluster::launch(4, &[1], "", |_| {});
    let (code, _, stderr) = run(&mut quorate(&new.addresses, &["restore", &file]));
    assert_eq!(code, Some(0), "{stderr}");
    let restored = open(&new.client().await).await.with_deadline(None);
    assert_eq!(restored.query(Chain::clone).await, before);
    restored.submit(0).await.expect("the store serves");
    assert_eq!(open(&new.client().await).await.query(|chain| chain.links.len()).await, Ok(command + 1));
}
