//! Tests of a cluster with TLS: clients without valid credentials, and users with roles.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use common::wait::wait_for;
use common::{Certificates, Cluster, Reserved, binary, cluster_id};
use quorate::internal::logic::access::{Access, Token, User};
use quorate::internal::logic::clerk_error::ClerkError;
use quorate::internal::logic::cluster::ClusterChange;
use quorate::internal::logic::kv::op::Range;
use quorate::internal::messages::wire::{Hello, Packet};
use quorate::internal::net::codec::Codec;
use quorate::internal::net::handshake::client_hello;
use quorate::logic::ids::NodeId;
use quorate::net::memory::MemoryNetwork;
use quorate::net::tls::{NODE_NAME, TlsTransport};
use quorate::{Client, ClientOptions};
use rcgen::{CertificateParams, Issuer, KeyPair, date_time_ymd};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::raw_connection::{encode, raft_packet};

/// The time limit of each exchange. It is longer than the handshake timeout of a node.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The number of attempts of every stranger at every port.
const ROUNDS: usize = 5;
/// The memory by which strangers may let a node grow, in bytes.
const MAX_GROWTH: u64 = 32 << 20;

/// A certificate and its key, in PEM.
type Identity = (String, String);

/// A client without valid credentials.
enum Stranger {
    Plain,
    Tls(Option<Identity>),
}

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

impl Stranger {
    async fn connect(&self, address: &str, authority: &Path) -> std::io::Result<Box<dyn Stream>> {
        let tcp = TcpStream::connect(address).await?;
        // Otherwise each request after a TLS handshake waits 40 ms for an acknowledgement.
        tcp.set_nodelay(true)?;
        let Stranger::Tls(identity) = self else { return Ok(Box::new(tcp)) };
        let mut roots = RootCertStore::empty();
        let ca = CertificateDer::from_pem_file(authority.join("ca.crt")).expect("a certificate");
        roots.add(ca).expect("a valid certificate");
        #[allow(deprecated, reason = "the program uses ring, too")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config.expect("the protocol versions are supported").with_root_certificates(roots);
        let config = match identity {
            None => config.with_no_client_auth(),
            Some((certificate, key)) => {
                let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).expect("PEM");
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("PEM");
                config.with_client_auth_cert(vec![certificate], key).expect("the key matches the certificate")
            }
        };
        let name = ServerName::try_from(NODE_NAME).expect("a name");
        Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(name, tcp).await?))
    }

    /// Connects, sends `request`, and returns everything that the node sends before it closes the connection.
    async fn exchange(&self, address: &str, authority: &Path, request: &[u8]) -> Vec<u8> {
        let mut response = Vec::new();
        let exchange = async {
            let mut stream = self.connect(address, authority).await?;
            stream.write_all(request).await?;
            stream.flush().await?;
            stream.read_to_end(&mut response).await
        };
        // Ignore errors: the node may also refuse by closing the connection.
        let _ = timeout(TIMEOUT, exchange).await.expect("the node answers and closes");
        response
    }
}

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).expect("the file is readable")
}

/// Returns an expired node certificate.
fn expired_identity(certificates: &Certificates) -> Identity {
    let dir = certificates.authority();
    let ca_key = KeyPair::from_pem(&read(dir.join("ca.key"))).expect("a key");
    let issuer = Issuer::from_ca_cert_pem(&read(dir.join("ca.crt")), ca_key).expect("an authority");
    let mut params = CertificateParams::new(vec![NODE_NAME.to_owned()]).expect("a name");
    (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2021, 1, 1));
    let key = KeyPair::generate().expect("a key");
    (params.signed_by(&key, &issuer).expect("signed").pem(), key.serialize_pem())
}

fn node_identity(certificates: &Certificates) -> Identity {
    (read(certificates.node().join("tls.crt")), read(certificates.node().join("tls.key")))
}

fn memory(cluster: &Cluster) -> Vec<u64> {
    let pages = |node| {
        let pid = cluster.pid(node).expect("the node is running");
        let text = read(format!("/proc/{pid}/statm"));
        text.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).expect("a number") * 4096
    };
    cluster.nodes().map(pages).collect()
}

/// Returns the reason of the goodbye packet that the node sent, if any.
fn goodbye(bytes: &[u8]) -> Option<String> {
    let packet = Codec::new(1 << 20).decode(&mut bytes.into()).ok()??;
    match packet {
        Packet::Goodbye { reason, .. } => Some(reason),
        other => panic!("a stranger was answered with {other:?}"),
    }
}

#[tokio::test]
async fn strangers_get_no_data_and_are_logged() {
    let reserved = Reserved::addresses(1);
    let http = reserved.addresses[0].replace("127.0.0.1", "127.0.0.{id}");
    let cluster = Cluster::start_secure(3, &format!("[http]\naddress = {http:?}\n"));
    let certificates = cluster.certificates.as_ref().expect("the cluster uses TLS");
    let (authority, foreign) = (certificates.authority(), Certificates::create());
    let impostor = Hello { cluster: cluster_id(), node: Some(NodeId(2)), level: 99, ..client_hello("") };
    let wrong_token = Hello { token: Token::from("guess"), ..client_hello("") };
    let tls = |identity| Stranger::Tls(identity);
    // Each stranger, its handshake, and the expected reason. If that is empty, the node closes without a reason.
    let strangers = [
        (Stranger::Plain, client_hello(""), ""),
        (tls(None), client_hello(""), "authentication required"),
        (tls(None), wrong_token, "invalid token"),
        (tls(None), impostor.clone(), "n2 presented no node certificate"),
        (tls(Some(node_identity(&foreign))), impostor.clone(), ""),
        (tls(Some(expired_identity(certificates))), impostor, ""),
    ];
    let secret = "the secret of a shard";
    cluster.client().await.put("secret", secret).await.expect("the put succeeds");
    let http_ports: Vec<String> = cluster.nodes().map(|n| http.replace("{id}", &n.0.to_string())).collect();
    let mut before = Vec::new();
    for round in 0..ROUNDS {
        for (stranger, hello, expected) in &strangers {
            for address in &cluster.addresses {
                let request = encode(&Packet::Hello(hello.clone()));
                let response = stranger.exchange(address, authority, &request).await;
                let reason = goodbye(&response).unwrap_or_default();
                assert!(reason.contains(expected) && reason.is_empty() == expected.is_empty(), "{reason:?}");
                assert!(!reason.contains(&cluster_id()), "{reason}");
            }
            for address in &http_ports {
                for path in ["/", "/metrics", "/status", "/events", "/tree/1"] {
                    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
                    let response = stranger.exchange(address, authority, request.as_bytes()).await;
                    let response = String::from_utf8_lossy(&response);
                    let is_refused = response.starts_with("HTTP/1.1 401");
                    // Without a valid TLS connection there is no HTTP response at all.
                    assert!(is_refused || !response.contains("HTTP"), "{path}: {response}");
                    assert!(!response.contains(&cluster_id()) && response.len() < 500, "{path}: {response}");
                }
            }
        }
        if round == 0 {
            before = memory(&cluster);
        }
    }
    for (before, now) in before.into_iter().zip(memory(&cluster)) {
        assert!(now < before + MAX_GROWTH, "from {before} to {now} bytes");
    }
    for reason in [
        "the other side does not use TLS",
        "authentication required",
        "invalid token",
        "n2 presented no node certificate",
        "was signed by another CA",
        "has expired",
        "refused an HTTP request without a valid token",
    ] {
        cluster.wait_for_log(reason).await;
    }
    // A client with a valid token gets the metrics.
    let token = std::fs::read_dir(cluster.data_dir(NodeId(1)).parent().expect("a directory"));
    let token = token
        .expect("the directory is readable")
        .flatten()
        .find_map(|node| std::fs::read_to_string(node.path().join("admin-token")).ok());
    let token = token.expect("a node has the token of the first administrator");
    let request = format!(
        "GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\nAuthorization: Bearer {}\r\n\r\n",
        token.trim()
    );
    let response = tls(None).exchange(&http_ports[0], authority, request.as_bytes()).await;
    let response = String::from_utf8_lossy(&response);
    assert!(response.contains("quorate_uptime_seconds"), "{response}");
    assert!(response.contains("quorate_certificate_expiry_timestamp_seconds"), "{response}");

    // A stream of events ends when its user is removed.
    let mut events = tls(None).connect(&http_ports[0], authority).await.expect("the node accepts");
    events.write_all(request.replace("/metrics", "/events").as_bytes()).await.expect("the node reads");
    events.flush().await.expect("the node reads");
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains("data:") {
        let read = timeout(TIMEOUT, events.read_buf(&mut received)).await.expect("the node sends events");
        assert!(read.expect("the connection is open") > 0, "{}", String::from_utf8_lossy(&received));
    }
    let access = Access { admin: true, ..Access::default() };
    let successor = User { token: Token::new([7; 32]).digest(), access };
    let admin = cluster.client().await;
    for change in [
        ClusterChange::AddUser { name: "successor".to_owned(), user: successor },
        ClusterChange::RemoveUser { name: "admin".to_owned() },
    ] {
        admin.change_cluster(change).await.expect("the cluster map changes");
    }
    // Ignore errors: the node may also end it by closing the connection.
    let _ = timeout(TIMEOUT, events.read_to_end(&mut received)).await.expect("the stream ends");
}

#[tokio::test]
async fn a_user_can_do_only_what_the_role_allows() {
    let cluster = Cluster::start_secure(3, "");
    let certificates = cluster.certificates.as_ref().expect("the cluster uses TLS");
    let run = |action: &str, name: &str, role: &[&str]| {
        std::process::Command::new(binary())
            .args(["user", action, name, "--endpoints", &cluster.addresses.join(",")])
            .args(role)
            .env("QUORATE_CERTIFICATES", certificates.node())
            .output()
            .expect("the binary runs")
    };
    let add = |name: &str, role: &[&str]| {
        let output = run("add", name, role);
        assert!(output.status.success(), "{output:?}");
        Token::from(String::from_utf8(output.stdout).expect("text").as_str())
    };
    let options = |token: &Token| ClientOptions {
        transport: certificates.transport(&certificates.authority().join("ca.crt")),
        token: token.clone(),
        deadline: Some(TIMEOUT),
        ..ClientOptions::new(cluster.addresses.clone())
    };
    let token = add("backend", &["--write", "app/", "--read", "config/"]);
    let user = Client::connect(options(&token)).await.expect("the client starts");
    let admin = cluster.client().await;
    admin.put("config/a", "1").await.expect("administrators may write");
    admin.put("other", "1").await.expect("administrators may write");

    user.put("app/x", "1").await.expect("the role allows it");
    user.get("config/a").await.expect("the role allows it").expect("the key exists");
    user.range(Range::prefix("app/")).await.expect("the role allows it");
    let remove = ClusterChange::RemoveUser { name: "backend".to_owned() };
    let whole = Range::default();
    let ttl = Duration::from_secs(3600);
    let own = user.grant_lease(ttl).await.expect("the role allows it").id;
    let foreign = admin.grant_lease(ttl).await.expect("administrators may grant leases").id;
    user.renew_lease(own).await.expect("the user owns the lease");
    let other =
        Client::connect(options(&add("other", &["--write", "app/"]))).await.expect("the client starts");
    let refusals = [
        (other.revoke_lease(own).await.err(), "the user other may not use the lease"),
        (user.revoke_lease(foreign).await.err(), "the user backend may not use the lease"),
        (user.put("config/a", "2").await.err(), "the user backend may not write \"config/a\""),
        (user.get("other").await.err(), "may not read \"other\""),
        (user.range(whole.clone()).await.err(), "may not read all keys"),
        (user.change_cluster(remove.clone()).await.err(), "may not administer the cluster"),
        (user.read_copy(NodeId(1), 0, 0, whole).await.err(), "may not administer the cluster"),
        (user.jobs().await.err(), "may not run jobs"),
    ];
    for (refused, expected) in refusals {
        let Some(ClerkError::PermissionDenied(text)) = refused else { panic!("{expected}: {refused:?}") };
        assert!(text.contains(expected), "{text}");
    }
    let operator = Client::connect(options(&add("operator", &["--admin"]))).await.expect("the client starts");
    operator.revoke_lease(own).await.expect("administrators may revoke all leases");
    let reserved = user.put("_quorate/x", "2").await;
    assert!(matches!(&reserved, Err(ClerkError::Invalid(text)) if text.contains("reserved")), "{reserved:?}");
    cluster.wait_for_log("the user backend may not write").await;
    cluster.wait_for_log("the user other may not use the lease").await;

    // The token does not allow the user to act as a node.
    let hello = encode(&Packet::Hello(Hello { token, ..client_hello("") }));
    let request =
        [hello, encode(&raft_packet(2, 1, quorate::internal::logic::raft::message::Message::TimeoutNow))]
            .concat();
    let response =
        Stranger::Tls(None).exchange(&cluster.addresses[0], certificates.authority(), &request).await;
    let response = String::from_utf8_lossy(&response);
    assert!(response.contains("a client may not send Raft messages"), "{response}");

    let output = run("remove", "Backend", &[]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("no such user: Backend; `quorate user list` shows all"), "{text}");

    // Removing a user also revokes access on open connections.
    admin.change_cluster(remove).await.expect("administrators may remove users");
    let error = wait_for("the removed user to lose access", async || user.get("app/x").await.err()).await;
    assert!(matches!(error, ClerkError::PermissionDenied(_)), "{error:?}");

    // Commands without valid credentials are refused before their timeout, and name the missing setting.
    let authority = certificates.authority().join("ca.crt");
    let foreign = Certificates::create();
    for (certificates, token, expected) in [
        (&*foreign.authority().join("ca.crt"), "", "was signed by another CA"),
        (&foreign.node(), "", "was signed by another CA"),
        (Path::new(""), "", "the server requires TLS: pass its CA certificate with --certificates"),
        (&authority, "", "authentication required: set QUORATE_TOKEN"),
        (&authority, "guess", "invalid token"),
    ] {
        for args in [&["get", "other"][..], &["put", "other", "2"], &["status"]] {
            let args = [args, &["--timeout", "60s"]].concat();
            let mut command = common::quorate(&cluster.addresses, &args);
            command.env("QUORATE_CERTIFICATES", certificates).env("QUORATE_TOKEN", token);
            let (code, _, stderr) = common::run(&mut command);
            assert!(code == Some(1) && stderr.contains(expected), "{args:?}: {code:?} {stderr}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_connection_uses_renewed_certificates() {
    let (old, new) = (Certificates::create(), Certificates::create());
    let network = MemoryNetwork::new(1);
    let node = TlsTransport::node(network.host("node"), &old.node()).expect("valid certificates");
    let mut acceptor = node.bind("node:1").await.expect("a free address");
    for file in ["ca.crt", "tls.crt", "tls.key"] {
        std::fs::copy(new.node().join(file), old.node().join(file)).expect("copied");
    }
    tokio::time::advance(Duration::from_secs(1)).await;
    let authority = new.node().join("ca.crt");
    let client = TlsTransport::client(network.host("client"), &authority).expect("a valid certificate");
    let accept = async { acceptor.accept().await?.stream.await };
    let (dialled, accepted) = tokio::join!(client.dial("node:1"), accept);
    dialled.expect("the client trusts only the new authority");
    accepted.expect("the handshake succeeds");
}

/// Follows "Replace a lost secret" in the manual.
#[tokio::test]
async fn a_replaced_key_loses_its_open_connections_and_the_hosts_stay() {
    let cluster = Cluster::start_secure(2, "");
    let live = cluster.certificates.as_ref().expect("the cluster uses TLS");
    let dir = tempfile::tempdir().expect("a directory");
    let (old, new) = (dir.path().join("old"), dir.path().join("new"));
    let cert = |dir: &Path, args: &[&str]| {
        let (code, stdout, stderr) = common::run(common::quorate(&[], &["cert"]).arg(dir).args(args));
        assert_eq!(code, Some(0), "{stderr}");
        stdout
    };
    cert(live.authority(), &["--host", "db.example"]);
    let printed = cert(&new, &["--hosts-from", live.authority().to_str().expect("UTF-8")]);
    assert!(printed.contains("and the hosts db.example."), "{printed}");
    std::fs::create_dir(&old).expect("created");
    for file in ["ca.crt", "tls.crt", "tls.key"] {
        std::fs::copy(live.node().join(file), old.join(file)).expect("copied");
    }
    let connect = async |certificates: &Path| {
        let options = ClientOptions { transport: live.transport(certificates), ..cluster.options() };
        Client::connect(options).await.expect("it starts").with_deadline(Duration::from_secs(60))
    };
    let with_old_key = connect(&old).await;
    with_old_key.put("k", "before").await.expect("the key is valid");

    // The first two steps together.
    let install = |file: &str, text: String| std::fs::write(live.node().join(file), text).expect("written");
    let [authority, certificate, key] =
        ["ca.crt", "tls.crt", "tls.key"].map(|it| read(new.join("node").join(it)));
    install("ca.crt", read(old.join("ca.crt")) + &authority);
    install("tls.crt", certificate);
    install("tls.key", key);
    let with_new_key = connect(&new.join("node")).await;
    for node in cluster.nodes() {
        wait_for("the new certificate", async || with_new_key.status(node).await.ok()).await;
    }
    install("ca.crt", authority);
    for node in cluster.nodes() {
        let is_closed = async || with_old_key.with_deadline(Duration::from_secs(1)).status(node).await.err();
        wait_for("the old connection to end", is_closed).await;
    }
    cluster.wait_for_log("closing the connections whose certificates are no longer trusted").await;
    with_new_key.put("k", "afterwards").await.expect("the nodes have connected again");
    assert!(matches!(with_old_key.get("k").await, Err(ClerkError::PermissionDenied(_))));
}

#[test]
fn a_renewed_certificate_keeps_its_hosts() {
    let certificates = Certificates::create();
    // As an editor on Windows saves them.
    for file in ["ca.crt", "ca.key"] {
        let path = certificates.authority().join(file);
        let text = format!("\u{feff}{}", read(&path).replace('\n', "\r\n"));
        std::fs::write(path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())
            .expect("written");
    }
    let all = ["db1.example", "10.0.0.1", "2001:db8::1"];
    for (args, expected) in [
        (&["--host", all[0], "--host", all[1]][..], &all[..2]),
        (&["--host", all[1], "--host", all[2]], &all),
        (&[], &all),
        (&["--forget-hosts", "--host", all[2]], &all[2..]),
    ] {
        let mut command = common::quorate(&[], &["cert", "--json"]);
        let (code, stdout, stderr) = common::run(command.arg(certificates.authority()).args(args));
        assert_eq!(code, Some(0), "{stderr}");
        let printed: serde_json::Value = serde_json::from_str(&stdout).expect("JSON");
        assert_eq!(printed["hosts"], serde_json::json!(expected));
        let der = CertificateDer::from_pem_file(certificates.node().join("tls.crt")).expect("PEM");
        let parsed = rustls::server::ParsedCertificate::try_from(&der).expect("a certificate");
        for host in all {
            let is_valid =
                rustls::client::verify_server_name(&parsed, &host.try_into().expect("a name")).is_ok();
            assert_eq!(is_valid, expected.contains(&host), "{host} after {args:?}");
        }
        // Fails if the certificate does not fit the authority.
        certificates.transport(&certificates.node());
    }
}

#[tokio::test]
async fn a_user_who_is_added_at_once_does_not_replace_the_first_administrator() {
    let cluster = Cluster::start_secure(1, "");
    cluster.add_user("app", &["--read", "a"]);
    let users = cluster.client().await.cluster().await.expect("the map").users;
    assert!(users.keys().eq(["admin", "app"]), "{:?}", users.keys());
    assert!(cluster.data_dir(NodeId(1)).join("admin-token").exists());
}

#[tokio::test]
async fn the_status_shows_certificates_that_expire_and_files_that_are_refused() {
    let port = Certificates::create();
    assert_eq!(common::run(common::quorate(&[], &["cert", "--days", "1"]).arg(port.authority())).0, Some(0));
    let reserved = Reserved::addresses(1);
    let [certificate, key] = ["tls.crt", "tls.key"].map(|name| port.node().join(name));
    let etcd = format!(
        "[etcd]\naddress = {:?}\ncertificate = {certificate:?}\nkey = {key:?}\n",
        reserved.addresses[0]
    );
    let cluster = Cluster::start_secure(1, &etcd);
    let own = cluster.certificates.as_ref().expect("it has TLS").node();
    let original = tempfile::tempdir().expect("a directory");
    let copy = |from: &Path, to: &Path| {
        for file in ["ca.crt", "tls.crt", "tls.key"] {
            std::fs::copy(from.join(file), to.join(file)).expect("copied");
        }
    };
    copy(&own, original.path());
    let shows = async |expected: i32, words: &str| {
        let check = async || {
            let mut status = common::quorate(&cluster.addresses, &["status", "--json"]);
            let (code, text, _) = common::run(status.arg("--certificates").arg(original.path()));
            (code == Some(expected) && text.contains(words)).then_some(())
        };
        cluster.wait_for(words, check).await;
    };
    shows(0, "the etcd certificate of n1 expires within").await;
    let good_key = read(&key);
    copy(&port.node(), &own);
    std::fs::write(&key, "broken").expect("written");
    shows(1, "n1 refuses its new node certificate files").await;
    shows(1, "n1 refuses its new etcd certificate files").await;
    copy(original.path(), &own);
    std::fs::write(&key, good_key).expect("written");
    shows(0, "expires within").await;
}
