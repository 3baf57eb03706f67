//! Tests of subscriptions, with a real store.

use proptest::prelude::*;

use super::*;
use crate::kv::Excerpt;
use crate::kv::op::{Command, Event, Op};
use crate::watch::tests::{Rig, bounds};

const SUBSCRIBER: u64 = 7;

#[derive(Clone, Debug)]
enum Action {
    Put(String),
    Delete(String),
    Compact,
    Match,
    Poll,
    /// Takes the results of the reads, with or without room for their events.
    Read(bool),
    Resume,
    Ask,
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        5 => "[a-c]{1,3}".prop_map(Action::Put),
        1 => "[a-c]{0,1}".prop_map(Action::Delete),
        1 => Just(Action::Compact),
        3 => Just(Action::Match),
        3 => Just(Action::Poll),
        3 => any::<bool>().prop_map(Action::Read),
        1 => Just(Action::Resume),
        1 => Just(Action::Ask),
    ]
}

/// A subscriber, and a store that is never compacted to compare with.
struct Client {
    rig: Rig<WatchId>,
    whole: Rig,
    subscriptions: Subscriptions,
    watches: Vec<(Changes, Vec<Event>)>,
    is_paused: bool,
    asked: Option<Revision>,
}

impl Client {
    fn expected(&self, changes: &Changes, upto: Revision) -> Vec<Event> {
        let read = Excerpt { changes: Changes { max_bytes: 0, ..changes.clone() }, found: None };
        let (events, _) = self.whole.read(&read).expect("it is never compacted");
        events.into_iter().filter(|event| event.revision() <= upto).collect()
    }

    fn write(&mut self, op: Op) {
        self.whole.apply(Command::Do(op.clone()));
        self.rig.apply(Command::Do(op));
    }

    fn read(&mut self, has_room: bool) {
        for (read, ids) in self.rig.watchers.take_reads() {
            let (events, to) = self.rig.read(&read).expect("no compaction overtakes a watcher");
            for id in ids {
                let (span, polls) = ((read.changes.after, to), &mut self.rig.watchers);
                let sent = match self.subscriptions.settle(id, span, !events.is_empty(), has_room) {
                    Step::Nothing => Vec::new(),
                    Step::Send(upto) => {
                        events.iter().filter(|event| event.revision() <= upto).cloned().collect()
                    }
                    Step::Large(revision) => {
                        self.subscriptions.poll(id, revision, polls);
                        self.expected(
                            &Changes { after: revision - 1, skip: 0, ..read.changes.clone() },
                            revision,
                        )
                    }
                };
                self.watches[id.1 as usize].1.extend(sent);
            }
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Put(key) => self.write(Op::put(key, "v")),
            Action::Delete(prefix) => self.write(Op::delete_prefix(prefix)),
            Action::Compact => self.rig.apply(Command::Compact { below: self.rig.revision() }),
            Action::Match => self.rig.watchers.step(&self.rig.copies),
            Action::Poll => self.subscriptions.poll_settled(&mut self.rig.watchers),
            Action::Read(has_room) => self.read(has_room),
            Action::Resume if std::mem::take(&mut self.is_paused) => {
                self.subscriptions.resume(SUBSCRIBER, &mut self.rig.watchers);
            }
            Action::Ask if self.asked.is_none() => {
                self.asked = Some(self.rig.revision());
                self.subscriptions.ask_for_progress(SUBSCRIBER, self.rig.revision(), 0);
            }
            Action::Resume | Action::Ask => {}
        }
        self.subscriptions.step(&mut self.rig.watchers);
        for (_, notice) in self.subscriptions.take_notices() {
            let Notice::Progress { revision, .. } = notice else {
                self.is_paused = true;
                continue;
            };
            assert!(revision >= self.asked.take().expect("it has asked"));
            self.assert_has_exactly(revision);
        }
        // Only the watchers decide which copies stay.
        let needed = self.rig.watchers.needed().min(self.subscriptions.needed());
        self.rig.copies.take_unused(crate::watch::copies::GRACE, || needed);
    }

    fn assert_has_exactly(&self, upto: Revision) {
        for (changes, events) in &self.watches {
            assert_eq!(*events, self.expected(changes, upto), "up to {upto}");
        }
    }
}

proptest! {
    #[test]
    fn each_watcher_gets_its_events_whatever_is_compacted_and_progress_claims_exactly_those(
        watches in prop::collection::vec((bounds(), prop_oneof![Just(0), Just(100)]), 4),
        copies in 1..3_usize,
        actions in prop::collection::vec(action(), 0..120),
    ) {
        let (rig, whole, subscriptions) = (Rig::new(), Rig::new(), Subscriptions::default());
        let mut client = Client { rig, whole, subscriptions, watches: Vec::new(), is_paused: false, asked: None };
        client.subscriptions.open(SUBSCRIBER);
        for (number, ((start, end), max_bytes)) in (0..).zip(watches.into_iter().flat_map(|it| vec![it; copies])) {
            let after = client.rig.revision();
            let changes = Changes { start, end, after, previous: true, max_bytes, ..Changes::default() };
            client.subscriptions.start((SUBSCRIBER, number), changes.clone(), 0, false, &mut client.rig.watchers);
            client.watches.push((changes, Vec::new()));
        }
        actions.into_iter().for_each(|action| client.act(action));
        // An earlier report may be unfinished.
        for _ in 0..2 {
            client.act(Action::Ask);
            for _ in 0..1000 {
                if client.asked.is_some() {
                    let round = [Action::Resume, Action::Match, Action::Read(true), Action::Poll];
                    round.into_iter().for_each(|it| client.act(it));
                }
            }
            prop_assert_eq!(client.asked, None);
        }
        client.assert_has_exactly(client.rig.revision());
        client.subscriptions.close(SUBSCRIBER);
        client.subscriptions.step(&mut client.rig.watchers);
        prop_assert_eq!((client.rig.watchers.waiting(), client.subscriptions.needed()), (0, Revision::MAX));
    }
}

#[test]
fn identical_watchers_share_their_entries_and_end_one_by_one() {
    const COUNT: u64 = 100_000;
    let mut rig = Rig::<WatchId>::new();
    let mut subscriptions = Subscriptions::default();
    subscriptions.open(SUBSCRIBER);
    let (start, end) = ("a".into(), "b".into());
    let changes = Changes {
        start,
        end,
        after: rig.revision(),
        skip: 0,
        previous: false,
        max_bytes: 0,
        ..Changes::default()
    };
    let ids = || (0..COUNT).map(|number| (SUBSCRIBER, number));
    ids().for_each(|id| subscriptions.start(id, changes.clone(), 0, false, &mut rig.watchers));
    assert_eq!(rig.watchers.polls.len(), COUNT as usize / crate::watch::MAX_SHARING);

    // Some entries lose all their callers, and others their first or their last.
    let (cancelled, kept): (Vec<_>, Vec<_>) = ids().partition(|(_, number)| number % 101 < 70);
    cancelled.into_iter().for_each(|id| subscriptions.cancel(id, &mut rig.watchers));
    assert_eq!(rig.watchers.waiting(), kept.len());

    let put = |rig: &mut Rig<WatchId>, key: &str| {
        rig.put(key);
        while rig.watchers.has_work() {
            rig.watchers.step(&rig.copies);
        }
    };
    put(&mut rig, "other");
    assert!(subscriptions.cursors(SUBSCRIBER, &rig.watchers).iter().all(|(_, at)| *at == rig.revision()));
    put(&mut rig, "a");
    assert!(rig.watchers.take_reads().flat_map(|(_, ids)| ids).eq(kept));
    assert_eq!((rig.watchers.waiting(), rig.watchers.polls.len()), (0, 0));
}
