//! Tests addresses: what a mailbox keeps, when it refuses, and draining.

use std::time::Duration;

use actix::prelude::*;
use actix_supervision::{
    AnyChild, Closed, Exit, Gone, NoAnswer, Place, Restart, Strategy, TellError, TestKit, Tree,
};
use tokio::task::spawn_local;
use tokio::time::timeout;

use crate::support::{Journal, fixed_delays, ms, no_restarts};
use crate::worker::{Do, SECOND, noting_worker, worker};

#[test]
fn messages_wait_for_the_start_and_survive_restarts() {
    TestKit::run(1, async |kit| {
        let journal = Journal::new();
        let (child, a) = noting_worker("a", &journal);
        for message in [Do::Note(1), Do::Panic, Do::Note(2), Do::Fail, Do::Stop, Do::Note(3)] {
            a.tell(message).expect("there is room");
        }
        kit.start(Tree::new("top").child(child)).await.expect("it starts");
        assert_eq!(a.ask(Do::Panic).await, Err(NoAnswer::Lost));
        assert_eq!(a.ask(Do::Nothing).await, Ok(5));
        assert_eq!(journal.text(), "1 2 3");
    });
}

#[test]
fn messages_survive_the_restart_of_a_group_and_of_a_supervisor() {
    TestKit::run(1, async |kit| {
        let ((first, a), (second, b)) = (worker("a"), worker("b"));
        let group = Tree::new("group").strategy(Strategy::OneForAll).policy(fixed_delays());
        let strict = Tree::new("strict").policy(no_restarts()).child(second);
        kit.start(Tree::new("top").child(group.child(first).child(strict))).await.expect("it starts");
        b.ask(Do::WaitForever).await.expect("it answers");
        a.tell(Do::Panic).expect("there is room");
        assert_eq!(b.ask(Do::Nothing).await, Ok(2), "its group restarted");
        b.tell(Do::Panic).expect("there is room");
        assert_eq!(b.ask(Do::Nothing).await, Ok(3), "its supervisor gave up");
    });
}

#[test]
fn a_full_mailbox_returns_the_message_and_makes_send_wait() {
    TestKit::run(1, async |kit| {
        let journal = Journal::new();
        let (child, a) = noting_worker("a", &journal);
        kit.start(Tree::new("top").child(child.capacity(2))).await.expect("it starts");
        a.ask(Do::Wait(SECOND)).await.expect("it answers");
        assert_eq!((a.tell(Do::Note(1)), a.tell(Do::Note(2))), (Ok(()), Ok(())));
        assert_eq!(a.clone().tell(Do::Note(3)), Err(TellError::Full(Do::Note(3))));
        assert!(timeout(ms(500), a.send(Do::Note(4))).await.is_err());
        let metrics = a.metrics();
        assert_eq!((metrics.capacity, metrics.queued, metrics.waiting_senders), (2, 2, 0));

        a.send(Do::Note(5)).await.expect("room is made");
        kit.settle().await;
        assert_eq!(journal.text(), "1 2 5");
        let metrics = kit.status("top/a").mailbox.expect("it has an address");
        assert_eq!((metrics.queued, metrics.peak, metrics.delivered, metrics.refused), (0, 2, 4, 1));
    });
}

#[test]
fn waiting_senders_take_turns() {
    TestKit::run(1, async |kit| {
        let journal = Journal::new();
        let (child, a) = noting_worker("a", &journal);
        (0..3).for_each(|_| a.tell(Do::Nothing).expect("there is room"));
        let child = child.capacity(3);
        for sender in 1..=3 {
            let a = a.clone();
            spawn_local(async move {
                for _ in 0..3 {
                    a.send(Do::Note(sender)).await.expect("it is open");
                }
            });
        }
        kit.settle().await;
        assert_eq!(a.metrics().waiting_senders, 3);
        kit.start(Tree::new("top").child(child)).await.expect("it starts");
        kit.settle().await;
        assert_eq!(journal.text(), "1 2 3 1 2 3 1 2 3");
    });
}

#[test]
fn a_dropped_request_is_withdrawn() {
    TestKit::run(1, async |kit| {
        let journal = Journal::new();
        let (child, a) = noting_worker("a", &journal);
        kit.start(Tree::new("top").child(child)).await.expect("it starts");
        a.tell(Do::Wait(SECOND)).expect("there is room");
        assert!(timeout(ms(10), a.ask(Do::Note(1))).await.is_err());
        a.ask(Do::Note(2)).await.expect("it answers");
        assert_eq!(journal.text(), "2");
    });
}

#[test]
fn a_child_that_ends_for_good_releases_all_senders() {
    TestKit::run(1, async |kit| {
        let (child, a) = worker("a");
        kit.start(Tree::new("top").child(child.capacity(1).restart(Restart::Temporary)))
            .await
            .expect("it starts");
        a.ask(Do::WaitForever).await.expect("it answers");
        let panic = async {
            kit.settle().await;
            kit.panic("top/a");
        };
        let (queued, first, second, ()) =
            tokio::join!(biased; a.ask(Do::Note(1)), a.send(Do::Note(2)), a.ask(Do::Note(3)), panic);
        assert_eq!(queued, Err(NoAnswer::Lost));
        assert_eq!((first, second), (Err(Closed(Do::Note(2))), Err(NoAnswer::Closed(Do::Note(3)))));
        assert_eq!(a.tell(Do::Note(4)).map_err(TellError::into_message), Err(Do::Note(4)));
        assert_eq!((a.up().await, a.is_up(), a.metrics().dropped), (Err(Gone), false, 1));
    });
}

#[test]
fn no_mailbox_stays_open_without_a_child() {
    TestKit::run(1, async |kit| {
        let closed = Err(TellError::Closed(Do::Nothing));
        let (child, forgotten) = worker("forgotten");
        drop(child);
        assert_eq!(forgotten.tell(Do::Nothing), closed);

        let ((first, deep), (second, dynamic), (third, fatal)) =
            (worker("deep"), worker("dynamic"), worker("fatal"));
        let below = Tree::new("below").child(first);
        let handle = below.handle();
        // Clones keep the children from being dropped.
        let (middle, second) = (AnyChild::from(Tree::new("middle").child(below)), AnyChild::from(second));
        let top = Tree::new("top").policy(no_restarts()).child(middle.clone()).child(third);
        kit.start(top).await.expect("it starts");
        handle.start_child(second.clone()).await.expect("it starts");
        kit.panic("top/middle/below");
        kit.recovered("top/middle/below").await;
        assert_eq!(dynamic.tell(Do::Nothing), closed, "it does not restart with its supervisor");
        assert_eq!(deep.ask(Do::Nothing).await, Ok(2));

        fatal.tell(Do::Panic).expect("there is room");
        kit.settle().await;
        assert_eq!((deep.tell(Do::Nothing), fatal.tell(Do::Nothing)), (closed, closed), "the root gave up");
    });
}

#[test]
fn a_stopped_child_that_is_started_again_keeps_its_address() {
    TestKit::run(1, async |kit| {
        let (child, a) = worker("a");
        let child = AnyChild::from(child);
        let app = kit.start(Tree::new("top").child(child.clone())).await.expect("it starts");
        assert_eq!(app.root().stop_child("a").await, Ok(Exit::Stopped));
        assert_eq!(a.ask(Do::Nothing).await, Err(NoAnswer::Closed(Do::Nothing)));
        app.root().start_child(child).await.expect("it starts");
        assert_eq!(a.ask(Do::Nothing).await, Ok(2));
    });
}

#[test]
fn up_waits_for_the_restart() {
    TestKit::run(1, async |kit| {
        let (child, a) = worker("a");
        assert!(!a.is_up());
        let policy = fixed_delays().delays(SECOND, SECOND, SECOND);
        kit.start(Tree::new("top").policy(policy).child(child)).await.expect("it starts");
        assert!(a.is_up());
        assert_eq!(a.ask(Do::Panic).await, Err(NoAnswer::Lost));
        assert!(!a.is_up());
        assert_eq!((a.up().await, kit.elapsed()), (Ok(()), SECOND));
    });
}

/// Shuts down a tree with a worker, two levels down, that has two slow messages waiting.
fn shut_down_with_mail(drain: bool, timeout: Duration) -> (String, Option<Exit>, u64) {
    TestKit::run(1, async |kit| {
        let journal = Journal::new();
        let (child, a) = noting_worker("a", &journal);
        let below = Tree::new("below").child(child.drain(drain).shutdown_timeout(timeout));
        let app = kit.start(Tree::new("top").child(below)).await.expect("it starts");
        for message in [Do::Wait(SECOND), Do::Note(1), Do::Wait(SECOND), Do::Note(2)] {
            a.tell(message).expect("there is room");
        }
        let late = async {
            kit.settle().await;
            a.tell(Do::Note(3))
        };
        assert_eq!(tokio::join!(app.shutdown(), late), (Ok(()), Err(TellError::Closed(Do::Note(3)))));
        (journal.text(), kit.status("top/below/a").last_exit, a.metrics().dropped)
    })
}

#[test]
fn a_shutdown_drains_mailboxes_within_the_timeout() {
    assert_eq!(shut_down_with_mail(true, 5 * SECOND), ("1 2".into(), Some(Exit::Stopped), 0));
    assert_eq!(shut_down_with_mail(true, ms(1500)), ("1".into(), Some(Exit::Killed), 1));
    assert_eq!(shut_down_with_mail(false, 5 * SECOND), ("".into(), Some(Exit::Stopped), 3));
}

#[test]
fn a_flooded_actor_lets_others_run() {
    TestKit::run(1, async |kit| {
        let journal = Journal::new();
        let ((first, a), (second, b)) = (noting_worker("a", &journal), noting_worker("b", &journal));
        kit.start(Tree::new("top").child(first).child(second)).await.expect("it starts");
        kit.settle().await;
        (0..1000).for_each(|_| a.tell(Do::Note(1)).expect("there is room"));
        b.tell(Do::Note(2)).expect("there is room");
        kit.settle().await;
        let notes = journal.take();
        assert_eq!((notes.len(), notes.iter().position(|note| note == "2")), (1001, Some(128)));
    });
}

/// Uses real time and real threads.
#[test]
fn senders_on_many_threads_lose_no_message_and_keep_their_order() {
    const EACH: u64 = 2000;
    System::new().block_on(async {
        let (journal, arbiter) = (Journal::new(), Arbiter::new());
        let (child, a) = noting_worker("a", &journal);
        let child = child.capacity(3).shutdown_timeout(Duration::MAX);
        let app = Tree::new("top")
            .place(Place::On(arbiter.handle()))
            .child(child)
            .start()
            .await
            .expect("it starts");
        let senders = [0, 1, 2].map(|sender| {
            let a = a.clone();
            std::thread::spawn(move || {
                System::new().block_on(async {
                    for number in 0..EACH {
                        a.send(Do::Note(sender * EACH + number)).await.expect("it is open");
                    }
                });
            })
        });
        senders.into_iter().for_each(|sender| sender.join().expect("it does not panic"));
        app.shutdown().await.expect("it stops");
        let mut notes: Vec<u64> = journal.take().iter().map(|note| note.parse().expect("a number")).collect();
        notes.sort_by_key(|note| note / EACH);
        assert_eq!(notes, Vec::from_iter(0..3 * EACH));
        assert!(a.metrics().peak <= 3);
        arbiter.stop();
    });
}
