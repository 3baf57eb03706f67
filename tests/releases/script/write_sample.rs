//! Writes a machine that has an initial state and a log, but no snapshot. `machine.py` links it with a release.

#[path = "../sample.rs"]
mod sample;

use quorate::{Client, ClientOptions};
use sample::{COMMANDS, NAME, Sample};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(ClientOptions::new(std::env::args().skip(1))).await?;
    let copy = client.replicate::<Sample<1>>(NAME).await?;
    for command in COMMANDS {
        copy.submit(command).await?;
    }
    Ok(())
}
