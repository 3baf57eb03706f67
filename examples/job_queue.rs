//! A job queue with retries and deadlines. Three processes each embed a node, and run the jobs of one replicated queue.
//! Any one of them may be killed: its job is then run by another.
//!
//! ```sh
//! cargo run --profile quick --example job_queue -- config/local.toml 1    # and 2 and 3, in other terminals
//! ```
//!
//! Each line of the standard input adds a job: a name, a space, and a shell command. A name is used only once, so
//! adding a job again is harmless. A job runs at least once, and so should be idempotent.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::Duration;

use quorate::client::NodeId;
use quorate::net::transport::TcpTransport;
use quorate::node::assembly::Node;
use quorate::node::config::Config;
use quorate::rsm::{self, Meta, Replicated, StateMachine};
use quorate::{Client, ClientOptions};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

/// How long an attempt may take before the job goes to the next worker.
const DEADLINE_MS: u64 = 5000;
/// The pause after the first failure. It doubles with each further one.
const FIRST_PAUSE_MS: u64 = 500;
const MAX_ATTEMPTS: u32 = 3;
/// The pause of a worker that has asked for a job in vain. Its clock may be ahead of the queue's.
const IDLE_PAUSE: Duration = Duration::from_millis(100);

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Queue {
    open: BTreeMap<String, Job>,
    /// The open jobs, by the time of their next attempt.
    schedule: BTreeSet<(u64, String)>,
    /// Whether each finished job has succeeded.
    finished: BTreeMap<String, bool>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Job {
    name: String,
    script: String,
    attempts: u32,
    due_ms: u64,
}

#[derive(Clone, Serialize, Deserialize)]
enum Command {
    Add {
        name: String,
        script: String,
    },
    /// Replies with the next job that is due.
    Take,
    Finish {
        name: String,
        attempt: u32,
        succeeded: bool,
    },
}

impl StateMachine for Queue {
    type Command = Command;
    type Reply = Option<Job>;

    fn apply(&mut self, command: Command, meta: &Meta) -> Option<Job> {
        match command {
            Command::Add { name, script } => {
                self.add(Job { name, script, attempts: 0, due_ms: meta.time_ms })
            }
            Command::Take => return self.take(meta.time_ms),
            Command::Finish { name, attempt, succeeded } => {
                self.finish(&name, attempt, succeeded, meta.time_ms)
            }
        }
        None
    }

    /// Lets a simulation compare the replies of copies.
    fn replies_match(first: &Option<Job>, second: &Option<Job>) -> Option<bool> {
        Some(first == second)
    }
}

impl Queue {
    fn add(&mut self, job: Job) {
        if !self.open.contains_key(&job.name) && !self.finished.contains_key(&job.name) {
            self.schedule.insert((job.due_ms, job.name.clone()));
            self.open.insert(job.name.clone(), job);
        }
    }

    fn remove(&mut self, name: &str) -> Job {
        let job = self.open.remove(name).expect("the job is open");
        self.schedule.remove(&(job.due_ms, job.name.clone()));
        job
    }

    fn take(&mut self, now_ms: u64) -> Option<Job> {
        loop {
            let (due_ms, name) = self.schedule.first()?.clone();
            if due_ms > now_ms {
                return None;
            }
            let job = self.remove(&name);
            if job.attempts < MAX_ATTEMPTS {
                let job = Job { attempts: job.attempts + 1, due_ms: now_ms + DEADLINE_MS, ..job };
                self.add(job.clone());
                return Some(job);
            }
            self.finished.insert(name, false);
        }
    }

    fn finish(&mut self, name: &str, attempt: u32, succeeded: bool, now_ms: u64) {
        // A worker that has missed its deadline no longer counts.
        if self.open.get(name).is_none_or(|job| job.attempts != attempt) {
            return;
        }
        let job = self.remove(name);
        if succeeded || attempt == MAX_ATTEMPTS {
            self.finished.insert(job.name, succeeded);
        } else {
            self.add(Job { due_ms: now_ms + (FIRST_PAUSE_MS << (attempt - 1)), ..job });
        }
    }
}

#[actix::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [file, id] = &arguments[..] else { return Err("usage: job_queue CONFIG NODE".into()) };
    let config = Config::load(file.as_ref())?;
    let mut node = Node::start(&config, NodeId(id.parse()?), TcpTransport::shared()).await?;

    // Without a deadline, calls wait until a majority of the processes runs.
    let addresses = config.cluster.nodes.iter().map(|node| &*node.address);
    let client = Client::connect(ClientOptions { deadline: None, ..ClientOptions::new(addresses) }).await?;
    let serve = async {
        let queue = client.replicate::<Queue>("jobs").await?;
        tokio::try_join!(add_jobs(&queue), work(&client, &queue, run))
    };
    tokio::select! {
        failure = node.failed() => return Err(failure.into()),
        Err(error) = serve => return Err(error.into()),
        _ = tokio::signal::ctrl_c() => {}
    }
    node.stop().await;
    Ok(())
}

/// Submits a command until its outcome is known. Repeating any of these commands is harmless: a job that was taken
/// without a reply is due again after its deadline.
async fn submit(queue: &Replicated<Queue>, command: Command) -> Result<Option<Job>, rsm::Error> {
    loop {
        match queue.submit(command.clone()).await {
            Err(error) if error.is_maybe() => eprintln!("{error}"),
            outcome => return outcome,
        }
    }
}

async fn add_jobs(queue: &Replicated<Queue>) -> Result<(), rsm::Error> {
    let (sender, mut lines) = tokio::sync::mpsc::channel(1);
    // Reading blocks, and the node runs on this thread.
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.blocking_send(line))
    });
    while let Some(line) = lines.recv().await {
        let Some((name, script)) = line.split_once(' ') else {
            eprintln!("write a name and a command, such as: greet echo hello");
            continue;
        };
        submit(queue, Command::Add { name: name.to_owned(), script: script.to_owned() }).await?;
    }
    Ok(())
}

async fn work(
    client: &Client,
    queue: &Replicated<Queue>,
    run: impl AsyncFn(&str) -> bool,
) -> Result<(), rsm::Error> {
    let mut changes = queue.changes();
    loop {
        // The local copy tells when to ask, so that idle workers write nothing.
        let due_ms = queue.query_stale(|queue| queue.schedule.first().map(|(due_ms, _)| *due_ms)).await?;
        // Unlike `SystemTime`, this clock also works in a simulation.
        let now = Duration::from_millis(client.unix_time_ms());
        let wait = due_ms.map_or(Duration::MAX, |due_ms| Duration::from_millis(due_ms).saturating_sub(now));
        if !wait.is_zero() {
            let _ = timeout(wait, changes.next()).await;
        } else if let Some(Job { name, script, attempts, .. }) = submit(queue, Command::Take).await? {
            let succeeded = run(&script).await;
            submit(queue, Command::Finish { name: name.clone(), attempt: attempts, succeeded }).await?;
            println!("{name}: attempt {attempts} {}", if succeeded { "succeeded" } else { "failed" });
        } else {
            sleep(IDLE_PAUSE).await;
        }
    }
}

async fn run(script: &str) -> bool {
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-c", script]).stdin(std::process::Stdio::null()).kill_on_drop(true);
    let status = timeout(Duration::from_millis(DEADLINE_MS), shell.status()).await;
    matches!(status, Ok(Ok(status)) if status.success())
}

#[test]
fn the_queue_is_deterministic() {
    let add = |name: &str| Command::Add { name: name.to_owned(), script: "true".to_owned() };
    let finish = |name: &str, succeeded| Command::Finish { name: name.to_owned(), attempt: 1, succeeded };
    let first =
        [add("a"), add("b"), add("a"), Command::Take, Command::Take, finish("a", true), finish("b", false)];
    assert_eq!(rsm::check::<Queue>(first.into_iter().chain(vec![Command::Take; 20])), Ok(()));
}

#[test]
fn a_job_goes_to_another_worker_at_its_deadline_and_all_jobs_end_under_faults() {
    use std::cell::RefCell;
    use std::rc::Rc;

    quorate::sim::Simulation::new().strict().seeds(0..5).run(async |cluster| {
        let starts = Rc::new(RefCell::new(Vec::new()));
        for name in ["worker-1", "worker-2"] {
            let starts = starts.clone();
            cluster.process(name, async move |client| {
                let client = client.with_deadline(None);
                // The first attempt of all hangs.
                let run = async |_: &str| {
                    starts.borrow_mut().push(tokio::time::Instant::now());
                    let time = if starts.borrow().len() == 1 { 2 * DEADLINE_MS } else { 500 };
                    sleep(Duration::from_millis(time)).await;
                    true
                };
                work(&client, &client.replicate("jobs").await?, run).await
            });
        }
        let queue = cluster.client().await.with_deadline(None).replicate::<Queue>("jobs").await.unwrap();
        let finish_all = async |names: &[&str]| {
            for name in names {
                submit(&queue, Command::Add { name: (*name).to_owned(), script: String::new() })
                    .await
                    .unwrap();
            }
            while !queue.query(|queue| queue.open.is_empty()).await.unwrap() {
                sleep(IDLE_PAUSE).await;
            }
        };

        finish_all(&["slow"]).await;
        let [first, second] = starts.borrow()[..] else { panic!("there must be two attempts: {starts:?}") };
        let waited_ms = (second - first).as_millis() as u64;
        assert!(waited_ms.abs_diff(DEADLINE_MS) < 500, "the second attempt began after {waited_ms} ms");

        cluster.with_faults(finish_all(&["a", "b", "c", "d", "e"])).await;
        assert_eq!(queue.query(|queue| queue.finished.len()).await, Ok(6));
    });
}
