//! Measures the time from sending a put until all watchers of its key have the event.

use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use crate::etcd::{Etcd, leader, print_median};
use crate::grpc::{Connection, Stream, uri};
use crate::load::Client;
use crate::protobuf::{WatchCreateRequest, WatchRequest, WatchResponse};

const KEY: &[u8] = b"watched";
/// The watchers of a connection share one stream, as with etcd's Go client.
const WATCHERS_PER_CONNECTION: u64 = 10;
const WARM_UP: Duration = Duration::from_millis(300);
/// Lets the systems finish the previous put, so that each event finds them idle.
const PAUSE: Duration = Duration::from_millis(2);
const EVENT_TIMEOUT: Duration = Duration::from_secs(20);

/// Prints the median in milliseconds.
pub async fn run(
    endpoints: Vec<String>,
    watchers: u64,
    seconds: u64,
    value_size: usize,
) -> anyhow::Result<()> {
    let endpoint = &endpoints[leader(&endpoints).await?];
    let (uri, (sender, mut arrivals)) = (uri(endpoint, "/etcdserverpb.Watch/Watch")?, unbounded_channel());
    let connections = watchers.div_ceil(WATCHERS_PER_CONNECTION);
    for number in 0..connections {
        let count = WATCHERS_PER_CONNECTION.min(watchers - number * WATCHERS_PER_CONNECTION);
        let mut connection = Connection::open(endpoint).await?;
        for _ in 0..count {
            connection.push(&WatchRequest {
                create: WatchCreateRequest { key: KEY.to_vec(), ..Default::default() },
            });
        }
        let mut stream = connection.stream(&uri).await?;
        for _ in 0..count {
            let WatchResponse { created, canceled, .. } = stream.next().await?;
            anyhow::ensure!(created && !canceled, "a watcher was not created");
        }
        spawn_local(follow(stream, count, sender.clone()));
    }
    let (mut writer, value) = (Etcd::connect(endpoint).await?, vec![b'x'; value_size]);
    let (start, mut times) = (Instant::now() + WARM_UP, Vec::new());
    while Instant::now() < start + Duration::from_secs(seconds) {
        let sent = Instant::now();
        writer.put(KEY, &value).await?;
        let mut last = sent;
        for _ in 0..connections {
            let arrival = timeout(EVENT_TIMEOUT, arrivals.recv()).await.context("an event is missing")?;
            last = last.max(arrival.expect("this function has a sender")?);
        }
        times.extend((sent >= start).then(|| last - sent));
        sleep(PAUSE).await;
    }
    print_median(times)
}

/// Reports each time at which all watchers of a stream have had another event.
async fn follow(mut stream: Stream, watchers: u64, arrivals: UnboundedSender<anyhow::Result<Instant>>) {
    let mut next = async || {
        for _ in 0..watchers {
            let WatchResponse { events, .. } = stream.next().await?;
            anyhow::ensure!(!events.is_empty(), "a response has no event");
        }
        Ok(Instant::now())
    };
    while arrivals.send(next().await).is_ok() {
        // After an error, `next` does not wait.
        tokio::task::yield_now().await;
    }
}
