//! Tests drains that meet bad messages, and mailboxes that several children share.

use actix_supervision::{Child, ChildError, Exit, Strategy, TestKit, Tree};
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::support::{Journal, ms};
use crate::worker::{Do, SECOND, new_worker, noting_worker, worker};

#[test]
fn a_bad_message_costs_only_itself_whenever_the_stop_comes() {
    for strategy in [Strategy::OneForOne, Strategy::OneForAll, Strategy::RestForOne] {
        for (turns, whole_tree) in (0..8).flat_map(|turns| [(turns, true), (turns, false)]) {
            TestKit::run(1, async |kit| {
                let journal = Journal::new();
                let (child, a) = noting_worker("a", &journal);
                let (later, b) = worker("b");
                let tree =
                    Tree::new("top").strategy(strategy).child(child.tolerate_bad_messages()).child(later);
                let app = kit.start(tree).await.expect("it starts");
                b.tell(Do::Wait(SECOND)).expect("there is room");
                for number in 0..1002 {
                    let message = if number % 700 == 300 { Do::Panic } else { Do::Note(number) };
                    a.tell(message).expect("there is room");
                }
                for _ in 0..turns {
                    yield_now().await;
                }
                if whole_tree {
                    app.shutdown().await.expect("it stops");
                } else {
                    assert_eq!(app.root().stop_child("a").await, Ok(Exit::Stopped));
                }
                assert_eq!((journal.take().len(), a.metrics().panicked, a.metrics().dropped), (1000, 2, 0));
            });
        }
    }
}

#[test]
fn restarts_do_not_extend_the_shutdown_timeout() {
    TestKit::run(1, async |kit| {
        let (child, a) = worker("a");
        let child = child.tolerate_bad_messages().shutdown_timeout(ms(1500));
        let app = kit.start(Tree::new("top").child(child)).await.expect("it starts");
        let mut monitor = a.monitor();
        for message in [Do::Wait(SECOND), Do::Fail].repeat(10) {
            a.tell(message).expect("there is room");
        }
        app.shutdown().await.expect("it stops");
        assert_eq!(a.metrics().dropped, 17);
        let events = Vec::from_iter(std::iter::from_fn(|| Some(monitor.try_recv()?.to_string())));
        assert_eq!(
            events,
            ["top/a#1 failed: on request", "top/a#1 restarts in 0ns", "top/a#2 started", "top/a#2 killed"]
        );
    });
}

#[test]
fn a_drain_waits_for_a_factory_and_ends_if_that_fails() {
    TestKit::run(1, async |kit| {
        let child = Child::prepared("a", |actor| async move {
            sleep(SECOND).await;
            if actor.generation < 3 { Ok(new_worker(actor.generation)) } else { Err("no connection") }
        });
        let a = child.address();
        let app = kit.start(Tree::new("top").child(child.tolerate_bad_messages())).await.expect("it starts");
        for message in [Do::Fail, Do::Nothing].repeat(2) {
            a.tell(message).expect("there is room");
        }
        kit.settle().await;
        app.shutdown().await.expect("it stops");
        assert_eq!((a.metrics().delivered, a.metrics().dropped, kit.status("top/a").generation), (3, 1, 3));
    });
}

#[test]
fn only_the_last_worker_closes_the_mailbox_of_a_pool() {
    TestKit::run(1, async |kit| {
        let (child, pool) = worker("pool");
        let recipient = pool.recipient();
        let app = kit.start(child.pool(2)).await.expect("it starts");
        (0..20).for_each(|_| recipient.do_send(Do::Wait(ms(100))));
        assert_eq!(app.root().stop_child("2").await, Ok(Exit::Stopped));
        assert!(pool.metrics().queued > 10, "the backlog is left to the other worker");
        assert!(pool.is_up() && recipient.connected());
        pool.tell(Do::Nothing).expect("it is open");
        assert_eq!(app.root().stop_child("1").await, Ok(Exit::Stopped));
        assert_eq!((pool.metrics().delivered, pool.metrics().dropped), (21, 0));
        assert!(pool.tell(Do::Nothing).is_err() && !recipient.connected());
    });
}

#[test]
fn all_workers_take_part_in_the_drain_of_a_pool() {
    TestKit::run(1, async |kit| {
        let (child, pool) = worker("pool");
        let app = kit.start(Tree::new("top").child(child.pool(4))).await.expect("it starts");
        (0..16).for_each(|_| pool.tell(Do::Wait(SECOND)).expect("there is room"));
        app.shutdown().await.expect("it stops");
        assert!(kit.status("top/pool").children.iter().all(|worker| worker.last_exit == Some(Exit::Stopped)));
        assert_eq!(pool.metrics().dropped, 0);
    });
}

#[test]
fn other_children_at_an_address_do_not_disturb_the_running_one() {
    TestKit::run(1, async |kit| {
        let (child, a) = worker("a");
        let at_a = |name| Child::new(name, |_| new_worker(7)).at(&a).capacity(1);
        let app = kit.start(Tree::new("top").child(child)).await.expect("it starts");
        assert_eq!(app.root().start_child(at_a("a")).await, Err(ChildError::Duplicate("a".into())));
        assert_eq!(app.root().start_child(at_a("")).await, Err(ChildError::BadName("".into())));
        drop(at_a("unused"));
        assert_eq!((a.ask(Do::Nothing).await, a.metrics().capacity), (Ok(1), 1024));

        let recipient = a.recipient();
        app.root().start_child(at_a("successor")).await.expect("it starts");
        app.root().stop_child("a").await.expect("it stops");
        assert_eq!((recipient.send(Do::Nothing).await, a.metrics().capacity), (Ok(7), 1));

        app.root().stop_child("successor").await.expect("it stops");
        app.root().start_child(at_a("a")).await.expect("it starts");
        assert!(!recipient.connected());
        assert_eq!(a.recipient().send(Do::Nothing).await, Ok(7));
    });
}

#[test]
fn messages_outlive_an_address_that_is_dropped_before_the_start() {
    TestKit::run(1, async |kit| {
        let journal = Journal::new();
        let (child, a) = noting_worker("a", &journal);
        a.tell(Do::Note(1)).expect("there is room");
        drop(a);
        let app = kit.start(Tree::new("top").child(child)).await.expect("it starts");
        app.shutdown().await.expect("it stops");
        assert_eq!(journal.text(), "1");
    });
}
