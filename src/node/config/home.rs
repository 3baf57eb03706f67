//! Replaces `~` at the start of paths by the home directory, as a shell does.

use std::path::{Path, PathBuf};

use super::text::Walk;
use super::{Config, with_id};

pub(super) fn expand(config: &mut Config, walk: &mut Walk<'_>) {
    let ids: Vec<_> = config.cluster.nodes.iter().map(|node| node.id).collect();
    let of_node = |path: &Path, id| PathBuf::from(with_id(&path.to_string_lossy(), id));
    let has_literal_home = Path::new("~").exists();
    let exists =
        |path: &Path| has_literal_home && (path.exists() || ids.iter().any(|id| of_node(path, *id).exists()));
    let common = [
        ("node.data_dir".to_owned(), &mut config.node.data_dir),
        ("security.certificates".to_owned(), &mut config.security.certificates),
        ("etcd.certificate".to_owned(), &mut config.etcd.certificate),
        ("etcd.key".to_owned(), &mut config.etcd.key),
        ("etcd.client_authority".to_owned(), &mut config.etcd.client_authority),
        ("mapreduce.dir".to_owned(), &mut config.mapreduce.dir),
    ];
    let nodes = config.cluster.nodes.iter_mut().enumerate();
    let own =
        nodes.filter_map(|(i, node)| Some((format!("cluster.nodes[{i}].data_dir"), node.data_dir.as_mut()?)));
    for (key, path) in common.into_iter().chain(own) {
        let Ok(rest) = path.strip_prefix("~") else { continue };
        // A node that has been using the path literally must not start again without its data.
        if exists(path) {
            config.warnings.push(format!(
                "{key} is in a directory named ~ below the working directory, because that exists; to use the home \
                 directory, stop the node and move it there"
            ));
        } else if let Some(home) = std::env::var_os("HOME").filter(|home| !home.is_empty()) {
            *path = PathBuf::from(home).join(rest);
        } else {
            walk.report(&key, "begins with ~, but HOME is not set; write the whole path");
        }
    }
}
