//! Tests of `quorate etcd` with the certificates of etcd.

use std::sync::Arc;

use common::Reserved;
use common::wait::{wait_for, wait_until};
use quorate::internal::node::security::client_transport;
use quorate::net::transport::TcpTransport;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa,
    KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::client::{Etcd, b64, put, range};
use super::start::Machine;

struct Authority<'a> {
    machine: &'a Machine,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority<'_> {
    fn new(machine: &Machine) -> Authority<'_> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer =
            CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("signed");
        machine.write("ca.crt", issuer.pem());
        Authority { machine, issuer }
    }

    /// Creates a directory with the files of a member, as kubeadm names them.
    fn issue(&self, dir: &str, name: &str, hosts: &str, serial: u64) {
        let mut params =
            CertificateParams::new(hosts.split(',').map(str::to_owned).collect::<Vec<_>>()).expect("hosts");
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(serial.into());
        let key = KeyPair::generate().expect("a key");
        std::fs::create_dir_all(self.machine.path(dir)).expect("a directory");
        self.machine.write(&format!("{dir}/ca.crt"), self.issuer.pem());
        self.machine.write(&format!("{dir}/peer.key"), key.serialize_pem());
        self.machine
            .write(&format!("{dir}/peer.crt"), params.signed_by(&key, &self.issuer).expect("signed").pem());
    }

    fn revoke(&self, serial: u64) {
        self.machine.write("revoked.der", self.list(serial).der());
    }

    /// Returns a revocation list with one certificate.
    fn list(&self, serial: u64) -> rcgen::CertificateRevocationList {
        let time = date_time_ymd(2020, 1, 1);
        let revoked = RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: time,
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: time,
            next_update: date_time_ymd(3000, 1, 1),
            crl_number: serial.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).expect("signed")
    }
}

/// Returns whether a client is served that trusts `authority`, and has the certificate in `dir`.
async fn is_served(
    machine: &Machine,
    address: &str,
    authority: &str,
    dir: Option<&str>,
    version: &'static SupportedProtocolVersion,
) -> bool {
    let certificate = |name: &str| CertificateDer::from_pem_file(machine.path(name)).expect("a certificate");
    let mut roots = RootCertStore::empty();
    roots.add(certificate(authority)).expect("an authority");
    #[allow(deprecated, reason = "the program uses ring, too")]
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder =
        builder.with_protocol_versions(&[version]).expect("supported").with_root_certificates(roots);
    let config = match dir {
        None => builder.with_no_client_auth(),
        Some(dir) => {
            let key = PrivateKeyDer::from_pem_file(machine.path(&format!("{dir}/peer.key"))).expect("a key");
            builder.with_client_auth_cert(vec![certificate(&format!("{dir}/peer.crt"))], key).expect("a pair")
        }
    };
    let Ok(etcd) = Etcd::try_connect(address, Some(config)).await else { return false };
    etcd.post("/v3/kv/range", range("a", "").to_string()).await.is_ok_and(|response| response.status() == 200)
}

/// Runs `quorate get a` with the certificates in `dir`. Returns the value or the error.
fn get(machine: &Machine, address: &str, dir: &str, timeout: &str) -> Result<String, String> {
    get_as(machine, address, dir, timeout, "")
}

/// Like [`get`], as a user with the password `secret`. An empty name stands for no user.
fn get_as(machine: &Machine, address: &str, dir: &str, timeout: &str, user: &str) -> Result<String, String> {
    let mut command =
        common::quorate(&[address.to_owned()], &["get", "a", "--timeout", timeout, "--certificates"]);
    command.env("QUORATE_USER", user).env("QUORATE_PASSWORD", "secret");
    let (code, out, error) = common::run(command.arg(machine.path(dir)));
    if code == Some(0) { Ok(out.trim().to_owned()) } else { Err(error) }
}

#[tokio::test]
async fn members_know_each_other_by_host_and_allowed_name() {
    let (machine, reserved) = (Machine::new(), Reserved::addresses(6));
    let (peers, clients) = reserved.addresses.split_at(3);
    let authority = Authority::new(&machine);
    for (serial, (dir, name)) in
        (1..).zip([("a", "etcd"), ("b", "etcd"), ("c", "etcd"), ("app", "app"), ("old", "etcd")])
    {
        authority.issue(dir, name, "localhost", serial);
    }
    authority.revoke(99);
    // The certificates lack the address on which the members listen.
    let named = |n: usize| peers[n].replace("127.0.0.1", "localhost");
    let start = |n: usize, count: usize, state: &str| {
        let names = &["a", "b", "c"][..count];
        let cluster: Vec<String> = (0..count).map(|n| format!("{}=https://{}", names[n], named(n))).collect();
        let line = format!(
            "--name {0} --listen-peer-urls https://{1} --listen-client-urls http://{2} --initial-cluster {3} \
             --initial-cluster-state {state} --peer-cert-file {0}/peer.crt --peer-key-file {0}/peer.key \
             --peer-trusted-ca-file ca.crt --peer-client-cert-auth --peer-cert-allowed-cn other,etcd \
             --peer-crl-file revoked.der --election-timeout 300",
            names[n],
            peers[n],
            clients[n],
            cluster.join(",")
        );
        machine.start(names[n], &line)
    };
    let (a, b) = (start(0, 2, "new"), start(1, 2, "new"));
    let etcd = a.client(&clients[0]).await;
    b.client(&clients[1]).await.call("kv/put", put("a", "1")).await;
    assert!(
        !machine.path("a.etcd/quorate/admin-token").exists()
            && !machine.path("b.etcd/quorate/admin-token").exists()
    );

    let added = etcd.call("cluster/member/add", json!({"peerURLs": [format!("https://{}", named(2))]})).await;
    let mut c = start(2, 3, "existing");
    assert_eq!(c.client(&clients[2]).await.keys(range("a", "")).await, ["a"]);
    etcd.call("cluster/member/remove", json!({"ID": added["member"]["ID"]})).await;
    assert_eq!(c.exit_code().await, Some(0), "{}", c.log());

    assert_eq!(get(&machine, &named(0), "old", "60s"), Ok("1".to_owned()));
    assert!(get(&machine, &peers[0], "old", "60s").is_err_and(|error| error.contains("is for another host")));
    assert!(get(&machine, &named(0), "app", "500ms").is_err());
    a.logs("has the common name").await;
    authority.revoke(5);
    let is_refused = async || {
        get(&machine, &named(0), "old", "500ms").is_err() && a.log().contains("certificates reloaded")
    };
    wait_until("the list is reloaded", is_refused).await;
    authority.issue("a", "etcd", "localhost,127.0.0.1", 6);
    wait_until("the new certificate is used", async || get(&machine, &peers[0], "b", "60s").is_ok()).await;

    // With kubeadm, clients have such certificates, too.
    super::logins::set_up(&etcd).await;
    assert!(
        get(&machine, &named(0), "b", "60s").is_err_and(|error| error.contains("authentication required"))
    );
    super::logins::assert_protected(&super::client::Etcd::connect(&clients[1]).await).await;
}

#[tokio::test]
async fn each_address_for_clients_has_tls_as_its_url_says() {
    let (machine, reserved) = (Machine::new(), Reserved::addresses(3));
    let [peer, secure, plain] = &reserved.addresses[..] else { unreachable!() };
    let authority = Authority::new(&machine);
    for (serial, (dir, host)) in
        (1..).zip([("own", "localhost"), ("app", "app.test"), ("web", "web.test"), ("old", "app.test")])
    {
        authority.issue(dir, dir, host, serial);
    }
    authority.revoke(4);
    let line = format!(
        "--listen-peer-urls http://{peer} --listen-client-urls https://{secure},http://{plain} --cert-file own/peer.crt \
         --trusted-ca-file ca.crt --client-cert-auth --client-cert-allowed-hostname app.test \
         --client-crl-file revoked.der --initial-advertise-peer-urls http://{peer}"
    );
    machine.refuses(&format!("{line} --key-file app/peer.key"), "it is not the key of own/peer.crt");
    for (more, has_tls12, has_tls13) in [
        ("--tls-min-version TLS1.3", false, true),
        ("--tls-max-version TLS1.2 --cipher-suites TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", true, false),
        ("--cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", false, true),
    ] {
        let member = machine.start("one", &format!("{line} --key-file own/peer.key {more}"));
        member.client(plain).await;
        member.logs("node is up").await;
        let (_, _, error) = common::run(&mut common::quorate(std::slice::from_ref(peer), &["get", "a"]));
        assert!(error.contains("authentication required"), "the peer port has no TLS: {error}");
        for (version, is_allowed) in [(&TLS12, has_tls12), (&TLS13, has_tls13)] {
            for dir in [Some("app"), Some("web"), Some("old"), None] {
                let served = is_served(&machine, secure, "ca.crt", dir, version).await;
                assert_eq!(served, is_allowed && dir == Some("app"), "{more}: {dir:?} with {version:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_certificate_names_its_user_only_with_logins_and_client_cert_auth() {
    let (machine, reserved) = (Machine::new(), Reserved::addresses(3));
    let [peer, secure, plain] = &reserved.addresses[..] else { unreachable!() };
    let authority = Authority::new(&machine);
    authority.issue("root", "root", "localhost", 1);
    authority.issue("app", "app", "localhost", 2);
    let line = format!(
        "--listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} --bcrypt-cost 4 \
         --listen-client-urls https://{secure},http://{plain} --cert-file app/peer.crt --key-file app/peer.key \
         --trusted-ca-file ca.crt --election-timeout 100"
    );
    let serves = async |dir| is_served(&machine, secure, "ca.crt", Some(dir), &TLS13).await;
    let member = machine.start("one", &format!("{line} --client-cert-auth"));
    let etcd = member.client(plain).await;
    member.logs("node is up").await;
    assert!(serves("app").await);
    etcd.call("auth/user/add", json!({"name": "root", "password": "secret"})).await;
    etcd.call("auth/role/add", json!({"name": "root"})).await;
    etcd.call("auth/user/grant", json!({"user": "root", "role": "root"})).await;
    etcd.call("auth/enable", json!({})).await;
    assert_eq!((serves("root").await, serves("app").await), (true, false));

    drop(member);
    let member = machine.start("one", &line);
    member.logs("node is up").await;
    let login = json!({"name": "root", "password": "secret"});
    Etcd::connect(plain).await.call("auth/authenticate", login).await;
    assert!(!serves("root").await);
}

#[tokio::test]
async fn members_make_their_own_certificates() {
    let (machine, reserved) = (Machine::new(), Reserved::addresses(4));
    let (peers, clients) = reserved.addresses.split_at(2);
    let _members = [(0, "a"), (1, "b")].map(|(n, name)| {
        let line = format!(
            "--name {name} --auto-tls --peer-auto-tls --listen-peer-urls https://{} --listen-client-urls https://{} \
             --initial-cluster b=https://{},a=https://{} --election-timeout 300",
            peers[n], clients[n], peers[1], peers[0]
        );
        machine.start(name, &line)
    });
    let files = ["a.etcd/quorate-tls/client/self-signed.crt", "a.etcd/quorate-tls/peer/self-signed.crt"];
    wait_for("the certificates", async || files.iter().all(|file| machine.path(file).exists()).then_some(()))
        .await;
    wait_until("the port serves", async || is_served(&machine, &clients[0], files[0], None, &TLS13).await)
        .await;
    let missing = get(&machine, &peers[1], "a.etcd/quorate-tls/peer", "60s").expect_err("no such key");
    assert!(missing.contains("no such key"), "{missing}");
    let read = |file: &str| std::fs::read(machine.path(file)).expect(file);
    assert_eq!(read("a.etcd/fixtures/client/cert.pem"), read(files[0]));
    assert_eq!(read("a.etcd/fixtures/client/key.pem"), read("a.etcd/quorate-tls/client/self-signed.key"));
}

/// Like [`get_as`], at the HTTP port. Returns the status; `None` if the connection is refused.
async fn keys_page(machine: &Machine, address: &str, dir: &str, user: &str) -> Option<u16> {
    let transport = client_transport(TcpTransport::shared(), &machine.path(dir)).expect("valid files");
    let mut stream = transport.dial(address).await.ok()?;
    let login = b64(format!("{user}:secret"));
    let login = if user.is_empty() { String::new() } else { format!("Authorization: Basic {login}\r\n") };
    let request = format!("GET /v1/kv/a HTTP/1.0\r\n{login}\r\n");
    stream.writer.write_all(request.as_bytes()).await.ok()?;
    stream.writer.flush().await.ok()?;
    let mut start = [0; 12];
    stream.reader.read_exact(&mut start).await.ok()?;
    String::from_utf8_lossy(&start[9..]).parse().ok()
}

#[tokio::test]
async fn the_rules_for_the_certificates_of_clients_hold_at_the_peer_port_and_the_web_page() {
    let machine = Machine::new();
    let reserved = Reserved::addresses(7);
    let [peer, secure, plain, web, second @ ..] = &reserved.addresses[..] else { unreachable!() };
    let of_peers = Authority::new(&machine);
    let of_clients = Authority::new(&machine);
    let both = of_peers.issuer.pem() + &of_clients.issuer.pem();
    machine.write("both.crt", &both);
    // No member could be a client.
    of_clients.issue("a", "a", "127.0.0.1", 1);
    of_peers.issue("b", "b", "127.0.0.1,app.test", 2);
    of_clients.issue("c", "c", "127.0.0.1", 3);
    machine.write("b/ca.crt", &both);
    of_clients.issue("app", "app", "app.test", 4);
    of_clients.issue("old", "old", "app.test", 5);
    of_clients.revoke(5);
    let line = |name: &str, peer: &str, secure: &str, plain: &str| {
        format!(
            "--name {name} --listen-peer-urls https://{peer} --initial-advertise-peer-urls https://{peer} \
             --listen-client-urls https://{secure},http://{plain} --election-timeout 300 --bcrypt-cost 4 \
             --peer-cert-file {name}/peer.crt --peer-key-file {name}/peer.key --peer-trusted-ca-file both.crt \
             --cert-file {name}/peer.crt --key-file {name}/peer.key --trusted-ca-file ca.crt \
             --client-cert-allowed-hostname app.test --client-crl-file revoked.der \
             --peer-skip-client-san-verification"
        )
    };
    machine.write(
        "web.toml",
        format!("storage.segment_bytes = 4194304\nhttp.address = '{web}'\nhttp.api = 'read'\n"),
    );
    let first =
        machine.start("a", &format!("{} QUORATE_ETCD_SETTINGS=web.toml", line("a", peer, secure, plain)));
    let etcd = first.client(plain).await;
    etcd.call("kv/put", put("a", "1")).await;
    etcd.call("auth/user/add", json!({"name": "root", "password": "secret"})).await;
    etcd.call("auth/user/grant", json!({"user": "root", "role": "root"})).await;

    for (dir, user, answer, status) in [
        ("app", "", Ok("1"), Some(200)),
        ("old", "", Err("is revoked"), None),
        ("old", "root", Err("is revoked"), None),
        ("c", "", Err("none of the allowed hosts"), None),
        ("c", "root", Err("none of the allowed hosts"), None),
        ("b", "", Err("authentication required"), Some(401)),
        ("b", "root", Ok("1"), Some(200)),
    ] {
        let found = get_as(&machine, peer, dir, "60s", user);
        let is_right = match answer {
            Ok(value) => found.as_deref() == Ok(value),
            Err(reason) => found.as_ref().is_err_and(|error| error.contains(reason)),
        };
        assert!(is_right, "{dir} as {user:?}: {found:?}");
        assert_eq!(keys_page(&machine, web, dir, user).await, status, "{dir} as {user:?}");
    }
    let transport = client_transport(TcpTransport::shared(), &machine.path("app")).expect("it is valid");
    let options = quorate::ClientOptions { transport, ..quorate::ClientOptions::new([peer]) };
    let open = quorate::Client::connect(options).await.expect("it starts");
    open.get("a").await.expect("it is served");
    of_clients.revoke(4);
    wait_until("the open connection to end", async || open.get("a").await.is_err()).await;
    let is_revoked =
        async || get(&machine, peer, "app", "60s").is_err_and(|error| error.contains("is revoked"));
    wait_until("the new list is used", is_revoked).await;

    for name in ["b", "c"] {
        let member = json!({"peerURLs": [format!("https://{}", second[0])], "isLearner": true});
        let added = etcd.call("cluster/member/add", member).await;
        let line = format!(
            "{} --initial-cluster-state existing --initial-cluster a=https://{peer},{name}=https://{}",
            line(name, &second[0], &second[1], &second[2]),
            second[0]
        );
        let mut member = machine.start(name, &line);
        member.client(&second[2]).await.call("kv/put", put(name, "")).await;
        let is_known = async || get_as(&machine, &second[0], "b", "60s", "root") == Ok("1".to_owned());
        wait_until("the new member has the users", is_known).await;
        etcd.call("cluster/member/remove", json!({"ID": added["member"]["ID"]})).await;
        assert_eq!(member.exit_code().await, Some(0), "{}", member.log());
    }
}

#[tokio::test]
async fn files_with_restrictions_are_read_to_their_end() {
    let machine = Machine::new();
    let reserved = Reserved::addresses(3);
    let [peer, secure, plain] = &reserved.addresses[..] else { unreachable!() };
    let other = Authority::new(&machine);
    let authority = Authority::new(&machine);
    machine.write("both.crt", other.issuer.pem() + &authority.issuer.pem());
    for (serial, (dir, name)) in (1..).zip([("one", "a, b"), ("two", "a, b"), ("app", "a, b"), ("part", "a")])
    {
        authority.issue(dir, name, "localhost", serial);
    }
    let settings = format!(
        "listen-peer-urls: http://{peer}
initial-advertise-peer-urls: http://{peer}
listen-client-urls: https://{secure},http://{plain}
election-timeout: 100
client-transport-security:
  cert-file: app/peer.crt
  key-file: app/peer.key
  trusted-ca-file: both.crt
  allowed-cn: ['a, b']
  skip-client-san-verification: false
ClientTLSInfo:
  CRLFile: lists
"
    );
    machine.write("etcd.yml", settings);
    let der = [1, 2].map(|serial| authority.list(serial).der().to_vec());
    let pem = [1, 2].map(|serial| authority.list(serial).pem().expect("text"));
    let mut with_bad_entry = der[1].clone();
    // The entry has the serial number 2, and then its time.
    let entry = with_bad_entry.windows(4).position(|bytes| bytes == [2, 1, 2, 0x17]).expect("an entry");
    with_bad_entry[entry] = 4;
    for (contents, problem) in [
        (Vec::new(), "no revocation list"),
        ([&der[0][..], &der[1][..50]].concat(), "damaged or cut off"),
        (with_bad_entry, "damaged or cut off"),
        (format!("{}{}", pem[0], &pem[1][..100]).into_bytes(), "damaged or cut off"),
        (format!("{}{}", &pem[0][..100], pem[1]).into_bytes(), "damaged or cut off"),
        (format!("{}{}", pem[0], &pem[1][100..]).into_bytes(), "damaged or cut off"),
        ([pem[0].as_bytes(), &der[1]].concat(), "both DER and PEM"),
        ([&der[0], pem[1].as_bytes()].concat(), "both DER and PEM"),
    ] {
        machine.write("lists", contents);
        machine.refuses("--config-file etcd.yml", problem);
    }
    for contents in [
        der.concat(),
        format!("# First\n{}# Second\n{}# End", pem[0], pem[1]).into_bytes(),
        format!("{}{}", pem[0].trim_end(), pem[1].trim_end()).into_bytes(),
    ] {
        machine.write("lists", contents);
        let member = machine.start("one", "--config-file etcd.yml");
        member.client(plain).await;
        member.logs("node is up").await;
        for dir in ["one", "two", "app", "part"] {
            assert_eq!(is_served(&machine, secure, "ca.crt", Some(dir), &TLS13).await, dir == "app", "{dir}");
        }
    }
}

#[tokio::test]
async fn a_peer_must_come_from_a_host_of_its_certificate_unless_a_flag_says_otherwise() {
    let machine = Machine::new();
    let reserved = Reserved::addresses(2);
    let [peer, client] = &reserved.addresses[..] else { unreachable!() };
    let authority = Authority::new(&machine);
    for (serial, (dir, hosts)) in
        (1..).zip([("own", "127.0.0.1"), ("here", "127.0.0.1"), ("named", "localhost"), ("far", "192.0.2.1")])
    {
        authority.issue(dir, dir, hosts, serial);
    }
    for is_skipped in [true, false] {
        let flag = if is_skipped { "--experimental-peer-skip-client-san-verification" } else { "" };
        let line = format!(
            "--listen-peer-urls https://{peer} --initial-advertise-peer-urls https://{peer} --election-timeout 100 \
             --listen-client-urls http://{client} --peer-cert-file own/peer.crt --peer-key-file own/peer.key \
             --peer-trusted-ca-file ca.crt {flag}"
        );
        let member = machine.start("one", &line);
        member.client(client).await.call("kv/put", put("a", "1")).await;
        for dir in ["here", "named"] {
            assert_eq!(get(&machine, peer, dir, "60s"), Ok("1".to_owned()), "{dir}");
        }
        if is_skipped {
            assert_eq!(get(&machine, peer, "far", "60s"), Ok("1".to_owned()));
        } else {
            let reason = "is not valid for its address 127.0.0.1";
            let refusal = get(&machine, peer, "far", "60s").expect_err("it comes from another host");
            assert!(refusal.contains(reason), "{refusal}");
            member.logs(reason).await;
        }
    }
}
