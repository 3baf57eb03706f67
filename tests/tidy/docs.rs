//! Checks that the documentation points at things that exist: links, headings, pages and source files. Also checks that
//! its lists of pages, alerts, metrics and fields of the status are complete. `tests/cli/help.rs` checks the lists that
//! need the program.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The directories of the project. Anything else below the root, such as the data of a cluster, is not checked.
const DIRECTORIES: &[&str] =
    &["benches", "config", "contrib", "crates", "docs", "examples", "fuzz", "python", "src", "tests"];

/// Files with these endings may name pages and source files in their text.
const TEXT: &[&str] = &["md", "rs", "py", "sh", "toml", "yml", "service"];

/// In code, only a path with one of these endings names a file of the project. Others may be the inputs of a test.
const SOURCES: &[&str] = &["md", "rs"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this package is in tests/tidy")
}

fn has_ending(path: &Path, endings: &[&str]) -> bool {
    path.extension().is_some_and(|ending| endings.iter().any(|wanted| ending == *wanted))
}

fn name(path: &Path) -> String {
    path.strip_prefix(root()).expect("below the root").display().to_string()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Whether the directory has the recordings of a release, which name the files of that release.
fn is_recording(directory: &Path) -> bool {
    let name = name(directory);
    name.strip_prefix("tests/releases/").is_some_and(|commit| commit.chars().all(|c| c.is_ascii_hexdigit()))
}

/// Returns the files of the project that have one of the endings.
fn files(endings: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![root().to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(&directory).expect("the directory is readable") {
            let entry = entry.expect("the entry is readable");
            let (path, last) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            if path.is_dir() {
                let is_ours = directory != root() || DIRECTORIES.contains(&last.as_str());
                let is_copy = path.is_symlink() || is_recording(&path);
                if is_ours && last != "target" && !last.starts_with('.') && !is_copy {
                    pending.push(path);
                }
            } else if has_ending(&path, endings) {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// Returns the lines of a page that are outside of fenced blocks.
fn prose(page: &str) -> Vec<&str> {
    let mut is_fenced = false;
    let mut lines = Vec::new();
    for line in page.lines() {
        if line.trim_start().starts_with("```") {
            is_fenced = !is_fenced;
        } else if !is_fenced {
            lines.push(line);
        }
    }
    lines
}

/// Returns the anchors that GitHub gives to the headings of a page.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in prose(page).into_iter().filter(|line| line.starts_with('#')) {
        let heading = line.trim_start_matches('#').trim().to_lowercase();
        let kept: String = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c)).collect();
        let first = kept.replace(' ', "-");
        let (mut anchor, mut repeats) = (first.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{first}-{repeats}");
        }
    }
    anchors
}

/// Returns the targets of the links of a page, without URLs and the Rust paths that rustdoc resolves.
fn links(page: &str) -> Vec<String> {
    let text = prose(page).join("\n");
    let outside_code: String = text.split('`').step_by(2).collect();
    let targets = outside_code.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains(':')).map(str::to_owned).collect()
}

/// Whether the target, a path with an optional `#heading`, exists when seen from the directory.
fn resolves(directory: &Path, target: &str) -> bool {
    let (file, heading) = target.split_once('#').unwrap_or((target, ""));
    let path = directory.join(file);
    path.exists() && (heading.is_empty() || (path.is_file() && anchors(&read(&path)).contains(heading)))
}

/// Returns the words of a text that begin with a directory of the project. Patterns and placeholders are left out.
fn paths(text: &str) -> Vec<&str> {
    text.split(|c: char| !c.is_alphanumeric() && !"/._-#*{}<>$".contains(c))
        .map(|word| word.trim_start_matches("../").trim_end_matches('.'))
        .filter(|word| word.split_once('/').is_some_and(|(first, _)| DIRECTORIES.contains(&first)))
        .filter(|word| !word.contains(|c: char| "*{}<>$".contains(c)))
        .filter(|word| !word.split(['/', '.']).any(is_placeholder))
        .collect()
}

fn is_placeholder(part: &str) -> bool {
    part != "README" && !part.is_empty() && part.chars().all(|c| c.is_ascii_uppercase())
}

/// Fails with all problems at once, so that one run shows them all.
fn report(problems: &[String]) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn links_lead_to_files_and_headings() {
    let (mut problems, mut checked) = (Vec::new(), 0);
    for page in files(&["md"]) {
        let directory = page.parent().expect("a file is in a directory");
        for link in links(&read(&page)) {
            let target =
                if link.starts_with('#') { format!("{}{link}", page.display()) } else { link.clone() };
            if !resolves(directory, &target) {
                problems.push(format!("{}: broken link to {link}", name(&page)));
            }
            checked += 1;
        }
    }
    report(&problems);
    assert!(checked > 100, "only {checked} links were found");
}

#[test]
fn named_pages_and_source_files_exist() {
    let (mut problems, mut checked) = (Vec::new(), 0);
    for file in files(TEXT).iter().filter(|file| name(file) != "tests/tidy/docs.rs") {
        let is_page = has_ending(file, &["md"]);
        for path in paths(&read(file)) {
            let is_source = has_ending(Path::new(path.split('#').next().unwrap_or(path)), SOURCES);
            // Examples use keys such as `config/color`.
            let is_key = path.starts_with("config/") && !path.ends_with(".toml");
            if is_key || !(is_page || is_source) {
                continue;
            }
            // A file of a crate may give paths from the directory of that crate.
            let mut directories = file.ancestors().skip(1).take_while(|above| above.starts_with(root()));
            if !directories.any(|directory| resolves(directory, path)) {
                problems.push(format!("{}: {path} does not exist", name(file)));
            }
            checked += 1;
        }
    }
    report(&problems);
    assert!(checked > 100, "only {checked} paths were found");
}

#[test]
fn the_book_lists_every_page() {
    let listed = links(&read(&root().join("docs/SUMMARY.md")));
    let mut problems = Vec::new();
    for page in files(&["md"]).iter().map(|page| name(page)) {
        let Some(page) = page.strip_prefix("docs/") else { continue };
        if page != "SUMMARY.md" && !listed.iter().any(|link| link == page) {
            problems.push(format!("docs/SUMMARY.md does not list {page}"));
        }
    }
    report(&problems);
}

#[test]
fn every_alert_names_its_section() {
    let alerts = read(&root().join("contrib/alerts.yml"));
    let (mut problems, mut checked) = (Vec::new(), 0);
    for rule in alerts.split("- alert: ").skip(1) {
        let alert = rule.lines().next().expect("a rule begins with its name");
        let section = format!("docs/troubleshooting.md#{}", alert.to_lowercase());
        if !rule.lines().any(|line| line.trim() == format!("runbook: {section}")) {
            problems.push(format!("{alert} needs the annotation `runbook: {section}`"));
        }
        if !resolves(root(), &section) {
            problems.push(format!("docs/troubleshooting.md needs the heading {alert}"));
        }
        checked += 1;
    }
    report(&problems);
    assert!(checked > 20, "only {checked} alerts were found");
}

#[test]
fn every_metric_is_listed() {
    let page = read(&root().join("docs/metrics.md"));
    let (mut problems, mut checked) = (Vec::new(), 0);
    for file in files(&["rs"]).iter().filter(|file| name(file).starts_with("src/")) {
        let text = read(file);
        if !text.contains("use prometheus") {
            continue;
        }
        let is_name = |word: &&str| word.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        for metric in text.split('"').filter(|word| word.starts_with("quorate_")).filter(is_name) {
            if !page.contains(&format!("`{metric}`")) {
                problems.push(format!("{}: add {metric} to docs/metrics.md", name(file)));
            }
            checked += 1;
        }
    }
    report(&problems);
    assert!(checked > 30, "only {checked} metrics were found");
}

/// Returns the text of a page from a heading of the second level up to the next one.
fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("\n## {heading}\n")).expect("the page has the heading");
    rest.split("\n## ").next().unwrap_or(rest)
}

#[test]
fn every_field_of_the_status_is_listed() {
    let page = read(&root().join("docs/reference/wire-admin.md"));
    let code = section(&page, "Status").split('`').skip(1).step_by(2);
    let listed: BTreeSet<&str> =
        code.flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && c != '_')).collect();
    let source = read(&root().join("src/messages/admin.rs"));
    let mut problems = Vec::new();
    for status in ["NodeStatus", "ShardStatus", "ActorStatus"] {
        let (_, rest) = source.split_once(&format!("pub struct {status} {{")).expect("the struct exists");
        let body = rest.lines().take_while(|line| *line != "}");
        let fields = body.filter_map(|line| line.strip_prefix("    pub ")?.split(':').next());
        for field in fields.filter(|field| !listed.contains(field)) {
            problems.push(format!("docs/reference/wire-admin.md does not list `{field}` of {status}"));
        }
    }
    report(&problems);
}

#[test]
fn headings_links_and_paths_are_recognized() {
    let page =
        "# A `b`, c\n```sh\n# comment [x](fenced.md)\n```\n## A b c\n[`y`](y.md#z) `v[0](w)` [u](https://u)";
    assert_eq!(Vec::from_iter(anchors(page)), ["a-b-c", "a-b-c-1"]);
    assert_eq!(links(page), ["y.md#z"]);
    let text = "See docs/a.md#b, `../src/c.rs`. Not my/src/d.rs, tests/*.rs or tests/NAME.rs, but tests/e.";
    assert_eq!(paths(text), ["docs/a.md#b", "src/c.rs", "tests/e"]);
}
