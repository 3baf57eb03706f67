//! The API for keys at the HTTP port. tests/http-api checks its page, its manual and its description.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use common::wait::wait_until;
use common::{Cluster, Reserved, quorate, run};
use futures_util::future::join_all;
use quorate::internal::logic::kv::op::{Command, Op};
use quorate::logic::ids::{NodeId, ShardId};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

const WRITE: &str = "api = \"write\"\n";
const JSON: &str = "Content-Type: application/json";
const TIMEOUT: Duration = Duration::from_secs(120);

struct Response {
    status: u16,
    headers: BTreeMap<String, String>,
    body: BufReader<TcpStream>,
}

impl Response {
    async fn bytes(&mut self) -> Option<Vec<u8>> {
        let mut bytes = vec![0; self.headers["content-length"].parse().expect("a number")];
        self.body.read_exact(&mut bytes).await.ok().map(|_| bytes)
    }

    async fn json(mut self) -> Value {
        serde_json::from_slice(&self.bytes().await.expect("a body")).expect("JSON")
    }

    /// Returns `None` when the stream has ended.
    async fn event(&mut self) -> Option<Value> {
        loop {
            if let Some(data) = line(&mut self.body).await?.strip_prefix("data: ") {
                return Some(serde_json::from_str(data).expect("JSON"));
            }
        }
    }

    async fn change(&mut self) -> Value {
        loop {
            let event = self.event().await.expect("the stream goes on");
            if event["type"] != "progress" {
                return event;
            }
        }
    }
}

async fn line(stream: &mut BufReader<TcpStream>) -> Option<String> {
    let mut line = String::new();
    timeout(TIMEOUT, stream.read_line(&mut line)).await.expect("the node answers").ok()?;
    Some(line.strip_suffix('\n')?.trim_end().to_owned())
}

/// Node N listens at 127.0.0.N.
struct Api(Reserved);

impl Api {
    async fn start(shards: u32, nodes: usize, settings: &str) -> (Cluster, Api) {
        let api = Api(Reserved::addresses(1));
        let config = format!("[http]\naddress = {:?}\n{settings}", api.address("{id}"));
        let cluster = Cluster::start_sharded(shards, &vec![1; nodes], &config).await;
        for node in cluster.nodes() {
            api.until_ready(node).await;
        }
        (cluster, api)
    }

    fn address(&self, node: impl std::fmt::Display) -> String {
        self.0.addresses[0].replace("127.0.0.1", &format!("127.0.0.{node}"))
    }

    async fn until_ready(&self, node: NodeId) {
        let is_ready =
            async || self.at(node.0, "GET /health/ready", &[], b"").await.is_some_and(|it| it.status == 200);
        wait_until("the node to be ready", is_ready).await;
    }

    /// Returns `None` if the connection fails. HTTP/1.0 has no chunks to decode.
    async fn at(&self, node: u64, request: &str, headers: &[&str], body: &[u8]) -> Option<Response> {
        let mut stream = TcpStream::connect(self.address(node)).await.ok()?;
        let mut head = format!("{request} HTTP/1.0\r\n");
        head.extend(headers.iter().map(|header| format!("{header}\r\n")));
        if !head.contains("Content-Length") {
            head += &format!("Content-Length: {}\r\n", body.len());
        }
        stream.write_all(&[head.as_bytes(), b"\r\n", body].concat()).await.ok()?;
        let mut body = BufReader::new(stream);
        let status = line(&mut body).await?[9..12].parse().expect("a status");
        let mut headers = BTreeMap::new();
        while let Some((name, value)) = line(&mut body).await?.split_once(": ") {
            headers.insert(name.to_owned(), value.to_owned());
        }
        Some(Response { status, headers, body })
    }

    async fn expect(&self, status: u16, request: &str, headers: &[&str], body: &[u8]) -> Response {
        let response = self.at(1, request, headers, body).await.expect("a response");
        assert_eq!(response.status, status, "{request} {headers:?}");
        response
    }

    async fn get(&self, path: &str) -> Response {
        self.expect(200, &format!("GET {path}"), &[], b"").await
    }
}

#[tokio::test]
async fn keys_and_values_are_bytes_and_an_etag_is_never_repeated() {
    let (_cluster, api) = Api::start(4, 1, WRITE).await;
    let value = b"\xff\0<b>\r\n";
    let first = api.expect(200, "PUT /v1/kv/a+b%20/../%ff?ttl=1h", &["If-None-Match: *"], value).await;
    let path = "/v1/kv?key=a%2Bb+/../%FF";
    let [put, delete] = ["PUT", "DELETE"].map(|method| format!("{method} {path}"));
    let mut read = api.get(path).await;
    assert_eq!(read.bytes().await.as_deref(), Some(&value[..]));
    assert_eq!(read.headers["etag"], first.headers["etag"]);
    assert_eq!(read.headers["content-type"], "application/octet-stream");
    assert_eq!(read.headers["x-content-type-options"], "nosniff");
    api.expect(412, &put, &["If-None-Match: *"], b"").await;

    let unchanged = format!("If-Match: {}", first.headers["etag"]);
    api.expect(200, &format!("{put}&keep_lifetime=true"), &[&unchanged], b"").await;
    assert!(api.get(path).await.headers.contains_key("quorate-ttl-ms"));
    api.expect(200, &delete, &[], b"").await;
    api.expect(404, &format!("GET {path}"), &[], b"").await;
    assert_eq!(api.expect(200, &put, &[], value).await.json().await, json!({"version": 1}));
    for request in [&put, &delete] {
        assert_eq!(api.expect(412, request, &[&unchanged], b"").await.json().await["error"]["maybe"], false);
    }
    api.expect(400, &format!("{put}&cas=7"), &[], b"").await;
    api.expect(400, "DELETE /v1/kv/", &[], b"").await;
    api.expect(400, "DELETE /v1/kv?prefix=", &[], b"").await;
    api.expect(412, &format!("GET {path}"), &[&unchanged], b"").await;
    for as_in_etcd in [
        json!({"then": [{"delete_range": {"start": "a", "end": ""}}]}),
        json!({"compare": [{"key": "a", "range_end": "\0", "target": {"version": 9}}],
            "then": [{"get": {"key": "a"}}]}),
    ] {
        api.expect(400, "POST /v1/txn", &[JSON], as_in_etcd.to_string().as_bytes()).await;
    }
    // These bodies never arrive.
    api.expect(413, &put, &["Content-Length: 1048577"], b"").await;
    api.expect(413, "POST /v1/txn", &[JSON, "Content-Length: 99999999999"], b"").await;
    api.expect(413, &format!("PUT /v1/kv/{}", "k".repeat(5000)), &[], b"").await;
    assert_eq!(api.get(path).await.bytes().await.as_deref(), Some(&value[..]));
}

#[tokio::test]
async fn pages_of_any_size_show_each_key_and_folder_once() {
    let (cluster, api) = Api::start(4, 1, WRITE).await;
    let expected = ["d/", "d//", "d/a", "d/a.", "d/a/", "d/a0", "d/b/", "d/z"];
    let mut keys =
        ["c", "d", "d/", "d//x", "d/a", "d/a.", "d/a/", "d/a0", "d/z", "d0"].map(String::from).to_vec();
    keys.extend((0..400).flat_map(|n| [format!("d/a/{n}"), format!("d/b/{n}/x")]));
    cluster
        .client()
        .await
        .batch(keys.iter().map(|key| Op::put(&**key, "v")).collect())
        .await
        .expect("stored");
    for limit in [1, 2, 3, 8, 1000] {
        let mut found: Vec<String> = Vec::new();
        let mut after = String::new();
        loop {
            let page =
                api.get(&format!("/v1/kv?prefix=d/&separator=/&limit={limit}{after}")).await.json().await;
            let [keys, folders] = ["keys", "folders"].map(|name| page[name].as_array().expect("an array"));
            let names = keys.iter().map(|it| &it["key"]).chain(folders);
            let mut names: Vec<String> = names.map(|name| name.as_str().expect("text").to_owned()).collect();
            assert!(names.len() <= limit);
            names.sort();
            found.extend(names);
            let Some(next) = page["next"].as_str() else { break };
            after = format!("&after={next}");
        }
        assert_eq!(found, expected, "{limit}");
    }
    assert_eq!(run(&mut quorate(&cluster.addresses, &["ls", "d/"])).1.lines().collect::<Vec<_>>(), expected);
    assert_eq!(run(&mut quorate(&cluster.addresses, &["ls"])).1, "c\nd\nd/\nd0\n");
}

#[tokio::test]
async fn the_setting_the_origin_and_the_host_limit_access() {
    let nested = json!({"else": [{"txn": {"then": [{"delete": {"key": "k"}}]}}]}).to_string();
    for (api_setting, read, write) in [("", 403, 403), ("api = \"read\"\n", 200, 403), (WRITE, 200, 200)] {
        let (_cluster, api) =
            Api::start(1, 1, &format!("{api_setting}hosts = [\"db\"]\n[security]\ninsecure = true\n")).await;
        for request in ["GET /v1/kv", "GET /v1/watch", "GET /v1/openapi.json"] {
            api.expect(read, request, &["Host: db:80", "Origin: http://db:80"], b"").await;
        }
        for request in ["PUT /v1/kv/k", "DELETE /v1/kv/k", "POST /v1/txn"] {
            let body = nested.as_bytes();
            api.expect(write, request, &[JSON], body).await;
            for foreign in ["Origin: http://db:81", "Origin: null", "Sec-Fetch-Site: same-site"] {
                api.expect(403, request, &[JSON, "Host: db:80", foreign], body).await;
            }
        }
        for request in ["POST /v1/locks/l", "POST /v1/leases"] {
            api.expect(write, request, &[], b"").await;
            api.expect(403, request, &["Host: 127.0.0.1:80", "Origin: http://db:81"], b"").await;
        }
        for request in ["PUT /v1/leases/1:999", "DELETE /v1/leases/1:999"] {
            api.expect(if write == 200 { 409 } else { 403 }, request, &[], b"").await;
        }
        // By default, nginx names the node as the host.
        api.expect(write, "PUT /v1/kv/k", &["Host: 127.0.0.1:80", "Origin: http://db:8080"], b"").await;
        api.expect(403, "PUT /v1/kv/k", &["Host: 127.0.0.1:80", "Origin: http://other"], b"").await;
        if read == 200 {
            api.expect(421, "GET /v1/kv", &["Host: db.example.com"], b"").await;
            api.expect(415, "POST /v1/txn", &["Content-Type: text/plain"], b"{}").await;
        }
    }
}

#[tokio::test]
async fn a_user_sees_only_its_keys_and_its_watch_ends_with_its_rights() {
    let (cluster, api) = Api::start(4, 1, WRITE).await;
    api.expect(200, "PUT /v1/kv/secret/k", &[], b"").await;
    let command = |token: &str, line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let (code, stdout, stderr) = run(quorate(&cluster.addresses, &words).env("QUORATE_TOKEN", token));
        assert_eq!(code, Some(0), "{stderr}");
        stdout.trim().to_owned()
    };
    let root = command("", "user add root --admin");
    let user = format!("Authorization: Bearer {}", command("", "user add app --write app/"));
    let mut anonymous = api.get("/v1/watch").await;
    command("", "user logins on");
    assert_eq!(anonymous.change().await["type"], "error");
    api.expect(401, "GET /v1/kv/app/k", &[], b"").await;
    let mut watch = api.expect(200, "GET /v1/watch?prefix=app/", &[&user], b"").await;
    api.expect(200, "PUT /v1/kv/app/k", &[&user], b"").await;
    assert_eq!(watch.change().await["key"], "app/k");
    for request in
        ["GET /v1/kv?separator=/", "GET /v1/kv?prefix=s", "GET /v1/watch", "GET /v1/watch?initial=true"]
    {
        let refusal = api.expect(403, request, &[&user], b"").await.json().await;
        assert!(!refusal.to_string().contains("secret"), "{refusal}");
    }
    for method in ["GET", "PUT", "DELETE"] {
        api.expect(403, &format!("{method} /v1/kv/secret/k"), &[&user], b"").await;
    }
    let probe = json!({"compare": [{"key": "secret/k", "target": {"value": ""}}], "then": [{"get": {"key": "app/k"}}]});
    api.expect(403, "POST /v1/txn", &[&user, JSON], probe.to_string().as_bytes()).await;

    let peer = format!("Authorization: Bearer {}", command(&root, "user add peer --write app/"));
    let name = "Idempotency-Key: same";
    api.expect(403, "POST /v1/locks/secret/l", &[&user], b"").await;
    api.expect(403, "GET /v1/locks/secret/l", &[&user], b"").await;
    let held = api.expect(200, "POST /v1/locks/app/l?ttl=1h", &[&user, name], b"").await.json().await;
    api.expect(423, "POST /v1/locks/app/l?ttl=1h", &[&peer, name], b"").await;
    let lease = held["lease"].as_str().expect("a lease");
    for (method, allowed) in [("PUT", user.clone()), ("DELETE", format!("Authorization: Bearer {root}"))] {
        let request = format!("{method} /v1/leases/{lease}");
        api.expect(403, &request, &[&peer], b"").await;
        api.expect(403, &request, &[&peer, "Idempotency-Key: other"], b"").await;
        api.expect(200, &request, &[&allowed], b"").await;
    }
    command(&root, "user remove app");
    command(&root, "put app/k later");
    assert_eq!(watch.change().await["type"], "error");
    assert_eq!(watch.event().await, None);
}

#[tokio::test]
async fn a_watch_resumes_within_a_revision_but_not_before_the_history() {
    let (cluster, api) = Api::start(1, 1, WRITE).await;
    let client = cluster.client().await;
    let resume = |event: &Value| format!("Last-Event-ID: {}", event["cursor"].as_str().expect("a cursor"));
    let start = resume(&api.get("/v1/watch").await.event().await.expect("a first ID"));
    client.batch(["a", "b", "c"].map(|key| Op::put(key, "v")).to_vec()).await.expect("stored");
    let below = client.write(Command::Do(Op::put("d", "v"))).await.expect("stored").revision;
    let mut last = start.clone();
    for key in ["a", "b", "c", "d"] {
        let event = api.expect(200, "GET /v1/watch", &[&last], b"").await.change().await;
        assert_eq!(event["key"], key);
        last = resume(&event);
    }
    client.write(Command::Compact { below }).await.expect("compacted");
    let refusal = api.expect(410, "GET /v1/watch", &[&start], b"").await.json().await;
    assert!(refusal.to_string().contains("start over with initial=true"), "{refusal}");
    let mut again = api.expect(200, "GET /v1/watch?initial=true", &[&start], b"").await;
    for kind in ["reset", "put", "put", "put", "put", "synced"] {
        assert_eq!(again.change().await["type"], kind);
    }
}

/// Adds 1 to a key. Returns the value that it has written, if that was acknowledged.
async fn increment(api: &Api, node: u64, key: usize) -> Option<u64> {
    let mut read =
        api.at(node, &format!("GET /v1/kv/{key}"), &[], b"").await.filter(|it| it.status == 200)?;
    let next = serde_json::from_slice::<u64>(&read.bytes().await?).expect("a number") + 1;
    let unchanged = format!("If-Match: {}", read.headers["etag"]);
    let written =
        api.at(node, &format!("PUT /v1/kv/{key}"), &[&unchanged], next.to_string().as_bytes()).await?;
    assert!([200, 412, 503, 504].contains(&written.status), "{}", written.json().await);
    (written.status == 200).then_some(next)
}

#[tokio::test]
async fn through_ten_kills_no_update_is_lost_and_a_watch_sees_each_once() {
    const KEYS: usize = 12;
    let (mut cluster, api) = Api::start(4, 3, WRITE).await;
    let client = cluster.client().await.with_deadline(TIMEOUT);
    client.batch((0..KEYS).map(|key| Op::put(key.to_string(), "0")).collect()).await.expect("stored");
    // A shard may apply its part of a transaction after the acknowledgement. A list waits for that, unlike a watch.
    api.expect(200, "GET /v1/kv", &[], b"").await;
    let mut cursor = api.get("/v1/watch").await.event().await.expect("a first ID")["cursor"].clone();
    let is_over = Cell::new(false);
    let acknowledged = Cell::new(0);
    let write = async |node| {
        let mut written = Vec::new();
        while !is_over.get() {
            // All writers contend for the same key.
            let key = acknowledged.get() % KEYS;
            if let Some(value) = increment(&api, node, key).await {
                written.push((key, value));
                acknowledged.update(|count| count + 1);
            }
            sleep(Duration::from_millis(10)).await;
        }
        written
    };
    let kill = async {
        for shard in (1..=4).map(ShardId).cycle().take(10) {
            let leader = async || {
                for node in cluster.nodes() {
                    let status = client.status(node).await.ok()?;
                    if status.shards.iter().any(|it| it.shard == shard && it.role == "leader") {
                        return Some(node);
                    }
                }
                None
            };
            let leader = cluster.wait_for("a leader", leader).await;
            cluster.kill_node(leader);
            let goal = acknowledged.get() + 2 * KEYS;
            wait_until("writes without the leader", async || acknowledged.get() >= goal).await;
            cluster.start_node(leader);
            api.until_ready(leader).await;
        }
        is_over.set(true);
    };
    let load = async {
        let (written, ()) = tokio::join!(join_all([1, 2, 3, 1, 2, 3].map(&write)), kill);
        for key in 0..KEYS {
            client.delete(key.to_string()).await.expect("deleted");
        }
        written.concat()
    };
    let watch = async {
        let mut seen = [0; KEYS];
        let mut deleted = 0;
        let mut node = 1;
        while deleted < KEYS {
            node = node % 3 + 1;
            let last = format!("Last-Event-ID: {}", cursor.as_str().expect("a cursor"));
            let Some(mut stream) = api.at(node, "GET /v1/watch", &[&last], b"").await else { continue };
            assert!([200, 503].contains(&stream.status), "{}", stream.json().await);
            for _ in 0..40 {
                let Some(event) = stream.event().await else { break };
                assert_ne!(event["type"], "error", "{event}");
                cursor = event["cursor"].clone();
                if event["type"] == "put" {
                    let key: usize = event["key"].as_str().and_then(|key| key.parse().ok()).expect("a key");
                    seen[key] += 1;
                    assert_eq!(
                        (&event["value"], &event["version"]),
                        (&json!(seen[key].to_string()), &json!(seen[key] + 1))
                    );
                }
                deleted += usize::from(event["type"] == "del");
                if deleted == KEYS {
                    break;
                }
            }
        }
        seen
    };
    let (mut written, seen) = tokio::join!(load, watch);
    written.sort_unstable();
    assert!(written.is_sorted_by(|a, b| a < b), "two increments had the same result");
    assert!(written.iter().all(|(key, value)| *value <= seen[*key]));
}

#[tokio::test]
async fn the_habits_of_libraries_and_of_consuls_users_work() {
    let (cluster, api) = Api::start(4, 1, WRITE).await;
    let put = api.expect(200, "PUT /v1/kv/k", &[], "25°C".as_bytes()).await;
    assert_eq!(api.get("/v1/kv/k").await.headers["content-type"], "application/octet-stream; charset=utf-8");
    let list = format!("\"foreign\", \"1:999\", {}", put.headers["etag"]);
    for (status, header) in
        [(412, "If-None-Match"), (200, "If-Match"), (412, "If-Match"), (200, "If-None-Match")]
    {
        api.expect(status, "PUT /v1/kv/k", &[&format!("{header}: {list}")], b"").await;
    }
    // This client reads only when it has sent all.
    api.expect(413, "PUT /v1/kv/k", &[], &vec![0; 32 << 20]).await;
    let description = api.get("/v1/openapi.json").await.json().await.to_string();
    assert!(!description.contains("\"const\""), "openapi-python-client cannot parse that within oneOf");
    let (_, _, stderr) = run(&mut quorate(&cluster.addresses, &["put", "k", "@/etc/hosts"]));
    assert!(stderr.contains("--file"), "{stderr}");
}
