//! Tests of `quorate etcd` with the flags, variables and files by which etcd is started.

use std::fs::{self, File};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use common::namespaces::Namespaces;
use common::skip::skip_without;
use common::wait::{wait_for, wait_until, with_details};
use common::{Cluster, Reserved};
use quorate::logic::ids::NodeId;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::RANGE;
use super::client::{Etcd, frame, number, put, range, with};

/// The working directory of members, with a link named `etcd`.
pub(super) struct Machine(TempDir);

/// A process, which is killed when this is dropped.
pub(super) struct Member {
    child: Child,
    log: PathBuf,
}

impl Machine {
    pub(super) fn new() -> Machine {
        let machine = Machine(tempfile::tempdir().expect("a directory"));
        std::os::unix::fs::symlink(common::binary(), machine.path("etcd")).expect("a link");
        machine.write("small.toml", "[storage]\nsegment_bytes = \"4MiB\"\n");
        machine
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(super) fn write(&self, name: &str, contents: impl AsRef<[u8]>) {
        fs::write(self.path(name), contents).expect("written");
    }

    /// Adds the words of a line to a command that runs `etcd`. Those that begin with a capital are variables.
    fn complete(&self, mut command: Command, line: &str) -> Command {
        command.current_dir(self.0.path()).env("QUORATE_ETCD_SETTINGS", "small.toml").stdin(Stdio::null());
        command.env_remove("QUORATE_LOG");
        for word in line.split_whitespace() {
            match word.split_once('=').filter(|_| word.starts_with(char::is_uppercase)) {
                Some((name, value)) => command.env(name, value),
                None => command.arg(word),
            };
        }
        command
    }

    fn spawn(&self, command: Command, name: &str, line: &str) -> Member {
        let log = self.path(&format!("{name}.log"));
        let mut command = self.complete(command, line);
        Member { child: command.stderr(File::create(&log).expect("a log")).spawn().expect("it starts"), log }
    }

    pub(super) fn start(&self, name: &str, line: &str) -> Member {
        self.spawn(Command::new(self.path("etcd")), name, line)
    }

    fn run(&self, line: &str) -> (Option<i32>, String, String) {
        common::run(&mut self.complete(Command::new(self.path("etcd")), line))
    }

    /// Checks that a member does not start, says why, and creates no file.
    pub(super) fn refuses(&self, line: &str, expected: &str) {
        let files = || fs::read_dir(self.0.path()).expect("a directory").count();
        let before = files();
        let (code, _, error) = self.run(line);
        assert!(code == Some(2) && error.contains(expected), "{line}: {code:?}, {error}");
        assert_eq!(files(), before, "{line}");
    }
}

impl Member {
    pub(super) fn log(&self) -> String {
        fs::read_to_string(&self.log).expect("a log")
    }

    pub(super) async fn logs(&self, text: &str) {
        wait_until(with_details(text, || self.log()), async || self.log().contains(text)).await;
    }

    /// Connects once the cluster serves.
    pub(super) async fn client(&self, address: &str) -> Etcd {
        let serves = async || {
            let etcd = Etcd::try_connect(address, None).await.ok()?;
            etcd.try_call("kv/range", range("any", "")).await.ok().map(|_| etcd)
        };
        wait_for(with_details(address, || self.log()), serves).await
    }

    pub(super) async fn exit_code(&mut self) -> Option<i32> {
        wait_for("the exit", async || self.child.try_wait().expect("a child")).await.code()
    }

    async fn stop(mut self) {
        assert!(common::signal(self.child.id(), libc::SIGTERM));
        assert_eq!(self.exit_code().await, Some(0), "{}", self.log());
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the name, the peer URLs and the client URLs of each member.
async fn members(etcd: &Etcd) -> Value {
    let list = etcd.call("cluster/member/list", json!({})).await;
    let brief = |member: &Value| json!([member["name"], member["peerURLs"], member["clientURLs"]]);
    let mut all: Vec<Value> = list["members"].as_array().expect("a list").iter().map(brief).collect();
    all.sort_by_key(Value::to_string);
    all.into()
}

/// Sends a request of HTTP/1, and returns the response.
async fn http(address: &str, request: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    let request = format!("{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("sent");
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response).await;
    String::from_utf8_lossy(&response).into_owned()
}

fn notification(socket: &UnixDatagram) -> Option<String> {
    socket.set_nonblocking(true).expect("a socket");
    let mut bytes = [0; 64];
    let next =
        || socket.recv(&mut bytes).ok().map(|length| String::from_utf8_lossy(&bytes[..length]).into_owned());
    // A test that systemd has started, as in some terminals, also gets these.
    std::iter::from_fn(next).find(|text| !text.starts_with("STATUS=") && !text.starts_with("EXTEND_TIMEOUT"))
}

async fn is_ready(socket: &UnixDatagram) {
    assert_eq!(wait_for("the notification", async || notification(socket)).await, "READY=1");
}

#[test]
fn what_cannot_be_honoured_is_refused_by_name() {
    let machine = Machine::new();
    for line in ["--version", "-name a -version"] {
        let (code, out, _) = machine.run(line);
        assert!(code == Some(0) && out.starts_with("etcd Version: 3."), "{out}");
    }
    for line in ["--help", "-help", "--name a -h"] {
        let (code, out, _) = machine.run(line);
        assert!(code == Some(0) && out.contains("--listen-client-urls"), "{out}");
    }
    // The log cannot be opened, so no mistake in these checks starts a member.
    let long_name = format!("--name {}", "n".repeat(256));
    for (line, expected) in [
        ("--listen-client-url http://localhost:1", "--listen-client-url; did you mean --listen-client-urls?"),
        ("--data_dir=d", "did you mean --data-dir?"),
        ("--experimental-name=a", "unknown flag --experimental-name"),
        ("--client-cert-auth true", "\"true\" is not a flag"),
        ("--client-cert-auth=maybe", "--client-cert-auth: \"maybe\" is neither"),
        ("--name", "--name needs a value"),
        ("--name a ETCD_NAME=b", "--name and ETCD_NAME are both set"),
        ("--force-new-cluster=soon", "--force-new-cluster: \"soon\" is neither"),
        ("--listen-client-urls http://127.0.0.1:65536", "a port from 0 to 65535"),
        ("ETCD_DISCOVERY_SRV=example.invalid", "ETCD_DISCOVERY_SRV is not supported"),
        ("--enable-grpc-gateway=never", "--enable-grpc-gateway: \"never\" is neither"),
        ("--host-whitelist ,", "--host-whitelist: it allows no name"),
        ("--auth-token=", "--auth-token: with an empty value"),
        (
            "ETCD_AUTH_TOKEN=jwt,pub-key=k,sign-method=RS256",
            "ETCD_AUTH_TOKEN: with an empty value, or `jwt` without",
        ),
        ("QUORATE_ETCD_VERSION=3.6", "QUORATE_ETCD_VERSION: must be three numbers"),
        ("--proxy on", "--proxy is not supported"),
        ("--listen-peer-urls unix://socket:0", "--listen-peer-urls: \"unix://socket:0\" is a Unix socket"),
        (
            "ETCD_LISTEN_PEER_URLS=localhost:2380",
            "ETCD_LISTEN_PEER_URLS: \"localhost:2380\" must begin with http",
        ),
        ("--listen-client-urls http://localhost:1,https://127.0.0.1:1", "need different ports"),
        ("--listen-client-urls https://localhost:1", "needs --cert-file and --key-file, or --auto-tls"),
        (
            "--listen-client-urls https://localhost:1 --auto-tls --client-cert-auth",
            "--client-cert-auth: --auto-tls",
        ),
        (
            "--listen-client-urls https://localhost:1 --cert-file c --key-file k --client-cert-auth",
            "--client-cert-auth: it also needs --trusted-ca-file",
        ),
        ("--initial-cluster a=http://localhost:1", "it has no member \"default\"; set --name to one of a"),
        ("--initial-cluster default=http://localhost:1,b=http://localhost:1", "twice"),
        ("--initial-cluster default=http://localhost:1,b=https://localhost:2", "the same scheme"),
        ("--initial-cluster-state old", "--initial-cluster-state: \"old\" is not one of new, existing"),
        ("--quota-backend-bytes 8GB", "--quota-backend-bytes: \"8GB\" is not a whole number"),
        ("--auto-compaction-retention soon", "--auto-compaction-retention: \"soon\" is not a duration"),
        ("--tls-min-version TLS1.1", "--tls-min-version: \"TLS1.1\""),
        ("--cipher-suites TLS_FAST", "--cipher-suites: \"TLS_FAST\" is unknown"),
        (
            "--cipher-suites TLS_RSA_WITH_AES_128_CBC_SHA --tls-max-version TLS1.2",
            "none of them is supported",
        ),
        (&long_name, "--name: must have at most 255 bytes"),
    ] {
        machine.refuses(&format!("--data-dir d --log-outputs missing/log {line}"), expected);
    }
}

#[tokio::test]
async fn sighup_reads_the_log_level_from_the_file() {
    let (machine, reserved) = (Machine::new(), Reserved::addresses(2));
    let [peer, client] = &reserved.addresses[..] else { unreachable!() };
    let urls = format!(
        "listen-peer-urls: http://{peer}\ninitial-advertise-peer-urls: http://{peer}\n\
         listen-client-urls: http://{client}\nadvertise-client-urls: http://{client}\n"
    );
    machine.write("etcd.yml", format!("{urls}log-level: warn\n"));
    let member = machine.start("a", "--config-file etcd.yml");
    member.client(client).await;
    machine.write("etcd.yml", format!("{urls}log-level: info\nmax-txn-ops: 7\nsnapshot-count: 5\n"));
    machine.write("small.toml", "storage.segment_bytes = '8MiB'");
    assert!(common::signal(member.child.id(), libc::SIGHUP));
    member.logs("need a restart settings=\"max-txn-ops, storage.segment_bytes\"").await;
    member.logs("configuration reloaded").await;
    member.stop().await;
}

#[test]
fn a_damaged_file_is_refused() {
    let machine = Machine::new();
    let doubled = |level| format!("a{level}: &a{level} [*a{0}, *a{0}]\n", level - 1);
    let exploding: String = ["a0: &a0 x\n".to_owned()].into_iter().chain((1..60).map(doubled)).collect();
    let deep = format!("name: {}", "[".repeat(100_000));
    for (text, expected) in [
        ("", "it has no settings"),
        ("# The name of the mem", "it has no settings"),
        ("name: a\ndata-d", "malformed YAML"),
        ("name: a\ndata-dir: '/var/li", "line 2: malformed YAML"),
        ("name: a\ncipher-suites: [A,", "malformed YAML"),
        ("name: a\n\0\0\0\0", "line 2: it has a control character"),
        ("name: a\nclient-transport-security: yes", "client-transport-security (etcd.yml, line 2): expected"),
        ("name:\n  first: a", "name (etcd.yml, line 1): expected a value"),
        ("name: &a [*a]", "within its own anchor"),
        ("name: a\nproxy: readonly", "proxy (etcd.yml, line 2) is not supported"),
        ("discovery-config:\n  client:\n    endpoints: [a]", "endpoints (etcd.yml, line 3) is not supported"),
        ("discovery-config:\n  endpoints: [a]", "endpoints (etcd.yml, line 2) is not supported"),
        ("name: a\n---\n---\nhost-whitelist: a", "line 3: a second document begins"),
        ("name: a\n...\nhost-whitelist: a", "a second document begins"),
        ("name: a\n---\ndata-dir: '/var/li", "malformed YAML"),
        ("auth-token: ''", "auth-token (etcd.yml, line 1): with an empty value"),
        ("HostWhitelist:\n  a: {}", "hostwhitelist (etcd.yml, line 1) is not supported"),
        ("PeerTLSInfo:\n  AllowedCN: a", "use the keys of peer-transport-security"),
        (&exploding, "with its aliases, it is larger than 1 MiB"),
        (&deep, "line 1"),
    ] {
        machine.write("etcd.yml", text);
        machine.refuses("--config-file etcd.yml", expected);
    }
    machine.refuses("ETCD_CONFIG_FILE=/dev/zero", "it is larger than 1 MiB");
    machine.refuses("--config-file missing.yml", "missing.yml: cannot be read");
}

#[tokio::test]
async fn a_file_starts_a_member_with_all_its_ports_limits_and_compaction() {
    let (machine, reserved) = (Machine::new(), Reserved::addresses(6));
    let [peer, other_peer, first, second, for_http, metrics] = &reserved.addresses[..] else {
        unreachable!()
    };
    let by_name = first.replace("127.0.0.1", "localhost");
    let text = format!(
        "# Saved on Windows.
---
name: 'one'
wal-dir:
listen-peer-urls: http://{peer},http://{other_peer}
initial-advertise-peer-urls: http://{peer}
listen-client-urls: http://{first},http://{by_name}, http://{second}
listen-client-http-urls: http://{for_http}
advertise-client-urls: http://{by_name}
listen-metrics-urls: http://{metrics}
quota-backend-bytes: 8.388608e+07
max-request-bytes: 104857600
max-txn-ops: 2
auto-compaction-retention: \"500ms\"
snapshot-count: 10000
proxy: 'off'
log-outputs: [stderr, own.log]
log-levle: debug
enable-log-rotation: true
client-transport-security: &security
  cert-file: ~
  auto-tls: false
peer-transport-security:
  <<: *security
auth-token:
---
"
    );
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    machine.write("etcd.yml", text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>());
    let member = machine.start("one", "--config-file=etcd.yml --name unused ETCD_DATA_DIR=unused");
    let etcd = member.client(first).await;
    assert!(machine.path("one.etcd/quorate").is_dir());
    assert_eq!(
        members(&etcd).await,
        json!([["one", [format!("http://{peer}")], [format!("http://{by_name}")]]])
    );
    for note in [
        "enable-log-rotation (etcd.yml, line 19) is ignored: Quorate does not rotate its log",
        "only etcd.yml counts, and not --name, ETCD_DATA_DIR",
        "log-levle (etcd.yml, line 18) is ignored, as in etcd; did you mean log-level?",
        "max-request-bytes (etcd.yml, line 12) is out of the range of etcd.max_request_bytes, which is set to 8388608",
        "ignores them: proxy (etcd.yml, line 16), snapshot-count (etcd.yml, line 15)",
    ] {
        member.logs(note).await;
    }
    assert!(fs::read_to_string(machine.path("own.log")).expect("a log").contains("only etcd.yml counts"));

    let large = etcd.call("kv/put", put("a", &"x".repeat(1_700_000))).await;
    let past =
        with(range("a", ""), json!({"revision": number(&large["header"]["revision"]), "keys_only": true}));
    for address in [second, for_http] {
        member.client(address).await.call("kv/put", put("a", "1")).await;
    }
    let is_compacted =
        async || etcd.try_call("kv/range", &past).await.is_err_and(|error| error.contains("compacted"));
    wait_until("the compaction", is_compacted).await;
    let three = json!({"success": (["a", "b", "c"].map(|key| json!({"request_put": put(key, "")})))});
    assert!(etcd.try_call("kv/txn", three).await.is_err_and(|error| error.contains("too many operations")));
    assert_eq!(number(&etcd.call("maintenance/status", json!({})).await["dbSizeQuota"]), 80 << 20);
    assert_eq!(
        common::run(&mut common::quorate(std::slice::from_ref(other_peer), &["get", "a"])).1.trim(),
        "1"
    );

    for (request, status) in [
        ("GET /livez", 200),
        ("GET /readyz?verbose", 200),
        ("GET /health", 200),
        ("GET /metrics", 200),
        ("GET /version", 404),
        ("POST /v3/maintenance/status", 404),
    ] {
        let response = http(metrics, request).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{request}: {response}");
    }
    http(peer, "GET /raft/stream/message/8e9e05c52164694d").await;
    member.logs("stop all members, swap the program").await;
    member.stop().await;
}

#[tokio::test]
async fn flags_variables_and_files_restrict_hosts_and_protocols() {
    let machine = Machine::new();
    let reserved = Reserved::addresses(4);
    let [peer, client, for_http, metrics] = &reserved.addresses[..] else { unreachable!() };
    let status = async |address: &str, request: &str, headers: &str| {
        let mut stream = TcpStream::connect(address).await.expect("it listens");
        stream.write_all(format!("{request} HTTP/1.0\r\n{headers}\r\n").as_bytes()).await.expect("sent");
        let mut start = [0; 12];
        stream.read_exact(&mut start).await.expect("a response");
        String::from_utf8_lossy(&start[9..]).parse::<u16>().expect("a status")
    };
    for (form, has_json) in [("flags", true), ("flags", false), ("variables", false), ("file", false)] {
        let settings = [
            ("listen-peer-urls", format!("http://{peer}")),
            ("initial-advertise-peer-urls", format!("http://{peer}")),
            ("listen-client-urls", format!("http://{}", client.replace("127.0.0.1", "localhost"))),
            ("listen-client-http-urls", format!("http://{for_http}")),
            ("listen-metrics-urls", format!("http://{metrics}")),
            ("election-timeout", "100".to_owned()),
            ("host-whitelist", "db.test,::1".to_owned()),
            ("enable-grpc-gateway", has_json.to_string()),
        ];
        machine
            .write("etcd.yml", settings.clone().map(|(flag, value)| format!("{flag}: {value}\n")).concat());
        let words = settings.map(|(flag, value)| match form {
            "flags" => format!("--{flag}={value}"),
            "variables" => format!("ETCD_{}={value}", flag.to_uppercase().replace('-', "_")),
            _ => "--config-file=etcd.yml".to_owned(),
        });
        let member = machine.start("one", &words.join(" "));
        member.logs("node is up").await;
        // This client names the host `localhost`.
        let grpc = async |address| Etcd::connect(address).await.grpc(RANGE, frame(b"\x0a\x01k")).await;
        wait_until("gRPC is served", async || grpc(client).await.is_ok()).await;
        assert!(grpc(for_http).await.is_err_and(|(_, message)| message.contains("serves no gRPC")));
        let in_json = Etcd::connect(client).await.post("/v3/lease/leases", "").await.expect("a response");
        assert_eq!(in_json.status(), 421);
        let of_call = if has_json { 200 } else { 404 };
        for address in [client, for_http] {
            for (request, headers, expected) in [
                ("POST /v3/lease/leases", "Host: db.test:2379\r\n", of_call),
                ("POST /v3beta/lease/leases", "Host: [::1]:2379\r\n", of_call),
                ("GET /health", "Host: [::1]\r\n", 200),
                ("GET /version", "Host: db.test\r\n", 200),
                ("POST /v3/lease/leases", "Host: db.test.other.test\r\n", 421),
                ("POST /v3/lease/leases", "", 421),
                ("GET /metrics", "Host: other.test\r\n", 421),
                ("GET http://other.test/health", "Host: db.test\r\n", 421),
                (
                    "POST /etcdserverpb.KV/Range",
                    "Host: other.test\r\nContent-Type: application/grpc\r\n",
                    421,
                ),
            ] {
                assert_eq!(status(address, request, headers).await, expected, "{form}: {request} {headers}");
            }
        }
        assert_eq!(status(metrics, "GET /health", "Host: other.test\r\n").await, 200);
        assert!(!member.log().contains("ignores them"), "{}", member.log());
    }
}

#[tokio::test]
async fn a_member_that_dials_etcd_says_what_to_do() {
    let (machine, reserved) = (Machine::new(), Reserved::addresses(2));
    let [peer, client] = &reserved.addresses[..] else { unreachable!() };
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let other = listener.local_addr().expect("bound");
    // Like Go, it answers only at the end of a line, or of the stream.
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read_to_end(&mut Vec::new()).await;
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        }
    });
    machine.write("small.toml", "storage.segment_bytes = 4194304\nnet.handshake_timeout_ms = 100\n");
    let line = format!(
        "--name a --listen-peer-urls http://{peer} --listen-client-urls http://{client} \
         --initial-cluster a=http://{peer},b=http://{other}"
    );
    let member = machine.start("a", &line);
    member.logs("stop all members, swap the program").await;
    member.stop().await;
}

#[tokio::test]
async fn a_native_node_has_the_same_listeners_and_notifies_its_manager() {
    let reserved = Reserved::addresses(3);
    let [first, second, metrics] = &reserved.addresses[..] else { unreachable!() };
    let name = format!("quorate-{first}");
    let socket =
        UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).expect("a name")).expect("bound");
    let extra = format!(
        "[etcd]\nlisten_urls = [\"http://{first}\", \"http://{second}\"]\nmetrics_urls = [\"http://{metrics}\"]\n"
    );
    let _cluster = Cluster::start_with(1, &extra, |command| {
        command.env("NOTIFY_SOCKET", format!("@{name}"));
    });
    is_ready(&socket).await;
    assert!(http(metrics, "GET /readyz").await.ends_with("ok\n"));
    assert_eq!(members(&Etcd::connect(second).await).await[0][2], json!([format!("http://{first}")]));
}

#[test]
fn the_listeners_of_a_native_node_are_checked() {
    let machine = Machine::new();
    for (settings, expected) in [
        ("listen_urls = ['localhost:1']", "etcd.listen_urls[0] (line 3): must be a URL"),
        ("listen_urls = 'http://localhost:1'", "expected an array, found"),
        ("listen_urls = ['https://localhost:1']", "also needs etcd.certificate"),
        (
            "listen_urls = ['http://localhost:1']\naddress = 'localhost:2'",
            "cannot be combined with etcd.address",
        ),
        ("listen_urls = ['http://localhost:1', 'http://0.0.0.0:2']", "on 0.0.0.0:2 without TLS"),
        ("metrics_urls = ['http://localhost:1']", "also needs etcd.address"),
        (
            "metrics_urls = ['http://localhost:1']\naddress = 'localhost:1'",
            "the address of another of its ports",
        ),
        ("keep_history_ms = '1h'\nkeep_revisions = 9", "cannot be combined with etcd.keep_history_ms"),
    ] {
        machine.write("node.toml", format!("cluster.join = ['localhost:9']\n[etcd]\n{settings}\n"));
        let (_, _, error) =
            common::run(common::quorate(&[], &["config", "check"]).arg(machine.path("node.toml")));
        assert!(error.contains(expected), "{settings}: {error}");
    }
}

#[tokio::test]
async fn the_settings_of_debian_and_of_apisix_start_a_member() {
    let _namespaces = match Namespaces::enter(2) {
        Ok(namespaces) => namespaces,
        Err(missing) => return skip_without(&missing),
    };
    let machine = Machine::new();
    let socket = UnixDatagram::bind(machine.path("notify")).expect("bound");
    let debian = "ETCD_NAME=db1 ETCD_DATA_DIR=var/lib/etcd/default DAEMON_ARGS= NOTIFY_SOCKET=notify";
    for key in ["a", "b"] {
        let member = machine.start("debian", debian);
        is_ready(&socket).await;
        let etcd = Etcd::try_connect("127.0.0.1:2379", None).await.expect("it listens");
        etcd.call("kv/put", put(key, "")).await;
        assert_eq!(etcd.keys(range("a", "")).await, ["a"]);
        assert_eq!(
            members(&etcd).await,
            json!([["db1", ["http://localhost:2380"], ["http://localhost:2379"]]])
        );
        assert!(!member.log().contains("without TLS"));
        member.stop().await;
    }

    let apisix = "ETCD_ENABLE_V2=true ALLOW_NONE_AUTHENTICATION=yes ETCD_ADVERTISE_CLIENT_URLS=http://etcd:2379 \
                  ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379";
    let member = machine.start("apisix", apisix);
    let etcd = member.client("10.77.1.1:2379").await;
    assert_eq!(members(&etcd).await, json!([["default", ["http://localhost:2380"], ["http://etcd:2379"]]]));
    assert!(machine.path("default.etcd/quorate").is_dir());
    member.logs("ETCD_ENABLE_V2 is ignored: Quorate has no v2 API").await;
    assert_eq!(member.log().matches("without TLS").count(), 1);
}

/// Returns a command that runs `etcd` in the network of a node, with the names in the file `hosts`.
fn in_container(namespaces: &Namespaces, node: u64, etcd: &Path) -> Command {
    let mut command = namespaces.command(NodeId(node), "unshare");
    command.args(["--mount", "sh", "-c", "mount --bind hosts /etc/hosts && exec \"$@\"", "sh"]).arg(etcd);
    command
}

#[tokio::test]
async fn the_settings_of_patroni_start_a_cluster_as_soon_as_a_majority_runs() {
    let namespaces = match Namespaces::enter(3) {
        Ok(namespaces) => namespaces,
        Err(missing) => return skip_without(&missing),
    };
    let machine = Machine::new();
    machine.write("hosts", "127.0.0.1 localhost\n10.77.1.2 etcd1\n10.77.2.2 etcd2\n10.77.3.2 etcd3\n");
    let socket = UnixDatagram::bind(machine.path("notify3")).expect("bound");
    let start = |n: u64, more: &str| {
        let line = format!(
            "ETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380 ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 \
             ETCD_INITIAL_CLUSTER=etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380 \
             ETCD_INITIAL_CLUSTER_STATE=new ETCD_INITIAL_CLUSTER_TOKEN=tutorial ETCD_UNSUPPORTED_ARCH=arm64 \
             --name etcd{n} --initial-advertise-peer-urls http://etcd{n}:2380 {more}"
        );
        machine.spawn(in_container(&namespaces, n, &machine.path("etcd")), &format!("etcd{n}"), &line)
    };
    let third = start(3, "NOTIFY_SOCKET=notify3");
    third.logs("node is up").await;
    assert_eq!(notification(&socket), None, "it has no majority");
    let second = start(2, "");
    is_ready(&socket).await;
    second.client("10.77.2.2:2379").await.call("kv/put", put("a", "")).await;

    let first = start(1, "");
    let etcd = first.client("10.77.1.2:2379").await;
    assert_eq!(etcd.keys(range("a", "")).await, ["a"]);
    let member =
        |n| json!([format!("etcd{n}"), [format!("http://etcd{n}:2380")], [format!("http://etcd{n}:2379")]]);
    wait_until("all members have told their URLs", async || {
        members(&etcd).await == json!(([1, 2, 3].map(member)))
    })
    .await;
    // Like etcd, a member that has data ignores the flags for the first start.
    second.stop().await;
    let second = start(2, "ETCD_INITIAL_CLUSTER=outdated --discovery-srv example.invalid");
    second.client("10.77.2.2:2379").await.call("kv/put", put("b", "")).await;
}
