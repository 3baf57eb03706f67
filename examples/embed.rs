//! Uses the client library: counts how often this program was run.
//!
//! ```sh
//! cargo run --profile quick --example embed -- 127.0.0.1:7101
//! ```

use std::time::Duration;

use quorate::{Client, ClientOptions, Error};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let endpoints: Vec<String> = std::env::args().skip(1).collect();
    let options = ClientOptions { deadline: Some(Duration::from_secs(5)), ..ClientOptions::new(endpoints) };
    let client = Client::connect(options).await?;
    let runs = count(&client, "examples/embed/runs").await?;
    println!("runs of this program so far: {runs}");
    client.close().await
}

/// Increments a number in the store, even if other clients do the same.
async fn count(client: &Client, key: &str) -> Result<u64, Error> {
    loop {
        let found = client.get(key).await?;
        let old = found.as_ref().and_then(|found| String::from_utf8_lossy(&found.value).parse().ok());
        let new = old.unwrap_or(0_u64) + 1;
        if client.put_if_unchanged(key, new.to_string(), found.as_ref()).await? {
            return Ok(new);
        }
    }
}
