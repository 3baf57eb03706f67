//! A year of an operator's actions on one archive, with real clusters and followers. The wall clocks jump from one
//! action to the next, and each read of the archive is compared with what production had at its time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use tokio::time::{Instant, sleep};

use super::bucket::Bucket;
use super::reads::{open, read};
use super::sequel::restore;
use super::states::State;
use super::{HOUR_MS, SECOND};
use crate::client::Client;
use crate::logic::kv::op::Op;
use crate::maintenance::archive::{ArchiveError, Follower, Rebuilt, Settings, Target};
use crate::maintenance::origin::Origin;
use crate::maintenance::store::Store;
use crate::maintenance::undo::{Archived, Pattern, Selection, Writer};
use crate::sim::cluster::{Cluster, ClusterOptions};
use crate::sim::{Process, simulate};

const KEY: &str = "key";
const WEEK_MS: u64 = 7 * 24 * HOUR_MS;
/// A follower needs this long to take over, to find its line, and to save a change.
const SETTLING: Duration = Duration::from_secs(12);

/// A cluster, and its follower.
struct Site {
    cluster: Cluster,
    client: Client,
    follower: Process,
}

impl Drop for Site {
    fn drop(&mut self) {
        self.follower.remove();
        self.cluster.crash_all();
    }
}

/// How often each kind of question was answered, and how often it was refused.
#[derive(Debug, Default)]
struct Tally(BTreeMap<&'static str, [u32; 2]>);

impl Tally {
    fn add(&mut self, kind: &'static str, is_answered: bool) {
        self.0.entry(kind).or_default()[usize::from(!is_answered)] += 1;
    }
}

struct Year {
    random: Rng,
    bucket: Bucket,
    store: Arc<dyn Store>,
    settings: Settings,
    /// The wall clock at an instant.
    date: (u64, Instant),
    /// The value that production had in each period. It is unknown between them, as while a write is in flight.
    truth: Vec<(u64, u64, Option<Bytes>)>,
    /// When each file was last written, and the number of writes that this includes.
    ages: (BTreeMap<String, u64>, usize),
    copy: Option<Vec<(String, Vec<u8>)>>,
    writes: u64,
    /// Whether an age rule may have deleted files of production's line.
    is_aged: bool,
}

impl Year {
    fn now_ms(&self) -> u64 {
        self.date.0 + self.date.1.elapsed().as_millis() as u64
    }

    fn set_clock(&self, cluster: &Cluster) {
        cluster.machine(cluster.nodes()[0]).set_wall_clock(Duration::from_millis(self.now_ms()));
    }

    async fn found(&mut self, name: &str) -> Site {
        let mut options = ClusterOptions::new(self.random.u64(..), 1);
        name.clone_into(&mut options.config.cluster.id);
        options.config.cluster.shards = self.random.u32(1..=2);
        let cluster = Cluster::start_unobserved(options);
        self.set_clock(&cluster);
        let client = cluster.client_with_deadline("operator", 10 * SECOND).await;
        let (store, settings) = (self.store.clone(), self.settings);
        let follower = Process::new(&cluster, 0, "the follower", async move |client| {
            let (follower, tree) = Follower::new(client, store.clone(), settings, |_| {});
            let _tree = tree.start_in(&actix_supervision::Registry::new(0));
            let end = follower.ended().await;
            assert!(matches!(end, Err(ArchiveError::Occupied { .. })), "{end:?}");
        });
        Site { cluster, client, follower }
    }

    /// Runs what changes production, and notes its value afterwards.
    async fn change(&mut self, site: &Site, work: impl Future) {
        self.end_period();
        work.await;
        let value = site.client.get(KEY).await.expect("it is read").map(|record| record.value);
        self.truth.push((self.now_ms() + 1, u64::MAX, value));
    }

    fn end_period(&mut self) {
        let now_ms = self.now_ms();
        self.truth
            .last_mut()
            .into_iter()
            .for_each(|(_, to_ms, _)| *to_ms = now_ms.saturating_sub(1).min(*to_ms));
    }

    async fn write(&mut self, site: &Site) {
        self.writes += 1;
        let value = format!("production {}", self.writes);
        self.change(site, async { site.client.put(KEY, value).await.expect("it is written") }).await;
    }

    fn rebuild(&self, target: &Target) -> Result<Rebuilt, ArchiveError> {
        read(&mut open(&self.store).choose(target)?, target)
    }

    /// Returns a time at which the value of production is known.
    fn draw_time(&mut self) -> u64 {
        let (from_ms, to_ms, _) =
            &self.truth[self.truth.len() - 1 - self.random.usize(..self.truth.len().min(6))];
        let to_ms = (*to_ms).min(self.now_ms() - 3000).max(*from_ms);
        self.random.u64(*from_ms..=to_ms)
    }

    /// Whether the follower is at work, and has all its files.
    fn is_healthy(&self, site: &Site) -> bool {
        site.follower.is_running() && !self.is_aged
    }

    fn check(&self, target: &Target, may_refuse: bool, tally: &mut Tally) {
        let rebuilt = self.rebuild(target);
        assert!(may_refuse || rebuilt.is_ok(), "{target:?}: {:?} {:?}", rebuilt.err(), self.bucket.files());
        tally.add(if *target == Target::Latest { "latest" } else { "at" }, rebuilt.is_ok());
        let Ok(rebuilt) = rebuilt else { return };
        let found = State::of(&rebuilt).records.remove(KEY.as_bytes()).map(|record| record.value);
        let unix_ms = if let Target::At(unix_ms) = target { *unix_ms } else { rebuilt.unix_ms };
        // Between two periods, both values are right.
        let place = self.truth.partition_point(|(from_ms, ..)| *from_ms <= unix_ms).saturating_sub(1);
        let periods = self.truth[place..].iter().take(if unix_ms <= self.truth[place].1 { 1 } else { 2 });
        let allowed = Vec::from_iter(periods.map(|(.., value)| value));
        assert!(
            allowed.contains(&&found),
            "{target:?} gives {found:?}, not {allowed:?}: {:?}",
            self.bucket.files()
        );
    }

    /// Makes a mistake, and takes it back with the archive after the history has lost it.
    async fn undo(&mut self, site: &Site, tally: &mut Tally) {
        let client = &site.client;
        let (.., before) = self.truth.last().cloned().expect("production has begun");
        let since_ms = self.now_ms();
        self.write(site).await;
        compact(client).await;
        sleep(3 * SECOND).await;
        let plan = async {
            let origin = Origin::of(client, &client.await_cluster().await.ok()?).await.ok()?;
            let line = open(&self.store).of_cluster(&origin, since_ms).ok()??;
            let mut selection =
                Selection { patterns: vec![Pattern::prefix(KEY.into())], ..Selection::default() };
            selection.request.since_ms = Some(since_ms);
            Archived::open(client, line).await.ok()?.plan(client, &selection, &|_| {}).await.ok()
        };
        let plan = plan.await.filter(|plan| plan.gaps.is_empty());
        assert!(plan.is_some() || !self.is_healthy(site), "undo is refused: {:?}", self.bucket.files());
        tally.add("undo", plan.is_some());
        let Some(mut plan) = plan else { return };
        let write = async {
            let mut writer = Writer::prepare(client, &mut plan).await.expect("it is allowed");
            writer.run(&mut plan, &|_| {}).await.expect("it is written");
        };
        self.change(site, write).await;
        assert_eq!(self.truth.last().expect("it was added").2, before, "{:?}", self.bucket.files());
    }

    /// Replaces production, and restores it if the archive gives a state.
    async fn replace(&mut self, site: Site, target: Option<Target>) -> Site {
        self.end_period();
        drop(site);
        self.is_aged &= self.copy.is_some();
        let site = self.found("db").await;
        let rebuilt = target.and_then(|target| self.rebuild(&target).ok());
        let fill = async {
            match &rebuilt {
                Some(rebuilt) => restore(&site.client, rebuilt).await.expect("it is restored"),
                None => drop(site.client.put(KEY, "a default").await.expect("it is written")),
            }
        };
        self.change(&site, fill).await;
        site.follower.start();
        site
    }

    /// Restores another cluster, whose follower has the settings of production.
    async fn drill(&mut self, production: &Site) {
        let Ok(rebuilt) = self.rebuild(&Target::Latest) else { return };
        // Nothing tells a drill with the same name from a real restore while the follower of production is down.
        let name = if production.follower.is_running() && self.random.bool() { "db" } else { "drill" };
        let drill = self.found(name).await;
        restore(&drill.client, &rebuilt).await.expect("it is restored");
        drill.client.put(KEY, "drill").await.expect("it is written");
        drill.follower.start();
        sleep(SETTLING).await;
    }

    fn is_of_drill(&self, file: &str) -> bool {
        let lines = open(&self.store).lines;
        let line = lines.iter().find(|line| file.starts_with(&line.name));
        line.is_some_and(|line| line.about().is_ok_and(|about| about.origin.cluster == "drill"))
    }

    fn delete(&self, is_unwanted: impl Fn(&str) -> bool) {
        let files = Vec::from_iter(self.bucket.files().into_iter().filter(|file| is_unwanted(file)));
        files.iter().for_each(|file| self.store.delete(file).expect("it is deleted"));
    }

    /// Copies the archive, or moves the follower to the last copy.
    async fn copy_or_move(&mut self, site: &Site) {
        let Some(copy) = self.copy.take() else {
            let content = |file: String| {
                let mut bytes = Vec::new();
                self.store
                    .read(&file, 0)
                    .and_then(|mut from| from.read_to_end(&mut bytes))
                    .expect("it is read");
                (file, bytes)
            };
            self.copy = Some(self.bucket.files().into_iter().map(content).collect());
            return;
        };
        site.follower.kill().await;
        self.delete(|_| true);
        for (file, bytes) in copy {
            self.store.write(&file, &mut &bytes[..], bytes.len() as u64).expect("it is written");
        }
        site.follower.restart().await;
    }

    async fn act(&mut self, mut site: Site, tally: &mut Tally) -> Site {
        match self.random.u8(..24) {
            0 => return self.replace(site, None).await,
            1 => return self.replace(site, Some(Target::Latest)).await,
            2 => {
                let target = Target::At(self.draw_time());
                site = self.replace(site, Some(target)).await;
            }
            3 | 4 => self.drill(&site).await,
            5 | 6 => self.copy_or_move(&site).await,
            7 => {
                // An age rule. The follower of the drill has died, so its line goes first.
                self.is_aged = true;
                let oldest_ms = self.now_ms() - WEEK_MS * self.random.u64(1..6);
                self.delete(|file| self.is_of_drill(file));
                self.delete(|file| self.ages.0.get(file).is_some_and(|written_ms| *written_ms < oldest_ms));
            }
            8 | 9 => site.follower.kill().await,
            10..13 if !site.follower.is_running() => site.follower.restart().await,
            13 | 14 => {
                // The operator does what a refusal advises.
                let origin =
                    Origin::of(&site.client, &site.client.await_cluster().await.expect("a map")).await;
                let own =
                    open(&self.store).of_cluster(&origin.expect("it answers"), u64::MAX).expect("it is read");
                if let Some(own) = own {
                    self.delete(|file| file.starts_with("line-") && !file.starts_with(&own.name));
                }
            }
            15 | 16 => {
                self.write(&site).await;
                compact(&site.client).await;
            }
            17..20 => self.undo(&site, tally).await,
            _ => self.write(&site).await,
        }
        site
    }

    async fn run(seed: u64, tally: &mut Tally) {
        let mut random = Rng::with_seed(seed);
        let bucket = Bucket::new(seed);
        let mut year = Year {
            settings: Settings { interval: SECOND, keep_for: random.bool().then_some(60 * SECOND) },
            random,
            store: bucket.exact(),
            bucket,
            date: (500_000 * HOUR_MS, Instant::now()),
            truth: Vec::new(),
            ages: Default::default(),
            copy: None,
            writes: 0,
            is_aged: false,
        };
        let mut site = year.found("db").await;
        year.write(&site).await;
        site.follower.start();
        for _ in 0..52 {
            sleep(SETTLING).await;
            let written = year.bucket.written();
            let now_ms = year.now_ms();
            year.ages.0.extend(written[year.ages.1..].iter().map(|file| (file.clone(), now_ms)));
            year.ages.1 = written.len();
            let may_refuse = !year.is_healthy(&site) || open(&year.store).lines.len() > 1;
            year.check(&Target::Latest, may_refuse, tally);
            year.check(&Target::At(now_ms - 2500), may_refuse, tally);
            for _ in 0..4 {
                let target = Target::At(year.draw_time());
                year.check(&target, true, tally);
            }
            year.date.0 += WEEK_MS;
            year.set_clock(&site.cluster);
            sleep(3 * SECOND).await;
            site = year.act(site, tally).await;
            assert_eq!(site.cluster.watch().violations(), []);
        }
    }
}

/// Compacts all shards up to the present.
async fn compact(client: &Client) {
    for shard in client.sharding().await.expect("a map").all() {
        let client = client.with_shard(shard);
        let revision = client.read(Op::LoadStatus).await.expect("it is read").revision;
        client.compact(revision).await.expect("it is compacted");
    }
}

#[test]
fn in_a_year_each_answer_is_a_true_state_of_production_and_a_healthy_archive_answers() {
    let mut tally = Tally::default();
    for seed in seeds::draw(6) {
        println!("seed {seed}");
        simulate(async || Year::run(seed, &mut tally).await);
    }
    println!("answered and refused: {tally:?}");
    // The operator leaves many a disaster unrepaired for weeks.
    for kind in ["at", "latest", "undo"] {
        let [answered, refused] = tally.0[kind];
        assert!(2 * answered > refused, "{tally:?}");
    }
}
