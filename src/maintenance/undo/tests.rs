//! Compares undo with a model that keeps every state of every key. Runs on one node in virtual time.

mod archived;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use tokio::time::sleep;

use super::*;
use crate::logic::kv::op::{Lifetime, Op, Range};
use crate::sim::cluster::{Cluster, ClusterOptions};
use crate::sim::simulate;

const KEYS: [&str; 6] = ["a/1", "a/2", "a/3", "a/4", "a/m/{a/m}/head", "b/1"];
const USERS: [&str; 2] = ["ann", "bob"];

/// Patterns, and the indexes of the keys that they select. Without any, the range of the request is `a/`.
const PATTERNS: [(&[&str], &[usize]); 5] = [
    (&[], &[0, 1, 2, 3, 4]),
    (&["a/2", "a/*", "a/*3"], &[0, 1, 2, 3, 4]),
    (&["b/*", "a/3*", "a/1"], &[0, 2, 5]),
    (&["*/1", "a/4"], &[0, 3, 5]),
    (&["a/1", "a/2", "a/3"], &[0, 1, 2]),
];

/// The time between two acts (steps of a scenario), so that a selection by time covers whole acts.
const ACT_MS: u64 = 10_000;
/// The TTLs in use. Both expire halfway between two acts.
const TTLS_MS: [u64; 2] = [ACT_MS * 5 / 2, ACT_MS * 2001 / 2];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Life {
    Forever,
    /// An index of [`TTLS_MS`].
    Ttl(usize),
    Leased,
}

#[derive(Clone, Debug)]
enum Act {
    /// A transaction of a user that puts or deletes keys.
    Write(usize, BTreeMap<usize, Option<(u8, Life)>>),
    DeletePrefix(usize),
    /// Compacts the histories of the shards whose bits are set.
    Compact(u8),
}

/// How the selection specifies its first change.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Naming {
    Time,
    /// By the revisions that the histories still show, as the manual advises.
    Revisions,
    /// Not at all, as with only `--by`.
    Open,
    /// As the last change of this key.
    Last(usize),
}

/// A value, and the number of the act before which it expires.
#[derive(Clone, Copy, Debug, PartialEq)]
struct State {
    value: u8,
    life: Life,
    ends_before: Option<usize>,
}

impl State {
    /// Returns the state as [`state_of`] does.
    fn as_read(self) -> (u8, bool, Option<usize>) {
        (self.value, self.life == Life::Leased, self.ends_before)
    }
}

/// Reads the value of a key in the act `now`, whether it has a lease, and the act before which it expires.
async fn state_of(client: &Client, key: &'static str, now: usize) -> Option<(u8, bool, Option<usize>)> {
    client.get(key).await.expect("it is read").map(|record| {
        let left = if let Lifetime::Ttl(ms) = record.lifetime { Some(ms.div_ceil(ACT_MS)) } else { None };
        let is_leased = matches!(record.lifetime, Lifetime::Lease(_));
        (record.value[0], is_leased, left.map(|left| now + left as usize))
    })
}

fn pattern(text: &&'static str) -> Pattern {
    Pattern::new(text.split('*').map(Bytes::from).collect())
}

/// Selects the changes below `a/` from the act at one time to the act at another.
fn selection_of(
    since_ms: u64,
    until_ms: Option<u64>,
    by: Option<usize>,
    patterns: &[&'static str],
) -> Selection {
    let Range { start, end, .. } = Range::prefix("a/");
    let request = Audit {
        start,
        end,
        since_ms: Some(since_ms - 1000),
        until_ms: until_ms.map(|until_ms| until_ms + 1000),
        by: by.map(|by| USERS[by].to_owned()),
        max_bytes: 300,
        ..Audit::default()
    };
    Selection { request, patterns: patterns.iter().map(pattern).collect(), ..Selection::default() }
}

/// A change of a key: the number of the act, its user unless it is an expiry, and the new state.
type Noted = (usize, Option<usize>, Option<State>);

#[derive(Default)]
struct Model {
    changes: [Vec<Noted>; KEYS.len()],
}

impl Model {
    fn state(&self, key: usize) -> Option<State> {
        self.changes[key].last().and_then(|(.., state)| *state)
    }

    fn set(&mut self, key: usize, act: usize, user: Option<usize>, state: Option<State>) {
        if state.or(self.state(key)).is_some() {
            self.changes[key].push((act, user, state));
        }
    }

    fn begin(&mut self, act: usize) {
        for key in 0..KEYS.len() {
            if self.state(key).is_some_and(|state| state.ends_before == Some(act)) {
                self.set(key, act - 1, None, None);
            }
        }
    }

    fn apply(&mut self, number: usize, act: &Act) {
        match act {
            Act::Write(user, writes) => {
                for (key, write) in writes {
                    let state = write.map(|(value, life)| {
                        let ttl_ms = if let Life::Ttl(index) = life { Some(TTLS_MS[index]) } else { None };
                        State {
                            value,
                            life,
                            ends_before: ttl_ms.map(|ttl_ms| number + ttl_ms.div_ceil(ACT_MS) as usize),
                        }
                    });
                    self.set(*key, number, Some(*user), state);
                }
            }
            Act::DeletePrefix(user) => {
                (0..KEYS.len() - 1).for_each(|key| self.set(key, number, Some(*user), None))
            }
            Act::Compact(_) => {}
        }
    }

    /// Returns the acts of a key's last effective change (one that is not a repeat) and of the change before it.
    fn last_effect(&self, key: usize) -> (usize, usize) {
        let written =
            |state: &Option<State>| state.map(|it| (it.value, it.life)).filter(|it| it.1 != Life::Leased);
        let mut changes = &self.changes[key][..];
        while let [.., (.., earlier), (.., state)] = changes
            && written(state).is_some_and(|it| Some(it) == written(earlier))
        {
            changes = &changes[..changes.len() - 1];
        }
        let act = |back: usize| changes.iter().rev().nth(back).map(|(act, ..)| *act);
        (act(0).unwrap_or(0), act(1).or(act(0)).unwrap_or(0))
    }

    /// Returns the state of a key after an undo in the act `now`.
    fn undone(&self, key: usize, now: usize, is_selected: impl Fn(usize, usize) -> bool) -> Option<State> {
        let present = self.state(key);
        let mut changes = &self.changes[key][..];
        while let [earlier @ .., (act, Some(user), _)] = changes
            && is_selected(*act, *user)
        {
            changes = earlier;
        }
        let wanted = changes.last().and_then(|(.., state)| *state);
        let is_leased = [present, wanted].iter().flatten().any(|state| state.life == Life::Leased);
        if is_leased || key == 4 {
            present
        } else {
            wanted.filter(|it| it.ends_before.is_none_or(|end| end > now))
        }
    }
}

fn act() -> impl Strategy<Value = Act> {
    let life =
        prop_oneof![6 => Just(Life::Forever), 2 => (0..2usize).prop_map(Life::Ttl), 1 => Just(Life::Leased)];
    let writes =
        prop::collection::btree_map(0..KEYS.len(), prop::option::weighted(0.7, (0..2u8, life)), 1..4);
    prop_oneof![
        30 => (0..2usize, writes).prop_map(|(user, writes)| Act::Write(user, writes)),
        4 => (0..2usize).prop_map(Act::DeletePrefix),
        4 => (1..8u8).prop_map(Act::Compact),
    ]
}

fn has(bits: u8, shard: ShardId) -> bool {
    bits & (1 << (shard.0 - 1)) != 0
}

/// Returns the revisions of the selected changes that the histories show, and the time of the first.
async fn shown(client: &Client, selection: &Selection) -> (BTreeMap<ShardId, Revisions>, Option<u64>) {
    let mut revisions = BTreeMap::new();
    let mut times_ms = Vec::new();
    for mut reader in selection.readers(client).await.expect("the shards").0.into_values().flatten() {
        while let Some(page) = reader.next().await.expect("it is read") {
            for entry in page.entries.iter().filter(|entry| selection.selects(&entry.event.record.key)) {
                let Some(label) = entry.label.as_ref().filter(|label| !label.is_expiry) else { continue };
                let at = entry.event.revision();
                let all = revisions.entry(reader.shard).or_insert(Revisions { min: at, max: at });
                *all = Revisions { min: all.min.min(at), max: all.max.max(at) };
                times_ms.push(label.unix_ms);
            }
        }
    }
    (revisions, times_ms.into_iter().min())
}

async fn perform(clients: &[Client], act: &Act) {
    match act {
        Act::Write(user, writes) => {
            let client = &clients[*user];
            let mut ops = Vec::new();
            for (key, write) in writes {
                let key = Bytes::from(KEYS[*key]);
                let lifetime = match write {
                    Some((_, Life::Leased)) => {
                        let lease = client.grant_lease_for(&key, Duration::from_secs(3600)).await;
                        Lifetime::Lease(lease.expect("a lease").id)
                    }
                    Some((_, Life::Ttl(index))) => Lifetime::Ttl(TTLS_MS[*index]),
                    _ => Lifetime::Forever,
                };
                ops.push(match write {
                    Some((value, _)) => Op::Put { key, value: vec![*value].into(), lifetime },
                    None => Op::Delete { key },
                });
            }
            client.batch(ops).await.expect("it is written");
        }
        Act::DeletePrefix(user) => drop(clients[*user].delete_prefix("a/").await.expect("they are deleted")),
        Act::Compact(bits) => {
            for shard in clients[0].sharding().await.expect("the shards").all().filter(|it| has(*bits, *it)) {
                let client = clients[0].with_shard(shard);
                let revision = client.read(Op::LoadStatus).await.expect("it is read").revision;
                client.compact(revision).await.expect("it is compacted");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    /// The `late` acts happen between the plan and its writes. The undo must be complete, or report that it may not be.
    #[test]
    fn an_undo_gives_the_state_of_the_model(
        acts in prop::collection::vec(act(), 1..16),
        late in prop::collection::vec(act().prop_filter("a write", |act| !matches!(act, Act::Compact(_))), 0..3),
        since in 0..8usize,
        naming in prop_oneof![
            3 => Just(Naming::Time),
            4 => Just(Naming::Revisions),
            1 => Just(Naming::Open),
            2 => (0..4usize).prop_map(Naming::Last),
        ],
        (patterns, selected) in prop::sample::select(PATTERNS.to_vec()),
        until in prop::option::weighted(0.3, 0..16usize),
        by in prop::option::of(0..2usize),
        shards in prop::sample::select(vec![1, 3, 3]),
        max_txn_ops in prop::sample::select(vec![4, 1024]),
    ) {
        simulate(async || {
            let mut options = ClusterOptions::new(1, 1);
            options.config.cluster.shards = shards;
            options.config.limits.max_txn_ops = max_txn_ops;
            let cluster = Cluster::start(options);
            let mut clients = Vec::new();
            for user in USERS {
                clients.push(cluster.client(user, |_| {}).await.expect("a client"));
            }
            sleep(Duration::from_secs(5)).await;
            let start = tokio::time::Instant::now();
            let time_of = |act: usize| (act as u64 + 1) * ACT_MS;
            cluster.machine(cluster.nodes()[0]).set_wall_clock(Duration::from_millis(time_of(0)));
            let mut model = Model::default();
            let begin = async |model: &mut Model, act: usize| {
                tokio::time::sleep_until(start + Duration::from_millis(time_of(act) - time_of(0))).await;
                model.begin(act);
            };
            for (number, act) in acts.iter().enumerate() {
                begin(&mut model, number).await;
                perform(&clients, act).await;
                model.apply(number, act);
            }

            let now = acts.len();
            begin(&mut model, now).await;
            let mut selection = selection_of(time_of(since), until.map(time_of), by, patterns);
            let (mut since, mut until, mut by, mut selected) = (since, until, by, selected.to_vec());

            // A compaction loses every change of its shard before it.
            let sharding = clients[0].sharding().await.expect("the shards");
            let shard_of = |key: usize| sharding.shard_of(KEYS[key].as_bytes());
            let has_lost = |key: usize, since: usize| {
                let is_compaction = |act: &Act| matches!(act, Act::Compact(bits) if has(*bits, shard_of(key)));
                let compacted = acts.iter().rposition(is_compaction).unwrap_or(0);
                model.changes[key].iter().any(|(act, ..)| (since..compacted).contains(act))
            };
            match naming {
                Naming::Time => {}
                Naming::Revisions => {
                    let (revisions, Some(first_ms)) = shown(&clients[0], &selection).await else { return };
                    selection.revisions = revisions;
                    (selection.request.since_ms, selection.request.until_ms) = (None, None);
                    since = (first_ms / ACT_MS) as usize - 1;
                }
                Naming::Open => (selection.request.since_ms, since) = (None, 0),
                Naming::Last(key) => {
                    let (effect, earlier) = model.last_effect(key);
                    let of_key = Selection { patterns: vec![pattern(&KEYS[key])], ..Selection::default() };
                    let last = last_change(&clients[0], &of_key).await.expect("it is read");
                    if model.changes[key].is_empty() || has_lost(key, earlier) {
                        return;
                    }
                    selection = last.expect("the key has changed");
                    (since, until, by, selected) = (effect, None, None, vec![key]);
                }
            }
            let has_shard_lost = |shard| (0..KEYS.len()).any(|key| shard_of(key) == shard && has_lost(key, since));
            let mut plan = match from_history(&clients[0], &selection, &|_| {}).await {
                Err(UndoError::TimeLost { shard, .. }) if has_shard_lost(shard) => return,
                planned => planned.expect("the history reaches back"),
            };
            assert!(plan.gaps.iter().all(|gap| has_shard_lost(gap.shard)), "a false alarm: {:?}", plan.gaps);
            if naming == Naming::Time {
                assert!(!selected.iter().any(|key| has_lost(*key, since)), "a part would be undone");
            }
            if !plan.gaps.is_empty() {
                return;
            }

            let is_selected = |act, user| {
                act >= since && until.is_none_or(|until| act <= until) && by.is_none_or(|by| by == user)
            };
            let undone = |key| model.undone(key, now, |act, user| selected.contains(&key) && is_selected(act, user));
            let mut expected = Vec::from_iter((0..KEYS.len()).map(undone));
            let mut writer = Writer::prepare(&clients[0], &mut plan).await.expect("it is allowed");
            let planned_changes = model.changes.clone().map(|changes| changes.len());
            for act in &late {
                perform(&clients, act).await;
                model.apply(now, act);
            }
            for key in (0..KEYS.len()).filter(|key| model.changes[*key].len() > planned_changes[*key]) {
                expected[key] = model.state(key);
            }
            writer.run(&mut plan, &|_| {}).await.expect("it is written");

            for (key, expected) in KEYS.into_iter().zip(expected) {
                assert_eq!(state_of(&clients[0], key, now).await, expected.map(State::as_read), "{key}");
            }
        });
    }
}
