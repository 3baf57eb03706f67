//! Zones in the configuration, the commands and the metrics. The scenario `zones` draws the placements.

use std::io::Write;
use std::net::TcpStream;

use common::wait::wait_until;
use common::{Cluster, Reserved, quorate, run};
use quorate::logic::ids::NodeId;
use serde_json::{Value, json};

use super::members::Machine;

fn metrics(address: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    std::io::read_to_string(stream)
}

#[tokio::test]
async fn a_drain_keeps_three_zones_and_any_other_placement_is_reported_with_its_remedy() {
    let reserved = Reserved::addresses(1);
    let http = |node: &str| reserved.addresses[0].replace("127.0.0.1", &format!("127.0.0.{node}"));
    let mut cluster =
        Cluster::start_without_launcher(3, &format!("[http]\naddress = {:?}\n", http("{id}"))).await;
    let endpoints = cluster.addresses.clone();
    let command =
        |line: &str| run(quorate(&endpoints, &Vec::from_iter(line.split(' '))).args(["--timeout", "60s"]));
    let object =
        |line: &str| serde_json::from_str::<Value>(&command(&format!("{line} --json")).1).expect("JSON");
    assert!(!command("node list").1.contains("ZONE") && !command("status --json").1.contains("zone"));

    for (node, zone) in cluster.nodes().zip(["a", "b", "c"]) {
        cluster.reconfigure(&format!("id = {}\n", node.0), &format!("id = {}\nzone = {zone:?}\n", node.0));
        cluster.kill_node(node);
        cluster.start_node(node);
        wait_until("the zone", async || object("node list")["nodes"][node.0 as usize - 1]["zone"] == zone)
            .await;
    }
    let join = async |name, zone, replaces| {
        let position = object("node list")["nodes"].as_array().expect("a list").len();
        let mut machine = Machine::new(&cluster, name, replaces);
        machine.start_with(&endpoints.join(","), &["--zone", zone]);
        if replaces.is_none() {
            wait_until("the spare", async || object("status")["nodes"][position]["ready"] == true).await;
        }
        machine
    };
    let _spares = [join("n4", "a", None).await, join("n5", "c", None).await];
    let drained = object("node drain 3 --wait");
    assert_eq!((&drained["groups"]["1"], &drained["warnings"]), (&json!([1, 2, 5]), &Value::Null));
    assert!(command("node drain 3 --wait").1.contains("keep n1, n2, n5 running"));
    wait_until("a healthy cluster", async || command("status").0 == Some(0)).await;

    let risk = "the loss of zone a (n1, n4) would stop the shards of group 1";
    let (code, _, warning) = command("group replace 1 --node 5 --with 4 --wait");
    assert!(code == Some(0) && warning.contains(risk), "{warning}");
    let (code, text, errors) = command("status");
    assert!(code != Some(0) && (text + &errors).contains(risk));
    wait_until("the metric", async || {
        command("leader transfer --to 1");
        let page = metrics(&http("1")).unwrap_or_default();
        let has = |sample| page.contains(&format!("quorate_zone_dependent_shards{sample}"));
        has(r#"{zone="a"} 1"#)
            && has(r#"{zone="b"} 0"#)
            && object("status")["health"]["needed_zones"] == json!(["a"])
    })
    .await;

    let remedy = warning.split('`').nth(1).and_then(|it| it.strip_prefix("quorate ")).expect("a command");
    assert!(object(&format!("{remedy} --wait"))["warnings"].is_null());
    wait_until("a healthy cluster", async || command("status").0 == Some(0)).await;

    let misplaced = join("n6", "a", Some(NodeId(2))).await;
    wait_until("a warning", async || misplaced.log().contains("the loss of zone a (n1, n6)")).await;
}

#[test]
fn the_check_of_a_configuration_names_a_zone_with_a_majority() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let warnings = |zones: [&str; 3]| {
        let mut text = "[cluster]\nid = \"test\"\n".to_owned();
        for (id, zone) in (1..).zip(zones) {
            text +=
                &format!("[[cluster.nodes]]\nid = {id}\naddress = \"127.0.0.1:710{id}\"\nzone = {zone:?}\n");
        }
        std::fs::write(file.path(), text).expect("it is written");
        let (code, _, warnings) = run(quorate(&[], &["config", "check"]).arg(file.path()));
        assert_eq!(code, Some(0), "{warnings}");
        warnings
    };
    assert_eq!(warnings(["a", "b", "c"]), "");
    assert!(warnings(["a", "b", "a"]).contains("the loss of zone a (n1, n3)"));
}
