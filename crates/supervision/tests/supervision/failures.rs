//! Tests failures without a panic, supervised futures, and the options of supervisors at every level.

use std::future::pending;
use std::sync::{Arc, Mutex};

use actix::prelude::*;
use actix_supervision::{Child, Exit, Place, Restart, State, TestKit, Tree};

use crate::support::no_restarts;
use crate::worker::{Do, SECOND, new_worker, with_progress, worker};

#[test]
fn an_actor_fails_after_it_has_answered() {
    for (before, fault) in
        [(Do::Nothing, Do::Fail), (Do::BecomeStubborn, Do::Fail), (Do::Nothing, Do::CancelAndFail)]
    {
        TestKit::run(1, async |kit| {
            let ((child, a), (other, b)) = (worker("a"), worker("b"));
            kit.start(Tree::new("top").child(child.restart(Restart::Transient)).child(other))
                .await
                .expect("it starts");
            a.tell(before).expect("there is room");
            assert_eq!(tokio::join!(biased; a.ask(fault), a.ask(Do::Nothing)), (Ok(1), Ok(2)));
            assert_eq!(kit.status("top/a").last_exit, Some(Exit::Failed("on request".into())));
            b.tell(Do::Stop).expect("there is room");
            kit.settle().await;
            assert_eq!(
                kit.status("top/b").last_exit,
                Some(Exit::Normal),
                "the error does not pass to another actor"
            );
        });
    }
}

#[test]
fn a_future_is_restarted_until_it_succeeds() {
    TestKit::run(1, async |kit| {
        let job = Child::future("job", |actor| {
            let generation = actor.generation;
            async move {
                tokio::time::sleep(600 * SECOND).await;
                assert_ne!(generation, 1);
                if generation == 2 { Err("no connection") } else { Ok(()) }
            }
        });
        kit.start(Tree::new("top").child(job)).await.expect("it starts");
        assert_eq!(kit.recovered("top/job").await, 2);
        assert!(matches!(kit.status("top/job").last_exit, Some(Exit::Panicked(_))));
        assert_eq!(kit.recovered("top/job").await, 3);
        assert_eq!(kit.status("top/job").last_exit, Some(Exit::Failed("no connection".into())));
        kit.advance(3600 * SECOND).await;
        let status = kit.status("top/job");
        assert_eq!(
            (status.state, status.generation, status.last_exit),
            (State::Stopped, 3, Some(Exit::Normal))
        );
    });
}

#[test]
fn a_future_with_a_hang_timeout_must_report_progress() {
    TestKit::run(1, async |kit| {
        let job = Child::future("job", |_| async {
            with_progress(100).await;
            pending::<Result<(), String>>().await
        });
        let app = kit.start(Tree::new("top").child(job.hang_timeout(4 * SECOND))).await.expect("it starts");
        kit.advance(103 * SECOND).await;
        assert_eq!(kit.status("top/job").last_exit, None);
        kit.advance(3 * SECOND).await;
        assert_eq!(kit.status("top/job").last_exit, Some(Exit::Hung(4 * SECOND)));
        assert_eq!(app.run_until(async {}).await, Ok(()));
        assert_eq!(kit.status("top/job").last_exit, Some(Exit::Stopped));
    });
}

#[test]
fn on_give_up_is_called_below_the_root_too() {
    TestKit::run(1, async |kit| {
        let ((child, a), exits) = (worker("a"), Arc::new(Mutex::new(Vec::new())));
        let noted = exits.clone();
        let below = Tree::new("below").policy(no_restarts()).child(child);
        let below = below.on_give_up(move |exit| noted.lock().unwrap().push(exit.clone()));
        let app = kit.start(Tree::new("top").child(below)).await.expect("it starts");
        a.tell(Do::Fail).expect("there is room");
        assert_eq!(a.ask(Do::Nothing).await, Ok(2));
        app.shutdown().await.expect("it stops");
        assert_eq!(*exits.lock().unwrap(), [Exit::GaveUp("failed: on request".into())]);
    });
}

#[test]
fn a_root_runs_in_its_place() {
    System::new().block_on(async {
        let (arbiter, here) = (Arbiter::new(), std::thread::current().id());
        let child = Child::new("a", move |_| new_worker(u64::from(std::thread::current().id() != here)));
        let a = child.address();
        let app = Tree::new("top")
            .place(Place::On(arbiter.handle()))
            .child(child)
            .start()
            .await
            .expect("it starts");
        assert_eq!(a.ask(Do::Nothing).await, Ok(1), "it was built on another thread");
        arbiter.stop();
        assert!(app.run_until(pending::<()>()).await.is_err());
    });
}
