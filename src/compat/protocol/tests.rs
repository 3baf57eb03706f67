//! Compares translated requests on today's store with the store of the first release.

use bytes::Bytes;
use fastrand::Rng;
use quorate_legacy::format1::Store;
use quorate_legacy::groups::Group;
use quorate_legacy::types::{Change, Command, Expect, Id, KvError, Lifetime, Outcome, Reply};

use super::messages::{Answer, Body, Query, ServerError};
use super::request::translate;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::LogCommand;
use crate::logic::kv::{Limits, Machine};
use crate::messages::client::{self, Consistency, RequestBody};

/// Executes a request as a node would.
fn execute(machine: &mut Machine, group: u32, body: Body) -> Outcome {
    let (body, expected) = translate(Group(group), body, 1).expect("it can be served");
    let limits = Limits::default();
    let outcome = match body {
        RequestBody::Write { stamp, command } => limits
            .admit(command, &machine.stats())
            .and_then(|command| machine.apply(machine.applied() + 1, LogCommand::new(0, stamp, command))),
        RequestBody::Read { op, .. } => limits.admit_read(op).and_then(|op| machine.read(&op)),
        other => panic!("not for the store: {other:?}"),
    };
    match expected.translate(&outcome.map(client::Answer::Kv).map_err(client::ServerError::Refused)) {
        Ok(Answer::Kv(reply)) => Ok(reply),
        Err(ServerError::Refused(error)) => Err(error),
        _ => panic!("not an answer of the store"),
    }
}

fn write(machine: &mut Machine, group: u32, command: Command) -> Outcome {
    execute(machine, group, Body::Write { stamp: None, command })
}

fn put(key: &Bytes) -> Change {
    Change::Put { key: key.clone(), value: Bytes::new(), expect: Expect::Any, lifetime: Lifetime::Forever }
}

fn random_change(rng: &mut Rng) -> Change {
    let (key, value) = (Bytes::from(vec![b'k'; rng.usize(..3)]), Bytes::from(vec![rng.u8(..)]));
    let expect = [Expect::Any, Expect::Any, Expect::Absent, Expect::Version(rng.u64(..4))][rng.usize(..4)];
    match rng.u8(..4) {
        0 => Change::Put { key, value, expect, lifetime: Lifetime::Forever },
        1 => Change::Append { key, value, expect },
        2 => Change::Delete { key, expect },
        _ => Change::Check { key, expect },
    }
}

#[test]
fn batches_have_the_outcomes_that_they_had_in_the_first_release() {
    let (mut rng, mut machine) = (Rng::with_seed(1), Machine::new(ShardId(1)));
    let mut stores = [Store::new(1), Store::new(2)];
    let (mut applied, mut late_failures) = (0, 0);
    for index in 1..=20_000 {
        let command = match rng.usize(..7) {
            6 => Command::Change(random_change(&mut rng)),
            length => Command::Batch((0..length).map(|_| random_change(&mut rng)).collect()),
        };
        let group = rng.u32(1..=2);
        let expected = stores[group as usize - 1].apply(index, 0, None, command.clone());
        assert_eq!(write(&mut machine, group, command.clone()), expected, "{command:?}");
        applied += u32::from(matches!(&expected, Ok(Reply::Batch(results)) if results.len() > 2));
        late_failures += u32::from(matches!(expected, Err(KvError::Batch { position: 2.., .. })));
    }
    assert!(applied > 1000 && late_failures > 1000, "{applied} applied, {late_failures} failed late");
}

#[test]
fn an_error_of_an_operation_has_the_position_of_its_change() {
    let key = Bytes::from("k");
    let lifetime = Lifetime::Lease(Id { group: 1, index: 99 });
    let leased = Change::Put { key: key.clone(), value: Bytes::new(), expect: Expect::Absent, lifetime };
    let check = Change::Check { key, expect: Expect::Absent };
    let mut machine = Machine::new(ShardId(1));
    let batch = Command::Batch(vec![check.clone(), check, leased.clone()]);
    assert_eq!(write(&mut machine, 1, batch), Err(KvError::LeaseExpired.at(2)));
    assert_eq!(write(&mut machine, 1, Command::Change(leased)), Err(KvError::LeaseExpired));
}

#[test]
fn pages_return_each_key_of_their_group_once() {
    let mut machine = Machine::new(ShardId(1));
    let longest = Bytes::from(vec![b'a'; Limits::default().max_key_bytes as usize]);
    let keys = ["", "A", "a", "a\0", "z"].map(Bytes::from);
    for group in [1, 2, 10] {
        write(&mut machine, group, Command::Batch(keys.iter().map(put).collect())).expect("they are valid");
    }
    write(&mut machine, 1, Command::Change(put(&longest))).expect("it is valid");

    let mut list = |group, query: &dyn Fn(Option<Bytes>) -> Query| {
        let (mut found, mut from) = (Vec::new(), None);
        loop {
            let body = Body::Read { query: query(from), consistency: Consistency::Linearizable };
            let page = execute(&mut machine, group, body);
            let Ok(Reply::Pairs { pairs, cursor }) = page else { panic!("not a page: {page:?}") };
            found.extend(pairs.into_iter().map(|pair| pair.key));
            from = match cursor {
                None => return found,
                more => more,
            };
        }
    };
    let range = |end: Option<&'static str>| {
        move |start: Option<Bytes>| {
            let (start, end) = (start.unwrap_or_default(), end.map(Bytes::from));
            Query::Range { start, end, max_keys: 1, max_bytes: 0, keys_only: false }
        }
    };
    let prefix = |prefix: &'static str| {
        move |after| Query::Prefix {
            prefix: prefix.into(),
            after,
            max_keys: 1,
            max_bytes: 0,
            keys_only: true,
        }
    };
    let first = [&keys[..4], &[longest], &keys[4..]].concat();
    assert_eq!((list(1, &range(None)), list(1, &prefix(""))), (first.clone(), first.clone()));
    assert_eq!(list(1, &prefix("a")), first[2..5]);
    assert_eq!((list(2, &range(None)), list(2, &prefix(""))), (keys.to_vec(), keys.to_vec()));
    assert_eq!(list(10, &range(Some("a\0"))), keys[..3]);
    assert_eq!(
        (list(1, &range(Some(""))), list(2, &range(Some("")))),
        (vec![], vec![]),
        "no key is before it"
    );
}
