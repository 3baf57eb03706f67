//! A map task with random keys gives other output when it is repeated. All reducers must have read the same.

use super::*;

fn with_checksum(checksum: u64) -> Ending {
    Ending::Done(TaskResult { checksum, ..TaskResult::default() })
}

#[test]
fn all_reducers_read_the_same_output_of_each_map_task() {
    let mut repeats = 0;
    for seed in seeds::draw(200) {
        let mut history = History::new(seed, 6);
        history.spec.commits = 0;
        history.has_random_keys = true;
        history.fail_over();
        let mut ticks = 0;
        while !history.core.table(JOB).expect("the job is known").succeeded() {
            history.faults = ticks < 300;
            history.tick();
            let finished = history.finished().into_iter().filter(|(task, _)| task.phase == Phase::Reduce);
            let read: BTreeSet<_> =
                finished.map(|(task, number)| &history.read[&Attempt { task, number }]).collect();
            assert!(read.len() <= 1, "{read:?}\nREPRODUCE WITH: QUORATE_SEED={seed}");
            ticks += 1;
            assert!(ticks < 3000, "the job does not end\nREPRODUCE WITH: QUORATE_SEED={seed}");
        }
        let is_repeat =
            |it: &JobEvent| matches!(it, JobEvent::Reopened { why, .. } if why.contains("other output"));
        repeats += u32::from(history.log.iter().any(is_repeat));
    }
    assert!(
        repeats >= 20 || seeds::chosen().is_some(),
        "only {repeats} seeds have repeated a finished reducer"
    );
}

/// Returns a job whose map task runs again after the first of two reducers has finished.
fn repeating(commits: u32) -> TestCoordinator {
    let mut test = TestCoordinator::with_job(JobSpec { commits, ..spec(1, 2) });
    test.report(1, &[], &[]);
    test.report(1, &[], &[(map(0, 1), with_checksum(7))]);
    test.report(1, &[], &[(reduce(0, 1), done())]);
    let mut second = reduce(1, 1);
    if commits > 0 {
        test.report(1, &[], &[(second, done())]);
        let commit = Attempt { task: TaskId { phase: Phase::Commit, index: 0 }, number: 1 };
        test.report(1, &[], &[(commit, fetch_failed(second, true))]);
        second.number = 2;
    }
    test.report(1, &[], &[(second, fetch_failed(map(0, 1), true))]);
    test
}

#[test]
fn finished_reducers_are_kept_only_if_the_output_is_the_same() {
    for (checksum, kept) in [(7, 1), (8, 0)] {
        let mut test = repeating(0).fail_over(spec(1, 2));
        test.report(1, &[], &[(map(0, 2), with_checksum(checksum))]);
        assert_eq!((test.table().done(Phase::Map), test.table().done(Phase::Reduce)), (1, kept));
    }
}

#[test]
fn other_output_fails_a_job_that_has_begun_to_publish() {
    for (checksum, fails) in [(7, false), (8, true)] {
        let mut test = repeating(1);
        test.report(1, &[], &[(map(0, 2), with_checksum(checksum))]);
        assert_eq!(matches!(test.table().outcome(), Some(Outcome::Failed { .. })), fails);
    }
}
