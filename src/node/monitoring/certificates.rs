//! Records the state of the certificates of a node, and puts it into words.

use std::sync::Arc;
use std::time::Duration;

use actix_supervision::{Child, FutureActor};
use tokio::time::sleep;

use crate::logic::ids::NodeId;
use crate::logic::integrity::Integrity;
use crate::net::server::router::Router;
use crate::net::tls::{EXPIRES_SOON, PortTls};
use crate::net::transport::Transport;

const INTERVAL: Duration = Duration::from_secs(5);

/// Returns the actor that keeps the record up to date, if any port has TLS.
pub(crate) fn recorder(
    router: Arc<Router>,
    transport: Arc<dyn Transport>,
    etcd: Option<Arc<PortTls>>,
) -> Option<Child<FutureActor>> {
    if etcd.is_none() && transport.certificate_status().is_none() {
        return None;
    }
    let build = move |_: &_| FutureActor::new(record(router.clone(), transport.clone(), etcd.clone()));
    Some(Child::new("certificates", build).unlimited_restarts())
}

async fn record(router: Arc<Router>, transport: Arc<dyn Transport>, etcd: Option<Arc<PortTls>>) {
    loop {
        let mut found =
            Vec::from_iter(transport.certificate_status().map(|status| ("node".to_owned(), status)));
        if let Some(etcd) = &etcd {
            found.push(("etcd".to_owned(), etcd.status().await));
        }
        router.update_integrity(|integrity| integrity.certificates.extend(found));
        sleep(INTERVAL).await;
    }
}

/// Returns what makes connections fail, now or after the next restart.
pub(super) fn problems(node: NodeId, integrity: &Integrity, now_s: u64) -> Vec<String> {
    let mut problems = Vec::new();
    for (port, status) in &integrity.certificates {
        if let Some(refusal) = &status.refusal {
            problems.push(format!(
                "{node} refuses its new {port} certificate files; correct them before it restarts: {refusal}"
            ));
        }
        if status.expires_s.is_some_and(|end| end <= now_s) {
            problems.push(format!("the {port} certificate of {node} has expired; renew it"));
        }
    }
    problems
}

/// Returns what expires soon. An expired authority is only a warning, because nodes do not check its dates.
pub(super) fn notes(node: NodeId, integrity: &Integrity, now_s: u64) -> Vec<String> {
    let mut notes = Vec::new();
    for (port, status) in &integrity.certificates {
        let own = status.expires_s.filter(|end| *end > now_s);
        for (what, end) in [("certificate", own), ("certificate authority", status.authority_expires_s)] {
            let when = match end.map(|end| end.saturating_sub(now_s)) {
                Some(0) => "has expired".to_owned(),
                Some(1..=86_400) => "expires within a day".to_owned(),
                Some(left) if left < EXPIRES_SOON.as_secs() => {
                    format!("expires within {} days", left.div_ceil(86_400))
                }
                _ => continue,
            };
            notes.push(format!("the {port} {what} of {node} {when}; renew it"));
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::integrity::CertificateStatus;

    #[test]
    fn an_end_is_first_a_warning_and_then_a_problem() {
        const DAY: u64 = 86_400;
        let status = CertificateStatus {
            expires_s: Some(90 * DAY),
            authority_expires_s: Some(30 * DAY),
            refusal: None,
        };
        let integrity =
            Integrity { certificates: [("etcd".to_owned(), status)].into(), ..Integrity::default() };
        let notes_on = |day| notes(NodeId(1), &integrity, day * DAY);
        assert!(notes_on(0).is_empty());
        assert_eq!(notes_on(25), ["the etcd certificate authority of n1 expires within 5 days; renew it"]);
        assert_eq!(notes_on(89)[0], "the etcd certificate of n1 expires within a day; renew it");
        assert!(problems(NodeId(1), &integrity, 89 * DAY).is_empty());
        assert_eq!(
            problems(NodeId(1), &integrity, 90 * DAY),
            ["the etcd certificate of n1 has expired; renew it"]
        );
    }
}
