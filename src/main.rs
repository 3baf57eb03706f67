//! The `quorate` binary. All code but its allocator is in the library, where tests can reach it.

mod allocator;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: allocator::BySize = allocator::BySize;

fn main() -> ExitCode {
    quorate::cli::main()
}
