//! The `mistakes` scenario: `alice` deletes and overwrites keys, `bob` keeps writing and deleting some of the same
//! keys, and `carol` undoes the changes of `alice`. The undo is sometimes killed, and the wall clocks of the nodes
//! jump.
//!
//! A *label* is the time and author of a change. The hash of a store includes its labels, so the monitor compares the
//! labels of all replicas after each entry. At the end, the whole history is compared with the committed log.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::faults::Fault;
use super::nemesis::Nemesis;
use super::oracle::without_ttls;
use super::run::{self, Broken, Outcome, PROGRESS, RECOVERY, RunPlan, recover};
use crate::client::Client;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{Audit, AuditEntry, Changes, Label, Op, Range, Record};
use crate::maintenance::undo::{Selection, UndoError, Writer, from_history};

const LABELS: &str = "each change has the time of its entry and the host of its client";
const ACROSS_SHARDS: &str = "a transaction has one label in all shards";
const ONLY_MISTAKES: &str = "an undo replaces only a selected change, by the state before the mistake";
const COMPLETE: &str = "an undo that ends has taken back each selected change that is the last of its key";
const CHECKS: &[&str] = &[LABELS, ACROSS_SHARDS, ONLY_MISTAKES, COMPLETE];

const PREFIX: &str = "app/";
const KEYS: u32 = 24;

/// These faults destroy acknowledged data, which the oracle would still have.
const EXCLUDED: [Fault; 2] = [Fault::BitFlip, Fault::Wipe];

struct Run {
    cluster: Cluster,
    has_ended: Cell<bool>,
}

pub(super) async fn run(plan: &RunPlan, mut random: fastrand::Rng) -> Outcome {
    let mut kinds = plan.faults.draw(&mut random);
    kinds.retain(|kind| !EXCLUDED.contains(kind));
    let mut options = run::options(plan, &run::workload(&kinds, &mut random), &mut random);
    options.config.history.max_bytes = 64 << 20;
    // With the lower limit, most plans need several transactions.
    options.config.limits.max_txn_ops = [12, 1024][random.usize(..2)];
    let cluster = Cluster::start(options);
    cluster.watch().start_oracle();
    cluster.watch().coverage().declare(CHECKS, &[]);
    let nemesis = Nemesis::new(&cluster, kinds.clone());
    let run = Run { cluster: cluster.clone(), has_ended: Cell::new(false) };
    let result = run.execute(&nemesis, plan.duration, random).await;
    if !cluster.watch().is_violated() {
        cluster.watch().check(result);
    }
    Outcome::finish(&cluster, kinds)
}

fn all_keys() -> Audit {
    let Range { start, end, .. } = Range::prefix(PREFIX);
    Audit { start, end, ..Audit::default() }
}

async fn undo(client: &Client) -> Result<(), UndoError> {
    let request = Audit { by: Some("alice".to_owned()), max_bytes: 4096, ..all_keys() };
    let mut plan = from_history(client, &Selection { request, ..Selection::default() }, &|_| {}).await?;
    let mut writer = Writer::prepare(client, &mut plan).await?;
    // The operator reads the plan.
    sleep(Duration::from_millis(200)).await;
    writer.run(&mut plan, &|_| {}).await
}

fn by(entry: &AuditEntry) -> &str {
    entry.label.as_ref().map_or("", |label| &label.by)
}

fn value_of(record: Option<&Record>) -> Option<&Bytes> {
    record.filter(|record| record.version > 0).map(|record| &record.value)
}

impl Run {
    async fn execute(
        &self,
        nemesis: &Nemesis,
        time: Duration,
        mut random: fastrand::Rng,
    ) -> Result<(), Broken> {
        self.cluster.wait_for_leader(RECOVERY).await.map_err(|what| (PROGRESS, what))?;
        let faults = async {
            nemesis.run(time).await;
            self.has_ended.set(true);
        };
        tokio::join!(
            biased;
            faults,
            self.write("alice", 600, random.fork()),
            self.write("bob", 150, random.fork()),
            self.undo_now_and_then(random.fork()),
            self.set_clocks(random.fork()),
        );
        recover(&self.cluster, nemesis, RECOVERY).await?;
        // A write may still be in flight after its client has timed out.
        sleep(Duration::from_secs(5)).await;
        let carol = self.cluster.client_with_deadline("carol", RECOVERY).await;
        undo(&carol).await.map_err(|error| (PROGRESS, format!("an undo fails without faults: {error}")))?;
        self.check(&carol).await
    }

    async fn client(&self, host: &str) -> Client {
        self.cluster.client_with_deadline(host, Duration::from_secs(3)).await
    }

    fn count(&self, has_succeeded: bool) {
        let mut counts = self.cluster.watch().counts();
        counts.calls += 1;
        counts.acknowledged += u64::from(has_succeeded);
    }

    /// Writes and deletes random keys. Each value contains the name of its author and the number of its command.
    async fn write(&self, name: &str, longest_pause_ms: u64, mut random: fastrand::Rng) {
        let client = self.client(name).await;
        let mut number = 0;
        while !self.has_ended.get() {
            sleep(Duration::from_millis(random.u64(..longest_pause_ms))).await;
            number += 1;
            let kind = random.u8(..if name == "alice" { 8 } else { 6 });
            let mut key = || format!("{PREFIX}{}", random.u32(..KEYS));
            let value = format!("{name} {number}");
            let outcome = match kind {
                0..3 => client.put(key(), value).await.map(drop),
                3 => client
                    .batch(Vec::from_iter((0..4).map(|_| Op::put(key(), value.clone()))))
                    .await
                    .map(drop),
                4 | 5 => client.delete(key()).await.map(drop),
                6 => client.non_atomic().delete_prefix(PREFIX).await.map(drop),
                _ => client.delete_prefix(PREFIX).await.map(drop),
            };
            self.count(outcome.is_ok());
        }
    }

    async fn undo_now_and_then(&self, mut random: fastrand::Rng) {
        let client = self.client("carol").await;
        while !self.has_ended.get() {
            sleep(Duration::from_millis(random.u64(..1500))).await;
            let killed_after =
                Duration::from_millis(if random.bool() { random.u64(195..220) } else { 10_000 });
            self.count(matches!(timeout(killed_after, undo(&client)).await, Ok(Ok(()))));
        }
    }

    async fn set_clocks(&self, mut random: fastrand::Rng) {
        while !self.has_ended.get() {
            let node = random.choice(self.cluster.nodes()).expect("a cluster has nodes");
            self.cluster.machine(node).set_wall_clock(Duration::from_secs(random.u64(..4_000_000_000)));
            sleep(Duration::from_millis(random.u64(..2000))).await;
        }
    }

    async fn check(&self, client: &Client) -> Result<(), Broken> {
        let failed =
            |error: &dyn std::fmt::Display| (PROGRESS, format!("the history cannot be read: {error}"));
        let mut of_keys: BTreeMap<Bytes, Vec<AuditEntry>> = BTreeMap::new();
        let mut of_values: BTreeMap<Bytes, (ShardId, Option<Label>)> = BTreeMap::new();
        for mut reader in client.audits(all_keys()).await.map_err(|error| failed(&error))? {
            let mut entries = Vec::new();
            while let Some(page) = reader.next().await.map_err(|error| failed(&error))? {
                entries.extend(page.entries);
            }
            entries.reverse();
            self.check_labels(reader.shard, &entries)?;
            for entry in entries {
                let record = &entry.event.record;
                if !entry.event.is_deletion() && by(&entry) != "carol" {
                    let (shard, label) =
                        of_values.entry(record.value.clone()).or_insert((reader.shard, entry.label.clone()));
                    self.require(ACROSS_SHARDS, *shard != reader.shard, *label == entry.label, &entry)?;
                }
                of_keys.entry(record.key.clone()).or_default().push(entry);
            }
        }
        of_keys.values().try_for_each(|entries| self.check_key(entries))
    }

    /// Checks a rule for a change, if it applies.
    fn require(
        &self,
        rule: &'static str,
        applies: bool,
        holds: bool,
        entry: &AuditEntry,
    ) -> Result<(), Broken> {
        if !applies {
            return Ok(());
        }
        self.cluster.watch().coverage().reach(rule);
        if holds { Ok(()) } else { Err((rule, format!("{entry:?}"))) }
    }

    fn check_labels(&self, shard: ShardId, entries: &[AuditEntry]) -> Result<(), Broken> {
        let watch = self.cluster.watch();
        let request = Changes { previous: true, ..Changes::of(&Range::prefix(PREFIX), 0) };
        let committed = watch.oracle(|oracle| oracle.changes(shard, &request, u64::MAX));
        if without_ttls(entries.iter().map(|entry| entry.event.clone()).collect()) != committed {
            return Err((
                LABELS,
                format!("{shard} returns {} of {} changes", entries.len(), committed.len()),
            ));
        }
        for entry in entries {
            let logged = watch.oracle(|oracle| oracle.label(shard, entry.event.revision()));
            let is_own = value_of(Some(&entry.event.record))
                .is_none_or(|value| value.starts_with(by(entry).as_bytes()));
            let is_right = (logged.is_none() || logged == entry.label)
                && (by(entry) == "carol" || (["alice", "bob"].contains(&by(entry)) && is_own));
            self.require(LABELS, true, is_right, entry)?;
        }
        Ok(())
    }

    /// Checks all changes of a key, the oldest first.
    fn check_key(&self, entries: &[AuditEntry]) -> Result<(), Broken> {
        // The first change in the current unbroken sequence of changes by `alice`.
        let mut mistake: Option<&AuditEntry> = None;
        for entry in entries {
            let wanted = mistake.map(|first| value_of(first.event.previous.as_ref()));
            self.require(
                ONLY_MISTAKES,
                by(entry) == "carol",
                wanted == Some(value_of(Some(&entry.event.record))),
                entry,
            )?;
            mistake = if by(entry) == "alice" { mistake.or(Some(entry)) } else { None };
        }
        let last = entries.last().expect("the key has changed");
        let is_undone = mistake
            .is_none_or(|it| value_of(it.event.previous.as_ref()) == value_of(Some(&last.event.record)));
        self.require(COMPLETE, by(last) != "bob", is_undone, last)
    }
}
