//! Copies and restores into a cluster with more shards, with locks, leases, users and a port.

use std::time::Duration;

use quorate::Error;
use quorate::client::Lifetime;
use serde_json::json;

use super::Port;
use super::client::{Etcd, put, range, with};
use super::import::{run, succeed, text};
use crate::common::Cluster;
use crate::common::wait::wait_until;

const LONG: Duration = Duration::from_secs(600);
const PATIENT: [&str; 2] = ["--timeout", "60s"];
const NAMED: &str = "name = \"k8s\"\n[restore]\nstart_closed = true";

#[tokio::test]
async fn one_command_moves_keys_leases_locks_users_and_a_port_to_more_shards() {
    let ports = [Port::reserve(), Port::reserve()];
    let old = Cluster::start_sharded(1, &[1], &ports[0].config("")).await;
    let new = Cluster::launch(8, &[1], &ports[1].config(NAMED), |_| {});
    let (client, etcd) = (old.client().await.with_deadline(LONG), Etcd::connect(&ports[0].of(1)).await);
    for id in [7, 8] {
        etcd.call("lease/grant", json!({"ID": id, "TTL": 600})).await;
    }
    for key in ["/registry/a", "/registry/b"] {
        etcd.call("kv/put", with(put(key, ""), json!({"lease": 7}))).await;
    }
    let parted = client.grant_lease(LONG).await.expect("it is granted").id;
    for key in ["a", "b"] {
        client.put_for(key, "", Lifetime::Lease(parted)).await.expect("it is put");
    }
    client.put("plain", "value").await.expect("it is put");
    succeed(&old, &["user", "add", "ann", "--write", "plain"]);
    let guard = client.lock("job").with_ttl(LONG).acquire().await.expect("the lock is free");

    let reshard = ["reshard", "--to", &new.addresses[0]];
    let (code, _, stderr) = run(&old, &[&reshard[..], &PATIENT].concat());
    assert!(code == Some(1) && stderr.contains(&format!("{parted} with \"b\"")), "{stderr}");
    assert!(stderr.contains("the etcd port has no name"), "{stderr}");
    client.revoke_lease(parted).await.expect("a refusal leaves the cluster writable");

    let reshard = [&reshard[..], &["--port", "k8s", "--port-prefix", "/registry/"]].concat();
    assert_eq!(succeed(&old, &[&reshard[..], &["--check"]].concat())["keys"], 4);
    assert_eq!(succeed(&old, &["read-only"])["read_only"], false);
    assert_eq!(succeed(&old, &reshard)["keys"], 4);

    let moved = new.client().await.with_deadline(LONG);
    assert_eq!(moved.get("plain").await, client.get("plain").await);
    assert!(succeed(&new, &["user", "list"]).to_string().contains("ann"));
    let port = Etcd::connect(&ports[1].of(1)).await;
    assert_eq!(port.keys(range("\0", "\0")).await, ["/registry/a", "/registry/b"]);
    port.call("lease/revoke", json!({"ID": 8})).await;
    port.call("lease/revoke", json!({"ID": 7})).await;
    assert!(port.keys(range("\0", "\0")).await.is_empty());

    let holder = moved.lock_status("job").await.expect("it is read").holder.expect("the lock stays taken");
    assert_eq!(holder.token, guard.token());
    assert!(moved.lock("job").try_acquire().await.expect("the cluster answers").is_none());
    moved.revoke_lease(holder.lease).await.expect("it is revoked");
    assert!(moved.lock("job").acquire().await.expect("the lock is free").token() > guard.token());

    // A repetition must not bring back what clients of the new cluster have deleted.
    moved.delete("plain").await.expect("it is deleted");
    succeed(&old, &reshard);
    assert_eq!(moved.get("plain").await, Ok(None));

    let is_refused = async || {
        let refused = client.with_deadline(Duration::from_millis(300)).put("late", "").await;
        refused.expect_err("the cluster is read-only").to_string().contains("read-only")
    };
    wait_until("the old cluster says why it refuses", is_refused).await;
    // A status leaves out what a busy replica does not report in time.
    let is_shown = async || run(&old, &["status"]).1.contains("the cluster is read-only");
    wait_until("the status shows the switch", is_shown).await;
    assert_eq!(succeed(&old, &["read-only", "off"])["read_only"], false);
    client.put("late", "").await.expect("it is writable again");
    moved.put("new", "").await.expect("it is put");
    let (code, _, stderr) = run(&old, &[&reshard[..], &PATIENT].concat());
    assert!(code == Some(1) && stderr.contains("already has data"), "{stderr}");
}

#[tokio::test]
async fn a_restore_to_more_shards_keeps_the_holder_of_a_lock_and_warns_of_an_empty_port() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("saved");
    let old = Cluster::start_without_launcher(1, "").await;
    let client = old.client().await.with_deadline(LONG);
    client.put("key", "").await.expect("it is put");
    let guard = client.lock("job").with_ttl(LONG).acquire().await.expect("the lock is free");
    succeed(&old, &["backup", text(&file)]);

    for has_option in [false, true] {
        let port = Port::reserve();
        let new = Cluster::launch(4, &[1], &port.config(NAMED), |_| {});
        let option: &[&str] = if has_option { &["--port", "k8s"] } else { &[] };
        let restored = succeed(&new, &[&["restore", text(&file)], option].concat());
        assert_eq!(restored["warnings"].to_string().contains("--port k8s"), !has_option, "{restored}");
        let keys = Etcd::connect(&port.of(1)).await.keys(range("\0", "\0")).await;
        assert_eq!(keys, if has_option { vec!["key"] } else { Vec::new() });

        let moved = new.client().await.with_deadline(LONG);
        assert!(moved.lock("job").try_acquire().await.expect("the cluster answers").is_none());
        let fenced = moved.fenced(guard.fence()).put("owner", "").await;
        assert!(matches!(fenced, Err(Error::LockLost { .. })), "{fenced:?}");
    }
}
