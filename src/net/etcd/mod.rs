//! The port for clients of etcd: gRPC and JSON over HTTP.
//!
//! * `call`: a call as the [`Service`] sees it, in protobuf whatever the client speaks.
//! * `responses`: how a call sends. `flow`: how its connection takes that. `backlog`: unread responses.
//! * `connection`: serves a connection, and runs its calls within the same future. `opening`: its reading side.
//!   `corked`: joins its writes. `http1`, `http2`: the two versions of HTTP. `stop`: ends connections in order.
//! * `incoming`: the body of a request. `health`: the probes. `exposition`: the page `/metrics`.
//! * `grpc`, `json`: the two protocols. `body`: the body of a response. `metrics`: counts the calls.
//! * `chunks`: long chunks of HTTP/1. `rules`: the hosts and protocols that the operator allows.
//! * `client`: the other direction, for the import from a real etcd.

mod backlog;
mod body;
mod call;
mod chunks;
mod client;
mod connection;
mod corked;
mod exposition;
mod flow;
mod grpc;
mod grpc_health;
mod health;
mod health_metrics;
mod http1;
mod http2;
mod incoming;
mod json;
mod metrics;
mod opening;
mod responses;
mod rules;
mod stop;

pub(crate) use self::call::{Call, Requests, Service};
pub(crate) use self::client::Answers;
pub use self::client::EtcdClient;
pub(crate) use self::connection::{Entrance, EtcdPort, PortSpec};
pub(crate) use self::exposition::{Member, log_write_buckets};
pub(crate) use self::health::{Check, Unhealthy};
pub(crate) use self::health_metrics::{health_metrics, waiting_metrics};
pub(crate) use self::metrics::{EtcdMetrics, PortMetrics};
pub(crate) use self::responses::{Responses, Taken};
pub(crate) use self::rules::HttpRules;
