//! A state never changes silently: not by its encoding, another release, another type or a lack of determinism.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;

/// Has the last command. Every fifth command makes a snapshot due.
#[derive(Default, Serialize, Deserialize)]
struct Register<T, const VERSION: u32 = 1>(T);

impl<T: Default + Serialize + DeserializeOwned + 'static, const VERSION: u32> StateMachine
    for Register<T, VERSION>
{
    type Command = T;
    type Reply = ();

    const VERSION: u32 = VERSION;
    const SNAPSHOT_AFTER_BYTES: u64 = 1000;

    fn apply(&mut self, value: T, _: &Meta) {
        self.0 = value;
    }
}

async fn repeat<M: StateMachine>(copy: &Replicated<M>, command: impl Fn() -> M::Command) {
    for _ in 0..20 {
        copy.submit(command()).await.expect("the copy runs");
    }
    sleep(SECOND).await;
}

#[track_caller]
fn assert_invalid<T>(outcome: Result<T, Error>, words: &str) {
    let error = outcome.err();
    assert!(
        matches!(&error, Some(Error::Store(quorate::Error::Invalid(text))) if text.contains(words)),
        "{error:?}"
    );
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Task {
    #[default]
    New,
    Done {
        owner: Option<Option<String>>,
        result: Option<Value>,
        worker: SocketAddr,
    },
}

fn done() -> Task {
    Task::Done { owner: Some(None), result: Some(Value::Null), worker: ([127, 0, 0, 1], 80).into() }
}

#[test]
fn nested_options_and_addresses_return_from_the_log_and_from_a_snapshot() {
    on_one_node(async |client| {
        let task = open::<Register<Task>>(&client).await;
        repeat(&task, done).await;
        assert_eq!(task.query(|it| it.0.clone()).await, Ok(done()));
        while task.status().log_bytes > 0 {
            task.submit(done()).await.expect("the store serves");
            sleep(SECOND).await;
        }
        assert_eq!(open::<Register<Task>>(&client).await.query(|it| it.0.clone()).await, Ok(done()));
    });
}

#[test]
fn a_machine_of_an_earlier_release_gets_a_type_and_takes_every_value() {
    on_one_node(async |client| {
        open::<Register<Task>>(&client).await.submit(Task::New).await.expect("the store serves");
        for key in ["m/{m}/type", "m/{m}/is-exact"] {
            client.delete(key).await.expect("the store serves");
        }
        let task = open::<Register<Task>>(&client).await;
        repeat(&task, Task::default).await;
        assert_eq!(count_keys(&client, "type").await, 1);
        assert_eq!(task.submit(done()).await, Ok(()));
    });
}

#[derive(Serialize, Deserialize)]
struct Stock<const FIRST: usize>(String);

impl<const FIRST: usize> Default for Stock<FIRST> {
    fn default() -> Self {
        Stock("x".repeat(FIRST))
    }
}

impl<const FIRST: usize> StateMachine for Stock<FIRST> {
    type Command = ();
    type Reply = usize;

    fn apply(&mut self, (): (), _: &Meta) -> usize {
        self.0.pop();
        self.0.len()
    }
}

#[test]
fn a_changed_default_does_not_rewrite_history() {
    on_one_node(async |client| {
        let early = open::<Stock<300_000>>(&client).await;
        assert_eq!(open::<Stock<100>>(&client).await.submit(()).await, Ok(99));
        assert_eq!(early.submit(()).await, Ok(98));
        assert_eq!(open::<Stock<300_000>>(&client).await.submit(()).await, Ok(97));

        let large = client.replicate::<Stock<300_000>>("large").await.expect("the machine opens");
        let early = client.replicate::<Stock<100>>("large").await.expect("the machine opens");
        large.submit(()).await.expect("the store serves");
        large.close().await.expect("the snapshot is written");
        assert_eq!(reason(early.submit(()).await), Reason::OtherFirstState);
        let late = client.replicate::<Stock<100>>("large").await.expect("the snapshot has the state");
        assert_eq!(late.submit(()).await, Ok(299_998));
    });
}

#[test]
fn another_type_is_refused_before_it_writes() {
    on_one_node(async |client| {
        let sum = open::<Sum>(&client).await;
        let blobs = open::<Blobs>(&client).await;
        assert_eq!(sum.submit(1).await, Ok(1));
        assert!(matches!(reason(blobs.submit(Bytes::new()).await), Reason::OtherType { .. }));
        assert!(matches!(reason(client.replicate::<Blobs>("m").await), Reason::OtherType { .. }));
        assert_eq!(force_snapshot(&sum).await, 101);
        assert!(matches!(reason(client.replicate::<Blobs>("m").await), Reason::OtherType { .. }));

        let sum = client.replicate::<Sum>("race").await.expect("the machine opens");
        let blobs = client.replicate::<Blobs>("race").await.expect("the machine opens");
        let (added, stored) = tokio::join!(sum.submit(1), blobs.submit(Bytes::new()));
        assert_ne!(added.is_ok(), stored.is_ok());
        assert_eq!(client.count(Range::prefix("race/{race}/log/"), 0).await, Ok(1));
    });
}

#[derive(Default, Serialize, Deserialize)]
enum Old {
    #[default]
    Off,
}

#[derive(Default, Serialize, Deserialize)]
enum New {
    #[default]
    Off,
    On(u8),
}

#[test]
fn a_new_variant_is_refused_until_the_upgrade() {
    on_one_node(async |client| {
        let old = open::<Register<Old>>(&client).await;
        old.submit(Old::Off).await.expect("the store serves");
        let new = open::<Register<New, 2>>(&client).await;
        repeat(&new, New::default).await;
        assert_eq!(new.status().version, 1);
        assert_invalid(new.submit(New::On(1)).await, "upgrade()");
        assert_eq!(old.submit(Old::Off).await, Ok(()));
        new.upgrade().await.expect("the store serves");
        assert_eq!(new.status().version, 2);
        assert_eq!(new.submit(New::On(1)).await, Ok(()));
    });
}

/// A later release of `Sum`, which also counts its commands.
#[derive(Default, Serialize, Deserialize)]
struct Counted {
    total: u64,
    upgrades: Vec<(u32, u32)>,
    #[serde(default)]
    commands: u64,
}

impl StateMachine for Counted {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, count: u64, _: &Meta) {
        self.total += count;
        self.commands += 1;
    }
}

#[test]
fn an_old_copy_does_not_erase_a_new_field_until_an_upgrade_drops_it() {
    on_one_node(async |client| {
        let old = open::<Sum>(&client).await;
        let new = open::<Counted>(&client).await;
        force_snapshot(&old).await;
        new.close().await.expect("the releases are compatible");
        force_snapshot(&old).await;
        assert!(old.status().snapshot_error.is_some_and(|error| error.contains("would erase")));
        assert!(matches!(old.close().await, Err(Error::Snapshot { .. })));
        let old = open::<Sum>(&client).await;
        assert!(old.status().snapshot_error.is_some());
        assert_eq!(open::<Counted>(&client).await.query(|it| it.commands).await, Ok(200));

        let without = open::<Sum<2>>(&client).await;
        without.upgrade().await.expect("the store serves");
        without.clone().close().await.expect("the snapshot is written");
        assert_eq!(without.status().log_bytes, 0);
    });
}

#[derive(Default, Serialize, Deserialize)]
struct Seats {
    free: HashSet<u32>,
    sold: BTreeSet<u32>,
    line: Vec<u32>,
    prices: Prices,
}

/// Serializes a hash map as a list.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "Pairs", into = "Pairs")]
struct Prices(HashMap<u32, u32>);

type Pairs = Option<Vec<(u32, u32)>>;

impl From<Pairs> for Prices {
    fn from(pairs: Pairs) -> Prices {
        Prices(pairs.into_iter().flatten().collect())
    }
}

impl From<Prices> for Pairs {
    fn from(prices: Prices) -> Pairs {
        Some(prices.0.into_iter().collect())
    }
}

#[derive(Serialize, Deserialize)]
enum Sale {
    Open,
    Price,
    SellAny,
    LineUp,
}

impl StateMachine for Seats {
    type Command = Sale;
    type Reply = ();

    const SNAPSHOT_AFTER_BYTES: u64 = 1000;

    fn apply(&mut self, sale: Sale, _: &Meta) {
        match sale {
            Sale::Open => self.free.extend(0..200),
            Sale::Price => self.prices.0.extend([(1, 10), (2, 20)]),
            Sale::SellAny => self.sold.extend(self.free.iter().take(100)),
            Sale::LineUp => self.line.extend(&self.free),
        }
    }
}

#[test]
fn the_order_of_a_hash_set_is_an_error_only_once_it_reaches_the_state() {
    for (sale, is_wrong) in [(Sale::Price, false), (Sale::SellAny, true), (Sale::LineUp, true)] {
        on_one_node(async |client| {
            let copies = [open::<Seats>(&client).await, open::<Seats>(&client).await];
            repeat(&copies[0], || Sale::Open).await;
            copies[1].submit(sale).await.expect("equal sets do not differ");
            // Both write at once, so that entries arrive while a snapshot is claimed.
            for _ in 0..20 {
                join_all(copies.iter().map(|copy| copy.submit(Sale::Open))).await;
            }
            sleep(SECOND).await;
            let reasons: Vec<Reason> = copies.iter().filter_map(|copy| copy.status().stopped).collect();
            assert_eq!(reasons.len(), usize::from(is_wrong), "{reasons:?}");
            assert!(
                reasons.iter().all(|it| matches!(it, Reason::Diverged { position: 21..40, .. })),
                "{reasons:?}"
            );
        });
    }
}

/// A number within as many arrays as the last command says.
#[derive(Default, Serialize, Deserialize)]
struct Onion(Value);

impl StateMachine for Onion {
    type Command = u32;
    type Reply = ();

    const SNAPSHOT_AFTER_BYTES: u64 = 1;

    fn apply(&mut self, layers: u32, _: &Meta) {
        self.0 = (0..layers).fold(json!(1), |inner, _| Value::Array(vec![inner]));
    }
}

#[tokio::test]
async fn a_deep_state_is_stored_or_reported() {
    let cluster = TestCluster::start(1).await;
    let client = cluster.client().await.with_deadline(None);
    let onion = open::<Onion>(&client).await;
    onion.submit(10_000).await.expect("the store serves");
    assert!(
        matches!(onion.close().await, Err(Error::Snapshot { message, .. }) if message.contains("nested"))
    );

    let onion = client.replicate::<Onion>("other").await.expect("the machine opens");
    onion.submit(1000).await.expect("the store serves");
    onion.close().await.expect("the snapshot is written");
    let status = client.replicate::<Onion>("other").await.expect("the machine opens").status();
    assert_eq!(status.snapshot.map(|snapshot| snapshot.position), Some(1));
}
