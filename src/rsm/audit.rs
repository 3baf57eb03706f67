//! Finds state machines that diverge in a user's simulation, even if no snapshot is due or there is only one copy.
//!
//! Each copy records the entries that it applies, and digests of its state. After the run, a second copy applies the
//! same entries, and is restored from its own snapshot at each digest. Its replies are compared with the replies of a
//! third copy, which is never restored. Both extra copies run only after the run, so that the test sees no additional
//! calls of `apply`. Outside a simulation, this module has no effect.

use std::any::type_name;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::rc::Rc;

use bytes::Bytes;

use super::error::Reason;
use super::format::Progress;
use super::state::{ORDER_TRIALS, State, catch_panic, decode, encode};
use super::{DEFAULT_SNAPSHOT_AFTER_BYTES, StateMachine};
use crate::encoding::Digest;

/// The maximum total size of the states and entries that the copies of a run record.
pub(crate) const MAX_RECORDED_BYTES: usize = 64 << 20;

/// A state up to this size is digested after each entry, and a larger state less often. This bounds the cost per entry.
const DIGESTED_BYTES_PER_ENTRY: usize = 4 << 10;

/// The number of replays without snapshots before a divergence is blamed on snapshots. A machine that chooses randomly
/// between two outcomes passes each replay with a probability of one half.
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
    /// The divergences, by machine name.
    pub divergences: BTreeMap<String, Divergence>,
    /// The machines whose divergence a call has reported to the program.
    pub told: BTreeSet<String>,
    /// The snapshot threshold that has replaced the default, if any machine has used it.
    pub snapshot_after_bytes: Option<u64>,
    /// Whether the copies have applied more than they could record.
    pub is_partial: bool,
    /// Describes each machine with a state that cannot be stored, by its name. A strict test fails for these.
    pub unchecked: BTreeMap<String, String>,
    /// The types of the machines whose replies cannot be compared.
    with_opaque_replies: BTreeSet<&'static str>,
}

impl Findings {
    /// Describes all checks that were skipped.
    pub fn warnings(&self) -> Vec<String> {
        let unchecked =
            self.unchecked.values().map(|text| format!("{text}; `Simulation::strict` makes this a failure"));
        let opaque = self.with_opaque_replies.iter().map(|machine| {
            format!(
                "the replies of `{machine}` were not compared; implement `StateMachine::replies_match`, for example \
                 with `Some(first == second)`"
            )
        });
        let limit = MAX_RECORDED_BYTES >> 20;
        let partial = self.is_partial.then(|| {
            format!("only the first {limit} MiB of the machines' states and commands were replayed")
        });
        unchecked.chain(opaque).chain(partial).collect()
    }
}

/// How copies differ, with the position of a command after which they do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Divergence {
    /// The same commands have led to another state or reply.
    Apply(u64),
    /// The results of the same commands differ only if a snapshot is restored between the commands.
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

    /// Discards everything that has been recorded so far.
    pub fn start_over(&self) {
        with_run(|run| *run = Run { snapshot_after_bytes: run.snapshot_after_bytes, ..Run::default() });
    }

    /// Replays all recordings. Call it after the copies were dropped, which records their last states.
    pub fn finish(self) -> Findings {
        let recordings = with_run(|run| std::mem::take(&mut run.recordings)).expect("the audit was started");
        let mut replayed = BTreeMap::new();
        for recording in recordings {
            let recording = recording.borrow();
            if !replayed.contains_key(&recording.machine) {
                replayed
                    .extend((recording.check)(&recording).map(|found| (recording.machine.clone(), found)));
            }
        }
        let Run { mut findings, .. } = RUN.take().expect("the audit was started");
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

/// Returns the log size at which a snapshot is due. A simulation overrides only the default, not a machine's own value.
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
    /// The state at the start of the recording, or `None` if the state cannot be stored.
    snapshot: Option<Vec<u8>>,
    digest: Digest,
    /// The applied entries, some with the digest of the resulting state.
    entries: Vec<(Bytes, Option<Digest>)>,
    /// Replays the recording. A function pointer, because only the function knows the type of the machine.
    check: fn(&Recording) -> Option<Divergence>,
}

/// Makes the recordings of one copy.
#[derive(Default)]
pub(super) enum Recorder {
    #[default]
    Ready,
    /// `unpaid_bytes` is the remaining cost of the last digest. Each entry reduces it, and the next digest is due at
    /// zero.
    Recording {
        recording: Rc<RefCell<Recording>>,
        unpaid_bytes: usize,
    },
    Off,
}

impl Recorder {
    /// Begins a recording, if none has begun. Call it before each entry.
    pub fn begin<M: StateMachine>(&mut self, machine: &str, writer: u64, state: &State<M>) {
        if !matches!(self, Recorder::Ready) {
            return;
        }
        *self = Recorder::Off;
        if reserve(0)
            && let (snapshot, Some(digest)) = capture(machine, state)
            && let unpaid_bytes = snapshot.as_ref().map_or(0, Vec::len)
            && reserve(unpaid_bytes)
        {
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
            let (snapshot, own) = capture(&recording.borrow().machine, state);
            *unpaid_bytes = snapshot.map_or(state.bytes as usize, |snapshot| snapshot.len());
            digest = own;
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
            && let Recording { machine, entries, .. } = &mut *recording.borrow_mut()
            && let Some((_, digest @ None)) = entries.last_mut()
            && !std::thread::panicking()
        {
            *digest = state.and_then(|state| capture(machine, state).1);
        }
    }
}

/// Notes that a check is skipped, because a state has no snapshot.
fn note_unstorable(machine: &str, error: &dyn Display) {
    let text = format!(
        "the machine {machine:?} was not fully checked, because a state of it cannot be stored in a snapshot: {error}"
    );
    with_run(|run| {
        run.findings.unchecked.entry(machine.to_owned()).or_insert(text);
    });
}

/// Returns the snapshot and the digest of a state. A state without a snapshot may still have a digest.
fn capture<M: StateMachine>(machine: &str, state: &State<M>) -> (Option<Vec<u8>>, Option<Digest>) {
    match encode(&state.machine) {
        Ok((snapshot, digest)) => (Some(snapshot), Some(digest)),
        Err(error) => {
            note_unstorable(machine, &error);
            (None, state.digest().ok())
        }
    }
}

fn check<M: StateMachine>(recording: &Recording) -> Option<Divergence> {
    let (entries, position) = replay::<M>(recording, usize::MAX, true)?;
    let plain = (0..PLAIN_TRIALS).find_map(|_| replay::<M>(recording, entries, false));
    Some(plain.map_or(Divergence::Snapshot(position), |(_, position)| Divergence::Apply(position)))
}

/// Returns the state at the start of a recording. Without one, the machine is noted as unchecked.
fn start_of<M: StateMachine>(recording: &Recording, restores: bool) -> Option<State<M>> {
    let Recording { machine, progress, snapshot, digest, .. } = recording;
    // The first state of a machine comes from no snapshot.
    if progress.entries == 0
        && (!restores || snapshot.is_none())
        && let Ok(first) = State::<M>::restore(*progress, &[], None, false)
        && first.digest().is_ok_and(|own| own == *digest)
    {
        return Some(first);
    }
    // If there is no snapshot, `capture` has noted that.
    let restored = State::restore(*progress, snapshot.as_ref()?, Some(*digest), false);
    restored.inspect_err(|reason| note_unstorable(machine, reason)).ok()
}

/// Applies at most `limit` entries to a new copy. At the first divergence, returns the number of applied entries and
/// the position.
fn replay<M: StateMachine>(recording: &Recording, limit: usize, restores: bool) -> Option<(usize, u64)> {
    let Recording { machine, writer, entries, .. } = recording;
    let mut state = start_of::<M>(recording, restores)?;
    // The replies of the run have gone to their callers, and cannot be cloned. This copy computes them again.
    let mut twin = start_of::<M>(recording, false)?;
    for (count, (entry, recorded)) in (1..).zip(entries).take(limit) {
        let replies = replies_to(&mut state, entry, *writer).zip(replies_to(&mut twin, entry, *writer));
        let difference = Some((count, state.progress.position));
        let Some((replies, expected)) = replies else { return difference };
        if replies.iter().zip(&expected).any(|(reply, expected)| replies_differ::<M>(reply, expected)) {
            return difference;
        }
        let Some(recorded) = recorded else { continue };
        let (snapshot, own) = capture(machine, &state);
        let Some(own) = own else { continue };
        let has_fixed_order = |snapshot: &[u8]| {
            (0..ORDER_TRIALS).all(|_| State::<M>::digest_of_snapshot(snapshot) == Some(own))
        };
        if own.content != recorded.content
            || (own.order != recorded.order && snapshot.as_deref().is_some_and(has_fixed_order))
        {
            return difference;
        }
        if restores && let Some(snapshot) = snapshot {
            match decode(&snapshot) {
                Ok(restored) => state.machine = restored,
                Err(error) => note_unstorable(machine, &error),
            }
        }
    }
    None
}

/// Applies an entry, and returns the replies to its commands, unless the copy stops at it.
fn replies_to<M: StateMachine>(state: &mut State<M>, entry: &[u8], writer: u64) -> Option<Vec<M::Reply>> {
    let mut replies = Vec::new();
    state.apply_with_all_replies(entry, writer, |_, reply| replies.extend(reply)).ok()?;
    Some(replies)
}

fn replies_differ<M: StateMachine>(first: &M::Reply, second: &M::Reply) -> bool {
    // A panic is most likely an assertion that they are equal.
    let is_match = catch_panic(|| M::replies_match(first, second)).unwrap_or(Some(false));
    if is_match.is_none() {
        with_run(|run| run.findings.with_opaque_replies.insert(type_name::<M>()));
    }
    is_match == Some(false)
}
