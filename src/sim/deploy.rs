//! A deploy of a service with remote actors, after the faults of the `remote` scenario. Without faults, stricter rules
//! hold:
//!
//! * A balanced handle avoids a provider that fails quickly.
//! * A name with `max_unfinished` answers within one deadline after an overload.
//! * An overloaded actor keeps answering in time, however its callers give up, and refuses no patient ask.
//! * A name and a singleton answer while their processes wait for slow children to stop.

use std::time::Duration;

use actix_supervision::{Registry, Tree, TreeRef};
use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep, timeout};

use super::handlers::{CONNECTIONS, Database, FAILS, KINDS, OUTDATED, Query, slow_sibling};
use super::run::Broken;
use crate::client::Client;
use crate::remote::{Bridge, BridgeOptions, Remote};

const NAME: &str = "service";
const SINGLETON: &str = "only";
const SECOND: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(200);
/// The time that the last child of a provider takes to stop. It exceeds the deadline of an ask.
const SLOW_STOP: Duration = Duration::from_secs(14);

pub(super) async fn run(client: Client, mut random: fastrand::Rng) -> Result<(), Broken> {
    let mut providers = Vec::new();
    for _ in 0..random.usize(1..=2) {
        let (bridge, tree) = process(&client).await;
        let limit = Some(random.usize(1..=CONNECTIONS));
        let [actor, exposed] = Database::default().children(&bridge, NAME, random.u8(..KINDS), limit);
        let singleton = bridge.singleton(SINGLETON, |_| Database::default()).accept::<Query>();
        providers
            .push(start(tree.child(actor).child(exposed).child(singleton).child(slow_sibling(SLOW_STOP))));
    }
    let (bridge, tree) = process(&client).await;
    let [actor, exposed] = Database::default().children(&bridge, NAME, random.u8(FAILS..=OUTDATED), None);
    let faulty = start(tree.child(actor).child(exposed));

    let (caller, tree) = process(&client).await;
    let _caller = start(tree);
    let balanced = caller.remote::<Query>(NAME).balanced();
    let _connects = balanced.monitor();
    while caller.status().connections <= providers.len() {
        sleep(PAUSE).await;
    }
    check_balance(&balanced).await?;
    faulty.shutdown().await;

    let handles = [caller.remote(NAME), caller.remote(SINGLETON), balanced];
    for handle in &handles {
        while handle.ask(Query(0)).await.is_err() {
            sleep(PAUSE).await;
        }
    }
    check_recovery(&handles[0]).await?;
    check_shedding(&handles[0], random.bool()).await?;
    let stops = providers.iter().map(|tree| {
        let delay = SECOND * random.u32(..3);
        async move {
            sleep(delay).await;
            tree.shutdown().await;
        }
    });
    join(join_all(stops), check_answers(&handles)).await.1
}

async fn process(client: &Client) -> (Bridge, Tree) {
    // The operator may still be repairing the cluster, which must not end a lease.
    let options = BridgeOptions { ttl: 60 * SECOND, ..BridgeOptions::default() };
    let bridge = Bridge::bind(client, options).await.expect("the bridge has a free port");
    let tree = Tree::new("app").on_give_up(|_| {}).child(bridge.child());
    (bridge, tree)
}

fn start(tree: Tree) -> TreeRef {
    tree.start_in(&Registry::new(0))
}

async fn check_balance(balanced: &Remote<Query>) -> Result<(), Broken> {
    let callers = (0..4).map(async |_| {
        let mut failures = 0;
        for _ in 0..25 {
            failures += usize::from(balanced.ask(Query(20)).await.is_err());
        }
        failures
    });
    let failures: usize = join_all(callers).await.into_iter().sum();
    if failures > 10 {
        return Err(("a failing provider is avoided", format!("{failures} of 100 asks have failed")));
    }
    Ok(())
}

async fn check_recovery(remote: &Remote<Query>) -> Result<(), Broken> {
    let remote = remote.with_deadline(2 * SECOND);
    join_all((0..200).map(|_| remote.ask(Query(500)))).await;
    remote.ask(Query(0)).await.map_err(|error| ("an actor recovers from overload", error.to_string()))
}

/// Checks load shedding, by sending more asks than any provider can answer (5 to 50 a second).
async fn check_shedding(remote: &Remote<Query>, has_deadline: bool) -> Result<(), Broken> {
    const RULE: &str = "overload is shed";
    const PER_SECOND: u32 = 60;
    let hasty = if has_deadline { remote.with_deadline(SECOND) } else { remote.clone() };
    let asks = (0..6 * PER_SECOND).map(async |number| {
        sleep(SECOND * number / PER_SECOND).await;
        timeout(SECOND, hasty.ask(Query(200))).await == Ok(Ok(()))
    });
    let patient = async {
        sleep(3 * SECOND).await;
        remote.with_deadline(None).ask(Query(0)).await
    };
    let (answers, patient) = join(join_all(asks), patient).await;
    patient.map_err(|error| (RULE, format!("a patient ask has failed: {error}")))?;
    match answers[3 * PER_SECOND as usize..].iter().filter(|is_answered| **is_answered).count() {
        answered @ ..12 => Err((RULE, format!("only {answered} asks were answered in time in 3 s"))),
        _ => Ok(()),
    }
}

async fn check_answers(handles: &[Remote<Query>]) -> Result<(), Broken> {
    let end = Instant::now() + SLOW_STOP - 2 * SECOND;
    while Instant::now() < end {
        for handle in handles {
            let outcome = handle.ask(Query(0)).await;
            outcome
                .map_err(|error| ("a name answers until its turn to stop", format!("{handle:?}: {error}")))?;
        }
        sleep(PAUSE).await;
    }
    Ok(())
}
