//! Tests that hangs and factories that never return are found, and that nothing else is taken for one.

use std::future::pending;
use std::time::Duration;

use actix_supervision::{ActorSlot, Child, Exit, RestartPolicy, State, Strategy, TestKit, Tree};

use crate::support::{ms, no_restarts};
use crate::worker::{Do, SECOND, Worker, new_worker, with_progress, worker};

const LIMIT: Duration = Duration::from_secs(8);

#[test]
fn a_wait_is_ended_soon_after_the_timeout_wherever_it_begins() {
    for offset in (0..=2000).step_by(250).map(ms) {
        for through_port in [false, true] {
            for message in [Do::WaitForever, Do::WaitForeverAfter(Duration::ZERO)] {
                TestKit::run(1, async |kit| {
                    let ((child, a), slot) = (worker("a"), ActorSlot::new("a"));
                    kit.start(Tree::new("top").child(child.slot(&slot).hang_timeout(LIMIT)))
                        .await
                        .expect("it starts");
                    kit.advance(offset).await;
                    match through_port {
                        true => slot.port().tell(message).expect("it is up"),
                        false => a.tell(message).expect("there is room"),
                    }
                    assert_eq!(kit.recovered("top/a").await, 2);
                    let took = kit.elapsed() - offset;
                    assert!((LIMIT..=LIMIT * 5 / 4).contains(&took), "{took:?} after {offset:?}");
                    assert_eq!(kit.status("top/a").last_exit, Some(Exit::Hung(LIMIT)));
                });
            }
        }
    }
}

#[test]
fn hangs_are_found_by_default_and_the_mail_behind_them_is_handled() {
    TestKit::run(1, async |kit| {
        let (child, a) = worker("a");
        kit.start(Tree::new("top").child(child)).await.expect("it starts");
        a.tell(Do::WaitForever).expect("there is room");
        assert_eq!(a.ask(Do::Nothing).await, Ok(2));
        assert_eq!(kit.status("top/a").last_exit, Some(Exit::Hung(60 * SECOND)));
    });
}

#[test]
fn an_actor_that_is_idle_busy_or_progressing_does_not_hang() {
    let almost = Do::Wait(LIMIT - ms(1));
    for messages in [
        vec![],
        vec![Do::SpawnForever],
        vec![almost; 20],
        vec![Do::WaitWithProgress(100)],
        vec![Do::WaitInChain(100)],
    ] {
        for through_port in [false, true] {
            TestKit::run(1, async |kit| {
                let ((child, a), slot) = (worker("a"), ActorSlot::new("a"));
                kit.start(Tree::new("top").hang_timeout(LIMIT).child(child.slot(&slot)))
                    .await
                    .expect("it starts");
                for &message in &messages {
                    match through_port {
                        true => slot.port().tell(message).expect("it is up"),
                        false => a.tell(message).expect("there is room"),
                    }
                }
                kit.advance(600 * SECOND).await;
                assert_eq!(a.ask(Do::Nothing).await, Ok(1), "{messages:?}");
            });
        }
    }
}

#[test]
fn the_progress_of_one_actor_does_not_hide_the_hang_of_another() {
    TestKit::run(1, async |kit| {
        let ((first, a), (second, b)) = (worker("a"), worker("b"));
        kit.start(Tree::new("top").hang_timeout(LIMIT).child(first).child(second)).await.expect("it starts");
        a.tell(Do::WaitWithProgress(100)).expect("there is room");
        b.tell(Do::WaitForever).expect("there is room");
        kit.advance(2 * LIMIT).await;
        assert_eq!((kit.status("top/a").restarts, kit.status("top/b").restarts), (0, 1));
    });
}

/// A process that is stopped and continued sees its clock jump.
#[test]
fn a_jump_of_the_clock_is_not_a_hang() {
    TestKit::run(1, async |kit| {
        let (child, a) = worker("a");
        let app = kit.start(Tree::new("top").hang_timeout(LIMIT).start_timeout(LIMIT).child(child)).await;
        let hour = 3600 * SECOND;
        let slow = Child::prepared("slow", move |_| async move {
            tokio::time::sleep(hour + 2 * SECOND).await;
            Ok::<_, String>(new_worker(1))
        });
        let started = app.expect("it starts").root().start_child(slow);
        a.tell(Do::Wait(hour + 2 * SECOND)).expect("there is room");
        kit.settle().await;
        tokio::time::advance(hour).await;
        assert_eq!((a.ask(Do::Nothing).await, started.await), (Ok(1), Ok(1)));
    });
}

#[test]
fn timeouts_are_inherited_unless_a_child_has_its_own() {
    TestKit::run(1, async |kit| {
        let below = Tree::new("below")
            .child(worker("inherits").0)
            .child(worker("own").0.hang_timeout(2 * LIMIT))
            .child(worker("never").0.hang_timeout(Duration::MAX));
        kit.start(Tree::new("top").hang_timeout(LIMIT).child(below)).await.expect("it starts");
        kit.hang("top");
        kit.advance(600 * SECOND).await;
        let exits: Vec<_> =
            kit.status("top/below").children.into_iter().map(|child| child.last_exit).collect();
        assert_eq!(exits, [Some(Exit::Hung(LIMIT)), Some(Exit::Hung(2 * LIMIT)), None]);
    });
}

/// A child whose factory never returns in its generations up to `until`.
fn never_built(until: u64) -> Child<Worker> {
    Child::prepared("slow", move |actor| async move {
        if actor.generation <= until {
            pending::<()>().await;
        }
        Ok::<_, String>(new_worker(actor.generation))
    })
}

#[test]
fn a_factory_that_never_returns_is_tried_again_and_its_siblings_start() {
    for strategy in [Strategy::OneForOne, Strategy::OneForAll, Strategy::RestForOne] {
        TestKit::run(1, async |kit| {
            let (later, b) = worker("later");
            kit.start(Tree::new("top").strategy(strategy).child(never_built(1)).child(later))
                .await
                .expect("it starts");
            assert_eq!((b.ask(Do::Nothing).await, kit.elapsed()), (Ok(1), 60 * SECOND));
            let cause = Exit::StartFailed("the factory made no progress for 60s".into());
            assert_eq!(kit.status("top/slow").last_exit, Some(cause));
        });
    }
}

#[test]
fn a_factory_that_reports_progress_may_take_longer() {
    TestKit::run(1, async |kit| {
        let slow = Child::prepared("slow", |_| async {
            with_progress(100).await;
            Ok::<_, String>(new_worker(1))
        });
        kit.start(Tree::new("top").child(slow.start_timeout(LIMIT))).await.expect("it starts");
        assert_eq!(kit.status("top/slow").restarts, 0);
    });
}

/// Puts a child this many supervisors below the root.
fn nested(depth: usize, policy: &RestartPolicy, child: Child<Worker>) -> Tree {
    let innermost = Tree::new("t").policy(policy.clone()).child(child);
    (0..depth).fold(innermost, |below, _| Tree::new("t").policy(policy.clone()).child(below))
}

#[test]
fn a_start_that_never_succeeds_is_an_error_at_any_depth() {
    for depth in 0..3 {
        TestKit::run(1, async |kit| {
            let exit = kit.start(nested(depth, &RestartPolicy::default(), never_built(u64::MAX))).await;
            let text = exit.expect_err("the root gives up").to_string();
            assert!(text.ends_with("the factory made no progress for 60s"), "{text}");
        });
    }
}

#[test]
fn service_resumes_after_a_fault_at_any_level() {
    for path in ["t/t", "t/t/t", "t/t/t/a"] {
        for fault in [TestKit::panic, TestKit::hang] {
            TestKit::run(1, async |kit| {
                let (child, a) = worker("a");
                kit.start(nested(2, &RestartPolicy::default(), child)).await.expect("it starts");
                fault(kit, path);
                kit.settle().await;
                assert_eq!(a.ask(Do::Nothing).await, Ok(2), "{path}");
            });
        }
    }
}

#[test]
fn a_fault_that_no_supervisor_repairs_ends_run_until_with_an_error() {
    for path in ["t", "t/t", "t/t/t", "t/t/t/a"] {
        for (fault, cause) in
            [(TestKit::panic as fn(&TestKit, &str), "injected panic"), (TestKit::hang, "for 60s")]
        {
            TestKit::run(1, async |kit| {
                let app = kit.start(nested(2, &no_restarts(), worker("a").0)).await.expect("it starts");
                fault(kit, path);
                let exit = app.run_until(kit.advance(600 * SECOND)).await.expect_err("the root fails");
                assert!(exit.to_string().ends_with(cause), "{path}: {exit}");
                assert_eq!(kit.status("t/t/t/a").state, State::Stopped);
            });
        }
    }
}
