//! A small service with a bug, the simulation that finds it, and the fix: `docs/testing.md`.
//!
//! ```sh
//! cargo run --profile test --example bank             # fails: a deposit is counted twice
//! cargo run --profile test --example bank -- fixed    # passes 100 seeds
//! ```

use std::future::pending;
use std::time::Duration;

use actix::{Actor, Context, Handler, Message, ResponseFuture};
use actix_supervision::Tree;
use quorate::Client;
use quorate::client::{Compare, Op, Txn};
use quorate::remote::{Bridge, BridgeOptions, RemoteMessage};
use quorate::sim::{Simulation, TestCluster};
use serde::{Deserialize, Serialize};

type Error = Box<dyn std::error::Error>;

/// Adds one coin to the balance. The reply says whether the deposit is saved.
#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "bool")]
struct Deposit {
    id: u64,
}

impl RemoteMessage for Deposit {
    const NAME: &str = "bank.deposit";
}

struct Bank {
    client: Client,
    is_fixed: bool,
}

impl Actor for Bank {
    type Context = Context<Self>;
}

impl Handler<Deposit> for Bank {
    type Result = ResponseFuture<bool>;

    fn handle(&mut self, deposit: Deposit, _: &mut Context<Self>) -> Self::Result {
        let client = self.client.clone();
        if self.is_fixed {
            Box::pin(async move { save_once(&client, deposit).await.is_ok() })
        } else {
            Box::pin(async move { save(&client, deposit).await.is_ok() })
        }
    }
}

async fn save(client: &Client, deposit: Deposit) -> Result<(), quorate::Error> {
    tracing::info!(id = deposit.id, "saving a deposit");
    client.incr("balance", 1).await.map(drop)
}

async fn save_once(client: &Client, deposit: Deposit) -> Result<(), quorate::Error> {
    let receipt = format!("receipts/{}", deposit.id);
    let once = Txn {
        compare: vec![Compare::version(receipt.clone(), 0)],
        then: vec![Op::put(receipt, ""), Op::Incr { key: "balance".into(), by: 1 }],
        or_else: vec![],
    };
    client.txn(once).await.map(drop)
}

/// The `main` of the service. In production, the client comes from `Client::connect`.
async fn serve(client: Client, is_fixed: bool) -> Result<(), Error> {
    let bridge = Bridge::bind(&client, BridgeOptions::default()).await?;
    let bank = bridge.singleton("bank", move |fence| Bank { client: client.fenced(fence), is_fixed });
    let app = Tree::new("app").child(bridge.child()).child(bank.accept::<Deposit>()).start().await?;
    Ok(app.run_until(pending::<()>()).await?)
}

/// Makes deposits, and repeats each until the bank confirms it.
async fn pay(client: Client, deposits: u64) -> Result<(), Error> {
    let bridge = Bridge::bind(&client, BridgeOptions::default()).await?;
    Tree::new("customer").child(bridge.child()).start().await?;
    let bank = bridge.remote::<Deposit>("bank");
    for id in 0..deposits {
        while bank.ask(Deposit { id }).await != Ok(true) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}

async fn each_deposit_counts_once(cluster: TestCluster, is_fixed: bool) {
    for name in ["bank-1", "bank-2"] {
        cluster.process(name, async move |client| serve(client, is_fixed).await);
    }
    let client = cluster.client().await;
    cluster.with_faults(pay(client.clone(), 20)).await.unwrap();
    let balance = client.incr("balance", 0).await.unwrap();
    assert!(balance == 20, "20 deposits have left a balance of {balance}");
}

fn main() {
    let is_fixed = std::env::args().nth(1).is_some_and(|word| word == "fixed");
    Simulation::new().strict().run(async |cluster| each_deposit_counts_once(cluster, is_fixed).await);
    println!("no seed has failed");
}
