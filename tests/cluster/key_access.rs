//! Users see and change only their own keys: in nested transactions, ranges and leases, and on the web page.

use std::cell::RefCell;
use std::time::Duration;

use common::wait::{wait_for, wait_until, with_details};
use common::{Cluster, Reserved, quorate, run};
use quorate::internal::logic::cluster::ClusterChange;
use quorate::internal::logic::hex;
use quorate::internal::logic::kv::op::{Compare, Lifetime, Op, Range, Txn};
use quorate::net::transport::Transport;
use quorate::{Client, ClientOptions, Error};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const DEADLINE: Duration = Duration::from_secs(60);

/// Returns the options of a client with this token.
fn options(cluster: &Cluster, token: &str) -> ClientOptions {
    let certificates = cluster.certificates.as_ref().expect("the cluster uses TLS");
    let transport = certificates.transport(&certificates.authority().join("ca.crt"));
    ClientOptions { transport, token: token.into(), deadline: Some(DEADLINE), ..cluster.options() }
}

#[track_caller]
fn assert_denied<T: std::fmt::Debug>(outcome: Result<T, impl Into<Error>>) {
    let outcome: Result<T, Error> = outcome.map_err(Into::into);
    assert!(matches!(outcome, Err(Error::PermissionDenied(_))), "{outcome:?}");
}

#[tokio::test]
async fn permissions_cover_nested_transactions_ranges_and_the_keys_of_leases() {
    let cluster = Cluster::start_secure(1, "");
    let token = cluster.add_user("app", &["--write", "app/", "--read", "config/"]);
    let user = Client::connect(options(&cluster, &token)).await.expect("the client starts");
    let admin = cluster.client().await.with_deadline(DEADLINE);
    let lease = user.grant_lease(DEADLINE * 10).await.expect("the role allows it").id;
    for key in ["app/a", "config/a", "secret"] {
        admin.put_for(key, "v", Lifetime::Lease(lease)).await.expect("the put succeeds");
    }

    let nested = |txn: Txn| Op::Txn(Box::new(txn));
    let then = |op: Op| Txn { then: vec![op], ..Txn::default() };
    let or_else = |op: Op| Txn { or_else: vec![op], ..Txn::default() };
    let branches: [&dyn Fn(Op) -> Txn; 2] = [&then, &or_else];
    for (outer, inner) in branches.iter().flat_map(|outer| branches.map(|inner| (outer, inner))) {
        let txn = |op: Op| outer(nested(inner(op)));
        user.txn(txn(Op::put("app/b", "v"))).await.expect("the role allows it");
        for op in [
            Op::put("config/a", "v"),
            Op::Get { key: "secret".into() },
            Op::SetValue { key: "config/a".into(), value: "v".into() },
            Op::SetLifetime { key: "config/a".into(), lifetime: Lifetime::Ttl(1) },
            Op::delete_prefix("config/"),
            Op::Select(Box::default()),
            nested(Txn { compare: vec![Compare::version("secret", 1)], ..Txn::default() }),
        ] {
            assert_denied(user.txn(txn(op)).await);
        }
        let reserved = admin.txn(txn(Op::put("_quorate/x", "v"))).await;
        assert!(matches!(&reserved, Err(Error::Invalid(text)) if text.contains("reserved")), "{reserved:?}");
    }

    for (start, end) in [("config/", "config0"), ("app", "app0"), ("app/", "app1"), ("app/", ""), ("", "")] {
        assert_denied(
            user.delete_range(Range { start: start.into(), end: end.into(), ..Range::default() }).await,
        );
    }
    assert_denied(user.get_at("secret", 1).await);
    assert_denied(user.count(Range::default(), 0).await);
    assert_denied(user.compact(1).await);
    assert_denied(user.leases().await);
    assert_denied(user.lease_keys(lease, Range::default()).await);
    let one_by_one = Range { max_keys: 1, ..Range::default() };
    assert_eq!(admin.lease_keys(lease, one_by_one).await.expect("it may"), ["app/a", "config/a", "secret"]);
    assert_eq!(user.lease_keys(lease, Range::prefix("app/")).await.expect("it may"), ["app/a"]);
    let mut show = quorate(&cluster.addresses, &["lease", "show", &lease.to_string(), "--timeout", "60s"]);
    let authority = cluster.certificates.as_ref().expect("TLS").authority().join("ca.crt");
    let (code, stdout, stderr) = run(show.env("QUORATE_CERTIFICATES", authority).env("QUORATE_TOKEN", token));
    assert!(
        code == Some(6) && stdout.ends_with("  app\n") && stderr.contains("add --prefix"),
        "{stdout}{stderr}"
    );
    assert_eq!(user.delete_prefix("app/").await, Ok(2));
    assert_eq!(admin.count(Range::default(), 0).await, Ok(2));
}

/// Asks for the keys with a prefix until the node is available. Returns the status code and the body.
async fn get_keys(transport: &dyn Transport, address: &str, headers: &str, prefix: &str) -> (u16, String) {
    let path = format!("/keys?prefix={}", hex::write(prefix.as_bytes()));
    let last = RefCell::new(String::new());
    wait_for(with_details("the node to be available", || last.borrow().clone()), async || {
        let mut response = Vec::new();
        if let Ok(mut stream) = transport.dial(address).await {
            let request = format!("GET {path} HTTP/1.1\r\nConnection: close\r\n{headers}\r\n\r\n");
            stream.writer.write_all(request.as_bytes()).await.expect("the node reads");
            stream.writer.flush().await.expect("the node reads");
            // The node may close the connection without ending TLS.
            let _ = stream.reader.read_to_end(&mut response).await;
        }
        let response = String::from_utf8(response).expect("the response is UTF-8");
        if let Some((head, body)) = response.split_once("\r\n\r\n").filter(|(head, _)| &head[9..12] != "503")
        {
            return Some((head[9..12].parse().expect("a status code"), body.to_owned()));
        }
        last.replace(response);
        None
    })
    .await
}

/// Returns a field of each key in a response, and whether there are more keys.
#[track_caller]
fn column((code, body): &(u16, String), field: &str) -> (Vec<Value>, bool) {
    assert_eq!(*code, 200, "{body}");
    let body: Value = serde_json::from_str(body).expect("JSON");
    let keys = body["keys"].as_array().expect("an array");
    (keys.iter().map(|key| key[field].clone()).collect(), body["more"] == true)
}

#[tokio::test]
async fn the_page_shows_keys_only_to_users_that_may_read_them() {
    let reserved = Reserved::addresses(1);
    let cluster =
        Cluster::start_secure(1, &format!("[http]\napi = \"read\"\naddress = {:?}\n", reserved.addresses[0]));
    let admin = cluster.client().await.with_deadline(DEADLINE);
    for key in ["A", "app/a", "secret"] {
        admin.put(key, "hidden").await.expect("the put succeeds");
    }
    let app = cluster.add_user("app", &["--read", "app/"]);
    let (monitor, root) = (cluster.add_user("monitor", &[]), cluster.add_user("root", &["--admin"]));
    let transport = options(&cluster, "").transport;
    let get = async |token: &str, prefix: &str| {
        let headers = format!("Host: db.example\r\nAuthorization: Bearer {token}");
        get_keys(&*transport, &reserved.addresses[0], &headers, prefix).await
    };
    assert_eq!(column(&get(&app, "app/").await, "key").0, ["app/a"]);
    assert_eq!(column(&get(&root, "").await, "key").0, ["A", "app/a", "secret"]);
    for prefix in ["_", "_quorate/", "_quorate/cluster"] {
        assert_eq!(column(&get(&root, prefix).await, "key"), (Vec::new(), false));
    }
    for (token, prefix, expected) in [
        (&*app, "", 403),
        (&app, "app", 403),
        (&app, "secret", 403),
        (&monitor, "app/", 403),
        ("wrong", "app/", 401),
    ] {
        let (code, body) = get(token, prefix).await;
        assert!(code == expected && !body.contains("hidden"), "{prefix:?}: {code} {body}");
    }
    admin
        .change_cluster(ClusterChange::RemoveUser { name: "app".to_owned() })
        .await
        .expect("the user exists");
    wait_until("the removed user to lose access", async || get(&app, "app/").await.0 == 401).await;
}

#[tokio::test]
async fn the_page_gets_a_bounded_listing_and_only_under_a_local_name() {
    let reserved = Reserved::addresses(1);
    let extra = format!(
        "[http]\napi = \"read\"\naddress = {:?}\n[security]\ninsecure = true\n",
        reserved.addresses[0]
    );
    let cluster = Cluster::start(1, &extra);
    let client = cluster.client().await.with_deadline(DEADLINE);
    let many = (0..150).map(|number| Op::put(format!("many/{number:03}"), "v")).collect();
    client.batch(many).await.expect("the puts succeed");
    for number in 0..5 {
        client.put(format!("large/{number}"), "x".to_owned() + &"é".repeat(300_000)).await.expect("it fits");
    }
    client.put("odd", &b"<b>\x1b\n\xff"[..]).await.expect("the put succeeds");
    let transport = cluster.options().transport;
    let get = async |host: &str, prefix: &str| {
        get_keys(&*transport, &reserved.addresses[0], &format!("Host: {host}"), prefix).await
    };
    let (keys, more) = column(&get("localhost", "many/").await, "key");
    assert_eq!((keys.len(), &keys[99], more), (100, &json!("many/099"), true));
    assert_eq!(column(&get("localhost", "many/0").await, "key"), (keys, false));
    let cut = json!(format!("x{}…", "é".repeat(128)));
    let values = vec![cut.clone(), cut, Value::Null, Value::Null, Value::Null];
    assert_eq!(column(&get("localhost", "large/").await, "value"), (values, false));
    assert_eq!(column(&get("localhost", "odd").await, "value").0, [r"<b>\u{1b}\n\xff"]);
    assert_eq!(get("example.com", "odd").await.0, 421);
}
