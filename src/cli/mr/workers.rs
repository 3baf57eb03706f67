//! workers: lists the workers, checks that this machine can connect to them, and shows those that fail tasks.

use serde_json::{Value, json};

use super::show;
use crate::cli::cluster::ClusterArgs;
use crate::cli::output::{print, warn};
use crate::cli::text::{aligned, counted};
use crate::logic::mapreduce::record::{JobId, WorkerId};
use crate::messages::mapreduce::{JobSummary, WorkerSummary};
use crate::node::exit::Failure;
use crate::node::mapreduce::collect::unreachable_workers;

const REMEDY: &str =
    "check its --listen and --advertise, and the firewalls between the machines; then restart the worker";

pub(super) fn list(cluster: &ClusterArgs) -> Result<u8, Failure> {
    let (workers, jobs, errors) = cluster.run(async |client| {
        let workers = client.workers().await?;
        let jobs = client.jobs().await?;
        let addresses = workers.iter().map(|worker| worker.address.as_str()).collect();
        let errors = unreachable_workers(client, client.transport.clone(), addresses).await;
        Ok((workers, jobs, errors))
    })?;
    let mut rows = vec![["WORKER", "ADDRESS", "SLOTS", "STATE"].map(str::to_owned)];
    let mut values = Vec::new();
    let mut warnings = Vec::new();
    for WorkerSummary { worker, address, slots } in workers {
        let name = worker.to_string();
        let shown = show::field(&address);
        let error = errors.get(&address);
        let failed = failed_tasks(&jobs, worker);
        let (state, problem) = match error {
            Some(error) => ("unreachable", Some(format!("cannot be reached from this machine ({error})"))),
            None if slots == 0 => (
                "avoided",
                Some("gets no tasks, because it cannot exchange data with other workers".to_owned()),
            ),
            None if !failed.is_empty() => ("failing", None),
            None => ("ok", None),
        };
        warnings.extend(problem.map(|problem| format!("worker {name} at {shown} {problem}; {REMEDY}")));
        if let Some((job, tasks)) = failed.last() {
            warnings.push(format!(
                "worker {name} at {shown} has failed {} of job {job} that other workers have finished; see `quorate mr \
                 logs {job} --failures`, then repair and restart the worker",
                counted(u64::from(*tasks), "task")
            ));
        }
        let failed: Value = failed.iter().map(|(job, tasks)| json!({"job": job, "tasks": tasks})).collect();
        values.push(json!({
            "worker": name, "address": address, "slots": slots, "state": state, "error": error, "failed": failed,
        }));
        rows.push([name, shown, slots.to_string(), state.to_owned()]);
    }
    let printed = print(cluster.json, aligned(&rows), &Value::Array(values));
    if !cluster.json {
        warnings.iter().for_each(warn);
    }
    printed
}

/// Returns the jobs that name a worker as failing, oldest first, each with the number of its tasks.
fn failed_tasks(jobs: &[JobSummary], worker: WorkerId) -> Vec<(JobId, u32)> {
    let of_job = |job: &JobSummary| {
        let failing = job.status.failing_workers.iter().find(|failing| failing.worker == worker)?;
        Some((job.job, failing.tasks))
    };
    jobs.iter().filter_map(of_job).collect()
}
