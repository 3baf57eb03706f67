use super::*;
use crate::access::{Access, AccountChange, PasswordHash, Permission, Roster, User};
use crate::cluster::{CatalogChange, ClusterChange, ClusterMap, Configuration, Groups, Member};
use crate::features::{Level, RIGHTS, TRANSACTIONS};
use crate::ids::NodeId;
use crate::kv::op::Range;

fn cluster(level: Level) -> Configuration {
    let member = Member { address: "a:1".to_owned(), store: 1, removed: false };
    let map = ClusterMap::initial("test", 1, level, [(NodeId(1), member)].into(), Groups::default());
    Configuration { map, catalog: Catalog::default(), replaced: Default::default() }
}

fn change(cluster: &mut Configuration, change: AccountChange, secret: u8) {
    let next = cluster.change_catalog(0, &CatalogChange::Account(change), &Default::default());
    *cluster = cluster.with_secret(next.expect("the change is possible"), [secret; 32]);
}

fn hash() -> PasswordHash {
    PasswordHash::new(format!("$2b$04${}", "a".repeat(53)).as_bytes())
}

fn add_ann() -> AccountChange {
    AccountChange::AddUser { user: "ann".to_owned(), password: Some(hash()) }
}

fn rights(cluster: &Configuration) -> Rights {
    let rights = Rights::with_ports(["events"]).with_users(&cluster.map.users);
    rights.with_catalog(cluster.map.number, Arc::new(cluster.catalog.clone()))
}

fn log_in(cluster: &Configuration, time_ms: u64) -> Token {
    let rights = rights(cluster);
    rights.token_for(rights.user("ann").expect("the user"), time_ms).expect("a token")
}

fn accepts(cluster: &Configuration, token: &Token) -> bool {
    rights(cluster).user_of(token, 0).is_some()
}

#[test]
fn a_token_that_has_ended_never_comes_back() {
    let mut cluster = cluster(RIGHTS);
    change(&mut cluster, add_ann(), 1);
    let saved =
        Roster { users: cluster.map.users.clone(), accounts: cluster.catalog.accounts.for_client(true) };
    let remove = || AccountChange::RemoveUser { user: "ann".to_owned() };
    let same_password = AccountChange::SetPassword { user: "ann".to_owned(), password: hash() };
    let mut ended = Vec::new();
    for steps in [
        vec![same_password],
        vec![remove(), add_ann()],
        vec![remove(), AccountChange::Merge(Box::new(saved))],
    ] {
        let token = log_in(&cluster, 5);
        assert!(accepts(&cluster, &token));
        ended.push(token);
        steps.into_iter().for_each(|step| change(&mut cluster, step, 1));
        assert!(!ended.iter().any(|token| accepts(&cluster, token)));
    }
}

#[test]
fn a_token_needs_the_secret_of_its_cluster_and_has_its_time() {
    let [here, there] = [1, 2].map(|secret| {
        let mut cluster = cluster(RIGHTS);
        change(&mut cluster, add_ann(), secret);
        cluster
    });
    // They differ in nothing that a backup, a log or an answer has.
    assert_eq!(here.map, there.map);
    assert!(here.catalog.accounts.for_client(true) == there.catalog.accounts.for_client(true));
    let token = log_in(&here, 0x500);
    assert!(accepts(&here, &token));
    assert!(!accepts(&there, &token));
    assert!(rights(&here).user_of(&token, 0x500).is_some());
    assert!(rights(&here).user_of(&token, 0x501).is_none());
    let later = format!("{}600", token.expose().strip_suffix("500").expect("the time"));
    assert!(!accepts(&here, &Token::from(later.as_str())));
    assert!(!accepts(&here, &Token::from(here.map.users["ann"].token.as_str())));
}

#[test]
fn the_tokens_of_the_previous_level_end_when_the_cluster_gets_its_secret() {
    let mut cluster = cluster(TRANSACTIONS);
    change(&mut cluster, add_ann(), 1);
    let old = log_in(&cluster, 1);
    assert!(accepts(&cluster, &old));
    assert!(!rights(&cluster).is_own_token(rights(&cluster).user("ann").expect("the user"), &old));
    let raised = cluster.change_map(&ClusterChange::Raise { level: RIGHTS }, &Default::default());
    let raised = cluster.with_secret(raised.expect("the level"), [1; 32]);
    assert_eq!([raised.map.number, raised.catalog.number], [cluster.map.number + 1; 2]);
    assert!(!accepts(&raised, &old));
    assert!(accepts(&raised, &log_in(&raised, 1)));
}

#[test]
fn prefixes_and_roles_cover_the_queues_of_their_locks_but_no_key_of_a_port() {
    let mut cluster = cluster(RIGHTS);
    let permission = Permission { read: true, write: true, key: "ev".into(), range_end: "ew".into() };
    change(&mut cluster, add_ann(), 1);
    change(&mut cluster, AccountChange::AddRole { role: "r".to_owned() }, 1);
    change(&mut cluster, AccountChange::Grant { role: "r".to_owned(), permission }, 1);
    change(&mut cluster, AccountChange::GrantRole { user: "ann".to_owned(), role: "r".to_owned() }, 1);
    let access = Access { write: ["ev".to_owned()].into(), ..Access::default() };
    cluster.map.users.insert("bob".to_owned(), User { token: "digest".to_owned(), access });
    let rights = rights(&cluster);
    for name in ["ann", "bob"] {
        let user = Principal::User(rights.user(name).expect("the user").clone());
        let allows = |op: Op| rights.decide(&user, Need::Op(&op)).is_ok();
        assert!(allows(Op::put("{ever}//1:7", "")), "{name}");
        assert!(allows(Op::Range(Range::prefix("{ever}//"))), "{name}");
        assert!(!allows(Op::Range(Range::prefix("{ever}/"))), "{name}");
        for key in ["{events}//1:7", "{events}/x}//y", "{events}x", "{other}//1:7"] {
            assert!(!allows(Op::put(key, "")), "{name} {key}");
            assert!(!allows(Op::Range(Range::prefix(key))), "{name} {key}");
        }
    }
}
