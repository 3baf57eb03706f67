//! The limit for skipped records holds for the whole job, and counts each task once.

use super::*;
use crate::logic::counters::{SKIPPED_BAD_RECORDS, TASK};
use crate::logic::job::{Function, Job, Setup};

fn with_limit(mut test: TestCoordinator, limit: u64) -> TestCoordinator {
    let mut job = Job::new("t", vec!["s".into()], Function::command("m"), Function::command("r"), "out");
    job.options.max_bad_records = Some(limit);
    let setup = Setup::new("1".into(), job, 2, 0);
    let plan = Plan { setup, splits: Vec::new(), skipped: Default::default() };
    test.core.set_plan(JOB, Arc::new(plan), FIRST);
    test
}

fn skipped(count: u64) -> Ending {
    let mut result = TaskResult::default();
    result.counters.count(SKIPPED_BAD_RECORDS, count);
    Ending::Done(result)
}

#[test]
fn a_task_that_runs_again_counts_once_also_after_a_fail_over() {
    for (limit, state) in [(5, "succeeded"), (4, "failed")] {
        let mut test = with_limit(TestCoordinator::new(2, 0), limit);
        test.report(1, &[], &[]);
        test.report(1, &[], &[(map(0, 1), skipped(3))]);
        test.step(Input::Missing { work: work(map(0, 1)), why: "deleted".into() });
        test.report(1, &[], &[(map(0, 1), skipped(3)), (map(1, 1), skipped(2))]);
        assert_eq!(test.table().outcome(), None);

        let mut next = with_limit(test.fail_over(spec(2, 0)), limit);
        next.report(1, &[map(0, 2)], &[]);
        next.report(1, &[], &[(map(0, 2), skipped(3))]);
        let status = next.core.status(JOB).expect("the job is known");
        assert_eq!(status.state.name(), state);
        assert_eq!(status.counters.get(TASK, SKIPPED_BAD_RECORDS), if limit == 5 { 5 } else { 2 });
    }
}
