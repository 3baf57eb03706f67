//! Sends the requests of the model to the native port, the etcd port and the HTTP port.
//!
//! Reads concern the keys `news*` of a directory, which the operator writes. Each write has keys of its own,
//! `write-ID*`, and each new user the name `write-ID`, so that an audit can tell which call they come from.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::time::sleep;

use super::Shared;
use super::callers::Caller;
use super::history::Epoch;
use super::model::{Credential, Directory, Request, SPREAD, Secret};
use crate::client::{Client, Consistency, Op, OpResult, Range, Txn, WatchOptions};
use crate::logic::access::{AccountChange, Token};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{
    AuthenticateRequest, AuthenticateResponse, Done, KeyValue, Operation, Outcome, PutRequest, RangeRequest,
    RangeResponse, RequestOp, TxnRequest, TxnResponse, UserAddOptions, UserAddRequest, WatchAction,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::logic::etcd::status::Status;
use crate::logic::hex;
use crate::logic::ids::NodeId;
use crate::net::etcd::EtcdClient;
use crate::sim::cluster;
use crate::sim::etcd::{self, end_of};

pub(super) const HTTP_PORT: u16 = 80;

const NEWS: &str = "news";
pub(super) const WRITE: &str = "write-";

/// The number of keys that a transaction writes. In [`SPREAD`], they are mostly in several shards.
const TXN_KEYS: usize = 3;

/// The pause between two attempts to connect. It is short, so that calls arrive while a node is still starting.
const REDIAL: Duration = Duration::from_millis(10);

/// Called for each answer that serves a request, with the epoch of its newest value.
type Served<'a> = &'a mut dyn FnMut(Option<Epoch>);

/// A request on its way to a port.
pub(super) struct Call<'a> {
    pub(super) request: Request,
    /// The name of the keys or the user that it creates.
    pub(super) name: String,
    pub(super) served: Served<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Port {
    Native,
    Etcd,
    Http,
}

impl Port {
    pub(super) fn serves(self, shared: &Shared, request: Request) -> bool {
        match (self, request) {
            (Port::Native, _) => request != Request::LogIn,
            (Port::Http, _) => {
                shared.has_http
                    && matches!(
                        request,
                        Request::Read(_, Consistency::Linearizable)
                            | Request::Watch(_, Consistency::Linearizable)
                            | Request::Put(_)
                            | Request::Hold(_)
                            | Request::Txn { .. }
                    )
            }
            (Port::Etcd, Request::LogIn | Request::AddUser) => true,
            (
                Port::Etcd,
                Request::Read(directory, _) | Request::Put(directory) | Request::Hold(directory),
            ) => directory != SPREAD,
            // A watch of etcd follows the replica of its node, however old that is.
            (Port::Etcd, Request::Watch(directory, it)) => directory != SPREAD && it == Consistency::Stale,
            (Port::Etcd, Request::Txn { read, write }) => ![read, write].contains(&Some(SPREAD)),
        }
    }
}

pub(super) fn password_of(credential: Credential) -> String {
    let (Secret::Password(number) | Secret::Token(number)) = credential.secret;
    format!("secret-{number}")
}

/// Returns what a native client presents.
pub(super) fn token_of(credential: Credential) -> Token {
    let secret = password_of(credential);
    match credential.secret {
        Secret::Password(_) => Token::of_password(credential.user, secret.as_bytes()),
        Secret::Token(_) => Token::from(&*secret),
    }
}

/// Returns the keys in the store that the reads of a directory return.
pub(super) fn news(shared: &Shared, directory: Directory) -> impl Iterator<Item = Bytes> {
    let count = if directory == SPREAD { TXN_KEYS } else { 1 };
    (0..count).map(move |number| shared.key(directory, &format!("{NEWS}{number}")))
}

fn newest<V: AsRef<[u8]>>(values: impl IntoIterator<Item = V>) -> Option<Epoch> {
    let epoch = |value: V| String::from_utf8_lossy(value.as_ref()).parse().expect("a value is an epoch");
    values.into_iter().map(epoch).max()
}

pub(super) async fn dial_etcd(shared: &Shared, host: &str, node: NodeId) -> Result<EtcdClient, Status> {
    EtcdClient::dial(&*shared.cluster.network().host(host), &etcd::address(node)).await
}

/// Why a call has no successful answer. It is only shown: the checks treat all errors alike.
pub(super) type CallError = Box<dyn Error>;
pub(super) const GIVEN_UP: &str = "given up";

/// Repeats an attempt to connect until it succeeds.
async fn redial<T, E>(dial: impl AsyncFn() -> Result<T, E>) -> T {
    loop {
        if let Ok(connection) = dial().await {
            return connection;
        }
        sleep(REDIAL).await;
    }
}

impl Caller {
    fn host(&self) -> String {
        format!("c{}", self.number)
    }

    /// Whether the client has a password that this port takes only in a login.
    pub(super) fn needs_login(&self) -> bool {
        self.port == Port::Etcd && self.token.password().is_some()
    }

    /// Sends a request. A watch ends only with an error.
    pub(super) async fn send(&mut self, call: Call<'_>) -> Result<(), CallError> {
        match self.port {
            Port::Native => self.send_native(call).await,
            Port::Etcd => self.send_etcd(call).await.map_err(|status| status.message.into()),
            Port::Http => self.send_http(call).await,
        }
    }

    async fn native(&mut self) -> Client {
        if let Some(client) = &self.native {
            return client.clone();
        }
        let mut host = self.host();
        if self.shared.chance(0.4) {
            // It reaches only its node, which relays its calls.
            host = format!("{host}-at-{}", self.node);
            self.shared.cluster.confine(&host, self.node);
        }
        let client = self.shared.cluster.start_client(&host, |options| {
            options.endpoints = vec![cluster::address(self.node)];
            options.token = self.token.clone();
            options.stateless = self.shared.chance(0.5);
        });
        let client = client.await;
        self.native.insert(client).clone()
    }

    async fn send_native(&mut self, Call { request, name, served }: Call<'_>) -> Result<(), CallError> {
        let client = self.native().await;
        let shared = &self.shared;
        let reader = |consistency| match consistency {
            Consistency::Stale => client.reading_from(self.node),
            _ => client.with_consistency(consistency),
        };
        let range = |directory| Range::prefix(shared.key(directory, NEWS));
        match request {
            Request::LogIn => unreachable!("a native client logs in when it connects"),
            Request::Read(directory, consistency) => {
                let page = reader(consistency).range(range(directory)).await?;
                served(newest(page.records.iter().map(|record| &record.value)));
            }
            Request::Watch(directory, consistency) => {
                let mut watch = reader(consistency).watch(WatchOptions::from(range(directory))).await?;
                served(None);
                while let Some(batch) = watch.next().await {
                    served(newest(batch?.events.iter().map(|event| &event.record.value)));
                }
            }
            Request::Put(directory) => {
                client.put(shared.key(directory, &name), "").await?;
                served(None);
            }
            Request::Txn { read, write } => {
                let txn = transaction(shared, read, write, &name);
                let shards: BTreeSet<_> =
                    txn.then.iter().map(|op| shared.sharding.shard_of(op.key())).collect();
                let (_, results) = client.txn(txn).await?;
                shared.transactions.update(|count| count + u64::from(shards.len() > 1));
                served(newest(results.into_iter().filter_map(value_of)));
            }
            Request::Hold(directory) => {
                self.hold_at_native_port(&client, directory, &name).await?;
                served(None);
            }
            Request::AddUser => {
                client.change_accounts(AccountChange::AddUser { user: name, password: None }).await?;
                served(None);
            }
        }
        Ok(())
    }

    async fn send_etcd(&mut self, call: Call<'_>) -> Result<(), Status> {
        // A call that fails or is given up closes the connection. If it only reset its stream, the run would depend on
        // the real time, by which the HTTP/2 library forgets such streams.
        let etcd = match self.etcd.take() {
            Some(etcd) => etcd,
            None => redial(async || dial_etcd(&self.shared, &self.host(), self.node).await).await,
        };
        if !self.needs_login() {
            etcd.set_token(self.token.expose());
        }
        if call.request == Request::LogIn {
            self.log_in(&etcd, call.served).await?;
        } else if let Request::Hold(directory) = call.request {
            self.hold_at_etcd_port(&etcd, directory, &call.name).await?;
            (call.served)(None);
            // A renewal leaves its stream open, so the connection is closed, too.
            return Ok(());
        } else {
            call_etcd(&etcd, call).await?;
        }
        self.etcd = Some(etcd);
        Ok(())
    }

    async fn log_in(&mut self, etcd: &EtcdClient, served: Served<'_>) -> Result<(), Status> {
        let (name, password) = self.token.password().expect("only a client with a password logs in");
        let request = AuthenticateRequest { name, password: String::from_utf8_lossy(&password).into_owned() };
        let response: AuthenticateResponse = etcd.call(Method::Authenticate, &request).await?;
        self.token = Token::from(&*response.token);
        served(None);
        Ok(())
    }

    async fn send_http(&mut self, Call { request, name, served }: Call<'_>) -> Result<(), CallError> {
        if let Request::Hold(directory) = request {
            self.hold_at_http_port(directory, &name).await?;
            served(None);
            return Ok(());
        }
        let shared = &self.shared;
        let key =
            |directory, name| percent_encode(&shared.key(directory, name), NON_ALPHANUMERIC).to_string();
        let mut body = String::new();
        let target = match request {
            Request::Read(directory, _) if shared.chance(0.3) => {
                format!("GET /keys?prefix={}", hex::write(&shared.key(directory, NEWS)))
            }
            Request::Read(directory, _) if shared.chance(0.3) => {
                format!("GET /v1/kv/{}0", key(directory, NEWS))
            }
            Request::Read(directory, _) => format!("GET /v1/kv?separator=/&prefix={}", key(directory, NEWS)),
            Request::Watch(directory, _) => format!("GET /v1/watch?prefix={}", key(directory, NEWS)),
            Request::Put(directory) => format!("PUT /v1/kv/{}", key(directory, &name)),
            Request::Txn { read, write } => {
                body = serde_json::to_string(&transaction(shared, read, write, &name))?;
                "POST /v1/txn".to_owned()
            }
            _ => unreachable!("the HTTP port has no logins or users"),
        };
        let mut lines = self.request_http(&target, &body).await?;
        let is_watch = matches!(request, Request::Watch(..));
        if !is_watch {
            served(newest_in(&serde_json::from_str(&lines.next_line().await?.ok_or("no body")?)?));
            return Ok(());
        }
        served(None);
        while let Some(line) = lines.next_line().await? {
            // A heartbeat comes from the node, not from the store.
            if let Some(epoch) =
                line.strip_prefix("data:").and_then(|it| newest_in(&serde_json::from_str(it).ok()?))
            {
                served(Some(epoch));
            }
        }
        Err("the watch has ended".into())
    }

    /// Returns the lines of the body of a response that serves the request.
    pub(super) async fn request_http(
        &self,
        target: &str,
        body: &str,
    ) -> Result<Lines<impl AsyncBufRead + Unpin + use<>>, CallError> {
        let mut headers = match self.token.password() {
            Some((name, password)) => {
                let pair = [name.as_bytes(), b":", &password].concat();
                format!("Authorization: Basic {}\r\n", BASE64_STANDARD.encode(pair))
            }
            None if self.token.is_empty() => String::new(),
            None => format!("Authorization: Bearer {}\r\n", self.token.expose()),
        };
        if self.shared.chance(0.5) {
            headers += &format!("Idempotency-Key: {:x}\r\n", self.shared.cluster.random());
        }
        let length = body.len();
        let head = format!(
            "{target} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n{headers}\r\n"
        ) + body;
        let transport = self.shared.cluster.network().host(&self.host());
        let mut stream = redial(async || transport.dial(&format!("{}:{HTTP_PORT}", self.node)).await).await;
        stream.writer.write_all(head.as_bytes()).await?;
        let mut lines = BufReader::new(stream.reader).lines();
        let status = lines.next_line().await?.ok_or("no response")?;
        if !matches!(status.split(' ').nth(1), Some("200" | "404")) {
            return Err(status.into());
        }
        while !lines.next_line().await?.ok_or("no body")?.is_empty() {}
        Ok(lines)
    }
}

/// Returns the newest epoch in a value, a listing, an event, or the results of a transaction.
fn newest_in(body: &serde_json::Value) -> Option<Epoch> {
    if body.is_number() {
        return newest([body.to_string()]);
    }
    let items = |name| body[name].as_array().into_iter().flatten();
    let records = items("keys").chain(items("results").map(|result| &result["record"])).chain([body]);
    newest(records.filter_map(|record| record["value"].as_str()))
}

fn transaction(shared: &Shared, read: Option<Directory>, write: Option<Directory>, name: &str) -> Txn {
    let gets = read.into_iter().flat_map(|it| news(shared, it)).map(|key| Op::Get { key });
    let put = |directory, number| Op::put(shared.key(directory, &format!("{name}.{number}")), "");
    let puts = write.into_iter().flat_map(|it| (0..TXN_KEYS).map(move |number| put(it, number)));
    Txn { compare: Vec::new(), then: gets.chain(puts).collect(), or_else: Vec::new() }
}

fn value_of(result: OpResult) -> Option<Bytes> {
    if let OpResult::Record(record) = result { record.map(|record| record.value) } else { None }
}

async fn call_etcd(etcd: &EtcdClient, Call { request, name, served }: Call<'_>) -> Result<(), Status> {
    let range = |directory| {
        let key = Bytes::from(format!("{directory}{NEWS}"));
        RangeRequest { range_end: end_of(key.clone()), key, ..Default::default() }
    };
    let put = |directory| PutRequest { key: format!("{directory}{name}").into(), ..Default::default() };
    let newest_of = |kvs: Vec<KeyValue>| newest(kvs.into_iter().map(|kv| kv.value));
    match request {
        Request::LogIn | Request::Hold(_) => unreachable!("the caller keeps the token and the lease"),
        Request::Read(directory, consistency) => {
            let request =
                RangeRequest { serializable: consistency == Consistency::Stale, ..range(directory) };
            served(newest_of(etcd.call::<RangeResponse>(Method::Range, &request).await?.kvs));
        }
        Request::Watch(directory, _) => {
            let RangeRequest { key, range_end, .. } = range(directory);
            let create = WatchCreateRequest { key, range_end, ..Default::default() };
            let request = WatchRequest::from(WatchAction::Create(create));
            let mut answers = etcd.stream(Method::Watch, &request).await?;
            while let Some(response) = answers.next::<WatchResponse>().await?.filter(|it| !it.canceled) {
                served(newest_of(response.events.into_iter().filter_map(|event| event.kv).collect()));
            }
            return Err(Status::invalid("the watch is cancelled".to_owned()));
        }
        Request::Put(directory) => {
            etcd.call::<Done>(Method::Put, &put(directory)).await?;
            served(None);
        }
        Request::Txn { read, write } => {
            let read = read.map(|it| RequestOp::from(Operation::Range(range(it))));
            let write = write.map(|it| RequestOp::from(Operation::Put(put(it))));
            let request =
                TxnRequest { success: read.into_iter().chain(write).collect(), ..Default::default() };
            let responses = etcd.call::<TxnResponse>(Method::Txn, &request).await?.responses;
            let ranges = responses.into_iter().filter_map(|op| match op.response {
                Some(Outcome::Range(range)) => Some(range),
                _ => None,
            });
            served(newest_of(ranges.flat_map(|range| range.kvs).collect()));
        }
        Request::AddUser => {
            let options = Some(UserAddOptions { no_password: true });
            etcd.call::<Done>(Method::UserAdd, &UserAddRequest { name, options, ..Default::default() })
                .await?;
            served(None);
        }
    }
    Ok(())
}
