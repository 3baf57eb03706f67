//! Sends every kind of request as users with few rights, and searches the answers for what they may not see.

use std::process::Stdio;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use common::wait::wait_until;
use quorate::internal::logic::cluster::{CATALOG_KEY, MAP_KEY};
use quorate::internal::logic::kv::op::{Compare, Target};
use quorate::internal::logic::mapreduce::record::JobId;
use tokio::time::timeout;

use super::*;
use crate::etcd::client::with;

const VALUE: &str = "value-of-k";
const LOCK: &str = "name-of-the-lock";
const HOLDER: &str = "value-of-the-holder";
const JOB: &str = "mapper-of-the-job";
const VARIABLE: &str = "value-of-the-variable";
const JOURNAL: &str = "_quorate/mapreduce/";
/// What every hash of bcrypt with the cost of these tests contains.
const HASH: &str = "$04$";

/// How long the walk listens to a stream that has no end.
const STREAM_TIME: Duration = Duration::from_millis(700);

/// Returns the requests of the table, and further reads that aim at all keys and at the reserved ones.
fn requests() -> Vec<RequestBody> {
    let mut reads = Vec::new();
    for range in ["", "_quorate/", JOURNAL].map(Range::prefix) {
        reads.extend([
            Op::Select(Box::new(range.clone().into())),
            Op::Changes(Box::new(Changes::of(&range, 1))),
            Op::Range(range),
        ]);
    }
    let plan = format!("{JOURNAL}job/0000000001/plan/0000000000");
    reads.extend([MAP_KEY, CATALOG_KEY, &plan].map(|key| Op::Get { key: key.to_owned().into() }));
    let nested = Txn {
        then: vec![Op::Txn(Box::new(Txn { then: reads.clone(), ..Txn::default() }))],
        ..Txn::default()
    };
    let in_txns =
        reads.clone().into_iter().map(|op| Txn { then: vec![op], ..Txn::default() }).chain([nested]);
    let job = JobId(1);
    let of_jobs = [
        MapReduceRequest::Status { job },
        MapReduceRequest::History { job, skip: 0 },
        MapReduceRequest::Parts { job },
        MapReduceRequest::Workers,
    ];
    (reads.into_iter().map(crate::raw_connection::read))
        .chain(in_txns.map(|txn| crate::raw_connection::write(Command::Txn(txn))))
        .chain(of_jobs.map(RequestBody::MapReduce))
        .chain(native_requests())
        .collect()
}

async fn ask(node: &Node, hello: &Hello, body: RequestBody) -> Result<String, ServerError> {
    let (mut connection, _) = RawConnection::connect(&node.cluster.addresses[0], hello.clone()).await;
    let answer = connection.call(Request { id: 1, shard: SHARD, body }).await?;
    Ok(String::from_utf8_lossy(&rmp_serde::to_vec(&answer).expect("it was decoded")).into_owned())
}

async fn walk_main(node: &Node, token: &Token) -> String {
    let hello = Hello { token: token.clone(), ..client_hello("") };
    let mut seen = String::new();
    for body in requests() {
        seen += &ask(node, &hello, body).await.unwrap_or_else(|error| error.to_string());
    }
    seen
}

/// Sends a request in HTTP/1.0, and returns the response, or the beginning of an endless one. Adds what its strings
/// mean as base64.
async fn exchange(address: &str, token: &Token, target: &str, body: String) -> String {
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    let (token, length) = (token.expose(), body.len());
    let head =
        format!("{target} HTTP/1.0\r\nAuthorization: Bearer {token}\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all((head + &body).as_bytes()).await.expect("sent");
    let mut response = Vec::new();
    stream.read_buf(&mut response).await.expect("a response");
    let _ = timeout(STREAM_TIME, stream.read_to_end(&mut response)).await;
    let text = String::from_utf8_lossy(&response).into_owned();
    let decoded = text.split('"').flat_map(|part| BASE64_STANDARD.decode(part)).flatten();
    String::from_utf8_lossy(&Vec::from_iter(decoded)).into_owned() + &text
}

async fn walk_http(node: &Node, token: &Token) -> String {
    let source = std::fs::read_to_string(project_file("src/node/http/api.rs")).expect("the source");
    let route = regex::Regex::new(r#""(/(?:v1|page)/[\w.]+)""#).expect("a pattern");
    let routes =
        routes_of_http().into_iter().chain(route.captures_iter(&source).map(|found| found[1].to_owned()));
    let of_lock = format!("name={LOCK}");
    let queries = [
        "",
        "prefix=",
        "prefix=&separator=2f",
        "prefix=_quorate/",
        "key=k",
        "key=_quorate/cluster",
        &of_lock,
    ];
    let mut seen = exchange(&node.http, token, "GET /tree/1", String::new()).await;
    for route in BTreeSet::from_iter(routes) {
        let get =
            async |query| exchange(&node.http, token, &format!("GET {route}?{query}"), String::new()).await;
        seen += &join_all(queries.map(get)).await.concat();
    }
    for body in requests() {
        if let RequestBody::Write { command: Command::Txn(txn), .. } = body {
            seen += &exchange(&node.http, token, "POST /v1/txn", serde_json::to_string(&txn).expect("JSON"))
                .await;
        }
    }
    // The lock that the walk has named may be in an error message.
    seen.replace(&format!("\\\"{LOCK}/"), "")
}

async fn walk_etcd(node: &Node, caller: &Caller) -> String {
    let token = caller.token.as_ref().expect("it has one");
    let all = range("\0", "\0");
    let mut requests = Vec::from_iter(
        CALLS
            .iter()
            .filter(|(name, ..)| name != "Authenticate")
            .flat_map(|(name, _, path)| Some((path.clone()?, caller.json_request(name)))),
    );
    for keys in [all, range("_quorate/", "_quorate0")] {
        let from_start = with(keys.clone(), json!({"start_revision": 1}));
        requests.extend([
            ("kv/txn".to_owned(), json!({"success": [{"request_range": keys}]})),
            ("watch".to_owned(), json!({"create_request": from_start})),
            ("kv/range".to_owned(), keys),
        ]);
    }
    let post = async |(path, body): (String, Value)| {
        exchange(&node.etcd, token, &format!("POST /v3/{path}"), body.to_string()).await
    };
    let mut seen = join_all(requests.into_iter().map(post)).await.concat();
    seen += &exchange(&node.etcd, token, "GET /metrics", String::new()).await;
    for (_, grpc, _) in CALLS.iter().filter(|(.., path)| path.is_none()) {
        // In protobuf, all keys.
        seen += &format!("{:?}", caller.etcd.grpc(grpc, frame(b"\x0a\x01\0\x12\x01\0")).await);
    }
    seen
}

#[tokio::test]
async fn no_answer_shows_a_user_what_it_may_not_see() {
    let node = Node::start("[mapreduce]\nenabled = true").await;
    node.admin.put("k", VALUE).await.expect("written");
    let _lock = node.admin.lock(LOCK).with_owner(HOLDER).acquire().await.expect("it is free");
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("in"), "line\n").expect("written");
    let mapper = format!(": {JOB}; printenv KEY >{}/seen; sleep 600", dir.path().display());
    let words = [
        "mr",
        "run",
        "--cluster",
        "--env",
        "KEY",
        "--mapper",
        &mapper,
        "-i",
        "in",
        "-o",
        "out",
        "--timeout",
        "60s",
    ];
    let mut submit = common::quorate(&node.cluster.addresses, &words);
    submit.env("QUORATE_TOKEN", token_of("jobs").expose()).env("KEY", VARIABLE);
    let mut submit = submit.current_dir(dir.path()).stderr(Stdio::null()).spawn().expect("it starts");
    let has_variable =
        async || std::fs::read_to_string(dir.path().join("seen")).is_ok_and(|it| it.trim() == VARIABLE);
    wait_until("the task", has_variable).await;

    let map = node.admin.cluster().await.expect("the map");
    let as_node = Hello { store: map.nodes[&NodeId(1)].store, ..client_hello("") };
    let journal = async || {
        ask(&node, &as_node, crate::raw_connection::read(Op::Range(Range::prefix(JOURNAL))))
            .await
            .expect("a node may")
    };
    assert!(journal().await.contains(VARIABLE), "the walk has something to find");

    let etcd = Etcd::connect(&node.etcd).await;
    for (column, has_token) in
        [("user", true), ("user", false), ("reader", true), ("reader", false), ("jobs", true)]
    {
        let name = if has_token { format!("{column}-token") } else { column.to_owned() };
        let token = if has_token {
            token_of(column)
        } else {
            let answer = etcd.call("auth/authenticate", json!({"name": name, "password": PASSWORD})).await;
            Token::from(answer["token"].as_str().expect("a token"))
        };
        let etcd = etcd.with_header("token", token.expose());
        let caller = Caller { column, name, has_token, etcd, token: Some(token.clone()) };
        let mut hidden = vec![VARIABLE, HASH, "token of "];
        hidden
            .extend(map.users.iter().filter(|(name, _)| **name != caller.name).map(|(_, user)| &*user.token));
        hidden.extend((column != "jobs").then_some(JOB));
        let seen =
            [walk_main(&node, &token).await, walk_http(&node, &token).await, walk_etcd(&node, &caller).await];
        for (port, seen) in ["main", "HTTP", "etcd"].into_iter().zip(seen) {
            let around = |text: &str| {
                Some(
                    seen[seen.floor_char_boundary(seen.find(text)?.saturating_sub(200))..]
                        .chars()
                        .take(400)
                        .collect::<String>(),
                )
            };
            for text in &hidden {
                assert_eq!(around(text), None, "{} sees {text} at the {port} port", caller.name);
            }
            for text in [VALUE, LOCK, HOLDER] {
                let found = around(text);
                assert_eq!(
                    found.is_some(),
                    column == "reader",
                    "{text} for {} at the {port} port: {found:?}",
                    caller.name
                );
            }
        }
    }

    let as_user = |column| Hello { token: token_of(column), ..client_hello("") };
    assert!(
        !walk_reserved(&node, &as_user("admin")).await.contains(VARIABLE),
        "not even an administrator reads it"
    );
    let guess = Compare::new(format!("{JOURNAL}coordinator"), Target::Value("n1".into()));
    let guess = crate::raw_connection::write(Command::Txn(Txn { compare: vec![guess], ..Txn::default() }));
    assert!(matches!(ask(&node, &as_user("reader"), guess).await, Err(ServerError::Invalid(_))));
    let download = RequestBody::MapReduce(MapReduceRequest::Download { upload: 1, chunk: 0 });
    assert!(matches!(ask(&node, &as_user("jobs"), download).await, Err(ServerError::PermissionDenied(_))));

    node.admin.cancel_job(JobId(1)).await.expect("it runs");
    wait_until("the end of the environment", async || !journal().await.contains(VARIABLE)).await;
    assert!(journal().await.contains(JOB), "the rest of the plan stays");
    assert!(!submit.wait().expect("it ends").success());
}

async fn walk_reserved(node: &Node, hello: &Hello) -> String {
    let range = Range::prefix("_quorate/");
    let copy = RequestBody::Admin(AdminRequest::Backup { copy: 0, revision: 0, range: range.clone() });
    let listing = crate::raw_connection::read(Op::Range(range));
    join_all([copy, listing].map(async |body| ask(node, hello, body).await.expect("it may"))).await.concat()
}
