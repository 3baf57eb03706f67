//! The URLs of members: Unix sockets for clients, and several peer URLs or schemes in one cluster.

use common::Reserved;
use common::wait::wait_until;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::client::{Etcd, put, range};
use super::members::{Member, id_of, list};

async fn is_ready(member: &Member) {
    wait_until("the member is ready", async || {
        member.etcd().await;
        super::tools::get(member.client_address(), "/readyz").await.0 == 200
    })
    .await;
}

#[tokio::test]
async fn members_turn_on_tls_between_them_one_at_a_time() {
    let mut members = ["one", "two", "three"].map(Member::new);
    for _ in 0..members.len() {
        let [first, second, third] = &mut members;
        first.flags.push("--peer-auto-tls".to_owned());
        first.start(&[second, third], "new");
        members.rotate_left(1);
    }
    for _ in 0..members.len() {
        let [first, second, third] = &mut members;
        let url = first.peer_url().replace("http:", "https:");
        let update = json!({"ID": id_of(&first.etcd().await).await, "peerURLs": [url]});
        second.etcd().await.call("cluster/member/update", update).await;
        first.kill();
        first.flags.push(format!("--listen-peer-urls={url}"));
        // The changed member and one other must be a majority.
        third.kill();
        first.start(&[second, third], "new");
        first.etcd().await.call("kv/put", put("key", "")).await;
        third.start(&[first, second], "new");
        is_ready(third).await;
        members.rotate_left(1);
    }
}

#[tokio::test]
async fn a_member_is_reached_at_its_second_peer_url() {
    let [mut one, mut two] = ["one", "two"].map(Member::new);
    one.start(&[&two], "new");
    two.start(&[&one], "new");
    let closed = Reserved::addresses(1);
    let urls = [format!("http://{}", closed.addresses[0]), two.peer_url()];
    let update = json!({"ID": id_of(&two.etcd().await).await, "peerURLs": urls});
    one.etcd().await.call("cluster/member/update", update).await;
    two.kill();
    two.start(&[&one], "new");
    one.etcd().await.call("kv/put", put("key", "")).await;
    is_ready(&two).await;

    one.kill();
    one.flags.push("--force-new-cluster".to_owned());
    one.start(&[&two], "new");
    assert!(one.exit().await.contains("accept connections"));
}

#[tokio::test]
async fn clients_are_served_at_a_unix_socket_also_after_a_kill() {
    let directory = tempfile::tempdir().expect("a directory");
    let socket = directory.path().join("etcd.sock");
    let mut member = Member::new("one");
    member.flags.push(format!("--listen-client-urls={},unix://{}", member.client_url(), socket.display()));
    for _ in 0..2 {
        member.start(&[], "new");
        member.etcd().await.call("kv/put", put("key", "value")).await;
        let body = json!({"key": "a2V5"}).to_string();
        let request = format!(
            "POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        wait_until("the socket accepts", async || UnixStream::connect(&socket).await.is_ok()).await;
        let mut stream = UnixStream::connect(&socket).await.expect("connected");
        stream.write_all(request.as_bytes()).await.expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("a response");
        assert!(response.contains("\"value\":\"dmFsdWU=\""), "{response}");
        member.kill();
    }

    std::fs::remove_file(&socket).expect("the killed member has left it");
    std::fs::write(&socket, "no socket").expect("written");
    member.start(&[], "new");
    assert!(member.exit().await.contains("cannot listen on unix://"));
    assert_eq!(std::fs::read_to_string(&socket).expect("it is kept"), "no socket");
}

#[tokio::test]
async fn port_0_stands_for_a_free_port() {
    const ANY: &str = "http://127.0.0.1:0";
    let mut member = Member::new("one");
    member.flags = vec![
        format!("--listen-client-urls={ANY},{}", member.client_url()),
        format!("--listen-metrics-urls={ANY}"),
        format!("--listen-peer-urls={ANY}"),
        format!("--initial-advertise-peer-urls={ANY}"),
        format!("--initial-cluster=one={ANY}"),
        "--advertise-client-urls=".to_owned(),
    ];
    member.start(&[], "new");
    let members = list(&member.etcd().await).await;
    let chosen = members[0]["clientURLs"][0].as_str().expect("a URL");
    assert!(chosen != ANY && chosen != member.client_url(), "{members:?}");
    Etcd::connect(chosen.trim_start_matches("http://")).await.call("kv/put", put("key", "")).await;

    member.kill();
    member.flags.push(format!("--advertise-client-urls={ANY}"));
    member.start(&[], "new");
    assert_eq!(member.etcd().await.keys(range("key", "")).await, ["key"]);

    let mut other = Member::new("two");
    other.flags.push(format!("--initial-cluster=one={ANY},two={}", other.peer_url()));
    other.start(&[], "new");
    assert!(other.exit().await.contains("the other members cannot reach"));
}
