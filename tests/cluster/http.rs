//! The HTTP port of a node without certificates.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use common::wait::{block_until, with_details};
use common::{Cluster, Reserved};

/// Sends a request, and returns the connection with the status code of the response.
fn get(address: &str, path: &str, host: &str) -> (TcpStream, u16) {
    let mut stream = TcpStream::connect(address).expect("the node listens");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a valid timeout");
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes())
        .expect("the node reads");
    let mut line = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut line).expect("the node answers");
    (stream, String::from_utf8_lossy(&line[9..]).parse().expect("a status code"))
}

fn start(extra: &str) -> (Cluster, Reserved) {
    let reserved = Reserved::addresses(1);
    let cluster = Cluster::start(1, &format!("[http]\naddress = {:?}\n{extra}", reserved.addresses[0]));
    let listens = || TcpStream::connect(&reserved.addresses[0]).is_ok();
    block_until(with_details("the HTTP port", || cluster.log()), listens);
    (cluster, reserved)
}

#[test]
fn a_node_for_this_machine_answers_only_to_its_own_names() {
    for extra in ["", "[security]\ninsecure = true\n"] {
        let (_cluster, reserved) = start(extra);
        let status = |path, host| get(&reserved.addresses[0], path, host).1;
        for host in ["127.0.0.1:7201", "[::1]:80", "localhost", "LOCALHOST.:9000", "db.localhost", "10.0.0.1"]
        {
            assert_eq!(status("/", host), 200, "{host}");
        }
        for host in ["example.com", "localhost.example.com:7201", "127.0.0.1.example.com", "notlocalhost"] {
            for path in ["/", "/events", "/status", "/metrics", "/page/overview", "/keys?prefix=", "/v1/kv"] {
                assert_eq!(status(path, host), 421, "{host}{path}");
            }
            assert_eq!(status("/health/live", host), 200, "{host}");
        }
    }
}

#[test]
fn no_route_shows_keys_while_the_api_is_off() {
    let (_cluster, reserved) = start("");
    for path in ["/keys?prefix=", "/page/sizes?prefix=&separator=2f", "/page/folder", "/page/find", "/v1/kv"]
    {
        assert_eq!(get(&reserved.addresses[0], path, "localhost").1, 403, "{path}");
    }
}

#[test]
fn health_checks_and_metrics_are_answered_while_all_streams_are_in_use() {
    let (_cluster, reserved) = start("");
    let get = |path| get(&reserved.addresses[0], path, "localhost");
    let mut pages = Vec::new();
    while let (page, 200) = get("/events") {
        pages.push(page);
        assert!(pages.len() <= 256, "there is no limit");
    }
    assert!(pages.len() > 250, "{}", pages.len());
    assert_eq!(get("/health/live").1, 200);
    block_until("the metrics", || get("/metrics").1 == 200);
}

#[test]
fn the_connections_at_all_urls_of_an_etcd_port_are_summed() {
    let etcd = Reserved::addresses(2);
    let urls: Vec<String> = etcd.addresses.iter().map(|address| format!("http://{address}")).collect();
    let (cluster, http) = start(&format!("[etcd]\nlisten_urls = {urls:?}\n"));
    block_until(with_details("three connections in the metrics", || cluster.log()), || {
        // The port may not listen yet, and it closes silent connections, so each attempt has its own.
        let _connections = [0, 0, 1].map(|url| TcpStream::connect(&etcd.addresses[url]));
        let mut stream = TcpStream::connect(&http.addresses[0]).expect("the node listens");
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").expect("the node reads");
        let metrics = std::io::read_to_string(stream).expect("the node answers");
        metrics.lines().any(|line| line == r#"quorate_connections{port="etcd"} 3"#)
    });
}
