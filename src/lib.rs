//! Quorate: a replicated key/value store with MapReduce, built from supervised actix actors.
//!
//! | to | see |
//! |---|---|
//! | read and write keys, or hold a lock | [`client`], [`Client`] |
//! | replicate a state machine of your own | [`rsm`] |
//! | send messages to actors in other processes, or run an actor in only one | [`remote`] |
//! | run nodes in a program | [Embed a node](#embed-a-node) |
//! | run a whole cluster in a test | [`sim::TestCluster`] |
//! | test a service under faults that a seed repeats | [`sim::Simulation`] |
//! | restart your own actors when they fail | the crate [`actix_supervision`] |
//! | write a MapReduce job in Rust | [`job`] |
//! | compile MapReduce functions into workers of your own | [`mapreduce::function`] |
//! | find bugs with simulated clusters | [`sim`] |
//! | check whether a recorded history is linearizable | [`logic::verify`] |
//!
//! # Use the client
//!
//! ```no_run
//! use quorate::{Client, ClientOptions, Error};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Error> {
//! // One address is enough: the client discovers the other nodes.
//! let client = Client::connect(ClientOptions::new(["127.0.0.1:7101", "127.0.0.1:7102"])).await?;
//! let version = client.put("greeting", "hello").await?;
//! let found = client.get("greeting").await?.expect("it was just put");
//! assert_eq!((&found.value[..], found.version), (&b"hello"[..], version));
//! client.close().await
//! # }
//! ```
//!
//! [`client`] has examples of a transaction, a lease and a lock.
//!
//! # Features
//!
//! A program that only talks to a cluster should set `default-features = false`. It then builds no command line, web
//! server, storage or simulator.
//!
//! | feature | adds | default |
//! |---|---|---|
//! | `server` | nodes and MapReduce workers: [`node`], [`mapreduce`] | yes |
//! | `simulation` | [`sim`], and tokio's `test-util` | yes |
//! | `cli` | the program `quorate`, and [`job`] | yes |
//! | `object-store` | backups and inputs of MapReduce in S3, Google Cloud, Azure and HTTP | no |
//! | `internal-docs` | the hidden module with the inner layers in this documentation | no |
//!
//! # Embed a node
//!
//! This is `quorate node` in short:
//!
//! ```no_run
//! use quorate::logic::ids::NodeId;
//! use quorate::net::transport::TcpTransport;
//! use quorate::node::assembly::Node;
//! use quorate::node::config::Config;
//! use quorate::node::exit::Failure;
//!
//! fn main() -> Result<(), Failure> {
//!     let config = Config::load("config/single.toml".as_ref())?;
//!     actix::System::new().block_on(async {
//!         let mut node = Node::start(&config, NodeId(1), TcpTransport::shared()).await?;
//!         tokio::select! {
//!             failure = node.failed() => return Err(failure),
//!             _ = tokio::signal::ctrl_c() => {}
//!         }
//!         node.stop().await;
//!         Ok(())
//!     })
//! }
//! ```
//!
//! Several nodes can share a thread. With a [`MemoryNetwork`](net::memory::MemoryNetwork) they need no ports, and a
//! test can disconnect them:
//!
//! ```
//! use quorate::logic::ids::NodeId;
//! use quorate::net::memory::MemoryNetwork;
//! use quorate::node::assembly::Node;
//! use quorate::node::config::{ClusterNode, Config};
//! use quorate::{Client, ClientOptions};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let directory = tempfile::tempdir()?;
//! let mut config = Config::default();
//! for id in 1..=3 {
//!     let address = format!("host-{id}:7101");
//!     config.cluster.nodes.push(ClusterNode { id: NodeId(id), address, ..Default::default() });
//! }
//! config.set_data_root(directory.path());
//!
//! actix::System::new().block_on(async {
//!     let network = MemoryNetwork::new(42);
//!     let mut nodes = Vec::new();
//!     for id in 1..=3 {
//!         nodes.push(Node::start(&config, NodeId(id), network.host(&format!("host-{id}"))).await?);
//!     }
//!     let addresses = config.cluster.nodes.iter().map(|node| &*node.address);
//!     let options = ClientOptions { transport: network.host("client"), ..ClientOptions::new(addresses) };
//!     let client = Client::connect(options).await?;
//!     client.put("greeting", "hello").await?;
//!
//!     nodes.remove(0).stop().await;
//!     assert!(client.get("greeting").await?.is_some(), "two of three nodes are a majority");
//!     for node in nodes {
//!         node.stop().await;
//!     }
//!     Ok(())
//! })
//! # }
//! ```
//!
//! # Layers
//!
//! Imports go from left to right:
//!
//! ```text
//! { job, main } -> cli -> { sim, launcher } -> maintenance -> { node, remote, rsm } -> client -> actors
//!     -> { net, storage, mapreduce } -> messages -> logic
//! ```
//!
//! * [`logic`]: pure state machines. No actors, sockets, files, clocks or threads.
//! * `encoding`: turns values of the user into bytes, and checks that they return unchanged.
//! * `messages`: the messages between actors and between processes, and how they are encoded.
//! * [`net`]: connections between processes, and message routing to actors on other nodes.
//! * `storage`: the write-ahead log and snapshots, on a real or a simulated disk.
//! * [`mapreduce`]: reads, sorts, merges and writes the data of MapReduce jobs, and runs their functions.
//! * `actors`: a thin actor around each state machine.
//! * [`client`]: the client library.
//! * [`rsm`]: state machines of the user, whose log is in the store. It uses the client.
//! * [`remote`]: messages between the actors of the user, whose names are in the store. It uses the client.
//! * [`node`]: configuration, and the assembly of a node.
//! * `maintenance`: backups, undo, imports and repairs.
//! * `launcher`: runs several node processes and restarts them when they fail.
//! * [`sim`]: deterministic simulation of whole clusters in virtual time.
//! * `cli`: the commands of the `quorate` binary.
//! * [`job`]: MapReduce jobs of the user, whose programs have the command line of `quorate mr run`.
//!
//! Quorate's own tests reach the inner layers through a hidden module, which promises nothing.

// The layers have private items that only the layers above them use.
#![cfg_attr(not(feature = "cli"), allow(dead_code, unused_imports))]

#[macro_use(mutant)]
extern crate quorate_logic;

mod actors;
#[cfg(feature = "cli")]
mod cli;
pub mod client;
mod encoding;
#[cfg_attr(all(doc, not(feature = "internal-docs")), doc(hidden))]
pub mod internal;
#[cfg(feature = "cli")]
pub mod job;
#[cfg(feature = "server")]
mod launcher;
pub mod logic;
#[cfg(feature = "server")]
mod maintenance;
#[cfg(feature = "server")]
pub mod mapreduce;
mod messages;
pub mod net;
#[cfg(feature = "server")]
pub mod node;
pub mod remote;
pub mod rsm;
#[cfg(feature = "simulation")]
pub mod sim;

pub use client::{Client, ClientOptions};
#[doc(inline)]
pub use logic::clerk_error::ClerkError as Error;
#[cfg(feature = "server")]
use quorate_storage as storage;
