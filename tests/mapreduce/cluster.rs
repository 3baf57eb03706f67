//! Jobs on three nodes in one process, over an in-memory network: coordinator crashes, network partitions and lost
//! output.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use common::wait::wait_until;

use crate::embedded::{Embedded, run_system};
use crate::text;
use quorate::internal::logic::mapreduce::coordinator::JobState;
use quorate::internal::logic::mapreduce::record::{JobEvent, JobId, WorkerId};
use quorate::logic::ids::NodeId;
use quorate::logic::mapreduce::job::{Phase, TaskId};
use quorate::node::collect::CollectError;

#[test]
fn a_job_runs_on_all_nodes() {
    run_system(async {
        let cluster = Embedded::start_without_failovers(3).await;
        let input = text::files(cluster.path(), 6, 40_000);
        let client = cluster.client().await;
        let job = cluster.submit(&client, cluster.job("wc", &input, 4)).await;
        let output = cluster.collect(&client, job).await;
        assert_eq!(output, text::word_counts(&input));
        let status = client.job(job).await.expect("the job exists").status;
        assert_eq!(status.state, JobState::Collected);
        assert_eq!((status.map.attempts, status.reduce.attempts), (6, 4), "each task ran once");
        assert_eq!(status.counters.get("task", "output records"), output.lines().count() as u64);
        let started = |record: &JobEvent| match record {
            JobEvent::Started { by, .. } => Some(by.worker),
            _ => None,
        };
        let history = client.job_history(job).await.expect("the job exists");
        let workers: std::collections::BTreeSet<_> = history.iter().filter_map(|(_, r)| started(r)).collect();
        assert_eq!(workers.len(), 3, "all nodes ran tasks");
        cluster.stop().await;
    });
}

#[test]
fn no_task_is_repeated_after_coordinator_crashes() {
    run_system(async {
        let cluster = Embedded::start_without_failovers(3).await;
        let input = text::files(cluster.path(), 8, 2_000);
        let client = cluster.client().await;
        // Tasks take some time, so that the crashes hit all stages of the job.
        let mapper = "sleep 0.4; tr -cs A-Za-z '\\n' | grep .";
        let job = cluster.stream(mapper, "sleep 0.3; uniq -c | awk '{print $2 \"\\t\" $1}'", &input, 4);
        let job = cluster.submit(&client, job).await;
        let mut crashes = 0;
        // Supervision tolerates at most 20 restarts in 30 seconds.
        while client.job(job).await.expect("the job exists").status.state == JobState::Running && crashes < 15
        {
            crashes += u32::from(cluster.crash_coordinator(&client).await);
            tokio::time::sleep(Duration::from_millis(110)).await;
        }
        assert!(crashes >= 3, "only {crashes} crashes hit the job");
        let output = cluster.collect(&client, job).await;
        assert_eq!(output, text::word_counts(&input));
        let status = client.job(job).await.expect("the job exists").status;
        let history = client.job_history(job).await.expect("the job exists");
        let unexpected =
            history.iter().filter(|(_, r)| !matches!(r, JobEvent::Started { .. } | JobEvent::Done { .. }));
        let unexpected: Vec<_> = unexpected.collect();
        assert_eq!(
            (status.map.attempts, status.reduce.attempts),
            (8, 4),
            "no task ran twice: {unexpected:#?}"
        );
        cluster.stop().await;
    });
}

#[test]
fn a_job_finishes_while_the_coordinators_node_is_partitioned() {
    run_system(async {
        let cluster = Embedded::start(3).await;
        let input = text::files(cluster.path(), 9, 2_000);
        let client = cluster.client().await;
        let mapper = "sleep 0.3; tr -cs A-Za-z '\\n' | grep .";
        let job = cluster.stream(mapper, "uniq -c | awk '{print $2 \"\\t\" $1}'", &input, 3);
        let job = cluster.submit(&client, job).await;
        wait_until("a finished map task", async || {
            client.job(job).await.expect("the job exists").status.map.done > 0
        })
        .await;
        // Partition the coordinator's node, including its worker and the output of finished tasks.
        let leader = cluster.leader(&client).await;
        cluster.set_partitioned(leader, true);
        let output = cluster.collect(&client, job).await;
        assert_eq!(output, text::word_counts(&input));
        cluster.set_partitioned(leader, false);
        let history = client.job_history(job).await.expect("the job exists");
        // A task may finish a second time only if its output was lost in between.
        let mut finished = std::collections::BTreeSet::new();
        for (_, record) in &history {
            match record {
                JobEvent::Done { attempt, .. } => {
                    assert!(finished.insert(attempt.task), "{attempt} finished a second time")
                }
                JobEvent::Reopened { attempt, .. } => assert!(finished.remove(&attempt.task)),
                _ => {}
            }
        }
        assert_eq!(finished.iter().filter(|task| task.phase == Phase::Map).count(), 9);
        cluster.stop().await;
    });
}

#[test]
fn a_failed_job_reports_the_cause_and_its_files_are_deleted() {
    run_system(async {
        let cluster = Embedded::start(1).await;
        let input = text::files(cluster.path(), 2, 100);
        let client = cluster.client().await;
        let job = cluster.stream("cat > /dev/null; echo injected error >&2; exit 3", "cat", &input, 1);
        let job = cluster.submit(&client, job).await;
        let state = cluster.wait_until_ended(&client, job).await;
        let JobState::Failed { why, .. } = state else { panic!("{state:?}") };
        assert!(why.contains("injected error") && why.contains(&input[0][..5]), "{why}");
        // The workers delete the files of the job, and the cluster accepts the next one.
        cluster.wait_until_deleted(job).await;
        let next = cluster.submit(&client, cluster.job("wc", &input, 1)).await;
        assert_eq!(cluster.collect(&client, next).await, text::word_counts(&input));
        cluster.stop().await;
    });
}

#[test]
fn cancelling_a_job_stops_its_commands() {
    run_system(async {
        let cluster = Embedded::start(1).await;
        let input = text::files(cluster.path(), 2, 100);
        let client = cluster.client().await;
        let job = cluster.submit(&client, cluster.stream("sleep 1000", "cat", &input, 1)).await;
        let is_mapping = async || client.job(job).await.expect("the job exists").status.map.running > 0;
        wait_until("a running map task", is_mapping).await;
        client.cancel_job(job).await.expect("it runs");
        assert_eq!(cluster.wait_until_ended(&client, job).await, JobState::Cancelled);
        cluster.wait_until_deleted(job).await;
        cluster.stop().await;
    });
}

#[test]
fn the_output_of_collected_or_cancelled_jobs_is_not_available() {
    run_system(async {
        let cluster = Embedded::start(1).await;
        let input = text::files(cluster.path(), 1, 100);
        let client = cluster.client().await;
        let collected = cluster.submit(&client, cluster.job("wc", &input, 1)).await;
        cluster.collect(&client, collected).await;
        let cancelled = cluster.submit(&client, cluster.job("wc", &input, 1)).await;
        assert_eq!(cluster.wait_until_ended(&client, cancelled).await, JobState::Succeeded);
        client.cancel_job(cancelled).await.expect("the job exists");
        for (job, why) in [(collected, "was collected"), (cancelled, "was cancelled")] {
            let error =
                cluster.try_collect(&client, job, "again", "user").await.expect_err("the output is deleted");
            assert!(matches!(&error, CollectError::NoOutput(text) if text.contains(why)), "{error}");
        }
        cluster.stop().await;
    });
}

#[test]
fn unreachable_workers_keep_the_output_and_the_error_names_them() {
    run_system(async {
        let cluster = Embedded::start(1).await;
        let input = text::files(cluster.path(), 1, 100);
        let client = cluster.client().await;
        let job = cluster.submit(&client, cluster.job("wc", &input, 1)).await;
        cluster.disconnect("host-1", "far away");
        let refused = cluster.try_collect(&client, job, "far", "far away").await.expect_err("unreachable");
        let names_address = matches!(&refused, CollectError::Failed(text) if text.contains("host-1:1"));
        assert!(names_address, "{refused}");
        let status = client.job(job).await.expect("the job exists").status;
        assert!(status.reduce.attempts <= 3, "there were {} attempts", status.reduce.attempts);
        assert_eq!(cluster.collect(&client, job).await, text::word_counts(&input));
        cluster.stop().await;
    });
}

/// The reducer keeps the output that it has fetched from the third node, and leaves its slot to the map tasks that run
/// again.
#[test]
fn a_reducer_survives_the_loss_of_a_node_with_map_output() {
    run_system(async {
        // The coordinator learns of the loss from the reducer.
        let cluster = Embedded::start_without_failovers(3).await;
        let input = text::files(cluster.path(), 6, 2_000);
        let client = cluster.client().await;
        let [begin, resume, end] = ["begin", "resume", "end"].map(|name| cluster.path().join(name));
        let wait = |marker: &Path| format!("until [ -e {} ]; do sleep 0.05; done", marker.display());
        let mapper = format!(
            "case $mapreduce_map_input_file in *text-0.txt) {};; *) {};; esac; tr -cs A-Za-z '\\n' | grep .",
            wait(&resume),
            wait(&begin)
        );
        let job = cluster.stream(&mapper, "uniq -c | awk '{print $2 \"\\t\" $1}'", &input, 1);
        let job = cluster.submit(&client, job).await;
        // Otherwise two quick workers could run all tasks, and the third would have no output to lose.
        cluster.wait_for_map_attempts(&client, job, 6).await;
        std::fs::write(&begin, "").expect("written");
        let are_done = async || client.job(job).await.expect("the job exists").status.map.done >= 5;
        wait_until("five finished map tasks", are_done).await;
        // Another job takes all other slots, so the reducer will run where the last map task runs now.
        let other = cluster.submit(&client, cluster.stream(&wait(&end), "", &input[..5], 0)).await;
        let are_running = async || client.job(other).await.expect("the job exists").status.map.running >= 5;
        wait_until("five running tasks of the other job", are_running).await;

        let mut workers: BTreeMap<TaskId, WorkerId> = BTreeMap::new();
        let mut unfinished = BTreeSet::new();
        for (_, record) in client.job_history(job).await.expect("the job exists") {
            match record {
                JobEvent::Started { attempt, by } => {
                    workers.insert(attempt.task, by.worker);
                    unfinished.insert(attempt.task);
                }
                JobEvent::Done { attempt, .. } => assert!(unfinished.remove(&attempt.task)),
                other => panic!("{other:?}"),
            }
        }
        let last = workers[unfinished.first().expect("a map task runs")];
        let leader = cluster.leader(&client).await;
        let nodes = client.workers().await.expect("the cluster answers").into_iter();
        let mut nodes = nodes.map(|known| (cluster.node_at(&known.address), known.worker));
        let (lost_node, lost_worker) =
            nodes.find(|(node, worker)| *node != leader && *worker != last).expect("there are three nodes");
        let maps_of = |is_chosen: &dyn Fn(WorkerId) -> bool| -> Vec<u32> {
            workers.iter().filter(|(_, worker)| is_chosen(**worker)).map(|(task, _)| task.index).collect()
        };
        cluster.set_partitioned(lost_node, true);
        std::fs::write(&resume, "").expect("written");

        let is_reopened = |(_, record): &(u64, JobEvent)| matches!(record, JobEvent::Reopened { .. });
        wait_until("a task to be reopened", async || {
            client.job_history(job).await.expect("the job exists").iter().any(is_reopened)
        })
        .await;
        // If the reducer fetched this output again, more map tasks would run again.
        let fetched = maps_of(&|worker| worker != last && worker != lost_worker);
        fetched.iter().for_each(|map| cluster.delete_map_output(job, *map));
        assert_eq!(cluster.collect(&client, job).await, text::word_counts(&input));
        let status = client.job(job).await.expect("the job exists").status;
        assert_eq!((status.reduce.attempts, status.reduce.losses), (1, 0));
        let lost = maps_of(&|worker| worker == lost_worker);
        assert_eq!((fetched.len(), lost.len(), status.map.attempts), (2, 2, 8));
        cluster.set_partitioned(lost_node, false);
        client.cancel_job(other).await.expect("it runs");
        cluster.stop().await;
    });
}

/// There are more lost outputs than a task may lose attempts, so they must be reported at once.
#[test]
fn many_lost_map_outputs_are_repeated_at_once() {
    run_system(async {
        let cluster = Embedded::start_without_failovers(1).await;
        let input = text::files(cluster.path(), 45, 20);
        let client = cluster.client().await;
        let marker = cluster.path().join("mark");
        let reducer = reducer_that_fails_once(&marker);
        let job = cluster.stream("tr -cs A-Za-z '\\n' | grep .", &reducer, &input, 1);
        let job = cluster.submit(&client, job).await;
        cluster.wait_for_map_attempts(&client, job, 45).await;
        wait_until("the reducer to start", async || marker.exists()).await;
        (0..45).for_each(|map| cluster.delete_map_output(job, map));
        std::fs::write(marker.join("resume"), "").expect("written");
        cluster.wait_for_map_attempts(&client, job, 90).await;
        assert_eq!(cluster.collect(&client, job).await, text::word_counts(&input));
        let status = client.job(job).await.expect("the job exists").status;
        assert!(status.reduce.losses <= 2, "{} attempts were lost", status.reduce.losses);
        assert_eq!(status.map.attempts, 90, "each task ran twice");
        cluster.stop().await;
    });
}

/// Returns a reducer that counts words. Its first attempt creates `marker`, and fails once that contains `resume`.
fn reducer_that_fails_once(marker: &Path) -> String {
    format!(
        "if mkdir {0}; then until [ -e {0}/resume ]; do sleep 0.05; done; exit 1; fi; \
         uniq -c | awk '{{print $2 \"\\t\" $1}}'",
        marker.display()
    )
}

#[test]
fn many_damaged_map_outputs_are_repeated_at_once() {
    damage_many_map_outputs(|bytes| bytes[13] ^= 1);
}

#[test]
fn many_truncated_map_outputs_are_repeated_at_once() {
    damage_many_map_outputs(|bytes| bytes.truncate(13));
}

fn damage_many_map_outputs(damage: fn(&mut Vec<u8>)) {
    run_system(async {
        let cluster = Embedded::start_without_failovers(2).await;
        let input = text::files(cluster.path(), 90, 20);
        let client = cluster.client().await;
        let marker = cluster.path().join("mark");
        let job =
            cluster.stream("tr -cs A-Za-z '\\n' | grep .", &reducer_that_fails_once(&marker), &input, 1);
        let job = cluster.submit(&client, job).await;
        cluster.wait_for_map_attempts(&client, job, 90).await;
        wait_until("the reducer to start", async || marker.exists()).await;
        (0..90).for_each(|map| cluster.change_map_output(job, map, damage));
        std::fs::write(marker.join("resume"), "").expect("written");
        cluster.wait_for_map_attempts(&client, job, 180).await;
        assert_eq!(cluster.collect(&client, job).await, text::word_counts(&input));
        let status = client.job(job).await.expect("the job exists").status;
        assert!(status.reduce.losses <= 4, "{} attempts were lost", status.reduce.losses);
        assert_eq!(status.map.attempts, 180, "each task ran twice");
        cluster.stop().await;
    });
}

#[test]
fn damaged_parts_of_the_output_are_produced_again() {
    run_system(async {
        let cluster = Embedded::start_without_failovers(1).await;
        let input = text::files(cluster.path(), 1, 20_000);
        let client = cluster.client().await;
        let job = cluster.submit(&client, cluster.job("wc", &input, 3)).await;
        assert_eq!(cluster.wait_until_ended(&client, job).await, JobState::Succeeded);
        cluster.change_output(job, TaskId::reduce(0), |bytes| bytes[13] ^= 1);
        cluster.change_output(job, TaskId::reduce(1), |bytes| bytes.truncate(13));
        assert_eq!(cluster.collect(&client, job).await, text::word_counts(&input));
        let status = client.job(job).await.expect("the job exists").status;
        assert_eq!((status.map.attempts, status.reduce.attempts), (1, 5), "two of three parts were damaged");
        cluster.stop().await;
    });
}

#[test]
fn the_oldest_uncollected_output_is_deleted_and_collecting_it_is_an_error() {
    run_system(async {
        let cluster = Embedded::start_with(1, |config| config.mapreduce.max_uncollected = 1).await;
        let input = text::files(cluster.path(), 1, 100);
        let client = cluster.client().await;
        let first = cluster.submit(&client, cluster.job("wc", &input, 1)).await;
        // The limit is one job, so the next one replaces this output.
        cluster.wait_until_ended(&client, first).await;
        let second = cluster.submit(&client, cluster.job("wc", &input, 1)).await;
        cluster.wait_until_deleted(first).await;
        let error = cluster.try_collect(&client, first, "late", "user").await.expect_err("it is gone");
        assert!(error.to_string().contains("not collected in time"), "{error}");
        assert_eq!(cluster.collect(&client, second).await, text::word_counts(&input));
        for _ in 0..100 {
            let job = cluster.submit(&client, cluster.job("wc", &input, 1)).await;
            client.cancel_job(job).await.expect("the job exists");
        }
        let forgotten = client.job(first).await.expect_err("it is no longer remembered");
        assert!(forgotten.to_string().contains("was deleted with its output"), "{forgotten}");
        let never = client.job(JobId(1000)).await.expect_err("it never existed");
        assert!(never.to_string().contains("there is no job 1000"), "{never}");
        cluster.stop().await;
    });
}

#[test]
fn attempts_continue_when_the_coordinator_fails_repeatedly() {
    run_system(async {
        let cluster = Embedded::start_with(1, |config| config.supervision.max_restarts = 1).await;
        let input = text::files(cluster.path(), 1, 100);
        let client = cluster.client().await;
        let (runs, resume) = (cluster.path().join("runs"), cluster.path().join("go_on"));
        let wait =
            format!("mkdir {}; until [ -e {} ]; do sleep 0.05; done", runs.display(), resume.display());
        let job = cluster.stream(&format!("{wait}; cat"), "cat", &input, 1);
        let job = cluster.submit(&client, job).await;
        wait_until("the mapper to start", async || runs.exists()).await;
        let restarts = async || {
            let tree = client.tree(NodeId(1)).await.expect("the node answers");
            let coordinator = tree.children.iter().find(|child| child.name == "mapreduce");
            coordinator.expect("it is there").restarts
        };
        // One restart is allowed. After the next crash, the supervisor gives up, and the root restarts it.
        wait_until("the root to restart the supervisor", async || {
            if restarts().await > 0 {
                return true;
            }
            cluster.crash_coordinator(&client).await;
            false
        })
        .await;
        std::fs::write(resume, "").expect("written");
        let wait_until_ended = cluster.wait_until_ended(&client, job).await;
        assert_eq!(wait_until_ended, JobState::Succeeded);
        let status = client.job(job).await.expect("the job exists").status;
        assert_eq!((status.map.attempts, status.map.losses), (1, 0));
        cluster.stop().await;
    });
}

/// The output of map tasks is the output of the job. If it is lost, the task is repeated.
#[test]
fn without_reducers_each_map_task_writes_an_output_file() {
    run_system(async {
        let cluster = Embedded::start_without_failovers(3).await;
        let input = text::files(cluster.path(), 4, 20_000);
        let client = cluster.client().await;
        let job = cluster.stream("tr a-z A-Z", "", &input, 0);
        let job = cluster.submit(&client, job).await;
        assert_eq!(cluster.wait_until_ended(&client, job).await, JobState::Succeeded);
        cluster.delete_one_map_output(job);
        let output = cluster.collect(&client, job).await;
        let whole: String =
            input.iter().map(|path| std::fs::read_to_string(path).expect("readable")).collect();
        let mut expected: Vec<String> = whole.to_uppercase().lines().map(ToString::to_string).collect();
        expected.sort();
        assert_eq!(output.lines().collect::<Vec<_>>(), expected);
        let status = client.job(job).await.expect("the job exists").status;
        assert_eq!(status.state, JobState::Collected);
        assert_eq!((status.map.attempts, status.reduce.tasks), (5, 0), "one of four ran twice");

        // Empty input gives empty output.
        let empty = cluster.path().join("empty");
        std::fs::write(&empty, "").expect("written");
        let job = cluster.stream("cat", "", &[empty.display().to_string()], 0);
        let job = cluster.submit(&client, job).await;
        assert_eq!(cluster.collect(&client, job).await, "");
        cluster.stop().await;
    });
}
