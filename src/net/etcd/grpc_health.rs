//! `Check` of gRPC's health service, which the probes of Kubernetes and load balancers call.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::time::timeout;

use super::call::Service;
use super::health::Check;
use super::incoming::Incoming;
use crate::logic::etcd::framing::{self, Deframer};
use crate::logic::etcd::status::{Code, Status};

pub(super) const PATH: &str = "/grpc.health.v1.Health/Check";

/// The limits of a request, which has only a name.
const MAX_REQUEST_BYTES: usize = 256;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The responses. prost encodes a number as a message that has it in field 1, which is the status here.
const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;

#[derive(Clone, PartialEq, Message)]
struct CheckRequest {
    #[prost(string, tag = 1)]
    service: String,
}

/// Returns the framed response.
pub(super) async fn answer(service: Arc<dyn Service>, body: Incoming) -> Result<Bytes, Status> {
    let late = Status::fixed(Code::DeadlineExceeded, "the request did not arrive in time");
    let request = timeout(REQUEST_TIMEOUT, read(body)).await.map_err(|_| late)??;
    let checks = match request.service.as_str() {
        // As in etcd, the server as a whole needs no leader, so that a probe of liveness may use it.
        "" | "livez" => &[Check::Alive][..],
        "readyz" => &[Check::Voter, Check::Copy],
        _ => return Err(Status::fixed(Code::NotFound, "unknown service; use livez or readyz")),
    };
    for check in checks {
        if service.clone().probe(*check).await.is_err() {
            return framing::frame(&NOT_SERVING.encode_to_vec());
        }
    }
    framing::frame(&SERVING.encode_to_vec())
}

async fn read(mut body: Incoming) -> Result<CheckRequest, Status> {
    let mut deframer = Deframer::grpc(MAX_REQUEST_BYTES);
    loop {
        if let Some(message) = deframer.pop()? {
            return Ok(CheckRequest::decode(message)?);
        }
        let Some(Ok(part)) = body.next().await else {
            return Err(Status::invalid("this call takes exactly one request"));
        };
        deframer.push(&part);
    }
}
