//! An in-memory network for tests and simulations that run many nodes in one process.
//!
//! It behaves like TCP: the bytes of a connection arrive in order or not at all, buffers are bounded, and a network
//! cut holds bytes back without an error, so that only timeouts reveal a dead peer. It depends only on tokio's clock
//! and has no global state: with a paused clock, the seed determines every run.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, Sleep, sleep_until};

use super::transport::{Acceptor, BoxFuture, Incoming, Security, Stream, Transport};
use super::wait::wait_until;

/// The buffer size of each direction of a connection, in bytes.
const CAPACITY: usize = 256 << 10;

/// With a limited bandwidth, data arrives in pieces of this size, like the records of TLS.
const PIECE: usize = 16 << 10;

/// A connection may queue data on an uplink for up to `UPLINK_QUEUE`, in pieces that each take `UPLINK_PIECE` to send.
/// So the connections of a host delay each other, but none is silent for long.
const UPLINK_QUEUE: Duration = Duration::from_millis(60);
const UPLINK_PIECE: Duration = Duration::from_millis(20);

/// An in-memory network. Clones share the same network.
#[derive(Clone)]
pub struct MemoryNetwork {
    state: Arc<Mutex<State>>,
    /// Notified when a rule changes.
    changed: Arc<Notify>,
}

struct State {
    listeners: BTreeMap<String, Listening>,
    /// The names that lead to other addresses.
    names: BTreeMap<String, Vec<String>>,
    /// The rules by direction: (sending host, receiving host).
    rules: BTreeMap<(String, String), Rule>,
    /// The rule for directions that have no entry in `rules`.
    default_rule: Rule,
    /// The outages by host. They apply in addition to the rules.
    outages: BTreeMap<String, Outage>,
    /// The pipes by direction. A test may have thousands.
    pipes: BTreeMap<(String, String), Vec<Weak<Mutex<Pipe>>>>,
    uplinks: BTreeMap<String, Arc<Mutex<Uplink>>>,
    random: fastrand::Rng,
    next_port: u32,
}

struct Listening {
    host: String,
    arrivals: mpsc::UnboundedSender<Stream>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Rule {
    cut: bool,
    rejects: bool,
    min_delay: Duration,
    max_delay: Duration,
    /// The bandwidth of each connection.
    bytes_per_s: Option<u64>,
}

/// A fault of all connections between a host and others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outage {
    /// All data is held back.
    CutOff,
    /// Data from the side that has accepted a connection never arrives.
    LosesReplies,
}

/// The link over which a host sends to all other hosts.
#[derive(Default)]
struct Uplink {
    bytes_per_s: Option<u64>,
    /// When all data written so far has left.
    free_at: Option<Instant>,
}

/// One direction of a connection.
struct Pipe {
    uplink: Arc<Mutex<Uplink>>,
    /// Whether the pipe leads to the side that dialled.
    carries_replies: bool,
    rule: Rule,
    random: fastrand::Rng,
    chunks: VecDeque<(Instant, Bytes)>,
    bytes: usize,
    /// When the data written so far has left the sender.
    sent_at: Instant,
    /// The writer is closed; data already written still arrives.
    finished: bool,
    /// The reader is closed; the writer gets an error unless this direction is cut.
    abandoned: bool,
    /// The connection was reset.
    broken: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl MemoryNetwork {
    /// Creates a network without delays or cuts. `seed` determines later delays.
    pub fn new(seed: u64) -> Self {
        let state = State {
            listeners: BTreeMap::new(),
            names: BTreeMap::new(),
            rules: BTreeMap::new(),
            default_rule: Rule::default(),
            outages: BTreeMap::new(),
            pipes: BTreeMap::new(),
            uplinks: BTreeMap::new(),
            random: fastrand::Rng::with_seed(seed),
            next_port: 40_000,
        };
        MemoryNetwork { state: Arc::new(Mutex::new(state)), changed: Arc::default() }
    }

    /// Returns the transport of a host. Cuts and delays apply to host names. An address is any string that a host
    /// binds.
    pub fn host(&self, name: &str) -> Arc<dyn Transport> {
        Arc::new(Host { network: self.clone(), name: name.to_owned() })
    }

    /// Holds back all data from one host to another until [`heal`](Self::heal). Connections stay open.
    pub fn cut(&self, from: &str, to: &str) {
        self.change(from, to, |rule| rule.cut = true);
    }

    /// Ends a cut. The data held back arrives first.
    pub fn heal(&self, from: &str, to: &str) {
        self.change(from, to, |rule| rule.cut = false);
    }

    /// Cuts (or heals) both directions between every host of one side and every host of the other.
    pub fn partition(&self, one: &[&str], other: &[&str], cut: bool) {
        for a in one {
            for b in other {
                self.change(a, b, |rule| rule.cut = cut);
                self.change(b, a, |rule| rule.cut = cut);
            }
        }
    }

    /// Delays data from one host to another by a random time within the range. The order is preserved.
    pub fn set_delay(&self, from: &str, to: &str, delay: RangeInclusive<Duration>) {
        self.change(from, to, |rule| (rule.min_delay, rule.max_delay) = (*delay.start(), *delay.end()));
    }

    /// Limits the bandwidth of each connection from one host to another.
    #[doc(hidden)]
    pub fn set_bandwidth(&self, from: &str, to: &str, bytes_per_s: Option<u64>) {
        self.change(from, to, |rule| rule.bytes_per_s = bytes_per_s);
    }

    /// Limits the bandwidth that all connections from a host share.
    #[doc(hidden)]
    pub fn set_uplink(&self, host: &str, bytes_per_s: Option<u64>) {
        self.state.lock().uplink(host).lock().bytes_per_s = bytes_per_s;
    }

    /// Resets all connections between two hosts: both sides get an error, and data in flight is lost.
    pub fn break_connections(&self, a: &str, b: &str) {
        self.each_pipe(a, b, Pipe::fail);
        self.each_pipe(b, a, Pipe::fail);
    }

    /// Makes `to` refuse new connections from `from`, as a firewall does, or accept them again.
    #[doc(hidden)]
    pub fn reject(&self, from: &str, to: &str, rejects: bool) {
        self.change(from, to, |rule| rule.rejects = rejects);
    }

    /// Leads each new connection to `name` to a random one of these addresses, as DNS or a load balancer does.
    pub(crate) fn resolve(&self, name: &str, addresses: Vec<String>) {
        self.state.lock().names.insert(name.to_owned(), addresses);
    }

    /// Delays the data of all new connections by up to `longest`, unless their direction has a rule already.
    pub(crate) fn set_default_delay(&self, longest: Duration) {
        self.state.lock().default_rule.max_delay = longest;
    }

    pub(crate) fn outage(&self, host: &str) -> Option<Outage> {
        self.state.lock().outages.get(host).copied()
    }

    /// Begins, replaces or ends the outage of a host.
    pub(crate) fn set_outage(&self, host: &str, outage: Option<Outage>) {
        let mut state = self.state.lock();
        let before = state.outages.remove(host);
        state.outages.extend(outage.map(|outage| (host.to_owned(), outage)));
        let peers = state.peers(host);
        drop(state);
        if before == Some(Outage::LosesReplies) && outage != before {
            // A connection cannot continue after a gap.
            self.break_all_connections(host);
        }
        for peer in peers {
            self.apply_rule(host, &peer);
            self.apply_rule(&peer, host);
        }
        self.changed.notify_waiters();
    }

    /// Whether any data is in flight to or from a host.
    pub(crate) fn is_busy(&self, host: &str) -> bool {
        let peers = self.state.lock().peers(host);
        let mut bytes = 0;
        for peer in peers {
            self.each_pipe(host, &peer, |pipe| bytes += pipe.bytes);
            self.each_pipe(&peer, host, |pipe| bytes += pipe.bytes);
        }
        bytes > 0
    }

    /// Resets the connections between a host and all others.
    pub(crate) fn break_all_connections(&self, host: &str) {
        let peers = self.state.lock().peers(host);
        peers.iter().for_each(|peer| self.break_connections(host, peer));
    }

    fn change(&self, from: &str, to: &str, change: impl FnOnce(&mut Rule)) {
        let mut state = self.state.lock();
        let State { rules, default_rule, .. } = &mut *state;
        let rule = rules.entry((from.to_owned(), to.to_owned())).or_insert_with(|| default_rule.clone());
        let before = rule.clone();
        change(rule);
        if *rule == before {
            return;
        }
        drop(state);
        self.apply_rule(from, to);
        self.changed.notify_waiters();
    }

    /// Passes the rule of a direction on to its open connections.
    fn apply_rule(&self, from: &str, to: &str) {
        let for_requests = self.state.lock().rule_of_pipe(from, to, false);
        let for_replies = self.state.lock().rule_of_pipe(from, to, true);
        self.each_pipe(from, to, |pipe| {
            pipe.rule.clone_from(if pipe.carries_replies { &for_replies } else { &for_requests });
            wake(&mut pipe.reader);
            wake(&mut pipe.writer);
        });
    }

    fn each_pipe(&self, from: &str, to: &str, mut act: impl FnMut(&mut Pipe)) {
        let direction = (from.to_owned(), to.to_owned());
        let pipes = self.state.lock().pipes.get(&direction).cloned().unwrap_or_default();
        for pipe in pipes.iter().filter_map(Weak::upgrade) {
            act(&mut pipe.lock());
        }
    }
}

impl State {
    fn rule(&self, from: &str, to: &str) -> Rule {
        self.rule_of_pipe(from, to, false)
    }

    fn rule_of_pipe(&self, from: &str, to: &str, carries_replies: bool) -> Rule {
        let mut rule =
            self.rules.get(&(from.to_owned(), to.to_owned())).unwrap_or(&self.default_rule).clone();
        let mut outages = [from, to].into_iter().filter_map(|host| self.outages.get(host));
        rule.cut |= from != to && outages.any(|outage| *outage == Outage::CutOff || carries_replies);
        rule
    }

    /// The hosts that have had a connection with this one.
    fn peers(&self, host: &str) -> Vec<String> {
        self.pipes.keys().filter(|(from, to)| from == host && to != host).map(|(_, to)| to.clone()).collect()
    }

    fn uplink(&mut self, host: &str) -> Arc<Mutex<Uplink>> {
        self.uplinks.entry(host.to_owned()).or_default().clone()
    }

    fn pipe(&mut self, from: &str, to: &str, carries_replies: bool) -> Arc<Mutex<Pipe>> {
        let pipe = Arc::new(Mutex::new(Pipe {
            uplink: if from == to { Arc::default() } else { self.uplink(from) },
            carries_replies,
            rule: self.rule_of_pipe(from, to, carries_replies),
            random: fastrand::Rng::with_seed(self.random.u64(..)),
            chunks: VecDeque::new(),
            bytes: 0,
            sent_at: Instant::now(),
            finished: false,
            abandoned: false,
            broken: false,
            reader: None,
            writer: None,
        }));
        let pipes = self.pipes.entry((from.to_owned(), to.to_owned())).or_default();
        pipes.retain(|pipe| pipe.strong_count() > 0);
        pipes.push(Arc::downgrade(&pipe));
        pipe
    }
}

struct Host {
    network: MemoryNetwork,
    name: String,
}

impl Host {
    /// Tries to connect; returns `None` while either direction is cut.
    fn connect(&self, address: &str) -> io::Result<Option<Stream>> {
        let mut state = self.network.state.lock();
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let State { names, listeners, random, .. } = &mut *state;
        let resolved = names.get(address).and_then(|addresses| random.choice(addresses));
        let listening = listeners.get(resolved.map_or(address, String::as_str)).ok_or_else(refused)?;
        let host = listening.host.clone();
        let arrivals = listening.arrivals.clone();
        if state.rule(&self.name, &host).rejects {
            return Err(refused());
        }
        if state.rule(&self.name, &host).cut || state.rule(&host, &self.name).cut {
            return Ok(None);
        }
        let there = state.pipe(&self.name, &host, false);
        let back = state.pipe(&host, &self.name, true);
        drop(state);
        arrivals.send(stream(there.clone(), back.clone(), &self.name)).map_err(|_| refused())?;
        Ok(Some(stream(back, there, address)))
    }
}

/// Creates a stream that reads from one pipe and writes to another.
fn stream(from: Arc<Mutex<Pipe>>, to: Arc<Mutex<Pipe>>, remote: &str) -> Stream {
    Stream {
        reader: Box::new(PipeReader { pipe: from, timer: None }),
        writer: Box::new(PipeWriter { pipe: to, timer: None }),
        remote: remote.to_owned(),
        security: Security::Plain,
    }
}

impl Transport for Host {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(wait_until(&self.network.changed, move || self.connect(address).transpose()))
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Acceptor>>> {
        Box::pin(async move {
            let mut state = self.network.state.lock();
            let mut local = address.to_owned();
            if let Some(name) = address.strip_suffix(":0") {
                state.next_port += 1;
                local = format!("{name}:{}", state.next_port);
            }
            if state.listeners.contains_key(&local) {
                return Err(io::ErrorKind::AddrInUse.into());
            }
            let (arrivals, incoming) = mpsc::unbounded_channel();
            state.listeners.insert(local.clone(), Listening { host: self.name.clone(), arrivals });
            Ok(Box::new(MemoryAcceptor { network: self.network.clone(), local, incoming })
                as Box<dyn Acceptor>)
        })
    }
}

struct MemoryAcceptor {
    network: MemoryNetwork,
    local: String,
    incoming: mpsc::UnboundedReceiver<Stream>,
}

impl Acceptor for MemoryAcceptor {
    fn local_address(&self) -> String {
        self.local.clone()
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move {
            let stream = self.incoming.recv().await.ok_or(io::ErrorKind::NotConnected)?;
            Ok(stream.into())
        })
    }
}

impl Drop for MemoryAcceptor {
    fn drop(&mut self) {
        self.network.state.lock().listeners.remove(&self.local);
    }
}

fn wake(waiting: &mut Option<Waker>) {
    if let Some(waker) = waiting.take() {
        waker.wake();
    }
}

impl Pipe {
    fn fail(&mut self) {
        self.broken = true;
        self.chunks.clear();
        self.bytes = 0;
        wake(&mut self.reader);
        wake(&mut self.writer);
    }

    /// Returns when data written now arrives: never before data written earlier.
    fn due(&mut self, bytes: usize) -> Instant {
        self.sent_at = self.sent_at.max(Instant::now());
        if let Some(rate) = self.rule.bytes_per_s {
            self.sent_at += Duration::from_secs_f64(bytes as f64 / rate as f64);
        }
        let mut uplink = self.uplink.lock();
        if let Some(rate) = uplink.bytes_per_s {
            let now = Instant::now();
            let free_at =
                uplink.free_at.unwrap_or(now).max(now) + Duration::from_secs_f64(bytes as f64 / rate as f64);
            uplink.free_at = Some(free_at);
            self.sent_at = self.sent_at.max(free_at);
        }
        let spread = self.rule.max_delay.saturating_sub(self.rule.min_delay);
        let due = self.sent_at + self.rule.min_delay + spread.mul_f64(self.random.f64());
        self.chunks.back().map_or(due, |(last, _)| due.max(*last))
    }
}

struct PipeReader {
    pipe: Arc<Mutex<Pipe>>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for PipeReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let mut pipe = this.pipe.lock();
        if pipe.broken {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        pipe.reader = Some(context.waker().clone());
        if pipe.rule.cut {
            return Poll::Pending;
        }
        let Some((due, chunk)) = pipe.chunks.front_mut() else {
            return if pipe.finished { Poll::Ready(Ok(())) } else { Poll::Pending };
        };
        if *due > Instant::now() {
            let timer = this.timer.insert(Box::pin(sleep_until(*due)));
            if timer.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
        }
        let count = chunk.len().min(buffer.remaining());
        buffer.put_slice(&chunk[..count]);
        chunk.advance(count);
        if chunk.is_empty() {
            pipe.chunks.pop_front();
        }
        pipe.bytes -= count;
        wake(&mut pipe.writer);
        Poll::Ready(Ok(()))
    }
}

impl Drop for PipeReader {
    fn drop(&mut self) {
        let mut pipe = self.pipe.lock();
        pipe.abandoned = true;
        wake(&mut pipe.writer);
    }
}

struct PipeWriter {
    pipe: Arc<Mutex<Pipe>>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl AsyncWrite for PipeWriter {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let mut pipe = this.pipe.lock();
        if pipe.broken || pipe.finished || (pipe.abandoned && !pipe.rule.cut) {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let free = CAPACITY - pipe.bytes;
        if free == 0 {
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        let mut count = free.min(data.len()).min(pipe.rule.bytes_per_s.map_or(CAPACITY, |_| PIECE));
        let uplink = pipe.uplink.lock().bytes_per_s;
        if let Some(rate) = uplink {
            if pipe.sent_at > Instant::now() + UPLINK_QUEUE {
                let timer = this.timer.insert(Box::pin(sleep_until(pipe.sent_at - UPLINK_QUEUE)));
                std::task::ready!(timer.as_mut().poll(context));
            }
            count = count.min((rate as f64 * UPLINK_PIECE.as_secs_f64()).ceil() as usize);
        }
        let due = pipe.due(count);
        pipe.chunks.push_back((due, Bytes::copy_from_slice(&data[..count])));
        pipe.bytes += count;
        wake(&mut pipe.reader);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut pipe = self.pipe.lock();
        pipe.finished = true;
        wake(&mut pipe.reader);
        Poll::Ready(Ok(()))
    }
}

impl Drop for PipeWriter {
    fn drop(&mut self) {
        let mut pipe = self.pipe.lock();
        pipe.finished = true;
        wake(&mut pipe.reader);
    }
}
