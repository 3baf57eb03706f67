use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::format::{self, Entry, EntryId, Keys, Log, Manifest, Progress, Stored};
use super::identity::Identity;
use super::state::{State, encode};
use super::{Flaw, Meta, Reason, StateMachine, check};
use crate::encoding::Digest;
use crate::logic::hex;
use crate::logic::kv::op::Record;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Sum {
    total: u64,
}

impl StateMachine for Sum {
    type Command = u64;
    type Reply = Meta;

    fn apply(&mut self, count: u64, meta: &Meta) -> Meta {
        self.total += count;
        *meta
    }
}

fn entry(number: u64, after: u64, time_ms: u64, commands: &[u64]) -> Bytes {
    let commands = commands.iter().map(|command| Some(Bytes::from(encode(command).unwrap().0))).collect();
    format::encode(&Entry { id: EntryId { writer: 7, number }, after, time_ms, version: 1, commands })
}

fn empty() -> State<Sum> {
    State::restore(Progress::default(), &[], None, false).unwrap()
}

/// Stored data must open in every later release, so these bytes never change.
#[test]
fn the_stored_format_is_the_documented_one() {
    let keys = Keys::new("app/sum");
    let id = EntryId { writer: 7, number: 26 };
    assert_eq!(keys.head(), "app/sum/{app/sum}/head");
    assert_eq!(keys.segment(), "app/sum/{app/sum}/segment");
    assert_eq!(keys.manifest(), "app/sum/{app/sum}/snapshot");
    assert_eq!(keys.claim(), "app/sum/{app/sum}/writing");
    assert_eq!(keys.entry(2, id), "app/sum/{app/sum}/log/0000000000000002/0000000000000007000000000000001a");
    assert_eq!(keys.chunk(2, 256), "app/sum/{app/sum}/chunk/0000000000000002/0000000000000100");

    let commands = vec![Some(Bytes::from_static(&[5])), None];
    let entry = format::encode(&Entry { id, after: 0, time_ms: 1000, version: 1, commands });
    assert_eq!(hex::write(&entry), "019592071a00cd03e80192c40105c0");
    let mut state = empty();
    let mut replies = Vec::new();
    state.apply(&entry, 7, |_, reply| replies.push(reply)).unwrap();
    assert_eq!(
        replies,
        [Some(Meta { position: 1, time_ms: 1000, seed: 0x63cb_e1e4_5932_0dd7, version: 1 }), None]
    );

    let snapshot = encode(&state.machine).unwrap().0;
    assert_eq!(hex::write(&snapshot), "81a5746f74616c05");
    let manifest = Manifest { segment: 3, freed: 1, bytes: 8, checksum: 9, progress: state.progress };
    assert_eq!(hex::write(&format::encode(&manifest)), "019503010809960192071accd702cd03e801");

    assert_eq!(keys.description(), "app/sum/{app/sum}/type");
    assert_eq!(keys.exact(), "app/sum/{app/sum}/is-exact");
    let mut description = empty().describe_first(Identity::of::<Sum>());
    description.digest = Some(Digest { content: 1, order: 2, fields: 3 });
    let expected = b"\x01\x94\x94\xa0\x01\x93\xa3Sum\xa6struct\x91\xa5total\x93\xa0\xa6number\x90\
                     \x00\x93\x01\x02\x03\xc4\x08\x81\xa5total\x00";
    assert_eq!(format::encode(&description), expected[..]);
}

#[test]
fn releases_of_a_machine_are_told_from_other_machines() {
    let identity = |kind: &str, name: &str, fields: &str| {
        let mut identity = Identity { kind: kind.to_owned(), ..Identity::of::<Sum>() };
        identity.state.name = name.to_owned();
        identity.state.members = fields.chars().map(String::from).collect();
        identity
    };
    let opens =
        |kind, name, fields| identity(kind, name, fields).check(&identity("sum", "Sum", "ab")).is_ok();
    assert!(opens("", "Sum", "bc") && opens("", "Renamed", "abc") && opens("sum", "Renamed", "x"));
    assert!(!opens("", "Sum", "x") && !opens("", "Other", "bc") && !opens("other", "Sum", "ab"));
}

#[test]
fn time_never_falls() {
    let mut state = empty();
    let mut times = Vec::new();
    for time_ms in [5, 3, 8] {
        state.apply(&entry(1, 0, time_ms, &[1]), 7, |_, meta| times.push(meta.unwrap().time_ms)).unwrap();
    }
    assert_eq!(times, [5, 5, 8]);
}

#[test]
fn an_entry_out_of_order_or_of_a_later_format_stops_the_copy() {
    let mut later = entry(1, 0, 0, &[1]).to_vec();
    later[0] = 2;
    for bytes in [&entry(2, 1, 0, &[1])[..], &later, &[], &entry(1, 0, 0, &[1])[..5]] {
        let mut state = empty();
        assert!(matches!(state.apply(bytes, 7, |_, _| {}), Err(Reason::Damaged(_))));
        assert_eq!(state.machine.total, 0);
    }
}

#[test]
fn a_log_is_ordered_by_revisions_and_continues_only_its_own_states() {
    let keys = Keys::new("sum");
    let record = |key, value, created| Record { key, value, created, version: 1, ..Record::default() };
    let entries = [entry(9, 0, 0, &[1]), entry(8, 1, 0, &[2])];
    let records = vec![
        record(keys.head(), "2".into(), 5),
        record(keys.entry(0, EntryId { writer: 7, number: 8 }), entries[1].clone(), 6),
        record(keys.entry(0, EntryId { writer: 7, number: 9 }), entries[0].clone(), 5),
    ];
    assert!(matches!(Log::parse(&keys, records[..2].to_vec()), Err(Reason::Damaged(_))));
    let log = Log::parse(&keys, records).unwrap();
    assert_eq!(log.after(0), entries.clone().map(|bytes| Stored { segment: 0, bytes }));

    let mut state = empty();
    assert!(log.continues(&state.progress));
    state.apply(&entries[0], 7, |_, _| {}).unwrap();
    assert!(log.continues(&state.progress));
    state.apply(&entry(3, 1, 0, &[2]), 7, |_, _| {}).unwrap();
    assert!(!log.continues(&state.progress), "it has applied another second entry");
    state.apply(&entry(4, 2, 0, &[2]), 7, |_, _| {}).unwrap();
    assert!(!log.continues(&state.progress), "it is ahead of the log");
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Flawed {
    number: u64,
    set: HashSet<u64>,
    #[serde(skip)]
    cache: u64,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "refuse")]
    handle: Option<u64>,
}

fn refuse<S: serde::Serializer>(_: &Option<u64>, _: S) -> Result<S::Ok, S::Error> {
    Err(serde::ser::Error::custom("it is a handle"))
}

#[derive(Serialize, Deserialize)]
enum Step {
    Fill,
    ReadShared,
    PickAny,
    Cache,
    Open,
    Set(#[serde(skip)] u64, ()),
}

impl StateMachine for Flawed {
    type Command = Step;
    type Reply = Vec<u64>;

    fn apply(&mut self, step: Step, meta: &Meta) -> Vec<u64> {
        static SHARED: AtomicU64 = AtomicU64::new(0);
        match step {
            Step::Fill => self.set.extend((0..100).chain([meta.seed, meta.time_ms])),
            Step::ReadShared => self.number = SHARED.fetch_add(1, Ordering::Relaxed),
            Step::PickAny => return self.set.iter().copied().collect(),
            Step::Set(number, ()) => self.number = number,
            Step::Cache => self.cache = 1,
            Step::Open => self.handle = Some(1),
        }
        Vec::new()
    }
}

#[test]
fn the_check_finds_each_flaw_at_its_command() {
    let after_a_good_one = |step| check::<Flawed>([Step::Fill, step]);
    assert_eq!(after_a_good_one(Step::Fill), Ok(()));
    assert_eq!(after_a_good_one(Step::ReadShared), Err(Flaw::NotDeterministic { position: 2 }));
    assert_eq!(after_a_good_one(Step::PickAny), Err(Flaw::NotDeterministic { position: 2 }));
    assert_eq!(after_a_good_one(Step::Cache), Err(Flaw::SnapshotLosesState { position: 2 }));
    assert!(matches!(after_a_good_one(Step::Set(1, ())), Err(Flaw::CannotBeStored { position: 2, .. })));
    let message = "it is a handle".to_owned();
    assert_eq!(after_a_good_one(Step::Open), Err(Flaw::CannotBeStored { position: 2, message }));
}

#[test]
fn each_stored_value_is_read_as_it_was_written() {
    fn check<T: Serialize + serde::de::DeserializeOwned + std::fmt::Debug>() {
        seeds::values::check_round_trips(500, |value: &T| format::decode("it", &format::encode(value)));
    }
    check::<Entry<bytes::Bytes>>();
    check::<format::Manifest>();
    check::<super::identity::Description>();
}
