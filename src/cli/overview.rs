//! The list of commands in `quorate --help`. It has headings, which clap does not offer for subcommands.

use std::fmt::Write;

use clap::Command;

/// The everyday commands come first.
pub const GROUPS: [(&str, &[&str]); 8] = [
    (
        "Everyday",
        &["up", "put", "get", "del", "ls", "range", "watch", "history", "undo", "status", "top", "du"],
    ),
    (
        "Data",
        &[
            "append", "cas", "incr", "expire", "batch", "settle", "lease", "lock", "machine", "actor",
            "compact",
        ],
    ),
    ("MapReduce", &["mr", "hadoop"]),
    ("Cluster", &["node", "etcd", "config", "group", "shard", "leader", "tree", "alarm", "read-only"]),
    ("Security", &["cert", "user", "role"]),
    ("Backup and migration", &["backup", "restore", "check", "salvage", "reshard", "import", "migrate"]),
    ("Testing", &["bench", "chaos", "sim", "verify"]),
    ("Other", &["generate", "version"]),
];

/// Gives the root command a help that lists its subcommands in groups.
pub(super) fn add_to(root: Command) -> Command {
    let heading = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    // Writing to a string cannot fail.
    for (title, names) in GROUPS {
        let _ = writeln!(template, "{heading}{title} commands:{heading:#}");
        for name in names {
            let about = root.find_subcommand(name).and_then(Command::get_about);
            let about = about.expect("every listed command exists, and has a description");
            let _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
        }
        template.push('\n');
    }
    let _ = write!(template, "{heading}Options:{heading:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}
