//! Runs cargo from a test, in the profile of that test.

use std::process::Command;

/// Returns a cargo command that reuses the dependencies of this test.
pub fn cargo(subcommand: &str) -> Command {
    let binary = crate::built_binary();
    let folder = binary.parent().expect("the path has a parent");
    let name = folder.file_name().expect("the folder has a name").to_string_lossy();
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args([subcommand, "--profile", if name == "debug" { "test" } else { &name }]);
    // Cargo sets these for tests. The build script of ring depends on them, so it would be built again.
    for (variable, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|start| variable.to_string_lossy().starts_with(start))
        {
            cargo.env_remove(variable);
        }
    }
    cargo
}
