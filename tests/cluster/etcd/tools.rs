//! What programs expect of etcd beside its calls: probes, the list of members, headers, and certificates.

use std::io::Write;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use common::Cluster;
use common::wait::wait_until;
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body_util::BodyExt;
use quorate::logic::ids::NodeId;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};

use super::client::{Etcd, b64, frame, range};
use super::ports::http1;
use super::security::Authority;
use super::{Port, single_node};

/// Returns the status and the body.
pub(super) async fn get(address: &str, path: &str) -> (u16, String) {
    let response = http1(address, &format!("GET {path}"), "").await.expect("a response");
    let (head, body) = response.split_once("\r\n\r\n").expect("headers");
    (head[9..12].parse().expect("a status"), body.to_owned())
}

#[tokio::test]
async fn probes_tell_a_node_that_runs_from_one_that_has_a_leader() {
    const HEALTHY: &str = r#"{"health":"true","reason":""}"#;
    let port = Port::reserve();
    let mut cluster = Cluster::start_without_launcher(2, &port.config("")).await;
    let (etcd, address) = (Etcd::connect(&port.of(1)).await, port.of(1));
    let without_leader = [
        ("/livez", "ok\n"),
        ("/livez/serializable_read", "ok\n"),
        ("/livez?verbose", "[+]serializable_read ok\nok\n"),
        ("/readyz/data_corruption", "ok\n"),
        ("/readyz?exclude=linearizable_read&exclude=unknown", "ok\n"),
        ("/health?exclude=NOSPACE&serializable=true", HEALTHY),
    ];
    let with_leader = [("/readyz", "ok\n"), ("/readyz/linearizable_read", "ok\n"), ("/health", HEALTHY)];
    wait_until("the node is ready", async || get(&address, "/readyz").await.0 == 200).await;
    for (path, body) in without_leader.into_iter().chain(with_leader) {
        assert_eq!(get(&address, path).await, (200, body.to_owned()), "{path}");
    }
    assert_eq!(get(&address, "/livez/linearizable_read").await.0, 404);
    let in_json =
        etcd.with_header("accept", "application/json").post("/livez", "").await.expect("a response");
    assert_eq!(in_json.into_body().collect().await.expect("a body").to_bytes(), HEALTHY);
    let version: Value = serde_json::from_str(&get(&address, "/version").await.1).expect("JSON");
    let parts = version["etcdserver"].as_str().expect("text").split('.');
    assert!(
        parts.map(|part| part.parse::<u32>().expect("a number")).ge([3, 5, 24]),
        "kubeadm refuses {version}"
    );

    cluster.kill_node(NodeId(2));
    let hurried = etcd.with_header("grpc-metadata-hasleader", "true").with_header("grpc-timeout", "100m");
    wait_until("the node knows that it has no leader", async || {
        hurried.try_call("kv/range", range("a", "")).await == Err("etcdserver: no leader".to_owned())
    })
    .await;
    for (path, body) in without_leader {
        assert_eq!(get(&address, path).await, (200, body.to_owned()), "{path}");
    }
    for (path, _) in with_leader {
        let (status, body) = get(&address, path).await;
        let reason =
            if path == "/health" { r#"{"health":"false","reason":"RAFT NO LEADER"}"# } else { "no leader" };
        assert!(status == 503 && body.contains(reason), "{path}: {status} {body}");
    }
}

#[tokio::test]
async fn answers_in_json_have_the_statuses_and_the_order_of_etcd() {
    let (_cluster, etcd, port) = single_node("").await;
    let post = async |etcd: &Etcd, path: &str, request: Value| {
        let response = etcd.post(&format!("/v3/{path}"), request.to_string()).await.expect("a response");
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.expect("a body").to_bytes();
        (status, String::from_utf8_lossy(&body).into_owned())
    };
    let name = regex::Regex::new(r#""(\w+)":"#).expect("it is valid");
    let names =
        |text: &str| Vec::from_iter(name.captures_iter(text).map(|found| found[1].to_owned())).join(" ");
    let lock = |lease| json!({"name": b64("lock"), "lease": lease});
    for id in [1, 2] {
        etcd.call("lease/grant", json!({"ID": id, "TTL": 600})).await;
    }
    etcd.call("lock/lock", lock(1)).await;
    for (client, path, request, expected) in [
        (&etcd, "kv/put", json!({}), 400),
        (&etcd, "lease/grant", json!({"ID": 1, "TTL": 600}), 400),
        (&etcd, "kv/compaction", json!({"revision": 1000}), 400),
        (&etcd.with_header("origin", "a"), "kv/put", json!({}), 403),
        (&etcd, "lease/revoke", json!({"ID": 3}), 404),
        (&etcd, "kv/none", json!({}), 404),
        (&etcd, "maintenance/downgrade", json!({}), 501),
        (&etcd, "election/leader", json!({"name": b64("none")}), 500),
        (&etcd.with_header("grpc-timeout", "50m"), "lock/lock", lock(2), 504),
    ] {
        let (status, body) = post(client, path, request).await;
        assert_eq!((status, &*names(&body)), (expected, "error code message"), "{path}: {body}");
    }
    assert_eq!(get(&port.of(1), "/v3/kv/range").await.0, 501);
    assert_eq!(names(&get(&port.of(1), "/version").await.1), "etcdserver etcdcluster storage");

    // A long response is converted in pieces.
    for length in [1, 400_000] {
        for key in ["a", "b", "c"] {
            etcd.call("kv/put", json!({"key": b64(key), "value": b64("x".repeat(length))})).await;
        }
        let (_, body) =
            post(&etcd, "kv/range", json!({"key": b64("a"), "range_end": b64("d"), "limit": 2})).await;
        let record = "key create_revision mod_revision version value";
        // A node that has just started may not know its term.
        let found = names(&body).replace("raft_term ", "");
        assert_eq!(found, format!("header cluster_id member_id revision kvs {record} {record} more count"));
    }
}

#[tokio::test]
async fn a_client_learns_only_the_advertised_urls_before_its_login_and_failed_logins_are_logged() {
    let port = Port::reserve();
    let cluster = Cluster::start_secure(2, &port.config("client_url = \"https://n{id}.{host}.example:1\""));
    let stranger = Etcd::connect(&port.of(1)).await;
    let member = |node: usize| {
        let host = cluster.addresses[node - 1].rsplit_once(':').expect("a port").0;
        json!({"clientURLs": [format!("https://n{node}.{host}.example:1")]})
    };
    assert_eq!(
        stranger.call("cluster/member/list", json!({})).await,
        json!({"members": [member(1), member(2)]})
    );
    let refused = stranger.with_header("token", "guess").try_call("cluster/member/list", json!({})).await;
    assert_eq!(refused, Err("etcdserver: invalid auth token".to_owned()));
    for _ in 0..20 {
        let login = json!({"name": "admin", "password": "guess"});
        stranger.try_call("auth/authenticate", login).await.expect_err("it is wrong");
    }
    let lines = || cluster.log().matches("a login at the etcd port failed").count();
    wait_until("the failure is logged", async || lines() > 0).await;
    assert!(lines() < 10 && !cluster.log().contains("guess"), "{}", cluster.log());
}

#[tokio::test]
async fn requests_may_be_compressed_and_have_numbers_with_a_point() {
    const PUT: &str = "/etcdserverpb.KV/Put";
    let (_cluster, etcd, _port) = single_node("").await;
    let compressed = |message: &[u8]| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(message).expect("written");
        [&[1], &frame(&encoder.finish().expect("written"))[1..]].concat()
    };
    let grpc = etcd.with_header("grpc-encoding", "gzip");
    let request = compressed(&[&b"\x0a\x01k\x12\x80\x80\x04"[..], &[b'v'; 1 << 16]].concat());
    grpc.grpc(PUT, request.clone()).await.expect("written");
    assert_eq!(etcd.call("kv/range", range("k", "")).await["kvs"][0]["value"], b64([b'v'; 1 << 16]));
    grpc.grpc("/etcdserverpb.Maintenance/Status", compressed(b"")).await.expect("it may be empty");
    let changed = |mut request: Vec<u8>, from_end: usize, byte: u8| {
        let position = request.len() - from_end;
        request[position] = byte;
        request
    };
    let huge = compressed(&vec![0; 2 << 20]);
    for (request, message) in [
        (huge.clone(), "etcdserver: request is too large"),
        // The last eight bytes are the checksum and the length.
        (changed(huge, 2, 1), "malformed gzip"),
        (changed(request, 8, 1), "malformed gzip"),
    ] {
        assert_eq!(grpc.grpc(PUT, request).await.expect_err(message).1, message);
    }

    for ttl in ["30.0", "3e1", "\"30.0\""] {
        assert_eq!(
            etcd.try_call("lease/grant", format!("{{\"TTL\": {ttl}}}")).await.expect(ttl)["TTL"],
            "30"
        );
    }
    for id in ["30.5", "9007199254740993.0", "\"NaN\""] {
        let refused = etcd.try_call("lease/grant", format!("{{\"TTL\": 30, \"ID\": {id}}}")).await;
        assert!(refused.is_err_and(|error| error.contains("whole number")), "{id}");
    }
}

#[tokio::test]
async fn a_call_ends_with_its_deadline_although_its_client_does_not_cancel_it() {
    let (_cluster, etcd, _port) = single_node("").await;
    for id in [1, 2] {
        etcd.call("lease/grant", json!({"ID": id, "TTL": 600})).await;
    }
    etcd.with_header("grpc-timeout", "99999999H")
        .call("lock/lock", json!({"name": b64("k"), "lease": 1}))
        .await;
    let hurried = etcd.with_header("grpc-timeout", "200000u");
    let late = hurried.grpc("/v3lockpb.Lock/Lock", frame(b"\x0a\x01k\x10\x02")).await;
    assert_eq!(late, Err(("4".to_owned(), "context deadline exceeded".to_owned())));
    wait_until("the call has left the queue", async || etcd.keys(range("k/", "k0")).await == ["k/1"]).await;
}

#[tokio::test]
async fn both_sides_explain_a_certificate_that_they_cannot_check() {
    let (dir, port) = (tempfile::tempdir().expect("a directory"), Port::reserve());
    let cluster =
        Cluster::start_without_launcher(1, &port.config(&Authority::new().settings(dir.path()))).await;
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("written");
    let mut der =
        CertificateDer::from_pem_file(dir.path().join("certificate")).expect("a certificate").to_vec();
    let version = der.windows(5).position(|bytes| bytes == b"\xa0\x03\x02\x01\x02").expect("version 3") + 4;
    der[version] = 0;
    write(
        "v1",
        &format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64_STANDARD.encode(der)),
    );
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::new(["localhost".to_owned()]).expect("a name");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let self_signed = params.self_signed(&key).expect("signed").pem();
    write("self-signed", &self_signed);
    write("other-key", &key.serialize_pem());

    let url = format!("https://{}", port.of(1).replace("127.0.0.1", "localhost"));
    let import = |certificate: &str, key: &str| {
        let args =
            ["import", "--from-etcd", &url, "--etcd-cacert", "client_authority", "--etcd-cert", certificate];
        let mut command = common::quorate(&cluster.addresses, &args);
        common::run(command.args(["--etcd-key", key, "--idle", "1s"]).current_dir(dir.path())).2
    };
    assert!(import("v1", "other-key").contains("it is not the key of v1"));
    for (certificate, key, cause) in
        [("v1", "key", "X.509 version 1"), ("self-signed", "other-key", "CA:TRUE")]
    {
        wait_until(format!("the node logs {cause:?}"), async || {
            let errors = import(certificate, key);
            assert!(errors.contains("no connection to"), "{errors}");
            cluster.log().lines().any(|line| line.contains(cause) && line.contains("openssl x509"))
        })
        .await;
    }
    write("certificate", &self_signed);
    write("key", &key.serialize_pem());
    wait_until("the import names the cause", async || {
        import("self-signed", "other-key").contains("has CA:TRUE")
    })
    .await;
}

#[test]
fn config_check_refuses_ports_with_which_no_node_starts() {
    let dir = tempfile::tempdir().expect("a directory");
    let further = "name = \"a\"\nports = [{ name = \"a\", address = \"127.0.0.1:3\" }]";
    for (shards, address, more, code, message) in [
        (2, "127.0.0.1:2", "", 2, "set etcd.name"),
        (1, "127.0.0.1:2", further, 2, "needs a shard of its own"),
        (2, "127.0.0.1:2", further, 2, "name the second one"),
        (1, "127.0.0.1:1", "", 2, "another of its ports"),
        (1, "127.0.0.1:2", "client_url = \"a:1\"", 2, "must be one URL"),
        // A node starts with `--insecure`, and the files may exist on its machine.
        (1, "0.0.0.0:2", "", 0, "without TLS"),
        (1, "127.0.0.1:2", "certificate = \"a.crt\"\nkey = \"a.key\"", 0, "cannot use a.crt"),
    ] {
        let config = format!(
            "[cluster]\nshards = {shards}\n[[cluster.nodes]]\nid = 1\naddress = \"127.0.0.1:1\"\n\
             [etcd]\naddress = \"{address}\"\n{more}"
        );
        std::fs::write(dir.path().join("config"), &config).expect("written");
        let (found, _, errors) =
            common::run(common::quorate(&[], &["config", "check", "config"]).current_dir(dir.path()));
        assert!(found == Some(code) && errors.contains(message), "{config}: {found:?} {errors}");
    }
}
