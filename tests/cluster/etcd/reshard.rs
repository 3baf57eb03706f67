//! Copies and restores into a cluster with more shards, with locks, leases, users and a port.

use std::time::Duration;

use common::Cluster;
use common::wait::wait_until;
use quorate::client::{Lifetime, WatchOptions};
use quorate::logic::ids::NodeId;
use quorate::{Client, Error};
use serde_json::json;

use super::Port;
use super::client::{Etcd, put, range, with};
use super::import::{snapshot, succeed, text};
use super::logins::{log_in, password};
use super::tools::get;

const LONG: Duration = Duration::from_secs(600);
const PATIENT: [&str; 2] = ["--timeout", "60s"];
const CLOSED: &str = "[restore]\nstart_closed = true\n";
const SMALL: &str = "[node]\nmax_memory_bytes = \"128MiB\"\n";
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
    let (code, _, stderr) = old.run(&[&reshard[..], &PATIENT].concat());
    assert!(code == Some(1) && stderr.contains(&format!("{parted} with \"b\"")), "{stderr}");
    assert!(stderr.contains("the etcd port has no name"), "{stderr}");
    client.revoke_lease(parted).await.expect("a refusal leaves the cluster writable");

    let reshard = [&reshard[..], &["--port", "k8s", "--port-prefix", "/registry/"]].concat();
    assert_eq!(succeed(&old, &[&reshard[..], &["--check"]].concat())["keys"], 4);
    assert_eq!(succeed(&old, &["read-only"])["read_only"], false);
    let plain = client.get("plain").await;
    assert_eq!(succeed(&old, &reshard)["keys"], 4);

    let moved = new.client().await.with_deadline(LONG);
    assert_eq!(moved.get("plain").await, plain);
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
    let token = moved.lock("job").acquire().await.expect("the lock is free").token();
    assert!(token > guard.token() && token.to_string().len() <= 14, "{token}");

    // A repetition must not bring back what clients of the new cluster have deleted.
    moved.delete("plain").await.expect("it is deleted");
    assert_eq!(succeed(&old, &reshard)["was_complete"], true);
    assert_eq!(moved.get("plain").await, Ok(None));
    for check in [&[][..], &["--check"]] {
        let (code, _, stderr) =
            old.run(&[&reshard[..], &["--port-prefix", "plain"], check, &PATIENT].concat());
        assert!(code == Some(1) && stderr.contains("another --port or --port-prefix"), "{stderr}");
    }

    let is_refused = async || {
        let refused = client.with_deadline(Duration::from_millis(300)).put("late", "").await;
        refused.expect_err("the cluster is read-only").to_string().contains("read-only")
    };
    wait_until("the old cluster says why it refuses", is_refused).await;
    // A status leaves out what a busy replica does not report in time.
    let is_shown = async || old.run(&["status"]).1.contains("the cluster is read-only");
    wait_until("the status shows the switch", is_shown).await;
    let (code, _, stderr) = old.run(&[&["read-only", "off"][..], &PATIENT].concat());
    assert!(code == Some(1) && stderr.contains("--allow-split-brain"), "{stderr}");
    assert_eq!(succeed(&old, &["read-only", "off", "--allow-split-brain"])["read_only"], false);
    client.put("late", "").await.expect("it is writable again");
    assert!(client.lock("other").acquire().await.expect("the lock is free").token() > token);
    moved.put("new", "").await.expect("it is put");
    let (code, _, stderr) = old.run(&[&reshard[..], &PATIENT].concat());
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

const VALUE_BYTES: usize = 100_000;

/// Returns how many values fit onto a node.
async fn capacity(cluster: &Cluster) -> usize {
    let status = cluster.client().await.with_deadline(LONG).status(NodeId(1)).await.expect("it answers");
    status.shards[0].capacity.expect("it reports its capacity").total.bytes as usize / VALUE_BYTES
}

async fn fill(client: &Client, prefix: &str, values: usize) {
    for number in 0..values {
        // A store gets only a share of the free space at a time.
        let is_put = async || client.put(format!("{prefix}{number}"), vec![b'v'; VALUE_BYTES]).await.is_ok();
        wait_until("space for a value", is_put).await;
    }
}

#[tokio::test]
async fn a_backup_whose_keys_are_in_one_of_many_shards_restores_onto_the_same_nodes() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("saved");
    let old = Cluster::start_sharded(16, &[1], SMALL).await;
    let values = capacity(&old).await / 10 * 6;
    fill(&old.client().await.with_deadline(LONG), "{main}", values).await;
    succeed(&old, &["backup", text(&file)]);

    let smaller = Cluster::start_sharded(16, &[1], "[limits]\nmax_store_bytes = \"1MiB\"").await;
    for check in [&[][..], &["--check"]] {
        let (code, _, stderr) = smaller.run(&[&["restore", text(&file)], check, &PATIENT].concat());
        assert!(code == Some(1) && stderr.contains("raise limits.max_store_bytes"), "{stderr}");
        assert_eq!(succeed(&smaller, &["range", "--count"])["count"], 0, "a refusal closes no shard");
    }

    let new = Cluster::launch(16, &[1], &format!("{SMALL}{CLOSED}"), |_| {});
    assert_eq!(succeed(&new, &["restore", text(&file), "--check"])["keys"], values);
    let seen = 2_000_000_000_000_000_u64;
    succeed(&new, &["restore", text(&file), "--above-revision", &seen.to_string()]);
    assert_eq!(succeed(&new, &["range", "--count"])["count"], values);
    let client = new.client().await.with_deadline(LONG);
    assert!(client.lock("job").acquire().await.expect("the lock is free").token() > seen);
}

#[tokio::test]
async fn a_restore_has_short_revisions_only_if_it_knows_what_clients_have_seen() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("saved");
    let old = Cluster::start(1, "");
    succeed(&old, &["put", "k", "v"]);
    succeed(&old, &["backup", text(&file)]);
    for (options, digits) in [(&[][..], 16..=16), (&["--above-revision", "5000000000000"], 13..=14)] {
        let new = Cluster::start(1, "");
        succeed(&new, &[&["restore", text(&file)], options].concat());
        let client = new.client().await.with_deadline(LONG);
        let token = client.lock("job").acquire().await.expect("the lock is free").token();
        assert!(token > 5_000_000_000_000 && digits.contains(&token.to_string().len()), "{token}");
    }
}

#[tokio::test]
async fn the_check_refuses_what_does_not_fit_and_passes_what_does() {
    let old = Cluster::start_without_launcher(1, "[limits]\nmax_value_bytes = 1500000").await;
    let new = Cluster::launch(16, &[1], &format!("{SMALL}{CLOSED}"), |_| {});
    let client = old.client().await.with_deadline(LONG);
    let reshard = ["reshard", "--to", &new.addresses[0]];
    let assert_refused = |cause: &str| {
        for check in [&["--check"][..], &[]] {
            let (code, _, stderr) = old.run(&[&reshard[..], check, &PATIENT].concat());
            assert!(code == Some(1) && stderr.contains(cause), "{stderr}");
            assert_eq!(succeed(&old, &["read-only"])["read_only_shards"], 0);
        }
    };
    client.put("large", vec![0; 1_200_000]).await.expect("it is put");
    assert_refused("raise limits.max_value_bytes");
    client.delete("large").await.expect("it is deleted");

    let most = capacity(&new).await;
    fill(&client, "spread", most / 4 * 5).await;
    assert_refused("give n1 more memory");
    client.delete_prefix("spread").await.expect("they are deleted");

    fill(&client, "{main}", most / 2).await;
    assert_eq!(succeed(&old, &[&reshard[..], &["--check"]].concat())["keys"], most / 2);
    assert_eq!(succeed(&old, &reshard)["keys"], most / 2);
}

#[tokio::test]
async fn the_users_of_a_port_keep_their_keys_when_it_gets_a_name() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("saved");
    let port = Port::reserve();
    let old = Cluster::start_without_launcher(1, &port.config("password_cost = 4")).await;
    let etcd = Etcd::connect(&port.of(1)).await;
    etcd.call("kv/put", put("/billing/rate", "7")).await;
    for (name, start, end) in
        [("billing", "/billing/", "/billing0"), ("visitor", "/public", "\0"), ("root", "a", "")]
    {
        etcd.call("auth/user/add", json!({"name": name, "password": password(name)})).await;
        etcd.call("auth/role/add", json!({"name": name})).await;
        etcd.call("auth/role/grant", json!({"name": name, "perm": range(start, end)})).await;
        etcd.call("auth/user/grant", json!({"user": name, "role": name})).await;
    }
    succeed(&old, &["backup", text(&file)]);

    for is_reshard in [false, true] {
        let port = Port::reserve();
        let new = Cluster::launch(4, &[1], &port.config(NAMED), |_| {});
        if is_reshard {
            succeed(&old, &["reshard", "--to", &new.addresses[0], "--port", "k8s"]);
        } else {
            succeed(&new, &["restore", text(&file), "--port", "k8s"]);
        }
        let etcd = Etcd::connect(&port.of(1)).await;
        etcd.call("auth/enable", json!({})).await;
        for (name, may_read) in [("billing", true), ("visitor", false)] {
            let read = log_in(&etcd, name).await.try_call("kv/range", range("/billing/rate", "")).await;
            assert_eq!(read.is_ok_and(|found| found["count"] == "1"), may_read, "{name}");
        }
    }
}

#[tokio::test]
async fn a_replaced_cluster_names_its_successor_and_reopens_only_while_that_is_unused() {
    let ports = [Port::reserve(), Port::reserve(), Port::reserve()];
    let http = format!("[http]\naddress = {:?}", ports[2].of("{id}"));
    let mut old = Cluster::start_without_launcher(1, &ports[0].config(&http)).await;
    let new = Cluster::launch(4, &[1], &ports[1].config(NAMED), |_| {});
    let address = new.addresses[0].as_str();
    let (client, etcd) = (old.client().await.with_deadline(LONG), Etcd::connect(&ports[0].of(1)).await);
    client.put("owner", "nobody").await.expect("it is put");
    let mut native_watch = client.watch(WatchOptions::prefix("")).await.expect("it starts");
    let mut etcd_watch = etcd.watch(range("owner", "")).await;
    let reshard = ["reshard", "--to", address, "--port", "k8s", "--port-prefix", "/"];
    succeed(&old, &reshard);

    for error in [
        client.get("owner").await.expect_err("the value may be old").to_string(),
        client.put("owner", "").await.expect_err("it is read-only").to_string(),
        native_watch.next().await.expect("an error").expect_err("no change will come").to_string(),
        etcd.try_call("kv/range", range("owner", "")).await.expect_err("the value may be old"),
        etcd.try_call("kv/put", put("owner", "")).await.expect_err("it is read-only"),
        etcd_watch.next().await.expect_err("no change will come"),
    ] {
        assert!(error.contains(address) && !error.contains("read-only off"), "{error}");
    }
    old.kill_node(NodeId(1));
    old.start_node(NodeId(1));
    let is_shown = async || {
        let (code, stdout, stderr) = old.run(&["status"]);
        code != Some(0) && (stdout + &stderr).contains(address)
    };
    wait_until("the status names the new cluster", is_shown).await;
    for (port, path, is_ok) in
        [(0, "/readyz", false), (0, "/health", false), (0, "/livez", true), (2, "/health/ready", false)]
    {
        assert_eq!(get(&ports[port].of(1), path).await.0 == 200, is_ok, "{path}");
    }
    let dir = tempfile::tempdir().expect("a directory");
    assert_eq!(succeed(&old, &["backup", text(&dir.path().join("saved"))])["keys"], 1);

    let moved = new.client().await.with_deadline(LONG);
    assert!(moved.get("owner").await.expect("it is read").is_some());
    assert_eq!(succeed(&old, &["read-only", "off"])["read_only"], false);
    client.put("owner", "old").await.expect("it is writable again");
    moved.with_deadline(Duration::from_millis(300)).get("owner").await.expect_err("the copy is closed");

    succeed(&old, &reshard);
    assert_eq!(moved.get("owner").await.expect("it is read").expect("it was copied again").value, "old");
    let _guard = moved.lock("nightly").acquire().await.expect("the lock is free");
    let (code, _, stderr) = old.run(&[&["read-only", "off"][..], &PATIENT].concat());
    assert!(code == Some(1) && stderr.contains(address), "{stderr}");
    client.lock("nightly").try_acquire().await.expect_err("the lock has a holder in the new cluster");
    moved.put("owner", "new").await.expect("the refusal leaves the new cluster writable");
}

#[tokio::test]
async fn a_read_only_cluster_logs_no_refused_write_and_says_why() {
    let port = Port::reserve();
    let old = Cluster::start_without_launcher(1, &port.config("")).await;
    let (client, etcd) = (old.client().await.with_deadline(LONG), Etcd::connect(&port.of(1)).await);
    let lease = etcd.call("lease/grant", json!({"TTL": 600})).await;
    client.put("key", "").await.expect("it is put");
    succeed(&old, &["read-only", "on"]);

    let log_bytes = async || client.status(NodeId(1)).await.expect("it answers").shards[0].log_bytes;
    let before = log_bytes().await;
    let is_refused = async || {
        let refused = client.with_deadline(Duration::from_millis(500)).put("key", vec![0; VALUE_BYTES]).await;
        refused.expect_err("the cluster is read-only").to_string().contains("read-only")
    };
    wait_until("the cluster says why it refuses", is_refused).await;
    assert!(log_bytes().await < before + VALUE_BYTES as u64);
    for (path, request) in [("kv/put", put("key", "")), ("lease/keepalive", json!({"ID": lease["ID"]}))] {
        let error = etcd.try_call(path, request).await.expect_err("the cluster is read-only");
        assert!(error.contains("read-only"), "{path}: {error}");
    }

    // The command cannot tell why the switch is on, and must not leave the operator in doubt.
    let new = Cluster::start_sharded(2, &[1], "").await;
    let (code, _, stderr) = old.run(&["reshard", "--to", &new.addresses[0], "--timeout", "60s"]);
    assert!(
        code == Some(1) && stderr.contains("is read-only") && stderr.contains("read-only off"),
        "{stderr}"
    );
    succeed(&old, &["read-only", "off"]);
    etcd.call("kv/put", put("key", "")).await;
}

#[tokio::test]
async fn a_snapshot_of_etcd_that_does_not_fit_closes_no_shard() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("etcd.db");
    let (_old, etcd, _port) = super::single_node("snapshot_format = \"etcd\"").await;
    etcd.call("kv/put", put("large", &"v".repeat(1_200_000))).await;
    std::fs::write(&file, snapshot(&etcd).await.expect("saved")).expect("written");

    let small = Cluster::start_without_launcher(1, "").await;
    let (large, _etcd, _port) = super::single_node("").await;
    for command in [&["import", "--from-etcd", text(&file)][..], &["restore", text(&file)]] {
        let (code, _, stderr) = small.run(&[command, &PATIENT].concat());
        assert!(code == Some(1) && stderr.contains("raise limits.max_value_bytes"), "{stderr}");
        assert_eq!(succeed(&large, &[command, &["--check"]].concat())["keys"], 1);
        for cluster in [&small, &large] {
            assert_eq!(succeed(cluster, &["range", "--count"])["count"], 0);
        }
    }
}
