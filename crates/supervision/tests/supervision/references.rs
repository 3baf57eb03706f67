//! Tests what an address offers besides sending: vacant addresses, recipients and monitors.

use actix::prelude::*;
use actix_supervision::{Address, Child, TestKit, Tree};
use futures_util::StreamExt;

use crate::support::Journal;
use crate::worker::{Do, SECOND, noting_worker, worker};

/// Sends itself the next lower number, and panics.
struct Countdown(Address<Countdown>, Journal);

impl Actor for Countdown {
    type Context = Context<Self>;
}

#[derive(Message)]
#[rtype(result = "()")]
struct Count(u32);

impl Handler<Count> for Countdown {
    type Result = ();

    fn handle(&mut self, Count(number): Count, _: &mut Context<Self>) {
        self.1.note(number.to_string());
        if number > 0 {
            self.0.tell(Count(number - 1)).expect("there is room");
            panic!("on request");
        }
    }
}

#[test]
fn an_actor_has_its_own_address_across_restarts() {
    TestKit::run(1, async |kit| {
        let journal = Journal::new();
        let address = Address::vacant("countdown");
        address.tell(Count(3)).expect("it waits for its child");
        let own = address.clone();
        let notes = journal.clone();
        let child = Child::new("countdown", move |_| Countdown(own.clone(), notes.clone())).at(&address);
        let app = kit.start(Tree::new("top").child(child)).await.expect("it starts");
        kit.advance(SECOND).await;
        assert_eq!(journal.text(), "3 2 1 0");
        app.shutdown().await.expect("it stops");
        assert!(address.tell(Count(0)).is_err());
    });
}

#[test]
fn a_recipient_survives_restarts_and_ends_with_its_child() {
    TestKit::run(1, async |kit| {
        let journal = Journal::new();
        let (child, a) = noting_worker("a", &journal);
        let recipient: Recipient<Do> = a.recipient();
        let app = kit.start(Tree::new("top").child(child.capacity(2))).await.expect("it starts");
        recipient.do_send(Do::Wait(SECOND));
        (1..=5).for_each(|number| recipient.do_send(Do::Note(number)));
        recipient.do_send(Do::Panic);
        assert_eq!(recipient.send(Do::Note(6)).await, Ok(2));
        assert_eq!(journal.text(), "1 2 3 4 5 6");
        assert_eq!(a.metrics().peak, 2);

        app.shutdown().await.expect("it stops");
        assert_eq!(recipient.send(Do::Nothing).await, Err(MailboxError::Closed));
        assert!(!recipient.connected());
    });
}

#[test]
fn a_monitor_shows_one_child_until_it_has_ended() {
    TestKit::run(1, async |kit| {
        let (first, a) = worker("a");
        let (second, b) = worker("b");
        let monitor = a.monitor();
        let app = kit.start(Tree::new("top").child(first).child(second)).await.expect("it starts");
        b.tell(Do::Fail).expect("there is room");
        a.tell(Do::Fail).expect("there is room");
        kit.settle().await;
        app.shutdown().await.expect("it stops");
        let events: Vec<String> = monitor.map(|event| event.to_string()).collect().await;
        let expected = [
            "top/a#1 started",
            "top/a#1 failed: on request",
            "top/a#1 restarts in 0ns",
            "top/a#2 started",
            "top/a#2 stopped by its supervisor",
        ];
        assert_eq!(events, expected);
        assert_eq!(a.monitor().recv().await, None);
    });
}

#[test]
fn a_waiting_sender_is_behind_earlier_messages_of_a_recipient_and_ahead_of_later_ones() {
    TestKit::run(1, async |kit| {
        let journal = Journal::new();
        let (child, a) = noting_worker("a", &journal);
        let app = kit.start(Tree::new("top").child(child.capacity(1))).await.expect("it starts");
        let relay = |number| {
            a.recipient().do_send(Do::Note(number));
            a.recipient().do_send(Do::Wait(SECOND));
        };
        (1..=2).for_each(relay);
        let (sent, ()) = tokio::join!(biased; a.send(Do::Note(3)), async { (4..=5).for_each(relay) });
        sent.expect("it is open");
        app.shutdown().await.expect("it stops");
        assert_eq!(journal.text(), "1 2 3 4 5");
    });
}
