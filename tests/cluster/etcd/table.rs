//! Sends every kind of request, at every port, as each kind of client, and compares with the table in
//! `docs/reference/access.md`.
//!
//! The requests change nothing that a later one depends on: most of them fail after they were allowed.

mod secrets;

use std::collections::BTreeSet;
use std::sync::LazyLock;

use common::{Cluster, project_file};
use futures_util::future::join_all;
use quorate::Client;
use quorate::internal::logic::access::{Access, AccountChange, PasswordHash, Permission, Token, User};
use quorate::internal::logic::cluster::{CatalogChange, ClusterChange};
use quorate::internal::logic::kv::op::{
    Audit, Changes, Command, LeaseId, Lifetime, LoadStep, Op, Range, Restrictions, Txn,
};
use quorate::internal::logic::kv::two_phase::Step;
use quorate::internal::messages::admin::{AdminRequest, Chaos};
use quorate::internal::messages::client::{Consistency, Request, RequestBody, ServerError};
use quorate::internal::messages::mapreduce::MapReduceRequest;
use quorate::internal::messages::wire::{Hello, Packet};
use quorate::internal::net::handshake::client_hello;
use quorate::logic::ids::NodeId;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Port;
use super::client::{Etcd, b64, frame, put, range};
use super::security::Authority;
use crate::raw_connection::{RawConnection, SHARD};

const PASSWORD: &str = "sesame";
/// No lease has this ID.
const NO_LEASE: u64 = 77_777;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum At {
    Etcd,
    Main,
    Http,
}

/// A kind of request, with the cells of its row by the headings.
struct Rule {
    port: At,
    name: String,
    cells: Vec<(String, String)>,
}

fn manual() -> Vec<Rule> {
    let page = std::fs::read_to_string(project_file("docs/reference/access.md")).expect("the page");
    let lines =
        page.lines().skip_while(|line| !line.starts_with("| to |")).take_while(|line| !line.is_empty());
    let rows: Vec<Vec<&str>> = lines.map(|line| line.split('|').skip(1).map(str::trim).collect()).collect();
    let mut rules = Vec::new();
    for row in &rows[2..] {
        for (port, names) in [At::Etcd, At::Main, At::Http].into_iter().zip(&row[1..]) {
            for name in names.split_whitespace() {
                let cells = rows[0].iter().zip(row).map(|(head, cell)| (head.to_string(), cell.to_string()));
                rules.push(Rule { port, name: name.trim_matches('`').to_owned(), cells: cells.collect() });
            }
        }
    }
    rules
}

/// The name and the paths in gRPC and JSON of each call that the etcd port has.
static CALLS: LazyLock<Vec<(String, String, Option<String>)>> = LazyLock::new(|| {
    let source =
        std::fs::read_to_string(project_file("crates/etcd/src/logic/method.rs")).expect("the source");
    let call = regex::Regex::new(r#"(?m)^    \w+ "(/[\w.]+/(\w+))"(?: "([^"]+)")?"#).expect("a pattern");
    let paths = |found: regex::Captures<'_>| {
        (found[2].to_owned(), found[1].to_owned(), found.get(3).map(|path| path.as_str().to_owned()))
    };
    call.captures_iter(&source).map(paths).collect()
});

fn routes_of_http() -> BTreeSet<String> {
    let source = std::fs::read_to_string(project_file("src/node/http.rs")).expect("the source");
    let route = regex::Regex::new(r#"\.route\("(/[\w/]*?)(?:/\{\w+\})?""#).expect("a pattern");
    route.captures_iter(&source).map(|found| found[1].to_owned()).collect()
}

/// Returns the name of a native request in the table. A new kind does not compile until it is here.
fn name_of(body: &RequestBody) -> &'static str {
    let of_op = |op: &Op| match op {
        Op::Get { .. } => "Get",
        Op::Range(_) => "Range",
        Op::Put { .. } => "Put",
        Op::Append { .. } => "Append",
        Op::Delete { .. } => "Delete",
        Op::Incr { .. } => "Incr",
        Op::Select(_) => "Select",
        Op::DeleteRange { .. } => "DeleteRange",
        Op::SetValue { .. } => "SetValue",
        Op::SetLifetime { .. } => "SetLifetime",
        Op::Txn(_) => "Txn",
        Op::Changes(_) => "Changes",
        Op::Lease { .. } => "Lease",
        Op::Leases { .. } => "Leases",
        Op::LoadStatus => "LoadStatus",
        Op::Moment { .. } => "Moment",
        Op::Audit(_) => "Audit",
    };
    match body {
        RequestBody::Read { op, .. } => of_op(op),
        RequestBody::Write { command, .. } => match command {
            Command::Do(op) => of_op(op),
            Command::Txn(_) => "Txn",
            Command::Grant { .. } => "Grant",
            Command::Renew { .. } => "Renew",
            Command::Revoke { .. } => "Revoke",
            Command::Advance => "Advance",
            Command::RaiseRevision { .. } => "RaiseRevision",
            Command::GrantWithId { .. } => "GrantWithId",
            Command::Compact { .. } => "Compact",
            Command::LimitHistory { .. } => "LimitHistory",
            Command::Load { .. } => "Load",
            Command::UseLevel { .. } => "UseLevel",
            Command::RenewMany { .. } => "RenewMany",
            Command::Restricted { .. } => "Restricted",
            Command::Step(_) => "Step",
            Command::RequireRights { .. } => "RequireRights",
            Command::SetReadOnly { .. } => "SetReadOnly",
            Command::Succession(_) => "Succession",
            Command::NumberTerm { .. } => "NumberTerm",
            Command::Labeled(..) => "Labeled",
        },
        RequestBody::Admin(request) => match request {
            AdminRequest::Status => "Status",
            AdminRequest::Tree => "Tree",
            AdminRequest::TransferLeader { .. } => "TransferLeader",
            AdminRequest::Cluster => "Cluster",
            AdminRequest::ClusterAt { .. } => "ClusterAt",
            AdminRequest::ChangeCluster(_) => "ChangeCluster",
            AdminRequest::Backup { .. } => "Backup",
            AdminRequest::Chaos(_) => "Chaos",
            AdminRequest::Latencies => "Latencies",
            AdminRequest::Replicas { .. } => "Replicas",
            AdminRequest::Integrity => "Integrity",
            AdminRequest::Usage => "Usage",
            AdminRequest::Clients => "Clients",
            AdminRequest::BackupLeases { .. } => "BackupLeases",
            AdminRequest::ChangeCatalog { .. } => "ChangeCatalog",
            AdminRequest::Roster { .. } => "Roster",
            AdminRequest::AwaitMap { .. } => "AwaitMap",
            AdminRequest::HoldCopies { .. } => "HoldCopies",
        },
        RequestBody::MapReduce(_) => "MapReduce",
        RequestBody::ReadIndex | RequestBody::WitnessedReadIndex(_) => "ReadIndex",
    }
}

fn native_requests() -> Vec<RequestBody> {
    let key = || "k".into();
    let keys = || Range::prefix("k");
    let lease = LeaseId { shard: SHARD, revision: NO_LEASE };
    let txn = || Txn { then: vec![Op::put("k", "1")], ..Txn::default() };
    let reads = [
        Op::Get { key: key() },
        Op::Range(keys()),
        Op::Select(Box::new(keys().into())),
        Op::Changes(Box::new(Changes::of(&keys(), 1))),
        Op::Audit(Box::new(Audit { start: keys().start, end: keys().end, ..Audit::default() })),
        Op::Lease { lease, keys: None },
        Op::Leases { after: None },
        Op::LoadStatus,
    ];
    let ops = [
        Op::put("k", "1"),
        Op::Append { key: key(), value: "1".into() },
        Op::Delete { key: key() },
        Op::Incr { key: key(), by: 1 },
        Op::delete_prefix("k"),
        Op::SetValue { key: key(), value: "1".into() },
        Op::SetLifetime { key: key(), lifetime: Lifetime::Forever },
        Op::Txn(Box::new(txn())),
        Op::Moment { start: keys().start, end: keys().end },
    ];
    let commands = [
        Command::Txn(txn()),
        Command::Grant { ttl_ms: 600_000, window: 0 },
        Command::GrantWithId { lease: LeaseId { revision: 0, ..lease }, ttl_ms: 600_000 },
        Command::Renew { lease },
        Command::RenewMany { leases: vec![lease] },
        Command::Revoke { lease },
        Command::RaiseRevision { to: 1 },
        Command::Compact { below: u64::MAX },
        Command::LimitHistory { bytes: u64::MAX },
        Command::Load { attempt: 1, step: Box::new(LoadStep::Read(keys())) },
        Command::UseLevel { level: 7, closed: false },
        Command::Advance,
        Command::NumberTerm { term: 1, unix_ms: 0 },
        Command::Txn(txn()).labeled(1, "another".to_owned()),
        Command::Txn(txn()).restricted(Restrictions { no_growth: true, ..Restrictions::default() }),
        Command::Step(Box::new(Step::Defer { reason: String::new() })),
        Command::RequireRights { map: u64::MAX },
        Command::SetReadOnly { on: false },
        Command::Succession(Box::new(quorate::internal::logic::kv::Succession::Reclaim { attempt: 1 })),
    ];
    let no_role = CatalogChange::Account(AccountChange::RemoveRole { role: "none".to_owned() });
    let admin = [
        AdminRequest::Status,
        AdminRequest::Tree,
        AdminRequest::Latencies,
        AdminRequest::Replicas { shards: [SHARD].into() },
        AdminRequest::Integrity,
        AdminRequest::Usage,
        AdminRequest::Clients,
        AdminRequest::Cluster,
        AdminRequest::ClusterAt { number: u64::MAX },
        AdminRequest::TransferLeader { to: Some(NodeId(9)) },
        AdminRequest::ChangeCluster(ClusterChange::Remove { node: NodeId(9) }),
        AdminRequest::Backup { copy: 9, revision: 0, range: keys() },
        AdminRequest::BackupLeases { copy: 9, revision: 0, after: None },
        AdminRequest::Chaos(Chaos::DiskDelay { ms: 0 }),
        AdminRequest::ChangeCatalog { request: 9, change: no_role },
        AdminRequest::Roster { hashes: true, stale: true },
        AdminRequest::AwaitMap { number: 1 },
        AdminRequest::HoldCopies { copy: 8, shards: Vec::new() },
    ];
    let read = |op| RequestBody::Read { op, consistency: Consistency::Linearizable, wait_ms: 0 };
    let commands = ops.map(Command::Do).into_iter().chain(commands);
    (reads.map(read).into_iter())
        .chain(commands.map(|command| RequestBody::Write { stamp: None, command }))
        .chain(admin.map(RequestBody::Admin))
        .chain([RequestBody::MapReduce(MapReduceRequest::Jobs), RequestBody::ReadIndex])
        .collect()
}

/// A client, and its column in the table.
struct Caller {
    column: &'static str,
    name: String,
    /// Whether its user was added with a token.
    has_token: bool,
    etcd: Etcd,
    /// What it gives the other ports; `None` if it has only a certificate.
    token: Option<Token>,
}

impl Caller {
    fn is_allowed(&self, rule: &Rule) -> bool {
        let (_, cell) = rule.cells.iter().find(|(head, _)| head == self.column).expect("the column");
        match cell.as_str() {
            "yes" => true,
            "no" => false,
            "without a token" => self.token.as_ref().is_none_or(Token::is_empty),
            "token" => self.has_token,
            "password" => !self.has_token,
            other => panic!("the table has the cell {other:?}"),
        }
    }

    fn json_request(&self, name: &str) -> Value {
        let leader = json!({"name": b64("e"), "key": b64("e/1"), "rev": 1, "lease": NO_LEASE});
        match name {
            "Range" | "DeleteRange" | "Unlock" => range("k", ""),
            "Put" => put("k", "1"),
            "Txn" => json!({"success": [{"request_put": put("k", "1")}]}),
            "Watch" => json!({"create_request": range("k", "")}),
            "Compact" => json!({"revision": 1u64 << 60}),
            "LeaseGrant" => json!({"TTL": 600}),
            "LeaseRevoke" | "LeaseKeepAlive" | "LeaseTimeToLive" => json!({"ID": NO_LEASE}),
            "Lock" | "Campaign" => json!({"name": b64("l"), "lease": NO_LEASE}),
            "Leader" | "Observe" => json!({"name": b64("led")}),
            "Proclaim" | "Resign" => json!({"leader": leader}),
            "Authenticate" => json!({"name": "root", "password": PASSWORD}),
            "UserGet" => json!({"name": self.name}),
            "RoleGet" => json!({"role": "everybody"}),
            _ => json!({}),
        }
    }

    /// Returns whether the etcd port lets the client make a call.
    async fn try_etcd(&self, name: &str) -> bool {
        let is_refusal = |text: &str| {
            ["permission denied", "user name is empty", "invalid auth token"]
                .iter()
                .any(|it| text.contains(it))
                || (self.column == "unlisted" && text.contains("user name not found"))
        };
        let Some((_, grpc, path)) = CALLS.iter().find(|(known, ..)| known == name) else {
            return self.etcd.get(name).await.expect("the connection is open").status() == 200;
        };
        let Some(path) = path else {
            // In protobuf, the key `k`.
            return !self
                .etcd
                .grpc(grpc, frame(b"\x0a\x01k"))
                .await
                .is_err_and(|(_, text)| is_refusal(&text));
        };
        let request = match name {
            // An empty name would give the same error as a missing login.
            "UserAdd" => json!({"name": "root", "options": {"no_password": true}}),
            _ => self.json_request(name),
        };
        match self.etcd.try_call(path, request).await {
            Ok(answer) if name == "MemberList" => !answer["members"][0]["ID"].is_null(),
            Ok(answer) => !is_refusal(&answer["cancel_reason"].to_string()),
            Err(text) => {
                assert!(!text.contains("timed out") && !text.contains("repeat"), "{name}: {text}");
                !is_refusal(&text)
            }
        }
    }
}

async fn try_main(address: &str, token: &Token, body: RequestBody) -> bool {
    let hello = Hello { token: token.clone(), ..client_hello("") };
    let (mut connection, Some(Packet::Welcome(_))) = RawConnection::handshake(address, hello).await else {
        return false;
    };
    let is_of_nodes =
        ["Advance", "NumberTerm", "Labeled", "Restricted", "Step", "RequireRights"].contains(&name_of(&body));
    match connection.call(Request { id: 1, shard: SHARD, body }).await {
        Err(ServerError::PermissionDenied(_)) => false,
        Err(error) if is_of_nodes => !error.to_string().contains("only "),
        _ => true,
    }
}

async fn try_http(address: &str, token: &Token, route: &str) -> bool {
    let path = match route {
        "/keys" => "/keys?prefix=6b",
        "/page/sizes" => "/page/sizes?prefix=6b&separator=2f",
        "/tree" => "/tree/1",
        route => route,
    };
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    let login = if token.is_empty() {
        String::new()
    } else {
        format!("Authorization: Bearer {}\r\n", token.expose())
    };
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{login}\r\n");
    stream.write_all(request.as_bytes()).await.expect("sent");
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.expect("a response");
    match &status[9..] {
        b"200" => true,
        b"401" | b"403" => false,
        other => panic!("{route}: {}", String::from_utf8_lossy(other)),
    }
}

/// A node with all kinds of users, and logins on.
struct Node {
    cluster: Cluster,
    etcd: String,
    http: String,
    admin: Client,
    _ports: [Port; 2],
}

/// The users with a token and with a password: column, and whether they may read and write all keys.
const USERS: [(&str, bool, bool); 4] =
    [("user", false, false), ("reader", true, false), ("writer", true, true), ("admin", false, false)];

fn token_of(column: &str) -> Token {
    Token::from(format!("token of {column}").as_str())
}

impl Node {
    async fn start(more: &str) -> Node {
        let ports = [Port::reserve(), Port::reserve()];
        let more = format!("{more}\n[http]\napi = \"write\"\naddress = \"{}\"", ports[1].of(1));
        let cluster = Cluster::start_without_launcher(1, &ports[0].config(&more)).await;
        let admin = cluster.client().await;
        let change = async |change| admin.change_accounts(change).await.expect("it is changed");
        let grant = async |user: &str, role: &str| {
            change(AccountChange::GrantRole { user: user.to_owned(), role: role.to_owned() }).await;
        };
        let hash = bcrypt::hash_with_salt(PASSWORD, 4, [1; 16]).expect("hashed").to_string();
        let add_with_password = async |name: &str| {
            change(AccountChange::AddUser {
                user: name.to_owned(),
                password: Some(PasswordHash::new(hash.as_bytes())),
            })
            .await;
            grant(name, "everybody").await;
        };
        let add_with_token = async |column: &str, access| {
            let name = format!("{column}-token");
            let user = User { token: token_of(column).digest(), access };
            admin
                .change_cluster(ClusterChange::AddUser { name: name.clone(), user })
                .await
                .expect("it is added");
            grant(&name, "everybody").await;
        };
        change(AccountChange::AddRole { role: "everybody".to_owned() }).await;
        for (column, read, write) in USERS {
            let all = |is_given: bool| is_given.then(String::new).into_iter().collect();
            let access =
                Access { read: all(read), write: all(write), admin: column == "admin", ..Access::default() };
            add_with_token(column, access).await;
            add_with_password(column).await;
            if read {
                let permission = Permission { read, write, key: "\0".into(), range_end: "\0".into() };
                change(AccountChange::AddRole { role: column.to_owned() }).await;
                change(AccountChange::Grant { role: column.to_owned(), permission }).await;
                grant(column, column).await;
            }
        }
        add_with_token("jobs", Access { jobs: true, ..Access::default() }).await;
        for name in ["root", "removed"] {
            add_with_password(name).await;
        }
        for name in ["root", "removed", "admin"] {
            grant(name, "root").await;
        }
        // `Observe` answers when the election has a leader.
        admin.put("led/1", "").await.expect("written");
        let options = quorate::ClientOptions { token: token_of("admin"), ..cluster.options() };
        let admin = Client::connect(options).await.expect("the client starts");
        admin.change_accounts(AccountChange::Enable).await.expect("logins are on");
        Node { cluster, etcd: ports[0].of(1), http: ports[1].of(1), admin, _ports: ports }
    }

    /// Returns the requests on which the node and the table differ.
    async fn differences(&self, caller: &Caller, expected: impl Fn(&Rule) -> bool) -> Vec<String> {
        let mut differences = Vec::new();
        for rule in manual() {
            let name = rule.name.as_str();
            let outcomes = match (rule.port, &caller.token) {
                (At::Etcd, _) => vec![caller.try_etcd(name).await],
                (At::Main | At::Http, None) => Vec::new(),
                (At::Http, Some(token)) => vec![try_http(&self.http, token, name).await],
                (At::Main, Some(token)) => {
                    let bodies = native_requests().into_iter().filter(|body| name_of(body) == name);
                    join_all(bodies.map(|body| try_main(&self.cluster.addresses[0], token, body))).await
                }
            };
            if outcomes.iter().any(|is_allowed| *is_allowed != expected(&rule)) {
                differences.push(format!("{} at {:?}, {name}: allowed {outcomes:?}", caller.name, rule.port));
            }
            if name.starts_with("Auth") && outcomes == [true] {
                let back =
                    if caller.name == "anybody" { AccountChange::Disable } else { AccountChange::Enable };
                self.admin.change_accounts(back).await.expect("logins are as before");
            }
        }
        differences
    }
}

#[test]
fn the_table_has_every_kind_of_request() {
    let listed = |port| -> BTreeSet<String> {
        manual().into_iter().filter(|rule| rule.port == port).map(|rule| rule.name).collect()
    };
    let calls: BTreeSet<String> = CALLS.iter().map(|(name, ..)| name.clone()).collect();
    assert_eq!(
        listed(At::Etcd).into_iter().filter(|name| !name.starts_with('/')).collect::<BTreeSet<_>>(),
        calls
    );
    assert_eq!(listed(At::Main), native_requests().iter().map(|body| name_of(body).to_owned()).collect());
    assert_eq!(listed(At::Http), routes_of_http());
}

#[tokio::test]
async fn tokens_and_passwords_may_do_what_the_table_says() {
    let node = Node::start("").await;
    let etcd = Etcd::connect(&node.etcd).await;
    let log_in = async |name: &str| {
        let answer = etcd.call("auth/authenticate", json!({"name": name, "password": PASSWORD})).await;
        Token::from(answer["token"].as_str().expect("a token"))
    };
    let caller = |column, name: &str, token: Token| Caller {
        column,
        name: name.to_owned(),
        has_token: name.ends_with("-token"),
        etcd: if token.is_empty() { etcd.clone() } else { etcd.with_header("token", token.expose()) },
        token: Some(token),
    };
    let mut callers = vec![
        caller("stranger", "nobody", Token::default()),
        caller("stranger", "guesser", Token::from("guess")),
        caller("stranger", "removed", log_in("removed").await),
        caller("jobs", "jobs-token", token_of("jobs")),
    ];
    node.admin
        .change_accounts(AccountChange::RemoveUser { user: "removed".to_owned() })
        .await
        .expect("removed");
    for (column, ..) in USERS {
        callers.push(caller(column, column, log_in(column).await));
        callers.push(caller(column, &format!("{column}-token"), token_of(column)));
    }
    let mut differences = Vec::new();
    for caller in &callers {
        differences.extend(node.differences(caller, |rule| caller.is_allowed(rule)).await);
    }
    // While logins are off, the node's own account is an administrator.
    node.admin.change_accounts(AccountChange::Disable).await.expect("they are off");
    let anybody = caller("admin", "anybody", Token::default());
    differences.extend(node.differences(&anybody, |rule| anybody.is_allowed(rule)).await);
    assert!(differences.is_empty(), "{differences:#?}");
}

#[tokio::test]
async fn certificates_may_do_what_the_table_says() {
    let dir = tempfile::tempdir().expect("a directory");
    let authority = Authority::new();
    let settings = authority.settings(dir.path());
    let mut differences = Vec::new();
    for (trust, columns) in
        [(false, &["unlisted", "user", "reader", "writer", "admin"][..]), (true, &["trusted"])]
    {
        let node = Node::start(&format!("{settings}trust_certificates = {trust}")).await;
        for column in columns {
            let etcd = authority.client(&node.etcd, column).await;
            let caller = Caller { column, name: column.to_string(), has_token: false, etcd, token: None };
            differences.extend(node.differences(&caller, |rule| caller.is_allowed(rule)).await);
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}
