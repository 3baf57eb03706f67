//! Fetches task output from other workers into a file, on a thread that may block.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use actix_supervision::Port;

use crate::logic::mapreduce::failure::TaskFailure;
use crate::logic::mapreduce::job::Attempt;
use crate::logic::mapreduce::record::JobId;
use crate::logic::mapreduce::shuffle::{Fetch, GiveUp, Part, Shuffle, ShuffleLimits, Step, What};
use crate::mapreduce::disk_reserve::Meter;
use crate::mapreduce::run_file::cannot_write;
use crate::mapreduce::task::Control;
use crate::messages::client::ServerError;
use crate::messages::mapreduce::{Extent, MAX_CHUNK, MAX_OUTPUTS, MapReduceReply, MapReduceRequest, Piece};
use crate::messages::shuffle::{AskWorker, Reply, ReplyTo};

/// The maximum number of chunks to request at once. Enough to keep a connection busy.
const MAX_REQUESTS: usize = 4;
/// The interval at which a waiting thread checks whether it should stop.
const STOP_INTERVAL: Duration = Duration::from_millis(100);

/// Why output could not be fetched.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// These outputs are not available.
    #[error("{why}")]
    Outputs {
        /// The outputs, at least one.
        outputs: Vec<Attempt>,
        /// Whether they no longer exist. If not, their worker cannot be reached or does not respond, but may do so
        /// later.
        gone: bool,
        /// The error.
        why: String,
    },
    /// The caller was told to stop, or the output could not be written to the file.
    #[error(transparent)]
    Task(#[from] TaskFailure),
}

/// Fetches output on a thread that may block.
#[derive(Clone)]
pub struct Fetcher {
    /// The actor that holds the connections.
    pub port: Port<AskWorker>,
    /// How long to retry when a worker is unreachable. It may be restarting.
    pub retry_timeout: Duration,
}

/// The outputs to fetch from one worker.
#[derive(Clone, Debug)]
pub struct Outputs<'a> {
    /// The address of the worker.
    pub address: &'a str,
    /// The attempts that produced them.
    pub attempts: Vec<Attempt>,
}

/// What to fetch.
#[derive(Clone, Debug)]
pub struct Wanted<'a> {
    /// The job.
    pub job: JobId,
    /// The partition of map outputs. `None`: whole outputs.
    pub partition: Option<u32>,
    /// The outputs of each worker.
    pub workers: Vec<Outputs<'a>>,
    /// Determines the order of the workers.
    pub seed: u64,
    /// The memory for data that was received, but not written to the file, in bytes.
    pub memory_bytes: usize,
    /// How long to wait for a worker that can be reached, but does not serve anything.
    pub stall_timeout: Duration,
}

impl Fetcher {
    /// Fetches output into a new file, from several workers at once. Calls `on_complete` with the position of each
    /// output in the file as soon as it is complete.
    ///
    /// # Errors
    /// See [`FetchError`]. The outputs that are complete remain valid.
    pub fn fetch(
        &self,
        wanted: &Wanted<'_>,
        path: &Path,
        mut on_complete: impl FnMut(Attempt, Extent),
        control: &Control,
    ) -> Result<(), FetchError> {
        let counts: Vec<usize> = wanted.workers.iter().map(|worker| worker.attempts.len()).collect();
        let limits = ShuffleLimits {
            // A response takes up to twice its size while it is received.
            requests: (wanted.memory_bytes / (2 * MAX_CHUNK as usize)).clamp(1, MAX_REQUESTS),
            request_bytes: MAX_CHUNK.into(),
            request_outputs: MAX_OUTPUTS,
            unreachable: self.retry_timeout,
            stalled: wanted.stall_timeout.max(self.retry_timeout),
        };
        let (sender, replies) = channel();
        let write_error = |error: io::Error| cannot_write(path, &error);
        let mut transfer = Transfer {
            port: &self.port,
            wanted,
            file: File::create(path).map_err(write_error)?,
            meter: Meter::new(path),
            control,
            started: Instant::now(),
            shuffle: Shuffle::new(wanted.seed, &counts, limits),
            sender,
            open: BTreeMap::new(),
            last_number: 0,
            places: counts.iter().map(|count| vec![OutputLocation::default(); *count]).collect(),
            file_length: 0,
            on_complete: &mut on_complete,
            gone: BTreeSet::new(),
            why: String::new(),
        };
        loop {
            let now = transfer.now();
            match transfer.shuffle.step(now) {
                Step::Send(fetch) => transfer.send(fetch),
                Step::Wait(until) => {
                    control.check()?;
                    match replies.recv_timeout(until.saturating_sub(now).min(STOP_INTERVAL)) {
                        Ok(reply) => transfer.handle(reply).map_err(write_error)?,
                        Err(RecvTimeoutError::Timeout) => {}
                        Err(RecvTimeoutError::Disconnected) => unreachable!("the transfer holds a sender"),
                    }
                }
                Step::Done => return transfer.finish(),
                // It is more useful to report the outputs that are lost for certain.
                Step::GiveUp { .. } if !transfer.gone.is_empty() => return transfer.finish(),
                Step::GiveUp { worker, cause } => return Err(transfer.unreachable(worker, cause)),
            }
        }
    }
}

/// Where an output is, and how much of it is missing.
#[derive(Clone, Copy, Debug, Default)]
struct OutputLocation {
    /// The position on its worker.
    remote: Extent,
    /// The offset in the file.
    offset: u64,
    /// The number of bytes that have not arrived.
    missing: u64,
}

/// A fetch in progress.
struct Transfer<'a> {
    port: &'a Port<AskWorker>,
    wanted: &'a Wanted<'a>,
    file: File,
    meter: Meter,
    control: &'a Control,
    started: Instant,
    shuffle: Shuffle,
    sender: Sender<Reply>,
    /// The requests without a response, by number.
    open: BTreeMap<u64, Fetch>,
    last_number: u64,
    /// The places of the outputs of each worker.
    places: Vec<Vec<OutputLocation>>,
    /// The length of the file when everything has arrived.
    file_length: u64,
    on_complete: &'a mut dyn FnMut(Attempt, Extent),
    gone: BTreeSet<Attempt>,
    /// Why the first of them is gone.
    why: String,
}

impl Transfer<'_> {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn send(&mut self, fetch: Fetch) {
        let Outputs { address, attempts } = &self.wanted.workers[fetch.worker];
        let job = self.wanted.job;
        let request = match &fetch.what {
            What::Extents(_) => {
                let outputs = self.attempts(&fetch);
                MapReduceRequest::Extents { job, partition: self.wanted.partition, outputs }
            }
            What::Parts(parts) => {
                let piece = |part: &Part| Piece {
                    attempt: attempts[part.output],
                    offset: self.places[fetch.worker][part.output].remote.offset.saturating_add(part.offset),
                    length: u32::try_from(part.length).expect("at most MAX_CHUNK"),
                };
                MapReduceRequest::Fetch { job, pieces: parts.iter().map(piece).collect() }
            }
        };
        self.last_number += 1;
        let reply = ReplyTo { number: self.last_number, response: None, receiver: self.sender.clone() };
        self.open.insert(self.last_number, fetch);
        // If the actor is not running, dropping the message reports that the worker cannot be reached.
        let _ = self.port.tell(AskWorker { address: (*address).to_owned(), request, reply });
    }

    fn handle(&mut self, (number, reply): Reply) -> io::Result<()> {
        let Some(fetch) = self.open.remove(&number) else { return Ok(()) };
        let now = self.now();
        let address = self.wanted.workers[fetch.worker].address;
        match reply {
            // Other errors mean that an actor of the worker is restarting.
            None
            | Some(Err(ServerError::NotLeader { .. } | ServerError::Busy { .. } | ServerError::Unknown)) => {
                self.shuffle.disconnected(now, fetch);
            }
            Some(Ok(MapReduceReply::Busy { served })) => {
                if self.shuffle.busy(now, fetch, served) {
                    self.control.step();
                }
            }
            Some(Ok(MapReduceReply::Extents(found))) if expects_extents(&fetch, found.len()) => {
                self.place(now, &fetch, &found);
            }
            Some(Ok(MapReduceReply::Chunk { bytes })) if expects_bytes(&fetch, bytes.len()) => {
                self.write(&fetch, &bytes)?;
                self.control.step();
                self.shuffle.served(now, &fetch);
            }
            Some(Ok(MapReduceReply::Gone(outputs))) if !outputs.is_empty() => {
                self.lose(&outputs, format!("the worker at {address} no longer has it"));
                self.shuffle.served(now, &fetch);
            }
            Some(reply) => {
                let why = reply
                    .err()
                    .map_or_else(|| "an unexpected response".to_owned(), |error| error.to_string());
                self.lose(&self.attempts(&fetch), format!("the worker at {address} sent {why}"));
                self.shuffle.served(now, &fetch);
            }
        }
        Ok(())
    }

    /// Reserves space in the file for outputs whose extents are known now.
    fn place(&mut self, now: Duration, fetch: &Fetch, found: &[Option<Extent>]) {
        let What::Extents(outputs) = &fetch.what else { return };
        for (output, extent) in outputs.clone().zip(found) {
            let Some(remote) = *extent else { continue };
            let place = OutputLocation { remote, offset: self.file_length, missing: remote.length };
            self.places[fetch.worker][output] = place;
            self.file_length = self.file_length.saturating_add(remote.length);
            self.add_received(fetch.worker, output, 0);
        }
        let Outputs { address, attempts } = &self.wanted.workers[fetch.worker];
        let attempts = attempts[outputs.clone()].iter().zip(found);
        let gone: Vec<Attempt> = attempts.filter(|(_, extent)| extent.is_none()).map(|(a, _)| *a).collect();
        if !gone.is_empty() {
            self.lose(&gone, format!("the worker at {address} does not have it"));
        }
        let lengths: Vec<u64> = found.iter().map(|extent| extent.map_or(0, |extent| extent.length)).collect();
        self.shuffle.extents(now, fetch, &lengths);
        self.control.step();
    }

    /// Writes the parts of a response to the file. Most are adjacent there, and are written together.
    fn write(&mut self, fetch: &Fetch, mut bytes: &[u8]) -> io::Result<()> {
        let What::Parts(parts) = &fetch.what else { return Ok(()) };
        let places = &self.places[fetch.worker];
        let position = |part: &Part| places[part.output].offset.saturating_add(part.offset);
        let is_adjacent =
            |one: &Part, next: &Part| position(one).saturating_add(one.length) == position(next);
        for parts in parts.chunk_by(is_adjacent) {
            let length: u64 = parts.iter().map(|part| part.length).sum();
            let (now, later) = bytes.split_at(usize::try_from(length).expect("part of the response"));
            self.meter.add(length)?;
            self.file.seek(SeekFrom::Start(position(&parts[0])))?;
            self.file.write_all(now)?;
            bytes = later;
        }
        parts.iter().for_each(|part| self.add_received(fetch.worker, part.output, part.length));
        Ok(())
    }

    fn add_received(&mut self, worker: usize, output: usize, bytes: u64) {
        let place = &mut self.places[worker][output];
        place.missing -= bytes;
        if place.missing == 0 {
            let local = Extent { offset: place.offset, ..place.remote };
            (self.on_complete)(self.wanted.workers[worker].attempts[output], local);
        }
    }

    fn lose(&mut self, outputs: &[Attempt], why: String) {
        if self.gone.is_empty() {
            self.why = why;
        }
        self.gone.extend(outputs);
        self.shuffle.request_only_extents();
    }

    /// Returns the attempts whose output was requested.
    fn attempts(&self, fetch: &Fetch) -> Vec<Attempt> {
        let attempts = &self.wanted.workers[fetch.worker].attempts;
        match &fetch.what {
            What::Extents(outputs) => attempts[outputs.clone()].to_vec(),
            What::Parts(parts) => parts.iter().map(|part| attempts[part.output]).collect(),
        }
    }

    fn unreachable(&self, worker: usize, cause: GiveUp) -> FetchError {
        let Outputs { address, attempts } = &self.wanted.workers[worker];
        let why = match cause {
            _ if address.is_empty() => "the worker that had it is lost".to_owned(),
            GiveUp::Unreachable => format!("the worker at {address} cannot be reached"),
            GiveUp::Stalled => {
                format!("the worker at {address} does not serve any requests; its disk may hang")
            }
        };
        FetchError::Outputs { outputs: attempts.clone(), gone: false, why }
    }

    fn finish(self) -> Result<(), FetchError> {
        if self.gone.is_empty() {
            return Ok(());
        }
        let outputs = self.gone.into_iter().collect();
        Err(FetchError::Outputs { outputs, gone: true, why: self.why })
    }
}

fn expects_extents(fetch: &Fetch, count: usize) -> bool {
    matches!(&fetch.what, What::Extents(outputs) if outputs.len() == count)
}

fn expects_bytes(fetch: &Fetch, count: usize) -> bool {
    let What::Parts(parts) = &fetch.what else { return false };
    parts.iter().map(|part| part.length).sum::<u64>() == count as u64
}
