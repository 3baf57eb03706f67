//! Tests with peers that do not follow the rules. `tests/store/remote.rs` has those that need only the public API.

use std::io;
use std::time::Duration;

use actix::{Actor, Context, Handler, Message};
use actix_supervision::{Child, Registry, Tree};
use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::frame::{Envelope, Failure, Frame, FrameError, Hello, MAX_FRAME_BYTES, Mode};
use super::names::Name;
use super::tls::Identity;
use super::wire::{self, Reader, Writer};
use super::{Bridge, BridgeOptions, Member, RemoteMessage, value};
use crate::client::{Client, LeaseId, Lifetime};
use crate::sim::TestCluster;

#[derive(Debug, PartialEq, Message, Serialize, Deserialize)]
#[rtype(result = "u8")]
enum Nested {
    Leaf,
    Node(Box<Nested>),
    Fields { inner: Box<Nested> },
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

/// A caller that writes its own keys and frames.
struct Intruder {
    client: Client,
    identity: Identity,
    provider: Member,
}

impl Intruder {
    async fn beside_provider(cluster: &TestCluster) -> Intruder {
        let bridge = Bridge::bind(&cluster.client().await, BridgeOptions::default()).await.unwrap();
        let actor = Child::new("seven", |_| Seven);
        let exposed = bridge.expose("seven", &actor.address()).accept::<Nested>();
        Tree::new("app")
            .child(bridge.child())
            .child(actor)
            .child(exposed)
            .on_give_up(|_| {})
            .start_in(&Registry::new(0));
        let mut members = bridge.members("seven").await.unwrap();
        loop {
            if let Some(provider) = members.next().await.unwrap().pop() {
                return Intruder {
                    client: cluster.client().await,
                    identity: Identity::new([1; 32]),
                    provider,
                };
            }
        }
    }

    async fn grant(&self, seconds: u64) -> (LeaseId, Bytes) {
        let lease = self.client.grant_lease(Duration::from_secs(seconds)).await.unwrap().id;
        (lease, Name("seven".into()).callers().key(lease))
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
        let stream = self.client.transport.dial(self.provider.address()).await.unwrap();
        let stream = self.identity.connect(stream, &self.provider.contact.public_key).await.unwrap();
        let (mut reader, mut writer) = wire::split(stream);
        let offer = self.provider.contact.offer;
        writer.push(&Frame::Hello(Hello { offer, caller, outbox: self.client.random(), connection: 1 }));
        writer.flush().await.unwrap();
        (reader.next(MAX_FRAME_BYTES).await.unwrap() == Frame::Welcome).then_some((reader, writer))
    }
}

async fn next_reply(reader: &mut Reader) -> io::Result<Frame> {
    loop {
        match reader.next(MAX_FRAME_BYTES).await? {
            Frame::Heartbeat => {}
            frame => return Ok(frame),
        }
    }
}

fn ask(id: u64, body: impl Into<Bytes>) -> Frame {
    Frame::Message(Envelope { id, mode: Mode::Ask, label: "nested".into(), body: body.into() })
}

#[test]
fn only_a_key_that_ends_with_its_permission_admits_a_caller() {
    TestCluster::simulate(1, 1, async |cluster| {
        let intruder = Intruder::beside_provider(&cluster).await;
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
    TestCluster::simulate(1, 1, async |cluster| {
        let intruder = Intruder::beside_provider(&cluster).await;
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
    TestCluster::simulate(1, 1, async |cluster| {
        let Intruder { client, identity, provider } = Intruder::beside_provider(&cluster).await;
        let stream = client.transport.dial(provider.address()).await.unwrap();
        assert!(identity.connect(stream, &Identity::new([2; 32]).public_key).await.is_err());
    });
}

#[test]
fn a_message_that_would_overflow_the_stack_fails_alone() {
    TestCluster::simulate(1, 1, async |cluster| {
        let intruder = Intruder::beside_provider(&cluster).await;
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
        writer.push(&ask(2, value::encode(&Nested::Leaf).unwrap()));
        writer.flush().await.unwrap();
        assert_eq!(next_reply(&mut reader).await.unwrap(), Frame::Reply(2, Bytes::from_static(&[7])));
    });
}

#[test]
fn each_depth_is_refused_by_the_sender_or_decoded_by_the_receiver() {
    let wrappers: [fn(Box<Nested>) -> Nested; 2] = [Nested::Node, |inner| Nested::Fields { inner }];
    for wrap in wrappers {
        let mut message = Nested::Leaf;
        let mut depth = 1;
        while let Ok(bytes) = value::encode(&message) {
            assert_eq!(value::decode::<Nested>(&bytes).unwrap(), message);
            message = wrap(Box::new(message));
            depth += 1;
        }
        assert_eq!(depth, 101);
    }
}

#[test]
fn frames_have_their_documented_bytes() {
    let page = include_str!("../../docs/reference/remote-protocol.md");
    let mut buffer = BytesMut::new();
    ask(2, value::encode(&Nested::Leaf).unwrap()).encode(&mut buffer);
    let hex: String = buffer.iter().map(|byte| format!("{byte:02x}")).collect();
    assert!(page.replace(' ', "").contains(&hex), "{hex}");

    let length = buffer.len() - 4;
    assert_eq!(
        Frame::decode(&mut buffer, length - 1),
        Err(FrameError::TooLong { length, limit: length - 1 })
    );
    let last = buffer.split_off(length);
    assert_eq!(Frame::decode(&mut buffer, length), Ok(None));
    buffer.unsplit(last);
    assert_eq!(Frame::decode(&mut buffer, length), Ok(Some(ask(2, &b"\xa4Leaf"[..]))));
}
