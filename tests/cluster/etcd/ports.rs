//! Several ports on one node, their leaders and their metrics.

use std::time::Duration;

use common::Cluster;
use common::wait::wait_until;
use futures_util::future::join_all;
use quorate::client::Op;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Port;
use super::client::{Etcd, number, put, range, text};

/// Returns the settings of the ports `main` and `events`, which are in different shards of four.
pub(super) fn two_ports(main: &Port, events: &Port) -> String {
    main.config(&format!(
        "name = \"main\"\n[[etcd.ports]]\nname = \"events\"\naddress = \"{}\"",
        events.of("{id}")
    ))
}

#[tokio::test]
async fn each_port_has_its_own_keys_revisions_leases_and_leader() {
    let ports = [Port::reserve(), Port::reserve()];
    let cluster = Cluster::start_sharded(4, &[1, 1, 1], &two_ports(&ports[0], &ports[1])).await;
    let (main, events) = (Etcd::connect(&ports[0].of(1)).await, Etcd::connect(&ports[1].of(2)).await);
    let mut watch = events.watch(range("\0", "\0")).await;
    let revision =
        async |etcd: &Etcd| number(&etcd.call("kv/range", range("k", "")).await["header"]["revision"]);
    let before = revision(&events).await;
    main.call("kv/put", put("k", "of main")).await;
    assert_eq!(revision(&events).await, before);
    // Only the limits of a shard with a port admit this key.
    for (key, value) in [("k", "of events"), (&"k".repeat(5000), "")] {
        events.call("kv/put", put(key, value)).await;
    }
    assert_eq!(text(&watch.events(1).await[0]["kv"]["value"]), "of events");
    assert_eq!(main.keys(range("\0", "\0")).await, ["k"]);
    let stored = cluster.client().await.get("{events}k").await.expect("read").expect("it exists");
    assert_eq!(stored.value, "of events");
    for etcd in [&main, &events] {
        etcd.call("lease/grant", json!({"ID": 7, "TTL": 600})).await;
    }
    let members = events.call("cluster/member/list", json!({})).await;
    assert_eq!(members["members"][2]["clientURLs"], json!([format!("http://{}", ports[1].of(3))]));

    for (port, etcd, target) in [(&ports[0], &main, 2), (&ports[1], &events, 3), (&ports[0], &main, 1)] {
        let request = json!({"targetID": target});
        // A replica that lags cannot take over.
        let is_moved = async || etcd.try_call("maintenance/transfer-leadership", &request).await.is_ok();
        wait_until("the leader has moved", is_moved).await;
        let status = Etcd::connect(&port.of(target)).await.call("maintenance/status", json!({})).await;
        assert_eq!(number(&status["leader"]), target);
    }
    let refused = main.try_call("maintenance/transfer-leadership", json!({"targetID": 4})).await;
    assert_eq!(refused, Err("etcdserver: bad leader transferee".to_owned()));
}

/// The home answers before the shard of the port has applied its part.
#[tokio::test]
async fn a_port_shows_a_transaction_across_shards_as_soon_as_it_is_acknowledged() {
    let ports = [Port::reserve(), Port::reserve()];
    let cluster = Cluster::start_sharded(4, &[1, 1, 1], &two_ports(&ports[0], &ports[1])).await;
    let client = cluster.client().await.with_deadline(Duration::from_secs(60));
    let nodes = join_all((1..=3).map(async |node| Etcd::connect(&ports[1].of(node)).await)).await;
    for (round, events) in nodes.iter().cycle().take(60).enumerate() {
        let puts = ["{main}k", "{events}k"].map(|key| Op::put(key, round.to_string()));
        client.batch(puts.into()).await.expect("it commits");
        let found = events.call("kv/range", range("k", ["", "l"][round % 2])).await;
        assert_eq!(text(&found["kvs"][0]["value"]), round.to_string());
    }
}

/// Returns the response to a request in HTTP/1, which the server sends before it closes the connection.
pub(super) async fn http1(address: &str, request_line: &str, body: &str) -> std::io::Result<String> {
    let (mut stream, mut response) = (TcpStream::connect(address).await?, String::new());
    let headers = format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{request_line} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).await?;
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

#[tokio::test]
async fn metrics_count_the_calls_watchers_and_connections_of_each_port() {
    let [main, events, http] = [(); 3].map(|()| Port::reserve());
    let config = format!("[http]\naddress = \"{}\"\n{}", http.of(1), two_ports(&main, &events));
    let _cluster = Cluster::start_sharded(4, &[1], &config).await;
    let shows = async |lines: &[&str]| {
        wait_until(&format!("the metrics have {lines:?}"), async || {
            let metrics = http1(&http.of(1), "GET /metrics", "").await.unwrap_or_default();
            lines.iter().all(|wanted| metrics.lines().any(|line| line == *wanted))
        })
        .await;
    };
    let (main, events) = (Etcd::connect(&main.of(1)).await, Etcd::connect(&events.of(1)).await);
    let watch = events.watch(range("k", "")).await;
    for key in ["a", "b"] {
        main.call("kv/put", put(key, "")).await;
    }
    main.try_call("kv/put", put("", "")).await.expect_err("it has no key");
    main.try_call("maintenance/downgrade", json!({})).await.expect_err("it is not served");
    shows(&[
        r#"quorate_etcd_calls_total{code="OK",method="Put",port="etcd"} 2"#,
        r#"quorate_etcd_calls_total{code="InvalidArgument",method="Put",port="etcd"} 1"#,
        r#"quorate_etcd_calls_total{code="Unimplemented",method="other",port="etcd"} 1"#,
        r#"quorate_etcd_call_duration_seconds_count{method="Put",port="etcd"} 2"#,
        r#"quorate_etcd_open_calls{port="etcd"} 0"#,
        r#"quorate_etcd_open_calls{port="etcd-events"} 1"#,
        r#"quorate_etcd_watchers{port="etcd-events"} 1"#,
        r#"quorate_connections{port="etcd"} 1"#,
        r#"quorate_connections{port="etcd-events"} 1"#,
    ])
    .await;
    drop(watch);
    shows(&[
        r#"quorate_etcd_calls_total{code="Canceled",method="Watch",port="etcd-events"} 1"#,
        r#"quorate_etcd_watchers{port="etcd-events"} 0"#,
    ])
    .await;
}
