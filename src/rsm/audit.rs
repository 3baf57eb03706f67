//! Finds machines that diverge in the simulation of a user, also if no snapshot is due or there is only one copy.
//!
//! Each copy records the entries that it applies, and digests of its state. After the run, a second copy applies the
//! same entries, and is restored from its own snapshot at each digest. It runs only then, so that the test sees no
//! further calls of `apply`. Outside of a simulation, nothing here has any effect.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;

use super::error::Reason;
use super::format::Progress;
use super::state::{ORDER_TRIALS, State, decode, encode};
use super::{DEFAULT_SNAPSHOT_AFTER_BYTES, StateMachine};
use crate::encoding::Digest;

/// The states and entries that all copies of a run may record.
pub(crate) const MAX_RECORDED_BYTES: usize = 64 << 20;

/// A state of this size gets a digest after each entry, and a larger one less often. So an entry has a bounded cost.
const DIGESTED_BYTES_PER_ENTRY: usize = 4 << 10;

/// How often the entries are applied without snapshots, before the snapshots get the blame. A random choice between two
/// passes each trial with a chance of one half.
const PLAIN_TRIALS: usize = 16;

thread_local! {
    static RUN: RefCell<Option<Run>> = const { RefCell::new(None) };
}

#[derive(Default)]
struct Run {
    snapshot_after_bytes: Option<u64>,
    recordings: Vec<Rc<RefCell<Recording>>>,
    recorded_bytes: usize,
    findings: Findings,
}

/// What the audit of a run has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// By the name of the machine.
    pub divergences: BTreeMap<String, Divergence>,
    /// The machines whose divergence a call has reported to the program.
    pub told: BTreeSet<String>,
    /// The threshold that has replaced the default, if any machine has used it.
    pub snapshot_after_bytes: Option<u64>,
    /// Whether the copies have applied more than they could record.
    pub is_partial: bool,
}

/// How copies differ, with the position of a command after which they do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Divergence {
    /// The same commands have led to another state.
    Apply(u64),
    /// They do that only if a snapshot is restored between them.
    Snapshot(u64),
    /// A copy has stopped at the snapshot of another.
    Stopped(u64),
}

/// Audits the copies on this thread, until it is finished or dropped.
pub(crate) struct Audit(());

impl Audit {
    /// `snapshot_after_bytes` replaces the default of [`StateMachine::SNAPSHOT_AFTER_BYTES`].
    pub fn start(snapshot_after_bytes: Option<u64>) -> Audit {
        RUN.set(Some(Run { snapshot_after_bytes, ..Run::default() }));
        Audit(())
    }

    /// Forgets the copies so far.
    pub fn start_over(&self) {
        with_run(|run| *run = Run { snapshot_after_bytes: run.snapshot_after_bytes, ..Run::default() });
    }

    /// Replays all recordings. Call it after the copies were dropped, which records their last states.
    pub fn finish(self) -> Findings {
        let Run { recordings, mut findings, .. } = RUN.take().expect("the audit was started");
        let mut replayed = BTreeMap::new();
        for recording in recordings {
            let recording = recording.borrow();
            if !replayed.contains_key(&recording.machine) {
                replayed
                    .extend((recording.check)(&recording).map(|found| (recording.machine.clone(), found)));
            }
        }
        // A replay knows more about the cause than a copy that has stopped.
        findings.divergences.extend(replayed);
        findings
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        RUN.set(None);
    }
}

fn with_run<T>(change: impl FnOnce(&mut Run) -> T) -> Option<T> {
    // A copy may be dropped while its thread ends.
    RUN.try_with(|run| run.borrow_mut().as_mut().map(change)).ok().flatten()
}

/// Returns the size of the log at which a snapshot is due. A machine that has chosen one keeps it.
pub(super) fn snapshot_after_bytes<M: StateMachine>() -> u64 {
    let varied = |run: &mut Run| {
        run.findings.snapshot_after_bytes = run.snapshot_after_bytes;
        run.snapshot_after_bytes
    };
    match M::SNAPSHOT_AFTER_BYTES {
        DEFAULT_SNAPSHOT_AFTER_BYTES => with_run(varied).flatten().unwrap_or(DEFAULT_SNAPSHOT_AFTER_BYTES),
        chosen => chosen,
    }
}

/// Notes why a copy has stopped.
pub(super) fn note_stop(machine: &str, reason: &Reason) {
    if let Reason::Diverged { position } = *reason {
        with_run(|run| {
            run.findings.divergences.entry(machine.to_owned()).or_insert(Divergence::Stopped(position));
        });
    }
}

/// Notes that the program learns why a copy has stopped.
pub(super) fn note_told(machine: &str, reason: &Reason) {
    if matches!(reason, Reason::Diverged { .. }) {
        with_run(|run| run.findings.told.insert(machine.to_owned()));
    }
}

/// Returns whether there is room to record this much more.
fn reserve(bytes: usize) -> bool {
    let reserve = |run: &mut Run| {
        run.recorded_bytes += bytes;
        run.findings.is_partial = run.recorded_bytes > MAX_RECORDED_BYTES;
        !run.findings.is_partial
    };
    with_run(reserve).unwrap_or(false)
}

/// What a copy has applied since it has loaded its state.
pub(super) struct Recording {
    machine: String,
    writer: u64,
    progress: Progress,
    snapshot: Vec<u8>,
    digest: Digest,
    /// Some have the digest of the state after them.
    entries: Vec<(Bytes, Option<Digest>)>,
    /// Knows the type of the machine.
    check: fn(&Recording) -> Option<Divergence>,
}

/// Makes the recordings of one copy.
#[derive(Default)]
pub(super) enum Recorder {
    #[default]
    Ready,
    /// `unpaid_bytes` is the part of the last digest that later entries have not made up for yet.
    Recording {
        recording: Rc<RefCell<Recording>>,
        unpaid_bytes: usize,
    },
    Off,
}

impl Recorder {
    /// Begins a recording, if none has begun. Call it before each entry.
    pub fn begin<M: StateMachine>(&mut self, machine: &str, writer: u64, state: &State<M>) {
        // A state with ignored data has no snapshot.
        if !matches!(self, Recorder::Ready) || state.ignored_at().is_some() {
            return;
        }
        *self = Recorder::Off;
        if reserve(0)
            && let Ok((snapshot, digest)) = encode(&state.machine)
            && reserve(snapshot.len())
        {
            let unpaid_bytes = snapshot.len();
            let recording = Rc::new(RefCell::new(Recording {
                machine: machine.to_owned(),
                writer,
                progress: state.progress,
                snapshot,
                digest,
                entries: Vec::new(),
                check: check::<M>,
            }));
            with_run(|run| run.recordings.push(recording.clone()));
            *self = Recorder::Recording { recording, unpaid_bytes };
        }
    }

    /// Records an entry, and the state to which it has led.
    pub fn applied<M: StateMachine>(&mut self, entry: &Bytes, state: &State<M>) {
        let Recorder::Recording { recording, unpaid_bytes } = self else { return };
        *unpaid_bytes = unpaid_bytes.saturating_sub(DIGESTED_BYTES_PER_ENTRY + entry.len());
        let mut digest = None;
        if *unpaid_bytes == 0 {
            let encoded = encode(&state.machine).ok();
            *unpaid_bytes = encoded.as_ref().map_or(usize::MAX, |(snapshot, _)| snapshot.len());
            digest = encoded.map(|(_, digest)| digest);
        }
        // A copy of the bytes, because the entry may be a small part of a large buffer.
        recording.borrow_mut().entries.push((Bytes::copy_from_slice(entry), digest));
        if !reserve(entry.len() + size_of::<(Bytes, Option<Digest>)>()) {
            self.end(Some(state));
        }
    }

    /// Ends the recording, with the state after its last entry if that is intact.
    pub fn end<M: StateMachine>(&mut self, state: Option<&State<M>>) {
        if let Recorder::Recording { recording, .. } = std::mem::take(self)
            && let Some((_, digest @ None)) = recording.borrow_mut().entries.last_mut()
            && !std::thread::panicking()
        {
            *digest = state.and_then(|state| state.digest().ok());
        }
    }
}

fn check<M: StateMachine>(recording: &Recording) -> Option<Divergence> {
    let (entries, position) = replay::<M>(recording, usize::MAX, true)?;
    let plain = (0..PLAIN_TRIALS).find_map(|_| replay::<M>(recording, entries, false));
    Some(plain.map_or(Divergence::Snapshot(position), |(_, position)| Divergence::Apply(position)))
}

/// Applies at most `limit` entries to a new copy. If it differs, returns the number of entries and the position there.
fn replay<M: StateMachine>(recording: &Recording, limit: usize, restores: bool) -> Option<(usize, u64)> {
    let Recording { writer, progress, snapshot, digest, entries, .. } = recording;
    // The first state of a machine comes from no snapshot.
    let first =
        (!restores && progress.entries == 0).then(|| State::<M>::restore(*progress, &[], None, false).ok());
    let first = first.flatten().filter(|first| first.digest().is_ok_and(|own| own.content == digest.content));
    let mut state = first.or_else(|| State::<M>::restore(*progress, snapshot, Some(*digest), false).ok())?;
    for (count, (entry, recorded)) in (1..).zip(entries).take(limit) {
        if state.apply(entry, *writer, |_, _| {}).is_err() {
            return Some((count, state.progress.position));
        }
        let Some(recorded) = recorded else { continue };
        let Ok((snapshot, own)) = encode(&state.machine) else { continue };
        let has_random_order =
            || (0..ORDER_TRIALS).any(|_| State::<M>::digest_of_snapshot(&snapshot) != Some(own));
        if own.content != recorded.content || (own.order != recorded.order && !has_random_order()) {
            return Some((count, state.progress.position));
        }
        if restores && state.ignored_at().is_none() {
            state.machine = decode(&snapshot).ok()?;
        }
    }
    None
}
