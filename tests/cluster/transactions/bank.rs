//! Transfers between accounts in 16 shards, while nodes are killed, paused and cut off, and shards move.
//!
//! Each transfer also increments a receipt whose name describes it. So the receipts of any moment say what the balances
//! must be, and whether a transfer took effect twice.
//!
//! For ten minutes:
//! `QUORATE_FAULT_SECONDS=600 cargo test --test cluster transfers_keep -- --nocapture`

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use common::Cluster;
use fastrand::Rng;
use futures_util::future::{join_all, try_join3};
use quorate::client::{NodeId, Op, Range, ShardId};
use quorate::internal::messages::admin::Chaos;
use quorate::{Client, Error};

use super::{incr, number, start, wait_until_idle};
use crate::members::quorate;
use crate::random_faults::{CONFIG, Run, clients};

const ACCOUNTS: usize = 100;
const OPENING_BALANCE: i64 = 1000;
const SHARDS: u32 = 16;
const CLIENTS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Kill,
    Pause,
    Partition,
    Move,
}

/// What the clients have seen.
#[derive(Default)]
struct Bank {
    is_closing: Cell<bool>,
    /// For each receipt, whether its transfer took effect, if the client knows.
    transfers: RefCell<BTreeMap<String, Option<bool>>>,
    acknowledged: Cell<u64>,
}

fn account(number: usize) -> String {
    format!("account/{number:03}")
}

/// Runs a command without blocking the clients.
async fn command(endpoints: &str, args: &[&str]) -> Result<String, String> {
    let (endpoints, args): (_, Vec<_>) =
        (endpoints.to_owned(), args.iter().map(ToString::to_string).collect());
    let run = move || quorate(&endpoints, &args.iter().map(String::as_str).collect::<Vec<_>>());
    tokio::task::spawn_blocking(run).await.expect("no panic")
}

/// Checks that the balances are those that the receipts lead to. Returns the receipts.
async fn audit(client: &Client) -> Vec<String> {
    let list = async |prefix| client.pages(Range::prefix(prefix)).all().await.expect("they are read");
    let (mut balances, mut receipts) = ([OPENING_BALANCE; ACCOUNTS], Vec::new());
    for record in list("receipt/").await {
        let receipt = String::from_utf8(record.key.into()).expect("UTF-8");
        assert_eq!(number(&record.value), 1, "{receipt} took effect more than once");
        let fields: Vec<i64> = receipt.split('/').skip(3).map(|field| number(field.as_bytes())).collect();
        balances[fields[0] as usize] -= fields[2];
        balances[fields[1] as usize] += fields[2];
        receipts.push(receipt);
    }
    assert_eq!(
        list("account/").await.iter().map(|record| number(&record.value)).collect::<Vec<_>>(),
        balances
    );
    receipts
}

impl Bank {
    /// Makes transfers until the end: with increments, or for an odd `id` with a closure.
    async fn transfer(&self, id: usize, client: &Client, run: &Run) {
        let mut rng = Rng::with_seed(run.seed + id as u64);
        for serial in (0..).take_while(|_: &u64| !self.is_closing.get()) {
            let (from, amount) = (rng.usize(..ACCOUNTS), rng.i64(1..100));
            let to = (from + rng.usize(1..ACCOUNTS)) % ACCOUNTS;
            let receipt = format!("receipt/{id}/{serial}/{from}/{to}/{amount}");
            let changes = &[(account(from), -amount), (account(to), amount), (receipt.clone(), 1)];
            let outcome = if id.is_multiple_of(2) {
                client.batch(changes.iter().map(|(key, by)| incr(key, *by)).collect()).await.map(drop)
            } else {
                let transfer = client.transact(async |txn| {
                    let get = |at: usize| txn.get(changes[at].0.as_str());
                    let (from, to, receipt) = try_join3(get(0), get(1), get(2)).await?;
                    for ((key, by), old) in changes.iter().zip([from, to, receipt]) {
                        txn.put(key.as_str(), (old.map_or(0, |old| number(&old)) + by).to_string());
                    }
                    Ok(())
                });
                transfer.await
            };
            let took_effect = match outcome {
                Ok(()) => Some(true),
                Err(error) if error.is_maybe() => None,
                Err(Error::Timeout { .. } | Error::Unavailable(_)) => Some(false),
                Err(error) => panic!("{receipt}: {error}"),
            };
            self.acknowledged.set(self.acknowledged.get() + u64::from(took_effect == Some(true)));
            self.transfers.borrow_mut().insert(receipt, took_effect);
            tokio::time::sleep(run.pause.mul_f64(rng.f64())).await;
        }
    }

    /// Lists the accounts until the end. Returns the numbers of listings that were checked, and that failed.
    async fn list(&self, client: &Client) -> (u64, u64) {
        let (mut checked, mut failed) = (0, 0);
        while !self.is_closing.get() || checked == 0 {
            match client.atomic().pages(Range { max_keys: 40, ..Range::prefix("account/") }).all().await {
                Ok(records) => {
                    let sum: i64 = records.iter().map(|record| number(&record.value)).sum();
                    assert_eq!((records.len(), sum), (ACCOUNTS, ACCOUNTS as i64 * OPENING_BALANCE));
                    checked += 1;
                }
                Err(Error::Timeout { .. } | Error::Unavailable(_)) => failed += 1,
                // A replica has forgotten the moment while it was out of reach.
                Err(Error::Invalid(text)) if text.contains("cannot show one moment") => failed += 1,
                Err(error) => panic!("{error}"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        (checked, failed)
    }

    /// Saves, restores and audits backups until the end. Returns the numbers of those that were, and that failed.
    async fn back_up(&self, endpoints: &str) -> (u64, u64) {
        let (other, client) = start(2, &[1], "").await;
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("all.backup");
        let (file, mut checked, mut failed) = (file.to_str().expect("UTF-8"), 0, 0);
        while !self.is_closing.get() || checked == 0 {
            let (began, acknowledged) = (Instant::now(), self.acknowledged.get());
            if let Err(error) = command(endpoints, &["backup", file]).await {
                println!("a backup has failed: {}", error.trim());
                failed += 1;
                assert!(checked > 0 || failed < 20, "no backup succeeds");
                continue;
            }
            client.delete_range(Range::default()).await.expect("they are deleted");
            command(&other.addresses[0], &["restore", file, "--timeout", "60s"])
                .await
                .expect("it is restored");
            assert!(audit(&client).await.len() as u64 >= acknowledged, "it lacks acknowledged transfers");
            checked += 1;
            // An audit keeps this thread from the other clients, so it gets only a part of the time.
            tokio::time::sleep(began.elapsed().min(Duration::from_secs(5))).await;
        }
        (checked, failed)
    }

    /// Injects one fault after the other, each kind at least once. One node is killed for good after a third of the
    /// time. Returns the number of each kind.
    async fn disturb(&self, cluster: &mut Cluster, admin: &Client, run: &Run) -> BTreeMap<Fault, u64> {
        let (mut rng, began) = (Rng::with_seed(run.seed), Instant::now());
        let (mut nodes, mut injected) = (cluster.nodes().collect::<Vec<_>>(), BTreeMap::new());
        let (endpoints, length) = (cluster.addresses.join(","), Duration::from_secs(run.seconds));
        let longest_ms = if length.is_zero() { 600 } else { 3000 };
        while injected.is_empty() || began.elapsed() < length {
            let mut faults = [Fault::Kill, Fault::Pause, Fault::Partition, Fault::Move];
            rng.shuffle(&mut faults);
            for fault in faults {
                if nodes.len() == cluster.addresses.len()
                    && !injected.is_empty()
                    && began.elapsed() >= length / 3
                {
                    let dead = nodes.swap_remove(rng.usize(..nodes.len()));
                    cluster.kill_node(dead);
                    println!("{dead} is dead for good after {:.0?}", began.elapsed());
                }
                let victim = nodes[rng.usize(..nodes.len())];
                let lasts = tokio::time::sleep(Duration::from_millis(rng.u64(200..longest_ms)));
                match fault {
                    Fault::Kill => {
                        cluster.kill_node(victim);
                        lasts.await;
                        cluster.start_node(victim);
                    }
                    Fault::Pause => {
                        assert!(cluster.signal(victim, libc::SIGSTOP), "{victim} has exited");
                        lasts.await;
                        cluster.signal(victim, libc::SIGCONT);
                    }
                    Fault::Partition => {
                        drop_packets(cluster, admin, victim, &nodes, 1000).await;
                        lasts.await;
                        drop_packets(cluster, admin, victim, &nodes, 0).await;
                    }
                    Fault::Move => {
                        let shard = ShardId(rng.u32(1..=SHARDS));
                        let map = admin.cluster_at(u64::MAX).await.expect("the cluster answers");
                        let to = if map.replicas(shard).any(|node| node == NodeId(1)) { "2" } else { "1" };
                        // The next fault hits the move.
                        let args = ["shard", "move", &shard.0.to_string(), "--to", to, "--timeout", "60s"];
                        command(&endpoints, &args).await.expect("the move begins");
                    }
                }
                *injected.entry(fault).or_default() += 1;
                let goal = self.acknowledged.get() + 20;
                cluster
                    .wait_for("more transfers", async || (self.acknowledged.get() >= goal).then_some(()))
                    .await;
            }
        }
        self.is_closing.set(true);
        injected
    }
}

/// Drops this share of the packets between a node and all others.
async fn drop_packets(cluster: &Cluster, admin: &Client, victim: NodeId, nodes: &[NodeId], permille: u16) {
    for other in nodes.iter().copied().filter(|node| *node != victim) {
        for (node, peer) in [(victim, other), (other, victim)] {
            let is_set = async || admin.chaos(node, Chaos::LinkDrop { peer, permille }).await.ok();
            cluster.wait_for("the fault of a link", is_set).await;
        }
    }
}

#[tokio::test]
async fn transfers_keep_the_sum_and_take_effect_once_under_faults() {
    let (run, bank) = (Run::from_environment(0), Bank::default());
    let (mut cluster, admin) = start(SHARDS, &[1, 1, 1, 2, 2, 2], CONFIG).await;
    let open = (0..ACCOUNTS).map(|number| Op::put(account(number), OPENING_BALANCE.to_string()));
    admin.batch(open.collect()).await.expect("the accounts are opened");
    let (clients, endpoints) = (clients(&cluster, CLIENTS, false).await, cluster.addresses.join(","));
    let began = Instant::now();
    let (_, listings, backups, faults) = tokio::join!(
        join_all(clients.iter().enumerate().map(|(id, client)| bank.transfer(id, client, &run))),
        bank.list(&clients[0]),
        bank.back_up(&endpoints),
        bank.disturb(&mut cluster, &admin, &run),
    );
    wait_until_idle(&cluster, &admin).await;
    let (receipts, transfers) = (audit(&admin).await, bank.transfers.take());
    for (receipt, took_effect) in &transfers {
        let exists = receipts.binary_search(receipt).is_ok();
        assert!(took_effect.is_none_or(|expected| exists == expected), "{receipt}: {took_effect:?}");
    }
    let count = |outcome| transfers.values().filter(|took_effect| **took_effect == outcome).count();
    println!(
        "{:.0?}, seed {}: {} transfers acknowledged, {} failed, {} unknown; {} took effect, each once\n  listings \
         (checked, failed): {listings:?}\n  restored backups (checked, failed): {backups:?}\n  faults: {faults:?}",
        began.elapsed(),
        run.seed,
        count(Some(true)),
        count(Some(false)),
        count(None),
        receipts.len()
    );
}
