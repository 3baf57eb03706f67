//! Nodes whose addresses are not simply those of their machines: address translation, names, and a late network.

use std::fs::{self, OpenOptions};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use common::namespaces::Namespaces;
use common::skip::skip_without;
use common::{Certificates, Reserved, binary, tail};
use quorate::logic::ids::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Runs a node with its own `/etc/hosts`, the file `$0`, and without name servers.
const WITH_HOSTS: &str =
    r#"mount --bind "$0" /etc/hosts && mount --bind "$0.conf" /etc/nsswitch.conf && exec "$@""#;

/// Nodes with certificates, each in its own network namespace.
struct Site {
    nodes: Vec<Child>,
    namespaces: Namespaces,
    certificates: Certificates,
    dir: tempfile::TempDir,
}

impl Site {
    /// Runs a test on a thread that is in the namespace of the router.
    fn run(machines: usize, test: impl FnOnce(&mut Site) + Send + 'static) {
        let test = move || {
            let namespaces = match Namespaces::enter(machines) {
                Ok(namespaces) => namespaces,
                Err(why) => return skip_without(&format!("network namespaces ({why})")),
            };
            let dir = tempfile::tempdir().expect("a directory");
            test(&mut Site { nodes: Vec::new(), namespaces, certificates: Certificates::create(), dir });
        };
        if let Err(panic) = std::thread::spawn(test).join() {
            std::panic::resume_unwind(panic);
        }
    }

    fn configure(&self, addresses: &[impl AsRef<str>], extra: &str) {
        let mut text = format!("{extra}\n{}[storage]\nsegment_bytes = 1048576\n", self.certificates.config());
        text += common::STEADY_LEADER;
        for (id, address) in (1..).zip(addresses) {
            text += &format!("[[cluster.nodes]]\nid = {id}\naddress = {:?}\n", address.as_ref());
        }
        fs::write(self.dir.path().join("cluster.toml"), text).expect("written");
    }

    /// Replaces the `/etc/hosts` of a machine.
    fn set_hosts(&self, machine: u64, hosts: &str) {
        let path = self.dir.path().join(format!("hosts-{machine}"));
        fs::write(path.with_extension("conf"), "hosts: files\n").expect("written");
        fs::write(path, hosts).expect("written");
    }

    /// Runs `quorate node` on a machine.
    fn start(&mut self, machine: u64, hosts: &str, args: &str) {
        self.set_hosts(machine, hosts);
        let log = OpenOptions::new().create(true).append(true).open(self.dir.path().join("log"));
        let mut command = self.namespaces.command(NodeId(machine), "unshare");
        command.args(["--mount", "sh", "-c", WITH_HOSTS, &format!("hosts-{machine}")]).arg(binary());
        command.args(["node", "--config", "cluster.toml"]).args(args.split(' ')).current_dir(self.dir.path());
        self.nodes.push(command.stdin(Stdio::null()).stderr(log.expect("a log")).spawn().expect("it starts"));
    }

    /// Runs a client outside, and returns its output.
    fn client(&self, endpoint: &str, args: &[&str]) -> Option<String> {
        let mut command = common::quorate(&[endpoint.to_owned()], args);
        let (code, stdout, _) = common::run(command.env("QUORATE_CERTIFICATES", self.certificates.node()));
        (code == Some(0)).then_some(stdout)
    }

    /// Returns whether a node serves its metrics, for which it connects to itself.
    fn has_metrics(&self, address: &str) -> bool {
        let mut response = Vec::new();
        let get = async {
            let mut stream = self.certificates.transport(&self.certificates.node()).dial(address).await?;
            stream.writer.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
            stream.writer.flush().await?;
            stream.reader.read_to_end(&mut response).await
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        // After an error, the response is incomplete.
        let _ = runtime.block_on(get);
        String::from_utf8_lossy(&response).contains("quorate_uptime_seconds")
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    fn wait_until(&self, what: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(90);
        while !condition() {
            assert!(Instant::now() < deadline, "timed out waiting for {what}\n{}", tail(&self.log(), 40));
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

#[test]
fn nodes_behind_address_translation_serve_a_client_outside() {
    Site::run(4, |site| {
        let public = match site.namespaces.translate() {
            Ok(addresses) => addresses,
            Err(why) => return skip_without(&format!("nftables ({why})")),
        };
        let extra =
            "listen.address = '0.0.0.0:7100'\nhttp.address = '0.0.0.0:7200'\nmapreduce.enabled = true";
        site.configure(&public[..3], extra);
        for id in 1..=3 {
            site.start(id, "", &format!("--id {id}"));
        }
        site.wait_until("a healthy cluster", || site.client(&public[0], &["status"]).is_some());
        let private = site.namespaces.addresses()[0].parse().expect("an address");
        std::net::TcpStream::connect_timeout(&private, Duration::from_millis(200)).expect_err("it is hidden");
        for endpoint in &public[..3] {
            site.wait_until("the metrics", || site.has_metrics(&endpoint.replace(":71", ":72")));
            site.client(endpoint, &["append", "k", "x", "--timeout", "60s"])
                .expect("the client finds the leader");
        }

        // The workers reach the coordinator and fetch map output, each also from its own node.
        let (input, output) = (site.dir.path().join("input"), site.dir.path().join("output"));
        fs::write(&input, "a\nb\nc\n".repeat(6)).expect("written");
        let job = format!(
            "mr run wc --cluster --timeout 60s --lines-per-task 2 -r 6 -i {} -o {}",
            input.display(),
            output.display()
        );
        let done = site.client(&public[0], &job.split(' ').collect::<Vec<_>>());
        assert!(done.is_some() && output.join("_SUCCESS").exists(), "{}", tail(&site.log(), 40));

        site.start(4, "", &format!("--join {} --address {} --data joined --replace 1", public[1], public[3]));
        let stale = ["get", "k", "--consistency", "stale"];
        site.wait_until("the replacement", || {
            site.client(&public[3], &["node", "list"]).is_some_and(|list| !list.contains(&public[0]))
                && site.client(&public[3], &stale).is_some_and(|value| value == "xxx")
        });
    });
}

#[test]
fn a_cluster_forms_although_names_and_addresses_are_late_or_stand_for_loopback() {
    Site::run(3, |site| {
        let hosts = "10.77.1.2 db1\n10.77.2.2 db2\n10.77.3.3 db3\n";
        site.configure(&["db1:7100", "db2:7100", "db3:7100"], "");
        // As on Debian, and with an outdated address of db2.
        site.start(1, "127.0.1.1 db1\n10.77.2.99 db2\n", "--id 1");
        // No name resolves yet.
        site.start(2, "", "--id 2");
        // The machine does not have its address yet.
        site.start(3, hosts, "--id 3");
        site.wait_until("the start of all nodes", || {
            let log = site.log();
            ["node is up", "cannot listen on db2:7100", "cannot listen on db3:7100"]
                .iter()
                .all(|line| log.contains(line))
        });
        site.set_hosts(1, &hosts.replace("10.77.1.2", "127.0.1.1"));
        site.set_hosts(2, hosts);
        let added = site
            .namespaces
            .command(NodeId(3), "ip")
            .args("address add 10.77.3.3/24 dev eth0".split(' '))
            .status();
        assert!(added.expect("ip runs").success());
        // The cluster is created only if all nodes reach each other.
        site.wait_until("a write", || {
            let mut client = site.namespaces.command(NodeId(2), "unshare");
            client
                .args(["--mount", "sh", "-c", WITH_HOSTS, "hosts-2"])
                .arg(binary())
                .current_dir(site.dir.path());
            common::run(client.args(["put", "k", "v", "--config", "cluster.toml"])).0 == Some(0)
        });
    });
}

#[test]
fn the_address_to_listen_on_is_checked_before_a_node_starts_or_joins() {
    let (dir, reserved) = (tempfile::tempdir().expect("a directory"), Reserved::addresses(2));
    let [own, cluster] = [&reserved.addresses[0], &reserved.addresses[1]];
    fs::write(dir.path().join("one.toml"), format!("[[cluster.nodes]]\nid = 1\naddress = {own:?}\n"))
        .expect("written");
    for (args, problem) in [
        ("--config one.toml --listen 203.0.113.1:7100".to_owned(), "refusing to listen on 203.0.113.1:7100"),
        (
            format!("--join {cluster} --address {own} --listen 203.0.113.1:7100"),
            "refusing to listen on 203.0.113.1:7100",
        ),
        (format!("--join {cluster} --listen {own}"), "--address HOST:PORT"),
        ("--config one.toml --listen 7100".to_owned(), "has no port"),
    ] {
        let mut command = Command::new(binary());
        command.args(["node", "--data", "data"]).args(args.split(' ')).current_dir(dir.path());
        let (code, _, stderr) = common::run(&mut command);
        assert!(code == Some(2) && stderr.contains(problem), "{args}: {code:?} {stderr}");
    }
}
