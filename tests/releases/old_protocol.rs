//! Clients of c8b55f2 with today's nodes.

use std::net::TcpStream;
use std::time::Duration;

use common::{Cluster, quorate, run};
use quorate::logic::cluster::ClusterChange;
use quorate::logic::ids::NodeId;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::first_protocol::{Conversation, receive, recorded, send};

const SMALL: &str = "[storage]\nsegment_bytes = 1048576\n";

fn put(key: &str) -> Value {
    json!({"Write": {"command": {"Change": {"Put": {"key": key, "value": "v"}}}}})
}

fn invalid(result: &Value) -> &str {
    result.pointer("/Err/Invalid").and_then(Value::as_str).unwrap_or_else(|| panic!("not refused: {result}"))
}

#[test]
fn requests_get_the_answers_of_the_first_release() {
    let cluster = Cluster::start(1, &format!("{SMALL}[limits]\nsession_ttl_ms = 86400000\n"));
    Conversation::new(&cluster.addresses).replay(&recorded("conversation.jsonl"));
}

#[tokio::test]
async fn a_retry_at_the_next_leader_takes_no_effect() {
    let mut cluster = Cluster::start_without_launcher(3, SMALL).await;
    let (client, mut old) = (cluster.client().await, Conversation::new(&cluster.addresses));
    old.ask(1, &json!({"Write": {"command": "OpenSession"}}));
    let append = |seq: u64, expect: Value| {
        let command = json!({"Batch": [{"Append": {"key": "k", "value": "x", "expect": expect}}]});
        json!({"Write": {"stamp": {"session": "id:0", "seq": seq, "acked_below": 1}, "command": command}})
    };
    let requests = [append(1, json!({"Version": 1})), append(2, json!("Absent")), append(3, json!("Any"))];
    let results = requests.each_ref().map(|request| old.ask(1, request));
    assert_eq!(results[0], json!({"Err": {"Refused": {"Batch": {"position": 0, "error": "NoKey"}}}}));
    assert_eq!(results[2], json!({"Ok": {"Kv": {"Batch": [{"Version": 2}]}}}));

    let leader = cluster.leader(&client).await;
    cluster.kill_node(leader);
    assert_eq!(requests.each_ref().map(|request| old.ask(1, request)), results);
    let record = client.with_deadline(Duration::from_secs(60)).get("k").await.expect("a majority lives");
    assert_eq!(record.expect("it exists").value, "xx");
}

#[tokio::test]
async fn what_cannot_be_served_names_the_remedy_and_keeps_the_connection() {
    let cluster = Cluster::start(1, SMALL);
    let mut stream = TcpStream::connect(&cluster.addresses[0]).expect("the node listens");
    send(&mut stream, &json!({"Hello": {"version": 1}})).expect("the node reads");
    let mut ask = |body: &Value| {
        send(&mut stream, &json!({"Request": {"id": 7, "group": 1, "body": body}})).expect("it is open");
        let packet = receive(&mut stream).expect("it is open");
        assert_eq!(packet["Response"]["id"], 7, "{packet}");
        packet["Response"]["result"].clone()
    };
    for body in [
        json!({"Write": {"command": {"Claim": {"lock": "l", "owner": "o", "ttl_ms": 1000, "queue": true}}}}),
        json!({"Write": {"command": {"Batch": [{"Fence": {"lock": "l", "token": 1}}]}}}),
        json!({"Read": {"query": {"Lock": {"lock": "l"}}}}),
        json!({"Read": {"query": {"Turn": {"lease": {"group": 1, "index": 1}}}}}),
        json!({"MapReduce": "Jobs"}),
        json!({"MapReduce": {"Cancel": {"job": 1}}}),
    ] {
        assert!(invalid(&ask(&body)).contains("upgrade it to the version of the cluster"), "{body}");
    }
    assert!(invalid(&ask(&put("_quorate/cluster"))).contains("reserved"));

    // Today's clients are told of a new node, with a packet that the first release does not know.
    let admit = ClusterChange::Admit { store: 5, address: "127.0.0.1:1".to_owned(), replace: None };
    let map = cluster.client().await.change_cluster(admit).await.expect("it is admitted");
    assert!(map.nodes.contains_key(&NodeId(2)));
    assert_eq!(ask(&put("k")), json!({"Ok": {"Kv": {"Changed": {"Version": 1}}}}));
    let status = ask(&json!({"Admin": "Status"}));
    assert_eq!(status.pointer("/Ok/Admin/Status/groups/0/role"), Some(&json!("leader")), "{status}");

    let sharded = Cluster::launch(2, &[1], SMALL, |_| {});
    let refused = Conversation::new(&sharded.addresses).ask(1, &put("k"));
    assert!(invalid(&refused).contains("too old to use a cluster with 2 shards; upgrade it"), "{refused}");
}

#[tokio::test]
async fn translated_requests_need_the_same_permissions() {
    let cluster = Cluster::start_secure(1, SMALL);
    let certificates = cluster.certificates.as_ref().expect("it has TLS");
    let mut add = quorate(&cluster.addresses, &["user", "add", "app", "--write", "app/", "--json"]);
    let (_, added, error) = run(add.env("QUORATE_CERTIFICATES", certificates.node()));
    let token = serde_json::from_str::<Value>(&added).expect(&error)["token"].clone();
    let transport = certificates.transport(&certificates.node().join("ca.crt"));

    let check = json!({"Write": {"command": {"Change": {"Check": {"key": "other", "expect": "Absent"}}}}});
    let list = json!({"Read": {"query": {"Prefix": {"prefix": ""}}}});
    let transfer = json!({"Admin": {"TransferLeader": {"to": null}}});
    let requests =
        [(1, put("app/k"), true), (1, put("other"), false), (2, put("app/k"), false), (1, check, false)];
    for (group, body, is_allowed) in requests.into_iter().chain([(1, list, false), (1, transfer, false)]) {
        let mut frames = Vec::new();
        send(&mut frames, &json!({"Hello": {"version": 1, "token": token}})).expect("it is in memory");
        send(&mut frames, &json!({"Request": {"id": 1, "group": group, "body": body}}))
            .expect("it is in memory");
        let mut stream = transport.dial(&cluster.addresses[0]).await.expect("the node listens");
        stream.writer.write_all(&frames).await.expect("the node reads");
        stream.writer.flush().await.expect("the node reads");
        let mut received = Vec::new();
        let packet = loop {
            assert_ne!(stream.reader.read_buf(&mut received).await.expect("it is open"), 0);
            if let Ok(packet) = receive(&mut std::collections::VecDeque::from(received.clone())) {
                break packet;
            }
        };
        let result = &packet["Response"]["result"];
        match is_allowed {
            true => assert!(result.get("Ok").is_some(), "{packet}"),
            false => assert!(invalid(result).starts_with("the user app may not"), "{packet}"),
        }
    }
}
