//! The clients that change the cluster. Each value contains the number of its call, so a change identifies that call.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use tokio::time::{Instant, sleep};

use super::{Run, SECOND, pause};
use crate::client::Client;
use crate::logic::access::AccountChange;
use crate::logic::clerk_error::ClerkError;
use crate::logic::ids::ShardId;
use crate::logic::kv::op::{LeaseId, Lifetime, Op, Record};

pub(super) const ACCOUNTS: &str = "account/";
const KEYS: &str = "key/";

/// A time to live that outlasts the run. All other keys and leases expire within [`SHORT_TTL_MS`].
pub(super) const LONG_TTL_MS: u64 = 3_000_000;
pub(super) const SHORT_TTL_MS: u64 = 5000;

/// The calls that the clients have made. Times are in true (not skewed) milliseconds since 1970.
#[derive(Default)]
pub(super) struct Calls {
    pub writes: Vec<Call>,
    /// The calls that add users. They never overlap.
    pub users: Vec<Call>,
    /// The leases that were granted, each with its time to live.
    pub leases: BTreeMap<LeaseId, u64>,
    /// The leases that have ended, each with the time at which its end was noticed.
    pub ended_leases: BTreeMap<LeaseId, u64>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Call {
    pub began_ms: u64,
    pub acknowledged_ms: Option<u64>,
    /// The shards to which the call writes its number.
    pub shards: BTreeSet<ShardId>,
    /// The time to live of the call's keys, or 0 if they have none.
    pub ttl_ms: u64,
}

/// Returns the number of the call that has written a record, unless it is an account or a deletion.
pub(super) fn call_of(record: &Record) -> Option<usize> {
    str::from_utf8(&record.value).ok()?.strip_prefix("call-")?.split(' ').next()?.parse().ok()
}

pub(super) fn user(number: usize) -> String {
    format!("user{number:04}")
}

fn draw_ttl_ms(random: &mut Rng) -> u64 {
    // Both choices differ from the time to live of a stand-in, which replaces an ended lease in a backup.
    if random.u8(..3) == 0 { LONG_TTL_MS } else { random.u64(1000..=SHORT_TTL_MS) }
}

impl Run {
    pub(super) async fn write(&self, number: u32, mut random: Rng) {
        let client = self.cluster.client_with_deadline(&format!("c{number}"), 3 * SECOND).await;
        let longest_ms = [80, 300, 1500][random.usize(..3)];
        while !self.has_ended.get() {
            // All clients rest now and then, so that the archive also has idle times.
            let rests = (self.now_ms() / 4000).is_multiple_of(5);
            pause(&mut random, if rests { 6000 } else { longest_ms }).await;
            let outcome = self.write_once(&client, &mut random).await;
            let mut counts = self.cluster.watch().counts();
            counts.calls += 1;
            counts.acknowledged += u64::from(outcome.is_ok());
        }
    }

    async fn write_once(&self, client: &Client, random: &mut Rng) -> Result<(), ClerkError> {
        let keys = [(); 3].map(|()| format!("{KEYS}{}", random.u8(..40)));
        let key = keys[0].clone();
        let shard = self.sharding.shard_of(key.as_bytes());
        let known = random.choice(Vec::from_iter(self.calls.borrow().leases.keys().copied()));
        match random.u8(..40) {
            0..12 => {
                let by = random.i64(1..1_000_000);
                let account = |by| Op::Incr { key: format!("{ACCOUNTS}{}", random.u8(..8)).into(), by };
                self.put(client, &keys[..1], Lifetime::Forever, [-2 * by, by, by].map(account).into()).await
            }
            12..17 => self.put(client, &keys, Lifetime::Forever, Vec::new()).await,
            17..24 => self.put(client, &keys[..1], Lifetime::Forever, Vec::new()).await,
            24..28 => self.put(client, &keys[..1], Lifetime::Ttl(draw_ttl_ms(random)), Vec::new()).await,
            28..33 => {
                let ttl_ms = draw_ttl_ms(random);
                let lease = match known.filter(|known| known.shard == shard && random.bool()) {
                    Some(known) => known,
                    None => {
                        let id =
                            client.with_shard(shard).grant_lease(Duration::from_millis(ttl_ms)).await?.id;
                        self.calls.borrow_mut().leases.insert(id, ttl_ms);
                        id
                    }
                };
                // Some leases get no key.
                if random.u8(..4) == 0 {
                    return Ok(());
                }
                self.put(client, &keys[..1], Lifetime::Lease(lease), Vec::new()).await
            }
            33 | 34 => match known {
                Some(lease) => client.revoke_lease(lease).await,
                None => Ok(()),
            },
            35 => client.delete_prefix(format!("{KEYS}1")).await.map(drop),
            _ => client.delete(key).await.map(drop),
        }
    }

    /// Records a new call, and writes its number to `keys`, in one transaction with `ops`.
    pub(super) async fn put(
        &self,
        client: &Client,
        keys: &[String],
        lifetime: Lifetime,
        mut ops: Vec<Op>,
    ) -> Result<(), ClerkError> {
        let number = self.calls.borrow().writes.len();
        self.calls.borrow_mut().writes.push(Call {
            began_ms: self.now_ms(),
            acknowledged_ms: None,
            shards: keys.iter().map(|key| self.sharding.shard_of(key.as_bytes())).collect(),
            ttl_ms: if let Lifetime::Ttl(ttl_ms) = lifetime { ttl_ms } else { 0 },
        });
        // The padding makes some of the archive's blocks long enough to be compressed.
        let value = format!("call-{number} {}", "x".repeat(number % 7 * 20));
        let put = |key: &String| Op::Put { key: key.clone().into(), value: value.clone().into(), lifetime };
        ops.extend(keys.iter().map(put));
        client.batch(ops).await?;
        self.calls.borrow_mut().writes[number].acknowledged_ms = Some(self.now_ms());
        Ok(())
    }

    pub(super) fn note_ended_leases(&self) {
        let Calls { leases, ended_leases, .. } = &mut *self.calls.borrow_mut();
        for id in leases.keys().filter(|id| !self.cluster.watch().oracle(|oracle| oracle.has_lease(**id))) {
            ended_leases.entry(*id).or_insert(self.now_ms());
        }
    }

    pub(super) async fn add_users(&self, mut random: Rng) {
        let client = self.cluster.client_with_deadline("admin", 3 * SECOND).await;
        let longest_ms = [1000, 4000, 15_000][random.usize(..3)];
        loop {
            pause(&mut random, longest_ms).await;
            if self.has_ended.get() {
                return;
            }
            let number = self.calls.borrow().users.len();
            self.calls.borrow_mut().users.push(Call { began_ms: self.now_ms(), ..Call::default() });
            let deadline = Instant::now() + self.plan.duration + super::RECOVERY;
            let change = AccountChange::AddUser { user: user(number), password: None };
            while client.change_accounts(change.clone()).await.is_err()
                && !client.roster(false).await.is_ok_and(|it| it.accounts.users.contains_key(&user(number)))
            {
                if Instant::now() > deadline {
                    return self.cluster.watch().check(Err(super::failed("no user can be added")));
                }
                sleep(SECOND / 4).await;
            }
            self.calls.borrow_mut().users[number].acknowledged_ms = Some(self.now_ms());
        }
    }

    /// Compacts the history at random times. A compaction may reach the current revision.
    pub(super) async fn compact(&self, mut random: Rng) {
        let client = self.cluster.client_with_deadline("compactor", 3 * SECOND).await;
        let longest_ms = [2000, 10_000][random.usize(..2)];
        let longest_age_ms = [0, 6000][random.usize(..2)];
        while !self.has_ended.get() {
            pause(&mut random, longest_ms).await;
            let shard = random.choice(Vec::from_iter(self.shards())).expect("a cluster has shards");
            let below = self.revision_at(shard, self.now_ms() - random.u64(..=longest_age_ms));
            let _ = client.with_shard(shard).compact(below).await;
        }
    }
}
