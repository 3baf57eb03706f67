//! What a compaction accepts, and what it hides.

use serde_json::json;

use super::client::{number, put, range, text, with};
use super::single_node;

#[tokio::test]
async fn a_new_store_can_be_compacted_and_a_replaced_secret_is_gone() {
    let (_cluster, etcd, _port) = single_node("").await;
    let compact = async |revision: i64| etcd.try_call("kv/compaction", json!({"revision": revision})).await;
    compact(1).await.expect("it is the current revision");
    etcd.call("kv/put", put("k", "secret")).await;
    let revision = number(&etcd.call("kv/put", put("k", "x")).await["header"]["revision"]);
    compact(revision).await.expect("it is the current revision");
    for again in [1, revision] {
        let refused = compact(again).await.expect_err("it is compacted");
        assert!(refused.contains("has been compacted"), "{refused}");
    }
    etcd.call("kv/put", put("k", "y")).await;
    let request = with(range("k", ""), json!({"start_revision": revision, "prev_kv": true}));
    let events = etcd.watch(request).await.events(2).await;
    assert!(events[0]["prev_kv"].is_null(), "{events:?}");
    assert_eq!(text(&events[1]["prev_kv"]["value"]), "x");
}
