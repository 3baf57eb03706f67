//! Tests the arguments and closures that `Client::transact` takes.

use std::time::Duration;

use quorate::client::{Bytes, Error, Lifetime};
use quorate::sim::TestCluster;

#[tokio::test]
async fn closures_borrow_or_own_their_strings() {
    let cluster = TestCluster::start(1).await;
    let client = cluster.client().await.with_deadline(None);
    let key = String::from("key");
    let value = b"1".to_vec();
    client.put(&key, &value).await.expect("the store serves");
    let found =
        client.transact(async |txn| txn.get(&key).await).await.expect("it commits").expect("it exists");
    client.put("copy", &found).await.expect("the store serves");

    let copy = client.clone();
    let moved = tokio::spawn(async move {
        let work = async move |txn: quorate::client::Transaction| {
            txn.put(&key, "2");
            txn.get(&key).await
        };
        copy.transact_cloned(work).await
    });
    assert_eq!(moved.await.expect("it does not panic"), Ok(Some(Bytes::from("2"))));
    let key = String::from("copy");
    assert_eq!(client.transact_cloned(async move |txn| txn.get(&key).await).await, Ok(Some(found)));
}

#[test]
fn set_value_keeps_the_lease_of_a_key() {
    TestCluster::simulate(1, 1, async |cluster| {
        let client = cluster.client().await;
        let lease =
            Lifetime::Lease(client.grant_lease(Duration::from_secs(60)).await.expect("it is granted").id);
        client.put_for("old", "1", lease).await.expect("the store serves");
        let update = client.transact(async |txn| {
            txn.set_value("old", "2").await?;
            txn.put_for("new", "1", lease);
            txn.set_value("new", "2").await
        });
        update.await.expect("it commits");
        for key in ["old", "new"] {
            let record = client.get(key).await.expect("the store serves").expect("it exists");
            assert_eq!((record.value, record.lifetime), ("2".into(), lease));
        }
        let deleted = client.transact(async |txn| {
            txn.delete("old");
            txn.set_value("old", "3").await
        });
        assert_eq!(deleted.await, Err(Error::NotFound { key: "old".into() }));
    });
}
