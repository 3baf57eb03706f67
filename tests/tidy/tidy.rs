//! Checks rules about the source text: which module may import which, and what the pure state machines must not use.
//! See "Rules that a test checks" in ARCHITECTURE.md.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The top-level modules from the lowest to the highest layer, each with the modules that it may import. Cargo keeps
/// the order of the crates below `crates/`.
const MODULES: &[(&str, &[&str])] = &[
    ("allocator", &[]),
    ("logic", &[]),
    ("encoding", &[]),
    ("messages", &["logic"]),
    ("net", &["messages", "logic"]),
    ("storage", &[]),
    ("mapreduce", &[]),
    ("actors", &["mapreduce", "net", "storage", "messages", "logic"]),
    ("client", &["actors", "net", "messages", "encoding", "logic"]),
    ("node", &["client", "actors", "mapreduce", "net", "storage", "messages", "logic"]),
    ("rsm", &["client", "net", "messages", "encoding", "logic"]),
    ("remote", &["client", "net", "encoding", "logic"]),
    ("maintenance", &["node", "client", "actors", "net", "storage", "mapreduce", "messages", "logic"]),
    ("launcher", &["node", "logic"]),
    (
        "sim",
        &[
            "maintenance",
            "node",
            "remote",
            "rsm",
            "client",
            "actors",
            "mapreduce",
            "net",
            "storage",
            "messages",
            "logic",
        ],
    ),
    (
        "cli",
        &[
            "sim",
            "launcher",
            "maintenance",
            "node",
            "remote",
            "rsm",
            "client",
            "actors",
            "mapreduce",
            "net",
            "storage",
            "messages",
            "logic",
        ],
    ),
    ("job", &["cli", "encoding"]),
];

/// Where the pure cores are, and the plain data that they use.
const CORES: &[&str] = &[
    "src/actors/clerk/core/",
    "src/client/once/periods",
    "src/client/once/record.rs",
    "src/logic/",
    "src/messages/admin.rs",
    "src/messages/call.rs",
    "src/messages/client.rs",
    "src/messages/mapreduce.rs",
    "src/messages/wire.rs",
    "src/net/absence.rs",
    "src/net/server/admission.rs",
    "src/net/backoff.rs",
    "src/remote/frame.rs",
    "src/rsm/calls.rs",
    "src/rsm/format.rs",
    "src/rsm/identity.rs",
    "src/rsm/room.rs",
    "src/rsm/state.rs",
    "crates/etcd/src/logic/",
    "crates/logic/src/",
    "crates/mapreduce/src/logic/",
    "crates/supervision/src/core",
    "crates/supervision/src/restart.rs",
];

/// Reads the environment, which the cores beside it must not. It is not part of normal builds.
const MUTANTS: &str = "crates/logic/src/mutants.rs";

/// Modules that only group others: (layer, group). They are not part of public paths.
const GROUPS: &[(&str, &str)] = &[
    ("actors", "cluster"),
    ("actors", "common"),
    ("actors", "shard"),
    ("net", "server"),
    ("node", "assembly"),
    ("node", "platform"),
    ("node", "mapreduce"),
    ("node", "monitoring"),
    ("node", "process"),
];

/// The parts of `net` that may import `net::server`: those that open a node's connections, or charge them to a client.
const SERVER_EDGES: &[&str] = &[
    "src/net/connection.rs",
    "src/net/etcd/",
    "src/net/link.rs",
    "src/net/listener.rs",
    "src/net/mod.rs",
    "src/net/opening.rs",
    "src/net/outbound.rs",
    "src/net/peer_urls.rs",
    "src/net/server/",
];

/// Returns each directory whose modules have their public paths elsewhere, with the layer of those.
fn relocated_modules() -> impl Iterator<Item = (String, &'static str)> {
    let groups = GROUPS.iter().map(|(layer, group)| (format!("src/{layer}/{group}"), *layer));
    groups.chain([("src/maintenance".to_owned(), "node")])
}

/// What a pure core must not use: I/O, time, randomness, and collections without a fixed order.
const IMPURE: &[&str] = &[
    "actix",
    "tokio",
    "tracing",
    "std::fs",
    "std::net",
    "std::io",
    "std::thread",
    "std::env",
    "std::process",
    "std::sync",
    "Instant",
    "SystemTime",
    "HashMap",
    "HashSet",
    "dashmap",
    "parking_lot",
    "fastrand::",
    "println!",
    "thread_local!",
    "libc",
    "rustix",
];

/// Exceptions from [`IMPURE`]: immutable shared data, a cursor over bytes in memory, seeded randomness, the
/// pure restart policy, and the text of a panic.
const PURE: &[&str] = &[
    "std::sync::Arc",
    "std::io::Cursor",
    "fastrand::Rng",
    "actix_supervision::restart",
    "actix_supervision::panic_text",
];

/// The libraries that run in the simulations of users.
const SEEDED: &[&str] =
    &["src/actors/clerk", "src/client/", "src/remote/", "src/rsm/", "crates/supervision/src/"];

/// Sources of nondeterminism. `fastrand` is not listed, because a simulation seeds the generator of its thread.
const UNSEEDED: &[&str] = &[
    "SystemTime::now",
    "UNIX_EPOCH.elapsed",
    STD_INSTANT,
    "clock_gettime",
    "HashMap",
    "HashSet",
    "DashMap",
    "RandomState",
    "random_secret",
    "SystemRandom",
    "thread::spawn",
    "thread::Builder",
    "spawn_deep_thread",
    "spawn_blocking",
    // The task would outlive its simulated process.
    "tokio::spawn",
];

const STD_INSTANT: &str = "std::time::Instant";

/// The files that may use some of [`UNSEEDED`].
const UNSEEDED_EXCEPTIONS: &[(&str, &[&str])] = &[
    // A simulation takes another branch.
    ("src/client/host.rs", &["SystemTime::now", "random_secret"]),
    ("src/client/runtime.rs", &["thread::Builder", "spawn_deep_thread"]),
    ("src/remote/threads.rs", &["thread::Builder"]),
    ("crates/supervision/src/app.rs", &["thread::Builder"]),
    ("crates/supervision/src/tree.rs", &["thread::Builder"]),
    ("crates/supervision/src/watchdog.rs", &["thread::Builder", "HashMap", STD_INSTANT]),
    ("crates/supervision/src/worker.rs", &["thread::Builder"]),
    // This file measures only how long the machine was suspended.
    ("src/client/clock.rs", &["clock_gettime"]),
    // These files never depend on the iteration order.
    ("crates/supervision/src/registry.rs", &["DashMap"]),
    ("crates/supervision/src/runner.rs", &["HashMap"]),
    ("crates/supervision/src/tree.rs", &["HashSet"]),
    // Only a message mentions `HashMap`.
    ("src/rsm/check.rs", &["HashMap"]),
];

/// actix's own supervision and services need this trait, and do not survive a panic; `actix_supervision` replaces them.
/// `clippy.toml` has the other forbidden names, but cannot forbid implementing a trait.
const SUPERVISED: &str = "impl Supervised";

/// The tests that need the trait above: one compares `actix_supervision` with what it replaces, and one simulates the
/// `SystemService` of a user.
const TESTS_OF_ACTIX: &[&str] =
    &["crates/supervision/tests/supervision/parity.rs", "tests/store/kit/tasks.rs"];

/// Fields of etcd's API whose names look like those of limits.
const ETCD_FIELDS: &[&str] = &["max_create_revision", "max_mod_revision"];

/// Leftovers of development for which the workspace has no lint of clippy.
const LEFTOVERS: &[&str] = &["FIXME", "#[ignore"];

/// The ways to compare a text with a literal.
const COMPARISONS: &[&str] = &[
    "== ",
    "!= ",
    ".contains(",
    ".starts_with(",
    ".ends_with(",
    ".strip_prefix(",
    ".strip_suffix(",
    ".split_once(",
];

/// Words that clap, OpenSSL and zstd write, and do not offer in another form; and the syntax of Python.
const FOREIGN_WORDS: &[&str] = &[
    "error: ",
    "Proc-Type: 4,ENCRYPTED",
    "requires too much memory",
    " import",
    "import *",
    "from ",
    "import ",
];

/// Parses the goodbyes of released nodes, which contain only a text.
const RELEASED_GOODBYES: &str = "src/net/absence.rs";

const MAX_WIDTH: usize = 120;

/// Limits of the store that no configuration key changes.
const FIXED_LIMITS: &[&str] = &[
    "max_key_ttl_ms",
    "max_lease_keys",
    "max_reply_bytes",
    "max_txn_depth",
    "max_txn_effort",
    "max_txn_parts",
    "max_txn_reply_bytes",
];

/// The name in the certificates of nodes, which looks like a configuration key.
const SERVER_NAME: &str = "node.quorate.internal";

/// The code that names the properties of Hadoop, which look like keys of the section `mapreduce`.
const HADOOP: &str = "crates/hadoop/src/";

struct Source {
    path: PathBuf,
    /// The path relative to the project root, with `/` as separator.
    name: String,
    /// The lines outside test modules. Comment lines are empty.
    code: Vec<String>,
    text: String,
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this package is in tests/tidy")
}

fn rust_files(folder: &str) -> Vec<Source> {
    let mut found = Vec::new();
    let mut pending = vec![root().join(folder)];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(&dir).expect("the folder is readable") {
            let path = entry.expect("the entry is readable").path();
            if path.is_dir() {
                pending.push(path);
            } else if path.extension().is_some_and(|e| e == "rs") {
                found.push(read(path));
            }
        }
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    found
}

/// Returns the files of the libraries of all crates, and of the program.
fn library_files() -> Vec<Source> {
    let in_crates = rust_files("crates").into_iter().filter(|s| s.name.split('/').nth(2) == Some("src"));
    rust_files("src").into_iter().chain(in_crates).collect()
}

fn read(path: PathBuf) -> Source {
    let text = fs::read_to_string(&path).expect("a source file is UTF-8");
    let name = path.strip_prefix(root()).expect("below the root").to_string_lossy().replace('\\', "/");
    let mut code = Vec::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        // An inline test module is the last part of a file. One in its own file is declared on a single line.
        if line.starts_with("#[cfg(test)]") && lines.peek().is_none_or(|next| !next.ends_with(';')) {
            break;
        }
        let trimmed = line.trim_start();
        code.push(if trimmed.starts_with("//") { String::new() } else { line.to_string() });
    }
    Source { path, name, code, text }
}

fn is_test_file(source: &Source) -> bool {
    let file = source.path.file_name().expect("a file has a name").to_string_lossy().into_owned();
    file == "tests.rs" || file.ends_with("_tests.rs") || source.name.contains("/tests/")
}

/// Whether a line contains a path, and not only a longer name that begins with it.
fn mentions(line: &str, path: &str) -> bool {
    line.split(path).skip(1).any(|rest| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_'))
}

/// Fails with all problems at once, so that one run shows them all.
fn report(problems: Vec<String>) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn imports_run_one_way() {
    let mut problems = Vec::new();
    for source in rust_files("src") {
        let Some((module, allowed)) =
            MODULES.iter().find(|(module, _)| source.name.starts_with(&format!("src/{module}/")))
        else {
            if source.name.matches('/').count() > 1 {
                problems.push(format!("{}: add its module to MODULES", source.name));
            }
            continue;
        };
        for (number, line) in source.code.iter().enumerate() {
            for (other, _) in MODULES.iter().filter(|(other, _)| other != module && !allowed.contains(other))
            {
                let imports =
                    [format!("crate::{other}::"), format!("crate::{other};"), format!("quorate_{other}::")]
                        .iter()
                        .any(|import| line.contains(import));
                // `logic` re-exports the cores of MapReduce.
                let is_exception = source.name == "src/logic/mod.rs" && *other == "mapreduce";
                // Like a test module within a file, one in its own file may run in the simulation.
                let is_simulated_test = *other == "sim" && is_test_file(&source);
                if imports && !is_exception && !is_simulated_test {
                    problems.push(format!(
                        "{}:{}: {module} must not import {other}",
                        source.name,
                        number + 1
                    ));
                }
            }
        }
    }
    report(problems);
}

#[test]
fn the_transport_does_not_import_the_server() {
    let mut problems = Vec::new();
    let is_edge = |source: &Source| SERVER_EDGES.iter().any(|edge| source.name.starts_with(edge));
    for source in rust_files("src/net").iter().filter(|source| !is_edge(source)) {
        for (number, line) in source.code.iter().enumerate() {
            if mentions(line, "super::server") || mentions(line, "net::server") {
                problems.push(format!("{}:{}: imports net::server", source.name, number + 1));
            }
        }
    }
    report(problems);
}

#[test]
fn cores_do_not_import_the_rest_of_their_crate() {
    let mut problems = Vec::new();
    for source in ["crates/etcd/src/logic", "crates/mapreduce/src/logic"].into_iter().flat_map(rust_files) {
        for (number, line) in source.code.iter().enumerate() {
            if line.replace("crate::logic::", "").contains("crate::") {
                problems.push(format!("{}:{}: imports code outside `logic`", source.name, number + 1));
            }
        }
    }
    report(problems);
}

/// Their layers would let these cores import sockets and actors.
#[test]
fn cores_beside_their_users_import_only_cores() {
    let modules = CORES.iter().filter_map(|core| core.strip_prefix("src/"));
    let modules: Vec<String> = modules
        .map(|path| {
            format!("crate::{}", path.trim_end_matches(".rs").trim_end_matches('/').replace('/', "::"))
        })
        .collect();
    let is_core = |source: &Source| CORES.iter().any(|core| source.name.starts_with(core));
    let mut problems = Vec::new();
    for source in ["src/actors", "src/net"].into_iter().flat_map(rust_files).filter(is_core) {
        for (number, line) in source.code.iter().enumerate().filter(|(_, line)| line.contains("crate::")) {
            if !modules.iter().any(|module| mentions(line, module)) {
                problems.push(format!("{}:{}: imports code that is not pure", source.name, number + 1));
            }
        }
    }
    report(problems);
}

/// Returns the path below `actors` of the module that a file belongs to, such as `clerk` or `shard/applier`.
fn actor_module(source: &Source) -> &str {
    let path = source.name.trim_start_matches("src/actors/").trim_end_matches(".rs");
    let is_grouped = GROUPS.iter().any(|(layer, group)| *layer == "actors" && path.starts_with(group));
    let end = path.match_indices('/').nth(usize::from(is_grouped));
    &path[..end.map_or(path.len(), |(end, _)| end)]
}

#[test]
fn no_actor_imports_another_actor() {
    let mut problems = Vec::new();
    let files = rust_files("src/actors");
    let has_actor = |source: &&Source| source.code.iter().any(|line| line.contains(" Actor for "));
    let actors: BTreeSet<&str> = files.iter().filter(has_actor).map(actor_module).collect();
    assert!(actors.contains("clerk") && actors.contains("shard/applier"), "the actors have moved");
    for source in &files {
        for other in actors.iter().filter(|other| **other != actor_module(source)) {
            let name = other.rsplit('/').next().expect("a module has a name");
            let imports = [format!("super::{name}"), format!("actors::{}", other.replace('/', "::"))];
            for (number, line) in source.code.iter().enumerate() {
                if imports.iter().any(|import| mentions(line, import)) {
                    problems.push(format!("{}:{}: imports the actor {other}", source.name, number + 1));
                }
            }
        }
    }
    report(problems);
}

/// An import names the file that a reader must open.
#[test]
fn imports_do_not_use_the_public_aliases_of_modules() {
    let mut aliases = BTreeSet::new();
    for (directory, layer) in relocated_modules() {
        let files = rust_files(&directory);
        let modules =
            files.iter().filter_map(|source| source.name[directory.len()..].split(['/', '.']).nth(1));
        aliases.extend(modules.map(|module| format!("crate::{layer}::{module}")));
    }
    let mut problems = Vec::new();
    for source in rust_files("src") {
        for (number, line) in source.code.iter().enumerate().filter(|(_, line)| line.contains("crate::")) {
            for alias in aliases.iter().filter(|alias| mentions(line, alias)) {
                problems.push(format!("{}:{}: import {alias} from where it is", source.name, number + 1));
            }
        }
    }
    report(problems);
}

#[test]
fn cores_are_pure() {
    let mut problems = Vec::new();
    let is_pure = |name: &String| CORES.iter().any(|core| name.starts_with(core)) && name != MUTANTS;
    let files = library_files();
    for core in CORES {
        assert!(files.iter().any(|s| s.name.starts_with(core)), "{core} has moved");
    }
    for source in files.iter().filter(|s| is_pure(&s.name) && !is_test_file(s)) {
        for (number, line) in source.code.iter().enumerate() {
            let line = PURE.iter().fold(line.clone(), |line, pure| line.replace(pure, ""));
            for word in IMPURE.iter().filter(|word| line.contains(**word)) {
                problems.push(format!("{}:{}: a pure core must not use {word}", source.name, number + 1));
            }
        }
    }
    report(problems);
}

#[test]
fn the_libraries_of_users_follow_the_seed() {
    let mut problems = Vec::new();
    let files = library_files();
    let is_below = |source: &Source, paths: &[&str]| paths.iter().any(|path| source.name.starts_with(path));
    for path in SEEDED.iter().chain(UNSEEDED_EXCEPTIONS.iter().map(|(file, _)| file)) {
        assert!(files.iter().any(|source| is_below(source, &[path])), "{path} has moved");
    }
    for source in files.iter().filter(|source| !is_test_file(source)) {
        let is_library = is_below(source, SEEDED);
        let is_simulated = is_library || is_below(source, &["src/actors/", "src/net/", "src/sim/"]);
        let is_allowed = |word| {
            UNSEEDED_EXCEPTIONS.iter().any(|(file, words)| *file == source.name && words.contains(&word))
        };
        for (number, line) in source.code.iter().enumerate() {
            let mut following = source.code[number + 1..].iter().filter(|next| !next.is_empty());
            let is_random_select = line.contains("select! {")
                && !line.contains("biased;")
                && following.next().is_none_or(|next| next.trim() != "biased;");
            if is_simulated && is_random_select {
                problems.push(format!("{}:{}: this select! needs `biased;`", source.name, number + 1));
            }
            let imports_instant = line.contains("std::time::{") && mentions(line, "Instant");
            let is_used = |word| mentions(line, word) || (word == STD_INSTANT && imports_instant);
            for word in UNSEEDED.iter().filter(|word| is_library && is_used(**word) && !is_allowed(**word)) {
                problems.push(format!("{}:{}: no seed determines {word}", source.name, number + 1));
            }
        }
    }
    report(problems);
}

/// Returns the name and the value of each constant that is a string literal.
fn text_constants(code: &str) -> impl Iterator<Item = (&str, &str)> {
    code.split("const ").filter_map(|item| {
        let (name, rest) = item.split_once(':')?;
        let literal = rest.strip_prefix(" &str =")?.trim_start().strip_prefix('"')?;
        Some((name, literal.split_once('"')?.0))
    })
}

/// Messages may be reworded, so a caller that tells errors apart needs a variant or a field.
#[test]
fn nothing_is_compared_with_the_words_of_a_message() {
    let is_words = |text: &str| {
        text.contains(' ') && text.as_bytes().windows(2).any(|pair| pair.iter().all(u8::is_ascii_lowercase))
    };
    let files = library_files();
    let constants = files.iter().flat_map(|source| text_constants(&source.text));
    let sentences: Vec<&str> =
        constants.filter(|(_, text)| text.split(' ').count() >= 5).map(|(name, _)| name).collect();
    assert!(sentences.contains(&"WAITS_TO_HEAL"), "the constants with messages were not found");
    let mut problems = Vec::new();
    for source in files.iter().filter(|s| !is_test_file(s) && s.name != RELEASED_GOODBYES) {
        // A file's own constant describes a format that the file reads, or only has the same name as a message.
        let is_imported = |name: &&str| !source.text.contains(&format!("const {name}:"));
        let imported: Vec<&str> = sentences.iter().copied().filter(is_imported).collect();
        for (number, line) in source.code.iter().enumerate() {
            for comparison in COMPARISONS.iter().filter(|comparison| line.contains(**comparison)) {
                for name in imported.iter().filter(|name| mentions(line, &format!("{comparison}{name}"))) {
                    problems.push(format!("{}:{}: decides by the words of {name}", source.name, number + 1));
                }
            }
            let parts: Vec<&str> = line.split('"').collect();
            for [code, literal] in parts.as_chunks().0 {
                let is_compared = COMPARISONS.iter().any(|comparison| code.ends_with(comparison));
                if is_compared && is_words(literal) && !FOREIGN_WORDS.contains(literal) {
                    problems.push(format!(
                        "{}:{}: decides by the words {literal:?}",
                        source.name,
                        number + 1
                    ));
                }
            }
        }
    }
    report(problems);
}

/// Errors name limits by their configuration keys, so that the user can change them.
#[test]
fn configuration_keys_in_messages_exist() {
    let reference = fs::read_to_string(root().join("config/reference.toml")).expect("the file is readable");
    let reference: toml::Table = reference.parse().expect("TOML");
    let has_key = |section: &str, key: &str| reference[section].get(key).is_some();
    let mut problems = Vec::new();
    let is_of_earlier_release = |s: &Source| s.name.starts_with("crates/legacy/");
    for source in library_files().iter().filter(|s| !is_test_file(s) && !is_of_earlier_release(s)) {
        for (number, line) in source.code.iter().enumerate() {
            for literal in line.split('"').skip(1).step_by(2) {
                let words = literal.split(|c: char| !c.is_ascii_alphanumeric() && !"._".contains(c));
                let is_unknown = |word: &&str| match word.trim_end_matches('.').split_once('.') {
                    Some((section, key)) => {
                        let is_of_hadoop = section == "mapreduce" && source.name.starts_with(HADOOP);
                        let is_no_key =
                            *word == SERVER_NAME || ["md", "service"].contains(&key) || is_of_hadoop;
                        reference.contains_key(section) && !has_key(section, key) && !is_no_key
                    }
                    None => {
                        *word == literal
                            && word.starts_with("max_")
                            && !FIXED_LIMITS.contains(word)
                            && !ETCD_FIELDS.contains(word)
                            && !reference.keys().any(|section| has_key(section, word))
                    }
                };
                let unknown = words.filter(is_unknown);
                problems.extend(unknown.map(|word| format!("{}:{}: no key {word}", source.name, number + 1)));
            }
        }
    }
    report(problems);
}

#[test]
fn no_forbidden_names_leftovers_or_long_lines() {
    let mut problems = Vec::new();
    for folder in ["src", "crates", "tests", "benches", "examples", "fuzz/src", "python/src"] {
        for source in rust_files(folder).iter().filter(|s| s.name != "tests/tidy/tidy.rs") {
            for (number, line) in source.text.lines().enumerate() {
                let is_exempt =
                    line.trim_start().starts_with("//") || TESTS_OF_ACTIX.contains(&source.name.as_str());
                let words = LEFTOVERS.iter().chain((!is_exempt).then_some(&SUPERVISED));
                for word in words.filter(|word| line.contains(**word)) {
                    problems.push(format!("{}:{}: {word}", source.name, number + 1));
                }
                // Tests quote program output, which may be wider.
                let is_test_program =
                    folder == "tests" || source.name.split('/').nth(2) == Some("tests") && folder == "crates";
                if !is_test_program && line.chars().count() > MAX_WIDTH {
                    problems.push(format!("{}:{}: wider than {MAX_WIDTH}", source.name, number + 1));
                }
            }
        }
    }
    report(problems);
}
