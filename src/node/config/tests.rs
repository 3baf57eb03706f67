use super::*;

#[test]
fn the_built_in_configuration_is_three_local_nodes_with_defaults() {
    let config = Config::local();
    let addresses: Vec<&str> = config.cluster.nodes.iter().map(|node| node.address.as_str()).collect();
    assert_eq!(addresses, ["127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103"]);
    let mut defaults = Config::default();
    defaults.cluster.nodes = config.cluster.nodes.clone();
    defaults.http.address = "127.0.0.1:720{id}".to_owned();
    assert_eq!(config, defaults);
}

#[test]
fn the_node_id_is_filled_into_the_data_directory() {
    let mut config = Config::local();
    config.cluster.nodes[1].data_dir = Some("/elsewhere".into());
    assert_eq!(config.data_dir(NodeId(1)), PathBuf::from("quorate-data/node-1"));
    assert_eq!(config.data_dir(NodeId(2)), PathBuf::from("/elsewhere"));
    config.set_data_root(Path::new("/root"));
    assert_eq!(config.data_dir(NodeId(2)), PathBuf::from("/root/node-2"));
}

#[test]
fn the_reference_and_the_example_files_are_valid() {
    for (name, text) in [
        ("reference.toml", include_str!("../../../config/reference.toml")),
        ("single.toml", include_str!("../../../config/single.toml")),
        ("sharded.toml", include_str!("../../../config/sharded.toml")),
        ("three-machines.toml", include_str!("../../../config/cluster/three-machines.toml")),
    ] {
        Config::parse(text, name).unwrap_or_else(|problems| panic!("{problems}"));
    }
}

/// With work that grows with the square of the file, this test would run for hours.
#[test]
fn each_problem_of_a_very_long_file_is_reported_with_its_line() {
    const COUNT: usize = 100_000;
    let last = |text: String| {
        let mut problems = Config::parse(&text, "test").expect_err("it has problems").problems;
        problems.retain(|problem| problem.line.is_some());
        assert!(problems.len() >= COUNT - 1, "{} problems", problems.len());
        problems.pop().expect("it has problems").to_string()
    };
    let unknown = last((1..=COUNT).map(|number| format!("key_{number} = 1\n")).collect());
    assert!(unknown.starts_with("key_100000 (line 100000): unknown key"), "{unknown}");
    let nodes =
        last((1..=COUNT).map(|id| format!("[[cluster.nodes]]\nid = {id}\naddress = 'a:1'\n")).collect());
    let expected =
        "cluster.nodes[99999].address (line 300000): \"a:1\" is already used by cluster.nodes[0].address";
    assert_eq!(nodes, expected);
    let malformed = last("\"ä\" = ?\n".repeat(COUNT));
    assert!(malformed.starts_with("line 100000: column 7: malformed TOML"), "{malformed}");
}
