//! Makes cargo build the program for `tests/cluster` (see Cargo.toml), and checks that those tests refuse an old one.

use std::path::Path;
use std::time::UNIX_EPOCH;

use common::programs::is_current;

#[test]
fn only_a_program_that_is_as_new_as_its_sources_is_tested() {
    assert!(is_current(Path::new(env!("CARGO_BIN_EXE_quorate"))));
    let old = tempfile::NamedTempFile::new().expect("a temporary file");
    old.as_file().set_modified(UNIX_EPOCH).expect("the time can be set");
    assert!(!is_current(old.path()));
    assert!(!is_current(&old.path().with_extension("missing")));
}
