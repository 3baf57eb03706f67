//! Runs jobs on three nodes, which are also workers, while faults are injected.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use common::namespaces::Namespaces;
use common::nemesis::NetworkFaults;
use common::skip::skip_without;
use common::wait::{wait_until, with_details};
use common::{Cluster, tail};
use quorate::Client;
use quorate::internal::logic::mapreduce::record::JobEvent;
use quorate::internal::messages::mapreduce::JobSummary;
use quorate::logic::ids::NodeId;
use quorate::logic::mapreduce::job::TaskId;

use crate::processes::{
    JOB_DEADLINE, describe_jobs, env_number, submit_command, success_report, wait_for_workers,
};
use crate::reference::Application;

/// A kind of fault that is injected while a job runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Kills one worker after another with SIGKILL, except for the coordinator's node.
    KillWorkers,
    /// Kills the coordinator's node three times.
    KillCoordinator,
    /// Partitions the coordinator's node from all other nodes and from clients. Without network namespaces, suspends it
    /// instead.
    IsolateCoordinator,
}

const CONFIG: &str = r#"
[mapreduce]
enabled = true
slots = 1
[supervision]
max_restarts = 1000
"#;

/// The delay before a killed process is restarted, as by a launcher.
const RESTART_DELAY: Duration = Duration::from_millis(300);

/// The size of the job and the timing of faults.
struct Settings {
    bytes: u64,
    kill_every: Duration,
    isolate_for: Duration,
    /// The time limit for a job with its faults.
    deadline: Duration,
    /// Runs all kinds of faults instead of one.
    all: bool,
}

impl Settings {
    fn from_environment(fault: Fault) -> Settings {
        let is_long_run = std::env::var_os("QUORATE_MR_MIB").is_some();
        let ms = |variable: &str, long: u64, short: u64| {
            Duration::from_millis(env_number(variable, if is_long_run { long } else { short }))
        };
        // A job goes on while a killed node restarts, and a small one would end before the third kill.
        let mib = env_number("QUORATE_MR_MIB", if fault == Fault::KillCoordinator { 24 } else { 6 });
        Settings {
            bytes: mib << 20,
            deadline: JOB_DEADLINE + Duration::from_secs(2 * mib),
            kill_every: ms("QUORATE_MR_KILL_MS", 3000, 500),
            isolate_for: ms("QUORATE_MR_CUT_MS", 20_000, 4000),
            all: is_long_run,
        }
    }
}

/// Runs the job of an application with one kind of fault, or with all of them in a long run.
pub fn run_with_faults(application: Application, selected: Fault) {
    // Use a new thread, because it cannot leave the namespace. All processes are started from it.
    let work = move || {
        let namespaces = Namespaces::enter(3);
        if let Err(why) = &namespaces {
            skip_without(&format!("network namespaces ({why}); a process is suspended instead"));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let cluster = match &namespaces {
                Ok(namespaces) => Cluster::start_in_namespaces(namespaces, CONFIG).await,
                Err(_) => Cluster::start_without_launcher(3, CONFIG).await,
            };
            let dir = tempfile::tempdir().expect("a directory");
            let admin = cluster.client().await.with_deadline(Duration::from_secs(60));
            let namespaces = namespaces.as_ref().ok();
            let test = FaultTest { cluster: &cluster, namespaces, dir: dir.path(), admin };
            test.run_all(application, selected, &Settings::from_environment(selected)).await;
        });
    };
    if let Err(panic) = std::thread::spawn(work).join() {
        std::panic::resume_unwind(panic);
    }
}

struct FaultTest<'a> {
    cluster: &'a Cluster,
    namespaces: Option<&'a Namespaces>,
    dir: &'a Path,
    admin: Client,
}

impl FaultTest<'_> {
    async fn run_all(&self, application: Application, selected: Fault, settings: &Settings) {
        wait_for_workers(self.cluster, 3);
        let input = self.dir.join("input");
        let expected = application.prepare(&input, settings.bytes, &self.dir.join("expected"));
        let all = [Fault::KillWorkers, Fault::KillCoordinator, Fault::IsolateCoordinator];
        let faults = if settings.all { &all[..] } else { &[selected] };
        for fault in faults {
            self.run(application, *fault, settings, &input, &expected).await;
        }
        let settled = self.cluster.settled(&self.admin).await;
        let hashes: Vec<_> = settled.iter().map(|status| status.shards[0].hash.clone()).collect();
        assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "replicas differ: {settled:#?}");
    }

    async fn run(
        &self,
        application: Application,
        fault: Fault,
        settings: &Settings,
        input: &Path,
        expected: &Path,
    ) {
        let out = self.dir.join("out");
        let mut arguments = application.arguments();
        arguments.extend(["--input".to_owned(), input.display().to_string()]);
        if !settings.all {
            // Many small tasks, so that faults hit the job.
            arguments.extend(["--split", "100K", "--reducers", "5"].map(str::to_owned));
        }
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let mut job = submit_command(self.cluster, &out, &arguments);
        let job = job.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary starts");
        let job = RefCell::new(job);
        let deadline = Instant::now() + settings.deadline;
        let has_ended = || {
            let mut job = job.borrow_mut();
            let has_ended = job.try_wait().expect("the child has not been reaped").is_some();
            if !has_ended && Instant::now() >= deadline {
                let _ = (job.kill(), job.wait());
                panic!(
                    "the job does not end: {}\n{}",
                    describe_jobs(self.cluster),
                    tail(&self.cluster.log(), 60)
                );
            }
            has_ended
        };
        let count = self.inject_faults(fault, settings, &has_ended).await;
        while !has_ended() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let output = job.into_inner().wait_with_output().expect("the child has not been reaped");
        let log = || tail(&self.cluster.log(), 60);
        assert!(output.status.success(), "{}\n{}", String::from_utf8_lossy(&output.stderr), log());
        let report = success_report(output);
        application.check(&out, expected, &format!("{fault:?}"));
        std::fs::remove_dir_all(&out).expect("the output is deleted");
        self.admin.put("after", "the job").await.expect("the write succeeds");
        let reopened = self.check_history().await;
        self.wait_until_deleted().await;
        let sum = |what: &str| format!("{} + {}", report["map"][what], report["reduce"][what]);
        println!(
            "{application:?}, {fault:?} {count} times: {} MiB in {} ms; tasks {}, attempts {}, lost with their \
             worker {}, outputs lost {reopened}",
            settings.bytes >> 20,
            report["elapsed_ms"],
            sum("tasks"),
            sum("attempts"),
            sum("losses"),
        );
    }

    /// Injects faults until the job has ended. Returns their number.
    async fn inject_faults(&self, fault: Fault, settings: &Settings, has_ended: &dyn Fn() -> bool) -> u32 {
        let admin = &self.admin;
        match fault {
            Fault::KillWorkers => self.kill_workers(settings, has_ended).await,
            Fault::KillCoordinator => {
                let mut kills = 0;
                for share in [0.2, 0.45, 0.7] {
                    if self.wait_for_progress(share, has_ended).await {
                        self.kill(self.cluster.leader(admin).await).await;
                        kills += 1;
                    }
                }
                assert_eq!(kills, 3, "the job ended before the third kill");
                kills
            }
            Fault::IsolateCoordinator => {
                assert!(self.wait_for_progress(0.2, has_ended).await, "the job ended before the fault");
                self.isolate(self.cluster.leader(admin).await, settings.isolate_for).await;
                1
            }
        }
    }

    async fn kill_workers(&self, settings: &Settings, has_ended: &dyn Fn() -> bool) -> u32 {
        let mut kills = 0;
        assert!(self.wait_for_progress(0.1, has_ended).await, "the job ended before the first kill");
        let nodes: Vec<NodeId> = self.cluster.nodes().collect();
        for victim in nodes.into_iter().cycle() {
            if self.cluster.leader(&self.admin).await == victim {
                continue;
            }
            self.kill(victim).await;
            kills += 1;
            // A busy machine may need longer than `kill_every` to start a node, and the job needs two of the three.
            self.cluster.wait_until_caught_up(&self.admin, victim).await;
            let until = Instant::now() + settings.kill_every;
            while !has_ended() && Instant::now() < until {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            if has_ended() {
                break;
            }
        }
        kills
    }

    async fn kill(&self, node: NodeId) {
        assert!(self.cluster.signal(node, libc::SIGKILL), "{node} is not running");
        tokio::time::sleep(RESTART_DELAY).await;
        // On a busy machine, the process may take some time to exit.
        wait_until(format!("{node} to exit"), async || self.cluster.pid(node).is_none()).await;
        // Its command line disappears before its last thread has ended, and only then can it be reaped.
        wait_until(format!("{node} to restart"), async || {
            self.cluster.restart_exited_nodes();
            self.cluster.pid(node).is_some()
        })
        .await;
    }

    async fn isolate(&self, node: NodeId, time: Duration) {
        match &self.namespaces {
            Some(namespaces) => {
                for other in self.cluster.nodes().filter(|other| *other != node) {
                    namespaces.cut(node, other).await;
                    namespaces.cut(other, node).await;
                }
                namespaces.cut_from_clients(node);
                tokio::time::sleep(time).await;
                namespaces.restore_links().await;
            }
            None => {
                assert!(self.cluster.signal(node, libc::SIGSTOP));
                tokio::time::sleep(time).await;
                assert!(self.cluster.signal(node, libc::SIGCONT));
            }
        }
    }

    /// Waits until this share of the tasks of the newest job has finished. Returns `false` if the job ends first.
    async fn wait_for_progress(&self, share: f64, has_ended: &dyn Fn() -> bool) -> bool {
        while !has_ended() {
            if let Some(JobSummary { status, .. }) = newest_job(&self.admin).await
                && status.reduce.done < status.reduce.tasks
                && f64::from(status.map.done + status.reduce.done)
                    >= share * f64::from(status.map.tasks + status.reduce.tasks)
            {
                return true;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        false
    }

    /// Checks that tasks finished again only after their output was lost. Returns the number of lost outputs.
    async fn check_history(&self) -> usize {
        let job = newest_job(&self.admin).await.expect("a job has run").job;
        let history = self.admin.job_history(job).await.expect("the job exists");
        let mut finished: std::collections::BTreeSet<TaskId> = std::collections::BTreeSet::new();
        let mut lost = 0;
        for (_, record) in &history {
            let Some(task) = record.attempt().map(|attempt| attempt.task) else { continue };
            match record {
                JobEvent::Done { .. } => assert!(finished.insert(task), "{task} was finished twice"),
                JobEvent::Started { .. } => assert!(!finished.contains(&task), "{task} ran again"),
                JobEvent::Reopened { .. } => {
                    assert!(finished.remove(&task));
                    lost += 1;
                }
                _ => {}
            }
        }
        lost
    }

    /// Waits until the workers have deleted all files of jobs.
    async fn wait_until_deleted(&self) {
        let remaining = || -> Vec<PathBuf> {
            let directories = self.cluster.nodes().map(|node| self.cluster.data_dir(node).join("mapreduce"));
            let entries = directories.filter_map(|dir| std::fs::read_dir(dir).ok()).flatten().flatten();
            entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
        };
        let details = || format!("not deleted: {:?}\n{}", remaining(), tail(&self.cluster.log(), 60));
        let what = with_details("the workers to delete the files of jobs", details);
        wait_until(what, async || remaining().is_empty()).await;
    }
}

/// Returns the job that was submitted last.
pub async fn newest_job(client: &Client) -> Option<JobSummary> {
    client.jobs().await.expect("the cluster answers").pop()
}
