//! Strangers, foreign certificates and users without a permission learn and change nothing.

use std::path::Path;
use std::sync::Arc;

use common::Cluster;
use common::wait::wait_until;
use quorate::Client;
use quorate::internal::logic::access::{Access, Token, User};
use quorate::internal::logic::cluster::ClusterChange;
use quorate::internal::logic::kv::op::Op;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use serde_json::json;

use super::Port;
use super::client::{Etcd, b64, frame, put, range, text, with};
use super::logins::NO_USER;
use super::ports::http1;

const DENIED: &str = "etcdserver: permission denied";

/// The calls that check the user, in JSON and in gRPC. `tools` tests what the list of members shows without one.
const CALLS: [(&str, &str); 26] = [
    ("kv/range", "/etcdserverpb.KV/Range"),
    ("kv/put", "/etcdserverpb.KV/Put"),
    ("kv/deleterange", "/etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "/etcdserverpb.KV/Txn"),
    ("kv/compaction", "/etcdserverpb.KV/Compact"),
    ("watch", "/etcdserverpb.Watch/Watch"),
    ("lease/grant", "/etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "/etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("maintenance/status", "/etcdserverpb.Maintenance/Status"),
    ("maintenance/alarm", "/etcdserverpb.Maintenance/Alarm"),
    ("maintenance/defragment", "/etcdserverpb.Maintenance/Defragment"),
    ("maintenance/hash", "/etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "/etcdserverpb.Maintenance/HashKV"),
    ("maintenance/transfer-leadership", "/etcdserverpb.Maintenance/MoveLeader"),
    ("maintenance/snapshot", "/etcdserverpb.Maintenance/Snapshot"),
    ("auth/status", "/etcdserverpb.Auth/AuthStatus"),
    ("lock/lock", "/v3lockpb.Lock/Lock"),
    ("lock/unlock", "/v3lockpb.Lock/Unlock"),
    ("election/campaign", "/v3electionpb.Election/Campaign"),
    ("election/proclaim", "/v3electionpb.Election/Proclaim"),
    ("election/leader", "/v3electionpb.Election/Leader"),
    ("election/observe", "/v3electionpb.Election/Observe"),
    ("election/resign", "/v3electionpb.Election/Resign"),
];

/// In protobuf, a request whose first field is the key or the name `secret`.
const SECRET: &[u8] = b"\x0a\x06secret";

async fn assert_all_calls_fail(etcd: &Etcd, message: &str) {
    assert_calls_fail_except(etcd, message, &[]).await;
}

async fn assert_calls_fail_except(etcd: &Etcd, message: &str, allowed: &[&str]) {
    for (json, grpc) in CALLS {
        if allowed.contains(&json) {
            etcd.call(json, json!({})).await;
            continue;
        }
        // etcd looks for the user before it checks for the role `root`.
        let needs_root = json.starts_with("maintenance/") || json == "kv/compaction";
        let message =
            if message == DENIED && needs_root { "etcdserver: user name not found" } else { message };
        assert_eq!(etcd.try_call(json, range("secret", "")).await, Err(message.to_owned()), "{json}");
        assert_eq!(etcd.grpc(grpc, frame(SECRET)).await.expect_err(grpc).1, message, "{grpc}");
    }
}

pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: rcgen::Certificate,
}

impl Authority {
    pub(super) fn new() -> Authority {
        let (key, mut params) = (KeyPair::generate().expect("a key"), CertificateParams::default());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Authority { certificate: params.self_signed(&key).expect("signed"), issuer: Issuer::new(params, key) }
    }

    fn sign(&self, name: &str) -> (rcgen::Certificate, KeyPair) {
        let key = KeyPair::generate().expect("a key");
        let host = if name.is_empty() { "nameless" } else { name };
        let mut params = CertificateParams::new([host.to_owned()]).expect("a name");
        if name.is_empty() {
            params.distinguished_name.remove(DnType::CommonName);
        } else {
            params.distinguished_name.push(DnType::CommonName, name);
        }
        (params.signed_by(&key, &self.issuer).expect("signed"), key)
    }

    /// Writes the files of a port, and returns its settings.
    pub(super) fn settings(&self, dir: &Path) -> String {
        let (certificate, key) = self.sign("localhost");
        let files = [
            ("certificate", certificate.pem()),
            ("key", key.serialize_pem()),
            ("client_authority", self.certificate.pem()),
        ];
        let write = |(name, pem): (&str, String)| {
            std::fs::write(dir.join(name), pem).expect("written");
            format!("{name} = {:?}\n", dir.join(name))
        };
        files.map(write).concat()
    }

    /// Connects with a certificate for a name from an authority. Returns `None` if the node refuses the connection.
    async fn connect(
        &self,
        address: &str,
        identity: Option<(&Authority, &str)>,
        version: &'static SupportedProtocolVersion,
    ) -> Option<Etcd> {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.der().clone()).expect("valid");
        #[allow(deprecated, reason = "the program uses ring, too")]
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let config =
            config.with_protocol_versions(&[version]).expect("supported").with_root_certificates(roots);
        let config = match identity.map(|(authority, name)| authority.sign(name)) {
            None => config.with_no_client_auth(),
            Some((certificate, key)) => {
                let key = PrivateKeyDer::try_from(key.serialize_der()).expect("a key");
                config
                    .with_client_auth_cert(vec![CertificateDer::from(certificate)], key)
                    .expect("they match")
            }
        };
        let etcd = Etcd::try_connect(address, Some(config)).await.ok()?;
        etcd.post("/version", "").await.is_ok().then_some(etcd)
    }

    pub(super) async fn client(&self, address: &str, name: &str) -> Etcd {
        let connect = async || self.connect(address, Some((self, name)), &TLS13).await;
        wait_until("the port is open", async || connect().await.is_some()).await;
        connect().await.expect("accepted")
    }
}

pub(super) async fn add_user(admin: &Client, name: &str, number: u8, read: &[&str], write: &[&str]) -> Token {
    let (token, set) =
        (Token::new([number; 32]), |all: &[&str]| all.iter().map(ToString::to_string).collect());
    let user = User {
        token: token.digest(),
        access: Access { read: set(read), write: set(write), ..Access::default() },
    };
    let change = ClusterChange::AddUser { name: name.to_owned(), user };
    let has_admin = async || !admin.cluster().await.expect("the map").users.is_empty();
    wait_until("the cluster has its first user", has_admin).await;
    admin.change_cluster(change).await.expect("added");
    token
}

#[tokio::test]
async fn a_user_has_its_permissions_and_its_leases_at_every_node() {
    let (dir, port, authority) =
        (tempfile::tempdir().expect("a directory"), Port::reserve(), Authority::new());
    let cluster = Cluster::start_secure(2, &port.config(&authority.settings(dir.path())));
    let native = cluster.client().await;
    add_user(&native, "app", 1, &["shared/"], &["app/"]).await;
    add_user(&native, "reader", 2, &["shared/"], &[]).await;
    let token = add_user(&native, "rival", 3, &[], &["app/", "secret"]).await;
    native.put("secret", "1").await.expect("written");
    let mut watches = Vec::new();
    // One node reaches the leader in memory, the other one over the network.
    for address in [port.of(1), port.of(2)] {
        let (app, rival) =
            (authority.client(&address, "app").await, authority.client(&address, "rival").await);
        wait_until("the node knows all users", async || {
            rival.try_call("kv/range", range("app/", "")).await.is_ok()
        })
        .await;
        let lease = rival.call("lease/grant", json!({"TTL": 600})).await["ID"].clone();
        let own = app.call("lease/grant", json!({"TTL": 600})).await["ID"].clone();
        app.call("kv/put", with(put("app/a", "1"), json!({"lease": own}))).await;
        let listed = app.call("lease/timetolive", json!({"ID": own, "keys": true})).await;
        assert_eq!(listed["keys"], json!([b64("app/a")]));
        rival.call("kv/put", with(put("secret/leased", ""), json!({"lease": lease}))).await;
        let before = native.read(Op::Get { key: "secret".into() }).await.expect("read");

        let (secret, leader) = (range("secret", ""), json!({"key": b64("secret"), "rev": 1}));
        // Without conditions, the branch `failure` is not executed. The allowed put must have no effect either.
        let allowed = json!({"request_put": put("app/allowed", "")});
        for op in [
            json!({"request_range": secret}),
            json!({"request_range": with(range("app/", "t"), json!({"count_only": true}))}),
            json!({"request_put": put("secret", "")}),
            json!({"request_put": with(put("shared/a", ""), json!({"prev_kv": true}))}),
            json!({"request_delete_range": range("shared/a", "")}),
            json!({"request_txn": {"compare": [secret]}}),
        ] {
            for (outer, inner) in [
                ("success", "success"),
                ("success", "failure"),
                ("failure", "success"),
                ("failure", "failure"),
            ] {
                for op in [op.clone(), json!({"request_txn": {inner: [op]}})] {
                    let request = json!({outer: [allowed, op]});
                    assert_eq!(app.try_call("kv/txn", &request).await, Err(DENIED.to_owned()), "{request}");
                }
            }
        }
        for (_, path) in
            CALLS.iter().filter(|(json, _)| ["kv/range", "kv/put", "kv/deleterange"].contains(json))
        {
            assert_eq!(
                app.grpc(path, frame(SECRET)).await,
                Err(("7".to_owned(), DENIED.to_owned())),
                "{path}"
            );
        }
        for (path, request) in [
            ("kv/range", secret.clone()),
            ("kv/range", with(secret.clone(), json!({"serializable": true}))),
            ("kv/range", with(range("app/", "\0"), json!({"count_only": true}))),
            ("kv/put", put("shared/a", "")),
            ("kv/put", with(put("app/b", ""), json!({"lease": lease}))),
            ("kv/deleterange", range("app/", "b")),
            ("kv/txn", json!({"compare": [secret]})),
            ("kv/txn", json!({"compare": [range("app/", "\0")]})),
            ("kv/compaction", json!({"revision": before.revision})),
            ("lease/revoke", json!({"ID": lease})),
            ("lease/keepalive", json!({"ID": lease})),
            ("lease/timetolive", json!({"ID": lease, "keys": true})),
            ("lease/leases", json!({})),
            ("maintenance/hashkv", json!({})),
            ("lock/lock", json!({"name": b64("secret"), "lease": own})),
            ("lock/lock", json!({"name": b64("app/lock"), "lease": lease})),
            ("lock/unlock", secret.clone()),
            ("maintenance/transfer-leadership", json!({"targetID": 1})),
            ("election/campaign", json!({"name": b64("secret"), "lease": own})),
            ("election/leader", json!({"name": b64("secret")})),
            ("election/observe", json!({"name": b64("secret")})),
            ("election/proclaim", json!({"leader": leader})),
            ("election/resign", json!({"leader": leader})),
        ] {
            assert_eq!(
                app.try_call(path, &request).await,
                Err(DENIED.to_owned()),
                "{address} {path} {request}"
            );
        }
        for keys in [secret.clone(), range("", "\0"), with(range("app/", "t"), json!({"start_revision": 1}))]
        {
            let response = app.call("watch", json!({"create_request": keys})).await;
            assert!(
                response["canceled"] == true && response["cancel_reason"].to_string().contains(DENIED),
                "{response}"
            );
        }
        let after = native.read(Op::Get { key: "secret".into() }).await.expect("read");
        assert_eq!(after, before, "nothing has changed");

        let reader = authority.client(&address, "reader").await;
        reader.call("kv/txn", json!({"success": [{"request_range": range("shared/", "shared0")}]})).await;
        assert_eq!(reader.try_call("lease/grant", json!({"TTL": 5})).await, Err(DENIED.to_owned()));

        // A certificate without a user gives only what a check of health needs, even that for the name of the nodes.
        let unknown = authority.client(&address, quorate::net::tls::NODE_NAME).await;
        assert_calls_fail_except(
            &unknown,
            DENIED,
            &["auth/status", "maintenance/status", "maintenance/alarm"],
        )
        .await;
        let nameless = authority.client(&address, "").await;
        nameless.call("maintenance/status", json!({})).await;
        assert_eq!(nameless.try_call("kv/put", put("app/a", "")).await, Err(NO_USER.to_owned()));
        for (path, message) in [("/etcdserverpb.KV/Put", DENIED), ("/etcdserverpb.Auth/UserGet", NO_USER)] {
            assert_eq!(nameless.grpc(path, frame(SECRET)).await.expect_err(path).1, message);
        }
        // The name of a user counts only in a certificate of the authority.
        let forger = Authority::new();
        assert!(authority.connect(&address, Some((&forger, "rival")), &TLS13).await.is_none());
        let log_in = async |name, password| {
            unknown.try_call("auth/authenticate", json!({"name": name, "password": password})).await
        };
        for (name, password) in [("app", token.expose()), ("rival", "guess")] {
            assert!(log_in(name, password).await.is_err_and(|error| error.contains("authentication failed")));
        }
        let granted = log_in("rival", token.expose()).await.expect("the password is right");
        let known = unknown.with_header("authorization", granted["token"].as_str().expect("a token"));
        assert_eq!(known.keys(secret.clone()).await, ["secret"]);
        // Every user can read the digests of the tokens.
        for forged in [token.digest(), format!("user:{}", token.digest())] {
            let refused = unknown.with_header("token", &forged).try_call("kv/range", &secret).await;
            assert_eq!(refused, Err("etcdserver: invalid auth token".to_owned()));
        }
        watches.push(app.watch(range("app/w", "")).await);
    }

    // The gateway reads all events, and must pass on only those of the watched keys.
    native.put("secret", "2").await.expect("written");
    native.put("app/w", "seen").await.expect("written");
    for watch in &mut watches {
        assert_eq!(text(&watch.events(1).await[0]["kv"]["value"]), "seen");
    }
    native.change_cluster(ClusterChange::RemoveUser { name: "app".to_owned() }).await.expect("removed");
    for watch in &mut watches {
        assert_eq!(watch.next().await, Err("etcdserver: invalid auth token".to_owned()));
    }

    let certificates = cluster.certificates.as_ref().expect("it is secure");
    let mut options = cluster.options();
    options.transport = certificates.transport(&certificates.node().join("ca.crt"));
    options.token = format!("user:{}", token.digest()).as_str().into();
    let refused = Client::connect(options).await.expect("it starts").get("secret").await;
    assert!(
        matches!(refused, Err(quorate::Error::PermissionDenied(_))),
        "only nodes act for users: {refused:?}"
    );
}

#[tokio::test]
async fn only_certificates_of_the_authority_are_trusted_and_they_are_reloaded() {
    let (dir, port) = (tempfile::tempdir().expect("a directory"), Port::reserve());
    let (authority, foreign, address) = (Authority::new(), Authority::new(), port.of(1));
    let settings = authority.settings(dir.path()) + "trust_certificates = true";
    let _cluster = Cluster::start_without_launcher(1, &port.config(&settings)).await;
    let earlier = authority.client(&address, "anybody").await;
    earlier.call("kv/put", put("a", "1")).await;
    for version in [&TLS12, &TLS13] {
        let trusted = authority.connect(&address, Some((&authority, "other")), version).await;
        assert_eq!(trusted.expect("accepted").keys(range("a", "")).await, ["a"]);
        assert!(authority.connect(&address, Some((&foreign, "other")), version).await.is_none());
        assert!(authority.connect(&address, None, version).await.is_none());
    }
    if let Ok(plain) = Etcd::try_connect(&address, None).await {
        assert!(plain.post("/version", "").await.is_err());
    }
    foreign.settings(dir.path());
    assert_eq!(foreign.client(&address, "other").await.keys(range("a", "")).await, ["a"]);
    assert!(foreign.connect(&address, Some((&authority, "other")), &TLS13).await.is_none());
    wait_until("the open connection to end", async || earlier.post("/version", "").await.is_err()).await;
}

#[tokio::test]
async fn a_cluster_with_users_has_no_anonymous_clients_even_on_a_port_without_tls() {
    let port = Port::reserve();
    let _cluster = Cluster::start_secure(1, &port.config(""));
    let stranger = Etcd::connect(&port.of(1)).await;
    assert_calls_fail_except(&stranger, NO_USER, &["auth/status"]).await;
    assert_all_calls_fail(&stranger.with_header("token", "guess"), "etcdserver: invalid auth token").await;
    let response = http1(&port.of(1), "POST /v3/kv/range", "").await.expect("a response");
    assert!(response.starts_with("HTTP/1.1 400") && response.contains("user name is empty"), "{response}");
    assert_eq!(stranger.post("/health", "").await.expect("an answer").status(), 200);
}
