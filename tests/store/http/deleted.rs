//! The routes with which the page lists and restores deleted keys.

use quorate::client::{Lifetime, NodeId, Range, ShardId};
use quorate::internal::sim::simulate;
use quorate::logic::ids::GroupId;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{SECOND, World};

impl World {
    /// Sends a request to the first node, and follows its `next`. Returns all answers.
    async fn rounds(&self, request: &str, mut from: Option<String>) -> Vec<Value> {
        let mut answers = Vec::new();
        loop {
            let line = from.map_or(request.to_owned(), |from| format!("{request}&from={from}"));
            let (status, answer) = self.send(1, &line, "", "").await.unwrap();
            assert_eq!(status, 200, "{line}: {answer}");
            from = answer["next"].as_str().map(str::to_owned);
            answers.push(answer);
            if from.is_none() {
                return answers;
            }
        }
    }

    async fn deleted(&self, prefix: &str) -> Vec<Value> {
        joined(&self.rounds(&format!("GET /page/deleted?prefix={prefix}"), None).await, "keys")
    }

    /// Restores the listed keys that the test's client has deleted. Returns their number, and the missing shards.
    async fn restore(&self, selector: &str, listed: &[Value]) -> (u64, Vec<Value>) {
        let of_shard = |shard: u64| {
            let keys = listed.iter().filter(|key| key["shard"] == shard);
            let revisions = keys.map(|key| key["revision"].as_u64().unwrap());
            Some(format!("{shard}:{}:{}:0", revisions.clone().min()?, revisions.max()?))
        };
        let from = Vec::from_iter((1..=32).filter_map(of_shard)).join(",");
        let answers = self.rounds(&format!("PUT /page/deleted?{selector}&by=client"), Some(from)).await;
        (answers.iter().map(|it| it["restored"].as_u64().unwrap()).sum(), joined(&answers, "missing_shards"))
    }

    async fn values(&self, prefix: &str) -> Vec<(String, Vec<u8>)> {
        let records = self.client.pages(Range::prefix(prefix)).all().await.unwrap();
        records.iter().map(|it| (String::from_utf8_lossy(&it.key).into(), it.value.to_vec())).collect()
    }
}

fn joined(answers: &[Value], field: &str) -> Vec<Value> {
    answers.iter().flat_map(|answer| answer[field].as_array().unwrap().clone()).collect()
}

fn names(listed: &[Value]) -> Vec<&str> {
    let mut names = Vec::from_iter(listed.iter().map(|key| key["key"].as_str().unwrap()));
    names.sort_unstable();
    names
}

#[test]
fn deleted_keys_return_as_they_were_unless_they_are_left_out_or_written_later() {
    for shards in [1, 4] {
        simulate(async || {
            let world = World::with_shards(20, shards).await;
            let client = &world.client;
            let plain = ["f/again", "f/back", "f/gone", "f/m/{m}/head", "f/other", "f/sub/k", "g"];
            client.put_many(plain.map(|key| (key, "secret"))).await.unwrap();
            client.put("f/binary", vec![0, 0xff]).await.unwrap();
            for (key, ttl_ms) in
                [("f/expired", 1000), ("f/soon", 8000), ("f/late", 30_000), ("f/hour", 3_600_000)]
            {
                client.put_for(key, "t", Lifetime::Ttl(ttl_ms)).await.unwrap();
            }
            let lease = client.grant_lease_for(b"f/leased", 3600 * SECOND).await.unwrap().id;
            client.put_for("f/leased", "", Lifetime::Lease(lease)).await.unwrap();
            sleep(5 * SECOND).await;
            client.delete("f/back").await.unwrap();
            world.expect(200, "DELETE /v1/kv/f/other", "").await;
            client.delete_prefix("f/").await.unwrap();
            client.delete("g").await.unwrap();
            client.put("f/back", "new").await.unwrap();
            sleep(10 * SECOND).await;

            let answers = world.rounds("GET /page/deleted?prefix=f/", None).await;
            assert!(!answers[0].to_string().contains("secret"));
            assert_eq!(answers[0]["left_out"], json!({"expired": 2, "leased": 1, "managed": 1}));
            assert_eq!((&answers[0]["since_ms"], &answers[0]["missing_shards"]), (&json!(0), &json!([])));
            let listed = joined(&answers, "keys");
            assert_eq!(
                names(&listed),
                ["f/again", "f/binary", "f/gone", "f/hour", "f/late", "f/other", "f/sub/k"]
            );

            client.put("f/again", "later").await.unwrap();
            client.put("f/gone", "later").await.unwrap();
            client.delete("f/gone").await.unwrap();
            sleep(30 * SECOND).await;
            let one = Vec::from_iter(listed.iter().filter(|key| key["key"] == "f/binary").cloned());
            assert_eq!(world.restore("key=f/binary", &one).await, (1, Vec::new()));
            assert_eq!(world.values("f/").await.len(), 3);
            assert_eq!(world.restore("prefix=f/", &listed).await, (2, Vec::new()));
            assert_eq!(world.restore("prefix=f/", &listed).await, (0, Vec::new()));
            let expected = [
                ("f/again", &b"later"[..]),
                ("f/back", b"new"),
                ("f/binary", b"\0\xff"),
                ("f/hour", b"t"),
                ("f/sub/k", b"secret"),
            ];
            assert_eq!(world.values("").await.iter().filter(|(key, _)| key == "g").count(), 0);
            assert_eq!(
                world.values("f/").await,
                expected.map(|(key, value)| (key.to_owned(), value.to_vec()))
            );
            let lifetime = client.get("f/hour").await.unwrap().unwrap().lifetime;
            assert!(matches!(lifetime, Lifetime::Ttl(3_540_000..=3_556_000)), "{lifetime:?}");
        });
    }
}

#[test]
fn a_write_during_a_restore_wins() {
    simulate(async || {
        let world = World::with_shards(21, 1).await;
        let client = &world.client;
        let keys = Vec::from_iter((0..100).map(|number| format!("f/{number:02}")));
        client.put_many(keys.iter().map(|key| (&**key, "old"))).await.unwrap();
        client.delete_prefix("f/").await.unwrap();
        let listed = world.deleted("f/").await;
        // Some of these writes come between the read of the history and the write of the restore.
        let write = async |number: usize| {
            sleep(SECOND * number as u32 / 2000).await;
            client.put(&*keys[number], "new").await.unwrap();
        };
        let restore = async {
            sleep(SECOND / 100).await;
            world.restore("prefix=f/", &listed).await
        };
        let (_, (restored, _)) = tokio::join!(futures_util::future::join_all((0..100).map(write)), restore);
        assert!((1..100).contains(&restored), "{restored}");
        assert!(world.values("f/").await.iter().all(|(_, value)| value == b"new"));
    });
}

#[test]
fn a_large_deletion_takes_several_requests_within_the_limits_of_transactions() {
    // More shards than a request reads.
    for shards in [1, 17] {
        simulate(async || {
            let world = World::with_options(22, |options| {
                options.config.cluster.shards = shards;
                options.config.limits.max_txn_bytes = 2 << 20;
                options.nodes = 1;
            })
            .await;
            let client = &world.client;
            for part in 0..if shards == 1 { 5 } else { 1 } {
                client.put_many((0..900).map(|number| (format!("f/{part}/{number}"), "v"))).await.unwrap();
            }
            for number in 0..3 {
                client.put(format!("f/large/{number}"), vec![number; 900_000]).await.unwrap();
            }
            let before = world.values("f/").await;
            client.delete_prefix("f/").await.unwrap();
            let answers = world.rounds("GET /page/deleted?prefix=f/", None).await;
            assert!(answers.len() > 1);
            let listed = joined(&answers, "keys");
            assert_eq!(listed.len(), before.len());
            assert_eq!(world.restore("prefix=f/", &listed).await, (before.len() as u64, Vec::new()));
            assert!(world.values("f/").await == before);
            assert_eq!(world.deleted("f/").await.len(), 0);
        });
    }
}

#[test]
fn a_shard_that_has_lost_its_history_or_does_not_answer_is_named() {
    simulate(async || {
        let world = World::with_options(23, |options| {
            options.config.cluster.shards = 3;
            options.groups = [1, 2, 3].map(GroupId).into();
        })
        .await;
        let client = &world.client;
        client.put_many((0..30).map(|number| (format!("f/{number}"), "v"))).await.unwrap();
        client.delete_prefix("f/").await.unwrap();
        let listed = world.deleted("f/").await;
        let in_shard = |shard: u32| Vec::from_iter(listed.iter().filter(|key| key["shard"] == shard));
        let history_in = async |shard: u32| {
            let key = in_shard(shard)[0]["key"].as_str().unwrap();
            world.send(1, &format!("GET /v1/history/{key}"), "", "").await.unwrap().1
        };
        let deleted_ms = in_shard(2)[0]["unix_ms"].as_u64();
        client.with_shard(ShardId(2)).compact(in_shard(2)[0]["revision"].as_u64().unwrap()).await.unwrap();
        assert_eq!([&history_in(1).await["complete"], &history_in(2).await["complete"]], [true, false]);
        assert_eq!(world.cluster.replicas(ShardId(3)), [NodeId(3)].into());
        world.cluster.crash(NodeId(3));

        let answers = world.rounds("GET /page/deleted?prefix=f/", None).await;
        assert_eq!(joined(&answers, "keys").len(), in_shard(1).len());
        assert!(answers[0]["since_ms"].as_u64() >= deleted_ms, "{}", answers[0]);
        assert_eq!(answers[0]["missing_shards"][0]["shard"], 3);
        let (restored, mut missing) = world.restore("prefix=f/", &listed).await;
        missing.sort_by_key(|it| it["shard"].as_u64());
        assert_eq!((restored, missing.len()), (in_shard(1).len() as u64, 2));
        assert!(missing[0]["error"].as_str().unwrap().contains("the history has lost"), "{missing:?}");

        // The other routes that join shards or nodes fail, or name what they lack.
        for route in ["/v1/kv?prefix=f/&count=true", "/page/folder?prefix=f/", "/page/find?text=1"] {
            assert_eq!(world.send(1, &format!("GET {route}"), "", "").await.unwrap().0, 503, "{route}");
        }
        let get = async |route: &str| world.send(1, &format!("GET {route}"), "", "").await.unwrap().1;
        let gaps = &get("/page/overview").await["incomplete"];
        assert_eq!(gaps["locks"], json!(["The locks of s3 are missing: no leader answers."]));
        assert_eq!(gaps["restarted"], json!(["The actors of n3 are missing: no answer."]));
        assert_eq!(gaps["jobs"], json!([]));
        assert_eq!(get("/page/clients").await["silent_nodes"][0]["node"], 3);
        let traffic = get("/traffic").await;
        assert_eq!([&traffic["nodes"], &traffic["members"]], [2, 3]);
    });
}

#[test]
fn a_restore_must_name_its_deletions() {
    simulate(async || {
        let world = World::start(24).await;
        for query in
            ["", "by=client", "from=1:0:0:0", "by=a&from=", "by=a&from=9:0:0:0", "by=a&from=1:0:99999:0"]
        {
            world.expect(400, &format!("PUT /page/deleted?{query}"), "").await;
        }
        world.expect(200, &format!("GET /page/deleted?from=1:{0}:0:{0}", u64::MAX), "").await;
    });
}
