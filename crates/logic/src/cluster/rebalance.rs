//! Distributes shards evenly over replica groups, with as few moves as possible.

use std::collections::BTreeMap;

use crate::ids::GroupId;

/// Assigns each shard to one of `groups`, so that the numbers of shards differ by at most one. `owners` are the
/// current owners, in the order of the shards; an owner that is not in `groups` counts as none.
///
/// The result depends only on the arguments. Shards without an owner go to the least loaded group. Other shards move
/// only away from overloaded groups. Without any group, the owners do not change.
pub fn rebalance(owners: &mut [GroupId], groups: impl IntoIterator<Item = GroupId>) {
    let mut loads: BTreeMap<GroupId, usize> = groups.into_iter().map(|group| (group, 0)).collect();
    for owner in owners.iter() {
        if let Some(load) = loads.get_mut(owner) {
            *load += 1;
        }
    }
    for owner in owners.iter_mut() {
        if !loads.contains_key(owner)
            && let Some((_, to)) = least(&loads)
        {
            assign(&mut loads, owner, to);
        }
    }
    while let (Some((low, to)), Some((high, from))) = (least(&loads), most(&loads))
        && high - low >= 2
    {
        let at = owners.iter().position(|owner| *owner == from).expect("the most loaded group has a shard");
        *loads.entry(from).or_default() -= 1;
        assign(&mut loads, &mut owners[at], to);
    }
}

fn assign(loads: &mut BTreeMap<GroupId, usize>, owner: &mut GroupId, to: GroupId) {
    *owner = to;
    *loads.entry(to).or_default() += 1;
}

/// Returns the group with the fewest shards; the lowest number wins ties.
fn least(loads: &BTreeMap<GroupId, usize>) -> Option<(usize, GroupId)> {
    loads.iter().map(|(group, load)| (*load, *group)).min()
}

/// Returns the group with the most shards; the lowest number wins ties.
fn most(loads: &BTreeMap<GroupId, usize>) -> Option<(usize, GroupId)> {
    loads
        .iter()
        .map(|(group, load)| (*load, *group))
        .min_by_key(|(load, group)| (std::cmp::Reverse(*load), *group))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn owners(numbers: &str) -> Vec<GroupId> {
        numbers.split(' ').map(|number| GroupId(number.parse().expect("a number"))).collect()
    }

    /// The sequence of the course (MIT 6.5840): owners of twelve shards while groups join and leave.
    #[test]
    fn groups_join_and_leave_as_in_the_course() {
        let mut now = vec![GroupId(0); 12];
        let steps: [(&[u32], &str); 7] = [
            (&[1], "1 1 1 1 1 1 1 1 1 1 1 1"),
            (&[1, 2], "2 2 2 2 2 2 1 1 1 1 1 1"),
            (&[1, 2, 3], "3 3 2 2 2 2 3 3 1 1 1 1"),
            (&[1, 2, 3, 4], "4 3 4 2 2 2 3 3 4 1 1 1"),
            (&[1, 2, 3, 4, 5], "4 3 4 5 2 2 3 3 4 5 1 1"),
            (&[1, 2, 3, 4, 5, 7], "7 7 4 5 2 2 3 3 4 5 1 1"),
            (&[1, 2, 3, 4, 5], "1 2 4 5 2 2 3 3 4 5 1 1"),
        ];
        for (groups, expected) in steps {
            rebalance(&mut now, groups.iter().copied().map(GroupId));
            assert_eq!(now, owners(expected), "{groups:?}");
        }
    }

    /// The minimum number of moves: shards without an owner, and those above the share of their group. As many groups
    /// as possible keep one extra shard.
    fn fewest_moves(owners: &[GroupId], groups: &[GroupId]) -> usize {
        let mut loads: Vec<usize> =
            groups.iter().map(|group| owners.iter().filter(|owner| *owner == group).count()).collect();
        loads.sort_unstable_by_key(|load| std::cmp::Reverse(*load));
        let (share, larger) = (owners.len() / groups.len(), owners.len() % groups.len());
        let kept = loads.iter().enumerate().map(|(at, load)| (*load).min(share + usize::from(at < larger)));
        owners.len() - kept.sum::<usize>()
    }

    proptest! {
        #[test]
        fn balanced_with_as_few_moves_as_possible(
            before in prop::collection::vec(0_u32..8, 1..60),
            groups in prop::collection::btree_set(1_u32..10, 1..9),
        ) {
            let before: Vec<GroupId> = before.into_iter().map(GroupId).collect();
            let groups: Vec<GroupId> = groups.into_iter().map(GroupId).collect();
            let mut after = before.clone();
            rebalance(&mut after, groups.iter().copied());
            let load = |group: &GroupId| after.iter().filter(|owner| *owner == group).count();
            let loads: Vec<usize> = groups.iter().map(load).collect();
            prop_assert_eq!(loads.iter().sum::<usize>(), after.len());
            prop_assert!(loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1);
            let moved = before.iter().zip(&after).filter(|(before, after)| before != after).count();
            prop_assert_eq!(moved, fewest_moves(&before, &groups));
        }
    }
}
