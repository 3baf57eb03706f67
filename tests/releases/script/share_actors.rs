//! Provides an actor, and offers a singleton. `remote.py` links it with a release and with the present library.
//!
//! Each line of the input is the name of an actor to call. The singleton answers with the name of its process and its
//! fencing token. For another actor, the answer is `ok`.

#[path = "../echo.rs"]
mod echo;

use actix::{Actor, Context, Handler, Message};
use quorate::remote::RemoteMessage;
use quorate::{Client, ClientOptions};
use serde::{Deserialize, Serialize};

const SINGLETON: &str = "singleton";

#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "String")]
struct Identify;

impl RemoteMessage for Identify {
    const NAME: &str = "holder.identify";
}

struct Holder(String);

impl Actor for Holder {
    type Context = Context<Self>;
}

impl Handler<Identify> for Holder {
    type Result = String;

    fn handle(&mut self, _: Identify, _: &mut Context<Self>) -> String {
        self.0.clone()
    }
}

#[actix::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let name = std::env::args().nth(1).ok_or("the name of the actor is missing")?;
    let client = Client::connect(ClientOptions::new(std::env::args().skip(2))).await?;
    let bridge = echo::bind(&client).await;
    let tree = echo::provider(&bridge, &name);
    let singleton = bridge.singleton(SINGLETON, move |fence| Holder(format!("{name} {}", fence.token)));
    let tree = tree.child(singleton.accept::<Identify>()).start().await?;
    while let Some(line) = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await? {
        match line?.as_str() {
            SINGLETON => println!("{}", echo::remote(&bridge, SINGLETON).ask(Identify).await?),
            other => {
                echo::call(&bridge, other).await;
                println!("ok");
            }
        }
    }
    Ok(tree.shutdown().await?)
}
