//! Reads the archive as the CLI commands do, both while the followers write it and after they have caught up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::{Instant, sleep};

use super::clients::{SHORT_TTL_MS, call_of};
use super::states::{Division, State};
use super::{
    CHANGES, CLAIM, Clocks, IDENTITY, IN_GAP, INTACT, KEPT, LEASES, REFUSAL, Run, SECOND, TIME, failed, pause,
};
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Lifetime, Range, Revision};
use crate::maintenance::archive::{
    Archive, ArchiveError, Block, Cause, Line, Rebuilt, Target, check, claim, rebuild,
};
use crate::maintenance::store::Store;
use crate::sim::oracle::without_ttls;
use crate::sim::run::{Broken, PROGRESS, RECOVERY};

/// The number of random targets that are rebuilt after the last fault.
const FINAL_READS: usize = 50;

pub(super) fn read(line: &mut Line, target: &Target) -> Result<Rebuilt, ArchiveError> {
    rebuild(line, target, &Range::default(), &|_, _| {})
}

pub(super) fn open(store: &Arc<dyn Store>) -> Archive {
    Archive::open(store, None).expect("only the requests of followers fail")
}

impl Run {
    /// Returns the cluster's line in the archive, or `None` if there is no base yet.
    pub(super) fn line(&self, store: &Arc<dyn Store>) -> Result<Option<Line>, Broken> {
        match open(store).choose(&Target::Latest) {
            Ok(line) => Ok(Some(line)),
            Err(ArchiveError::NoBase) => Ok(None),
            Err(error) => Err((REFUSAL, format!("{error:?} among {:?}", self.bucket.files()))),
        }
    }

    pub(super) fn present_line(&self) -> Result<Line, Broken> {
        self.line(&self.bucket.exact())?.ok_or((PROGRESS, "the archive has no line".to_owned()))
    }

    pub(super) async fn read_now_and_then(&self, mut random: Rng) {
        let client = self.cluster.client_with_deadline("reader", SECOND).await;
        let mut first_id = None;
        let mut read_once = async || {
            pause(&mut random, 600).await;
            let saved_ms = claim::all(&client).await.ok().and_then(|mut all| all.pop()?.1.saved_unix_ms);
            saved_ms.map_or(Ok(()), |saved_ms| self.check_claim(saved_ms))?;
            if let Some(id) = client.identity().await.ok().and_then(|identity| identity.id()) {
                let first = *first_id.get_or_insert(id);
                self.require(IDENTITY, id == first, || format!("the ID {first} has become {id}"))?;
            }
            if let Some(mut line) = self.line(&self.bucket.exact())? {
                self.check_files(&mut line)?;
            }
            let store: Arc<dyn Store> = self.bucket.connect_since(self.began);
            let Some(mut line) = self.line(&store)? else { return Ok(()) };
            // Meanwhile, files are merged and deleted.
            let longest_ms = [0, 0, 3000][random.usize(..3)];
            pause(&mut random, longest_ms).await;
            let target = self.draw_target(&line, &mut random);
            self.check_target(&mut line, &target).map(drop)
        };
        while !self.has_ended.get() && !self.cluster.watch().is_violated() {
            self.cluster.watch().check(read_once().await);
        }
    }

    pub(super) fn read_all_over(&self, random: &mut Rng) -> Result<(), Broken> {
        let mut line = self.present_line()?;
        self.check_files(&mut line)?;
        self.check_changes(&line)?;
        for _ in 0..FINAL_READS {
            let target = self.draw_target(&line, random);
            self.check_target(&mut line, &target)?;
        }
        Ok(())
    }

    pub(super) fn draw_target(&self, line: &Line, random: &mut Rng) -> Target {
        let first_ms = line.index.reach_ms().map_or(0, |(first_ms, _)| first_ms);
        let first_ms = first_ms.clamp(self.date_ms, self.now_ms()) - 1000;
        let last_ms = self.calls.borrow().writes.iter().rev().nth(1).map_or(0, |call| call.began_ms + 2000);
        let unix_ms = random.u64(first_ms..=last_ms.clamp(first_ms, self.now_ms()));
        match random.u8(..10) {
            0 => Target::Latest,
            1 | 2 => {
                // Bugs are most likely where a file or a gap ends.
                let edge = random.choice(&line.index.names).map_or(unix_ms, |(name, _)| name.end().unix_ms);
                Target::At(edge + random.u64(..3) - 1)
            }
            3..7 => Target::At(unix_ms),
            _ => {
                let mut shards = Vec::from_iter(self.shards());
                random.shuffle(&mut shards);
                shards.truncate(random.usize(1..=2));
                let named = |shard| (shard, self.revision_at(shard, unix_ms) + random.u64(1..3));
                Target::Before(shards.into_iter().map(named).collect())
            }
        }
    }

    /// Rebuilds a target, and checks the state or the refusal.
    pub(super) fn check_target(&self, line: &mut Line, target: &Target) -> Result<Option<Rebuilt>, Broken> {
        let checked = match read(line, target) {
            Ok(rebuilt) => {
                let at =
                    |(rule, what)| (rule, format!("{:?} at {}: {what}", rebuilt.revisions, rebuilt.unix_ms));
                self.check_rebuilt(line, target, &rebuilt).map_err(at).map(|()| Some(rebuilt))
            }
            Err(error) => self.check_refusal(line, target, &error).map(|()| None),
        };
        let names = || Vec::from_iter(line.index.names.iter().map(|(name, _)| name.to_string()));
        checked
            .map_err(|(rule, what)| (rule, format!("{target:?} gives {what}; the files are {:?}", names())))
    }

    fn check_rebuilt(&self, line: &Line, target: &Target, rebuilt: &Rebuilt) -> Result<(), Broken> {
        self.require(INTACT, rebuilt.avoided.is_empty(), || format!("{:?}", rebuilt.avoided))?;
        let state = State::of(rebuilt);
        let division = self.check_state(&state)?;
        match target {
            Target::Latest => self.check_order(&division, true),
            Target::At(unix_ms) => {
                self.check_order(&division, true)?;
                let end_ms = line.index.runs.last().map_or(0, |run| run.to.unix_ms);
                let is_right = state.unix_ms <= *unix_ms && *unix_ms <= end_ms;
                self.require(TIME, is_right || self.clocks == Clocks::Jumping, || {
                    format!("the line ends at {end_ms}")
                })?;
                self.check_times(&division, *unix_ms, end_ms.min(*unix_ms).saturating_sub(self.lag_ms()))
            }
            Target::Before(named) => self.check_before(named, &state, &division),
        }
    }

    fn check_before(
        &self,
        named: &BTreeMap<ShardId, Revision>,
        state: &State,
        division: &Division,
    ) -> Result<(), Broken> {
        for (shard, revision) in named {
            let found = state.revisions[shard.0 as usize - 1];
            let is_right = found < *revision && (state.revisions.len() > 1 || found + 1 == *revision);
            self.require(TIME, is_right, || format!("{shard} has revision {found}"))?;
        }
        // Between two points of the archive, only timestamps order the changes of different shards, and changes to
        // users have no timestamp.
        if self.clocks == Clocks::Exact {
            self.check_order(division, false)?;
        }
        let from_ms = if self.is_calm { self.first_commit_ms(named) - self.lag_ms() } else { 0 };
        self.check_times(division, u64::MAX, from_ms)
    }

    /// Returns the true time at which the first of these revisions was committed, or else the present.
    fn first_commit_ms(&self, named: &BTreeMap<ShardId, Revision>) -> u64 {
        let commit = |(shard, revision): (&ShardId, &Revision)| {
            self.cluster.watch().oracle(|oracle| oracle.commit_of(*shard, *revision))
        };
        named.iter().filter_map(commit).min().map_or(self.now_ms(), |at| self.unix_ms(at))
    }

    fn check_refusal(&self, line: &mut Line, target: &Target, error: &ArchiveError) -> Result<(), Broken> {
        let gaps = line.index.gaps();
        let jumps = self.clocks == Clocks::Jumping;
        let is_right = match (error, target) {
            (ArchiveError::NoBase, _) => line.index.bases().next().is_none(),
            (ArchiveError::InGap(gap), _) => {
                self.cluster.watch().coverage().excuse(IN_GAP);
                let end_ms = line.index.runs.last().map_or(0, |run| run.to.unix_ms);
                let unix_ms = if let Target::At(unix_ms) = target { end_ms.min(*unix_ms) } else { gap.to_ms };
                let is_listed = gaps.iter().any(|it| jumps || (it.from_ms..=it.to_ms).contains(&unix_ms));
                let is_promised = matches!(target, Target::At(_))
                    && line.index.periods().iter().any(|(from, to)| (*from..=*to).contains(&unix_ms));
                is_listed && (jumps || !is_promised) && (!self.is_calm || gap.cause == Cause::NoBase)
            }
            (ArchiveError::TooLate { last_ms }, Target::At(unix_ms)) => {
                unix_ms > last_ms && line.index.runs.last().is_some_and(|run| run.to.unix_ms == *last_ms)
            }
            (ArchiveError::TooEarly { first_ms }, Target::At(unix_ms)) => jumps || unix_ms < first_ms,
            (ArchiveError::TooEarly { first_ms }, Target::Before(named)) => {
                jumps || self.first_commit_ms(named) <= first_ms + self.lag_ms()
            }
            (ArchiveError::NoRevision { .. }, Target::Before(named)) => {
                let last = line.index.tip.map(|tip| {
                    let mut points = line.read(tip).ok()?;
                    std::iter::from_fn(|| points.next().ok()?).last()
                });
                let has = |(shard, revision): (&ShardId, &Revision)| {
                    last.iter()
                        .flatten()
                        .any(|point| point.shards[shard.0 as usize - 1].revision >= *revision)
                };
                !named.iter().any(has)
            }
            _ => false,
        };
        self.require(REFUSAL, is_right, || format!("{error:?}, with the gaps {gaps:?}"))
    }

    pub(super) fn check_files(&self, line: &mut Line) -> Result<(), Broken> {
        let damage = check(line, &|_, _| {}).map_err(|error| (INTACT, error.to_string()))?.damage;
        self.require(INTACT, damage.is_empty(), || format!("{damage:?} among {:?}", self.bucket.files()))
    }

    /// Compares the changes at each point of the archive with the committed log.
    fn check_changes(&self, line: &Line) -> Result<(), Broken> {
        let unreadable = |error: ArchiveError| (INTACT, error.to_string());
        let mut times_of_calls = BTreeMap::new();
        for file in line.index.runs.iter().flat_map(|run| &run.files) {
            let mut points = line.read(*file).map_err(unreadable)?;
            while let Some(point) = points.next().map_err(unreadable)? {
                let mut events: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
                while let Some(block) = points.block().map_err(unreadable)? {
                    let Block::Changes(shard, changes) = block else { continue };
                    for change in changes {
                        let unix_ms = change.label.as_ref().map(|label| label.unix_ms);
                        let call = call_of(&change.event.record);
                        let known =
                            call.map_or(unix_ms, |call| *times_of_calls.entry(call).or_insert(unix_ms));
                        let is_right = unix_ms.is_some() && unix_ms == known;
                        self.require(CHANGES, is_right, || format!("{change:?} has a part at {known:?}"))?;
                        events.entry(shard).or_default().push(change.event);
                    }
                }
                for (shard, part) in self.shards().zip(&point.shards) {
                    let mut found = without_ttls(events.remove(&shard).unwrap_or_default());
                    found.reverse();
                    let is_right = found == self.committed(shard, part.after, part.revision);
                    self.require(CHANGES, is_right, || format!("{shard} has {found:?} in {point:?}"))?;
                }
            }
        }
        Ok(())
    }

    /// Checks that the latest state contains the calls that ended before `saved_ms`. That time comes from the claim,
    /// the cluster's record of how far the follower has come.
    fn check_claim(&self, saved_ms: u64) -> Result<(), Broken> {
        let rebuilt = read(&mut self.present_line()?, &Target::Latest);
        let rebuilt = rebuilt.map_err(|error| (CLAIM, format!("it says {saved_ms}, but {error}")))?;
        let division = self.check_state(&State::of(&rebuilt))?;
        // A point is timestamped slightly after its consistent snapshot was taken.
        let checked = self.check_times(&division, u64::MAX, saved_ms.saturating_sub(self.lag_ms() / 3));
        self.require(CLAIM, checked.is_ok(), || format!("it says {saved_ms}, but {checked:?}"))?;
        // Without faults, the archive must lag by at most its interval plus one second.
        let limit_ms = self.now_ms() - 1000 - self.settings.interval.as_millis() as u64;
        if self.is_calm { self.check_times(&division, u64::MAX, limit_ms) } else { Ok(()) }
    }

    /// Waits until the archive has the final state of the cluster, and its claim says so.
    pub(super) async fn catch_up(&self) -> Result<(), Broken> {
        let client = self.operator().await;
        let deadline = Instant::now() + RECOVERY;
        // This last write gets a correct timestamp, whatever the clocks showed earlier.
        while let Err(error) = self.put(&client, &["last".to_owned()], Lifetime::Forever, Vec::new()).await {
            // A fault that was armed for the next snapshot may fire this late. The disk then counts as full for a
            // while.
            if !matches!(error, ClerkError::Limit { max: 0, .. }) || Instant::now() > deadline {
                return Err(failed(error));
            }
            sleep(SECOND).await;
        }
        sleep(Duration::from_millis(SHORT_TTL_MS) + SECOND).await;
        let quiet_ms = self.now_ms();
        let deadline = Instant::now() + RECOVERY;
        loop {
            let claims = claim::all(&client).await.map_err(failed)?;
            let outcome = match &claims[..] {
                [(_, claim)]
                    if claim.saved_unix_ms.is_some_and(|it| (quiet_ms..self.now_ms()).contains(&it)) =>
                {
                    self.check_final_state()
                }
                _ => Err((PROGRESS, format!("at {}, the claims are {claims:?}", self.now_ms()))),
            };
            if outcome.is_ok() || Instant::now() > deadline {
                return outcome;
            }
            sleep(SECOND).await;
        }
    }

    fn check_final_state(&self) -> Result<(), Broken> {
        let rebuilt = self.check_target(&mut self.present_line()?, &Target::Latest)?;
        let state = State::of(&rebuilt.ok_or((CLAIM, "the archive has no base".to_owned()))?);
        let revisions = Vec::from_iter(self.shards().map(|shard| self.revision_at(shard, u64::MAX)));
        let calls = self.calls.borrow();
        let is_final = state.revisions == revisions && state.users.len() == calls.users.len();
        self.require(CLAIM, is_final, || {
            format!("the archive ends at {:?}, not {revisions:?}", state.revisions)
        })?;
        let lives = |id| self.cluster.watch().oracle(|oracle| oracle.has_lease(id));
        let is_right = state.leases.keys().all(|id| lives(*id))
            && calls.leases.iter().all(|(id, ttl_ms)| !lives(*id) || state.leases.get(id) == Some(ttl_ms));
        self.require(LEASES, is_right, || format!("the archive ends with {:?}", state.leases))
    }

    /// Returns only on a violation: pruning has left a line that begins later than the start of the retention period.
    /// The check compares revisions and true times, so it also applies with wrong clocks. `check` verifies that the
    /// later files exist.
    pub(super) async fn watch_pruning(&self) -> Broken {
        let store = self.bucket.exact();
        let mut first_starts = BTreeMap::new();
        loop {
            sleep(SECOND / 5).await;
            self.note_ended_leases();
            // A dummy request, so that the next listing is up to date.
            let _ = store.read("id", 0);
            for line in open(&store).lines {
                let Some(start) = line.index.start else { continue };
                if *first_starts.entry(line.name).or_insert(start) == start {
                    continue;
                }
                let since_ms = self.settings.keep_for.map_or(0, |it| self.now_ms() - it.as_millis() as u64);
                let needed: u128 = self.shards().map(|it| u128::from(self.revision_at(it, since_ms))).sum();
                let is_kept = start.sum <= needed && line.index.bases().any(|base| base.at == start);
                let what = || format!("the line begins at {start}, but the period at the sum {needed}");
                if let Err(broken) = self.require(KEPT, is_kept, what) {
                    return broken;
                }
            }
        }
    }
}
