//! The `quorate` binary. All code but the setup of the process is in the library, where tests can reach it.

mod allocator;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: allocator::BySize = allocator::BySize;

/// Makes a statically linked glibc look up users and hosts only with its built-in services.
///
/// Otherwise it loads the modules that `/etc/nsswitch.conf` names. They need the shared C library, and can crash a
/// static program, as the module `systemd` does for an unknown user. `tests/package.sh` checks this.
#[cfg(target_env = "gnu")]
fn use_built_in_name_services() {
    use std::ffi::{c_char, c_int};

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }
    for (database, services) in [(c"passwd", c"files"), (c"hosts", c"files dns")] {
        // SAFETY: both are C strings, and no other thread runs yet.
        let result = unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        assert_eq!(result, 0, "glibc must know the database {database:?}");
    }
}

fn main() -> ExitCode {
    #[cfg(target_env = "gnu")]
    if cfg!(target_feature = "crt-static") {
        use_built_in_name_services();
    }
    quorate::node::assembly::set_collector(allocator::collect);
    quorate::internal::cli::main()
}
