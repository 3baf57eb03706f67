//! A client of the library that reaches only one port, as through `kubectl port-forward`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use common::wait::{wait_for, wait_until};
use common::{Certificates, Cluster, quorate, run};
use futures_util::future::{BoxFuture, try_join_all};
use quorate::client::{Op, WatchOptions};
use quorate::internal::node::security::client_transport;
use quorate::logic::ids::NodeId;
use quorate::net::transport::{Acceptor, Stream, TcpTransport, Transport};
use quorate::{Client, ClientOptions, Error};

const RELAY: NodeId = NodeId(1);

pub(crate) struct OnePort(pub(crate) String);

impl Transport for OnePort {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            if address != self.0 {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            TcpTransport::shared().dial(address).await
        })
    }

    fn bind<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Acceptor>>> {
        unreachable!("a client does not listen")
    }
}

#[tokio::test]
async fn one_port_of_a_follower_serves_a_limited_user_through_kills() {
    let certificates = Certificates::create();
    let mut cluster = Cluster::launch(4, &[1, 1, 1], &certificates.config(), |_| {});
    let mut avoid = quorate(&cluster.addresses, &["leader", "avoid", "1", "--timeout", "60s"]);
    assert_eq!(run(avoid.env("QUORATE_CERTIFICATES", certificates.node())).0, Some(0));
    let mut options = ClientOptions::new([&cluster.addresses[0]]);
    let one_port = Arc::new(OnePort(cluster.addresses[0].clone()));
    options.transport =
        client_transport(one_port, &certificates.authority().join("ca.crt")).expect("it is valid");
    cluster.certificates = Some(certificates);
    options.token = cluster.add_user("app", &["--write", "app/"]).as_str().into();
    options.deadline = Some(Duration::from_secs(120));
    let admin = cluster.client().await;
    let other_leader = async || {
        let shards = admin.status(RELAY).await.ok()?.shards;
        shards.iter().all(|shard| shard.role != "leader").then_some(shards.last()?.leader?)
    };
    wait_for("the relay to follow", other_leader).await;

    let client = Client::connect(options).await.expect("the client starts");
    assert!(matches!(client.put("other", "").await, Err(Error::PermissionDenied(_))));
    let keys: Vec<String> = (0..12).map(|number| format!("app/{number}")).collect();
    let mut watch = client.watch(WatchOptions::key("app/0")).await.expect("the watch starts");
    let held =
        client.lock("app/job").with_ttl(Duration::from_secs(3600)).acquire().await.expect("it is free");
    let fenced = client.fenced(held.fence());
    let work = async {
        for count in 1.. {
            let counts = try_join_all(keys.iter().map(|key| client.incr(key, 1))).await;
            assert_eq!(counts, Ok(vec![count; keys.len()]));
            let copies = keys.iter().map(|key| Op::put(format!("{key}/copy"), count.to_string()));
            fenced.batch(copies.collect()).await.expect("the transaction over all shards commits");
            let events = watch.next().await.expect("a batch").expect("no error").events;
            assert_eq!(Vec::from_iter(events.into_iter().map(|it| it.record.value)), [count.to_string()]);
        }
    };
    let wait_for_rounds = async || {
        let rounds = async || Some(admin.get("app/0/copy").await.ok()??.version);
        let before = wait_for("a round", rounds).await;
        wait_until("two more rounds", async || rounds().await > Some(before + 1)).await;
    };
    let kill = async {
        for is_relay in [false, true, false, true] {
            wait_for_rounds().await;
            let victim = if is_relay { RELAY } else { wait_for("the relay to follow", other_leader).await };
            wait_until("the victim to run", async || cluster.signal(victim, libc::SIGKILL)).await;
        }
        wait_for_rounds().await;
    };
    tokio::select! {
        () = work => unreachable!(),
        () = kill => assert!(held.is_held()),
    }
}
