use super::*;
use crate::cluster::{CatalogChange, Member};
use crate::features::NEWEST;
use crate::ids::ShardId;

fn cluster(size: u64) -> Configuration {
    let member = |id| (NodeId(id), Member { address: format!("host-{id}:2380"), store: id, removed: false });
    let groups = [(GroupId(1), (1..=size).map(NodeId).collect())].into();
    let map = ClusterMap::initial("test", 1, NEWEST, (1..=size).map(member).collect(), groups);
    Configuration { map, catalog: Catalog::default(), replaced: BTreeSet::new() }
}

fn apply(before: &Configuration, change: MemberChange, down: &[u64]) -> Result<Configuration, CatalogError> {
    before.change_catalog(0, &CatalogChange::Member(change), &down.iter().copied().map(NodeId).collect())
}

fn add(id: u64, is_learner: bool) -> MemberChange {
    MemberChange::Add { id, peer_urls: vec![format!("https://host-{id}:2380")], is_learner }
}

fn start(id: u64, store: u64) -> MemberChange {
    let description = Description { store, name: format!("m{id}"), ..Description::default() };
    MemberChange::Start { address: format!("host-{id}:2380"), description }
}

fn voters(configuration: &Configuration) -> Vec<u64> {
    configuration.map.replicas(ShardId(1)).map(|node| node.0).collect()
}

#[test]
fn a_learner_is_placed_when_it_starts_and_votes_when_it_is_promoted() {
    let added = apply(&cluster(1), add(70, true), &[]).expect("added");
    let promote = || MemberChange::Promote { id: 70 };
    assert_eq!(apply(&added, promote(), &[]), Err(MemberError::LearnerNotReady.into()));
    let started = apply(&added, start(70, 700), &[]).expect("expected");
    assert_eq!((voters(&started), started.catalog.learners()), (vec![1], [NodeId(2)].into()));
    assert_eq!(started.map.placement(ShardId(1)).number, started.map.number, "the leader follows");
    assert_eq!(apply(&started, start(70, 700), &[]).as_ref(), Ok(&started), "a start can be repeated");
    assert_eq!(apply(&started, promote(), &[2]), Err(MemberError::LearnerNotReady.into()));
    let promoted = apply(&started, promote(), &[]).expect("ready");
    assert_eq!((voters(&promoted), promoted.catalog.learners()), (vec![1, 2], BTreeSet::new()));
    assert_eq!(apply(&promoted, promote(), &[]), Err(MemberError::NotLearner.into()));
    assert_eq!(promoted.catalog.member_id(NodeId(2)), 70);
}

#[test]
fn only_an_expected_member_starts_and_only_with_one_data_directory() {
    assert!(apply(&cluster(1), start(70, 700), &[]).is_err());
    let added = apply(&cluster(1), add(70, false), &[]).expect("added");
    assert_eq!(voters(&added), [1], "a member that has not started does not count");
    let started = apply(&added, start(70, 700), &[]).expect("expected");
    assert_eq!(voters(&started), [1, 2]);
    let again = apply(&started, start(70, 701), &[]).expect_err("its votes are lost").to_string();
    assert!(again.contains("etcdctl member remove 46"), "{again}");
}

#[test]
fn a_founder_that_has_connected_cannot_start_with_another_data_directory() {
    let peer_urls = vec!["https://host-3:2380".to_owned()];
    let mut founded = apply(&cluster(3), MemberChange::Update { id: 3, peer_urls }, &[]).expect("valid");
    founded.map.nodes.entry(NodeId(3)).and_modify(|absent| absent.store = 0);
    let late = apply(&founded.with_stores(|_| None), start(3, 301), &[]).expect("it has never run");
    assert_eq!(late.map.node_of(301), Some(NodeId(3)));

    let connected = founded.with_stores(|node| Some(node.0 * 100));
    assert_eq!(connected.map.node_of(1), Some(NodeId(1)), "the map decides where it knows");
    let again = apply(&connected, start(3, 301), &[]).expect_err("it may have voted").to_string();
    assert!(again.contains("etcdctl member remove 3"), "{again}");
}

#[test]
fn peer_urls_are_valid_and_unique() {
    let with = |urls: &[&str]| {
        let peer_urls = urls.iter().map(ToString::to_string).collect();
        apply(&cluster(2), MemberChange::Update { id: 1, peer_urls }, &[])
    };
    for bad in
        [&[][..], &["host:1"], &["http://host"], &["http://host:1/path"], &["http://a:1"; MAX_URLS + 1]]
    {
        assert_eq!(with(bad), Err(MemberError::BadUrls.into()), "{bad:?}");
    }
    assert_eq!(with(&["http://new:1", "http://host-2:2380"]), Err(MemberError::UrlExists.into()));
    let moved = with(&["http://[::1]:1", "http://host-1:2380"]).expect("valid");
    assert_eq!(moved.map.nodes[&NodeId(1)].address, "[::1]:1");
    let back = ClusterChange::Admit { store: 1, address: "old:1".to_owned(), replace: None };
    assert!(moved.change_map(&back, &BTreeSet::new()).is_err(), "the node cannot undo it");
}

#[test]
fn a_removal_leaves_a_majority_that_answers() {
    let remove = |size, id, down: &[u64]| apply(&cluster(size), MemberChange::Remove { id }, down);
    assert_eq!(remove(3, 1, &[3]), Err(MemberError::NoMajority.into()));
    assert_eq!(remove(1, 1, &[]), Err(MemberError::NoMajority.into()));
    assert_eq!(remove(3, 9, &[]), Err(MemberError::NotFound.into()));
    let removed = remove(3, 3, &[3]).expect("the dead member can go");
    assert_eq!((voters(&removed), removed.replaced), (vec![1, 2], [NodeId(3)].into()));
}

#[test]
fn a_removed_learner_loses_its_replicas_and_then_its_profile() {
    let added = apply(&cluster(1), add(70, true), &[]).expect("added");
    let started = apply(&added, start(70, 700), &[]).expect("expected");
    let remove = ClusterChange::Remove { node: NodeId(2) };
    assert!(started.change_map(&remove, &BTreeSet::new()).is_err(), "it has replicas");
    let leaving = apply(&started, MemberChange::Remove { id: 70 }, &[2]).expect("it has no vote");
    assert!(leaving.catalog.learners().is_empty());
    assert_eq!(leaving.map.placement(ShardId(1)).number, leaving.map.number);
    let removed = leaving.change_map(&remove, &BTreeSet::new()).expect("it has left");
    assert_eq!(removed.catalog.members(&removed.map), [Profile::of(NodeId(1))]);
}

#[test]
fn a_repeated_request_has_no_effect() {
    let (change, down) = (CatalogChange::Member(add(70, false)), BTreeSet::new());
    let added = cluster(1).change_catalog(5, &change, &down).expect("added");
    assert_eq!((added.map.number, added.catalog.number), (2, 2));
    assert_eq!(added.change_catalog(5, &change, &down).as_ref(), Ok(&added));
    assert!(added.change_catalog(6, &change, &down).is_err());
}
