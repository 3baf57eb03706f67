//! Restrictions that an operator puts on the requests of all clients.

use hyper::Version;
use hyper::header::HOST;
use hyper::http::request::Parts;

use super::connection::Entrance;
use super::grpc;

/// The default allows everything.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct HttpRules {
    /// Without TLS, a request must name one of these hosts, if there are any. A web site can point its own name at this
    /// machine, and then read the responses through the browser of a visitor (DNS rebinding).
    pub(crate) hosts: Vec<String>,
    pub(crate) refuses_json: bool,
    /// The listening URLs that serve no gRPC.
    pub(crate) urls_without_grpc: Vec<String>,
}

impl HttpRules {
    pub(super) fn allows_host(&self, request: &Parts, entrance: Entrance) -> bool {
        if self.hosts.is_empty() || entrance.has_tls || entrance.is_for_monitoring {
            return true;
        }
        // Clients of gRPC name anything as their host. Browsers do not speak HTTP/2 without TLS.
        if request.version == Version::HTTP_2 && grpc::is_used(&request.headers) {
            return true;
        }
        let header = || request.headers.get(HOST)?.to_str().ok();
        let authority = request.uri.authority().map(|authority| authority.as_str()).or_else(header);
        let host = authority.map(without_port).unwrap_or_default().trim_matches(['[', ']']);
        self.hosts.iter().any(|allowed| allowed.trim_matches(['[', ']']).eq_ignore_ascii_case(host))
    }
}

fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    }
}
