//! chaos: injects faults into a running node.

use serde_json::json;

use super::cluster::{ClusterArgs, parse_node};
use super::output;
use super::text::{parse_ms, parse_size};
use crate::logic::ids::NodeId;
use crate::messages::admin::Chaos;
use crate::node::exit::Failure;

/// Inject a fault into a running node.
///
/// Requires `[chaos] enabled = true` in the configuration of the node.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    fault: Fault,
    /// Node to inject the fault into
    #[arg(long, value_name = "ID", value_parser = parse_node, global = true)]
    node: Option<NodeId>,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Fault {
    /// Make an actor panic.
    #[command(after_help = "Examples:
  quorate chaos panic node/shard-1/raft --node 1
  quorate chaos panic '*' --node 1                 a random actor")]
    Panic {
        /// Path of the actor, as in `quorate tree`
        actor: String,
    },
    /// Make an actor block its thread.
    #[command(after_help = "Examples:
  quorate chaos hang node/shard-1/raft 3s --node 1 --json")]
    Hang {
        /// Path of the actor, as in `quorate tree`
        actor: String,
        /// How long to block (250ms, 3s)
        #[arg(value_name = "TIME", value_parser = parse_ms)]
        ms: u64,
    },
    /// Delay messages to a peer.
    #[command(after_help = "Examples:
  quorate chaos link-delay 2 100ms --node 1
  quorate chaos link-delay 2 0ms --node 1      remove the delay")]
    LinkDelay {
        /// Node that receives the messages
        #[arg(value_parser = parse_node)]
        peer: NodeId,
        /// Delay of each message; 0ms removes the fault
        #[arg(value_name = "TIME", value_parser = parse_ms)]
        ms: u64,
    },
    /// Drop messages to a peer.
    #[command(after_help = "Examples:
  quorate chaos link-drop 2 5 --node 1       drop 5 %
  quorate chaos link-drop 2 100 --node 1     cut the link
  quorate chaos link-drop 2 0 --node 1       restore the link")]
    LinkDrop {
        /// Node that receives the messages
        #[arg(value_parser = parse_node)]
        peer: NodeId,
        /// Share of messages to drop in percent, such as 5 or 0.5; 0 removes the fault
        #[arg(id = "percent", value_name = "PERCENT", value_parser = parse_permille)]
        permille: u16,
    },
    /// Delay writes to the log.
    #[command(after_help = "Examples:
  quorate chaos disk-delay 20ms --node 1
  quorate chaos disk-delay 0ms --node 1      remove the delay")]
    DiskDelay {
        /// Delay of each write; 0ms removes the fault
        #[arg(value_name = "TIME", value_parser = parse_ms)]
        ms: u64,
    },
    /// Make the disk hang once.
    #[command(after_help = "Examples:
  quorate chaos disk-hang 3s --node 1")]
    DiskHang {
        /// How long to hang (250ms, 3s)
        #[arg(value_name = "TIME", value_parser = parse_ms)]
        ms: u64,
    },
    /// Make the next disk sync fail, which ends the process.
    #[command(after_help = "Examples:
  quorate chaos disk-fail --node 1")]
    DiskFail,
    /// Make the disk run full.
    #[command(after_help = "Examples:
  quorate chaos disk-full 1000000 --node 1     after another million bytes
  quorate chaos disk-full heal --node 1        remove the fault

Existing files can still be overwritten, so the log fills its current segments first.")]
    DiskFull {
        /// Free space that is left, or `heal` to remove the fault
        #[arg(value_name = "BYTES", value_parser = parse_free_space)]
        after_bytes: FreeSpace,
    },
}

/// Parses a percentage with at most one decimal, and returns it in thousandths.
fn parse_permille(text: &str) -> Result<u16, Failure> {
    let (whole, tenths) = text.split_once('.').unwrap_or((text, "0"));
    match format!("{whole}{tenths}").parse() {
        Ok(permille) if !whole.is_empty() && tenths.len() == 1 && permille <= 1000 => Ok(permille),
        _ => Err(Failure::usage(format!(
            "{text:?} is not a percentage; write a number from 0 to 100, such as 5 or 0.5"
        ))),
    }
}

/// The free space of a disk in bytes. `None`: the real free space. The alias keeps clap from making the argument
/// optional, as it does for fields of type `Option`.
type FreeSpace = Option<u64>;

fn parse_free_space(text: &str) -> Result<FreeSpace, Failure> {
    match text {
        "heal" => Ok(None),
        size => parse_size(size).map(Some).map_err(|problem| Failure::usage(format!("{problem}, or `heal`"))),
    }
}

impl From<Fault> for Chaos {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Panic { actor } => Self::Panic { actor },
            Fault::Hang { actor, ms } => Self::Hang { actor, ms },
            Fault::LinkDelay { peer, ms } => Self::LinkDelay { peer, ms },
            Fault::LinkDrop { peer, permille } => Self::LinkDrop { peer, permille },
            Fault::DiskDelay { ms } => Self::DiskDelay { ms },
            Fault::DiskHang { ms } => Self::DiskHang { ms },
            Fault::DiskFail => Self::DiskFail,
            Fault::DiskFull { after_bytes } => Self::DiskFull { after_bytes },
        }
    }
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        let Some(node) = self.node else {
            return Err(Failure::usage("no node given; add --node ID, see `quorate status`"));
        };
        self.cluster.run(async |client| Ok(client.chaos(node, self.fault.into()).await?))?;
        let text = format!("fault injected at {node}");
        output::print(self.cluster.json, text, &json!({"done": true, "node": node}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentage_may_have_one_decimal() {
        assert_eq!(["0", "5", "0.5", "12.3", "100"].map(parse_permille), [0, 50, 5, 123, 1000].map(Ok));
        for bad in ["-1", "100.1", "101", "0.55", "5.", "five"] {
            assert!(parse_permille(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn free_space_is_a_number_of_bytes_or_heal() {
        assert_eq!(parse_free_space("0"), Ok(Some(0)));
        assert_eq!(parse_free_space("1000000"), Ok(Some(1_000_000)));
        assert_eq!(parse_free_space("1 MB"), Ok(Some(1 << 20)));
        assert_eq!(parse_free_space("heal"), Ok(None));
        for bad in ["", "-1", "none"] {
            assert!(parse_free_space(bad).is_err(), "{bad}");
        }
    }
}
