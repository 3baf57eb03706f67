//! Clients of the etcd port that list and watch slowly, or stall. Together they ask for more than the node has memory.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use tokio::time::{sleep, timeout};

use super::{Broken, LIVENESS};
use crate::logic::etcd::method::Method;
use crate::logic::etcd::proto::{
    DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RangeStreamResponse, WatchAction, WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::logic::etcd::status::{Code, Status};
use crate::net::etcd::{Answers, EtcdClient};
use crate::sim::cluster::Cluster;
use crate::sim::etcd::{address, end_of};
use crate::sim::trace::{Kind, Who};

const PROMPT: &str = "slow readers delay no other client";
const COMPLETE: &str = "a reader that resumes gets all its data";

/// The time for a round of small calls. It is shorter than that after which the port would end a stalled call.
const PROMPT_TIMEOUT: Duration = Duration::from_millis(2500);

/// The time for a reader, including its pauses.
const READER_TIMEOUT: Duration = Duration::from_secs(120);

const LARGE: &str = "large/";
const SMALL: &str = "small/";

/// More than a page, and than a fragment.
const DATA_BYTES: usize = 1_700_000;

const ENDED: Status = Status::fixed(Code::Unavailable, "the stream has ended early");

/// What a reader asks for. Each way gives the same records.
#[derive(Clone, Copy, Debug)]
enum Ask {
    Range,
    RangeStream,
    /// The events of the puts.
    Puts,
    /// The previous records in the one revision that has deleted all.
    Deletion {
        fragment: bool,
    },
}

#[derive(Debug)]
struct Reader {
    ask: Ask,
    window_bytes: u32,
    /// The reader takes this many frames, each after the pause, and then reads at full speed.
    frames: u32,
    pause: Duration,
}

/// The records that were put, and the revision that has deleted them.
struct Data {
    records: Vec<KeyValue>,
    deleted: i64,
}

pub(super) async fn run(cluster: &Cluster, random: &mut fastrand::Rng) -> Result<(), Broken> {
    let address = address(random.choice(cluster.nodes()).expect("a cluster has nodes"));
    let host = cluster.network().host("readers");
    let failed = |status: Status| (LIVENESS, format!("a call at {address} fails: {}", status.message));
    let prompt = EtcdClient::dial(&*host, &address).await.map_err(failed)?;
    let data = write(&prompt, random).await.map_err(failed)?;
    let readers: Vec<Reader> = (0..random.u32(8..20)).map(|_| Reader::draw(random)).collect();
    let left = Cell::new(readers.len());
    let reading = (2..).zip(&readers).map(async |(number, reader)| {
        cluster.watch().note(Who::Client(number), Kind::Call, format!("{reader:?}"));
        let etcd =
            EtcdClient::dial_with_window(&*host, &address, reader.window_bytes).await.map_err(failed)?;
        let outcome = timeout(READER_TIMEOUT, reader.read(&etcd, number, &data)).await;
        left.update(|left| left - 1);
        let what = match outcome {
            Ok(Ok(records)) if records == data.records => return Ok(()),
            Ok(Ok(records)) => format!("its {} records differ from those that were put", records.len()),
            Ok(Err(status)) => status.message.into_owned(),
            Err(_) => format!("it still waits after {READER_TIMEOUT:?}"),
        };
        Err((COMPLETE, format!("{reader:?}: {what}")))
    });
    let probing = async {
        let create = WatchCreateRequest { key: SMALL.into(), ..Default::default() };
        let mut events = watch(&prompt, create).await.map_err(failed)?;
        while left.get() > 0 {
            let late =
                |_| (PROMPT, format!("a put, its event and a small list take more than {PROMPT_TIMEOUT:?}"));
            timeout(PROMPT_TIMEOUT, probe(&prompt, &mut events)).await.map_err(late)?.map_err(failed)?;
            sleep(Duration::from_millis(random.u64(..1000))).await;
        }
        Ok(())
    };
    try_join(try_join_all(reading), probing).await.map(drop)
}

async fn write(etcd: &EtcdClient, random: &mut fastrand::Rng) -> Result<Data, Status> {
    let longest = [30_000, 200_000][random.usize(..2)];
    let mut records = Vec::new();
    let mut bytes = 0;
    while bytes < DATA_BYTES {
        let key = Bytes::from(format!("{LARGE}{:05}", records.len()));
        let value = Bytes::from(random.u64(..).to_be_bytes().repeat(random.usize(..longest) / 8));
        bytes += value.len();
        let request = PutRequest { key: key.clone(), value: value.clone(), ..Default::default() };
        let at = etcd.call::<PutResponse>(Method::Put, &request).await?.header.unwrap_or_default().revision;
        records.push(KeyValue { key, value, create_revision: at, mod_revision: at, version: 1, lease: 0 });
    }
    let request = DeleteRangeRequest { key: LARGE.into(), range_end: end_of(LARGE), prev_kv: false };
    let response: DeleteRangeResponse = etcd.call(Method::DeleteRange, &request).await?;
    Ok(Data { records, deleted: response.header.unwrap_or_default().revision })
}

/// Starts a watcher, and waits until it is created.
async fn watch(etcd: &EtcdClient, create: WatchCreateRequest) -> Result<Answers, Status> {
    let mut answers = etcd.stream(Method::Watch, &WatchRequest::from(WatchAction::Create(create))).await?;
    answers.next::<WatchResponse>().await?.ok_or(ENDED)?;
    Ok(answers)
}

async fn probe(etcd: &EtcdClient, events: &mut Answers) -> Result<(), Status> {
    etcd.call::<PutResponse>(Method::Put, &PutRequest { key: SMALL.into(), ..Default::default() }).await?;
    events.next::<WatchResponse>().await?.ok_or(ENDED)?;
    let list = RangeRequest { key: SMALL.into(), range_end: end_of(SMALL), ..Default::default() };
    etcd.call::<RangeResponse>(Method::Range, &list).await.map(drop)
}

impl Reader {
    fn draw(random: &mut fastrand::Rng) -> Reader {
        let asks = [Ask::Range, Ask::RangeStream, Ask::Puts, Ask::Deletion { fragment: random.bool() }];
        let frames = [1, 2, 40][random.usize(..3)];
        Reader {
            ask: asks[random.usize(..asks.len())],
            window_bytes: random.u32(30_000..300_000),
            frames,
            pause: Duration::from_millis(random.u64(..12_000)) / frames,
        }
    }

    async fn read(&self, etcd: &EtcdClient, number: u32, data: &Data) -> Result<Vec<KeyValue>, Status> {
        let list = RangeRequest {
            key: LARGE.into(),
            range_end: end_of(LARGE),
            revision: data.deleted - 1,
            ..Default::default()
        };
        // Watchers of different ranges share no pages.
        let create = |start_revision, fragment| WatchCreateRequest {
            key: LARGE.into(),
            range_end: format!("{LARGE}~{number}").into(),
            start_revision,
            prev_kv: true,
            fragment,
            ..Default::default()
        };
        let mut answers = match self.ask {
            Ask::Range => etcd.stream(Method::Range, &list).await?,
            Ask::RangeStream => etcd.stream(Method::RangeStream, &list).await?,
            Ask::Puts => watch(etcd, create(data.records[0].mod_revision, false)).await?,
            Ask::Deletion { fragment } => watch(etcd, create(data.deleted, fragment)).await?,
        };
        for _ in 0..self.frames {
            sleep(self.pause).await;
            answers.read_ahead().await?;
        }
        let mut records = Vec::new();
        while records.len() < data.records.len() {
            match self.ask {
                Ask::Range => records = answers.next::<RangeResponse>().await?.ok_or(ENDED)?.kvs,
                Ask::RangeStream => {
                    let response: RangeStreamResponse = answers.next().await?.ok_or(ENDED)?;
                    records.extend(response.range_response.unwrap_or_default().kvs);
                }
                Ask::Puts | Ask::Deletion { .. } => {
                    let response: WatchResponse = answers.next().await?.ok_or(ENDED)?;
                    records
                        .extend(response.events.into_iter().filter_map(|event| event.prev_kv.or(event.kv)));
                }
            }
        }
        Ok(records)
    }
}
