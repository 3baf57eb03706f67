//! An in-memory object store with the failure modes of a cloud bucket.
//!
//! No virtual time passes between the requests of one operation, such as a merge and its deletions. Only faults of the
//! requests themselves can therefore interrupt an operation: they fail from some point on, or take effect much later.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::maintenance::store::{Listed, Store};

/// The maximum duration of a listing. A listing may or may not show concurrent writes and deletions.
const LISTING: Duration = Duration::from_millis(500);

/// A fault that affects the requests of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    /// This many requests succeed, and all later requests fail.
    Outage(u32),
    /// Some writes and deletions take effect, but return an error.
    LostReplies,
    /// After this many requests, writes and deletions take effect only when the fault ends. The writes return a
    /// timeout.
    Held(u32),
    Slow,
}

/// Clones refer to the same files.
#[derive(Clone)]
pub(super) struct Bucket(Arc<Mutex<State>>);

struct State {
    files: BTreeMap<String, Bytes>,
    /// The recent changes, each with its time, its file, and the file's previous size.
    recent: Vec<(Instant, String, Option<u64>)>,
    clients: Vec<ClientState>,
    /// All files that were ever written, in that order.
    written: Vec<String>,
    random: Rng,
}

struct ClientState {
    trouble: Option<Trouble>,
    last_request: Instant,
    /// The delayed changes: each file with its new content, or `None` for a deletion.
    held: Vec<(String, Option<Bytes>)>,
}

/// The store as one client sees it.
pub(super) struct Connection {
    bucket: Bucket,
    client: usize,
}

impl Bucket {
    pub(super) fn new(seed: u64) -> Bucket {
        Bucket(Arc::new(Mutex::new(State {
            files: BTreeMap::new(),
            recent: Vec::new(),
            clients: Vec::new(),
            written: Vec::new(),
            random: Rng::with_seed(seed),
        })))
    }

    pub(super) fn connect(&self) -> Arc<Connection> {
        self.connect_since(Instant::now())
    }

    /// Returns a client whose listings are up to date until virtual time advances.
    pub(super) fn exact(&self) -> Arc<dyn Store> {
        self.connect()
    }

    /// Returns a client whose first listing may miss recent changes that were made after `last_request`.
    pub(super) fn connect_since(&self, last_request: Instant) -> Arc<Connection> {
        let clients = &mut self.0.lock().clients;
        clients.push(ClientState { trouble: None, last_request, held: Vec::new() });
        Arc::new(Connection { bucket: self.clone(), client: clients.len() - 1 })
    }

    pub(super) fn files(&self) -> Vec<String> {
        self.0.lock().files.keys().cloned().collect()
    }

    #[cfg(test)]
    pub(super) fn written(&self) -> Vec<String> {
        self.0.lock().written.clone()
    }
}

fn timed_out() -> io::Error {
    io::ErrorKind::TimedOut.into()
}

impl State {
    fn apply(&mut self, file: &str, content: Option<Bytes>) {
        self.written.extend(content.as_ref().map(|_| file.to_owned()));
        let before = match content {
            Some(content) => self.files.insert(file.to_owned(), content),
            None => self.files.remove(file),
        };
        self.recent.retain(|(at, ..)| at.elapsed() <= LISTING);
        self.recent.push((Instant::now(), file.to_owned(), before.map(|before| before.len() as u64)));
    }

    /// Counts a request, or fails it during an outage. Returns the time of the client's previous request.
    fn admit(&mut self, client: usize) -> io::Result<Instant> {
        let client = &mut self.clients[client];
        match &mut client.trouble {
            Some(Trouble::Outage(0)) => return Err(timed_out()),
            Some(Trouble::Outage(left) | Trouble::Held(left)) => *left = left.saturating_sub(1),
            Some(Trouble::LostReplies | Trouble::Slow) | None => {}
        }
        Ok(std::mem::replace(&mut client.last_request, Instant::now()))
    }

    fn change(&mut self, client: usize, file: &str, content: Option<Bytes>) -> io::Result<()> {
        self.admit(client)?;
        let trouble = self.clients[client].trouble;
        if trouble == Some(Trouble::Held(0)) {
            let result = if content.is_some() { Err(timed_out()) } else { Ok(()) };
            self.clients[client].held.push((file.to_owned(), content));
            return result;
        }
        self.apply(file, content);
        if trouble == Some(Trouble::LostReplies) && self.random.bool() { Err(timed_out()) } else { Ok(()) }
    }
}

impl Connection {
    /// Starts or ends a fault, and applies the delayed changes.
    pub(super) fn set_trouble(&self, trouble: Option<Trouble>) {
        let state = &mut *self.bucket.0.lock();
        state.clients[self.client].trouble = trouble;
        for (file, content) in std::mem::take(&mut state.clients[self.client].held) {
            state.apply(&file, content);
        }
    }

    /// Whether the fault's countdown has reached zero, so that further requests fail or are delayed.
    pub(super) fn is_interrupted(&self) -> bool {
        matches!(
            self.bucket.0.lock().clients[self.client].trouble,
            Some(Trouble::Outage(0) | Trouble::Held(0))
        )
    }
}

impl Store for Connection {
    fn list(&self, directory: &str) -> io::Result<Vec<Listed>> {
        let state = &mut *self.bucket.0.lock();
        let began = state.admit(self.client)?;
        let mut sizes =
            BTreeMap::from_iter(state.files.iter().map(|(file, it)| (file.as_str(), Some(it.len() as u64))));
        for (at, file, before) in state.recent.iter().rev() {
            if *at > began && at.elapsed() <= LISTING && state.random.bool() {
                sizes.insert(file, *before);
            }
        }
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        let entry = |(file, bytes): (&str, Option<u64>)| {
            let name = file.strip_prefix(&prefix).filter(|_| bytes.is_some())?;
            Some(match name.split_once('/') {
                Some((directory, _)) => Listed { name: directory.to_owned(), bytes: None },
                None => Listed { name: name.to_owned(), bytes },
            })
        };
        let mut listed = Vec::from_iter(sizes.into_iter().filter_map(entry));
        listed.dedup();
        listed.reverse();
        Ok(listed)
    }

    fn read(&self, file: &str, offset: u64) -> io::Result<Box<dyn Read>> {
        let mut state = self.bucket.0.lock();
        state.admit(self.client)?;
        Ok(Box::new(Cursor::new(
            state.files.get(file).ok_or(io::ErrorKind::NotFound)?.slice(offset as usize..),
        )))
    }

    fn write(&self, file: &str, content: &mut dyn Read, bytes: u64) -> io::Result<()> {
        let mut whole = Vec::new();
        content.read_to_end(&mut whole)?;
        assert_eq!(whole.len() as u64, bytes, "a file must have the size that its writer has announced");
        self.bucket.0.lock().change(self.client, file, Some(whole.into()))
    }

    fn write_once(&self, file: &str, content: &[u8]) -> io::Result<()> {
        let mut state = self.bucket.0.lock();
        state.admit(self.client)?;
        if !state.files.contains_key(file) {
            state.apply(file, Some(Bytes::copy_from_slice(content)));
        }
        Ok(())
    }

    fn delete(&self, file: &str) -> io::Result<()> {
        self.bucket.0.lock().change(self.client, file, None)
    }

    fn locate(&self, file: &str) -> String {
        format!("bucket/{file}")
    }

    fn simulated_delay(&self) -> Option<Duration> {
        let mut state = self.bucket.0.lock();
        let longest_ms = if state.clients[self.client].trouble == Some(Trouble::Slow) { 4000 } else { 40 };
        Some(Duration::from_millis(state.random.u64(1..=longest_ms)))
    }
}
