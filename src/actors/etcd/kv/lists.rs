//! Sends ranges with many records. A page is read when the client can take it. If others want its memory before the
//! client has taken all of it, it is dropped, and later read again at the same revision.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::Pages;
use crate::actors::etcd::Channel;
use crate::logic::etcd::framing;
use crate::logic::etcd::outline::RangeSize;
use crate::logic::etcd::proto::RangeResponse;
use crate::logic::etcd::range::{self, Page, SHORT_MEMORY};
use crate::logic::etcd::status::{Code, Status};
use crate::logic::kv::op::{Op, Order, Revision};
use crate::net::etcd::Taken;
use crate::net::server::budget::Share;

/// The size of a page after one was dropped. It doubles with each page that the client takes.
const LEAST_PAGE_BYTES: u32 = 32 << 10;

/// The number of the only field of a `RangeStreamResponse`.
const RANGE_RESPONSE: u32 = 1;

/// etcd reads a whole range at once, so its clients expect no compaction during the call. They repeat a read after
/// this code.
pub(super) const OVERTAKEN: Status =
    Status::fixed(Code::Unavailable, "the history was compacted while the range was read; try again");

/// Returns the error of a call whose first read has succeeded.
pub(super) fn overtaken(status: Status) -> Status {
    if status == Status::COMPACTED { OVERTAKEN } else { status }
}

/// A call that lists ranges.
pub(super) struct List<'a> {
    channel: Channel,
    /// The memory in which a page can be read and encoded.
    reading_bytes: usize,
    /// The pages that were read ahead.
    kept: VecDeque<Encoded<'a>>,
    /// Whether all pages that were read ahead are kept.
    has_spare: bool,
}

/// A page as a `RangeResponse` that has only records. Messages can be joined: their repeated fields are appended.
struct Encoded<'a> {
    bytes: Bytes,
    memory: Share,
    more: bool,
    /// Reads this page again.
    again: Pages<'a>,
    /// Reads the pages after it.
    rest: Pages<'a>,
}

impl<'a> Encoded<'a> {
    fn new(page: Page, mut memory: Share, again: Pages<'a>, rest: Pages<'a>) -> Self {
        let bytes = rest.client.keys.encode_page(&page.records);
        memory.set(bytes.len());
        Encoded { bytes, memory, more: page.more, again, rest }
    }
}

impl Pages<'_> {
    /// Returns the fields that describe the whole range, given its first page.
    fn describe(&self, page: &Page, revision: Revision) -> RangeResponse {
        let header = self.client.header(revision);
        RangeResponse { header, kvs: Vec::new(), more: page.more, count: page.count as i64 }
    }

    /// Makes the read of a first page repeatable, given the revision of its reply.
    pub(super) fn at(mut self, revision: Revision) -> Self {
        if let Some(Op::Select(select)) = &mut self.next {
            select.count = false;
            if select.at == 0 {
                select.at = revision;
            }
            self.local_from = Some(select.at);
        }
        self
    }

    /// Changes the size of the following pages; 0 is the largest. In other orders than by key, a page may cost a sort.
    fn resize(&mut self, change: impl FnOnce(u32) -> u32) {
        if let Some(Op::Select(select)) = &mut self.next
            && select.order == Order::Key
        {
            select.range.max_bytes = change(select.range.max_bytes);
        }
    }
}

impl<'a> List<'a> {
    pub(super) fn new(channel: Channel, reading_bytes: usize) -> Self {
        List { channel, reading_bytes, kept: VecDeque::new(), has_spare: true }
    }

    pub(super) fn into_channel(self) -> Channel {
        self.channel
    }

    /// Reads the first page. Also returns the fields that describe the whole range, and the memory for further pages.
    ///
    /// The first read waits for the leader, so it takes little memory. If the range proves to be longer, the replica of
    /// this node reads a full page at the same revision.
    async fn first(
        &self,
        mut pages: Pages<'a>,
        is_stream: bool,
    ) -> Result<(Encoded<'a>, RangeResponse, Share), Status> {
        let responses = &self.channel.responses;
        let memory = responses.reserve_for_pages(SHORT_MEMORY).await?;
        let mut rest = pages.clone();
        let (page, revision) = rest.next_within(range::short_page).await?.expect("there is a first page");
        let mut response = pages.describe(&page, revision);
        if rest.next.is_none() && page.memory() <= SHORT_MEMORY {
            let reading = memory.another();
            return Ok((Encoded::new(page, memory, pages.at(revision), rest), response, reading));
        }
        drop((page, memory));

        let reading = responses.reserve_for_pages(self.reading_bytes).await?;
        if is_stream && reading.budget().is_short() {
            pages.resize(|_| LEAST_PAGE_BYTES);
        }
        let mut again = pages.clone().at(revision);
        rest = again.clone();
        let page = match rest.next().await {
            // No compaction may fail a range that fits one page.
            Err(status) if status == Status::COMPACTED => {
                rest = pages.clone();
                let (page, revision) = rest.next().await?.expect("there is a first page");
                response = pages.describe(&page, revision);
                again = pages.at(revision);
                page
            }
            read => read?.expect("there is a first page").0,
        };
        response.more = page.more;
        Ok((Encoded::new(page, reading.another(), again, rest), response, reading))
    }

    /// Sends each page as a response. Only the last has the fields that describe the whole range.
    pub(super) async fn stream(mut self, pages: Pages<'a>) -> Result<(), Status> {
        let (first, mut response, _) = self.first(pages, true).await?;
        let mut next = Some(first);
        while let Some(page) = next {
            response.more = page.more;
            let fields = if page.rest.next.is_none() { response.encode_to_vec() } else { Vec::new() };
            let mut head = Vec::new();
            encode_key(RANGE_RESPONSE, WireType::LengthDelimited, &mut head);
            encode_varint((fields.len() + page.bytes.len()) as u64, &mut head);
            head.extend(fields);
            let rest = self.send(begin(&head, page.bytes.len())?, page).await?;
            next = self.next(rest).await?;
        }
        Ok(())
    }

    /// Sends all pages as one response.
    pub(super) async fn whole(mut self, pages: Pages<'a>) -> Result<(), Status> {
        let (first, mut response, reading) = self.first(pages, false).await?;
        let mut size = RangeSize { bytes: first.bytes.len(), more: response.more };
        self.measure(first.rest.clone(), &mut size, &reading).await.map_err(overtaken)?;
        drop(reading);
        response.more = size.more;
        self.send_to_end(begin(&response.encode_to_vec(), size.bytes)?, first).await.map_err(overtaken)
    }

    /// Returns the sizes of ranges that have a revision.
    pub(super) async fn measure_each(&mut self, ranges: &[Pages<'a>]) -> Result<Vec<RangeSize>, Status> {
        let reading = self.channel.responses.reserve_for_pages(self.reading_bytes).await?;
        let mut sizes = vec![RangeSize::default(); ranges.len()];
        for (pages, size) in ranges.iter().zip(&mut sizes) {
            self.measure(pages.clone(), size, &reading).await?;
        }
        Ok(sizes)
    }

    /// Sends the parts of a response, with the records of one of the measured ranges between each two.
    pub(super) async fn send_between(
        mut self,
        mut parts: Vec<Bytes>,
        ranges: Vec<Pages<'a>>,
    ) -> Result<(), Status> {
        let last = parts.split_off(ranges.len());
        for (head, pages) in parts.into_iter().zip(ranges) {
            let first = self.next(pages).await?.expect("there is a first page");
            self.send_to_end(head, first).await?;
        }
        let responses = &self.channel.responses;
        let memory = responses.memory().pages.share();
        let mut taken = Taken::default();
        while !responses.offer(&last, &memory, &mut taken).await? {
            responses.ready().await?;
        }
        Ok(())
    }

    /// Adds these pages to a size, because a response begins with its length. Those for which the node has no spare
    /// memory are later read again.
    async fn measure(
        &mut self,
        mut pages: Pages<'a>,
        size: &mut RangeSize,
        reading: &Share,
    ) -> Result<(), Status> {
        loop {
            let again = pages.clone();
            let Some((page, _)) = pages.next().await? else { return Ok(()) };
            let bytes = pages.client.keys.page_len(&page.records);
            size.bytes += bytes;
            size.more = page.more;
            let mut memory = reading.another();
            self.has_spare = self.has_spare && memory.resize_if_spare(bytes);
            if self.has_spare {
                self.kept.push_back(Encoded::new(page, memory, again, pages.clone()));
            }
        }
    }

    /// Sends `head`, a page, and the rest of its range.
    async fn send_to_end(&mut self, head: Bytes, first: Encoded<'a>) -> Result<(), Status> {
        let mut rest = self.send(head, first).await?;
        while let Some(page) = self.next(rest).await? {
            rest = self.send(Bytes::new(), page).await?;
        }
        Ok(())
    }

    /// Returns the first of these pages. Unless it was kept, it is read when the client can take it.
    async fn next(&mut self, pages: Pages<'a>) -> Result<Option<Encoded<'a>>, Status> {
        if pages.next.is_none() {
            return Ok(None);
        }
        if let Some(kept) = self.kept.pop_front() {
            return Ok(Some(kept));
        }
        let Channel { requests, responses } = &mut self.channel;
        requests.stay_open(responses.memory());
        responses.ready().await?;
        let memory = responses.memory().pages.reserve(self.reading_bytes).await;
        let mut rest = pages.clone();
        let (page, _) = rest.next().await?.expect("there is another page");
        Ok(Some(Encoded::new(page, memory, pages, rest)))
    }

    /// Sends `head` and a page. Returns the pages after it.
    async fn send(&mut self, head: Bytes, mut page: Encoded<'a>) -> Result<Pages<'a>, Status> {
        let mut taken = Taken::default();
        let mut was_dropped = false;
        loop {
            let Encoded { bytes, memory, again, mut rest, .. } = page;
            if self.channel.responses.offer(&[head.clone(), bytes], &memory, &mut taken).await? {
                rest.resize(|bytes| if was_dropped { LEAST_PAGE_BYTES } else { bytes.saturating_mul(2) });
                return Ok(rest);
            }
            drop(memory);
            self.kept.clear();
            was_dropped = true;
            page = self.next(again).await?.expect("the page was read before");
        }
    }
}

/// Returns the beginning of a response in which this many bytes follow `head`.
fn begin(head: &[u8], bytes: usize) -> Result<Bytes, Status> {
    Ok([&framing::prefix(head.len() + bytes)?[..], head].concat().into())
}
