use super::*;
use crate::access::Access;

fn member(n: u64) -> (NodeId, Member) {
    (NodeId(n), Member { address: format!("n{n}:1"), store: 100 + n, removed: false })
}

/// Creates a cluster whose founders belong to these groups, in the order of their numbers.
fn sharded(shards: u32, groups: &[u32]) -> ClusterMap {
    let nodes: Vec<_> = (1..).zip(groups).map(|(n, group)| (NodeId(n), GroupId(*group))).collect();
    let members = nodes.iter().map(|(node, _)| member(node.0)).collect();
    ClusterMap::initial("test", shards, 1, members, founding_groups(shards, nodes))
}

/// Creates a cluster with one shard.
fn map(founders: usize) -> ClusterMap {
    sharded(1, &vec![1; founders])
}

fn admit(store: u64, address: &str, replace: Option<u64>) -> ClusterChange {
    ClusterChange::Admit { store, address: address.to_owned(), replace: replace.map(NodeId) }
}

fn with_more(mut map: ClusterMap, count: u64) -> ClusterMap {
    for number in 0..count {
        let store = 200 + number;
        map = map.change(&admit(store, &format!("new{number}:1"), None)).expect("the limit is not reached");
    }
    map
}

fn nodes(numbers: &[u64]) -> BTreeSet<NodeId> {
    numbers.iter().copied().map(NodeId).collect()
}

fn join(group: u32, members: &[u64]) -> ClusterChange {
    ClusterChange::Join { groups: [(GroupId(group), nodes(members))].into() }
}

fn leave(group: u32) -> ClusterChange {
    ClusterChange::Leave { groups: [GroupId(group)].into() }
}

fn replace(group: u32, node: u64, with: u64) -> ClusterChange {
    ClusterChange::Replace { group: GroupId(group), node: NodeId(node), with: NodeId(with) }
}

fn replicas(map: &ClusterMap, shard: u32) -> Vec<u64> {
    map.replicas(ShardId(shard)).map(|node| node.0).collect()
}

fn owners(map: &ClusterMap) -> Vec<u32> {
    map.owners.iter().map(|owner| owner.group.0).collect()
}

#[test]
fn admitting_a_node_is_idempotent() {
    let map = with_more(map(3), 1);
    assert_eq!((map.number, map.node_of(200)), (2, Some(NodeId(4))));
    assert_eq!(map.change(&admit(200, "new0:1", None)).as_ref(), Ok(&map));
    let moved = map.change(&admit(200, "elsewhere:1", None)).expect("known");
    assert_eq!((moved.number, &*moved.nodes[&NodeId(4)].address), (3, "elsewhere:1"));
    assert!(map.change(&admit(7, "n1:1", None)).is_err(), "the address is taken");
}

#[test]
fn a_machine_with_a_new_disk_can_replace_itself() {
    let again = admit(200, "n3:1", Some(3));
    let map = map(3).change(&again).expect("n3 is a member");
    assert_eq!((map.number, replicas(&map, 1), map.placement(ShardId(1)).number), (2, vec![1, 2, 4], 2));
    assert!(map.is_removed(NodeId(3)));
    assert_eq!(map.change(&again).as_ref(), Ok(&map), "the change is idempotent");
    assert!(map.change(&admit(201, "n5:1", Some(3))).is_err(), "n3 was already replaced");
    let map = map.change(&admit(203, "n5:1", None)).expect("the limit is not reached");
    let map = map.change(&admit(202, "n6:1", Some(5))).expect("n5 is a member");
    assert_eq!(replicas(&map, 1), [1, 2, 4], "n5 had no replicas");
}

#[test]
fn a_node_that_is_running_cannot_be_replaced_at_its_address() {
    let replace = |down| {
        map(3).change_with_replaced(
            &admit(200, "n3:1", Some(3)),
            &nodes(down),
            &nodes(&[]),
            &Catalog::default(),
        )
    };
    assert!(replace(&[2]).expect_err("n3 answers").to_string().contains("n3 is still running at n3:1"));
    let (map, replaced) = replace(&[3]).expect("n3 is down");
    assert!(map.is_removed(NodeId(3)) && replaced.is_empty());
}

#[test]
fn a_replaced_node_stays_a_member_until_it_is_removed_or_gets_replicas_again() {
    let (none, first) = (nodes(&[]), admit(200, "n4:1", Some(3)));
    let (map, replaced) =
        map(3).change_with_replaced(&first, &none, &none, &Catalog::default()).expect("n3 is a member");
    assert_eq!((replicas(&map, 1), map.is_member(NodeId(3)), &replaced), (vec![1, 2, 4], true, &nodes(&[3])));
    let next = |change| map.change_with_replaced(&change, &none, &replaced, &Catalog::default());
    assert_eq!(next(first), Ok((map.clone(), replaced.clone())), "the change is idempotent");
    let error = next(admit(201, "n5:1", Some(3))).expect_err("n4 replaces it");
    assert!(error.to_string().contains("already being replaced"));
    let drain = ClusterChange::Drain { node: NodeId(1), shrink: false };
    assert!(next(drain).expect_err("n3 is not a spare").to_string().contains("no free node"));
    let replaced_after = |change| next(change).expect("possible").1;
    assert_eq!(replaced_after(admit(201, "n5:1", Some(4))), nodes(&[3, 4]));
    assert_eq!(replaced_after(replace(1, 4, 3)), none);
    assert_eq!(replaced_after(ClusterChange::Remove { node: NodeId(3) }), none);
}

#[test]
fn a_node_is_needed_until_each_shard_has_committed_its_placement_without_it() {
    let map = with_more(sharded(2, &[1, 1, 1, 2, 2, 2]), 1);
    assert_eq!(map.shard_that_needs(NodeId(7), &[]), None, "no shard has ever moved");
    assert_eq!(map.shard_that_needs(NodeId(1), &[]), Some(ShardId::SYSTEM));
    let map = map.change(&replace(1, 3, 7)).expect("n7 is free");
    let data = map.all_shards().find(|shard| map.group_of(*shard) == Some(GroupId(1))).expect("it has one");
    let report = |shard, placement, members: &[u64]| CommittedMembers {
        shard,
        placement,
        members: nodes(members).into_iter().collect(),
    };
    let needs =
        |other| map.shard_that_needs(NodeId(3), &[report(ShardId::SYSTEM, map.number, &[1, 2, 7]), other]);
    assert_eq!(needs(report(data, map.number, &[1, 2, 7])), None);
    assert_eq!(needs(report(data, map.number, &[1, 2, 3, 7])), Some(data), "it is still a member");
    assert_eq!(needs(report(data, 0, &[1, 2])), Some(data), "a leader may have added it since");
    assert_eq!(needs(report(ShardId(3 - data.0), map.number, &[4, 5, 6])), Some(data), "nothing is known");
}

#[test]
fn a_recovered_cluster_has_one_node_and_the_newest_map() {
    let before = with_more(map(3), 2);
    let after = before.recover(NodeId(2), 50);
    assert_eq!((replicas(&after, 1), after.members().count()), (vec![2], 1));
    assert_eq!(after.placement(ShardId(1)).number, after.number, "it is newer than every earlier placement");
    assert!(with_more(before, 1000).number < after.number);
}

#[test]
fn each_recovery_creates_another_cluster_and_the_last_one_is_the_newest() {
    let before = map(3);
    let [first, second] = [(1, 50), (2, 51)].map(|(node, time)| before.recover(NodeId(node), time));
    assert!(before.recovery < first.recovery && first.recovery < second.recovery);
    let changed = with_more(first.clone(), 1);
    assert_eq!(changed.recovery, first.recovery, "other changes keep the cluster");
    assert!(changed.recover(NodeId(1), 7).recovery > first.recovery, "the clock was set back");
}

#[test]
fn a_map_from_before_recoveries_were_recorded_can_be_read() {
    let map = map(3);
    let text = serde_json::to_string(&map).expect("a map is plain data");
    assert!(!text.contains("recovery"), "older versions get the format that they know: {text}");
    assert_eq!(serde_json::from_str::<ClusterMap>(&text).expect("valid"), map);
}

#[test]
fn replacing_a_node_moves_its_replicas_and_renumbers_the_placement() {
    let map = with_more(map(3), 1);
    assert_eq!(map.placement(ShardId(1)).number, 0, "the initial placement has number 0");
    let next = map.change(&replace(1, 2, 4)).expect("n4 is free");
    assert_eq!((next.number, next.placement(ShardId(1)).number, replicas(&next, 1)), (3, 3, vec![1, 3, 4]));
    assert_eq!(next.change(&replace(1, 2, 4)).as_ref(), Ok(&next), "the change is idempotent");
    for (node, with) in [(1, 3), (1, 1), (2, 9), (9, 2)] {
        assert!(next.change(&replace(1, node, with)).is_err(), "{node} to {with}");
    }
}

#[test]
fn a_drained_node_can_be_removed_and_its_number_is_not_reused() {
    let map = with_more(map(3), 1);
    let (drain, remove) =
        (ClusterChange::Drain { node: NodeId(3), shrink: false }, ClusterChange::Remove { node: NodeId(3) });
    assert!(map.change(&remove).expect_err("it has replicas").contains("quorate node drain 3"));
    let drained = map.change(&drain).expect("n4 is free");
    assert_eq!(replicas(&drained, 1), [1, 2, 4]);
    let left = drained.change(&remove).expect("it has no replicas");
    assert!(left.is_removed(NodeId(3)));
    assert_eq!(left.change(&remove).as_ref(), Ok(&left));
    assert!(left.change(&ClusterChange::Extend { group: GroupId(1), node: NodeId(3) }).is_err());
    assert!(
        left.change(&admit(103, "n3:1", None)).is_err(),
        "the data directory identifies the removed node"
    );
    assert_eq!(with_more(left, 2).nodes.last_key_value().map(|(node, _)| *node), Some(NodeId(5)));
}

#[test]
fn without_a_free_node_a_group_shrinks_only_on_request() {
    let drain = |shrink| ClusterChange::Drain { node: NodeId(3), shrink };
    let drained = |founders, shrink| map(founders).change(&drain(shrink)).map(|map| replicas(&map, 1));
    assert!(drained(3, false).expect_err("two would be left").contains("--shrink"));
    assert_eq!(drained(3, true), Ok(vec![1, 2]));
    assert_eq!(drained(5, false), Ok(vec![1, 2, 4, 5]));
    assert!(map(1).change(&ClusterChange::Drain { node: NodeId(1), shrink: true }).is_err());
}

#[test]
fn replicas_of_a_drained_node_move_to_nodes_that_are_up() {
    let map = with_more(sharded(4, &[1, 1, 1]), 2);
    let drain = ClusterChange::Drain { node: NodeId(3), shrink: false };
    for (down, system, data) in [(vec![], 5, 4), (vec![4], 5, 5)] {
        let drained = map.change_avoiding(&drain, &nodes(&down)).expect("two nodes are free");
        assert_eq!((replicas(&drained, 0), replicas(&drained, 1)), (vec![1, 2, system], vec![1, 2, data]));
    }
}

#[test]
fn a_drain_does_not_count_on_nodes_that_are_down() {
    let drained = |map: &ClusterMap, shrink, down| {
        let drain = ClusterChange::Drain { node: NodeId(3), shrink };
        map.change_avoiding(&drain, &nodes(down)).map(|map| replicas(&map, 1))
    };
    let with_spare = with_more(map(3), 1);
    let refused = drained(&with_spare, false, &[4]).expect_err("the spare is down");
    assert!(refused.contains("n4 could take the replicas of n3, but does not answer"), "{refused}");
    assert_eq!(drained(&with_spare, true, &[4]), Ok(vec![1, 2]));
    assert_eq!(drained(&with_spare, false, &[2]), Ok(vec![1, 2, 4]));
    let refused = drained(&map(3), true, &[2]).expect_err("n1 would be alone");
    assert!(refused.contains("no majority that answers; first start or replace n2"), "{refused}");
    assert!(drained(&map(5), false, &[1, 2]).is_err(), "two of four are no majority");
    assert_eq!(drained(&map(5), false, &[1, 3]), Ok(vec![1, 2, 4, 5]));
}

#[test]
fn founding_groups_share_the_shards_and_the_first_hosts_the_system_shard() {
    let map = sharded(4, &[1, 1, 1, 2, 2, 2]);
    assert_eq!(map.all_shards().map(|shard| shard.0).collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
    assert_eq!((map.load(GroupId(1)), map.load(GroupId(2))), (2, 2));
    assert_eq!((map.system_shard(), replicas(&map, 0)), (ShardId::SYSTEM, vec![1, 2, 3]));
    for shard in map.all_shards() {
        assert_eq!(map.first_voters(shard), map.placement(shard).nodes, "{shard}");
    }
    let apart = sharded(4, &[0, 0, 0, 1, 1, 1]);
    assert_eq!((replicas(&apart, 0), replicas(&apart, 3)), (vec![1, 2, 3], vec![4, 5, 6]));
    let one = sharded(1, &[1, 1, 1]);
    assert_eq!(one.all_shards().collect::<Vec<_>>(), [ShardId(1)]);
    assert_eq!((one.system_shard(), replicas(&one, 0)), (ShardId(1), vec![]));
}

/// `shardcfg TestBasic` and `shardctrler TestBasic` of the course, on configurations alone.
#[test]
fn groups_join_and_leave() {
    let first = with_more(sharded(12, &[1, 1, 1]), 6);
    let two = first.change(&join(2, &[4, 5, 6])).expect("they are free");
    assert_eq!(owners(&two), [2, 2, 2, 2, 2, 2, 1, 1, 1, 1, 1, 1]);
    assert_eq!(two.change(&join(2, &[4, 5, 6])).as_ref(), Ok(&two), "the change is idempotent");
    assert!(two.change(&join(2, &[7, 8, 9])).is_err(), "it has other nodes");
    assert!(
        two.change(&join(3, &[6, 7, 8])).expect_err("n6 is taken").contains("already belongs to group 2")
    );
    assert!(two.change(&join(3, &[])).is_err() && two.change(&join(3, &[77])).is_err());
    let three = two.change(&join(3, &[7, 8, 9])).expect("they are free");
    assert_eq!(owners(&three), [3, 3, 2, 2, 2, 2, 3, 3, 1, 1, 1, 1]);
    let left = three.change(&leave(2)).expect("two are left");
    assert_eq!((left.load(GroupId(1)), left.load(GroupId(3))), (6, 6));
    assert_eq!(left.change(&leave(2)).as_ref(), Ok(&left));
    let several = ClusterChange::Leave { groups: [GroupId(1), GroupId(3)].into() };
    assert!(left.change(&several).is_err(), "the shards need a group");
    assert!(left.change(&join(2, &[4, 5, 6])).is_ok(), "group numbers can be reused");
}

#[test]
fn every_move_of_a_shard_raises_its_placement_number() {
    let mut map = sharded(2, &[1, 1, 1, 2, 2, 2]);
    let mut before = map.placement(ShardId(1)).number;
    let first = owners(&map)[0];
    for to in [3 - first, first, 3 - first] {
        map = map.change(&ClusterChange::Move { shard: ShardId(1), to: GroupId(to) }).expect("it exists");
        assert_eq!(owners(&map)[0], to);
        assert!(map.placement(ShardId(1)).number > before);
        before = map.placement(ShardId(1)).number;
    }
    let other = map.placement(ShardId(2));
    assert_eq!(other.number, 0, "it did not move");
    for (shard, to) in [(3, 1), (0, 1), (1, 0), (1, 7)] {
        assert!(map.change(&ClusterChange::Move { shard: ShardId(shard), to: GroupId(to) }).is_err());
    }
}

#[test]
fn the_system_shard_leaves_with_its_nodes() {
    let map = with_more(sharded(4, &[1, 1, 1, 2, 2, 2]), 1);
    let left = map.change(&leave(1)).expect("one is left");
    assert_eq!((replicas(&left, 0), left.load(GroupId(2))), (vec![4, 5, 6], 4));
    let replaced = map.change(&replace(1, 2, 7)).expect("n7 is free");
    assert_eq!(
        (replicas(&replaced, 0), &replaced.groups[&GroupId(1)].nodes),
        (vec![1, 3, 7], &nodes(&[1, 3, 7]))
    );
    let only_there = map.change(&replace(0, 2, 5)).expect("n5 can be in both groups");
    assert_eq!((replicas(&only_there, 0), only_there.groups_of(NodeId(2)).count()), (vec![1, 3, 5], 1));
    let drained = map.change(&ClusterChange::Drain { node: NodeId(1), shrink: false }).expect("n7 is free");
    assert_eq!(drained.groups_of(NodeId(1)).count(), 0);
    assert_eq!(replicas(&drained, 0).len(), 3);
}

#[test]
fn preferred_leaders_are_spread_evenly() {
    assert_eq!(map(3).preferred_leader(ShardId(1)), None);
    for groups in [&[1, 1, 1][..], &[1, 1, 1, 2, 2, 2], &[1, 1, 1, 2, 2, 2, 3, 3, 3]] {
        let map = sharded(18, groups);
        let leaders: Vec<NodeId> = map.all_shards().filter_map(|shard| map.preferred_leader(shard)).collect();
        assert_eq!(leaders.len(), 19);
        for (node, _) in map.members() {
            let led = leaders.iter().filter(|leader| **leader == node).count();
            assert!((18 / groups.len()..=18 / groups.len() + 1).contains(&led), "{node} leads {led}");
        }
        assert!(
            map.all_shards()
                .all(|shard| map.replicas(shard).any(|node| Some(node) == map.preferred_leader(shard)))
        );
    }
}

#[test]
fn the_shards_of_a_lost_node_are_spread_evenly() {
    for nodes in [3, 5] {
        let map = sharded(50, &vec![1; nodes]);
        for (lost, _) in map.members() {
            let leader = |shard| map.preferred_leaders(shard).into_iter().find(|node| *node != lost);
            let led = |node| map.all_shards().filter(|shard| leader(*shard) == Some(node)).count();
            let counts: Vec<usize> = map.members().filter(|it| it.0 != lost).map(|it| led(it.0)).collect();
            assert!(counts.iter().all(|one| counts.iter().all(|other| *one <= other + 2)), "{counts:?}");
        }
    }
}

/// Maps are read from disk and received from other nodes.
#[test]
fn an_inconsistent_map_does_not_panic() {
    let mut map = sharded(4, &[1, 1, 1]);
    map.owners.truncate(1);
    map.groups.clear();
    for shard in [0, 1, 3, 9].map(ShardId) {
        assert_eq!((map.placement(shard), map.group_of(shard)), (Placement::default(), None));
        assert_eq!(map.preferred_leader(shard), None);
    }
    map.founders.clear();
    assert!(map.first_voters(ShardId(2)).is_empty());
}

#[test]
fn the_last_administrator_cannot_be_removed() {
    let map = map(3);
    let user = |admin| User { token: format!("{admin}"), access: Access { admin, ..Access::default() } };
    let add = |map: &ClusterMap, name: &str, admin| {
        map.change(&ClusterChange::AddUser { name: name.to_owned(), user: user(admin) })
    };
    let remove =
        |map: &ClusterMap, name: &str| map.change(&ClusterChange::RemoveUser { name: name.to_owned() });
    let map = add(&add(&map, "admin", true).expect("the first"), "app", false).expect("another");
    assert_eq!(add(&map, "app", false), Ok(map.clone()), "the change is idempotent");
    assert!(add(&map, "app", true).is_err(), "adding a user again does not change its permissions");
    assert!(add(&map, "a b", false).is_err() && add(&map, "", false).is_err());
    assert!(remove(&map, "admin").is_err());
    let map = remove(&map, "app").expect("only the last administrator is kept");
    assert_eq!(remove(&map, "app"), Ok(map.clone()), "the change is idempotent");
    let map = remove(&add(&map, "root", true).expect("another"), "admin").expect("there is one left");
    assert_eq!(map.users.keys().collect::<Vec<_>>(), ["root"]);
}

#[test]
fn the_total_size_of_users_is_limited() {
    let mut map = map(3);
    let write = (0..100).map(|i| format!("{i}{}", "x".repeat(100))).collect();
    let user = User { token: String::new(), access: Access { write, ..Access::default() } };
    let mut added = 0;
    while let Ok(next) = map.change(&ClusterChange::AddUser { name: added.to_string(), user: user.clone() }) {
        map = next;
        added += 1;
    }
    assert!((5..20).contains(&added), "{added}");
}

/// Gives the nodes the zones with these letters, in order. A space stands for no zone.
fn in_zones(map: ClusterMap, letters: &str) -> Configuration {
    let mut catalog = Catalog::default();
    for (node, letter) in (1..).map(NodeId).zip(letters.chars()) {
        catalog.zones.set(node, letter.to_string().trim());
    }
    Configuration { map, catalog, replaced: Replaced::new() }
}

#[test]
fn a_drain_takes_the_answering_spare_that_spreads_the_group_best() {
    let cluster = in_zones(with_more(sharded(2, &[1, 1, 1]), 4), "abcab c");
    for (down, spare) in [(&[][..], 7), (&[7], 6), (&[6, 7], 4)] {
        let drain = ClusterChange::Drain { node: NodeId(3), shrink: false };
        let map = cluster.change_map(&drain, &nodes(down)).expect("a spare answers").map;
        assert_eq!([replicas(&map, 0), replicas(&map, 1)], [[1, 2, spare]; 2]);
    }
}

fn drain(cluster: &Configuration, node: u64, shrink: bool) -> Result<Configuration, CatalogError> {
    cluster.change_map(&ClusterChange::Drain { node: NodeId(node), shrink }, &nodes(&[]))
}

#[test]
fn a_drained_node_gets_replicas_only_by_name() {
    let mut cluster = in_zones(with_more(sharded(2, &[1, 1, 1]), 2), "");
    for node in [1, 2] {
        cluster = drain(&cluster, node, false).expect("there is a spare");
    }
    assert_eq!([replicas(&cluster.map, 0), replicas(&cluster.map, 1)], [[3, 4, 5]; 2]);
    assert_eq!(drain(&cluster, 2, false).as_ref(), Ok(&cluster), "a repetition changes nothing");
    assert_eq!(replicas(&drain(&cluster, 3, true).expect("it may shrink").map, 1), [4, 5]);
    let refusal = drain(&cluster, 3, false).expect_err("both spares were drained").to_string();
    assert!(refusal.contains("`quorate group replace 1 --node 3 --with 1`"), "{refusal}");

    let remedy = ClusterChange::Replace { group: GroupId(1), node: NodeId(3), with: NodeId(1) };
    cluster = cluster.change_map(&remedy, &nodes(&[])).expect("the node is named");
    assert_eq!([replicas(&cluster.map, 0), replicas(&cluster.map, 1)], [[1, 4, 5]; 2]);
    assert_eq!(cluster.catalog.drained, nodes(&[2]));
}

#[test]
fn the_catalog_names_departures() {
    let mut cluster = in_zones(with_more(map(3), 1), "");
    let mut apply = |change| {
        cluster = cluster.change_map(&change, &nodes(&[])).expect("it is possible");
        (cluster.catalog.drained.clone(), cluster.catalog.leaving.clone())
    };
    assert_eq!(apply(ClusterChange::Drain { node: NodeId(1), shrink: false }), (nodes(&[1]), nodes(&[])));
    assert_eq!(
        apply(ClusterChange::Admit { store: 9, address: "new:1".into(), replace: Some(NodeId(2)) }).1,
        nodes(&[2])
    );
    assert_eq!(apply(ClusterChange::Remove { node: NodeId(2) }), (nodes(&[1]), nodes(&[])));
}

#[test]
fn the_system_shard_stays_spread_when_its_group_leaves() {
    let cluster = in_zones(sharded(2, &[1, 1, 1, 2, 2, 2, 2, 2]), "abcaabbc");
    let leave = ClusterChange::Leave { groups: [GroupId(1)].into() };
    assert_eq!(replicas(&cluster.change_map(&leave, &nodes(&[])).expect("a group stays").map, 0), [4, 6, 8]);
}

#[test]
fn a_zone_with_half_of_a_group_is_a_risk_with_a_remedy() {
    let risks = |voters: usize, letters: &str, down: &[u64]| {
        let cluster =
            in_zones(with_more(sharded(2, &vec![1; voters]), (letters.len() - voters) as u64), letters);
        cluster.catalog.zones.risks(&cluster.map, &nodes(down))
    };
    for safe in ["   ", "a  ", "abc", "abcd", "aabbc"] {
        assert_eq!(risks(safe.len(), safe, &[]), []);
    }
    for (voters, letters, down, is_avoidable, remedy) in [
        (3, "aabbc", &[][..], true, "`quorate group replace 1 --node 2 --with 5`"),
        (3, "aabbc", &[5], true, "--zone c --replace 2`"),
        (3, "aa c", &[], true, "--node 2 --with 4`"),
        (3, "aab ", &[], true, "--node 2 --with 4`"),
        (3, "aab ", &[4], false, "three zones"),
        (3, "aab", &[], false, "three zones"),
        (4, "aabc", &[], false, "three or five nodes"),
    ] {
        let [risk] = &risks(voters, letters, down)[..] else { panic!("{letters} has one risk") };
        assert_eq!((&*risk.zone, risk.is_avoidable), ("a", is_avoidable));
        assert!(risk.text.contains(remedy), "{}", risk.text);
    }
}

#[test]
fn a_zone_stays_until_it_is_changed() {
    let node = NodeId(1);
    let mut cluster = in_zones(map(3), "");
    let mut describe = |zone: &str| {
        let description = Description { store: 101, zone: zone.to_owned(), ..Description::default() };
        let change = CatalogChange::Member(MemberChange::Describe { node, description: description.clone() });
        cluster = cluster.change_catalog(0, &change, &nodes(&[]))?;
        assert!(cluster.catalog.has_description(&cluster.map, node, &description));
        Ok::<_, CatalogError>(cluster.catalog.zones.of(node).unwrap_or_default().to_owned())
    };
    for (label, recorded) in [("a", "a"), ("", "a"), ("b", "b"), ("none", "")] {
        assert_eq!(describe(label).as_deref(), Ok(recorded));
    }
    describe("a\"b").expect_err("it would break the metrics");
}
