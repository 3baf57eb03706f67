//! Runs a year of backups, four a day.

use super::*;

const BACKUPS: usize = 4 * 365;
const MAX_DATA: u64 = 1 << 20;

/// The kind of keys that make up a cluster's data.
#[derive(Clone, Copy, PartialEq)]
enum Store {
    Permanent,
    Expiring,
    /// Permanent keys, among many more that belong to leases.
    AmongLeases,
    /// A queue, whose size jumps between any two backups.
    Queue,
}

/// A loss of data, and the backups from before it, at least one of which must be kept.
struct Loss {
    data: u64,
    backups: Vec<String>,
    /// The largest number of data keys since the loss.
    refill: u64,
}

struct Year {
    world: World,
    random: fastrand::Rng,
    keep: usize,
    store: Store,
    data: u64,
    /// The name and the data of each backup of the present cluster.
    taken: Vec<(String, u64)>,
    losses: Vec<Loss>,
    /// The backups that earlier clusters have left.
    left: Vec<Entry>,
    /// The backups that were ever spared, and still exist.
    once_spared: BTreeSet<String>,
}

impl Year {
    fn new(seed: u64) -> Year {
        let mut random = fastrand::Rng::with_seed(seed);
        let keep = [1, 2, 3, 28][random.usize(..4)];
        let (taken, losses, left, once_spared) = Default::default();
        let store = Store::Permanent;
        Year { world: World::new(), random, keep, store, data: 0, taken, losses, left, once_spared }
    }

    fn found(&mut self) {
        self.world.found();
        self.store =
            [Store::Permanent, Store::Expiring, Store::AmongLeases, Store::Queue][self.random.usize(..4)];
        self.left = self.world.entries.clone();
        self.taken.clear();
        self.losses.clear();
        self.back_up(1000);
    }

    fn back_up(&mut self, data: u64) {
        self.data = data.min(MAX_DATA);
        let data = self.data;
        if self.store == Store::Queue {
            self.world.set_keys(0);
        }
        self.world.set_keys(if self.store == Store::Expiring { 0 } else { data });
        self.world.totals.keys = data + if self.store == Store::AmongLeases { MAX_DATA } else { 0 };
        self.world.back_up(self.keep);

        // A loss is forgotten only for a later one that is more than half as large.
        self.losses.retain(|loss| loss.refill <= loss.data / 2 || data > loss.refill / 2);
        self.losses.iter_mut().for_each(|loss| loss.refill = loss.refill.max(data));
        if let Some((name, before)) =
            self.taken.last().filter(|(_, before)| *before > 0 && data <= before / 2)
        {
            self.losses.push(Loss { data: *before, backups: vec![name.clone()], refill: data });
        }
        self.taken.push((self.world.entries.last().expect("it stays").name.clone(), data));
        self.check();
    }

    /// Loses at least half of the data, in steps that each lose less than half between two backups.
    fn lose_slowly(&mut self) {
        let before = self.data;
        let percent = self.random.u64(55..98);
        let mut steps = 0;
        while self.data > before / 2 {
            self.back_up(self.data * percent / 100);
            steps += 1;
        }
        // If few backups are kept, the backup from before the loss is deleted before the loss counts as a fall.
        let least = if steps <= self.keep { before } else { before / 2 + 1 };
        let backups = self.taken.iter().filter(|(_, data)| *data >= least).map(|(name, _)| name.clone());
        self.losses.push(Loss { data: before, backups: backups.collect(), refill: self.data });
        self.check();
    }

    fn back_up_from_a_lagging_replica(&mut self) {
        self.world.taking.is_stale = true;
        self.world.totals.revisions[0] -= 1;
        self.world.back_up(self.keep);
        self.world.taking.is_stale = false;
        self.world.totals.revisions[0] += 1;
        self.check();
    }

    fn check(&mut self) {
        let entries = &self.world.entries;
        let exists = |name: &String| entries.iter().any(|entry| entry.name == *name);
        assert!(entries.starts_with(&self.left), "a cluster deletes only its own backups");
        assert!(self.taken.iter().rev().take(self.keep).all(|(name, _)| exists(name)));
        let own = &entries[self.left.len()..];
        let (newest, _) = self.taken.last().expect("there is a backup");
        assert_eq!(candidates(own).last().map(|entry| &entry.name), Some(newest));
        let history = history_of(own, newest);
        assert_eq!(history.len(), own.len(), "the cluster recognizes all its backups");

        let (falls, _) = falls::find(&history);
        let spared: Vec<_> = falls.iter().flat_map(Fall::spared).map(|entry| &entry.name).collect();
        for loss in &self.losses {
            assert!(
                loss.backups.iter().any(exists),
                "the backup before the loss of {} keys is gone",
                loss.data
            );
            assert!(loss.backups.iter().any(|name| spared.contains(&name)), "it is named");
        }
        // Only one count varies, or both are equal, so each fall has at least twice the data of the next.
        assert!(falls.len() <= MAX_DATA.ilog2() as usize + 1);
        let stale = own.iter().filter(|entry| entry.is_behind()).count().min(1);
        assert!(own.len() <= self.keep + stale + spared.len(), "{} backups pile up", own.len());

        for name in self.once_spared.iter().filter(|name| !exists(name)) {
            assert!(self.world.announced.contains(name), "an earlier run has announced the end of {name}");
            assert!(self.world.released.contains(name), "{name} is not deleted in silence");
        }
        self.once_spared.retain(exists);
        self.once_spared.extend(spared.into_iter().cloned());
    }
}

#[test]
fn the_backup_before_a_loss_survives_and_nothing_piles_up() {
    for seed in 0..24 {
        println!("seed {seed}");
        let mut year = Year::new(seed);
        year.found();
        while year.world.truth.len() < BACKUPS {
            let data = year.data;
            let next = match year.random.u32(..400) {
                0 => {
                    year.found();
                    continue;
                }
                1..5 if data > 0 => {
                    year.lose_slowly();
                    continue;
                }
                5..15 => {
                    year.back_up_from_a_lagging_replica();
                    continue;
                }
                15..20 => {
                    (0..3).for_each(|_| year.world.replace_node());
                    data
                }
                20..24 => year.random.u64(..4).min(data),
                24..32 => data / year.random.u64(2..10),
                // Programs write their keys again, or the operator restores them.
                32..44 => data + (MAX_DATA >> year.random.u32(..20)),
                _ if year.store == Store::Queue => year.random.u64(..MAX_DATA) >> year.random.u32(..22),
                _ => data * year.random.u64(97..104) / 100,
            };
            year.back_up(next);
        }
    }
}
