use std::collections::BTreeMap;

use fastrand::Rng;

use super::node::Node;
use super::sorted::CAPACITY;
use super::*;
use crate::kv::row::{Expiry, Meta};

type Model = BTreeMap<Vec<u8>, u64>;

fn row(key: &[u8], version: u64) -> Row {
    Row::new(key, Meta { version, created: 1, modified: 1, expiry: Expiry::Never }, b"")
}

/// Returns a key of few different bytes, so that keys are often prefixes of each other, or differ only in zeros or
/// after a long common part.
fn key(random: &mut Rng) -> Vec<u8> {
    let mut key = Vec::new();
    for _ in 0..random.usize(0..12) {
        key.extend_from_slice([&b"\0"[..], b"\x01", b"\xff", b"/a long common part/"][random.usize(0..4)]);
    }
    key
}

/// Returns the depth of a node and the number of its leaves.
fn shape(node: &Node) -> (usize, usize) {
    let Node::Branch(branch, _) = node else { return (0, 1) };
    assert_eq!(node.len(), branch.children.iter().map(Node::len).sum::<usize>());
    let shapes: Vec<_> = branch.children.iter().map(shape).collect();
    assert!(shapes.len() >= 2 && shapes.iter().all(|(depth, _)| *depth == shapes[0].0), "{shapes:?}");
    (shapes[0].0 + 1, shapes.iter().map(|(_, leaves)| leaves).sum())
}

fn compare(tree: &Tree, model: &Model, random: &mut Rng) {
    shape(&tree.root);
    assert_eq!(tree.len(), model.len());
    let found = tree.values().map(|row| (row.key(), row.version()));
    assert!(found.eq(model.iter().map(|(key, version)| (&key[..], *version))));
    for _ in 0..10 {
        let (start, end) = (key(random), key(random));
        assert_eq!(tree.get(&start).map(Row::version), model.get(&start).copied());
        let within = model.keys().filter(|key| **key >= start && (end.is_empty() || **key < end));
        assert_eq!(tree.count(&start, &end), within.clone().count(), "{start:?} {end:?}");
        assert!(tree.between(&start, &end).map(Row::key).eq(within.clone()), "{start:?} {end:?}");
        assert!(tree.between_reversed(&start, &end).map(Row::key).eq(within.rev()), "{start:?} {end:?}");
    }
}

#[test]
fn a_tree_and_its_clones_equal_a_model_while_it_grows_and_shrinks() {
    for seed in 0..3 {
        let mut random = Rng::with_seed(seed);
        let (mut tree, mut model, mut clones) = (Tree::default(), Model::new(), Vec::new());
        for version in 1..=64_000 {
            let key = key(&mut random);
            let (old, expected) = match random.u8(0..4) {
                0 => (tree.remove(&key), model.remove(&key)),
                _ => (tree.put(&key, |_| row(&key, version)), model.insert(key, version)),
            };
            assert_eq!(old.as_ref().map(Row::version), expected);
            if version.is_power_of_two() {
                clones.push((tree.clone(), model.clone()));
            }
        }
        assert!(shape(&tree.root).0 >= 3, "branches below the root have split");
        let mut keys: Vec<_> = model.keys().cloned().collect();
        match seed {
            0 => random.shuffle(&mut keys),
            1 => keys.reverse(),
            _ => {}
        }
        for key in keys {
            assert_eq!(tree.remove(&key).as_ref().map(Row::version), model.remove(&key));
            if model.len() % 5000 == 0 || model.len().is_power_of_two() {
                assert!(shape(&tree.root).1 <= 2 + model.len() / (CAPACITY / 3), "leaves are merged");
                clones.push((tree.clone(), model.clone()));
            }
        }
        for (tree, model) in &clones {
            compare(tree, model, &mut random);
        }
    }
}

#[test]
fn ascending_keys_fill_the_leaves() {
    let mut random = Rng::with_seed(1);
    let mut model: Model = (1..30_000).map(|version| (key(&mut random), version)).collect();
    let (mut pushed, mut put) = (Tree::default(), Tree::default());
    for (key, version) in &model {
        pushed.push(row(key, *version));
        put.put(key, |_| row(key, *version));
    }
    for tree in [&pushed, &put] {
        compare(tree, &model, &mut random);
        assert!(shape(&tree.root).1 <= model.len().div_ceil(CAPACITY - 1));
    }
    // The last nodes are almost empty.
    for _ in 0..2000 {
        let (key, version) = model.pop_last().expect("there are more keys");
        assert_eq!(pushed.remove(&key).as_ref().map(Row::version), Some(version));
    }
    compare(&pushed, &model, &mut random);
}

#[test]
fn a_prefetch_finds_the_records_of_its_keys() {
    let (mut tree, mut random) = (Tree::default(), Rng::with_seed(1));
    assert!(tree.candidates([&b"key"[..]; 8].into_iter()).is_empty());
    // No two of them have the same head.
    let mut keys: Vec<[u8; 4]> = (0..50_000_u32).map(u32::to_be_bytes).collect();
    random.shuffle(&mut keys);
    keys.iter().for_each(|key| drop(tree.put(key, |_| row(key, 1))));
    for some in keys.chunks(100) {
        let wanted = some.iter().map(|key| &key[..]);
        assert!(tree.candidates(wanted.clone()).into_iter().map(Row::key).eq(wanted.take(PREFETCH_KEYS)));
    }
}
