//! The Rust client, behind the lines that `adapters.py` describes.

use std::env::var;
use std::error::Error;
use std::time::Duration;

use quorate::client::{Client, ClientOptions, Ephemeral, LockGuard, Watch, WatchOptions};

struct Adapter {
    client: Client,
    ttl: Duration,
    has_default_ttl: bool,
    lock: Option<LockGuard>,
    keys: Vec<Ephemeral>,
}

impl Adapter {
    async fn run(&mut self, command: &str, key: &str) -> Result<String, Box<dyn Error>> {
        let client = &self.client;
        match command {
            "incr" => return Ok(client.incr(key, 1).await?.to_string()),
            "get" => {
                return Ok(String::from_utf8(client.get(key).await?.ok_or("no such key")?.value.to_vec())?);
            }
            "lock" => {
                let lock = client.lock(key);
                let lock = if self.has_default_ttl { lock } else { lock.with_ttl(self.ttl) };
                let guard = lock.acquire().await?;
                return Ok(self.lock.insert(guard).token().to_string());
            }
            "attempt" | "outwait" => {
                let wait = Duration::from_secs(var("WAIT")?.parse()?);
                let lock = client.lock(key).with_ttl(self.ttl);
                self.lock = Some(lock.acquire_within(wait).await?.ok_or("it is held")?);
            }
            "clear" => drop(client.delete_prefix(&key[..=key.rfind('/').ok_or("no folder")?]).await?),
            "lost" => self.lock.as_ref().ok_or("no lock")?.lost().await,
            "fenced" => {
                client.fenced(self.lock.as_ref().ok_or("no lock")?.fence()).put(key, "written").await?;
            }
            "plain" => {
                // A Rust program runs under a lock if `quorate lock` has started it, and so has this variable.
                let fence = self.lock.as_ref().ok_or("no lock")?.fence();
                let fence = format!("{}:{}", str::from_utf8(&fence.place)?, fence.token);
                let mut step = std::process::Command::new(std::env::current_exe()?);
                let output = step.arg(key).env("QUORATE_FENCE", fence).output()?;
                if !output.status.success() {
                    return Err(String::from_utf8(output.stdout)?.trim().into());
                }
            }
            "announce" => self.keys.push(client.ephemeral(key, "here", self.ttl).await?),
            "watch" => drop(tokio::spawn(follow(client.watch(WatchOptions::prefix(key)).await?))),
            _ => panic!("there is no command {command}"),
        }
        Ok(String::new())
    }
}

async fn follow(mut watch: Watch) {
    while let Some(batch) = watch.next().await {
        match batch {
            Ok(batch) => {
                for event in batch.events {
                    println!("event {}", String::from_utf8_lossy(&event.record.value));
                }
            }
            Err(error) => return println!("ended {error}"),
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut options = ClientOptions::new(var("QUORATE_ENDPOINTS")?.split(','));
    options.token = var("QUORATE_TOKEN")?.as_str().into();
    options.deadline = Some(Duration::from_secs(var("PATIENCE")?.parse()?));
    let ttl = Duration::from_secs(var("TTL")?.parse()?);
    let has_default_ttl = var("TTL")? == var("DEFAULT_TTL")?;
    let client = Client::connect(options).await?;
    if let Some(key) = std::env::args().nth(1) {
        client.put(key, "written").await.inspect_err(|error| println!("{error}"))?;
        return Ok(());
    }
    let mut adapter = Adapter { client, ttl, has_default_ttl, lock: None, keys: Vec::new() };
    while let Some(line) =
        tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await?.transpose()?
    {
        let (command, key) = line.split_once(' ').ok_or("a line has a command and a key")?;
        match adapter.run(command, key).await {
            Ok(result) => println!("ok {result}"),
            Err(error) => println!("failed {error}"),
        }
    }
    Ok(())
}
