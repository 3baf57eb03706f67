//! Misplaced parameters, foreign ETags, and the header of a replayed reply.

use quorate::internal::sim::simulate;
use serde_json::{Value, json};

use super::World;

impl World {
    /// Returns whether the reply is marked as replayed, and its JSON, if any.
    async fn ask(&self, status: u16, request: &str, headers: &[&str], body: &str) -> (bool, Value) {
        let lines = String::from_iter(headers.iter().map(|header| format!("{header}\r\n")));
        let text = format!("{request} HTTP/1.0\r\n{lines}Content-Length: {}\r\n\r\n{body}", body.len());
        let response = self.response(self.any_node(), &[&text]).await.unwrap();
        assert_eq!(response[9..12], status.to_string(), "{text}\n{response}");
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.contains("idempotent-replayed: true"), serde_json::from_str(body).unwrap_or_default())
    }
}

#[test]
fn a_body_of_parameters_is_refused_and_changes_nothing() {
    simulate(async || {
        let world = World::start(6).await;
        world.client.put("k", "v").await.unwrap();
        let lease = world.expect(200, "POST /v1/leases?key=k&ttl=1h", "").await;
        let renew = format!("PUT /v1/leases/{}", lease["lease"].as_str().unwrap());
        let form = "--x\r\nContent-Disposition: form-data; name=\"ttl\"\r\n\r\n10m\r\n--x--\r\n";
        for (request, body, advice) in [
            ("POST /v1/locks/l", "ttl=10m", "?ttl="),
            ("POST /v1/locks/l", "owner=a&ttl=10m\n", "?ttl="),
            ("POST /v1/locks/l", form, "?ttl="),
            ("POST /v1/locks/l", r#"{"Name": "a", "TTL": "600s", "LockDelay": "15s"}"#, "?ttl="),
            ("POST /v1/locks/l?wait=1s", r#"{"ttl_ms": 600000}"#, "?ttl="),
            ("POST /v1/locks/l?ttl=1m", "wait=30s", "?wait="),
            ("POST /v1/leases?key=k", "ttl=10m", "?ttl="),
            (&renew, r#"{"TTL": "61m"}"#, "keeps the ttl"),
            (&renew, "ttl=3601", "keeps the ttl"),
            ("DELETE /v1/kv/k", "cas=0", "If-Match"),
            ("DELETE /v1/kv/k", "cas=7", "If-Match"),
            ("DELETE /v1/kv/k", "recurse=true", "?prefix="),
            ("GET /v1/kv", "prefix=a/&limit=1", "?prefix="),
            ("GET /v1/kv/k", "index=3&wait=5m", "/v1/watch"),
            ("GET /v1/history/k", r#"{"limit": 1}"#, "?limit="),
            ("GET /v1/watch", r#"{"key": "k"}"#, "?key="),
        ] {
            let (_, refusal) = world.ask(400, request, &[], body).await;
            assert!(refusal["error"]["message"].as_str().unwrap().contains(advice), "{body}: {refusal}");
        }
        world.expect(404, "GET /v1/locks/l", "").await;
        assert!(world.client.get("k").await.unwrap().is_some());
    });
}

#[test]
fn a_body_of_parameters_is_accepted_if_the_request_does_what_they_ask_for() {
    simulate(async || {
        let world = World::start(8).await;
        let (_, held) = world.ask(200, "POST /v1/locks/l?ttl=30s", &[], "me").await;
        let renew = format!("PUT /v1/leases/{}", held["lease"].as_str().unwrap());
        let form = "--x\r\nContent-Disposition: form-data; name=\"ttl\"\r\n\r\n30s\r\n--x--\r\n";
        let objects = [r#"{"ttl_ms": 30000}"#, r#"{"ID": "1:2", "TTL": 30}"#, r#"{"ttl": null}"#];
        for body in ["ttl=30s", "ttl=10s", "owner=me&ttl=30", form].into_iter().chain(objects) {
            assert_eq!(world.ask(200, &renew, &[], body).await.1["ttl_ms"], 30_000, "{body}");
        }
        world.client.put("k", "v").await.unwrap();
        for (request, body) in [
            ("POST /v1/locks/a", "ttl=10s"),
            ("POST /v1/locks/b", r#"{"owner": "me", "ttl_ms": 5000, "wait": 0}"#),
            ("GET /v1/kv", r#"{"prefix": "", "after": null, "limit": 100, "keys_only": false}"#),
            ("GET /v1/kv/k", "index=0&recurse=false"),
            ("GET /v1/history/k", "upto=0"),
            ("DELETE /v1/kv/k", r#"{"recurse": false}"#),
        ] {
            assert_eq!(world.ask(200, request, &[], body).await.1.get("warning"), None, "{body}");
        }
    });
}

#[test]
fn other_bodies_stay_values_or_are_ignored() {
    simulate(async || {
        let world = World::start(7).await;
        for (number, (query, value, warns)) in [
            ("", "ttl", false),
            ("", "host=a&pid=7", false),
            ("", r#"{"name": "a"}"#, false),
            ("", r#"{"service": {"ttl": 30}}"#, false),
            ("", "http://a/?x=1", false),
            ("?ttl=10s", "ttl=10m", false),
            ("?wait=0s", "wait=1m", false),
            ("", r#"{"address": "10.0.0.7", "ttl": 30}"#, true),
        ]
        .into_iter()
        .enumerate()
        {
            let (_, held) = world.ask(200, &format!("POST /v1/locks/{number}{query}"), &[], value).await;
            assert_eq!((&held["ttl_ms"], held.get("warning").is_some()), (&json!(10_000), warns), "{value}");
            assert_eq!(world.expect(200, &format!("GET /v1/locks/{number}"), "").await["value"], value);
            let renew = format!("PUT /v1/leases/{}", held["lease"].as_str().unwrap());
            world.ask(200, &renew, &[], &held.to_string()).await;
        }
        world.ask(200, "PUT /v1/kv/k", &[], "ttl=10m").await;
        assert_eq!(world.client.get("k").await.unwrap().unwrap().value, "ttl=10m");
        assert_eq!(world.ask(200, "DELETE /v1/kv/k", &[], "{}").await.1["deleted"], true);
    });
}

#[test]
fn a_foreign_etag_matches_no_key() {
    simulate(async || {
        let world = World::start(8).await;
        for etag in ["\"abc\"", "W/\"5f-17\"", "\"a,b\", \"\"", "\"größer\""] {
            world.ask(200, "PUT /v1/kv/k", &[&format!("If-None-Match: {etag}")], "first").await;
            for request in ["GET /v1/kv/k", "PUT /v1/kv/k", "DELETE /v1/kv/k", "PUT /v1/kv/absent"] {
                world.ask(412, request, &[&format!("If-Match: {etag}")], "second").await;
            }
        }
        for mangled in ["", "\"*\"", "Cargo.toml"] {
            world.ask(412, "PUT /v1/kv/k", &[&format!("If-Match: {mangled}")], "second").await;
            world.ask(400, "PUT /v1/kv/k", &[&format!("If-None-Match: {mangled}")], "second").await;
        }
        assert_eq!(world.client.get("k").await.unwrap().unwrap().value, "first");
    });
}

#[test]
fn only_a_replayed_reply_is_marked() {
    for shards in [1, 4] {
        simulate(async || {
            let world = World::with_shards(9, shards).await;
            world.client.put_many((0..20).map(|number| (format!("d/{number}"), "text"))).await.unwrap();
            let lease = world.expect(200, "POST /v1/leases?key=k&ttl=1h", "").await;
            let revoke = format!("DELETE /v1/leases/{}", lease["lease"].as_str().unwrap());
            let increments = |keys: &[&str]| {
                let ops = Vec::from_iter(keys.iter().map(|key| json!({"incr": {"key": key, "by": 1}})));
                json!({"then": ops}).to_string()
            };
            let json = "Content-Type: application/json";
            for (number, (status, request, header, body)) in [
                (200, "PUT /v1/kv/k", json, ""),
                (412, "PUT /v1/kv/k", "If-None-Match: *", ""),
                (404, "PUT /v1/kv/absent?keep_lifetime=true", json, ""),
                (200, "DELETE /v1/kv/absent", json, ""),
                (200, "POST /v1/txn", json, &*increments(&["a", "b", "c", "e"])),
                (400, "POST /v1/txn", json, &increments(&["d/1"])),
                (200, "DELETE /v1/kv?prefix=d/", json, ""),
                (200, "POST /v1/leases?key=k", json, ""),
                (200, &revoke, json, ""),
                (200, "POST /v1/locks/l?ttl=1h", json, ""),
                (423, "POST /v1/locks/l?ttl=1h", json, ""),
            ]
            .into_iter()
            .enumerate()
            {
                let key = format!("Idempotency-Key: {number}");
                for is_repeat in [false, true, true] {
                    let (is_marked, _) = world.ask(status, request, &[&key, header], body).await;
                    assert_eq!(is_marked, is_repeat, "{request} with {shards} shards");
                }
                assert!(!world.ask(422, "PUT /v1/kv/k", &[&key], "other").await.0);
            }
            assert!(!world.ask(200, "PUT /v1/kv/k", &[], "").await.0);
            assert!(!world.ask(200, "GET /v1/kv/k", &["Idempotency-Key: 0"], "").await.0);
        });
    }
}
