//! Jobs that run once in each period, in virtual time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quorate::client::{Fence, WatchOptions};
use quorate::sim::{Simulation, TestCluster};
use quorate::{Client, Error};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, sleep_until};

const CALLERS: usize = 5;
/// The longest interval between the first and the last caller of a period.
const SPREAD_MS: u64 = 30_000;
/// Callers agree if they start within a quarter of it.
const PERIOD: Duration = Duration::from_secs(125);
const HOUR: Duration = Duration::from_secs(3600);
const LONGEST_JOB_MS: u64 = 4000;

/// What the callers of the present period have done.
#[derive(Default)]
struct Calls {
    /// The tokens of the runs, in the order of their starts.
    runs: RefCell<Vec<u64>>,
    /// The number of callers that have run the job to its end, or were told that another had.
    survivors: Cell<usize>,
}

async fn call(client: Client, calls: Rc<Calls>) {
    let job = async |fence: Fence| {
        calls.runs.borrow_mut().push(fence.token);
        sleep(Duration::from_millis(fastrand::u64(..LONGEST_JOB_MS))).await;
        if fastrand::u8(..8) == 0 { Err(Error::Invalid("the job failed".to_owned())) } else { Ok(()) }
    };
    match client.once("job", PERIOD).run(job).await {
        Ok(_) => calls.survivors.set(calls.survivors.get() + 1),
        Err(error) => assert_eq!(error, Error::Invalid("the job failed".to_owned())),
    }
}

/// Collects the tokens of all successes that are recorded.
async fn follow_records(client: Client) -> Rc<RefCell<BTreeSet<u64>>> {
    let tokens = Rc::new(RefCell::new(BTreeSet::new()));
    let mut watch = client.watch(WatchOptions::key("job/once")).await.expect("a watch");
    let collected = tokens.clone();
    spawn_local(async move {
        while let Some(batch) = watch.next().await {
            for event in batch.expect("the history reaches back").events {
                let text = str::from_utf8(&event.record.value).expect("text");
                let token = text.split(' ').find_map(|field| field.strip_prefix("token="));
                collected.borrow_mut().insert(token.expect("a token").parse().expect("a number"));
            }
        }
    });
    tokens
}

/// Starts each caller at a random time, and kills some, mostly while they run or record the job.
async fn play_callers(cluster: &TestCluster, calls: &Rc<Calls>, period: u64) {
    let kills_in_five = fastrand::u8(..=5);
    let play = async |number: usize| {
        sleep(Duration::from_millis(fastrand::u64(..=SPREAD_MS))).await;
        let shared = calls.clone();
        let name = format!("caller-{period}-{number}");
        let caller = cluster.process(&name, async move |client| call(client, shared.clone()).await);
        if fastrand::u8(..5) >= kills_in_five {
            return caller.finished().await;
        }
        sleep(Duration::from_millis(fastrand::u64(..LONGEST_JOB_MS))).await;
        caller.kill().await;
    };
    join_all((0..CALLERS).map(play)).await;
}

async fn restart_a_node(cluster: &TestCluster) {
    sleep(Duration::from_millis(fastrand::u64(..SPREAD_MS))).await;
    let node = if fastrand::bool() { cluster.leader().await } else { cluster.nodes()[fastrand::usize(..3)] };
    cluster.kill(node).await;
    sleep(Duration::from_millis(fastrand::u64(..10_000))).await;
    cluster.restart(node).await;
}

#[test]
fn each_period_with_a_surviving_caller_records_one_success() {
    let periods = crate::soak(25, 100);
    Simulation::new().seeds(seeds::draw_fraction(1, 8)).time_limit(PERIOD * (periods + 1)).run(
        async |cluster| {
            let records = follow_records(cluster.client().await).await;
            let began = Instant::now();
            let mut repeated = 0;
            for period in 0..u64::from(periods) {
                let calls = Rc::new(Calls::default());
                join(play_callers(&cluster, &calls, period), restart_a_node(&cluster)).await;
                sleep_until(began + PERIOD * (period as u32 + 1)).await;
                let recorded = Vec::from_iter(records.take());
                let runs = calls.runs.take();
                // So each earlier run has recorded nothing.
                let last_run = Vec::from_iter(runs.last().copied());
                let survivors = calls.survivors.get();
                let is_right = if survivors > 0 { recorded.len() == 1 } else { recorded.len() <= 1 };
                assert!(is_right, "period {period} has {survivors} survivors, and the records {recorded:?}");
                assert!(
                    recorded.is_empty() || recorded == last_run,
                    "period {period}: {recorded:?} of {runs:?}"
                );
                repeated += usize::from(runs.len() > 1 && survivors > 0);
            }
            assert!(repeated * 20 >= periods as usize, "only {repeated} periods have repeated a run");
        },
    );
}

#[test]
fn a_job_ends_with_its_lock_and_records_nothing() {
    TestCluster::simulate(0, 1, async |cluster| {
        let client = cluster.client().await;
        let once = client.once("job", PERIOD);
        let job = async |fence: Fence| {
            client.delete(fence.place).await?;
            std::future::pending::<Result<(), Error>>().await
        };
        assert_eq!(once.run(job).await, Err(Error::LockLost { lock: "job".into() }));
        let unaware = async |fence: Fence| client.delete(fence.place).await;
        assert_eq!(once.run(unaware).await, Err(Error::LockLost { lock: "job".into() }));
        assert_eq!(once.run(async |_| Ok::<_, Error>(7)).await, Ok(Some(7)));
        assert_eq!(once.run(async |_| Ok::<_, Error>(8)).await, Ok(None));
    });
}

#[test]
fn a_foreign_record_or_one_from_the_future_is_an_error_and_stays() {
    TestCluster::simulate(0, 1, async |cluster| {
        let client = cluster.client().await;
        let future = "start=99000000000000 called=99000000000000 token=1 polled=0";
        for (value, advice) in [("my data", "another name"), (future, "correct the clock")] {
            client.put("job/once", value).await.expect("a put");
            let outcome = client.once("job", PERIOD).run(async |_| Ok::<_, Error>(())).await;
            assert!(matches!(&outcome, Err(Error::Invalid(text)) if text.contains(advice)), "{outcome:?}");
            assert_eq!(client.get("job/once").await.expect("a get").expect("the key").value, value);
        }
        let outcome = client.once("other", Duration::ZERO).run(async |_| Ok::<_, Error>(())).await;
        assert!(matches!(outcome, Err(Error::Invalid(_))));
    });
}

#[test]
fn a_success_is_recorded_after_an_outage_that_its_lock_has_survived() {
    TestCluster::simulate(0, 1, async |cluster| {
        let node = cluster.nodes()[0];
        let client = cluster.client().await.with_deadline(Duration::from_secs(5));
        for (name, ttl_s, is_recorded) in [("long", 120, true), ("short", 10, false)] {
            let once = client.once(name, HOUR).with_ttl(Duration::from_secs(ttl_s));
            let job = async |_| {
                cluster.kill(node).await;
                Ok::<_, Error>(())
            };
            let restart = async {
                sleep(Duration::from_secs(40)).await;
                cluster.restart(node).await;
            };
            let (outcome, ()) = join(once.run(job), restart).await;
            assert_eq!(outcome.is_ok(), is_recorded, "{outcome:?}");
            assert_eq!(once.run(async |_| Ok::<_, Error>(())).await, Ok((!is_recorded).then_some(())));
        }
    });
}

#[test]
fn callers_neither_pile_up_behind_a_stuck_job_nor_run_in_a_burst() {
    TestCluster::simulate(0, 1, async |cluster| {
        let client = cluster.client().await;
        let stuck = client.lock("job").acquire().await.expect("a free lock");
        let call = async |period: u32| {
            sleep(PERIOD * period).await;
            client.once("job", PERIOD).run(async |_| Ok::<_, Error>(())).await.expect("no error")
        };
        let end = async {
            sleep(PERIOD * 6 + Duration::from_secs(5)).await;
            let waiting = client.lock_status("job").await.expect("a status").waiting;
            stuck.release().await.expect("it was held");
            waiting
        };
        let (runs, waiting) = join(join_all((0..14).map(|caller| call(caller / 2))), end).await;
        assert_eq!((runs.iter().flatten().count(), waiting), (1, 4));
    });
}

#[test]
fn the_repeat_of_a_failed_run_counts_for_the_period_of_that_run() {
    TestCluster::simulate(0, 1, async |cluster| {
        let client = cluster.client().await;
        // Each phase of the clock, so that some repeats are in the next period.
        for _ in 0..10 {
            let once = client.once("job", PERIOD);
            let failure = Error::Invalid("the job failed".to_owned());
            assert_eq!(once.run(async |_| Err::<(), _>(failure.clone())).await, Err(failure));
            for pause in [PERIOD / 2, PERIOD * 51 / 100] {
                sleep(pause).await;
                assert_eq!(once.run(async |_| Ok::<_, Error>(())).await, Ok(Some(())));
            }
            assert_eq!(client.get("job/once/tried").await, Ok(None));
            sleep(PERIOD * 109 / 100).await;
        }
    });
}
