//! Takeovers from different versions of etcd, and by several members.

use common::Reserved;
use quorate_etcd::logic::bolt::Writer;
use serde_json::{Value, json};

use super::super::client::{number, put, range};
use super::super::members::list;
use super::{DATABASE, LOG, Member, integer, nested, put_request, segment};

/// The kinds of records and entries.
const ENTRY: u64 = 2;
const STATE: u64 = 3;
const SNAPSHOT: u64 = 5;
const NORMAL: u64 = 0;
const CHANGE_OF_MEMBERS: u64 = 1;

/// The index of the snapshot, and of the last entry that the database has.
const APPLIED: u64 = 3;

/// Returns a database without keys.
fn database(storage_version: &str, cluster_version: &str, members: &[Value]) -> Vec<u8> {
    let pair = |key: &str, value: &[u8]| (key.to_owned(), value.to_vec());
    let of_member = |member: &Value| pair(&member["id"].to_string(), member.to_string().as_bytes());
    let meta = vec![
        pair("consistent_index", &APPLIED.to_be_bytes()),
        pair("storageVersion", storage_version.as_bytes()),
    ];
    let mut pages = Vec::new();
    let mut sink = |bytes: &[u8]| {
        pages.extend_from_slice(bytes);
        Ok(())
    };
    let mut writer = Writer::new(&mut sink);
    for (name, entries) in [
        ("key", Vec::new()),
        ("meta", meta),
        ("cluster", vec![pair("clusterVersion", cluster_version.as_bytes())]),
        ("members", members.iter().map(of_member).collect()),
    ] {
        for (key, value) in entries {
            writer.put(key.as_bytes(), value).expect("written");
        }
        writer.end_bucket(name).expect("written");
    }
    let layout = writer.finish().expect("written");
    [layout.head(), pages].concat()
}

fn entry(kind: Option<u64>, term: u64, index: u64, data: &[u8]) -> (u64, Vec<u8>) {
    let kind = kind.map(|kind| integer(1, kind)).unwrap_or_default();
    (ENTRY, [kind, integer(2, term), integer(3, index), nested(4, data)].concat())
}

/// Returns the records of a committed snapshot.
fn snapshot(term: u64) -> Vec<(u64, Vec<u8>)> {
    vec![
        (SNAPSHOT, [integer(1, APPLIED), integer(2, term)].concat()),
        (STATE, [integer(1, term), integer(3, APPLIED)].concat()),
    ]
}

/// Returns a log that begins after a snapshot, and so does not show the members.
fn purged_log(member: u64, kind: Option<u64>, requests: &[Vec<u8>]) -> Vec<u8> {
    let mut records = snapshot(2);
    records.extend((APPLIED + 1..).zip(requests).map(|(index, request)| entry(kind, 2, index, request)));
    segment(member, records)
}

fn set_version(version: &str) -> Vec<u8> {
    nested(1300, &nested(1, version.as_bytes()))
}

/// Returns three members, and how etcd records them.
fn cluster() -> ([Member; 3], Vec<Value>) {
    let members = [(); 3].map(|()| Member::new(&[]));
    let record = |(id, member): (u64, &Member)| {
        let name = format!("m{id}");
        json!({"id": id, "name": name, "peerURLs": [peer_url(member)]})
    };
    let records = (1..).zip(&members).map(record).collect();
    (members, records)
}

fn peer_url(member: &Member) -> String {
    format!("http://{}", member.1.addresses[1])
}

#[test]
fn the_version_decides_whether_a_refused_transaction_is_executed() {
    let ([member, ..], records) = cluster();
    let read_of_future = nested(1, &[nested(1, b"a"), integer(4, 99)].concat());
    let write = nested(2, &nested(1, b"refused"));
    let txn = nested(6, &[nested(2, &read_of_future), nested(2, &write)].concat());
    for (storage, cluster, logged, kind, expected) in [
        ("3.6.0", "3.6.0", "3.6.0", Some(NORMAL), "3.6"),
        ("3.7.0", "3.6.0", "3.6.0", Some(NORMAL), "3.7"),
        ("3.6.0", "3.7.0", "3.6.0", Some(NORMAL), "3.7"),
        ("", "3.0.0", "3.7.0", Some(NORMAL), "3.7"),
        ("", "3.0.0", "3.0.0", None, "3.7"),
    ] {
        member.write(DATABASE, &database(storage, cluster, &records));
        member.write(LOG, &purged_log(1, kind, &[txn.clone(), set_version(logged), put_request("later", 0)]));
        let report = member.says(&["dry-run"], 0, &format!("version of etcd: {expected}"));
        let is_executed = expected == "3.6";
        assert!(
            report.contains(if is_executed { "2 keys at revision 3" } else { "1 key at revision 2" }),
            "{report}"
        );
        assert_eq!(report.contains("warning: revision 2 is a transaction"), is_executed, "{report}");
    }
}

#[test]
fn an_unknown_version_is_refused() {
    const WORDS: &str = "knows only those up to 3.7";
    let ([member, ..], records) = cluster();
    for (storage, cluster, logged) in [
        ("3.7.0", "3.7.0", "3.8.0"),
        ("3.7.0", "3.10.0", "3.7.0"),
        ("next", "3.7.0", "3.7.0"),
        ("4.0.0", "3.7.0", "3.7.0"),
    ] {
        member.write(DATABASE, &database(storage, cluster, &records));
        member.write(LOG, &purged_log(1, None, &[set_version(logged)]));
        member.says(&["dry-run"], 65, WORDS);
        member.is_refused(65, WORDS);
        assert!(!member.path("quorate").exists());
    }
    member.says(&["dry-run", member.path(DATABASE).to_str().expect("text")], 65, WORDS);
}

#[tokio::test]
async fn members_meet_at_any_of_their_peer_urls_and_one_that_never_started_has_no_name() {
    let (members, mut records) = cluster();
    let closed = Reserved::addresses(2);
    let unlisted = Reserved::addresses(2);
    for (number, address) in closed.addresses.iter().enumerate() {
        records[number]["peerURLs"] = json!([format!("http://{address}"), peer_url(&members[number])]);
    }
    records[2] = json!({"id": 3, "peerURLs": [peer_url(&members[2])], "isLearner": true});
    let mut running = Vec::new();
    for (id, (member, address)) in (1..).zip(members.iter().zip(&unlisted.addresses)) {
        member.write(DATABASE, &database("3.7.0", "3.7.0", &records));
        member.write(LOG, &purged_log(id, None, &[put_request("kept", 0)]));
        // The URL that works is not the first listener either.
        running.push(member.spawn(&[
            format!("--name=m{id}"),
            format!("--initial-advertise-peer-urls=http://{address}"),
            format!("--listen-peer-urls=http://{address},{}", peer_url(member)),
        ]));
    }
    let etcd = members[0].serving().await;
    assert_eq!(etcd.keys(range("kept", "")).await, ["kept"]);
    assert_eq!(
        list(&etcd).await[2],
        json!({"ID": "3", "peerURLs": records[2]["peerURLs"], "isLearner": true})
    );
}

#[tokio::test]
async fn restored_members_keep_their_names() {
    let (members, records) = cluster();
    let mut log = Vec::new();
    let mut nameless = json!({});
    for (id, record) in (1..).zip(&records) {
        let change = [integer(3, id), nested(4, record.to_string().as_bytes())].concat();
        log.push(entry(Some(CHANGE_OF_MEMBERS), 1, id, &change));
        let urls = json!({"peerURLs": record["peerURLs"]}).to_string();
        nameless[id.to_string()] = json!({"Children": {"raftAttributes": {"Value": urls}}});
    }
    log.extend(snapshot(1));
    let store = json!({"Root": {"Children": {"0": {"Children": {"members": {"Children": nameless}}}}}});
    let store = nested(1, store.to_string().as_bytes());
    let file = [integer(1, crc32c::crc32c(&store).into()), nested(2, &store)].concat();
    // An old `etcdctl` leaves the members of the saved cluster in the database.
    let outdated = [json!({"id": 9, "peerURLs": records[2]["peerURLs"]})];
    let mut running = Vec::new();
    for (id, member) in (1..).zip(&members[..2]) {
        member.write(DATABASE, &database("3.6.0", "3.6.0", &outdated));
        member.write(LOG, &segment(id, log.clone()));
        member.write("member/snap/0000000000000001-0000000000000003.snap", &file);
        running.push(member.spawn(&[format!("--name=m{id}")]));
    }
    let listed = list(&members[0].serving().await).await;
    assert_eq!(
        Value::from_iter(listed.iter().map(|member| member["name"].clone())),
        json!(["m1", "m2", "m3"])
    );
}

#[tokio::test]
async fn a_member_that_offers_the_last_round_does_not_block_the_others() {
    let (members, records) = cluster();
    let state = json!({"promised": {"round": u64::MAX, "member": 1}}).to_string();
    members[0]
        .write("quorate/takeover", format!("{:08x} {state}\n", crc32fast::hash(state.as_bytes())).as_bytes());
    let mut running = Vec::new();
    for (id, member) in (1..).zip(&members) {
        member.write(DATABASE, &database("3.7.0", "3.7.0", &records));
        member.write(LOG, &purged_log(id, None, &[]));
        running.push(member.spawn(&[format!("--name=m{id}")]));
        if id == 2 {
            member.logs("its offer is invalid").await;
        }
    }
    let etcd = members[0].serving().await;
    assert_eq!(number(&etcd.call("kv/put", put("key", "")).await["header"]["revision"]), 2);
}
