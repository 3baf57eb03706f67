//! ls: lists one level of keys.

use serde_json::json;

use super::cluster::ClusterArgs;
use super::output::Output;
use super::range::cut_short;
use super::text::{Keep, escape, parse_bytes};
use crate::client::Moment;
use crate::client::level::{Entry, Level, json_of_name};
use crate::node::exit::Failure;

const PAGE_ENTRIES: usize = 1000;

/// List the keys and folders directly below a prefix.
///
/// Keys that continue after a further separator are shown as one folder, which ends with the separator. The time does
/// not depend on the number of keys in the folders. Like `quorate range`, it shows one state, and no keys of locks.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate ls
  quorate ls config/
  quorate ls user: --separator :")]
pub(super) struct Args {
    /// Beginning of the keys, usually a folder with its separator
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Text that ends the name of a folder
    #[arg(long, value_name = "TEXT", default_value = "/")]
    separator: String,
    /// Read PREFIX as hexadecimal
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let prefix = parse_bytes(&self.prefix, self.hex)?;
        let mut level = Level {
            prefix,
            separator: self.separator.into(),
            after: None,
            limit: PAGE_ENTRIES,
            keys_only: true,
            ..Level::default()
        };
        let mut out = Output::new(self.cluster.json);
        self.cluster.run(async |client| {
            let mut moment = Moment::new();
            loop {
                let (entries, next) =
                    level.read(client, &mut moment).await.map_err(|error| cut_short(error, ""))?;
                for entry in entries {
                    let object = match &entry {
                        Entry::Key(record) => level.json_of(record),
                        Entry::Folder(name) => json!({"folder": json_of_name(name)}),
                    };
                    out.either(escape(entry.name(), Keep::Nothing), &object)?;
                }
                if next.is_none() {
                    return out.finish();
                }
                level.after = next;
            }
        })
    }
}
