//! Everything that only earlier releases need. No other module knows their formats.
//!
//! * `commands.rs`: command lines, the input of commands, and fields of their JSON output.
//! * `settings.rs`: configuration files.

pub(crate) mod commands;
pub(crate) mod settings;
