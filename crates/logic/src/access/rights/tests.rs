use super::*;
use crate::access::rotation::MAX_EARLIER_TOKENS;
use crate::access::{
    Access, AccountChange, AccountError, PasswordHash, Permission, Roster, TokenDigest, User,
};
use crate::cluster::{CatalogChange, ClusterChange, ClusterMap, Configuration, Groups, Member};
use crate::features::{Level, NEWEST, RIGHTS, TRANSACTIONS};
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
    // The two clusters look the same in every backup, log and response.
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
    cluster.catalog.accounts.salt = "the salt of 0.2.0".to_owned();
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

fn token(number: u8) -> Token {
    Token::new([number; 32])
}

fn add_bob(cluster: &mut Configuration, number: u8) {
    let user = User { token: token(number).digest(), access: Access::default() };
    let add = ClusterChange::AddUser { name: "bob".to_owned(), user };
    *cluster = cluster.change_map(&add, &Default::default()).expect("the user is new");
}

fn with_bob(level: Level) -> Configuration {
    let mut cluster = cluster(level);
    add_bob(&mut cluster, 0);
    cluster
}

fn add_token(number: u8) -> AccountChange {
    AccountChange::AddToken { user: "bob".to_owned(), token: TokenDigest(token(number).digest()) }
}

fn retire(newer: u8, overlap_ms: u64, now_ms: u64) -> AccountChange {
    let newer = TokenDigest(token(newer).digest());
    AccountChange::RetireTokens { user: "bob".to_owned(), newer, overlap_ms, now_ms }
}

/// Returns the numbers of the valid tokens, and checks that open connections accept the same tokens as new ones.
fn valid(cluster: &Configuration) -> Vec<u8> {
    let rights = rights(cluster);
    let is_valid = |number: &u8| {
        let open = Principal::User(Login::new("bob", &token(*number).digest()));
        let is_accepted = rights.user_of(&token(*number), 0).is_some();
        assert_eq!(rights.decide(&open, Need::Status).is_ok(), is_accepted, "token {number}");
        is_accepted
    };
    (0..20).filter(is_valid).collect()
}

#[test]
fn an_earlier_token_ends_with_the_shortest_overlap_of_the_rotations_after_it() {
    let mut cluster = with_bob(NEWEST);
    let expire = |now_ms| AccountChange::ExpireTokens { now_ms };
    for (step, expected) in [
        (add_token(1), &[0, 1][..]),
        // The rotation was interrupted, so the new token may be lost, and the old one must stay valid.
        (expire(u64::MAX), &[0, 1]),
        (add_token(2), &[0, 1, 2]),
        (retire(2, 100, 1000), &[0, 1, 2]),
        (add_token(3), &[0, 1, 2, 3]),
        (retire(3, 500, 1050), &[0, 1, 2, 3]),
        (expire(1099), &[0, 1, 2, 3]),
        (expire(1100), &[2, 3]),
        (add_token(4), &[2, 3, 4]),
        (add_token(5), &[2, 3, 4, 5]),
        // A concurrent rotation leaves newer tokens valid, even if it arrives late.
        (retire(4, 0, 1200), &[4, 5]),
        (retire(3, 0, 1200), &[4, 5]),
        (add_token(4), &[4, 5]),
        (retire(4, 0, 1200), &[4]),
    ] {
        let before = rights(&cluster);
        let had = valid(&cluster);
        change(&mut cluster, step.clone(), 1);
        assert_eq!(valid(&cluster), expected, "{step:?}");
        if had.len() > expected.len() {
            assert!(step.takes_rights_away(&cluster.catalog.accounts), "{step:?}");
            assert!(
                before.with_catalog(9, Arc::new(cluster.catalog.clone())).differ_from(&before),
                "{step:?}"
            );
        }
    }
    assert!(cluster.catalog.accounts.rotations.is_empty());
    (5..20).for_each(|number| change(&mut cluster, add_token(number), 1));
    assert_eq!(valid(&cluster), Vec::from_iter(19 - MAX_EARLIER_TOKENS as u8..20));
}

#[test]
fn earlier_tokens_end_with_their_user_and_with_a_password() {
    let mut rotated = with_bob(NEWEST);
    change(&mut rotated, add_token(1), 1);
    let remove = ClusterChange::RemoveUser { name: "bob".to_owned() };
    let mut removed = [rotated.change_map(&remove, &Default::default()).expect("the user"), rotated.clone()];
    change(&mut removed[1], AccountChange::RemoveUser { user: "bob".to_owned() }, 1);
    for mut cluster in removed {
        add_bob(&mut cluster, 1);
        assert_eq!(valid(&cluster), [1]);
    }
    let mut other = with_bob(NEWEST);
    other.map.users.get_mut("bob").expect("the user").token = token(7).digest();
    assert_eq!(valid(&Configuration { catalog: rotated.catalog.clone(), ..other }), [7]);
    change(&mut rotated, AccountChange::SetPassword { user: "bob".to_owned(), password: hash() }, 1);
    assert!(valid(&rotated).is_empty() && rotated.catalog.accounts.rotations.is_empty());
}

#[test]
fn a_rotation_needs_its_level_a_user_with_a_token_and_an_unused_token() {
    let refusal = |cluster: &Configuration, user: &str, digest: String| {
        let add = AccountChange::AddToken { user: user.to_owned(), token: TokenDigest(digest) };
        cluster.change_catalog(0, &CatalogChange::Account(add), &Default::default()).err()
    };
    let mut cluster = with_bob(NEWEST);
    change(&mut cluster, add_ann(), 1);
    change(&mut cluster, add_token(1), 1);
    for (user, digest, error) in [
        ("eve", token(2).digest(), AccountError::NoUser),
        ("ann", token(2).digest(), AccountError::NoToken),
        ("ann", token(0).digest(), AccountError::UnusableToken),
        ("bob", "none:eve".to_owned(), AccountError::UnusableToken),
    ] {
        assert_eq!(refusal(&cluster, user, digest), Some(error.into()), "{user}");
    }
    assert!(!format!("{:?}", add_token(1)).contains(&token(1).digest()));
}
