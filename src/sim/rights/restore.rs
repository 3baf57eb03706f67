//! Begins a run with a restore: a backup that has logins on is loaded into a cluster that has started closed, while
//! strangers wait for its keys.

use std::cell::RefCell;
use std::io::{self, Write};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join_all, join3};
use tokio::time::{Instant, sleep};

use super::callers::{Caller, Wish, wishes};
use super::history::{History, RESTORED};
use super::model::{Credential, Request};
use super::{RECOVERY, Shared, Signal, operator, outages};
use crate::logic::access::Token;
use crate::logic::clerk_error::ClerkError;
use crate::maintenance::backup::{self, BackupError, Target};
use crate::sim::cluster::ClusterOptions;
use crate::sim::run::{Broken, LIVENESS};
use crate::sim::trace::{Kind, Who};

/// The maximum number of calls of a stranger. An outage can make a restore long.
const MAX_CALLS: usize = 16;

/// A backup, with what the model knows of it.
pub(super) struct Backup {
    bytes: Vec<u8>,
    history: History,
    credentials: Vec<Credential>,
}

/// A file in memory; clones refer to the same one.
#[derive(Clone, Default)]
struct File(Rc<RefCell<Vec<u8>>>);

impl Write for File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Backup {
    /// Takes the backup of a new cluster with one node, and otherwise these options.
    pub(super) async fn take(options: &ClusterOptions) -> Result<Backup, Broken> {
        let options =
            ClusterOptions { config: options.config.clone(), ..ClusterOptions::new(!options.seed, 1) };
        let source = Shared::start(options, Vec::new(), false);
        source.cluster.wait_for_leader(RECOVERY).await.map_err(|what| (LIVENESS, what))?;
        operator::set_up(&source, true).await?;
        let client = operator::client(&source).await;
        operator::publish_as(&source, &client, RESTORED).await;
        let file = File::default();
        let mut out = Target::Stream(Box::new(file.clone()));
        let saved = backup::save_with_summary(&client, &mut out, None, &|_, _| {}).await;
        source.cluster.crash_all();
        saved.map_err(|error| (LIVENESS, format!("a backup fails without faults: {error}")))?;
        let history = source.history.borrow().restored();
        Ok(Backup { bytes: file.0.take(), history, credentials: source.credentials.take() })
    }

    pub(super) async fn restore(self, shared: &Rc<Shared>, clients: u32) -> Result<(), Broken> {
        let cluster = &shared.cluster;
        shared.history.replace(self.history);
        shared.credentials.replace(self.credentials);
        // Slow disks leave time for calls between two steps.
        let step_ms = shared.choose(&[10, 60]);
        let set_latency = |ms| {
            for node in cluster.nodes() {
                cluster.machine(node).latency.set_max(Duration::from_millis(ms));
            }
        };
        set_latency(step_ms);
        let restored = Signal::default();
        let victim = shared.choose(&cluster.nodes());
        let mut unwanted: Vec<Wish> = wishes(shared);
        unwanted.retain(|(credential, request)| credential.is_none() && *request != Request::AddUser);
        let wait_for_keys = async |number| {
            for _ in (0..MAX_CALLS).take_while(|_| !restored.initialized()) {
                let (mut caller, request) = Caller::draw(shared, number, &unwanted, victim);
                let _ = caller.call(request, shared.time(&[4 * step_ms, 20 * step_ms])).await;
                sleep(shared.time(&[step_ms])).await;
            }
        };
        let outage = async {
            sleep(shared.time(&[10 * step_ms])).await;
            if shared.chance(0.5) {
                outages::inject(shared.clone(), victim, restored.clone()).await;
            }
        };
        let restore = async {
            let outcome = load(shared, &self.bytes).await;
            set_latency(2);
            restored.set(()).expect("a run has one restore");
            outcome
        };
        join3(restore, outage, join_all((1..=clients).map(wait_for_keys))).await.0
    }
}

/// Repeats the restore until it is complete.
async fn load(shared: &Shared, bytes: &[u8]) -> Result<(), Broken> {
    let cluster = &shared.cluster;
    let began = Instant::now();
    let controller = outages::controller(cluster);
    // A new cluster knows no token. An attempt that has turned logins on leaves the next one in need of it.
    let mut has_token = shared.chance(0.5);
    let mut is_repeated = false;
    loop {
        let token = if has_token { operator::token() } else { Token::default() };
        let client = cluster.start_client("operator", |options| options.token = token).await;
        match backup::restore(&client, bytes, &|_| {}).await {
            Ok(_) => break,
            // The last attempt has opened all shards, and has only missed the answer.
            Err(BackupError::Refused(_)) if is_repeated => break,
            Err(error) if began.elapsed() > RECOVERY => {
                return Err((LIVENESS, format!("a restore still fails: {error}")));
            }
            Err(error) => {
                has_token ^= matches!(error, BackupError::Cluster(ClerkError::PermissionDenied(_)));
                cluster.watch().note(Who::World, Kind::Failed, format!("restore: {error}"));
            }
        }
        is_repeated = true;
        sleep(Duration::from_millis(300)).await;
    }
    let informed = shared.outages.connected(cluster, controller, began);
    let mut history = shared.history.borrow_mut();
    history.is_restoring = false;
    informed.iter().for_each(|node| history.inform(*node));
    cluster.watch().note(Who::World, Kind::Call, format!("restore: epoch {RESTORED}, known to {informed:?}"));
    Ok(())
}
