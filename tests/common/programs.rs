//! Finds the programs that cargo has built.
//!
//! Cargo builds `quorate` only for the tests of the root package, and the examples only if no `--test` selects a
//! target. So a program may be left from an earlier build, and a test would then check old code.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use crate::project_file;
use crate::skip::skip_without;

/// The source files of the libraries, from the lists that the compiler leaves beside them.
static SOURCES: LazyLock<Vec<PathBuf>> = LazyLock::new(|| {
    let is_ours = |package: &PathBuf| {
        let name = package.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with("quorate") || name == "actix-supervision"
    };
    let units = entries(&output("build")).filter(is_ours).flat_map(|package| entries(&package));
    let mut sources = Vec::new();
    for file in units.flat_map(|unit| entries(&unit.join("out"))) {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        if let Some(library) = name.strip_prefix("lib").and_then(|it| it.strip_suffix(".rlib")) {
            let rules = fs::read_to_string(file.with_file_name(format!("{library}.d"))).unwrap_or_default();
            sources.extend(rules.lines().filter_map(|line| line.strip_suffix(':')).map(project_file));
        }
    }
    assert!(!sources.is_empty(), "cargo no longer keeps the libraries in build/PACKAGE/HASH/out");
    sources
});

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn this_test() -> PathBuf {
    std::env::current_exe().expect("this program has a path")
}

/// Returns the path of an output of cargo. A test is in `build/PACKAGE/HASH/out`, below the directory of the outputs.
fn output(name: &str) -> PathBuf {
    this_test().ancestors().nth(5).expect("cargo has built this program").join(name)
}

/// Whether a program exists, and contains every change of the libraries that this test contains. Later changes do not
/// count, so that files can be edited while the tests run.
pub fn is_current(program: &Path) -> bool {
    let modified = |path: &Path| fs::metadata(path).and_then(|it| it.modified()).ok();
    let Some(built) = modified(program) else { return false };
    let test_built = modified(&this_test()).unwrap_or(built);
    !SOURCES
        .iter()
        .filter_map(|source| modified(source))
        .any(|changed| built < changed && changed < test_built)
}

/// The binary under test. `QUORATE_BINARY` selects another one, such as a release build.
pub fn binary() -> PathBuf {
    static PATH: LazyLock<PathBuf> = LazyLock::new(|| {
        if let Some(path) = ["QUORATE_BINARY", "CARGO_BIN_EXE_quorate"].iter().find_map(std::env::var_os) {
            // Tests run in the directory of their package.
            return project_file("").join(path);
        }
        let path = output("quorate");
        assert!(
            is_current(&path),
            "{} is missing or outdated; run `cargo test` in the root of the repository, without -p",
            path.display()
        );
        path
    });
    PATH.clone()
}

/// Returns the path of an example, or reports the test as skipped if cargo has not built the example with it.
#[track_caller]
pub fn example(name: &str) -> Option<PathBuf> {
    let path = output("examples").join(name);
    if !is_current(&path) {
        skip_without("the examples, which `cargo test --no-run` builds");
        return None;
    }
    Some(path)
}
