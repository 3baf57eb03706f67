//! Tests with peers that do not follow the rules.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Context, Handler, Message};
use actix_supervision::{Child, Registry, Tree};
use bytes::Bytes;
use quorate::client::{Client, LeaseId, Lifetime};
use quorate::internal::logic::kv::op::Range;
use quorate::internal::remote::frame::{Envelope, Failure, Frame, Hello, MAX_FRAME_BYTES, Mode};
use quorate::internal::remote::tls::Identity;
use quorate::internal::remote::wire::{self, Reader, Writer};
use quorate::internal::sim::{Cluster, ClusterOptions, simulate};
use quorate::net::transport::Transport;
use quorate::remote::{Bridge, BridgeOptions, RemoteMessage};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "u8")]
enum Nested {
    Leaf,
    Node(Box<Nested>),
}

impl RemoteMessage for Nested {
    const NAME: &str = "nested";
}

struct Seven;

impl Actor for Seven {
    type Context = Context<Seven>;
}

impl Handler<Nested> for Seven {
    type Result = u8;

    fn handle(&mut self, _: Nested, _: &mut Context<Seven>) -> u8 {
        7
    }
}

/// The value of the key of a provider.
#[derive(Deserialize)]
struct Contact {
    address: String,
    public_key: Bytes,
    offer: u64,
}

/// A caller that writes its own keys and frames.
struct Intruder {
    client: Client,
    transport: Arc<dyn Transport>,
    identity: Identity,
    provider: Contact,
    outboxes: Cell<u64>,
}

fn intrude(test: impl AsyncFnOnce(Intruder)) {
    simulate(async || {
        let cluster = Cluster::start(ClusterOptions::new(1, 1));
        cluster.wait_for_leader(Duration::from_secs(10)).await.unwrap();
        test(Intruder::beside_provider(&cluster).await).await;
        assert_eq!(cluster.watch().violations(), []);
    });
}

impl Intruder {
    async fn beside_provider(cluster: &Cluster) -> Intruder {
        let of_provider = cluster.client("provider", |_| {}).await.unwrap();
        let bridge = Bridge::bind(&of_provider, BridgeOptions::default()).await.unwrap();
        let actor = Child::new("seven", |_| Seven);
        let exposed = bridge.expose("seven", &actor.address()).accept::<Nested>();
        Tree::new("app")
            .child(bridge.child())
            .child(actor)
            .child(exposed)
            .on_give_up(|_| {})
            .start_in(&Registry::new(0));
        let mut members = bridge.members("seven").await.unwrap();
        while members.next().await.unwrap().is_empty() {}
        let client = cluster.client("intruder", |_| {}).await.unwrap();
        let providers = client.range(Range::prefix("seven/{seven}/providers/")).await.unwrap().records;
        Intruder {
            client,
            transport: cluster.network().host("intruder"),
            identity: Identity::new([1; 32]),
            provider: rmp_serde::from_slice(&providers[0].value).unwrap(),
            outboxes: Cell::new(0),
        }
    }

    async fn grant(&self, seconds: u64) -> (LeaseId, Bytes) {
        let lease = self.client.grant_lease(Duration::from_secs(seconds)).await.unwrap().id;
        (lease, format!("seven/{{seven}}/callers/{lease}").into())
    }

    async fn register(&self, seconds: u64) -> (LeaseId, Bytes) {
        let (lease, key) = self.grant(seconds).await;
        self.client
            .put_for(key.clone(), self.identity.public_key.clone(), Lifetime::Lease(lease))
            .await
            .unwrap();
        (lease, key)
    }

    async fn dial(&self, caller: LeaseId) -> Option<(Reader, Writer)> {
        let stream = self.transport.dial(&self.provider.address).await.unwrap();
        let stream = self.identity.connect(stream, &self.provider.public_key).await.unwrap();
        let (mut reader, mut writer) = wire::split(stream);
        let offer = self.provider.offer;
        self.outboxes.update(|count| count + 1);
        writer.push(&Frame::Hello(Hello { offer, caller, outbox: self.outboxes.get(), connection: 1 }));
        writer.flush().await.unwrap();
        (reader.next(MAX_FRAME_BYTES).await.unwrap() == Frame::Welcome).then_some((reader, writer))
    }
}

async fn next_reply(reader: &mut Reader) -> io::Result<Frame> {
    loop {
        match reader.next(MAX_FRAME_BYTES).await? {
            Frame::Heartbeat | Frame::Credit(_) => {}
            frame => return Ok(frame),
        }
    }
}

fn ask(id: u64, body: impl Into<Bytes>) -> Frame {
    Frame::Message(Envelope { id, mode: Mode::Ask, label: "nested".into(), body: body.into() })
}

#[test]
fn only_a_key_that_ends_with_its_permission_admits_a_caller() {
    intrude(async |intruder| {
        let Intruder { client, identity, .. } = &intruder;

        let (lease, key) = intruder.grant(60).await;
        assert!(intruder.dial(lease).await.is_none(), "without a key");
        client.put(key, identity.public_key.clone()).await.unwrap();
        assert!(intruder.dial(lease).await.is_none(), "with a key that never expires");

        assert!(intruder.dial(intruder.register(61).await.0).await.is_none(), "with a long lease");

        let (lease, key) = intruder.grant(60).await;
        client.put_for(key.clone(), Identity::new([2; 32]).public_key, Lifetime::Lease(lease)).await.unwrap();
        assert!(intruder.dial(lease).await.is_none(), "with the key of another process");
        client.set_value(key, identity.public_key.clone()).await.unwrap();
        assert!(intruder.dial(lease).await.is_none(), "with its own public key under the lease of another");

        assert!(intruder.dial(intruder.register(60).await.0).await.is_some());
    });
}

#[test]
fn a_caller_that_does_not_leave_is_disconnected_when_its_key_expires_or_changes() {
    intrude(async |intruder| {
        for makes_key_permanent in [false, true] {
            let (lease, key) = intruder.register(5).await;
            let registered = Instant::now();
            let (mut reader, _writer) = intruder.dial(lease).await.unwrap();
            if makes_key_permanent {
                intruder.client.set_lifetime(key, Lifetime::Forever).await.unwrap();
            }
            let closed = tokio::select! {
                biased;
                frame = next_reply(&mut reader) => frame.is_err(),
                () = sleep(Duration::from_secs(60)) => false,
            };
            // The time is virtual: the lease, one check of the provider, and the delay of the expiry.
            assert!(closed && registered.elapsed() < Duration::from_secs(8), "{:?}", registered.elapsed());
        }
    });
}

#[test]
fn a_caller_sends_nothing_to_a_process_with_another_key() {
    intrude(async |intruder| {
        let Intruder { transport, identity, provider, .. } = intruder;
        let stream = transport.dial(&provider.address).await.unwrap();
        assert!(identity.connect(stream, &Identity::new([2; 32]).public_key).await.is_err());
    });
}

#[test]
fn a_message_that_would_overflow_the_stack_fails_alone() {
    intrude(async |intruder| {
        let (mut reader, mut writer) = intruder.dial(intruder.register(60).await.0).await.unwrap();
        let plain = b"\x81\xa4Node".repeat(100_000);
        let exact = [b"\xc1", &b"\x0e\x0a\x04Node".repeat(100_000)[..]].concat();
        for body in [plain, exact] {
            writer.push(&ask(1, body));
            writer.flush().await.unwrap();
            let reply = next_reply(&mut reader).await.unwrap();
            let Frame::Failure(1, Failure::BadMessage(text)) = reply else { panic!("{reply:?}") };
            assert!(text.contains("100 levels"), "{text}");
        }
        writer.push(&Frame::Unknown);
        writer.push(&ask(2, &b"\xa4Leaf"[..]));
        writer.flush().await.unwrap();
        assert_eq!(next_reply(&mut reader).await.unwrap(), Frame::Reply(2, Bytes::from_static(&[7])));
    });
}
