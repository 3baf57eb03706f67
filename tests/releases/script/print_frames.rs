//! Prints the frames between a caller and a provider of remote actors. `remote.py` links it with a release.

#[path = "../echo.rs"]
mod echo;
#[path = "../relay.rs"]
mod relay;
#[path = "../relay_tls.rs"]
mod relay_tls;

use quorate::{Client, ClientOptions};

fn print(side: &str, frame: Vec<u8>) -> Vec<u8> {
    println!("{side} {}", frame.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
    frame
}

#[actix::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(ClientOptions::new(std::env::args().skip(1))).await?;
    relay::run(&client, |frame| print("caller", frame), |frame| print("provider", frame)).await;
    Ok(())
}
