//! Load generators for etcd and Redis, and the report of their comparison with Quorate.
//!
//! `benches/compare.sh` starts the systems and runs this program. In reading order:
//!
//! - `load.rs`: the load generator, for any client that can put and get.
//! - `etcd.rs`, `grpc.rs`, `protobuf.rs`: the client of etcd's API. `watch.rs`: the latency of its watches.
//! - `kubernetes.rs`: the load of a Kubernetes cluster. `light.rs`: those of a small cluster.
//! - `sweep.rs`, `delay.rs`, `tls.rs`: the calls, the distance and the encryption for `benches/sweep`.
//! - `redis.rs`: the Redis client.
//! - `report.rs`, `figures.rs`, `table.rs`: summarize the measurements in tables.
//! - `ports.rs`: finds free ports for the systems.
//!
//! Like `quorate bench` by default, it uses one thread and measures latencies in the same way.

mod delay;
mod etcd;
mod figures;
mod grpc;
mod kubernetes;
mod light;
mod load;
mod ports;
mod protobuf;
mod redis;
mod report;
mod sweep;
mod table;
mod tls;
mod watch;

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;

use crate::load::Client as _;

/// Measure etcd and Redis, and report the comparison with Quorate
#[derive(Debug, Parser)]
#[command(version)]
enum Command {
    /// Measure a cluster through etcd's API, with all connections to the leader
    Etcd {
        #[command(flatten)]
        cluster: Cluster,
        /// Connect to a follower instead, and repeat puts that fail or take long
        #[arg(long)]
        at_follower: bool,
        /// Number of connections, shared evenly by the clients [default: one per client, at most 64]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000))]
        conns: Option<u64>,
        #[command(flatten)]
        load: load::Args,
    },
    /// Run the load of a Kubernetes cluster, check its events, and print the figures
    Kubernetes {
        #[command(flatten)]
        cluster: Cluster,
        #[command(flatten)]
        load: kubernetes::Args,
    },
    /// Measure an idle cluster, and then 100 puts a second with a watcher at each member, and print the figures
    Light {
        #[command(flatten)]
        cluster: Cluster,
        /// The processes of the members
        #[arg(long, value_name = "PID,...", value_delimiter = ',', required = true)]
        pids: Vec<u32>,
        /// Duration of each measurement in seconds
        #[arg(long, value_name = "S", value_parser = clap::value_parser!(u32).range(1..=86_400))]
        seconds: u32,
    },
    /// Print the slowest of the first 15 seconds of 64 writers, as a percentage of the median second
    Start {
        #[command(flatten)]
        cluster: Cluster,
        /// Number of keys
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        keys: u64,
        /// Size of a value in bytes
        #[arg(long, value_name = "BYTES")]
        value_size: u32,
    },
    /// Print the median time from a put until all watchers have its event, in ms
    Watch {
        #[command(flatten)]
        cluster: Cluster,
        /// Number of watchers, ten on each connection
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000))]
        watchers: u64,
        /// Duration of the measurement in seconds
        #[arg(long, value_name = "S")]
        seconds: u64,
        /// Size of a value in bytes
        #[arg(long, value_name = "BYTES")]
        value_size: usize,
    },
    /// Print the median time of a request for many keys with their values, in ms
    List {
        #[command(flatten)]
        cluster: Cluster,
        /// Number of keys
        #[arg(long, value_name = "N")]
        keys: u64,
    },
    /// Measure many kinds of calls at one member, and print the figures
    Sweep(sweep::Args),
    /// Pass connections on with a delay
    Delay {
        listen: String,
        target: String,
        /// The delay in each direction, in milliseconds
        ms: u64,
    },
    /// Wait for a leader that answers reads, and print its position among the endpoints, counted from 1
    Leader(Cluster),
    /// Make a linearizable read at one member, which it answers only when it has caught up
    Read {
        /// Client address of the member
        endpoint: String,
    },
    /// Measure a Redis server, with one connection per client
    Redis {
        /// Address of the server
        #[arg(long, value_name = "HOST:PORT")]
        endpoint: String,
        #[command(flatten)]
        load: load::Args,
    },
    /// Print free ports of 127.0.0.1
    Ports {
        /// Number of ports
        #[arg(value_parser = clap::value_parser!(u16).range(1..=100))]
        count: u16,
    },
    /// Summarize measurements: medians, extremes and ratios
    Report {
        /// File with lines `key: value` that describe the machine
        #[arg(long, value_name = "FILE")]
        facts: PathBuf,
        #[arg(long, value_enum, default_value = "text")]
        format: report::Format,
        /// File with the measurements, one JSON object per line
        measurements: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
struct Cluster {
    /// Client addresses of all members
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', required = true)]
    endpoints: Vec<String>,
}

fn main() -> anyhow::Result<()> {
    match Command::parse() {
        Command::Etcd { cluster, at_follower, conns, load } => {
            load::block_on(etcd::run(cluster.endpoints, conns, at_follower, load))
        }
        Command::Kubernetes { cluster, load } => load::block_on(kubernetes::run(cluster.endpoints, load)),
        Command::Light { cluster, pids, seconds } => {
            load::block_on(light::run(cluster.endpoints, pids, seconds))
        }
        Command::Start { cluster, keys, value_size } => {
            load::block_on(light::start(cluster.endpoints, keys, value_size))
        }
        Command::Watch { cluster, watchers, seconds, value_size } => {
            load::block_on(watch::run(cluster.endpoints, watchers, seconds, value_size))
        }
        Command::List { cluster, keys } => load::block_on(etcd::list(cluster.endpoints, keys)),
        Command::Sweep(args) => load::block_on(sweep::run(args)),
        Command::Delay { listen, target, ms } => {
            load::block_on(delay::run(listen, target, Duration::from_millis(ms)))
        }
        Command::Leader(cluster) => load::block_on(async {
            println!("{}", etcd::leader(&cluster.endpoints).await? + 1);
            Ok(())
        }),
        Command::Read { endpoint } => {
            load::block_on(async { etcd::Etcd::connect(&endpoint).await?.get(b"none").await.map(drop) })
        }
        Command::Redis { endpoint, load } => load::block_on(redis::run(endpoint, load)),
        Command::Ports { count } => {
            ports::free(count)?.iter().for_each(|port| println!("{port}"));
            Ok(())
        }
        Command::Report { facts, format, measurements } => {
            print!("{}", report::render(&facts, &measurements, format)?);
            Ok(())
        }
    }
}
