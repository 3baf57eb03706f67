//! The default faults find planted bugs in a service, and none in the correct one.

use std::collections::BTreeSet;
use std::future::pending;

use actix::{Actor, Context, Handler, Message, ResponseFuture};
use actix_supervision::{Child, Tree};
use futures_util::future::join_all;
use quorate::remote::{Bridge, BridgeOptions, RemoteMessage};
use quorate::sim::{Simulation, TestCluster};
use quorate::{Client, Error};
use serde::{Deserialize, Serialize};

use super::{assert_has, pause, report_of};

const CUSTOMERS: u8 = 2;
const DEPOSITS: u8 = 10;

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    NoFence,
    RetryCountsTwice,
    ReplyBeforeSave,
}

#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "bool")]
struct Deposit(u8);

impl RemoteMessage for Deposit {
    const NAME: &str = "deposit";
}

/// Keeps a ledger with a byte for each deposit. A lock protects it from the other banks.
#[derive(Clone)]
struct Bank {
    client: Client,
    bug: Option<Bug>,
}

impl Bank {
    async fn save(self, id: u8) -> Result<(), Error> {
        let guard = self.client.lock("ledger-lock").acquire().await?;
        let mut ledger = ledger(&self.client).await?;
        if !ledger.contains(&id) || self.bug == Some(Bug::RetryCountsTwice) {
            ledger.push(id);
        }
        let writer =
            if self.bug == Some(Bug::NoFence) { self.client } else { self.client.fenced(guard.fence()) };
        writer.put("ledger", ledger).await.map(drop)
    }
}

async fn ledger(client: &Client) -> Result<Vec<u8>, Error> {
    Ok(client.get("ledger").await?.map(|record| record.value.to_vec()).unwrap_or_default())
}

impl Actor for Bank {
    type Context = Context<Self>;
}

impl Handler<Deposit> for Bank {
    type Result = ResponseFuture<bool>;

    fn handle(&mut self, Deposit(id): Deposit, _: &mut Context<Self>) -> Self::Result {
        let save = self.clone().save(id);
        if self.bug == Some(Bug::ReplyBeforeSave) {
            actix::spawn(save);
            return Box::pin(async { true });
        }
        Box::pin(async { save.await.is_ok() })
    }
}

async fn serve(bank: Bank) -> Result<(), Box<dyn std::error::Error>> {
    let bridge = Bridge::bind(&bank.client, BridgeOptions::default()).await?;
    let bank = Child::new("bank", move |_| bank.clone());
    let exposed = bridge.expose("bank", &bank.address()).accept::<Deposit>();
    let app = Tree::new("app").child(bridge.child()).child(bank).child(exposed).start().await?;
    Ok(app.run_until(pending::<()>()).await?)
}

async fn each_deposit_counts_once(cluster: TestCluster, bug: Option<Bug>) {
    for name in ["bank-1", "bank-2"] {
        cluster.process(name, async move |client| serve(Bank { client, bug }).await);
    }
    let client = cluster.client().await;
    let bridge = Bridge::bind(&client, BridgeOptions::default()).await.unwrap();
    Tree::new("customers").child(bridge.child()).start().await.unwrap();
    let bank = bridge.remote::<Deposit>("bank").balanced();
    let pay = async |customer: u8| {
        for id in customer * DEPOSITS..(customer + 1) * DEPOSITS {
            while bank.ask(Deposit(id)).await != Ok(true) {
                pause(100).await;
            }
        }
    };
    cluster.with_faults(join_all((0..CUSTOMERS).map(pay))).await;
    let ledger = ledger(&client).await.unwrap();
    let distinct: BTreeSet<u8> = ledger.iter().copied().collect();
    assert!(distinct.len() == ledger.len(), "a deposit counts twice: {ledger:?}");
    assert!(distinct.len() == usize::from(CUSTOMERS * DEPOSITS), "a deposit is lost: {ledger:?}");
}

fn assert_is_found(bug: Bug, symptom: &str) {
    let report =
        report_of(Simulation::new(), async |cluster| each_deposit_counts_once(cluster, Some(bug)).await);
    assert_has(&report, &[symptom, "Timeline:", "A second run failed in the same way"]);
}

#[test]
fn a_write_under_a_lock_without_its_fence_is_found() {
    assert_is_found(Bug::NoFence, "a deposit is lost");
}

#[test]
fn a_retry_that_counts_twice_is_found() {
    assert_is_found(Bug::RetryCountsTwice, "a deposit counts twice");
}

#[test]
fn a_reply_before_the_save_is_found() {
    assert_is_found(Bug::ReplyBeforeSave, "a deposit is lost");
}

#[test]
fn the_correct_service_passes() {
    Simulation::new()
        .strict()
        .seeds(seeds::draw(10))
        .run(async |cluster| each_deposit_counts_once(cluster, None).await);
}

#[test]
fn the_correct_service_passes_with_several_shards() {
    let simulation = Simulation::new().strict().seeds(seeds::draw(2)).nodes(5).shards(3);
    simulation.run(async |cluster| each_deposit_counts_once(cluster, None).await);
}
