//! Users with passwords and roles. `tests/interop` compares what they may do with a real etcd.

use std::cell::Cell;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use common::Cluster;
use common::wait::wait_until;
use futures_util::future::{join, join_all};
use quorate::internal::logic::access::{
    Access, Account, AccountChange, Login, Permission, Roster, Secret, Token, User,
};
use quorate::internal::logic::cluster::CATALOG_KEY;
use quorate::internal::logic::kv::op::{Changes, Command, Compare, Op, OpResult, Range, Target, Txn};
use quorate::logic::ids::NodeId;
use quorate::{Client, ClientOptions, Error};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::client::{Etcd, b64, put, range, text, with};
use super::import::{self, snapshot, succeed};
use super::members::{self, Member};
use super::ports::two_ports;
use super::{Port, single_node};

pub(super) const QUICK: &str = "password_cost = 4\n";
pub(super) const OPS: &str = "ops@example.org";
pub(super) const DENIED: &str = "etcdserver: permission denied";
pub(super) const NO_USER: &str = "etcdserver: user name is empty";
/// What every hash of bcrypt begins with.
const HASH: &str = "$2a$";

pub(super) fn password(name: &str) -> String {
    format!(" sesame:{name} ")
}

async fn grant(etcd: &Etcd, kind: &str, key: &str, end: &str) {
    let perm = with(range(key, end), json!({"permType": kind}));
    etcd.call("auth/role/grant", json!({"name": "app", "perm": perm})).await;
}

/// Adds `root`, and a user that may use the keys from `a` to before `c`, and write `w`. Turns logins on.
pub(super) async fn set_up(etcd: &Etcd) {
    etcd.call("auth/role/add", json!({"name": "app"})).await;
    for (kind, key, end) in [("READWRITE", "a", "b"), ("READWRITE", "b", "c"), ("WRITE", "w", "")] {
        grant(etcd, kind, key, end).await;
    }
    for (name, role) in [("root", "root"), (OPS, "app")] {
        etcd.call("auth/user/add", json!({"name": name, "password": password(name)})).await;
        etcd.call("auth/user/grant", json!({"user": name, "role": role})).await;
    }
    etcd.call("kv/put", put("secret", "1")).await;
    etcd.call("auth/enable", json!({})).await;
}

pub(super) async fn token(etcd: &Etcd, name: &str) -> String {
    let granted = etcd.call("auth/authenticate", json!({"name": name, "password": password(name)})).await;
    granted["token"].as_str().expect("a token").to_owned()
}

pub(super) async fn log_in(etcd: &Etcd, name: &str) -> Etcd {
    etcd.with_header("authorization", &token(etcd, name).await)
}

/// Checks what [`set_up`] has arranged.
pub(super) async fn assert_protected(etcd: &Etcd) {
    assert_eq!(etcd.try_call("kv/range", range("secret", "")).await, Err(NO_USER.to_owned()));
    let ops = log_in(etcd, OPS).await;
    ops.call("kv/range", range("a", "c")).await;
    ops.call("kv/put", put("w", "")).await;
    for key in ["secret", "w"] {
        assert_eq!(ops.try_call("kv/range", range(key, "")).await, Err(DENIED.to_owned()), "{key}");
    }
    assert_eq!(log_in(etcd, "root").await.keys(range("secret", "")).await, ["secret"]);
}

pub(super) async fn native(cluster: &Cluster, token: Token) -> Client {
    Client::connect(ClientOptions { token, ..cluster.options() }).await.expect("the client starts")
}

fn is_denied<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::PermissionDenied(_)))
}

/// Returns the status code of the web page.
async fn page(address: &str, path: &str, name: &str, password: &str) -> u16 {
    let (mut stream, mut response) = (TcpStream::connect(address).await.expect("it listens"), String::new());
    let login = format!("Authorization: Basic {}", b64(format!("{name}:{password}")));
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{login}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("sent");
    stream.read_to_string(&mut response).await.expect("received");
    assert!(!response.contains(HASH), "{response}");
    response[9..12].parse().expect("a status")
}

#[tokio::test]
async fn no_port_serves_what_the_etcd_port_denies_and_none_shows_a_hash() {
    let (port, http) = (Port::reserve(), Port::reserve());
    let more = format!(
        "{QUICK}[http]\napi = \"read\"\naddress = \"{}\"\n[log]\nlevel = \"info,quorate=debug\"",
        http.of("{id}")
    );
    let cluster = Cluster::start(2, &port.config(&more));
    let (etcd, early) = (Etcd::connect(&port.of(1)).await, cluster.client().await);
    early.put("a", "1").await.expect("written");
    let mut stream = etcd.watch(range("secret", "")).await;
    set_up(&etcd).await;
    stream.events(1).await;
    assert!(stream.next().await.is_err_and(|error| error.contains("repeat the call")));

    // One node reaches the leader in memory, the other one over the network.
    for node in [1, 2] {
        assert_protected(&Etcd::connect(&port.of(node)).await).await;
        for (path, name, password, status) in [
            ("/keys?prefix=61", OPS, password(OPS), 200),
            ("/keys?prefix=73", OPS, password(OPS), 403),
            ("/keys?prefix=5f", "root", password("root"), 200),
            ("/status", "", token(&etcd, OPS).await, 200),
            ("/keys?prefix=61", OPS, password("root"), 401),
            ("/status", "", String::new(), 401),
            ("/health/ready", "", String::new(), 200),
        ] {
            assert_eq!(page(&http.of(node), path, name, &password).await, status, "{path} {name}");
        }
    }

    let root = native(&cluster, Token::of_password("root", password("root").as_bytes())).await;
    let users = root.cluster().await.expect("the map").users;
    let as_root = Login::new("root", &users["root"].token);
    let strangers = [
        early,
        native(&cluster, Token::of_password("root", b"guess")).await,
        native(&cluster, as_root.on_behalf()).await,
        native(&cluster, users["root"].token.as_str().into()).await,
    ];
    assert!(join_all(strangers.iter().map(|client| client.get("a"))).await.into_iter().all(is_denied));
    let joiner = native(&cluster, Token::default().within_node(7)).await;
    assert!(joiner.cluster().await.expect("a node that joins needs it").users.is_empty());
    assert!(joiner.with_deadline(std::time::Duration::from_millis(300)).get("a").await.is_err());

    let ops = native(&cluster, token(&etcd, OPS).await.as_str().into()).await;
    ops.put("w", "1").await.expect("written");
    assert_eq!(ops.get("a").await.expect("read").expect("it exists").value, "1");
    assert!(is_denied(ops.get("secret").await) && is_denied(ops.get("w").await));
    assert!(is_denied(ops.write(Command::Do(Op::Incr { key: "w".into(), by: 0 })).await));
    assert!(is_denied(ops.roster(true).await));
    assert_eq!(Vec::from_iter(ops.cluster().await.expect("the map").users.into_keys()), [OPS]);

    let (all, get) = (Range { start: "_".into(), ..Range::default() }, Op::Get { key: CATALOG_KEY.into() });
    let nested = Op::Txn(Box::new(Txn { then: vec![get.clone(), Op::Range(all.clone())], ..Txn::default() }));
    let answers = [
        root.read(get).await.expect("read"),
        root.read(Op::Range(all.clone())).await.expect("read"),
        root.write(Command::Txn(Txn { then: vec![nested], ..Txn::default() })).await.expect("read"),
        root.read_copy(cluster.nodes().next().expect("a node"), 0, 0, all.clone()).await.expect("read").1,
    ];
    for answer in answers.map(|answer| format!("{answer:?}")) {
        assert!(answer.contains(CATALOG_KEY) && !answer.contains(HASH), "{answer}");
    }
    let history = [Op::Select(Box::new(all.clone().into())), Op::Changes(Box::new(Changes::of(&all, 1)))];
    let history = format!("{:?}", join_all(history.map(|op| root.read(op))).await);
    assert!(!history.contains(HASH), "{history}");
    let is_empty = Compare::new(CATALOG_KEY, Target::Value("".into()));
    let only = |compare| Command::Txn(Txn { compare: vec![compare], ..Txn::default() });
    assert!(matches!(root.write(only(is_empty.clone())).await, Err(Error::Invalid(_))));
    let around = Compare { key: "_".into(), ..is_empty }.every();
    let reply = root.write(only(around)).await.expect("compared");
    assert!(matches!(reply.result, OpResult::Txn { succeeded: true, .. }), "the catalog does not count");
    let listed = serde_json::to_string(&root.roster(false).await.expect("listed")).expect("JSON");
    for shown in [listed, cluster.log()] {
        assert!(!shown.contains(HASH) && !shown.contains("sesame"), "{shown}");
    }
}

#[tokio::test]
async fn changes_of_roles_reach_open_streams_and_leases_have_no_owner() {
    let port = Port::reserve();
    let cluster = Cluster::start(2, &port.config(QUICK));
    let (first, second) = (Etcd::connect(&port.of(1)).await, Etcd::connect(&port.of(2)).await);
    set_up(&first).await;
    let (root, ops) = (log_in(&first, "root").await, second.with_header("token", &token(&first, OPS).await));
    let creations = ["a", "b"].map(|key| json!({"create_request": range(key, "")}));
    let mut stream = ops.stream("watch", &creations).await;
    for _ in creations {
        assert_eq!(stream.next().await.expect("a response")["created"], true);
    }

    for (granter, id) in [(&root, 1), (&ops, 2)] {
        granter.call("lease/grant", json!({"ID": id, "TTL": 600})).await;
    }
    root.call("auth/user/add", json!({"name": "idle", "password": password("idle")})).await;
    let idle = log_in(&second, "idle").await;
    ops.call("kv/put", with(put("ab", ""), json!({"lease": 1}))).await;
    assert_eq!(ops.call("lease/keepalive", json!({"ID": 1})).await["TTL"], "600");
    assert_eq!(ops.call("lease/leases", json!({})).await["leases"].as_array().map(Vec::len), Some(2));
    idle.call("lease/revoke", json!({"ID": 2})).await;
    // These follow etcd 3.6, and 3.4 allows most of them.
    let nested = json!({"success": [{"request_txn": {"failure": [{"request_put": put("a", "")}]}}]});
    for (path, request) in [
        ("lease/revoke", json!({"ID": 1})),
        ("lease/keepalive", json!({"ID": 1})),
        ("lease/timetolive", json!({"ID": 1, "keys": true})),
        ("lease/leases", json!({})),
        ("kv/txn", nested),
        ("kv/compaction", json!({"revision": 2})),
        ("maintenance/alarm", json!({"action": "DEACTIVATE"})),
        ("maintenance/defragment", json!({})),
        ("maintenance/hash", json!({})),
        ("maintenance/snapshot", json!({})),
        ("cluster/member/remove", json!({"ID": 1})),
    ] {
        assert_eq!(idle.try_call(path, request).await, Err(DENIED.to_owned()), "{path}");
    }
    for path in ["auth/status", "maintenance/status", "maintenance/alarm", "cluster/member/list"] {
        idle.call(path, json!({})).await;
    }

    root.call("auth/role/revoke", with(range("a", "b"), json!({"role": "app"}))).await;
    assert_eq!(ops.try_call("kv/range", range("a", "")).await, Err(DENIED.to_owned()));
    let cancelled = stream.next().await.expect("the stream goes on");
    assert!(cancelled["watch_id"].is_null() && cancelled["cancel_reason"].to_string().contains(DENIED));
    for key in ["a", "b"] {
        root.call("kv/put", put(key, "")).await;
    }
    assert_eq!(text(&stream.events(1).await[0]["kv"]["key"]), "b");

    let hash = b64(bcrypt::hash_with_salt(password(OPS), 4, [1; 16]).expect("hashed").to_string());
    root.call("auth/user/changepw", json!({"name": OPS, "hashedPassword": hash})).await;
    assert_eq!(
        stream.next().await,
        Err("the rights of this client have changed; repeat the call".to_owned())
    );
    log_in(&second, OPS).await.call("kv/put", put("b", "")).await;
    assert!(!cluster.log().contains(&hash) && !cluster.log().contains(HASH));
}

#[tokio::test]
async fn a_node_that_has_missed_changes_takes_a_fresh_token_and_tokens_survive_a_restart() {
    let port = Port::reserve();
    let mut cluster = Cluster::start_without_launcher(3, &port.config(QUICK)).await;
    let (first, third) = (Etcd::connect(&port.of(1)).await, Etcd::connect(&port.of(3)).await);
    set_up(&first).await;
    let root = token(&first, "root").await;
    assert!(cluster.signal(NodeId(3), libc::SIGSTOP));
    let (admin, user) =
        (first.with_header("token", &root), json!({"name": "late", "password": password("late")}));
    // The node may have led, and a call that times out may still take effect.
    let is_added = async || {
        admin.try_call("auth/user/add", &user).await.err().is_none_or(|error| error.contains("exists"))
    };
    wait_until("the user is added", is_added).await;
    let late = third.with_header("token", &token(&first, "late").await);
    let resume = async { assert!(cluster.signal(NodeId(3), libc::SIGCONT)) };
    let (own, ()) = join(late.try_call("auth/user/get", json!({"name": "late"})), resume).await;
    own.expect("the token is valid");

    cluster.kill_node(NodeId(3));
    cluster.start_node(NodeId(3));
    let restarted = Etcd::connect(&port.of(3)).await;
    assert_eq!(restarted.try_call("kv/range", range("secret", "")).await, Err(NO_USER.to_owned()));
    let root = restarted.with_header("token", &root);
    wait_until("the node serves", async || root.try_call("kv/range", range("secret", "")).await.is_ok())
        .await;
}

#[tokio::test]
async fn a_flood_of_wrong_passwords_waits_for_itself() {
    const FLOOD: usize = 1500;
    let (_cluster, etcd, port) = single_node("password_cost = 8").await;
    set_up(&etcd).await;
    let (is_full, hashed) = (Cell::new(false), Cell::new(0));
    let guess = async |name: &str| {
        let request = json!({"name": name, "password": "guess"});
        loop {
            let error = etcd.try_call("auth/authenticate", &request).await.expect_err("it is wrong");
            if error.contains("too many requests") {
                return is_full.set(true);
            }
            hashed.set(hashed.get() + 1);
        }
    };
    let flood = join_all((0..FLOOD).map(|number| guess([OPS, "nobody"][number % 2])));
    let others = async {
        wait_until("the queue is full", async || is_full.get()).await;
        let (other, before) = (Etcd::connect(&port.of(1)).await, hashed.get());
        log_in(&other, OPS).await.call("kv/put", put("a", "")).await;
        hashed.get() - before
    };
    tokio::select! {
        _ = flood => panic!("the flood has ended"),
        passed = others => assert!(passed < 500, "the login and the put have waited for {passed} guesses"),
    }
}

#[tokio::test]
async fn an_import_without_the_users_needs_a_cluster_with_logins() {
    let ((_source, etcd, port), (cluster, here, _port)) = join(single_node(QUICK), single_node(QUICK)).await;
    set_up(&etcd).await;
    grant(&log_in(&etcd, "root").await, "READ", "\0", "\0").await;
    let import = |more: &[&str], user: &str| {
        let url = format!("http://{}", port.of(1));
        let words = ["import", "--from-etcd", &url, "--etcd-user", OPS, "--timeout", "60s"];
        let mut command = common::quorate(&cluster.addresses, &[&words, more].concat());
        command.env("QUORATE_USER", user).env("QUORATE_PASSWORD", password(user));
        common::run(command.env("ETCDCTL_PASSWORD", password(OPS)))
    };
    for more in [&["--check"][..], &["--idle", "1s"]] {
        let (code, _, error) = import(more, "");
        assert!(code == Some(1) && error.contains("Import as the user root"), "{code:?} {error}");
    }
    assert!(here.keys(range("secret", "")).await.is_empty(), "the cluster is still open, and empty");
    here.call("auth/user/add", json!({"name": "root", "password": password("root")})).await;
    here.call("auth/user/grant", json!({"user": "root", "role": "root"})).await;
    here.call("auth/enable", json!({})).await;
    let (code, _, error) = import(&["--idle", "1s"], "root");
    assert!(code == Some(0) && error.contains("were not imported"), "{code:?} {error}");
    assert_eq!(log_in(&here, "root").await.keys(range("secret", "")).await, ["secret"]);
}

#[tokio::test]
async fn a_password_binds_its_user_at_every_port_while_logins_are_off() {
    let (port, http) = (Port::reserve(), Port::reserve());
    let more = format!("{QUICK}[http]\napi = \"read\"\naddress = \"{}\"", http.of(1));
    let cluster = Cluster::start_without_launcher(1, &port.config(&more)).await;
    let etcd = Etcd::connect(&port.of(1)).await;
    set_up(&etcd).await;
    log_in(&etcd, "root").await.call("auth/disable", json!({})).await;
    assert_eq!(etcd.keys(range("secret", "")).await, ["secret"]);
    assert_eq!(
        log_in(&etcd, OPS).await.try_call("kv/range", range("secret", "")).await,
        Err(DENIED.to_owned())
    );
    let guess = etcd.try_call("auth/authenticate", json!({"name": OPS, "password": "guess"})).await;
    assert!(guess.is_err_and(|error| error.contains("authentication failed")));
    for (password, status) in [(password(OPS), 403), ("guess".to_owned(), 401)] {
        assert_eq!(page(&http.of(1), "/v1/kv/secret", OPS, &password).await, status);
        assert!(is_denied(
            native(&cluster, Token::of_password(OPS, password.as_bytes())).await.get("secret").await
        ));
    }
}

#[tokio::test]
async fn backups_snapshots_and_imports_carry_users_roles_and_logins() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| import::text(&dir.path().join(name)).to_owned();
    let etcd_format = format!("{QUICK}snapshot_format = \"etcd\"");
    let ((source, etcd, port), (_other, of_quorate, _port)) =
        join(single_node(&etcd_format), single_node(QUICK)).await;
    for (etcd, file) in [(&etcd, "database"), (&of_quorate, "snapshot")] {
        set_up(etcd).await;
        std::fs::write(path(file), snapshot(&log_in(etcd, "root").await).await.expect("saved"))
            .expect("written");
    }
    let mut backup = common::quorate(&source.addresses, &["backup", &path("backup"), "--timeout", "60s"]);
    let (code, stdout, stderr) =
        common::run(backup.env("QUORATE_USER", "root").env("QUORATE_PASSWORD", password("root")));
    assert!(code == Some(0) && stdout.contains("2 users"), "{stdout}{stderr}");

    let (old, url) = (token(&etcd, "root").await, format!("http://{}", port.of(1)));
    let fill = async |args: &[&str]| {
        let (cluster, etcd, _port) = single_node("").await;
        let mut command =
            common::quorate(&cluster.addresses, &[args, &["--json", "--timeout", "60s"]].concat());
        command.env("ETCDCTL_PASSWORD", password("root"));
        let (code, stdout, stderr) =
            tokio::task::spawn_blocking(move || common::run(&mut command)).await.expect("it ran");
        assert_eq!(code, Some(0), "{args:?}: {stdout}{stderr}");
        let result: Value = serde_json::from_str(&stdout).expect("JSON");
        assert_eq!((&result["users"], &result["warnings"]), (&json!(2), &json!([])), "{args:?}");
        assert_protected(&etcd).await;
        let refused = etcd.with_header("token", &old).try_call("kv/range", range("a", "")).await;
        assert!(refused.is_err(), "a hash alone gives no token");
    };
    let files = ["backup", "snapshot", "database"].map(path);
    let commands: [&[&str]; 4] = [
        &["restore", &files[0]],
        &["restore", &files[1]],
        &["import", "--from-etcd", &files[2]],
        &["import", "--from-etcd", &url, "--etcd-user", "root", "--idle", "1ms"],
    ];
    join_all(commands.map(&fill)).await;
}

#[tokio::test]
async fn the_commands_change_the_same_users_and_each_port_has_its_own_keys() {
    let ports = [Port::reserve(), Port::reserve()];
    let cluster = Cluster::start_sharded(4, &[1], &two_ports(&ports[0], &ports[1])).await;
    let (main, events) = (Etcd::connect(&ports[0].of(1)).await, Etcd::connect(&ports[1].of(1)).await);
    let dir = tempfile::tempdir().expect("a directory");
    for (name, more) in [("root", &["--admin"][..]), (OPS, &[])] {
        std::fs::write(dir.path().join("password"), password(name) + "\r\n").expect("written");
        let mut command =
            common::quorate(&cluster.addresses, &["user", "add", name, "--password", "--timeout", "60s"]);
        command.args(more).stdin(std::fs::File::open(dir.path().join("password")).expect("it exists"));
        assert_eq!(common::run(&mut command).0, Some(0));
    }
    for words in ["role add app", "role grant app read {events} --prefix", "user grant ops@example.org app"] {
        succeed(&cluster, &Vec::from_iter(words.split(' ')));
    }
    grant(&main, "READWRITE", "a", "\0").await;
    assert_eq!(succeed(&cluster, &["user", "list"])[OPS]["roles"], json!(["app"]));
    assert_eq!(succeed(&cluster, &["role", "list"])["app"][1]["key"], "{main}a");
    assert_eq!(succeed(&cluster, &["user", "logins", "on"]), json!({"logins": true}));

    let (main, events) = (log_in(&main, OPS).await, log_in(&events, OPS).await);
    let of_main = with(range("a", "\0"), json!({"permType": "READWRITE"}));
    for (etcd, perm) in [(&main, of_main), (&events, range("\0", "\0"))] {
        assert_eq!(etcd.call("auth/role/get", json!({"role": "app"})).await["perm"], json!([perm]));
    }
    main.call("kv/deleterange", range("a", "\0")).await;
    events.call("kv/range", range("\0", "\0")).await;
    assert_eq!(main.try_call("kv/range", range("\0", "\0")).await, Err(DENIED.to_owned()));
    assert_eq!(events.try_call("kv/put", put("a", "")).await, Err(DENIED.to_owned()));
}

#[tokio::test]
async fn a_cluster_holds_thousands_of_users_and_refuses_more() {
    let (cluster, etcd, _port) = single_node(QUICK).await;
    let add = async |numbers: std::ops::Range<u32>| {
        let mut roster = Roster::default();
        for name in numbers.map(|number| format!("user-{number}")) {
            let own = Permission { read: true, write: true, key: name.clone().into(), range_end: "".into() };
            let access = Access { etcd_rules: true, ..Access::default() };
            roster.users.insert(name.clone(), User { token: String::new(), access });
            roster.accounts.roles.insert(name.clone(), vec![own]);
            roster
                .accounts
                .users
                .insert(name.clone(), Account { secret: Secret::NoPassword, roles: [name].into() });
        }
        cluster
            .client()
            .await
            .with_deadline(None)
            .change_accounts(AccountChange::Merge(Box::new(roster)))
            .await
    };
    assert!(add(0..12_000).await.is_err_and(|error| error.to_string().contains("4 MiB")));
    add(0..5000).await.expect("they fit");
    etcd.call("auth/user/delete", json!({"name": "user-0"})).await;
    assert_eq!(etcd.call("auth/user/list", json!({})).await["users"].as_array().map(Vec::len), Some(4999));
    let client = cluster.client().await;
    let earlier = client.cluster_at(client.cluster().await.expect("the map").number - 1).await;
    assert!(earlier.expect("it is kept").users.is_empty(), "earlier maps stay small");
}

#[tokio::test]
async fn a_refusal_keeps_the_connection_of_http1_and_the_launcher_needs_no_login() {
    let (mut cluster, etcd, port) = single_node(QUICK).await;
    set_up(&etcd).await;
    let (mut stream, mut responses) =
        (TcpStream::connect(port.of(1)).await.expect("it listens"), String::new());
    stream.set_nodelay(true).expect("it is open");
    for connection in ["keep-alive", "close"] {
        let head =
            format!("POST /v3/kv/range HTTP/1.1\r\nConnection: {connection}\r\nContent-Length: 2\r\n\r\n");
        stream.write_all(head.as_bytes()).await.expect("sent");
        // Python's clients send the body by itself, too.
        etcd.try_call("kv/range", range("a", "")).await.expect_err("it has no user");
        stream.write_all(b"{}").await.expect("sent");
    }
    stream.read_to_string(&mut responses).await.expect("received");
    assert_eq!(responses.matches("HTTP/1.1 400").count(), 2, "{responses}");

    cluster.kill_node(NodeId(1));
    let data = cluster.data_dir(NodeId(1)).parent().expect("it is in that of all nodes").to_owned();
    let mut up = common::quorate(&[], &["up", "--json", "--data", import::text(&data), "--config"]);
    up.arg(data.with_file_name("cluster.toml")).stdout(Stdio::piped()).stderr(Stdio::null());
    let (mut up, mut line) = (up.spawn().expect("it starts"), String::new());
    BufReader::new(up.stdout.as_mut().expect("it is piped")).read_line(&mut line).expect("it is readable");
    common::signal(up.id(), libc::SIGTERM);
    up.wait().expect("it ends");
    assert!(line.contains("\"ready\":true"), "{line}");
}

#[tokio::test]
async fn a_member_joins_without_certificates_while_logins_are_on() {
    let [mut one, mut two] = ["one", "two"].map(Member::new);
    one.start(&[], "new");
    let etcd = one.etcd().await;
    set_up(&etcd).await;
    let (token, request) = (token(&etcd, "root").await, json!({"peerURLs": [two.peer_url()]}));
    assert_eq!(etcd.try_call("cluster/member/add", request).await, Err(NO_USER.to_owned()));
    members::add(&etcd.with_header("token", &token), &two, true).await;
    two.start(&[&one], "existing");
    let joined = Etcd::connect(&two.client_url()["http://".len()..]).await;
    let root = joined.with_header("token", &token);
    wait_until("the member serves", async || {
        assert!(joined.try_call("kv/range", range("secret", "")).await.is_err());
        root.try_call("kv/put", put("a", "")).await.is_ok()
    })
    .await;
    assert_protected(&joined).await;
}
