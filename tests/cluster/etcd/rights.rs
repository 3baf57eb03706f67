//! A change of rights holds from its acknowledgement on: through restarts, partitions, restores and upgrades.

use std::cell::Cell;
use std::time::{Duration, Instant};

use common::wait::{wait_for, wait_until};
use common::{Cluster, Reserved};
use futures_util::future::{join, join_all};
use quorate::internal::logic::access::{Access, AccountChange, PasswordHash, Permission, Token, User};
use quorate::internal::logic::cluster::{CATALOG_KEY, ClusterChange, MAP_KEY};
use quorate::internal::logic::kv::op::{Changes, Command, Op, Range};
use quorate::internal::messages::client::{Consistency, Request, RequestBody, ServerError};
use quorate::internal::messages::wire::{Hello, Packet, Visitor};
use quorate::internal::net::handshake::client_hello;
use quorate::logic::ids::NodeId;
use quorate::{Client, ClientOptions, Error};
use serde_json::{Value, json};

use super::client::{Etcd, b64, number, put, range};
use super::import::{self, succeed};
use super::logins::{DENIED, NO_USER, OPS, QUICK, assert_protected, log_in, native, password, set_up, token};
use super::members::{self, Member};
use super::ports::two_ports;
use super::start::Machine;
use super::{Port, single_node};
use crate::raw_connection::{RawConnection, SHARD, encode};

pub(super) const INVALID_TOKEN: &str = "etcdserver: invalid auth token";

pub(super) async fn root(cluster: &Cluster) -> Client {
    native(cluster, Token::of_password("root", password("root").as_bytes())).await
}

fn revision(answer: &Value) -> i64 {
    number(&answer["header"]["revision"])
}

/// Returns the secret that signs the tokens of a node.
fn secret(cluster: &Cluster) -> String {
    let file = std::fs::read_to_string(cluster.data_dir(NodeId(1)).join("cluster-map")).expect("the file");
    let (_, rest) = file.split_once("\"salt\":\"").expect("the catalog has it");
    rest[..rest.find('"').expect("it ends")].to_owned()
}

#[tokio::test]
async fn a_node_that_restarts_with_an_old_file_goes_by_its_log() {
    let (mut cluster, etcd, port) = single_node(QUICK).await;
    let file = cluster.data_dir(NodeId(1)).join("cluster-map");
    let without_users = std::fs::read(&file).expect("the file");
    set_up(&etcd).await;
    let gone = token(&etcd, OPS).await;
    log_in(&etcd, "root").await.call("auth/user/delete", json!({"name": OPS})).await;
    cluster.kill_node(NodeId(1));
    // A crash can come before the file is written.
    std::fs::write(&file, without_users).expect("written");
    cluster.start_node(NodeId(1));

    let stranger = cluster.client().await.with_consistency(Consistency::Stale);
    let at_port = async {
        let etcd = Etcd::connect(&port.of(1)).await;
        assert_eq!(etcd.serializable("a", false).await, Err(NO_USER.to_owned()));
        assert_eq!(
            etcd.with_header("token", &gone).serializable("a", false).await,
            Err(INVALID_TOKEN.to_owned())
        );
        assert_eq!(log_in(&etcd, "root").await.keys(range("secret", "")).await, ["secret"]);
    };
    let (read, ()) = join(stranger.get("secret"), at_port).await;
    assert!(matches!(read, Err(Error::PermissionDenied(_))), "{read:?}");
}

#[tokio::test]
async fn calls_that_wait_at_a_node_that_has_missed_a_change_are_judged_by_it() {
    let port = Port::reserve();
    let cluster = Cluster::start_without_launcher(3, &port.config(QUICK)).await;
    let leader = cluster.leader(&cluster.client().await).await;
    let apart = cluster.nodes().find(|node| *node != leader).expect("a follower");
    let near = Etcd::connect(&port.of(leader.0)).await;
    let mut far = Etcd::connect(&port.of(apart.0)).await;
    for round in ["logins are turned on", "an administrator is removed"] {
        far.call("kv/put", put("warm", "")).await;
        assert!(cluster.signal(apart, libc::SIGSTOP));
        if round.starts_with("logins") {
            set_up(&near).await;
        } else {
            log_in(&near, "root").await.call("auth/user/delete", json!({"name": OPS})).await;
        }
        let calls = [
            ("kv/put", put("stranger", "")),
            ("kv/range", range("secret", "")),
            ("auth/role/add", json!({"name": "stranger"})),
            ("auth/user/list", json!({})),
        ];
        let resume = async {
            // The calls must be in the socket of the node.
            tokio::time::sleep(Duration::from_millis(100)).await;
            assert!(cluster.signal(apart, libc::SIGCONT));
        };
        let (answers, ()) =
            join(join_all(calls.iter().map(|(path, it)| far.try_call(path, it))), resume).await;
        assert!(answers.iter().all(Result::is_err), "{round}: {answers:?}");
        let root = log_in(&near, "root").await;
        assert!(root.keys(range("stranger", "")).await.is_empty(), "{round}");
        assert_eq!(root.call("auth/role/list", json!({})).await["roles"], json!(["app"]), "{round}");
        if round.starts_with("logins") {
            root.call("auth/user/grant", json!({"user": OPS, "role": "root"})).await;
            far = log_in(&far, OPS).await;
        }
    }
}

#[tokio::test]
async fn the_leader_serves_no_gateway_that_lacks_a_change_and_lends_no_visitor_its_rights() {
    let (cluster, etcd, _port) = single_node(QUICK).await;
    let before = cluster.client().await.cluster().await.expect("the map");
    set_up(&etcd).await;
    let now = root(&cluster).await.cluster().await.expect("the map").number;
    let hello = Hello { store: before.nodes[&NodeId(1)].store, ..client_hello("") };
    let (mut gateway, _) = RawConnection::connect(&cluster.addresses[0], hello).await;
    let op = Op::Get { key: "secret".into() };
    let read = RequestBody::Read { op, consistency: Consistency::Stale, wait_ms: 0 };
    let write = RequestBody::Write { stamp: None, command: Command::Do(Op::put("a", "")) };
    for body in [read, write] {
        let mut ask = async |map, visitor| {
            gateway.send(&encode(&Packet::Within { map, visitor })).await;
            gateway.call(Request { id: 1, shard: SHARD, body: body.clone() }).await
        };
        assert!(matches!(ask(before.number, None).await, Err(ServerError::Busy { .. })));
        assert!(matches!(ask(now, Some(Visitor::Anonymous)).await, Err(ServerError::PermissionDenied(_))));
        ask(now, None).await.expect("the gateway itself may");
    }
}

#[tokio::test]
async fn a_read_that_waits_is_sent_back_only_if_the_rights_of_its_user_have_changed() {
    let (cluster, etcd, _port) = single_node(QUICK).await;
    set_up(&etcd).await;
    let admin = log_in(&etcd, "root").await;
    let hello = Hello { token: token(&etcd, OPS).await.as_str().into(), ..client_hello("") };
    let (mut ops, _) = RawConnection::connect(&cluster.addresses[0], hello).await;
    let read = |id, op, wait_ms| {
        let body = RequestBody::Read { op, consistency: Consistency::Stale, wait_ms };
        Request { id, shard: SHARD, body }
    };
    admin.call("auth/user/add", json!({"name": "other", "password": "x"})).await;
    for (user, is_served) in [("other", true), (OPS, false)] {
        let after = revision(&admin.call("kv/range", range("a", "")).await) as u64;
        let poll = read(1, Op::Changes(Box::new(Changes::of(&Range::prefix("a"), after))), 10_000);
        ops.send(&encode(&Packet::Request(poll))).await;
        // Its answer shows that the poll has passed the gate.
        ops.call(read(2, Op::Get { key: "a".into() }, 0)).await.expect("read");
        admin.call("auth/user/delete", json!({"name": user})).await;
        admin.call("kv/put", put("a", user)).await;
        let response = ops.next_response().await;
        assert_eq!(response.result.is_ok(), is_served, "{user}: {response:?}");
    }
}

#[tokio::test]
async fn a_change_that_a_shard_has_not_confirmed_names_it_and_holds_when_it_is_back() {
    let mut cluster = Cluster::start_sharded(2, &[1, 2], "").await;
    let first = cluster.client().await;
    let token = add_admin(&first).await;
    let admin = native(&cluster, token.clone()).await;
    let user = add_user(&first, "app", &[""]).await;
    first.change_accounts(AccountChange::Enable).await.expect("they are on");
    let map = admin.cluster().await.expect("the map");
    let system: Vec<NodeId> = map.replicas(map.system_shard()).collect();
    let shard = map.all_shards().find(|shard| map.replicas(*shard).all(|node| !system.contains(&node)));
    let shard = shard.expect("one shard is apart from the system shard");
    let node = map.replicas(shard).next().expect("its node");
    cluster.kill_node(node);

    add_user(&admin, "late", &[]).await;
    // A repeated grant could not be told from one that has replaced a permission.
    let options = ClientOptions { token, attempt_timeout: Duration::from_secs(60), ..cluster.options() };
    let patient = Client::connect(options).await.expect("the client starts");
    let grant = |read: bool| {
        let permission = Permission { read, write: !read, key: "a".into(), range_end: "b".into() };
        patient.change_accounts(AccountChange::Grant { role: "app".to_owned(), permission })
    };
    admin.change_accounts(AccountChange::AddRole { role: "app".to_owned() }).await.expect("added");
    grant(true).await.expect("it takes nothing away");
    assert!(matches!(grant(false).await, Err(Error::Timeout { maybe: true, .. })));
    let refusal = admin.change_accounts(AccountChange::RemoveUser { user: "app".to_owned() }).await;
    assert!(matches!(refusal, Err(Error::Timeout { maybe: true, .. })), "{refusal:?}");
    let refusal = refusal.expect_err("the shard may be serving elsewhere").to_string();
    assert!(
        refusal.contains("is stored") && refusal.contains(&format!("confirmed it: {}.", shard.0)),
        "{refusal}"
    );
    cluster.start_node(node);
    let user = native(&cluster, user).await.with_shard(shard);
    wait_until("the user is refused", async || {
        matches!(user.range(Range::default()).await, Err(Error::PermissionDenied(_)))
    })
    .await;
}

/// Adds a user with a token that may write these prefixes.
pub(super) async fn add_user(client: &Client, name: &str, write: &[&str]) -> Token {
    let token = Token::from(format!("token of {name}").as_str());
    let access = Access { write: write.iter().map(ToString::to_string).collect(), ..Access::default() };
    let user = User { token: token.digest(), access };
    client.change_cluster(ClusterChange::AddUser { name: name.to_owned(), user }).await.expect("added");
    token
}

/// Adds `root` with a token.
pub(super) async fn add_admin(client: &Client) -> Token {
    let token = add_user(client, "root", &[]).await;
    let grant = AccountChange::GrantRole { user: "root".to_owned(), role: "root".to_owned() };
    client.change_accounts(grant).await.expect("granted");
    token
}

#[tokio::test]
async fn a_restore_and_an_import_serve_no_stranger_who_waits_for_the_keys() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| import::text(&dir.path().join(name)).to_owned();
    let (source, etcd, _port) = single_node(&format!("{QUICK}snapshot_format = \"etcd\"")).await;
    set_up(&etcd).await;
    let database = import::snapshot(&log_in(&etcd, "root").await).await.expect("saved");
    std::fs::write(path("database"), database).expect("written");
    let mut backup = common::quorate(&source.addresses, &["backup", &path("backup"), "--timeout", "60s"]);
    let (code, _, stderr) =
        common::run(backup.env("QUORATE_USER", "root").env("QUORATE_PASSWORD", password("root")));
    assert_eq!(code, Some(0), "{stderr}");

    let fill = async |args: &[&str]| {
        let port = Port::reserve();
        let mut cluster = Cluster::start(1, &port.config("[restore]\nstart_closed = true"));
        let etcd = Etcd::connect(&port.of(1)).await;
        let is_over = Cell::new(false);
        let wait = async |path: &str, request: Value| {
            while !is_over.get() {
                let answer = etcd.try_call(path, &request).await;
                assert!(answer.is_err(), "{args:?}: {answer:?}");
            }
        };
        let strangers = join(wait("kv/range", range("secret", "")), wait("kv/put", put("secret", "2")));
        let mut command = common::quorate(&cluster.addresses, &[args, &["--timeout", "60s"]].concat());
        let run = async {
            let outcome =
                tokio::task::spawn_blocking(move || common::run(&mut command)).await.expect("it ran");
            is_over.set(true);
            outcome
        };
        let (_, (code, _, stderr)) = join(strangers, run).await;
        assert_eq!(code, Some(0), "{stderr}");
        assert_protected(&etcd).await;
        assert_eq!(
            log_in(&etcd, "root").await.call("auth/user/list", json!({})).await["users"],
            json!([OPS, "root"])
        );
        // The log is complete only when the node has exited.
        assert_eq!(cluster.interrupt(), Some(0));
        // The order does not depend on the luck of the strangers.
        let log = cluster.log();
        let changes: Vec<&str> = log.lines().filter(|line| line.contains("cluster map changed")).collect();
        assert!(changes.iter().any(|line| line.contains("Enable")), "{log}");
        assert!(changes.last().is_some_and(|line| line.contains("by=the user restore-")), "{log}");
    };
    fill(&["restore", &path("backup")]).await;
    fill(&["import", "--from-etcd", &path("database")]).await;
}

#[tokio::test]
async fn the_secret_of_tokens_is_random_and_in_no_backup_log_or_answer() {
    let more = format!("{QUICK}[log]\nlevel = \"info,quorate=debug\"");
    let ((cluster, etcd, _port), (twin, other, _other)) = join(single_node(&more), single_node(QUICK)).await;
    join(set_up(&etcd), set_up(&other)).await;
    let admin = log_in(&etcd, "root").await;
    let all = json!({"permType": "READ", "key": b64("\0"), "range_end": b64("\0")});
    admin.call("auth/role/grant", json!({"name": "app", "perm": all})).await;
    let secret = secret(&cluster);
    assert!(secret.len() == 64 && secret != self::secret(&twin));

    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("backup");
    let mut backup =
        common::quorate(&cluster.addresses, &["backup", import::text(&file), "--timeout", "60s"]);
    assert_eq!(
        common::run(backup.env("QUORATE_USER", "root").env("QUORATE_PASSWORD", password("root"))).0,
        Some(0)
    );
    let ops = native(&cluster, token(&etcd, OPS).await.as_str().into()).await;
    assert_eq!(ops.get(MAP_KEY).await, Ok(None), "it has the digests of all tokens");
    let map = root(&cluster).await.get(MAP_KEY).await.expect("read").expect("a backup reads the maps there");
    let roster = root(&cluster).await.roster(true).await.expect("the users");
    let shown = [
        std::fs::read(file).expect("the backup"),
        import::snapshot(&admin).await.expect("saved"),
        cluster.log().into_bytes(),
        map.value.to_vec(),
        serde_json::to_vec(&roster).expect("JSON"),
        format!("{:?}", ops.range(Range::prefix(MAP_KEY)).await.expect("read")).into_bytes(),
        format!("{:?}", ops.get(CATALOG_KEY).await.expect("read")).into_bytes(),
    ];
    for (number, bytes) in shown.iter().enumerate() {
        assert!(!String::from_utf8_lossy(bytes).contains(&secret), "{number}");
    }
    // The same users with the same hashes, in a cluster with another secret.
    log_in(&other, "root").await.call("auth/user/delete", json!({"name": OPS})).await;
    root(&twin).await.change_accounts(AccountChange::Merge(Box::new(roster.clone()))).await.expect("merged");
    for guess in [token(&other, OPS).await, roster.users[OPS].token.clone()] {
        let answer = etcd.with_header("token", &guess).try_call("kv/range", range("a", "")).await;
        assert_eq!(answer, Err(INVALID_TOKEN.to_owned()));
    }
}

#[tokio::test]
async fn a_token_expires_is_no_password_and_its_streams_go_on() {
    let (cluster, etcd, _port) = single_node(&format!("{QUICK}token_ttl_ms = 2000")).await;
    set_up(&etcd).await;
    // On a busy machine, a token may expire before it is used.
    let (first, mut stream) = wait_for("a stream", async || {
        let token = token(&etcd, OPS).await;
        let request = [json!({"create_request": range("a", "")})];
        let mut stream = etcd.with_header("token", &token).stream("watch", &request).await;
        stream.next().await.ok().map(|_| (token, stream))
    })
    .await;
    let as_password = etcd.try_call("auth/authenticate", json!({"name": OPS, "password": first})).await;
    assert!(as_password.is_err_and(|error| error.contains("authentication failed")));
    let ops = etcd.with_header("token", &first);
    let is_expired = async || ops.try_call("kv/range", range("a", "")).await == Err(INVALID_TOKEN.to_owned());
    wait_until("the token expires", is_expired).await;
    let at_main_port = native(&cluster, first.as_str().into()).await.get("a").await;
    assert!(matches!(at_main_port, Err(Error::PermissionDenied(_))));
    let root = root(&cluster).await;
    root.change_accounts(AccountChange::AddRole { role: "other".to_owned() }).await.expect("added");
    root.change_accounts(AccountChange::RemoveRole { role: "other".to_owned() }).await.expect("removed");
    root.put("a", "1").await.expect("written");
    stream.events(1).await;
}

#[tokio::test]
async fn only_changes_of_keys_take_a_revision_and_every_header_has_it() {
    let [mut one, two] = ["one", "two"].map(Member::new);
    one.start(&[], "new");
    let etcd = one.etcd().await;
    assert_eq!(revision(&etcd.call("kv/range", range("a", "")).await), 1);
    members::add(&etcd, &two, true).await;
    set_up(&etcd).await;
    let token = token(&etcd, "root").await;
    assert_eq!(revision(&etcd.with_header("token", &token).call("kv/put", put("a", "")).await), 3);
    one.kill();
    one.start(&[], "new");
    let root = Etcd::connect(&one.client_url()["http://".len()..]).await.with_header("token", &token);
    for (path, request) in [("auth/role/add", json!({"name": "r"})), ("kv/range", range("a", ""))] {
        assert_eq!(revision(&root.call(path, request).await), 3, "{path}");
    }
}

#[tokio::test]
async fn a_role_takes_its_locks_in_every_shard_and_a_prefix_reaches_no_port() {
    let ports = [Port::reserve(), Port::reserve()];
    let cluster = Cluster::start_sharded(4, &[1], &two_ports(&ports[0], &ports[1])).await;
    let admin = cluster.client().await;
    add_admin(&admin).await;
    let with_prefix = add_user(&admin, "prefix", &["ev"]).await;
    let hash = bcrypt::hash_with_salt("pw", 4, [1; 16]).expect("hashed").to_string();
    let permission = Permission { read: true, write: true, key: "app/".into(), range_end: "app0".into() };
    for change in [
        AccountChange::AddUser {
            user: "team".to_owned(),
            password: Some(PasswordHash::new(hash.as_bytes())),
        },
        AccountChange::AddRole { role: "app".to_owned() },
        AccountChange::Grant { role: "app".to_owned(), permission },
        AccountChange::GrantRole { user: "team".to_owned(), role: "app".to_owned() },
    ] {
        admin.change_accounts(change).await.expect("changed");
    }
    succeed(&cluster, &["user", "logins", "on"]);

    let lock = |name: &str| {
        let mut command = common::quorate(
            &cluster.addresses,
            &["lock", name, "--no-wait", "--timeout", "60s", "--", "true"],
        );
        common::run(command.env("QUORATE_USER", "team").env("QUORATE_PASSWORD", "pw"))
    };
    // The second one shows that the first was released.
    for _ in 0..2 {
        let (code, _, stderr) = lock("app/job");
        assert_eq!(code, Some(0), "{stderr}");
    }
    assert_ne!(lock("other/job").0, Some(0));

    let events = Etcd::connect(&ports[1].of(1)).await.with_header("token", with_prefix.expose());
    let client = native(&cluster, with_prefix).await;
    for key in ["/registry/x", "//x", "//1:7", "/registry/x}//y"] {
        assert_eq!(events.try_call("kv/put", put(key, "")).await, Err(DENIED.to_owned()), "{key}");
        assert!(
            matches!(client.get(format!("{{events}}{key}")).await, Err(Error::PermissionDenied(_))),
            "{key}"
        );
    }
}

#[tokio::test]
async fn logins_wait_for_their_hashes_for_as_long_as_their_clients_do() {
    const USERS: usize = 12;
    let more = format!("{QUICK}[net]\nhandshake_timeout_ms = 500");
    let (cluster, etcd, _port) = single_node(&more).await;
    let hash = b64(bcrypt::hash_with_salt("pw", 11, [1; 16]).expect("hashed").to_string());
    for number in 0..USERS {
        etcd.call("auth/user/add", json!({"name": format!("u{number}"), "hashedPassword": hash})).await;
    }
    set_up(&etcd).await;
    let log_in = async |number: usize| {
        let name = format!("u{number}");
        if number.is_multiple_of(2) {
            etcd.call("auth/authenticate", json!({"name": name, "password": "pw"})).await;
        } else {
            let hello = Hello { token: Token::of_password(&name, b"pw"), ..client_hello("") };
            RawConnection::connect(&cluster.addresses[0], hello).await;
        }
    };
    join_all((0..USERS).map(log_in)).await;
}

#[tokio::test]
async fn the_log_says_who_has_changed_users_and_who_has_failed_to_log_in() {
    let (cluster, etcd, _port) = single_node(QUICK).await;
    set_up(&etcd).await;
    let token = token(&etcd, "root").await;
    let admin = etcd.with_header("token", &token);
    admin.call("auth/user/changepw", json!({"name": OPS, "password": "new sesame"})).await;
    admin.call("cluster/member/add", json!({"peerURLs": ["http://127.0.0.1:9"], "isLearner": true})).await;
    for name in [OPS, "nobody", &token] {
        let request = json!({"name": name, "password": "wrong sesame"});
        etcd.try_call("auth/authenticate", request).await.expect_err("it is wrong");
    }
    let expected = [
        ["by=a client without a login", "Enable"],
        ["by=the user root", "SetPassword"],
        ["by=the user root", "127.0.0.1:9"],
        ["login failed", "user=ops@example.org remote=127.0.0."],
        ["login failed", "user=nobody"],
        ["login failed", "a long name"],
    ];
    for parts in expected {
        let is_logged =
            async || cluster.log().lines().any(|line| parts.iter().all(|part| line.contains(part)));
        wait_until(parts.join(" "), is_logged).await;
    }
    let log = cluster.log();
    assert!(!log.contains("sesame") && !log.contains("$2") && !log.contains(&token[..64]), "{log}");
}

#[tokio::test]
async fn both_flags_of_etcd_let_tokens_expire() {
    let expire = async |flags: &str| {
        let machine = Machine::new();
        let reserved = Reserved::addresses(2);
        let [client, peer] = [0, 1].map(|number| &reserved.addresses[number]);
        let line = format!(
            "--listen-client-urls http://{client} --advertise-client-urls http://{client} --listen-peer-urls \
             http://{peer} --initial-advertise-peer-urls http://{peer} --bcrypt-cost 4 {flags}"
        );
        let member = machine.start("default", &line);
        let etcd = member.client(client).await;
        set_up(&etcd).await;
        let (busy, idle) = (log_in(&etcd, OPS).await, log_in(&etcd, "root").await);
        let began = Instant::now();
        let mut answer = Ok(Default::default());
        while answer.is_ok() && began.elapsed() < Duration::from_secs(7) {
            tokio::time::sleep(Duration::from_millis(100)).await;
            answer = busy.try_call("kv/range", range("a", "")).await;
        }
        tokio::time::sleep(Duration::from_secs(7).saturating_sub(began.elapsed())).await;
        assert_eq!(idle.try_call("kv/range", range("a", "")).await, Err(INVALID_TOKEN.to_owned()), "{flags}");
        answer.err()
    };
    let ends = join(expire("--auth-token-ttl 6"), expire("--auth-token jwt,priv-key=key,ttl=6s")).await;
    assert_eq!(ends, (None, Some(INVALID_TOKEN.to_owned())), "only a simple token lives while it is used");
}

#[tokio::test]
async fn a_call_in_json_can_carry_its_token_as_metadata() {
    let (_cluster, etcd, _port) = single_node(QUICK).await;
    set_up(&etcd).await;
    let token = token(&etcd, "root").await;
    for header in ["grpc-metadata-token", "grpc-metadata-authorization"] {
        let behind_proxy = etcd.with_header("authorization", "Basic cHJveHk6cHJveHk=");
        let keys = behind_proxy.with_header(header, &token).keys(range("secret", "")).await;
        assert_eq!(keys, ["secret"], "{header}");
        let wrong = etcd.with_header(header, "wrong").try_call("kv/range", range("secret", "")).await;
        assert_eq!(wrong, Err(INVALID_TOKEN.to_owned()), "{header}");
    }
}
