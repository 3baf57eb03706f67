//! A run without faults, in which a cluster is filled up to some size, restored, and copied to other nodes. Its seed
//! chooses the sizes, their skew, an etcd port, the roles, and the limits of the nodes. The rules are:
//!
//! * A backup restores onto nodes with the same settings, at the first attempt.
//! * The check of a reshard passes exactly if the copy succeeds, and passes if the data is within all limits.
//! * The copy has the same keys, higher revisions that are still short, and the same permissions.
//! * A replaced cluster is not ready, and names its successor. It is reopened exactly if the copy is unused, and the
//!   two never accept writes at the same time.
//!
//! `site` has a cluster with its settings, and `contents` what is in it.

mod contents;
mod site;

use std::fs::File;
use std::io::{BufReader, BufWriter, Seek};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use self::contents::Contents;
use self::site::{PORT, Settings, Site};
use super::run::{Broken, Outcome, PROGRESS, RunPlan};
use super::trace::{Kind, Who};
use crate::logic::clerk_error::ClerkError;
use crate::logic::health::Unready;
use crate::logic::ids::NodeId;
use crate::maintenance::backup::reopen::Reopening;
use crate::maintenance::backup::reshard::{Copied, Reshard};
use crate::maintenance::backup::{self, BackupError, Options, PortMove, Target};
use crate::maintenance::load::temporary_file;
use crate::net::server::health::probe_health;

const RESTORES: &str = "a backup restores onto nodes with the same settings";
const HONEST_CHECK: &str = "the check of a reshard says what the copy will do";
const KNOWS_SUCCESSOR: &str = "a replaced cluster knows it";
const ONE_CLUSTER: &str = "only one of a cluster and its copy accepts writes";

/// A key that clients write to see whether a cluster is writable. It is deleted, so it needs no space.
const PROBE: &str = "probe";

struct Run {
    old: Site,
    random: fastrand::Rng,
    plan: RunPlan,
}

pub(super) async fn run(plan: &RunPlan, mut random: fastrand::Rng) -> Outcome {
    let shards = plan.shards.unwrap_or_else(|| [1, 1, 1, 2, 4, 8][random.usize(..6)]);
    let settings = Settings::draw(shards, plan.nodes, &mut random);
    let old = Site::start(plan, settings, false, random.u64(..)).await;
    let mut run = Run { old, random, plan: plan.clone() };
    let result = run.execute().await;
    run.old.cluster.watch().check(result);
    Outcome::collect(run.old.cluster.watch(), Vec::new())
}

fn failed(error: impl std::fmt::Display) -> Broken {
    (PROGRESS, format!("a request fails without faults: {error}"))
}

fn new_file() -> Result<File, Broken> {
    temporary_file(&std::env::temp_dir(), "backup").map_err(failed)
}

impl Run {
    fn note(&self, text: String) {
        self.old.cluster.watch().note(Who::World, Kind::Call, text);
    }

    async fn execute(&mut self) -> Result<(), Broken> {
        self.note(format!("the old cluster has {:?}", self.old.settings));
        let contents = Contents::create(&self.old, &mut self.random).await?;
        self.note(format!("it has {} bytes", contents.bytes()));
        self.restore(&contents).await?;
        self.reshard(&contents).await
    }

    async fn start_new(&mut self, settings: Settings) -> Site {
        Site::start(&self.plan, settings, true, self.random.u64(..)).await
    }

    async fn restore(&mut self, contents: &Contents) -> Result<(), Broken> {
        let file = new_file()?;
        let mut out = Target::File(BufWriter::new(file.try_clone().map_err(failed)?));
        backup::save_with_summary(&self.old.client, &mut out, None, &|_, _| {}).await.map_err(failed)?;
        let new = self.start_new(self.old.settings).await;
        let is_stream = self.random.u8(..4) == 0;
        let restore = async {
            let read = || (&file).rewind().map(|()| Box::new(BufReader::new(&file)));
            let read = || read().map_err(|error| BackupError::Io("read", error));
            // No client has used the old cluster since the backup.
            let options = Options { seen_revision: Some(0), ..Options::default() };
            if is_stream {
                return backup::restore_stream(&new.client, read()?, &options, &|_| {}).await;
            }
            let surveyed = backup::survey(read()?)?;
            let planned = backup::plan_restore(&new.client, read()?, &surveyed, &options).await?;
            planned.run(read()?, &|_| {}).await
        };
        restore.await.map_err(|error| (RESTORES, error.to_string()))?;
        self.note("the restore succeeds".to_owned());
        contents.compare(&self.old, &new, None).await
    }

    fn draw_port_move(&mut self) -> Option<PortMove> {
        let prefixes = [&[""][..], &["/a/"], &["/", "z/"]][self.random.usize(..3)];
        let port =
            PortMove { name: PORT.to_owned(), prefixes: prefixes.iter().map(ToString::to_string).collect() };
        (self.old.settings.has_port && self.old.settings.shards == 1).then_some(port)
    }

    fn command<'a>(&'a self, new: &'a Site, port_move: &Option<PortMove>) -> Result<Reshard<'a>, Broken> {
        Ok(Reshard {
            old: &self.old.client,
            new: &new.client,
            port_move: port_move.clone(),
            accepts_losses: true,
            file: new_file()?,
            progress: &|_, _, _| {},
        })
    }

    async fn reshard(&mut self, contents: &Contents) -> Result<(), Broken> {
        let settings = self.old.settings.draw_successor(self.plan.nodes, &mut self.random);
        let port_move = self.draw_port_move();
        self.note(format!("the new cluster has {settings:?}, and the command {port_move:?}"));
        let new = self.start_new(settings).await;
        let command = self.command(&new, &port_move)?;
        let checked = command.check().await;
        let copied = command.run().await;
        let text = |outcome: &Result<Copied, BackupError>| {
            outcome.as_ref().map_or_else(|error| format!("fails ({error})"), |_| "succeeds".to_owned())
        };
        let story = format!("the check {}, and the copy {}", text(&checked), text(&copied));
        self.note(story.clone());
        match (checked, copied) {
            (Ok(_), Ok(_)) => {}
            (Err(BackupError::Refused(_)), Err(BackupError::Refused(_))) => {
                if contents.must_fit(&new, port_move.as_ref()).await? {
                    return Err((HONEST_CHECK, format!("the data is within all limits, but {story}")));
                }
                let stopped = |error| (HONEST_CHECK, format!("after a refusal, a write fails: {error}"));
                return self.old.client.delete(PROBE).await.map(drop).map_err(stopped);
            }
            _ => return Err((HONEST_CHECK, story)),
        }
        contents.compare(&self.old, &new, port_move.as_ref()).await?;
        self.check_replaced().await?;
        if !matches!(command.run().await, Ok(Copied { was_complete: true, .. })) {
            return Err((HONEST_CHECK, "a repetition does not report the finished copy".to_owned()));
        }
        if port_move.is_some() && self.command(&new, &None)?.run().await.is_ok() {
            return Err((HONEST_CHECK, "a repetition with other options succeeds".to_owned()));
        }
        drop(command);
        if self.give_up(&new).await? && self.random.u8(..3) == 0 {
            self.copy_while_giving_up(&new, &port_move).await?;
        }
        Ok(())
    }

    async fn check_replaced(&self) -> Result<(), Broken> {
        let client = &self.old.client;
        for answer in [client.get(PROBE).await.map(drop), client.delete(PROBE).await.map(drop)] {
            if !matches!(answer, Err(ClerkError::Invalid(_))) {
                return Err((KNOWS_SUCCESSOR, format!("a client of the old cluster gets {answer:?}")));
            }
        }
        if client.set_read_only(false).await.is_ok() {
            return Err((KNOWS_SUCCESSOR, "the switch of the old cluster can be turned off".to_owned()));
        }
        let router = self.old.cluster.router(NodeId(1)).ok_or_else(|| failed("n1 is down"))?;
        match probe_health(&router, None).await.ready(NodeId(1)) {
            Err(Unready::Replaced) => Ok(()),
            ready => Err((KNOWS_SUCCESSOR, format!("the readiness of n1 is {ready:?}"))),
        }
    }

    async fn reopen(&self, new: &Site) -> Result<(), BackupError> {
        Reopening::begin(&self.old.client).await?.instead_of(&new.client).await
    }

    fn draw_pause(&mut self) -> Duration {
        let longest_ms = [5, 20, 100][self.random.usize(..3)];
        Duration::from_millis(self.random.u64(..longest_ms))
    }

    /// Reopens the old cluster, while a client may begin to use the new one. Returns whether that has succeeded.
    async fn give_up(&mut self, new: &Site) -> Result<bool, Broken> {
        // Many writes arrive while the copy is being stopped, which takes only a few round trips.
        let writes_after = (self.random.u8(..3) > 0).then(|| self.draw_pause());
        let begins_after = self.draw_pause();
        let killed_after = self.random.bool().then(|| self.draw_pause());
        let write = async {
            sleep(writes_after?).await;
            Some(new.client.with_deadline(Duration::from_secs(1)).delete(PROBE).await)
        };
        let reopen = async {
            sleep(begins_after).await;
            if let Some(time) = killed_after {
                let _ = timeout(time, self.reopen(new)).await;
            }
            self.reopen(new).await
        };
        let (written, reopened) = tokio::join!(biased; write, reopen);
        self.note(format!("a write to the new cluster gives {written:?}, and the reopening {reopened:?}"));
        match (&written, &reopened) {
            (Some(Ok(_)), Ok(())) => Err((ONE_CLUSTER, "a copy that was used has been given up".to_owned())),
            (_, Ok(())) => {
                self.old.client.delete(PROBE).await.map_err(failed)?;
                let is_closed = new.client.load_statuses().await.map_err(failed)?.iter().all(|it| it.closed);
                if is_closed { Ok(true) } else { Err((ONE_CLUSTER, "the copy is still open".to_owned())) }
            }
            (Some(_), Err(BackupError::Refused(_))) => self.check_replaced().await.map(|()| false),
            (_, Err(error)) => Err((KNOWS_SUCCESSOR, format!("an unused copy cannot be given up: {error}"))),
        }
    }

    /// Copies into the same cluster again, while another operator reopens the old one.
    async fn copy_while_giving_up(&mut self, new: &Site, port_move: &Option<PortMove>) -> Result<(), Broken> {
        let pause = self.draw_pause() * 4;
        let command = self.command(new, port_move)?;
        let reopen = async {
            sleep(pause).await;
            self.reopen(new).await
        };
        let (copied, reopened) = tokio::join!(biased; command.run(), reopen);
        self.note(format!("the next copy succeeds: {}; the reopening: {}", copied.is_ok(), reopened.is_ok()));
        let is_writable = async |site: &Site| {
            let statuses = site.client.load_statuses().await.map_err(failed)?;
            Ok::<_, Broken>(statuses.iter().any(|status| !status.closed && !status.read_only))
        };
        if is_writable(&self.old).await? && is_writable(new).await? {
            return Err((ONE_CLUSTER, "both clusters have writable shards".to_owned()));
        }
        Ok(())
    }
}
