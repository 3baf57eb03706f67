//! What paths mean to `hadoop fs`: patterns, hosts, links, the configuration, and the trash.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use proptest::sample::select;
use regex::Regex;

use super::{HDFS, HadoopShell};

/// The mode, and the content or the target, of everything below a directory.
pub(super) fn snapshot(directory: &Path) -> BTreeMap<PathBuf, (u32, Vec<u8>)> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(directory).expect("readable") {
        let path = entry.expect("readable").path();
        // Quorate's own records are not part of HDFS.
        if path.ends_with(".quorate-hadoop") {
            continue;
        }
        let found = path.symlink_metadata().expect("it exists");
        let content = match fs::read_link(&path) {
            Ok(target) => target.into_os_string().into_encoded_bytes(),
            Err(_) => fs::read(&path).unwrap_or_default(),
        };
        if found.is_dir() {
            all.extend(snapshot(&path));
        }
        all.insert(path, (found.permissions().mode(), content));
    }
    all
}

/// How a path begins.
#[derive(Clone, Copy, Debug)]
enum Start {
    Hdfs(&'static str),
    Local(&'static str),
    Refused(&'static str),
}

const STARTS: &[Start] = &[
    Start::Hdfs("/"),
    Start::Hdfs("/"),
    Start::Hdfs("./"),
    Start::Hdfs("hdfs:///"),
    Start::Hdfs("hdfs://prod:8020/"),
    Start::Local("file:"),
    Start::Local("file://"),
    Start::Refused("file://host"),
    Start::Refused("hdfs://backup"),
    Start::Refused("//a"),
    Start::Refused("s3a://a"),
];
const PARTS: &[&str] = &[
    "a", "a", "a", "b", "f", "f", "new", "out", "link", "", ".", "..", "*", "?", "[ab]", "[^a]", "{a,b}",
    "{a,}", "{}", "{,f}", "{.,..}", "f{,x}", "{a/f,b}", "n*",
];
/// `PATH` stands for the path. The last command is the only one whose whole effect the model has.
const COMMANDS: &[&str] = &[
    "-touchz PATH",
    "-mkdir -p PATH",
    "-chmod -R 700 PATH",
    "-put -f in PATH",
    "-appendToFile in PATH",
    "-mv PATH /moved",
    "-rmdir PATH",
    REMOVE,
    REMOVE,
    REMOVE,
];
const REMOVE: &str = "-rm -r -f PATH";
/// Deep enough that no path of the test leaves the directory of the shell.
const LOCAL: &str = "1/2/3/local";

/// Hadoop's rules: returns what the parts of a path name below `start`, or `None` if they leave `root`.
fn model(root: &Path, start: &Path, parts: &[&str]) -> Option<Vec<PathBuf>> {
    // Dots are removed as text, before braces around a slash are replaced. Such braces are two parts then.
    let mut normal: Vec<&str> = Vec::new();
    let mut start = start.to_owned();
    for part in parts.iter().flat_map(|part| part.split('/')) {
        match part {
            "" | "." => {}
            ".." if normal.pop().is_some() => {}
            ".." if start == root => return None,
            ".." => drop(start.pop()),
            _ => normal.push(part),
        }
    }
    let mut texts = vec![normal.join("/")];
    while texts[0].contains("{a/f,b}") {
        texts =
            texts.iter().flat_map(|text| ["a/f", "b"].map(|one| text.replacen("{a/f,b}", one, 1))).collect();
    }
    if texts[0].matches('{').count() > texts[0].matches('}').count() {
        return None;
    }
    let is_pattern = normal.iter().any(|part| part.contains(['*', '?', '[', '{']));
    let mut all = Vec::new();
    for text in &texts {
        let mut found = vec![start.clone()];
        for part in text.split('/').filter(|part| !part.is_empty()) {
            let pattern = part.replace('.', "\\.").replace('*', ".*").replace('?', ".");
            let pattern = pattern.replace('{', "(").replace(',', "|").replace('}', ")");
            let pattern = Regex::new(&format!("^{pattern}$")).expect("valid");
            let children = |directory: &PathBuf| -> Vec<PathBuf> {
                if !is_pattern {
                    return vec![directory.join(part)];
                }
                let entries = fs::read_dir(directory).into_iter().flatten().flatten();
                let entries = entries.filter(|entry| entry.file_name() != ".quorate-hadoop");
                entries
                    .filter(|entry| pattern.is_match(&entry.file_name().to_string_lossy()))
                    .map(|entry| entry.path())
                    .collect()
            };
            found = found.iter().flat_map(children).collect();
        }
        all.extend(found);
    }
    Some(all)
}

/// Resolves the links above the last part of a path.
fn real(path: &Path) -> PathBuf {
    let parent = path.parent().expect("it is in the directory of the shell");
    fs::canonicalize(parent).unwrap_or_else(|_| real(parent)).join(path.file_name().expect("it has a name"))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, max_shrink_iters: 200, ..ProptestConfig::default() })]

    #[test]
    fn a_command_changes_only_what_its_path_names(
        start in select(STARTS),
        parts in proptest::collection::vec(select(PARTS), 1..4),
        command in select(COMMANDS),
    ) {
        let shell = HadoopShell::new("new\n").with_hdfs();
        let top = fs::canonicalize(shell.path("")).expect("it exists");
        let (hdfs, local) = (top.join(HDFS), top.join(LOCAL));
        let home = hdfs.join("user/me");
        shell.write("outside/f", "kept");
        for directory in [&hdfs, &home, &local] {
            for name in ["f", "fx", "a/f", "a/a/f", "b/f"] {
                shell.write(directory.join(name).to_str().expect("UTF-8"), "old");
            }
            symlink(top.join("outside"), directory.join("out")).expect("created");
            symlink(top.join("outside/f"), directory.join("link")).expect("created");
        }
        let rest = parts.join("/");
        let (text, named) = match start {
            Start::Hdfs("/") if parts[0].is_empty() && parts.get(1).is_some_and(|part| !part.is_empty()) => {
                (format!("/{rest}"), None)
            }
            Start::Hdfs(start) => (format!("{start}{rest}"), model(&hdfs, if start == "./" { &home } else { &hdfs }, &parts)),
            Start::Local(start) => (format!("{start}{}/{rest}", local.display()), model(&top, &local, &parts)),
            Start::Refused(start) => (format!("{start}{}/{rest}", local.display()), None),
        };
        let bound = if matches!(start, Start::Hdfs(_)) { &hdfs } else { &top };
        let mut named = named.unwrap_or_default();
        let targets: Vec<PathBuf> = named.iter().filter_map(|path| fs::canonicalize(path).ok()).collect();
        named = named.iter().map(|path| real(path)).collect();
        if !command.starts_with("-rm") && !command.starts_with("-mv") {
            // Copies replace a link to a file. All else follows links.
            named.extend(targets.into_iter().filter(|path| path.is_dir() || !command.starts_with("-put")));
        }
        named.retain(|path| path.starts_with(bound));

        let before = snapshot(&top);
        let line = format!("fs -fs hdfs://prod {}", command.replace("PATH", &format!("'{text}'")));
        let (code, _, error) = shell.hadoop(&line);
        prop_assert!(matches!(code, Some(0 | 1)), "{line}: {error}");
        let after = snapshot(&top);
        let changed: BTreeSet<&PathBuf> =
            before.keys().chain(after.keys()).filter(|path| before.get(*path) != after.get(*path)).collect();
        for path in &changed {
            let is_new_parent = !before.contains_key(*path) && named.iter().any(|named| named.starts_with(path));
            let is_moved = !named.is_empty() && path.starts_with(hdfs.join("moved"));
            let is_named = named.iter().any(|named| path.starts_with(named));
            prop_assert!(is_named || is_new_parent || is_moved, "{line} changed {path:?}");
        }
        if command == REMOVE {
            let left: Vec<_> = named.iter().filter(|path| **path != hdfs && after.contains_key(*path)).collect();
            prop_assert!(left.is_empty(), "{line} left {left:?}: {error}");
        }
    }
}

fn with_files(names: &[&str]) -> HadoopShell {
    let shell = HadoopShell::new("new\n").with_hdfs();
    names.iter().for_each(|name| shell.write(&format!("{HDFS}/{name}"), "old\n"));
    shell
}

fn refuses(shell: &HadoopShell, line: &str, error: &str) {
    let before = snapshot(&shell.path(""));
    let (code, _, found) = shell.hadoop(line);
    assert!(code == Some(1) && found.contains(error), "{line}: {code:?} {found}");
    assert_eq!(snapshot(&shell.path("")), before, "{line}");
}

#[test]
fn an_empty_alternative_matches_nothing() {
    let shell = with_files(&["logs/mon", "sales/mon", "sales/tue", "user/me/keep", "user/me/tmp"]);
    refuses(&shell, "fs -rm -r /logs/{}", "No such file");
    assert_eq!(shell.ok("fs -rm -r /sales/{mon,} {,tmp}"), "Deleted /sales/mon\nDeleted tmp\n");
    refuses(&shell, "fs -touchz /sales/x*", "No such file");
    refuses(&shell, "fs -put in /*", "Too many matches");
    shell.ok("fs -put in /sa*");
    assert_eq!(shell.ok("fs -ls -C /sales hdfs://prod"), "/sales/in\n/sales/tue\nhdfs://prod/user/me/keep\n");
}

#[test]
fn other_hosts_and_file_systems_are_refused() {
    let shell = with_files(&["data/sales"]);
    refuses(&shell, &format!("fs -rm file://build{}", shell.path("in").display()), "Wrong FS");
    shell.ok("fs -test -e hdfs://prod:8020/data");
    for line in [
        "fs -rm -r -f hdfs://backup:8020/data",
        "fs -rm -r hdfs://prod:9000/data",
        "fs -fs backup:8020 -rm -r /data",
        "streaming -input /data -output hdfs://backup/out -mapper cat",
    ] {
        refuses(&shell, line, "is a second name node");
    }
    refuses(&shell, "fs -fs s3a://bucket -rm -r /data", "neither on this machine");
    refuses(&shell, "fs -rm -r //data", "begin a path with one slash");
    assert_eq!(shell.ok("fs -ls -C hdfs://PROD/"), "hdfs://PROD/data\n");
    shell.write(&format!("{HDFS}/.quorate-hadoop/name-node"), "prod:8020\nalias\n");
    shell.ok("fs -test -e hdfs://alias/data");
}

#[test]
fn the_configuration_selects_the_file_system() {
    let shell = with_files(&["user/me/in"]);
    shell.write("empty/core-site.xml", "<configuration></configuration>");
    shell.write(
        "old/core-site.xml",
        "<configuration><property name='fs.default.name' value='hdfs://nn'/></configuration>",
    );
    let (code, output, error) = shell.script(
        "set -e; eval \"$(bin/hadoop setup home)\"
        cp empty/core-site.xml home/etc/hadoop
        hdfs --config empty dfs -cat in; HADOOP_CONF_DIR=empty hdfs dfs -cat in
        HADOOP_CONF_DIR=empty mapred streaming -input in -output out -mapper cat; cat out/part-00000
        HADOOP_CONF_DIR=empty hdfs --config old dfs -cat in; hdfs dfs -cat in; hdfs --config home/etc/hadoop dfs -cat in
        sed s,hdfs://nn,file:///, old/core-site.xml > home/etc/hadoop/core-site.xml; hdfs dfs -cat in",
    );
    assert_eq!((code, output.as_str()), (Some(0), "new\nnew\nnew\t\nold\nold\nold\nnew\n"), "{error}");
}

#[test]
fn copies_replace_links_and_leave_out_checksums() {
    let shell = with_files(&["a"]);
    symlink("in", shell.path("link")).expect("created");
    shell.ok("fs -get -f /a link");
    assert_eq!(shell.script("cat in link").1, "new\nold\n");
    assert_eq!(shell.script("bin/hadoop fs -get -f /a /dev/stdout > got; cat got").1, "old\n");
    ["d/x", "d/.x.crc", "d/.hidden"].iter().for_each(|name| shell.write(name, ""));
    shell.ok("fs -put d /d");
    assert_eq!(shell.ok("fs -ls -C /d"), "/d/.hidden\n/d/x\n");
}

#[test]
fn the_trash_keeps_removed_files_for_its_interval() {
    let shell = with_files(&["d/a", "d/b", "d/c", "user/me/.Trash/200101000000/x", "user/me/.Trash/mine"]);
    let fs = |line: &str| shell.ok(&format!("fs -D fs.trash.interval=60 {line}"));
    assert_eq!(fs("-rm /d/a"), "");
    assert_eq!(fs("-rm -skipTrash /d/b"), "Deleted /d/b\n");
    fs("-put in /d/a");
    fs("-rm /d/a");
    assert_eq!(fs("-cat .Trash/Current/d/*"), "old\nnew\n");
    assert_eq!(fs("-rm .Trash/Current/d/a"), "Deleted .Trash/Current/d/a\n");
    refuses(&shell, "fs -D fs.trash.interval=60 -rm -r /user", "it contains the trash");
    for _ in 0..2 {
        fs("-expunge");
        assert_eq!(fs("-ls -C .Trash").lines().count(), 2, "the old checkpoint is deleted");
        assert_eq!(fs("-cat .Trash/[0-9]*/d/*"), "new\n");
    }
    fs("-rm /d/c");
    fs("-expunge -immediate");
    assert_eq!(fs("-ls -C .Trash"), ".Trash/mine\n");
    fs("-fs local -rm in");
    assert_eq!(shell.script("cat \"$HOME/.Trash/Current$(pwd -P)/in\"").1, "new\n");
}
