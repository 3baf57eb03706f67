//! machine: lists, shows and deletes the replicated state machines of programs.

use serde_json::json;

use super::cluster::ClusterArgs;
use super::output::print;
use super::text::{Keep, aligned, counted, printable, size_text};
use crate::client::Client;
use crate::node::exit::{self, Failure};
use crate::rsm::inspect::{self, Summary};

/// List, show and delete the state machines that programs replicate.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate machine list
  quorate machine show tickets")]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// List the machines.
    ///
    /// This reads the names of all keys with the prefix, so give one in a large store. It checks the logs, but
    /// not the snapshots; `show` checks both.
    #[command(after_help = "Examples:
  quorate machine list
  quorate machine list shop/ --json")]
    List {
        /// List only the machines whose names begin with this
        prefix: Option<String>,
    },
    /// Show the type, version, position, log and snapshot of a machine.
    ///
    /// The exit code is 1 if it does not exist, or if its log or its snapshot is damaged.
    #[command(after_help = "Examples:
  quorate machine show tickets")]
    Show {
        /// The name of the machine
        name: String,
    },
    /// Unblock the snapshots of a machine, and lose the fields that its running code does not know.
    ///
    /// Use it after a rollback to older code, if the data of the newer code is not needed. Otherwise, run the newer
    /// code again. It applies only to the next snapshot.
    #[command(after_help = "Examples:
  quorate machine drop-unknown tickets")]
    DropUnknown {
        /// The name of the machine
        name: String,
    },
    /// Delete a machine with its state.
    ///
    /// Its running copies stop with an error. The next program that opens the name begins a new machine.
    #[command(after_help = "Examples:
  quorate machine delete tickets")]
    Delete {
        /// The name of the machine
        name: String,
    },
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let Args { action, cluster } = self;
        match action {
            Action::List { prefix } => {
                let machines = cluster.run(async |client| list(client, &prefix.unwrap_or_default()).await)?;
                print(cluster.json, table(&machines), &json!({"machines": machines}))
            }
            Action::Show { name } => {
                let machine = cluster.run(async |client| Ok(inspect::summary(client, &name, true).await?))?;
                let machine = machine.ok_or_else(|| absent(&name))?;
                if let Some(damage) = &machine.damage {
                    return Err(Failure::new(
                        exit::REFUSED,
                        format!("the machine {name:?} is damaged: {damage}"),
                    ));
                }
                print(cluster.json, details(&machine), &json!(machine))
            }
            Action::DropUnknown { name } => {
                if !cluster.run(async |client| Ok(inspect::drop_unknown(client, &name).await?))? {
                    let text =
                        format!("no machine {name:?} has blocked snapshots; see `quorate machine list`");
                    return Err(Failure::new(exit::REFUSED, text));
                }
                let text =
                    format!("the next snapshot of {name:?} drops the fields that its writer does not know");
                print(cluster.json, text, &json!({"name": name}))
            }
            Action::Delete { name } => {
                let keys = cluster.run(async |client| Ok(inspect::delete(client, &name).await?))?;
                if keys == 0 {
                    return Err(absent(&name));
                }
                let text = format!("deleted the machine {name:?} ({})", counted(keys, "key"));
                print(cluster.json, text, &json!({"name": name, "deleted_keys": keys}))
            }
        }
    }
}

fn absent(name: &str) -> Failure {
    Failure::new(
        exit::REFUSED,
        format!("there is no machine {name:?}; `quorate machine list` shows the names"),
    )
}

async fn list(client: &Client, prefix: &str) -> Result<Vec<Summary>, Failure> {
    let mut machines = Vec::new();
    for name in inspect::names(client, prefix).await? {
        machines.extend(inspect::summary(client, &name, false).await?);
    }
    Ok(machines)
}

fn condition(machine: &Summary) -> &'static str {
    if machine.damage.is_some() {
        "damaged"
    } else if machine.has_blocked_snapshots {
        "snapshots blocked by unknown fields; run the newer code, or `quorate machine drop-unknown`"
    } else if machine.has_failed_snapshot {
        "last snapshot failed"
    } else if machine.is_writing_snapshot {
        "writing a snapshot"
    } else {
        "ok"
    }
}

fn table(machines: &[Summary]) -> String {
    let mut rows = vec![["NAME", "VERSION", "POSITION", "LOG", "SNAPSHOT", "STATE"].map(str::to_owned)];
    rows.extend(machines.iter().map(|machine| {
        [
            printable(&machine.name, Keep::Nothing),
            machine.version.to_string(),
            machine.position.to_string(),
            size_text(machine.log_bytes),
            machine.snapshot_position.map_or("none".to_owned(), |_| size_text(machine.snapshot_bytes)),
            condition(machine).to_owned(),
        ]
    }));
    aligned(&rows)
}

fn details(machine: &Summary) -> String {
    let snapshot = |position| format!("{} after command {position}", size_text(machine.snapshot_bytes));
    let rows = [
        ("name", printable(&machine.name, Keep::Nothing)),
        ("type", printable(machine.identity.as_deref().unwrap_or("not recorded"), Keep::Nothing)),
        ("version", machine.version.to_string()),
        ("position", machine.position.to_string()),
        ("log", format!("{} in {}", size_text(machine.log_bytes), counted(machine.log_entries, "key"))),
        ("snapshot", machine.snapshot_position.map_or("none".to_owned(), snapshot)),
        ("state", condition(machine).to_owned()),
    ];
    aligned(&rows.map(|(label, value)| [label.to_owned(), value]))
}
