//! Moves money between accounts in any shards, with several tasks at once. The total never changes.
//!
//! ```sh
//! cargo run --profile quick --example transfers -- 127.0.0.1:7101
//! ```

use quorate::client::{Range, Transaction};
use quorate::{Client, ClientOptions};
use tokio::task::JoinSet;

type Error = Box<dyn std::error::Error + Send + Sync>;

const PREFIX: &str = "examples/transfers/";
const ACCOUNTS: [&str; 5] = ["ann", "bob", "carol", "dave", "eve"];
const OPENING_BALANCE: u64 = 100;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = Client::connect(ClientOptions::new(std::env::args().skip(1))).await?;
    client.transact(open_accounts).await?;

    // Each account pays each other one, so the transfers conflict, and some are repeated.
    let mut transfers = JoinSet::new();
    for (amount, from) in (1..).map(|number| 10 * number).zip(ACCOUNTS) {
        let client = client.clone();
        transfers.spawn(async move {
            for to in ACCOUNTS.into_iter().filter(|to| *to != from) {
                if !client.transact(|txn| transfer(txn, from, to, amount)).await? {
                    println!("{from} cannot pay {amount} to {to}");
                }
            }
            Ok::<_, Error>(())
        });
    }
    transfers.join_all().await.into_iter().collect::<Result<(), _>>()?;

    // Without `atomic`, the listing could show one half of a transfer that another copy of this program makes.
    let mut total = 0;
    for account in client.pages(Range::prefix(PREFIX)).all().await? {
        total += parse(&account.value)?;
    }
    println!("total: {total}");
    Ok(client.close().await?)
}

async fn open_accounts(txn: Transaction) -> Result<(), Error> {
    for name in ACCOUNTS {
        if txn.get(key(name)).await?.is_none() {
            txn.put(key(name), OPENING_BALANCE.to_string());
        }
    }
    Ok(())
}

/// Returns false if the payer has too little.
async fn transfer(txn: Transaction, from: &str, to: &str, amount: u64) -> Result<bool, Error> {
    let Some(left) = balance(&txn, from).await?.checked_sub(amount) else { return Ok(false) };
    txn.put(key(from), left.to_string());
    txn.put(key(to), (balance(&txn, to).await? + amount).to_string());
    Ok(true)
}

async fn balance(txn: &Transaction, name: &str) -> Result<u64, Error> {
    parse(&txn.get(key(name)).await?.ok_or("the account does not exist")?)
}

fn parse(value: &[u8]) -> Result<u64, Error> {
    Ok(std::str::from_utf8(value)?.parse()?)
}

fn key(name: &str) -> String {
    format!("{PREFIX}{name}")
}
