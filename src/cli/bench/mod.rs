//! bench: measures the throughput and latency of a cluster. `load.rs` generates the load, `direct.rs` generates it
//! without the client library, and `report.rs` formats the result.
//!
//! The load is a closed loop: each client has one request in flight, and sends the next one when it gets the answer.
//! The latencies are therefore those that a client sees with this number of clients. The warm-up, in which clients
//! connect and open sessions, is not counted.

mod direct;
mod load;
mod report;

use std::rc::Rc;

use clap::builder::RangedU64ValueParser;

use super::cluster::ClusterArgs;
use super::output;
use super::text::parse_size;
use crate::node::exit::Failure;
use load::Load;
use report::Report;

/// Measure the throughput and latency of the cluster.
///
/// Each client sends its next request when it has the answer to the last one. `get` and `mixed` write all keys first.
/// The exit code is 1 if an operation failed.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate bench put
  quorate bench put --clients 256 --value-size 1024 --seconds 30
  quorate bench get --keys 1000000
  quorate bench mixed --read-percent 90 --json
  quorate bench txn --txn-shards 2              transactions over two shards
  quorate bench transfer --clients 1000         transactions that contend for one key
  quorate bench put --direct                    bypass the client library
  quorate bench put --shard 3                   use only keys of this shard
  quorate bench put --clients 1                 measure the latency of a single client")]
pub(super) struct Args {
    /// Operations to measure
    #[arg(value_enum)]
    workload: Workload,
    /// Number of clients; each has one request in flight
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = at_least_one())]
    clients: u64,
    /// Number of connections, shared evenly by the clients [default: one per client, at most 64]
    #[arg(long, value_name = "N", value_parser = at_least_one())]
    conns: Option<u64>,
    /// Size of a value in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = parse_value_size)]
    value_size: u32,
    /// Length of the measurement in seconds
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = at_least_one())]
    seconds: u64,
    /// Length of the warm-up in seconds, which is not counted
    #[arg(long, value_name = "S", default_value_t = 1)]
    warmup: u64,
    /// Number of different keys
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = at_least_one())]
    keys: u64,
    /// Percentage of reads in `mixed`
    #[arg(long, value_name = "PERCENT", default_value_t = 50, value_parser = clap::value_parser!(u8).range(0..=100))]
    read_percent: u8,
    /// Number of keys in a transaction of `txn`
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..))]
    txn_keys: u16,
    /// Number of shards that these keys are in
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    txn_shards: u16,
    /// Do not write the keys first
    #[arg(long)]
    no_fill: bool,
    /// Bypass the client library, to measure the cluster without the cost of routing and retries
    #[arg(long)]
    direct: bool,
    /// Prefix of the keys
    #[arg(long, default_value = "bench:")]
    key_prefix: String,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Workload {
    /// Overwrite random keys
    Put,
    /// Read random keys, linearizably
    Get,
    /// Both reads and writes
    Mixed,
    /// Overwrite several random keys in each transaction
    Txn,
    /// Move 1 from a random account to the same one in each transaction
    Transfer,
}

fn parse_value_size(text: &str) -> Result<u32, Failure> {
    let bytes = parse_size(text).map_err(Failure::usage)?;
    u32::try_from(bytes).map_err(|_| Failure::usage("a value must be smaller than 4G"))
}

/// Parses a positive number. The upper bound prevents a typo from filling the memory.
fn at_least_one() -> RangedU64ValueParser {
    clap::value_parser!(u64).range(1..=10_000_000)
}

impl Args {
    pub(super) fn run(self) -> Result<u8, Failure> {
        if self.direct && matches!(self.workload, Workload::Txn | Workload::Transfer) {
            return Err(Failure::usage("--direct cannot measure transactions"));
        }
        let mut load = Load::new(self.cluster.target()?, self);
        // All clients run on this thread, which saves switches between threads.
        let report = actix::System::new().block_on(async {
            load.prepare().await?;
            let load = Rc::new(load);
            load::measure(&load).await.map(|measured| Report { load, measured })
        })?;
        output::print(report.load.args.cluster.json, report.text(), &report.json())?;
        report.exit_code()
    }
}
