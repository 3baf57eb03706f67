//! The index of claims, against a search that looks at all of them.

use bytes::Bytes;
use fastrand::Rng;

use super::*;
use crate::kv::two_phase::index::{Claims, VISITS};

fn any_claim(rng: &mut Rng) -> Option<Claim> {
    let mut key = || Bytes::from(["", "a", "a\0", "aa", "b", "c", "c\0", "d", "e", "f"][rng.usize(0..10)]);
    let start = key();
    let end = key();
    if rng.bool() {
        Some(Claim::of_key(start, rng.bool()))
    } else {
        Claim::of_range(&start, &end, rng.bool())
    }
}

fn conflict(one: &Claim, other: &Claim) -> bool {
    (one.writes || other.writes) && (one.covers(&other.start) || other.covers(&one.start))
}

#[test]
fn the_index_finds_a_conflict_exactly_if_there_is_one() {
    let mut rng = Rng::with_seed(1);
    let mut index = Claims::default();
    let mut all: Vec<(u8, Claim)> = Vec::new();
    for _ in 0..20_000 {
        if all.len() > rng.usize(0..12) {
            let (owner, claim) = all.swap_remove(rng.usize(..all.len()));
            index.remove(owner, &[claim]);
        } else if let Some(claim) = any_claim(&mut rng) {
            all.push((rng.u8(0..8), claim.clone()));
            index.add(all[all.len() - 1].0, &[claim]);
        }
        let wanted: Vec<Claim> = (0..rng.u8(0..4)).filter_map(|_| any_claim(&mut rng)).collect();
        let below = rng.u8(0..10);
        let is_rival =
            |owner: u8, claim: &Claim| owner < below && wanted.iter().any(|it| conflict(it, claim));
        match index.conflict(&wanted, Some(below)) {
            Some((claim, owner)) => assert!(is_rival(owner, claim) && all.contains(&(owner, claim.clone()))),
            None => assert!(!all.iter().any(|(owner, claim)| is_rival(*owner, claim)), "{all:?} {wanted:?}"),
        }
        assert_eq!(index.oldest(), all.iter().map(|(owner, _)| *owner).min());
    }
}

#[test]
fn a_search_for_many_ranges_visits_each_claim_at_most_once() {
    let ranges = |client: u8, writes: bool| -> Vec<Claim> {
        let range = |number| Range::prefix(format!("user/{number}/{client}/"));
        (0..1000).map(range).filter_map(|it| Claim::of_range(&it.start, &it.end, writes)).collect()
    };
    let mut index = Claims::default();
    (0..4).for_each(|client| index.add(client, &ranges(client, false)));
    VISITS.set(0);
    assert_eq!(index.conflict(&ranges(0, false), None), None);
    assert_eq!(VISITS.get(), 1, "readers do not look at readers");
    assert_eq!(index.conflict(&ranges(5, true), None), None);
    assert!(VISITS.get() <= 2 * 4000 + 1, "{} visits", VISITS.get());
}
