//! Errors in a configuration: all are reported at once, with the path and line of each key.

use proptest::prelude::*;
use quorate::node::config::Config;

fn problems(text: &str) -> String {
    Config::parse(text, "test.toml").expect_err("this configuration is invalid").to_string()
}

#[test]
fn all_errors_are_reported_at_once_with_their_paths() {
    let text = r#"
[cluster]
id = "my cluster"
shards = "one"
size = 3

[[cluster.nodes]]
id = 1
address = "127.0.0.1"

[[cluster.nodes]]
id = 1
adress = "127.0.0.1:7102"

[[cluster.nodes]]
id = -3
address = "127.0.0.1:7103"

[raft]
election_timout_ms = 50
election_timeout = 50
heartbeat_s = 60
max_log_bytes = 1024
lease_reads = 1
segment_bytes = 5

[storage]
segment_bytes = 1_000

[log]
level = "loud"
format = "xml"

[launcher]
max_restarts = 5000000000

[nett]
idle_timeout_ms = 1
"#;
    let expected = r#"configuration test.toml: 19 problems
  cluster.id (line 3): must have 1 to 64 letters, digits, dots, dashes or underscores
  cluster.shards (line 4): expected an integer, found the string "one"; write a number without quotes or unit
  cluster.size (line 5): unknown key; valid keys are id, join, nodes, shards
  cluster.nodes[0].address (line 9): "127.0.0.1" has no port; write host:port, such as "127.0.0.1:7101"
  cluster.nodes[1].address (line 11): required, but missing
  cluster.nodes[1].id (line 12): 1 is already used by cluster.nodes[0].id
  cluster.nodes[1].adress (line 13): unknown key; did you mean `address`?
  cluster.nodes[2].id (line 16): invalid value: integer `-3`, expected u64
  raft.election_timout_ms (line 20): unknown key; did you mean `election_timeout_ms`?
  raft.election_timeout (line 21): unknown key; did you mean `election_timeout_ms`?
  raft.heartbeat_s (line 22): unknown key; valid keys are election_timeout_ms, lease_reads, max_log_bytes
  raft.max_log_bytes (line 23): 1024 is out of range; use a value from 131072 to 1099511627776
  raft.lease_reads (line 24): expected true or false, found the integer 1
  raft.segment_bytes (line 25): unknown key; did you mean `storage.segment_bytes`?
  storage.segment_bytes (line 28): 1000 is out of range; use a value from 1048576 to 2147483648
  log.level (line 31): "loud" is not a log level; use off, error, warn, info, debug, trace, or directives such as "info,quorate::net=debug"
  log.format (line 32): unknown variant `xml`, expected `text` or `json`
  launcher.max_restarts (line 35): invalid value: integer `5000000000`, expected u32
  nett (line 37): unknown key; did you mean `net`?"#;
    let found = problems(text);
    assert_eq!(found, expected, "found:\n{found}");
}

#[test]
fn malformed_toml_is_reported_with_line_and_column() {
    let found = problems("[cluster]\nid = \"local\"\ngroups = \n\n[raft\nheartbeat_ms = 1\n");
    assert!(found.contains("line 3: column 10: malformed TOML: "), "{found}");
    assert!(found.contains("line 5: column 6: malformed TOML: "), "{found}");
}

#[test]
fn a_cluster_without_nodes_is_refused() {
    assert_eq!(
        problems(""),
        "configuration test.toml: cluster.nodes: no nodes; add a [[cluster.nodes]] table with an id and an address, \
         or set cluster.join to the address of a running cluster"
    );
}

#[test]
fn a_table_in_the_wrong_shape_is_one_problem() {
    let found = problems("raft = 5\n[cluster.nodes]\nid = 1\n");
    assert_eq!(
        found,
        "configuration test.toml: 2 problems\n  \
         raft (line 1): expected a table, found the integer 5; write it as a [section]\n  \
         cluster.nodes (line 2): expected an array of tables, found a table; write [[...]] with double brackets"
    );
}

#[test]
fn nodes_must_not_share_an_address_or_a_data_directory() {
    let nodes = |second: &str| {
        format!(
            "node.data_dir = \"data\"\n[[cluster.nodes]]\nid = 1\naddress = \"a:1\"\n\
             [[cluster.nodes]]\nid = 2\n{second}"
        )
    };
    let same_address = problems(&nodes("address = \"a:1\"\ndata_dir = \"other\""));
    assert!(
        same_address.contains("cluster.nodes[1].address (line 7): \"a:1\" is already used"),
        "{same_address}"
    );
    let same_data = problems(&nodes("address = \"a:2\""));
    assert!(same_data.contains("node.data_dir (line 1): n1 and n2 would share"), "{same_data}");
    let own_data = problems(&nodes("address = \"a:2\"\ndata_dir = \"data\""));
    assert!(own_data.contains("cluster.nodes[1].data_dir (line 8): n1 and n2 would share"), "{own_data}");
    // On different machines, the paths can be the same.
    Config::parse(&nodes("address = \"b:1\""), "test.toml").expect("a good configuration");
}

#[test]
fn mapreduce_requires_limits_that_fit_the_coordinator() {
    let text = |enabled: bool| {
        format!(
            "[[cluster.nodes]]\nid = 1\naddress = \"a:1\"\n[limits]\nmax_key_bytes = 32\nmax_value_bytes = 65536\n\
             max_txn_bytes = 131072\nmax_txn_ops = 64\n[mapreduce]\nenabled = {enabled}"
        )
    };
    Config::parse(&text(false), "test.toml").expect("the limits are only checked if jobs are enabled");
    let found = problems(&text(true));
    for (line, least) in [(5, 64), (6, 524_288), (7, 2_097_152), (8, 65)] {
        assert!(found.contains(&format!("(line {line}): ")), "{found}");
        assert!(found.contains(&format!("jobs need at least {least}")), "{found}");
    }
}

#[test]
fn the_largest_key_and_value_must_fit_in_a_transaction() {
    let found =
        problems("[[cluster.nodes]]\nid = 1\naddress = \"a:1\"\n[limits]\nmax_value_bytes = 2097152\n");
    assert!(
        found.contains("limits.max_value_bytes (line 5): limits.max_txn_bytes = 2097152 must be at least"),
        "{found}"
    );
}

#[test]
fn an_unreadable_file_is_named() {
    let found =
        Config::load("/nowhere/quorate.toml".as_ref()).expect_err("there is no such file").to_string();
    assert!(found.starts_with("configuration /nowhere/quorate.toml: cannot be read: "), "{found}");
}

const REFERENCE: &str = include_str!("../../config/reference.toml");

/// A random change to a text.
#[derive(Clone, Debug)]
enum Edit {
    /// Replaces the value in a line.
    Value(&'static str),
    /// Inserts these characters into a line.
    Insert(String),
    Remove,
    Repeat,
    /// Moves a line to the start of the file, out of its section.
    Lift,
    /// Removes all lines from here on.
    Cut,
}

fn edit() -> impl Strategy<Value = Edit> {
    let values = [
        "-1",
        "0",
        "1",
        "9223372036854775807",
        "-9223372036854775808",
        "9223372036854775808",
        "1e308",
        "nan",
        "true",
        "\"\"",
        "\"{id}\"",
        "\"\\u0000\"",
        "1979-05-27T07:32:00Z",
        "[]",
        "[[]]",
        "{}",
        "{ a = 1, b.c = [{ d = 2 }] }",
        "'''",
    ];
    prop_oneof![
        4 => prop::sample::select(values.to_vec()).prop_map(Edit::Value),
        2 => "[\\PC\\x00\\t\\[\\]\\{\\}=.,\"'#\\\\]{1,6}".prop_map(Edit::Insert),
        1 => Just(Edit::Remove),
        1 => Just(Edit::Repeat),
        1 => Just(Edit::Lift),
        1 => Just(Edit::Cut),
    ]
}

/// Applies an edit at the line and column that the two indexes select.
fn apply(lines: &mut Vec<String>, (line, column): (prop::sample::Index, prop::sample::Index), edit: &Edit) {
    if lines.is_empty() {
        return;
    }
    let at = line.index(lines.len());
    match edit {
        Edit::Value(value) => {
            // The selected line may be a comment, so this changes the next assignment.
            let next = lines[at..].iter_mut().find(|line| line.contains(" = ") && !line.starts_with('#'));
            if let Some(line) = next {
                let key = line.split(" = ").next().unwrap_or_default().to_owned();
                *line = format!("{key} = {value}");
            }
        }
        Edit::Insert(text) => {
            let places: Vec<usize> =
                lines[at].char_indices().map(|(place, _)| place).chain([lines[at].len()]).collect();
            let place = places[column.index(places.len())];
            lines[at].insert_str(place, text);
        }
        Edit::Remove => drop(lines.remove(at)),
        Edit::Repeat => lines.insert(at, lines[at].clone()),
        Edit::Lift => {
            let line = lines.remove(at);
            lines.insert(0, line);
        }
        Edit::Cut => lines.truncate(at),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_text_is_valid_or_has_errors_with_line_numbers(
        edits in prop::collection::vec(((any::<prop::sample::Index>(), any::<prop::sample::Index>()), edit()), 0..6)
    ) {
        let mut lines: Vec<String> = REFERENCE.lines().map(ToOwned::to_owned).collect();
        for (place, edit) in &edits {
            apply(&mut lines, *place, edit);
        }
        let text = lines.join("\n");
        match Config::parse(&text, "edited.toml") {
            Ok(config) => prop_assert!(!config.cluster.nodes.is_empty()),
            Err(found) => {
                prop_assert!(!edits.is_empty(), "the reference configuration is rejected: {found}");
                prop_assert!(!found.problems.is_empty());
                for problem in &found.problems {
                    prop_assert!(problem.line.is_none_or(|line| line >= 1 && line <= lines.len().max(1)), "{problem}");
                    prop_assert!(!problem.message.is_empty());
                }
            }
        }
    }
}
