//! Runs the calls of `echo.rs` through a relay, which can read and replace their frames.
//!
//! The relay provides one name and calls another. Its keys and its hello contain addresses and leases, so they cannot
//! come from a recording. The relay reads and writes them with the fields of 0.4.0.

use std::time::Duration;

use actix_supervision::Tree;
use bytes::Bytes;
use quorate::Client;
use quorate::client::{LeaseId, Lifetime, Op, Range};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::echo::{self, DEADLINE, TTL};
use crate::relay_tls::Identity;

/// The length of the kind, the ID and an empty label. Here, a frame does not include the length that precedes it.
pub const HEADER_BYTES: usize = 10;
const HELLO: [u8; HEADER_BYTES] = [1, 0, 0, 0, 0, 0, 0, 0, 0, 0];
const HEARTBEAT: [u8; HEADER_BYTES] = [9, 0, 0, 0, 0, 0, 0, 0, 0, 0];
const RECEIVED: [u8; HEADER_BYTES] = [13, 0, 0, 0, 0, 0, 0, 0, 0, 0];

#[derive(Serialize, Deserialize)]
struct Contact {
    address: String,
    public_key: Bytes,
    offer: u64,
}

#[derive(Serialize, Deserialize)]
struct Hello {
    offer: u64,
    caller: LeaseId,
    outbox: u64,
    connection: u64,
}

/// Makes the calls, and stops the provider. The functions get each frame of their side,
/// except for the hello and the heartbeats, and return the frame that the other side receives.
pub async fn run(
    client: &Client,
    from_caller: impl FnMut(Vec<u8>) -> Vec<u8>,
    from_provider: impl FnMut(Vec<u8>) -> Vec<u8>,
) {
    let calls = async {
        let provider = echo::provider(&echo::bind(client).await, "echo").start().await.expect("it starts");
        let bridge = echo::bind(client).await;
        let caller = Tree::new("caller").child(bridge.child()).start().await.expect("it starts");
        let stop = async { provider.shutdown().await.expect("the provider stops") };
        echo::call_across_stop(&bridge, "relay", stop).await;
        caller.shutdown().await.expect("the caller stops");
    };
    let both = async { tokio::join!(calls, relay(client, from_caller, from_provider)) };
    timeout(DEADLINE, both).await.expect("the calls end in time");
}

async fn relay(
    client: &Client,
    from_caller: impl FnMut(Vec<u8>) -> Vec<u8>,
    from_provider: impl FnMut(Vec<u8>) -> Vec<u8>,
) {
    let Identity { public_key, connector, acceptor } = Identity::generate();
    let contact = find_provider(client).await;
    let lease = register(client, "echo/{echo}/callers/", public_key.clone()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("it listens").to_string();
    let own = Contact { address, public_key, offer: contact.offer };
    register(client, "relay/{relay}/providers/", encode(&own).into()).await;

    let (caller, _) = listener.accept().await.expect("the caller connects");
    let mut caller = acceptor.accept(caller).await.expect("the handshake with the caller succeeds");
    let provider = TcpStream::connect(contact.address).await.expect("the provider listens");
    let provider = connector.connect("provider".try_into().expect("a valid name"), provider).await;
    let mut provider = provider.expect("the handshake with the provider succeeds");

    let first = read(&mut caller).await.expect("the caller sends a frame");
    let hello = first.strip_prefix(&HELLO).expect("the first frame is a hello");
    let hello = Hello { caller: lease, ..rmp_serde::from_slice(hello).expect("the hello has its fields") };
    write(&mut provider, &[&HELLO[..], &encode(&hello)].concat()).await;

    let (caller_reader, caller_writer) = split(caller);
    let (provider_reader, provider_writer) = split(provider);
    tokio::join!(
        forward(caller_reader, provider_writer, from_caller),
        forward(provider_reader, caller_writer, from_provider)
    );
}

async fn find_provider(client: &Client) -> Contact {
    loop {
        let records = client.pages(Range::prefix("echo/{echo}/providers/")).all().await;
        if let Some(record) = records.expect("the listing succeeds").first() {
            return rmp_serde::from_slice(&record.value).expect("the key of the provider has its fields");
        }
        sleep(Duration::from_millis(20)).await;
    }
}

async fn register(client: &Client, folder: &str, value: Bytes) -> LeaseId {
    let lease = client.grant_lease_for(folder.as_bytes(), TTL).await.expect("the lease is granted").id;
    let put = Op::Put { key: format!("{folder}{lease}").into(), value, lifetime: Lifetime::Lease(lease) };
    client.execute_if(0, put).await.expect("the key is created");
    lease
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).expect("it can be encoded")
}

async fn forward(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    mut replace: impl FnMut(Vec<u8>) -> Vec<u8>,
) {
    while let Some(frame) = read(&mut reader).await {
        if frame == RECEIVED {
            echo::MAY_REPLY.notify_one();
        }
        write(&mut writer, &if frame == HEARTBEAT { frame } else { replace(frame) }).await;
    }
    // The other side may have closed its connection first.
    let _ = writer.shutdown().await;
}

/// Returns `None` at the end of the stream.
async fn read(reader: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    let mut frame = vec![0; reader.read_u32().await.ok()? as usize];
    reader.read_exact(&mut frame).await.expect("the frame is complete");
    Some(frame)
}

async fn write(writer: &mut (impl AsyncWrite + Unpin), frame: &[u8]) {
    let bytes = [&(frame.len() as u32).to_be_bytes(), frame].concat();
    writer.write_all(&bytes).await.expect("the connection is open");
    writer.flush().await.expect("the connection is open");
}
