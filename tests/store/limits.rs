//! Locks that allow a limited number of holders, in virtual time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quorate::client::{Fence, LeaseId, Lifetime, LockGuard, Op, OpResult, Txn};
use quorate::sim::{Simulation, TestCluster};
use quorate::{Client, Error};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

const LIMIT: u32 = 3;
const CALLERS: usize = 50;
/// Each caller holds the lock this often.
const ROUNDS: usize = 3;
const HOUR: Duration = Duration::from_secs(3600);

async fn acquire(client: &Client, limit: u32) -> Result<LockGuard, Error> {
    client.lock("builds").with_limit(limit).with_ttl(HOUR).acquire().await
}

async fn try_acquire(client: &Client, limit: u32) -> Result<Option<LockGuard>, Error> {
    client.lock("builds").with_limit(limit).try_acquire().await
}

/// Returns the fences that are valid at one moment.
async fn valid(client: &Client, fences: &[Fence]) -> Vec<Fence> {
    let check = |fence: &Fence| Op::Txn(Txn { compare: fence.conditions().into(), ..Txn::default() }.into());
    let results = loop {
        match client.batch(fences.iter().map(check).collect()).await {
            Err(Error::Maybe) => {}
            results => break results.expect("a majority runs"),
        }
    };
    let holds = |result: &OpResult| matches!(result, OpResult::Txn { succeeded: true, .. });
    fences.iter().zip(&results).filter(|(_, result)| holds(result)).map(|(fence, _)| fence.clone()).collect()
}

#[derive(Default)]
struct Observations {
    /// The fences that were handed out, unless they were found invalid.
    fences: RefCell<Vec<Fence>>,
    most_valid: Cell<usize>,
    tokens: RefCell<BTreeSet<u64>>,
    acquisitions: Cell<usize>,
    /// The most acquisitions by others while one caller waited.
    longest_wait: Cell<usize>,
}

/// Holds the lock once, and checks the order of the tokens.
async fn build(client: &Client, seen: &Observations) -> Result<(), Error> {
    let before = seen.acquisitions.get();
    let highest = seen.tokens.borrow().last().copied();
    let lock = client.lock("builds").with_limit(LIMIT).with_ttl(Duration::from_secs(5));
    let at_once = if fastrand::bool() { lock.try_acquire().await? } else { None };
    let guard = match at_once {
        Some(guard) => guard,
        None => lock.acquire_within(None).await?.expect("it waits forever"),
    };
    assert!(Some(guard.token()) > highest, "an earlier holder had the token {highest:?}: {guard:?}");
    assert!(seen.tokens.borrow_mut().insert(guard.token()), "two holders have the token of {guard:?}");
    seen.longest_wait.update(|longest| longest.max(seen.acquisitions.get() - before));
    seen.acquisitions.update(|count| count + 1);
    // The number of valid fences rises only here.
    seen.fences.borrow_mut().push(guard.fence());
    let checked = seen.fences.borrow().clone();
    let still_valid = valid(&client.with_deadline(None), &checked).await;
    seen.fences.borrow_mut().retain(|fence| still_valid.contains(fence) || !checked.contains(fence));
    seen.most_valid.update(|most| most.max(still_valid.len()));
    sleep(Duration::from_millis(fastrand::u64(..2000))).await;
    guard.release().await
}

#[test]
fn the_limit_and_the_order_of_tokens_hold_through_faults_and_no_slot_is_lost() {
    Simulation::new().seeds(seeds::draw(3)).shards(2).run(async |cluster| {
        let seen = Rc::new(Observations::default());
        let start = |number| {
            let seen = seen.clone();
            cluster.process(&format!("caller-{number}"), async move |client| {
                while seen.acquisitions.get() < 100 {
                    if let Err(error) = build(&client, &seen).await {
                        assert!(!matches!(error, Error::Invalid(_)), "{error}");
                    }
                }
            })
        };
        let callers: Vec<_> = (0..4 * LIMIT).map(start).collect();
        cluster.with_faults(join_all(callers.iter().map(|caller| caller.finished()))).await;
        assert_eq!(seen.most_valid.get(), LIMIT as usize);
        let client = cluster.client().await;
        let attempts = join_all((0..=LIMIT).map(|_| try_acquire(&client, LIMIT))).await;
        assert_eq!(attempts.iter().flatten().flatten().count(), LIMIT as usize);
    });
}

#[test]
fn at_most_three_fences_are_valid_and_nobody_starves() {
    Simulation::new().seeds(seeds::draw(2)).shards(2).run(async |cluster| {
        let seen = Rc::new(Observations::default());
        let start = |number| {
            let seen = seen.clone();
            let rounds = Rc::new(Cell::new(0));
            cluster.process(&format!("caller-{number}"), async move |client| {
                while rounds.get() < ROUNDS {
                    build(&client, &seen).await.expect("a majority runs");
                    rounds.update(|rounds| rounds + 1);
                }
            })
        };
        let callers: Vec<_> = (0..CALLERS).map(start).collect();
        let kill_callers = async {
            let mut dead = Vec::new();
            for _ in 0..40 {
                sleep(Duration::from_millis(fastrand::u64(..3000))).await;
                let victim = fastrand::usize(..CALLERS);
                if dead.contains(&victim) || fastrand::u8(..4) == 0 {
                    callers[victim].kill().await;
                    dead.push(victim);
                } else {
                    callers[victim].restart().await;
                }
            }
            dead
        };
        let kill_nodes = async {
            for _ in 0..6 {
                sleep(Duration::from_millis(fastrand::u64(3000..8000))).await;
                let node = cluster.nodes()[fastrand::usize(..3)];
                cluster.kill(node).await;
                sleep(Duration::from_millis(fastrand::u64(..5000))).await;
                cluster.restart(node).await;
            }
        };
        let (dead, ()) = join(kill_callers, kill_nodes).await;
        join_all(
            (0..CALLERS).filter(|number| !dead.contains(number)).map(|number| callers[number].finished()),
        )
        .await;
        assert_eq!(seen.most_valid.get(), LIMIT as usize);
        // A caller can be overtaken only until its entry is in the queue.
        assert!(seen.longest_wait.get() < CALLERS + 10, "a caller waited for {}", seen.longest_wait.get());
    });
}

/// Returns the number of reads and writes that the nodes have served in the last 5 s.
async fn requests(cluster: &TestCluster, client: &Client) -> u64 {
    let mut sum = 0;
    for node in cluster.nodes() {
        let top = client.clients(node).await.expect("the node answers");
        let loads = top.clients.into_iter().map(|(_, load)| load).chain([top.others]);
        sum += loads.map(|load| load.recent.reads + load.recent.writes).sum::<u64>();
    }
    sum
}

#[test]
fn waiters_are_served_in_order_and_do_not_poll() {
    TestCluster::simulate(0, 3, async |cluster| {
        let client = cluster.client().await;
        let mut holders = Vec::new();
        for _ in 0..LIMIT {
            holders.push(acquire(&client, LIMIT).await.expect("a slot is free"));
        }
        let mut waiters = Vec::new();
        for _ in LIMIT as usize..CALLERS {
            let waiter = cluster.client().await;
            waiters.push(spawn_local(async move { acquire(&waiter, LIMIT).await }));
            sleep(Duration::from_millis(500)).await;
        }
        let status = client.lock_status("builds").await.expect("the status");
        assert_eq!(
            (status.holder.map(|holder| holder.token), status.waiting),
            (Some(holders[0].token()), 47)
        );

        sleep(Duration::from_secs(60)).await;
        let idle = requests(&cluster, &client).await;
        // Each caller has a request that waits at the server, and repeats it after 10 s.
        assert!(idle <= 2 * CALLERS as u64, "{idle} requests while nothing happened");

        for waiter in waiters {
            assert!(!waiter.is_finished(), "a waiter has overtaken another");
            holders.swap_remove(fastrand::usize(..holders.len())).release().await.expect("it is held");
            holders.push(waiter.await.expect("no panic").expect("a slot"));
        }
        let busy = requests(&cluster, &client).await;
        assert!((CALLERS as u64..=25 * CALLERS as u64).contains(&busy), "{busy} requests for all hand-overs");
    });
}

#[test]
fn callers_that_do_not_wait_get_all_free_slots() {
    TestCluster::simulate(0, 3, async |cluster| {
        let client = cluster.client().await;
        let attempts = join_all((0..20).map(|_| try_acquire(&client, 7))).await;
        let guards: Vec<_> = attempts.into_iter().filter_map(|guard| guard.expect("an answer")).collect();
        assert_eq!(guards.len(), 7);
    });
}

#[test]
fn a_caller_that_does_not_wait_gets_the_slot_beside_a_new_holder() {
    TestCluster::simulate(0, 3, async |cluster| {
        let client = cluster.client().await;
        for _ in 0..50 {
            let first = acquire(&client, 2).await.expect("it is free");
            let second = try_acquire(&client, 2).await.expect("an answer").expect("one slot is free");
            first.release().await.expect("it is held");
            second.release().await.expect("it is held");
        }
    });
}

#[test]
fn short_holds_use_most_slots() {
    // The second case counts only the slots that callers got by waiting in the queue.
    for (callers, hold_ms, rounds) in [(200, 50, 1), (400, 250, 2)] {
        TestCluster::simulate(0, 3, async move |cluster| {
            let client = cluster.client().await;
            let holding = Cell::new(0);
            let most = Cell::new(0);
            let call = async |_| {
                for round in 1..=rounds {
                    let guard = acquire(&client, 200).await.expect("a slot");
                    holding.update(|count| count + 1);
                    if round == rounds {
                        most.update(|most| most.max(holding.get()));
                    }
                    sleep(Duration::from_millis(hold_ms)).await;
                    holding.update(|count| count - 1);
                    guard.release().await.expect("it is held");
                }
            };
            join_all((0..callers).map(call)).await;
            println!("{} of {callers} callers held at once", most.get());
            assert!((150..=200).contains(&most.get()), "{} of {callers} callers held at once", most.get());
        });
    }
}

/// Writes the lock key of a dead client, or of a client of release 0.7.0. `part` is a slot, or `gate` for the queue.
async fn plant(client: &Client, limit: u32, part: &str) -> LeaseId {
    let lease = client.grant_lease(HOUR).await.expect("a lease").id;
    let key = format!("builds//limit={limit}/{part}//{lease}");
    client.put_for(key, "", Lifetime::Lease(lease)).await.expect("it is put");
    lease
}

#[test]
fn each_dead_waiter_costs_one_slot_wherever_it_waits() {
    const SLOTS: u32 = 4;
    // In the last cases, a waiter far back in the queue waits only for dead waiters, so it needs its periodic check.
    let cases = [&[0][..], &[3], &[4], &[9], &[0, 1, 2], &[5, 6, 7], &[0, 3], &[4, 7]];
    for dead in cases {
        TestCluster::simulate(0, 3, async move |cluster| {
            let client = cluster.client().await;
            let holders = join_all((0..SLOTS).map(|_| acquire(&client, SLOTS))).await;
            let (sender, mut guards) = tokio::sync::mpsc::unbounded_channel();
            for place in 0..20 {
                if dead.contains(&place) {
                    plant(&client, SLOTS, "gate").await;
                    continue;
                }
                let (client, sender) = (client.clone(), sender.clone());
                spawn_local(async move { sender.send(acquire(&client, SLOTS).await.expect("a slot")) });
                sleep(Duration::from_millis(200)).await;
            }
            let mut holders = Vec::from_iter(holders.into_iter().map(|guard| guard.expect("a slot")));
            let pause = Duration::from_secs(if dead.len() == 2 { 11 } else { 1 });
            let mut left = 20 - dead.len();
            while left > 0 {
                join_all(holders.drain(..).map(LockGuard::release)).await;
                sleep(pause).await;
                holders.extend(std::iter::from_fn(|| guards.try_recv().ok()));
                assert!(
                    holders.len() >= left.min(SLOTS as usize - dead.len()),
                    "{dead:?}: {}",
                    holders.len()
                );
                left -= holders.len();
            }
        });
    }
}

#[test]
fn a_free_slot_is_kept_for_each_waiter_and_the_others_are_handed_out() {
    TestCluster::simulate(0, 3, async |cluster| {
        let client = cluster.client().await;
        plant(&client, 4, "2").await;
        let waiter = plant(&client, 4, "gate").await;
        let attempts = join_all((0..20).map(|_| try_acquire(&client, 4))).await;
        let guards: Vec<_> = attempts.into_iter().filter_map(|guard| guard.expect("an answer")).collect();
        assert_eq!(guards.len(), 2);
        let mut next = std::pin::pin!(acquire(&client, 4));
        timeout(Duration::from_secs(30), &mut next)
            .await
            .expect_err("the last slot is due to the older waiter");
        client.revoke_lease(waiter).await.expect("it exists");
        timeout(Duration::from_secs(1), next).await.expect("the waiter has left").expect("a slot");
    });
}

#[test]
fn a_release_costs_the_same_in_a_longer_queue() {
    let requests_with = |waiters: usize, releases: usize| {
        TestCluster::simulate(0, 3, async move |cluster| {
            let client = cluster.client().await;
            let (sender, mut guards) = tokio::sync::mpsc::unbounded_channel();
            for _ in 0..waiters {
                let (client, sender) = (client.clone(), sender.clone());
                spawn_local(async move { sender.send(acquire(&client, LIMIT).await.expect("a slot")) });
            }
            // The waiters repeat their requests after 10 s, and the count covers the last 5 s.
            sleep(Duration::from_secs(7)).await;
            let release = async {
                for _ in 0..releases {
                    guards.recv().await.expect("a holder").release().await.expect("it is held");
                }
            };
            join(release, sleep(Duration::from_secs(2))).await;
            requests(&cluster, &client).await
        })
    };
    let [short, long] = [30, 300].map(|waiters| requests_with(waiters, 10) - requests_with(waiters, 0));
    println!("10 releases take {short} requests in the short queue, and {long} in the long one");
    assert!(
        short > 10 && long < 2 * short,
        "{short} requests in the short queue, and {long} in the long one"
    );
}

#[test]
fn waiters_outlast_callers_with_another_limit_and_the_deletion_of_their_keys() {
    TestCluster::simulate(0, 3, async |cluster| {
        let client = cluster.client().await;
        let holders = join_all((0..2).map(|_| acquire(&client, 2))).await;
        let waiters = (0..10).map(async |_| acquire(&client, 2).await?.release().await);
        let disturb = async {
            sleep(Duration::from_secs(1)).await;
            assert_eq!(client.delete_prefix("builds//limit=2/gate//").await, Ok(10));
            drop(holders);
            for limit in [1, 1, 1, 3, 1] {
                // The acquisition is refused unless all waiters have finished.
                drop(
                    client.lock("builds").with_limit(limit).acquire_within(Duration::from_millis(100)).await,
                );
            }
        };
        let (outcomes, ()) = join(join_all(waiters), disturb).await;
        assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    });
}

#[test]
fn callers_that_disagree_on_the_limit_get_an_error() {
    TestCluster::simulate(0, 3, async |cluster| {
        let client = cluster.client().await;
        for (theirs, ours) in [(3, 2), (3, 30), (3, 1), (1, 3), (10, 1)] {
            let holder = acquire(&client, theirs).await.expect("the others have finished");
            let expected = format!("with a limit of {theirs}, but this client has a limit of {ours};");
            for error in [acquire(&client, ours).await.err(), try_acquire(&client, ours).await.err()] {
                assert!(
                    matches!(&error, Some(Error::Invalid(text)) if text.contains(&expected)),
                    "{error:?}"
                );
            }
            holder.release().await.expect("the holder is not disturbed");
            client.wait_for_released_locks().await;
        }
        for limit in [0, 1001] {
            assert!(matches!(acquire(&client, limit).await, Err(Error::Invalid(_))));
        }
    });
}

#[test]
fn of_callers_that_disagree_and_start_together_only_one_kind_holds_the_lock() {
    Simulation::new().seeds(seeds::draw(10)).run(async |cluster| {
        let call = async |limit| {
            let client = cluster.client().await;
            sleep(Duration::from_millis(fastrand::u64(..100))).await;
            Some((limit, try_acquire(&client, limit).await.ok()??))
        };
        let holders: Vec<_> = join_all([1, 2, 2, 3, 3, 3].map(call)).await.into_iter().flatten().collect();
        assert!(holders.windows(2).all(|pair| pair[0].0 == pair[1].0), "{holders:?}");
    });
}
