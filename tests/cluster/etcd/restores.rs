//! Clusters that start closed, and the snapshots of several ports.

use common::wait::wait_until;
use common::{Cluster, project_file};

use super::Port;
use super::client::{Etcd, put, range};
use super::import::{snapshot, succeed, text};
use super::ports::two_ports;

const START_CLOSED: &str = "[restore]\nstart_closed = true\n";

#[tokio::test]
async fn a_closed_cluster_serves_each_port_once_its_snapshot_is_restored() {
    let dir = tempfile::tempdir().expect("a directory");
    let files = ["main", "events"].map(|name| dir.path().join(name));
    let old_ports = [Port::reserve(), Port::reserve()];
    let _old = Cluster::start_sharded(4, &[1], &two_ports(&old_ports[0], &old_ports[1])).await;
    for (port, file) in old_ports.iter().zip(&files) {
        let etcd = Etcd::connect(&port.of(1)).await;
        etcd.call("kv/put", put(text(file), "")).await;
        std::fs::write(file, snapshot(&etcd).await.expect("saved")).expect("written");
    }

    let ports = [Port::reserve(), Port::reserve()];
    let config = format!("{START_CLOSED}{}", two_ports(&ports[0], &ports[1]));
    let new = Cluster::launch(4, &[1], &config, |_| {});
    for ((port, file), name) in ports.iter().zip(&files).zip(["{main}k", "{events}k"]) {
        for args in [&["put", name, "early"][..], &["get", name]] {
            let is_refused = async || {
                let (code, _, stderr) = new.run(&[args, &["--timeout", "200ms"]].concat());
                assert!(matches!(code, Some(3 | 4)), "{stderr}");
                stderr.contains("quorate import --cancel")
            };
            wait_until("the shard says that it is closed", is_refused).await;
        }
        let restored = succeed(&new, &["restore", text(file)]);
        assert!(restored["warnings"][0].to_string().contains("still closed"), "{restored}");
        assert_eq!(Etcd::connect(&port.of(1)).await.keys(range("\0", "\0")).await, [text(file)]);
    }
    let (code, _, stderr) = new.run(&["restore", text(&files[0]), "--timeout", "60s"]);
    assert!(code == Some(1) && stderr.contains("already has data"), "{stderr}");
    assert_eq!(succeed(&new, &["import", "--cancel"])["shards"].as_array().map(Vec::len), Some(2));
    assert_eq!(succeed(&new, &["range", "--count"])["count"], 2);
}

#[test]
fn a_backup_without_revisions_opens_a_cluster_that_has_started_closed() {
    let cluster = Cluster::start(1, START_CLOSED);
    let file = project_file("tests/cluster/format-1.backup");
    assert_eq!(succeed(&cluster, &["restore", text(&file)])["keys"], 3);
    assert_eq!(succeed(&cluster, &["range", "--count"])["count"], 3);
}
