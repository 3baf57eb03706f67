//! An application that does the same things at each port.

use std::any::Any;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::stream::{LocalBoxStream, unfold};
use futures_util::{FutureExt, StreamExt};
use quorate::Client;
use quorate::client::{Range, WatchOptions};
use quorate::internal::logic::access::Token;
use quorate::internal::sim::Cluster;
use quorate::internal::sim::etcd::{EtcdClient, address};
use quorate::logic::ids::NodeId;
use quorate_etcd::logic::method::Method;
use quorate_etcd::logic::proto::*;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::sleep;

/// The node whose ports the applications use.
pub const NODE: NodeId = NodeId(1);

const LOCK_TTL: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Port {
    Native,
    Http,
    Etcd,
}

pub const PORTS: [Port; 3] = [Port::Native, Port::Http, Port::Etcd];

pub struct App {
    port: Port,
    cluster: Cluster,
    host: String,
    token: Token,
    native: Option<Client>,
    etcd: Option<EtcdClient>,
}

/// Yields for each change, and ends with the watch.
pub type Changes = LocalBoxStream<'static, ()>;

/// Renews a lock for a time, and releases it. Returns whether it was held until then.
pub type Keeper<'a> = Box<dyn FnOnce(Duration) -> LocalBoxFuture<'a, bool> + 'a>;

impl App {
    pub async fn start(cluster: &Cluster, port: Port, host: &str, token: &Token) -> App {
        let mut app = App {
            port,
            cluster: cluster.clone(),
            host: host.into(),
            token: token.clone(),
            native: None,
            etcd: None,
        };
        match port {
            Port::Native => {
                let client = cluster.client(host, |options| options.token = token.clone()).await.unwrap();
                app.native = Some(client.with_deadline(Duration::from_secs(5)));
            }
            Port::Etcd => {
                let client = EtcdClient::dial(&*cluster.network().host(host), &address(NODE)).await.unwrap();
                client.set_token(token.expose());
                app.etcd = Some(client);
            }
            Port::Http => {}
        }
        app
    }

    fn native(&self) -> &Client {
        self.native.as_ref().unwrap()
    }

    fn etcd(&self) -> &EtcdClient {
        self.etcd.as_ref().unwrap()
    }

    /// Returns the body of a response with the status 200, and what keeps its connection open.
    async fn request(
        &self,
        line: &str,
        headers: &str,
        body: &[u8],
    ) -> Option<(impl AsyncRead + Unpin + use<>, Box<dyn Any>)> {
        let mut stream = self.cluster.network().host(&self.host).dial(&format!("{NODE}:80")).await.ok()?;
        let login = match self.token.expose() {
            "" => String::new(),
            token => format!("Authorization: Bearer {token}\r\n"),
        };
        let head = format!("{line} HTTP/1.0\r\n{login}{headers}Content-Length: {}\r\n\r\n", body.len());
        stream.writer.write_all(&[head.as_bytes(), body].concat()).await.ok()?;
        let mut reader = BufReader::new(stream.reader);
        let mut head = String::new();
        while reader.read_line(&mut head).await.ok()? > 2 {}
        (head.get(9..12)? == "200").then_some((reader, Box::new(stream.writer)))
    }

    pub async fn text(&self, line: &str, headers: &str, body: &[u8]) -> Option<String> {
        let (mut reader, _open) = self.request(line, headers, body).await?;
        let mut text = String::new();
        reader.read_to_string(&mut text).await.ok()?;
        Some(text)
    }

    pub async fn json(&self, line: &str) -> Option<Value> {
        Some(serde_json::from_str(&self.text(line, "", b"").await?).unwrap())
    }

    pub async fn put(&self, key: &str, value: Vec<u8>) -> bool {
        match self.port {
            Port::Native => self.native().put(key, value).await.is_ok(),
            Port::Http => self.text(&format!("PUT /v1/kv/{key}"), "", &value).await.is_some(),
            Port::Etcd => {
                let request =
                    PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
                self.etcd().call::<Done>(Method::Put, &request).await.is_ok()
            }
        }
    }

    pub async fn list(&self, prefix: &str) -> bool {
        let range = Range::prefix(prefix);
        match self.port {
            Port::Native => self.native().select(range.into()).next().await.is_ok(),
            Port::Http => self.json(&format!("GET /v1/kv?prefix={prefix}")).await.is_some(),
            Port::Etcd => {
                let request = RangeRequest { key: range.start, range_end: range.end, ..Default::default() };
                self.etcd().call::<RangeResponse>(Method::Range, &request).await.is_ok()
            }
        }
    }

    pub async fn grant(&self) -> bool {
        match self.port {
            Port::Native => self.native().grant_lease(Duration::from_secs(3600)).await.is_ok(),
            Port::Http => self.json("POST /v1/leases?ttl=1h").await.is_some(),
            Port::Etcd => {
                let request = LeaseGrantRequest { ttl: 3600, id: 0 };
                self.etcd().call::<LeaseResponse>(Method::LeaseGrant, &request).await.is_ok()
            }
        }
    }

    pub async fn watch(&self, key: &str) -> Option<Changes> {
        Some(match self.port {
            Port::Native => {
                let watch = self.native().watch(WatchOptions::key(key.to_owned())).await.ok()?;
                unfold(watch, async |mut watch| watch.next().await?.ok().map(|_| ((), watch))).boxed_local()
            }
            Port::Http => {
                let (reader, open) = self.request(&format!("GET /v1/watch?key={key}"), "", b"").await?;
                let changes = unfold((BufReader::new(reader).lines(), open), async |(mut lines, open)| {
                    while !lines.next_line().await.ok()??.contains(r#""type":"put""#) {}
                    Some(((), (lines, open)))
                });
                changes.boxed_local()
            }
            Port::Etcd => {
                let create = WatchCreateRequest { key: key.to_owned().into(), ..Default::default() };
                let request = WatchRequest::from(WatchAction::Create(create));
                let mut stream = self.etcd().stream(Method::Watch, &request).await.ok()?;
                stream.next::<WatchResponse>().await.ok()?.filter(|first| !first.canceled)?;
                let changes = unfold(stream, async |mut stream| {
                    let response = stream.next::<WatchResponse>().await.ok()??;
                    (!response.canceled).then_some(((), stream))
                });
                changes.boxed_local()
            }
        })
    }

    /// Opens watches on one stream, as etcd's clients do, until one is refused. Returns their number and the stream.
    pub async fn fill_a_watch_stream(&self, prefix: &str) -> (u64, Box<dyn Any>) {
        // Long keys use up the memory sooner.
        let create = WatchCreateRequest { key: format!("{prefix:-<4000}").into(), ..Default::default() };
        let request = WatchRequest::from(WatchAction::Create(create));
        let mut stream = self.etcd().stream(Method::Watch, &request).await.unwrap();
        let mut count = 0;
        while !stream.next::<WatchResponse>().await.unwrap().unwrap().canceled {
            count += 1;
            stream.send(&request).unwrap();
        }
        (count, Box::new(stream))
    }

    pub async fn lock(&self, name: &str) -> Option<Keeper<'_>> {
        let renewals = |time: Duration| 0..time.div_duration_f64(LOCK_TTL / 3) as u32;
        Some(match self.port {
            Port::Native => {
                let guard = self.native().lock(name).with_ttl(LOCK_TTL).acquire().await.ok()?;
                let keep = async move |time| {
                    sleep(time).await;
                    guard.is_held() && guard.release().await.is_ok()
                };
                Box::new(|time| async move { keep(time).await }.boxed_local())
            }
            Port::Http => {
                let held = self.json(&format!("POST /v1/locks/{name}?ttl={}s", LOCK_TTL.as_secs())).await?;
                let path = format!("/v1/leases/{}", held["lease"].as_str().unwrap());
                let keep = async move |time| {
                    for _ in renewals(time) {
                        sleep(LOCK_TTL / 3).await;
                        self.json(&format!("PUT {path}")).await?;
                    }
                    self.json(&format!("DELETE {path}")).await
                };
                Box::new(|time| async move { keep(time).await.is_some() }.boxed_local())
            }
            Port::Etcd => {
                let etcd = self.etcd();
                let request = LeaseGrantRequest { ttl: LOCK_TTL.as_secs() as i64, id: 0 };
                let id = etcd.call::<LeaseResponse>(Method::LeaseGrant, &request).await.ok()?.id;
                let request =
                    CampaignRequest { name: name.to_owned().into(), lease: id, ..Default::default() };
                let key = etcd.call::<LockResponse>(Method::Lock, &request).await.ok()?.key;
                let keep = async move |time| {
                    for _ in renewals(time) {
                        sleep(LOCK_TTL / 3).await;
                        let mut stream = etcd.stream(Method::LeaseKeepAlive, &Lease { id }).await.ok()?;
                        stream.next::<LeaseResponse>().await.ok()?.filter(|renewed| renewed.ttl > 0)?;
                    }
                    etcd.call::<Done>(Method::Unlock, &UnlockRequest { key: key.clone() }).await.ok()?;
                    etcd.call::<Done>(Method::LeaseRevoke, &Lease { id }).await.ok()
                };
                Box::new(|time| async move { keep(time).await.is_some() }.boxed_local())
            }
        })
    }
}
