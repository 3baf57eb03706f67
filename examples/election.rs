//! Elects a leader among several copies of this program. Start some, and end the leader with Ctrl-C or `kill -9`.
//!
//! ```sh
//! cargo run --profile quick --example election -- ann 127.0.0.1:7101
//! cargo run --profile quick --example election -- bob 127.0.0.1:7101
//! ```

use std::time::Duration;

use quorate::client::Election;
use quorate::{Client, ClientOptions, Error};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let mut args = std::env::args().skip(1);
    let name = args.next().unwrap_or_default();
    let client = Client::connect(ClientOptions::new(args)).await?;
    let election = client.election("scheduler").with_ttl(Duration::from_secs(5));
    let outcome = tokio::select! {
        failed = observe(&election) => failed,
        failed = lead(&client, &election, &name) => failed,
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    // The campaign was dropped, which resigns in the background.
    client.wait_for_released_locks().await;
    outcome
}

/// Prints each leader.
async fn observe(election: &Election) -> Result<(), Error> {
    let mut leaders = election.observe().await?;
    loop {
        match leaders.next().await? {
            Some(leader) => println!("{} leads", String::from_utf8_lossy(&leader.value)),
            None => println!("there is no leader"),
        }
    }
}

/// Does the work of the leader whenever this program is elected.
async fn lead(client: &Client, election: &Election, name: &str) -> Result<(), Error> {
    loop {
        let leadership = election.campaign(name).await?;
        // The store rejects the changes of this client once another candidate leads.
        let fenced = client.fenced(leadership.fence());
        while leadership.is_held() {
            // Any key would do. The tag keeps this one in the shard of the election, which is faster.
            if let Err(error) = fenced.put("{scheduler}/worker", name).await {
                eprintln!("{name} stops working: {error}");
                break;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}
