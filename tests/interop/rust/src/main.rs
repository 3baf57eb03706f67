//! Uses the crate etcd-client with the servers that the arguments name.

use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, Error, EventType, GetOptions, LockOptions, ProclaimOptions, PutOptions,
    ResignOptions, Txn, TxnOp, WatchOptions,
};

async fn keys(client: &mut Client) -> Result<(), Error> {
    let mut watch = client.watch("rust/key", Some(WatchOptions::new().with_prefix())).await?;
    assert!(watch.message().await?.expect("a response").created());
    let lease = client.lease_grant(600, None).await?.id();
    client.put("rust/key", "1", Some(PutOptions::new().with_lease(lease))).await?;
    let swap = Txn::new().when([Compare::value("rust/key", CompareOp::Equal, "1")]).and_then([TxnOp::put(
        "rust/key",
        "2",
        Some(PutOptions::new().with_ignore_lease()),
    )]);
    assert!(client.txn(swap.clone()).await?.succeeded());
    assert!(!client.txn(swap).await?.succeeded());
    assert_eq!(client.get("rust/key", None).await?.kvs()[0].value(), b"2");
    let (mut keeper, mut renewals) = client.lease_keep_alive(lease).await?;
    keeper.keep_alive().await?;
    assert_eq!(renewals.message().await?.expect("a renewal").ttl(), 600);
    client.lease_revoke(lease).await?;
    let mut events = Vec::new();
    while events.len() < 3 {
        let response = watch.message().await?.expect("a response");
        events.extend(response.events().iter().map(|event| event.event_type()));
    }
    assert_eq!(events, [EventType::Put, EventType::Put, EventType::Delete]);
    Ok(())
}

/// `watch` returns when the headers have arrived, without waiting for the response `created`.
async fn put_after_watch(client: &mut Client) -> Result<(), Error> {
    for number in 0..1000 {
        let key = format!("rust/watched/{number}");
        let mut watch = client.watch(key.clone(), None).await?;
        client.put(key.clone(), "first", None).await?;
        assert!(watch.message().await?.expect("a response").created());
        client.put(key.clone(), "second", None).await?;
        let response = watch.message().await?.expect("a response");
        assert_eq!(response.events()[0].kv().expect("a key").value_str()?, "first", "{key}");
    }
    Ok(())
}

async fn lock(client: &mut Client) -> Result<(), Error> {
    let lease = client.lease_grant(600, None).await?.id();
    let held = client.lock("rust/lock", Some(LockOptions::new().with_lease(lease))).await?;
    let mut other = client.clone();
    let second = tokio::spawn(async move { other.lock("rust/lock", None).await });
    while client.get("rust/lock/", Some(GetOptions::new().with_prefix())).await?.count() < 2 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(!second.is_finished());
    client.unlock(held.key()).await?;
    assert_ne!(second.await.expect("no panic")?.key(), held.key());
    Ok(())
}

async fn elect(client: &mut Client) -> Result<(), Error> {
    let lease = client.lease_grant(600, None).await?.id();
    let leader = client.campaign("rust/election", "one", lease).await?.take_leader().expect("a leader");
    let mut observer = client.observe("rust/election").await?;
    assert_eq!(observer.message().await?.expect("a leader").kv().expect("a key").value(), b"one");
    client.proclaim("two", Some(ProclaimOptions::new().with_leader(leader.clone()))).await?;
    assert_eq!(observer.message().await?.expect("a leader").kv().expect("a key").value(), b"two");
    client.resign(Some(ResignOptions::new().with_leader(leader))).await?;
    assert!(client.leader("rust/election").await.is_err_and(|error| error.to_string().contains("no leader")));
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let endpoints: Vec<String> = std::env::args().skip(1).collect();
    let mut client = Client::connect(&endpoints, None).await?;
    keys(&mut client).await?;
    put_after_watch(&mut client).await?;
    lock(&mut client).await?;
    elect(&mut client).await?;
    assert_eq!(client.member_list().await?.members().len(), endpoints.len());
    assert!(client.status().await?.db_size() > 0);
    Ok(())
}
