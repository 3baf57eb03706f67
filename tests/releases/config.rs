//! Loads the configuration files of each release from 0.8.0 on. Its `reference.toml` has every key.

use quorate::node::config::Config;

use crate::recorded::{report, with_interfaces};

#[test]
fn configuration_files_still_load() {
    for release in with_interfaces() {
        let pattern = format!("{}/config/**/*.toml", glob::Pattern::escape(&release.to_string_lossy()));
        let files: Vec<_> =
            glob::glob(&pattern).expect("a pattern").map(|file| file.expect("readable")).collect();
        assert!(files.contains(&release.join("config/reference.toml")), "{files:?}");
        let problems = files.iter().filter_map(|file| Config::load(file).err());
        report(&release, &problems.map(|problems| problems.to_string()).collect::<Vec<_>>());
    }
}

/// A file also loads if one of its keys is accepted but no longer used.
#[test]
fn configuration_keys_still_exist() {
    for release in with_interfaces() {
        let text = std::fs::read_to_string(release.join("config/reference.toml")).expect("it is readable");
        let reference: toml::Table = text.parse().expect("TOML");
        let mut keys = Vec::new();
        for (section, table) in &reference {
            let table = table.as_table().expect("a section is a table");
            keys.extend(table.keys().map(|key| format!("{section}.{key}")));
        }
        assert!(keys.len() > 40, "{keys:?}");
        keys.retain(|key| !Config::has_key(key));
        report(&release, &keys);
    }
}
