//! Random histories. Concurrent operations on a correct store must be accepted. After random modifications, the
//! result must be the same as that of a brute-force search.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::verify::history::History;
use crate::verify::operation::is_consistent;

/// Parameters of a random history.
#[derive(Clone, Copy, Debug)]
struct Mix {
    keys: u64,
    /// Whether the answers contain revisions.
    revisions: bool,
    /// Maximum time between the moment at which an operation takes effect and its call or return.
    max_delay: u64,
    /// Percentage of answers that are lost or incomplete.
    lost: u8,
}

const MIXES: [Mix; 5] = [
    Mix { keys: 1, revisions: false, max_delay: 25, lost: 0 },
    Mix { keys: 1, revisions: false, max_delay: 30, lost: 30 },
    Mix { keys: 3, revisions: false, max_delay: 25, lost: 20 },
    Mix { keys: 1, revisions: true, max_delay: 30, lost: 0 },
    Mix { keys: 2, revisions: true, max_delay: 30, lost: 30 },
];

fn pick_op(rng: &mut fastrand::Rng, mix: Mix, number: u64) -> Op {
    let key = bytes::Bytes::from(format!("k{}", rng.u64(0..mix.keys)));
    // Few distinct values, so that a value does not identify its operation.
    let value = bytes::Bytes::from(format!("{};", if rng.bool() { number } else { number % 3 }));
    match rng.u8(0..10) {
        0 => Op::Delete { key },
        1..4 => Op::Append { key, value },
        4..7 => Op::put(key, value),
        _ => Op::Get { key },
    }
}

fn pick(rng: &mut fastrand::Rng, mix: Mix, model: &Model, number: u64) -> Command {
    let op = pick_op(rng, mix, number);
    if rng.bool() {
        return Command::Do(op);
    }
    let key = op.key().clone();
    let actual = model.records.get(&key).map_or(0, |record| record.version);
    let version = if rng.bool() { actual } else { rng.u64(0..4) };
    let mut then = vec![op];
    if mix.keys > 1 && rng.bool() {
        then.push(pick_op(rng, mix, number));
    }
    Command::Txn(Txn { compare: vec![Compare::version(key, version)], then, or_else: Vec::new() })
}

/// Creates a history of a store that executes one operation at a time.
fn correct_history(rng: &mut fastrand::Rng, mix: Mix, count: u64) -> Vec<Operation> {
    let mut model = Model::default();
    let mut operations = Vec::new();
    for number in 0..count {
        let command = pick(rng, mix, &model, number);
        let moment = mix.max_delay + number * 10;
        let (call, returned) = (moment - rng.u64(0..=mix.max_delay), moment + rng.u64(0..=mix.max_delay));
        let is_lost = rng.u8(0..100) < mix.lost;
        if is_lost && rng.bool() {
            // The request was lost and never took effect.
            operations.push(at(call, returned, command, Answer::Unknown));
            continue;
        }
        model.revision += 1;
        let mut reply = model.execute(&command).expect("the model refuses only leases");
        let answer = match is_lost {
            true if rng.bool() || matches!(command, Command::Do(_)) => Answer::Unknown,
            true => Answer::OkOrFailed,
            false => {
                if !mix.revisions {
                    reply.revision = 0;
                    if rng.u8(0..100) < mix.lost {
                        forget(&mut reply.result);
                    }
                }
                Answer::Ok(reply)
            }
        };
        operations.push(at(call, returned, command, answer));
    }
    rng.shuffle(&mut operations);
    operations
}

/// Removes information from a result.
fn forget(result: &mut OpResult) {
    match result {
        OpResult::Version(version) => *version = 0,
        OpResult::Record(Some(record)) => (record.version, record.created, record.modified) = (0, 0, 0),
        OpResult::Txn { results, .. } => results.clear(),
        _ => {}
    }
}

/// Modifies one operation, so that the history may no longer be linearizable.
fn modify(rng: &mut fastrand::Rng, operations: &mut [Operation]) {
    let at = rng.usize(0..operations.len());
    let moved = rng.u64(0..60);
    let operation = &mut operations[at];
    let Answer::Ok(reply) = &mut operation.answer else { return };
    match &mut reply.result {
        OpResult::Record(Some(record)) if rng.bool() => record.version += 1,
        OpResult::Record(Some(record)) if rng.bool() => record.value = format!("{};", rng.u8(0..4)).into(),
        result @ OpResult::Record(Some(_)) if rng.bool() => *result = OpResult::Record(None),
        OpResult::Version(version) if rng.bool() => *version = (*version + rng.u64(0..3)).saturating_sub(1),
        OpResult::Txn { succeeded, results } if rng.bool() => {
            *succeeded = !*succeeded;
            results.clear();
        }
        OpResult::Deleted(existed) if rng.bool() => *existed = !*existed,
        _ => {
            // Move the operation to another time.
            let length = operation.returned - operation.call;
            (operation.call, operation.returned) = (moved, moved + length);
        }
    }
}

/// Whether any order explains all answers, by brute force.
fn brute_force(operations: &[Operation], taken: &mut [bool], model: &Model, newest: Revision) -> bool {
    let is_open = |operation: &Operation| operation.answer == Answer::Unknown;
    if (0..operations.len()).all(|at| taken[at] || is_open(&operations[at])) {
        return true;
    }
    for at in 0..operations.len() {
        let operation = &operations[at];
        let too_early = (0..operations.len()).any(|other| {
            !taken[other] && !is_open(&operations[other]) && operations[other].returned < operation.call
        });
        if taken[at] || too_early {
            continue;
        }
        let mut model = model.clone();
        let revision = match &operation.answer {
            Answer::Ok(reply) => reply.revision,
            _ => 0,
        };
        // The revisions of a store are increasing.
        let in_order = revision == 0 || revision > newest;
        model.revision = revision;
        let expected_reply = model.execute(&operation.command).expect("the model refuses only leases");
        let agrees = match &operation.answer {
            Answer::Ok(actual) => is_consistent(&actual.result, &expected_reply.result),
            _ => true,
        };
        if in_order && agrees {
            taken[at] = true;
            if brute_force(operations, taken, &model, newest.max(revision)) {
                return true;
            }
            taken[at] = false;
        }
    }
    false
}

fn mixes() -> impl Strategy<Value = Mix> {
    (0..MIXES.len()).prop_map(|number| MIXES[number])
}

/// The search is exponential in the number of lost answers, so a rare long history exceeds its budget. These histories
/// are therefore the same in each run, unless `PROPTEST_RNG_SEED` chooses others.
fn repeatable() -> ProptestConfig {
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    let rng_seed = if config.rng_seed == RngSeed::Random { RngSeed::Fixed(1) } else { config.rng_seed };
    ProptestConfig { rng_seed, ..config }
}

proptest! {
    #![proptest_config(repeatable())]

    #[test]
    fn correct_histories_are_accepted(seed: u64, mix in mixes(), count in 1..60_u64) {
        let operations = correct_history(&mut fastrand::Rng::with_seed(seed), mix, count);
        prop_assert!(is_linearizable(&operations), "{operations:#?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn modified_histories_are_checked_as_by_brute_force(seed: u64, mix in mixes(), count in 2..8_u64) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut operations = correct_history(&mut rng, mix, count);
        for _ in 0..rng.u8(1..3) {
            modify(&mut rng, &mut operations);
        }
        let mut history = History::default();
        for operation in operations.clone() {
            history.add(0, operation).expect("it is supported");
        }
        // Revisions order only operations on connected keys: others may belong to different shards.
        let expected = history.into_parts().into_iter().all(|part| {
            let operations: Vec<_> = part.operations.into_iter().map(|numbered| numbered.operation).collect();
            brute_force(&operations, &mut vec![false; operations.len()], &Model::default(), 0)
        });
        // Without revisions, the number of shards changes only how the checker searches.
        for shards in [1, if mix.revisions { 1 } else { 1024 }] {
            let report = check_with_shards(operations.clone(), shards, DEFAULT_BUDGET).expect("it is supported");
            prop_assert_eq!(report.is_linearizable(), expected, "{} shards: {:#?}", shards, operations);
        }
        if mix.keys == 1 || !mix.revisions || expected {
            prop_assert_eq!(is_linearizable(&operations), expected, "{:#?}", operations);
        }
    }
}

/// The comparison is only meaningful if both results occur, with and without revisions.
#[test]
fn both_results_are_common() {
    let mut count = [[0; 2]; 2];
    for seed in 0..600 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mix = MIXES[seed as usize % MIXES.len()];
        let mut operations = correct_history(&mut rng, mix, 7);
        modify(&mut rng, &mut operations);
        count[usize::from(mix.revisions)][usize::from(is_linearizable(&operations))] += 1;
    }
    assert!(
        count.iter().flatten().all(|count| *count > 30),
        "[without, with revisions][bad, good]: {count:?}"
    );
}
