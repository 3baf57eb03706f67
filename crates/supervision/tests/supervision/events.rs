//! Tests the stream of events.

use actix_supervision::{Strategy, TestKit, Tree};
use futures_util::StreamExt;

use crate::support::fixed_delays;
use crate::worker::{Do, SECOND, worker};

#[test]
fn events_tell_the_story_of_a_tree() {
    TestKit::run(1, async |kit| {
        let (child, a) = worker("a");
        let policy = fixed_delays().delays(SECOND, SECOND, SECOND);
        let tree =
            Tree::new("top").strategy(Strategy::RestForOne).policy(policy).child(child).child(worker("b").0);
        let app = kit.start(tree).await.expect("it starts");
        let later = app.events();
        a.tell(Do::Fail).expect("there is room");
        kit.recovered("top/b").await;
        app.shutdown().await.expect("it stops");
        let events = kit.take_events();
        let expected = [
            "top/a#1 started",
            "top/b#1 started",
            "top#1 started",
            "top/a#1 failed: on request",
            "top/a#1 restarts in 1s",
            "top/b#1 stopped by its supervisor",
            "top/a#2 started",
            "top/b#2 started",
            "top/b#2 stopped by its supervisor",
            "top/a#2 stopped by its supervisor",
            "top#1 stopped by its supervisor",
        ];
        assert_eq!(Vec::from_iter(events.iter().map(ToString::to_string)), expected);
        assert_eq!(later.take(8).collect::<Vec<_>>().await, events[3..]);
    });
}

#[test]
fn a_slow_reader_learns_how_many_events_it_missed() {
    TestKit::run(1, async |kit| {
        let app = kit.start(Tree::new("top")).await.expect("it starts");
        let mut events = app.events();
        let start = async |number: u32| {
            app.root().start_child(worker(&number.to_string()).0).await.expect("it starts");
        };
        for number in 0..1030 {
            start(number).await;
        }
        assert_eq!(std::iter::from_fn(|| events.try_recv()).filter(|event| event.missed == 0).count(), 1024);
        start(1030).await;
        start(1031).await;
        assert_eq!(
            [events.recv().await, events.recv().await].map(|event| event.map(|e| e.missed)),
            [Some(6), Some(0)]
        );
    });
}
