//! Answers the probes `/health`, `/livez` and `/readyz` like etcd 3.6, and the request for `/metrics`.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use hyper::Response;
use hyper::header::{ACCEPT, HeaderValue};
use hyper::http::request::Parts;
use serde_json::json;

use super::body::Body;
use super::call::Service;
use super::json;
use crate::logic::health::Unready;

/// What a probe asks of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    /// It responds.
    Alive,
    /// A linearizable read succeeds.
    Leader,
    /// Its own replica has the revision of such a read, too, and its health allows it to serve.
    Copy,
    /// The shard also has space for a put.
    Put,
    /// It counts for the majority.
    Voter,
}

/// Why a check has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unhealthy {
    #[error("the replica does not answer")]
    Silent,
    #[error("no leader")]
    NoLeader,
    #[error(
        "this member lacks the current data; if that lasts, check that the leader can reach its peer URL"
    )]
    Behind,
    #[error("this member is a learner, or has not caught up yet")]
    Learner,
    #[error("this member was removed from the cluster")]
    Removed,
    #[error("this member is being removed from the cluster")]
    Leaving,
    #[error("ALARM NOSPACE")]
    Full,
    #[error("this member {0}")]
    Unready(Unready),
}

/// etcd's name of a check; `None` for one that always passes.
type Named = (&'static str, Option<Check>);

const SERIALIZABLE: Named = ("serializable_read", Some(Check::Alive));
const LINEARIZABLE: Named = ("linearizable_read", Some(Check::Copy));

/// A node with damaged data stops, so the first check always passes.
const READY: &[Named] =
    &[("data_corruption", None), SERIALIZABLE, LINEARIZABLE, ("non_learner", Some(Check::Voter))];

/// Returns `None` if the request is neither a probe nor for the metrics.
pub(super) fn respond(
    service: &Arc<dyn Service>,
    request: &Parts,
) -> Option<LocalBoxFuture<'static, Response<Body>>> {
    let mut segments = request.uri.path().splitn(3, '/').skip(1);
    let probe = segments.next()?;
    let only = segments.next();
    let query = || request.uri.query().unwrap_or_default().split('&');
    let all = match probe {
        "health" | "metrics" if only.is_some() => return None,
        "metrics" => return Some(service.clone().metrics().map(metrics_page).boxed_local()),
        "health" if query().any(|pair| pair == "serializable=true") => &[SERIALIZABLE][..],
        "health" => &[LINEARIZABLE],
        "livez" => &[SERIALIZABLE],
        "readyz" => READY,
        _ => return None,
    };
    let is_excluded =
        |name| probe != "health" && query().any(|pair| pair.strip_prefix("exclude=") == Some(name));
    let checks: Vec<Named> = match only {
        Some(only) => vec![*all.iter().find(|(name, _)| *name == only)?],
        None => all.iter().copied().filter(|(name, _)| !is_excluded(*name)).collect(),
    };
    let accepted = request.headers.get(ACCEPT).map_or(&[][..], HeaderValue::as_bytes);
    let is_json = probe == "health" || accepted.starts_with(b"application/json");
    let is_verbose = query().any(|pair| pair.split('=').next() == Some("verbose"));
    // A restart frees no space, so the probes of liveness pass. So does `/readyz`, or deletions would not get in.
    let needs_space =
        probe == "health" && all == [LINEARIZABLE] && !query().any(|pair| pair == "exclude=NOSPACE");
    let service = service.clone();
    Some(Box::pin(async move {
        if needs_space && service.clone().is_full().await {
            return health(Some(&Unhealthy::Full.to_string()));
        }
        let checks = if needs_space { vec![(LINEARIZABLE.0, Some(Check::Put))] } else { checks };
        run(service, checks, is_json, is_verbose).await
    }))
}

/// Returns the answer in JSON, with the reason if the probe has failed.
fn health(failure: Option<&str>) -> Response<Body> {
    let (status, is_healthy) = if failure.is_none() { (200, "true") } else { (503, "false") };
    json::object(status, &[("health", json!(is_healthy)), ("reason", json!(failure.unwrap_or_default()))])
}

fn metrics_page(text: String) -> Response<Body> {
    Body::Whole(text.into()).respond(200, prometheus::TEXT_FORMAT)
}

async fn run(
    service: Arc<dyn Service>,
    checks: Vec<Named>,
    is_json: bool,
    is_verbose: bool,
) -> Response<Body> {
    let mut report = String::new();
    let mut failure = None;
    for (name, check) in checks {
        let result = match check {
            Some(check) => service.clone().probe(check).await,
            None => Ok(()),
        };
        report += &match result {
            Ok(()) => format!("[+]{name} ok\n"),
            Err(reason) => {
                failure.get_or_insert(match reason {
                    Unhealthy::NoLeader => "RAFT NO LEADER".to_owned(),
                    _ => reason.to_string(),
                });
                format!("[-]{name} failed: {reason}\n")
            }
        };
    }
    if is_json {
        return health(failure.as_deref());
    }
    let (status, text) = match failure {
        None if is_verbose => (200, report + "ok\n"),
        None => (200, "ok\n".to_owned()),
        Some(_) => (503, report),
    };
    Body::Whole(text.into()).respond(status, "text/plain; charset=utf-8")
}
