//! The follower processes, which write the archive, and the faults injected into them.

use std::sync::Arc;

use actix_supervision::{Registry, RestartPolicy};
use fastrand::Rng;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::bucket::{Connection, Trouble};
use super::{Run, SECOND, pause};
use crate::client::Client;
use crate::maintenance::archive::{Event, Follower, Settings};
use crate::maintenance::store::Store;
use crate::sim::clocks::draw_error;
use crate::sim::program::Process;
use crate::sim::run::PROGRESS;
use crate::sim::stop::stop_requested;
use crate::sim::trace::{Kind, Who};
use crate::sim::watch::Watch;

pub(super) struct Followers(Vec<(Process, Arc<Connection>)>);

/// Does what `quorate backup --follow` does.
pub(super) async fn follow(
    client: Client,
    store: Arc<dyn Store>,
    settings: Settings,
    watch: Watch,
    who: Who,
) {
    let timeline = watch.clone();
    let report = move |event: Event| timeline.note(who, Kind::Call, format!("{event:?}"));
    let (follower, tree) = Follower::new(client, store, settings, report);
    let tree = tree.policy(RestartPolicy::intensity(u32::MAX, SECOND)).on_give_up(|_| {});
    let _tree = tree.start_in(&Registry::new(0));
    let end = tokio::select! {
        biased;
        end = follower.ended() => end,
        () = stop_requested() => {
            follower.stop();
            follower.ended().await
        }
    };
    if let Err(error) = end {
        watch.violation(PROGRESS, format!("a follower gives up: {error}"));
    }
}

impl Followers {
    pub(super) fn new(run: &Run, count: usize, random: &mut Rng) -> Followers {
        let new = |number: usize| {
            let connection = run.bucket.connect();
            let store = connection.clone();
            let settings = run.settings;
            let watch = run.cluster.watch().clone();
            let deadline = SECOND * [3, 10][random.usize(..2)];
            let who = Who::Client(number as u32 + 1);
            let process = Process::new(&run.cluster, number, "the follower", async move |client| {
                follow(client.with_deadline(deadline), store.clone(), settings, watch.clone(), who).await;
            });
            (process, connection)
        };
        Followers((0..count).map(new).collect())
    }

    pub(super) fn processes(&self) -> impl Iterator<Item = &Process> {
        self.0.iter().map(|(process, _)| process)
    }

    pub(super) fn start(&self) {
        self.processes().for_each(Process::start);
    }

    pub(super) fn remove(&self) {
        self.processes().for_each(Process::remove);
    }

    /// Injects a sequence of faults into each follower, until the run has ended.
    pub(super) async fn disturb(&self, run: &Run, mut random: Rng) {
        let longest_ms = [1500, 5000, 15_000][random.usize(..3)];
        let each = self.0.iter().map(|(process, connection)| {
            let mut random = random.fork();
            async move {
                // Often inject the first fault early: a line is most fragile before its first base.
                let mut next_ms = if random.bool() { 200 } else { longest_ms };
                loop {
                    pause(&mut random, std::mem::replace(&mut next_ms, longest_ms)).await;
                    if run.is_calm || run.has_ended.get() {
                        return;
                    }
                    inject(run, process, connection, &mut random).await;
                }
            }
        });
        join_all(each).await;
    }
}

/// Injects one fault, and heals it.
async fn inject(run: &Run, process: &Process, connection: &Connection, random: &mut Rng) {
    // The longest faults outlast a takeover by another follower, and the retention period of some runs.
    let longest_ms = [300, 4000, 14_000][random.usize(..3)];
    let requests = random.u32(..12);
    let kind = random.u8(..14);
    let trouble = match kind {
        0 | 1 => Some(Trouble::Outage(requests)),
        2 | 3 => Some(Trouble::Held(requests)),
        4 => Some(Trouble::LostReplies),
        5 => Some(Trouble::Slow),
        _ => None,
    };
    if let Some(trouble) = trouble {
        run.cluster.watch().fault(process.who(), format!("its store has trouble: {trouble:?}"));
        connection.set_trouble(Some(trouble));
    }
    if kind < 4 {
        let interrupted = async {
            while !connection.is_interrupted() {
                sleep(SECOND / 50).await;
            }
        };
        let _ = timeout(4 * SECOND, interrupted).await;
    }
    match kind {
        0 | 6 => process.kill().await,
        2 | 7 | 8 => process.pause().await,
        9 => process.cut_off().await,
        10 => process.lose_replies().await,
        11 => process.request_stop().await,
        12 => {
            if let Some(actor) = random.choice(process.actors()) {
                process.crash_actor(&actor).await;
            }
        }
        13 => process.skew_clock(draw_error(random).abs() * 10_000_000).await,
        _ => {}
    }
    pause(random, longest_ms).await;
    if trouble.is_some() {
        run.cluster.watch().note(process.who(), Kind::Heal, "its store works again".to_owned());
        connection.set_trouble(None);
    }
    match kind {
        0 | 6 | 11 => process.restart().await,
        2 | 7 | 8 => process.resume().await,
        9 | 10 => process.reconnect().await,
        _ => {}
    }
}
