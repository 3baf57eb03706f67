//! The URLs on which a member listens, those that it announces, and those of the other members.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv6Addr, ToSocketAddrs, UdpSocket};

use socket2::{Domain, Socket, Type};

use super::given::Given;
use crate::logic::notation::parse_endpoint;
use crate::net::unix;
use crate::node::exit::Failure;
use crate::node::process::member::Bootstrap;
use crate::node::security::is_loopback;

const CLIENT_URL: &str = "http://localhost:2379";
const PEER_URL: &str = "http://localhost:2380";
const ALL_IPV4: &str = "0.0.0.0";
const ALL: &str = "[::]";
/// The port that stands for any free port.
const ANY_PORT: &str = "0";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Url {
    pub(super) has_tls: bool,
    host: String,
    port: String,
    /// The path of a Unix socket, which has neither a host nor a port.
    socket: Option<String>,
}

/// Why a text is not a valid URL.
#[derive(Debug, thiserror::Error)]
enum UrlError {
    #[error("{0:?} is a Unix socket, which only clients can use; use http://HOST:PORT")]
    Socket(String),
    #[error("{0:?} must begin with http:// or https://")]
    Scheme(String),
    #[error("{0:?} must have a host and a port from 0 to 65535, and no path, such as {CLIENT_URL}")]
    Address(String),
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.socket {
            Some(path) => write!(f, "{}://{path}", if self.has_tls { "unixs" } else { "unix" }),
            None => write!(f, "{}://{}", if self.has_tls { "https" } else { "http" }, self.address()),
        }
    }
}

impl Url {
    fn parse(text: &str) -> Result<Url, UrlError> {
        let has_tls = match text.split_once(':').map(|(scheme, _)| scheme.to_lowercase()).as_deref() {
            Some("http") => false,
            Some("https") => true,
            Some("unix" | "unixs") => return Err(UrlError::Socket(text.to_owned())),
            _ => return Err(UrlError::Scheme(text.to_owned())),
        };
        let invalid = || UrlError::Address(text.to_owned());
        if let Some(start) = text.strip_suffix(":0") {
            // An endpoint needs a real port.
            let url = Url::parse(&format!("{start}:1")).map_err(|_| invalid())?;
            return Ok(Url { port: ANY_PORT.to_owned(), ..url });
        }
        let address = parse_endpoint(text).map_err(|_| invalid())?;
        let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
        Ok(Url { has_tls, host: host.to_owned(), port: port.to_owned(), socket: None })
    }

    /// Like [`parse`](Self::parse), but also takes a Unix socket.
    fn parse_for_clients(text: &str) -> Result<Url, UrlError> {
        let Some((scheme @ ("unix" | "unixs"), path)) = text.split_once("://") else {
            return Url::parse(text);
        };
        let socket = Some(path.to_owned());
        Ok(Url { has_tls: scheme == "unixs", host: String::new(), port: String::new(), socket })
    }

    /// Returns the host without brackets; `None` for a Unix socket.
    pub(super) fn host(&self) -> Option<&str> {
        self.socket.is_none().then(|| self.host.trim_matches(['[', ']']))
    }

    pub(super) fn address(&self) -> String {
        match &self.socket {
            Some(path) => format!("{}{path}", unix::PREFIX),
            None => format!("{}:{}", self.host, self.port),
        }
    }

    fn is_wildcard(&self) -> bool {
        [ALL_IPV4, ALL].contains(&&*self.host)
    }

    fn is_ip(&self) -> bool {
        self.host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    }

    /// Whether a listener on this URL also gets the connections for the other.
    fn covers(&self, other: &Url) -> bool {
        let covers_host =
            self.host == other.host || self.host == ALL || self.host == ALL_IPV4 && !other.host.contains(':');
        self.socket == other.socket && self.port == other.port && covers_host
    }

    /// Returns where Go listens for this URL.
    fn bound(self) -> Url {
        match &*self.host {
            "localhost" => Url { host: "127.0.0.1".to_owned(), ..self },
            ALL_IPV4 if has_dual_stack() => Url { host: ALL.to_owned(), ..self },
            _ => self,
        }
    }
}

/// Whether a socket for all IPv6 addresses can be opened, and also takes IPv4.
fn has_dual_stack() -> bool {
    std::fs::read_to_string("/proc/sys/net/ipv6/bindv6only").is_ok_and(|value| value.trim() == "0")
        && UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok()
}

/// Returns the URLs of a flag, sorted as by etcd. Without any, returns those of `default`.
fn of_flag(given: &Given, flag: &str, default: &[&str]) -> Result<Vec<Url>, Failure> {
    let mut texts = given.list(flag);
    if texts.is_empty() {
        texts = texts_of(default);
    }
    texts.sort();
    texts.dedup();
    let parse = if flag.contains("peer") { Url::parse } else { Url::parse_for_clients };
    texts.iter().map(|text| parse(text).map_err(|problem| given.invalid(flag, problem))).collect()
}

/// Like [`of_flag`], with a free port in place of port 0. A node must know its ports before it listens, because it
/// announces them and connects to itself.
fn to_listen_on(given: &Given, flag: &str, default: &[&str]) -> Result<Vec<Url>, Failure> {
    let mut urls = of_flag(given, flag, default)?;
    for url in urls.iter_mut().filter(|url| url.port == ANY_PORT) {
        let port = reserve_port(&url.clone().bound().address());
        url.port = port
            .map_err(|error| given.invalid(flag, format!("cannot listen on {url}: {error}")))?
            .to_string();
    }
    Ok(urls)
}

fn reserve_port(address: &str) -> io::Result<u16> {
    let address = address.to_socket_addrs()?.next().ok_or(io::ErrorKind::AddrNotAvailable)?;
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    let bound = socket.local_addr()?.as_socket().expect("the socket has an IP address");
    // While the socket is open, Linux chooses the port for no other program, but lets the node listen on it.
    if cfg!(target_os = "linux") {
        std::mem::forget(socket);
    }
    Ok(bound.port())
}

pub(super) fn texts_of(all: &[impl ToString]) -> Vec<String> {
    all.iter().map(ToString::to_string).collect()
}

/// Returns the listeners for some URLs: one for each address that no other covers.
fn listeners(given: &Given, flag: &str, urls: &[Url]) -> Result<Vec<Url>, Failure> {
    let mut all: Vec<Url> = urls.iter().cloned().map(Url::bound).collect();
    all.sort_by_key(|url| (url.host != ALL, url.host != ALL_IPV4));
    let mut kept: Vec<Url> = Vec::new();
    for url in all {
        match kept.iter().find(|other| other.covers(&url)) {
            None => kept.push(url),
            Some(other) if other.has_tls == url.has_tls => {}
            Some(other) => {
                return Err(given.invalid(flag, format!("{other} and {url} need different ports")));
            }
        }
    }
    Ok(kept)
}

pub(super) struct Urls {
    pub(super) clients: Vec<Url>,
    /// Those of `clients` that only `--listen-client-http-urls` asks for.
    pub(super) without_grpc: Vec<Url>,
    pub(super) metrics: Vec<Url>,
    /// The first is the one at which other members most likely arrive. All have the same scheme.
    pub(super) peers: Vec<Url>,
    pub(super) advertised_clients: Vec<Url>,
    advertised_peers: Vec<Url>,
}

impl Urls {
    pub(super) fn read(given: &mut Given, name: &str) -> Result<Urls, Failure> {
        let for_peers = to_listen_on(given, "listen-peer-urls", &[PEER_URL])?;
        let has_tls = for_peers[0].has_tls;
        if for_peers.iter().any(|url| url.has_tls != has_tls) {
            return Err(given.invalid("listen-peer-urls", "use either http or https for all of them"));
        }
        let mut advertised_peers = of_flag(given, "initial-advertise-peer-urls", &[])?;
        if advertised_peers.is_empty() {
            let listed = members(given).ok().and_then(|mut members| members.remove(name));
            let port = if for_peers[0].is_wildcard() { &for_peers[0].port } else { "2380" };
            let local = Url { has_tls, host: "localhost".to_owned(), port: port.to_owned(), socket: None };
            advertised_peers = listed.unwrap_or(vec![local]);
        }
        let own = &advertised_peers[0];
        let mut peers = listeners(given, "listen-peer-urls", &for_peers)?;
        peers.sort_by_key(|url| {
            (!url.covers(own), is_loopback(&url.address()) != is_loopback(&own.address()))
        });

        let for_clients = to_listen_on(given, "listen-client-urls", &[CLIENT_URL])?;
        let mut advertised_clients = of_flag(given, "advertise-client-urls", &[])?;
        if advertised_clients.is_empty() {
            let reachable = |url: &Url| Url {
                host: if url.is_wildcard() { &own.host } else { &url.host }.clone(),
                ..url.clone()
            };
            advertised_clients = for_clients.iter().map(reachable).collect();
        }
        let for_grpc: Vec<Url> = for_clients.iter().cloned().map(Url::bound).collect();
        let for_clients = [for_clients, to_listen_on(given, "listen-client-http-urls", &[])?].concat();
        let exposed =
            for_clients.iter().chain(&for_peers).filter(|url| !url.has_tls && !is_loopback(&url.address()));
        let exposed = texts_of(&exposed.collect::<Vec<_>>());
        if !exposed.is_empty() {
            given.warnings.push(format!(
                "listening without TLS on {}: other machines can read the traffic, and read and change all data \
                 unless a firewall or a login stops them",
                exposed.join(", ")
            ));
        }
        let clients = listeners(given, "listen-client-urls", &for_clients)?;
        let metrics =
            listeners(given, "listen-metrics-urls", &to_listen_on(given, "listen-metrics-urls", &[])?)?;
        let lacks_grpc = |listener: &&Url| !for_grpc.iter().any(|url| listener.covers(url));
        let without_grpc = clients.iter().filter(lacks_grpc).cloned().collect();
        Ok(Urls { clients, without_grpc, metrics, peers, advertised_clients, advertised_peers })
    }

    /// Returns how a member without data finds its cluster.
    pub(super) fn bootstrap(&self, given: &Given, name: &str) -> Result<Bootstrap, Failure> {
        const FLAG: &str = "initial-cluster";
        let cluster_exists = given.choice("initial-cluster-state", &["new", "existing"])? == "existing";
        let mut members = members(given)?;
        if members.is_empty() {
            members.insert(name.to_owned(), self.advertised_peers.clone());
        }
        let Some(listed) = members.get(name) else {
            let names = members.keys().cloned().collect::<Vec<_>>().join(", ");
            let problem =
                format!("it has no member {name:?}; set {} to one of {names}", given.origin("name"));
            return Err(given.invalid(FLAG, problem));
        };
        // A name may stand for an address.
        let may_be = |a: &Url, b: &Url| a == b || a.port == b.port && a.is_ip() != b.is_ip();
        if !cluster_exists
            && let Some(url) =
                self.advertised_peers.iter().find(|url| !listed.iter().any(|own| may_be(own, url)))
        {
            let origin = given.origin("initial-advertise-peer-urls");
            return Err(given.invalid(FLAG, format!("it lacks {name}={url}, which is in {origin}")));
        }
        let all: Vec<&Url> = members.values().flatten().collect();
        for (position, url) in all.iter().enumerate() {
            if all[..position].contains(url) {
                return Err(given.invalid(FLAG, format!("it has {url} twice; each member needs its own URL")));
            }
            if members.len() > 1 && url.has_tls != self.peers[0].has_tls {
                let origin = given.origin("listen-peer-urls");
                return Err(given.invalid(FLAG, format!("{url} must have the same scheme as {origin}")));
            }
        }
        let is_alone = members.len() == 1;
        for url in members.values_mut().flatten().filter(|url| url.port == ANY_PORT) {
            if !is_alone {
                return Err(
                    given.invalid(FLAG, format!("the other members cannot reach {url}; choose a port"))
                );
            }
            url.port.clone_from(&self.peers[0].port);
        }
        let token = given.text("initial-cluster-token").unwrap_or("etcd-cluster").to_owned();
        let members = members.into_iter().map(|(name, urls)| (name, texts_of(&urls))).collect();
        Ok(Bootstrap { token, members, cluster_exists, ..Bootstrap::default() })
    }
}

/// Returns the members in `--initial-cluster`; none if it has its default value.
fn members(given: &Given) -> Result<BTreeMap<String, Vec<Url>>, Failure> {
    let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
    let items = given.list("initial-cluster");
    if items == [format!("default={PEER_URL}")] {
        return Ok(members);
    }
    for item in items {
        let invalid = |problem| given.invalid("initial-cluster", problem);
        let (name, url) = item.split_once('=').ok_or_else(|| invalid(format!("{item:?} is not NAME=URL")))?;
        let url = Url::parse(url.trim()).map_err(|error| invalid(error.to_string()))?;
        members.entry(name.to_owned()).or_default().push(url);
    }
    Ok(members)
}
