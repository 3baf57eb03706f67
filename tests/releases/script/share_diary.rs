//! Runs a copy of a machine. `machine.py` links it with a release and with the present library.
//!
//! Each line of the input is a number of commands to submit. The answer is the length and the checksum of the state.

#[path = "../diary.rs"]
mod diary;

use std::time::Duration;

use diary::{Diary, Event};
use quorate::{Client, ClientOptions};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let name = std::env::args().nth(1).ok_or("the name of the machine is missing")?;
    let client = Client::connect(ClientOptions::new(std::env::args().skip(2))).await?;
    let copy = client.with_deadline(Duration::from_secs(120)).replicate::<Diary<1>>(name).await?;
    for line in std::io::stdin().lines() {
        for amount in 0..line?.parse()? {
            copy.submit(Event::Payment { amount, reference: None }).await?;
        }
        let state = copy.query(|diary| format!("{diary:?}")).await?;
        println!("{} {}", state.matches("Payment").count(), crc32fast::hash(state.as_bytes()));
    }
    Ok(())
}
