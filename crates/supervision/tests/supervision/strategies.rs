//! Tests strategies, restart limits, delays, escalation and shutdown of whole trees with a paused clock.

use std::sync::{Arc, Mutex};

use crate::support::{
    At, Boom, GetGeneration, Journal, Probe, StopSelf, Trio, failing, fixed_delays, last_cause, ms,
    no_restarts, paused, probe, settle, state,
};
use actix_supervision::RestartPolicy;
use actix_supervision::{ActorSlot, Child, ChildError, Exit, Port, Registry, Restart, State, Strategy, Tree};

#[test]
fn one_for_one_restarts_only_the_one_that_failed() {
    paused(async {
        let trio = Trio::start(Strategy::OneForOne, fixed_delays()).await;
        trio.boom(1);
        settle().await;
        assert_eq!(trio.journal.text(), "+b2");
        assert_eq!(trio.registry.total_restarts(), 1);
    });
}

#[test]
fn one_for_all_stops_in_reverse_and_starts_in_order() {
    paused(async {
        let trio = Trio::start(Strategy::OneForAll, fixed_delays()).await;
        trio.boom(1);
        settle().await;
        assert_eq!(trio.journal.text(), "-c1 -a1 +a2 +b2 +c2");
        assert_eq!(trio.registry.total_restarts(), 3);
    });
}

#[test]
fn rest_for_one_restarts_the_later_ones() {
    paused(async {
        let trio = Trio::start(Strategy::RestForOne, fixed_delays()).await;
        trio.boom(1);
        settle().await;
        assert_eq!(trio.journal.text(), "-c1 +b2 +c2");
        trio.boom(2);
        tokio::time::sleep(ms(60)).await;
        assert_eq!(trio.journal.text(), "+c3");
    });
}

#[test]
fn an_injected_crash_is_a_failure_like_any_other() {
    paused(async {
        let trio = Trio::start(Strategy::OneForOne, fixed_delays()).await;
        trio.registry.crash("top/c", "chaos").expect("it runs");
        settle().await;
        assert_eq!(trio.journal.text(), "+c2");
        let cause = last_cause(&trio.registry.status("top/c").expect("the path exists"));
        assert_eq!(cause.as_deref(), Some("panicked: chaos"));
        assert!(trio.registry.crash("top/unknown", "chaos").is_err());
    });
}

#[test]
fn the_first_restart_is_immediate_and_later_delays_double() {
    paused(async {
        let journal = Journal::new();
        let registry = Registry::new(1);
        let top = Tree::new("top")
            .policy(fixed_delays())
            .child(failing("a", &journal, At::Started, 5))
            .start_in(&registry);
        top.ready().await.expect("the sixth incarnation stays up");
        let times: Vec<_> = journal.take_with_times().into_iter().map(|(at, _)| at).collect();
        assert_eq!(times, [0, 0, 50, 150, 350, 750]);
    });
}

#[test]
fn a_stable_period_ends_the_streak() {
    paused(async {
        let trio = Trio::start(Strategy::OneForOne, fixed_delays()).await;
        for expected in [0, 50, 100] {
            trio.boom(0);
            let crashed = tokio::time::Instant::now();
            while !trio.slots[0].port::<GetGeneration>().is_up() || crashed.elapsed().is_zero() {
                settle().await;
            }
            let waited = crashed.elapsed().as_millis() as u64;
            assert!((expected..=expected + 2).contains(&waited), "waited {waited} of {expected} ms");
        }
        tokio::time::sleep(ms(1000)).await;
        trio.journal.take();
        trio.boom(0);
        settle().await;
        assert_eq!(trio.journal.text(), "+a5", "no delay after a stable period");
    });
}

/// If only failures within the window counted, each level would restart the one below forever.
#[test]
fn a_child_that_fails_slowly_still_reaches_the_restart_limit() {
    for alive in [0, 700, 1900] {
        paused(async {
            let policy = || {
                RestartPolicy::intensity(4, ms(1000)).delays(ms(0), ms(50), ms(100)).stable_after(ms(2000))
            };
            let hopeless = Child::prepared("hopeless", move |_| async move {
                tokio::time::sleep(ms(alive)).await;
                Err::<Probe, _>("never")
            });
            let below = Tree::new("below").policy(policy()).child(hopeless);
            let top = Tree::new("top").policy(policy()).child(below);
            let top = top.start_in(&Registry::new(1));
            let exit =
                tokio::time::timeout(ms(60_000), top.ended()).await.expect("the root supervisor fails");
            assert!(matches!(exit, Exit::GaveUp(_)), "{exit:?}");
        });
    }
}

#[test]
fn an_actor_that_stops_itself_may_do_so_any_number_of_times() {
    paused(async {
        let trio = Trio::start(Strategy::OneForAll, no_restarts().delays(ms(0), ms(1), ms(1))).await;
        for _ in 0..50 {
            trio.slots[0].port::<StopSelf>().tell(StopSelf).expect("it is up");
            tokio::time::sleep(ms(5)).await;
        }
        assert!(trio.top.is_up());
        assert_eq!(trio.registry.status("top/a").expect("the path exists").generation, 51);
    });
}

/// Covers both an actor and a supervisor that always fail.
#[test]
fn dispensable_children_are_restarted_without_limit() {
    paused(async {
        let journal = Journal::new();
        let never = |name: &str| Child::fallible(name, |_| Err::<Probe, _>("never"));
        let below = Tree::new("below").policy(no_restarts());
        let top = Tree::new("top")
            .policy(no_restarts())
            .child(never("a").unlimited_restarts())
            .child(below.child(never("b")).unlimited_restarts())
            .child(probe("c", &journal).slot(&ActorSlot::new("c")));
        let registry = Registry::new(1);
        let top = top.start_in(&registry);
        tokio::time::sleep(ms(60_000)).await;
        assert_eq!(journal.text(), "+c1");
        for path in ["top/a", "top/below"] {
            let restarts = registry.status(path).expect("the path exists").restarts;
            assert!((150..=156).contains(&restarts), "{path}: {restarts} restarts, 400 ms apart");
        }
        top.shutdown().await;
    });
}

#[test]
fn too_many_restarts_in_the_window_end_the_root() {
    paused(async {
        let exits = Arc::new(Mutex::new(Vec::new()));
        let journal = Journal::new();
        let registry = Registry::new(1);
        let slot = ActorSlot::<Probe>::new("b");
        let call = exits.clone();
        let policy = RestartPolicy::intensity(2, ms(1000)).delays(ms(0), ms(0), ms(0));
        let top = Tree::new("top")
            .policy(policy)
            .on_give_up(move |exit| call.lock().unwrap().push(exit.clone()))
            .child(probe("a", &journal))
            .child(probe("b", &journal).slot(&slot))
            .start_in(&registry);
        top.ready().await.expect("it starts");
        for _ in 0..3 {
            slot.port::<Boom>().tell(Boom("again")).expect("it is up");
            settle().await;
        }
        assert_eq!(top.ended().await, Exit::GaveUp("panicked: again".into()));
        assert_eq!(journal.text(), "+a1 +b1 +b2 +b3 -a1");
        assert_eq!(*exits.lock().unwrap(), [Exit::GaveUp("panicked: again".into())]);
        assert_eq!(slot.port::<Boom>().tell(Boom("late")), Err(actix_supervision::Gone));
        assert_eq!(state(&registry, "top"), "stopped");
    });
}

#[test]
fn failures_separated_by_stable_periods_do_not_reach_the_limit() {
    paused(async {
        let policy = RestartPolicy::intensity(2, ms(1000)).delays(ms(0), ms(0), ms(0)).stable_after(ms(500));
        let trio = Trio::start(Strategy::OneForOne, policy.clone()).await;
        for _ in 0..10 {
            trio.boom(0);
            tokio::time::sleep(ms(501)).await;
        }
        assert!(trio.top.is_up());
        assert_eq!(trio.registry.total_restarts(), 10);
        let trio = Trio::start(Strategy::OneForOne, policy.stable_after(ms(502))).await;
        for _ in 0..3 {
            trio.boom(0);
            tokio::time::sleep(ms(501)).await;
        }
        assert_eq!(trio.top.ended().await, Exit::GaveUp("panicked: boom".into()));
    });
}

/// Starts `top` (one-for-one) over `mid` (one-for-all, gives up at the second failure) over `a` and `b`.
async fn nested(journal: &Journal, slot: &ActorSlot<Probe>) -> (Arc<Registry>, actix_supervision::TreeRef) {
    let registry = Registry::new(1);
    let mid = Tree::new("mid")
        .strategy(Strategy::OneForAll)
        .policy(RestartPolicy::intensity(1, ms(1000)).delays(ms(0), ms(0), ms(0)))
        .child(probe("a", journal).slot(slot))
        .child(probe("b", journal));
    let top =
        Tree::new("top").policy(fixed_delays()).child(mid).child(probe("c", journal)).start_in(&registry);
    top.ready().await.expect("it starts");
    (registry, top)
}

#[test]
fn giving_up_escalates_to_the_parent_and_generations_keep_growing() {
    paused(async {
        let journal = Journal::new();
        let slot = ActorSlot::new("a");
        let (registry, top) = nested(&journal, &slot).await;
        let port: Port<GetGeneration> = slot.port();
        assert_eq!(journal.text(), "+a1 +b1 +c1");
        slot.port::<Boom>().tell(Boom("one")).expect("up");
        settle().await;
        assert_eq!(journal.text(), "-b1 +a2 +b2");
        slot.port::<Boom>().tell(Boom("two")).expect("up");
        settle().await;
        assert_eq!(
            journal.text(),
            "-b2 +a3 +b3",
            "the parent restarted `mid` with its children, but not `c`"
        );
        assert_eq!(port.ask(GetGeneration, ms(100)).await, Ok(3));
        let mid = registry.status("top/mid").expect("the path exists");
        assert_eq!((mid.generation, mid.restarts), (2, 1));
        assert_eq!(last_cause(&mid).as_deref(), Some("restart limit reached: panicked: two"));
        assert!(top.is_up());
    });
}

#[test]
fn a_crashed_supervisor_is_restarted_with_its_children() {
    paused(async {
        let journal = Journal::new();
        let slot = ActorSlot::new("a");
        let (registry, _top) = nested(&journal, &slot).await;
        journal.take();
        registry.crash("top/mid", "chaos").expect("it runs");
        settle().await;
        assert_eq!(journal.text(), "+a2 +b2", "children are killed without hooks, and restarted");
    });
}

#[test]
fn simultaneous_failures_of_siblings_cause_one_group_restart() {
    paused(async {
        let trio = Trio::start(Strategy::OneForAll, fixed_delays()).await;
        trio.boom(0);
        trio.boom(2);
        settle().await;
        assert_eq!(trio.journal.text(), "-b1 +a2 +b2 +c2");
        trio.boom(1);
        tokio::time::sleep(ms(49)).await;
        assert_eq!(trio.journal.text(), "-c2 -a2", "the second failure of the streak, not the third");
        tokio::time::sleep(ms(2)).await;
        assert_eq!(trio.journal.text(), "+a3 +b3 +c3");
    });
}

#[test]
fn a_crash_during_a_group_restart_restarts_the_group_again() {
    paused(async {
        let journal = Journal::new();
        let registry = Registry::new(1);
        let slot = ActorSlot::<Probe>::new("a");
        let flaky = {
            let journal = journal.clone();
            Child::new("b", move |context| {
                let generation = context.generation;
                let panics = if generation == 2 { At::Started } else { At::Never };
                let journal = journal.clone();
                Probe { name: "b".into(), generation, journal, panics, log_drop: false }
            })
        };
        let top = Tree::new("top")
            .strategy(Strategy::OneForAll)
            .policy(fixed_delays())
            .child(probe("a", &journal).slot(&slot))
            .child(flaky)
            .child(probe("c", &journal))
            .start_in(&registry);
        top.ready().await.expect("it starts");
        journal.take();
        slot.port::<Boom>().tell(Boom("boom")).expect("up");
        tokio::time::sleep(ms(60)).await;
        assert_eq!(journal.text(), "-c1 -b1 +a2 +b2 -a2 +a3 +b3 +c2", "c was not started the first time");
    });
}

#[test]
fn a_panic_during_a_group_restart_does_not_count_as_a_failure() {
    paused(async {
        let journal = Journal::new();
        let registry = Registry::new(1);
        let slot = ActorSlot::<Probe>::new("a");
        let top = Tree::new("top")
            .strategy(Strategy::OneForAll)
            .policy(RestartPolicy::intensity(1, ms(1000)).delays(ms(0), ms(0), ms(0)))
            .child(probe("a", &journal).slot(&slot))
            .child(failing("b", &journal, At::Stopping, 1))
            .start_in(&registry);
        top.ready().await.expect("it starts");
        slot.port::<Boom>().tell(Boom("boom")).expect("up");
        settle().await;
        assert_eq!(journal.text(), "+a1 +b1 +a2 +b2");
        assert!(top.is_up());
    });
}

#[test]
fn restart_kinds() {
    paused(async {
        let journal = Journal::new();
        let registry = Registry::new(1);
        let slots = ["p", "t", "u", "x"].map(ActorSlot::<Probe>::new);
        let kinds = [Restart::Permanent, Restart::Transient, Restart::Transient, Restart::Temporary];
        let mut spec = Tree::new("top").policy(fixed_delays());
        for ((name, slot), kind) in ["p", "t", "u", "x"].into_iter().zip(&slots).zip(kinds) {
            spec = spec.child(probe(name, &journal).slot(slot).restart(kind));
        }
        let top = spec.start_in(&registry);
        top.ready().await.expect("it starts");
        journal.take();
        slots[0].port::<StopSelf>().tell(StopSelf).expect("up");
        slots[1].port::<StopSelf>().tell(StopSelf).expect("up");
        slots[2].port::<Boom>().tell(Boom("boom")).expect("up");
        slots[3].port::<Boom>().tell(Boom("boom")).expect("up");
        settle().await;
        assert_eq!(journal.text(), "-p1 -t1 +p2 +u2");
        assert_eq!(state(&registry, "top/t"), "stopped");
        assert_eq!(state(&registry, "top/x"), "stopped");
    });
}

#[test]
fn shutdown_is_top_down_in_reverse_order() {
    paused(async {
        let journal = Journal::new();
        let (registry, top) = nested(&journal, &ActorSlot::new("a")).await;
        journal.take();
        assert_eq!(top.shutdown().await, Exit::Stopped);
        assert_eq!(journal.text(), "-c1 -b1 -a1");
        assert_eq!(top.shutdown().await, Exit::Stopped, "a second shutdown has no effect");
        assert_eq!(state(&registry, "top/mid/a"), "stopped");
        assert_eq!(top.start_child(probe("late", &journal)).await, Err(ChildError::SupervisorGone));
    });
}

#[test]
fn the_registry_reports_the_status_of_the_tree() {
    paused(async {
        let journal = Journal::new();
        let slot = ActorSlot::new("a");
        let (registry, _top) = nested(&journal, &slot).await;
        slot.port::<Boom>().tell(Boom("why")).expect("up");
        settle().await;
        let top = registry.status("top").expect("the path exists");
        assert_eq!((top.name.as_str(), top.state, top.generation), ("top", State::Running, 1));
        let [mid, c] = top.children.try_into().expect("two children");
        assert_eq!((c.name.as_str(), c.restarts, c.last_exit), ("c", 0, None));
        let [a, b] = mid.children.try_into().expect("two children");
        assert_eq!((a.generation, a.restarts, last_cause(&a).as_deref()), (2, 1, Some("panicked: why")));
        assert_eq!(
            (b.generation, b.restarts, last_cause(&b).as_deref()),
            (2, 1, Some("stopped by its supervisor"))
        );
        assert_eq!(registry.actors(), ["top/c", "top/mid/a", "top/mid/b"]);
    });
}

#[test]
fn a_child_that_waits_for_its_restart_can_be_stopped() {
    paused(async {
        let journal = Journal::new();
        let registry = Registry::new(1);
        let top = Tree::new("top")
            .policy(fixed_delays().delays(ms(500), ms(500), ms(500)))
            .child(failing("a", &journal, At::Started, 9))
            .start_in(&registry);
        settle().await;
        assert_eq!(state(&registry, "top/a"), "backing-off");
        assert!(!top.is_up());
        assert_eq!(top.shutdown().await, Exit::Stopped);
        assert_eq!(journal.text(), "+a1");
        assert_eq!(top.ready().await, Err(Exit::Stopped));
    });
}
