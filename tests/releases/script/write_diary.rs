//! Writes a snapshot of a machine, and then a log with an upgrade. `machine.py` links it with a release.

#[path = "../diary.rs"]
mod diary;

use std::time::Duration;

use diary::{Diary, EXPECTED, Event, NAME};
use quorate::{Client, ClientOptions};

fn events() -> [Event; 4] {
    [
        Event::Tick,
        Event::Text("größer".to_owned()),
        Event::Payment { amount: -7, reference: None },
        Event::Payment { amount: i64::MAX, reference: Some(vec![0, 255]) },
    ]
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(ClientOptions::new(std::env::args().skip(1))).await?;
    let first = client.replicate::<Diary<1>>(NAME).await?;
    for event in events() {
        first.submit(event).await?;
    }
    first.submit(Event::Text("long".repeat(2500))).await?;
    while client.get(format!("{NAME}/{{{NAME}}}/snapshot")).await?.is_none() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    first.submit(Event::Tick).await?;
    drop(first);

    let second = client.replicate::<Diary<2>>(NAME).await?;
    second.upgrade().await?;
    // Concurrent commands share an entry.
    futures_util::future::try_join_all(events().map(|event| second.submit(event))).await?;
    client.put(EXPECTED, second.query(|diary| format!("{diary:?}")).await?).await?;
    Ok(())
}
