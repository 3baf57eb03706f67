//! The adder in `quorate::remote`.

use actix::prelude::*;
use actix_supervision::{Child, Tree};
use quorate::remote::{Bridge, BridgeOptions, Remote, RemoteMessage};
use quorate::{Client, ClientOptions};
use serde::{Deserialize, Serialize};

use crate::Adder;

#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "u64")]
struct Add(u64, u64);

impl RemoteMessage for Add {
    const NAME: &str = "calc.add";
}

struct Calc;

impl Actor for Calc {
    type Context = Context<Calc>;
}

impl Handler<Add> for Calc {
    type Result = u64;

    fn handle(&mut self, Add(a, b): Add, _: &mut Context<Calc>) -> u64 {
        a + b
    }
}

async fn bind(node_port: u16) -> Bridge {
    let client = Client::connect(ClientOptions::new([format!("127.0.0.1:{node_port}")])).await;
    Bridge::bind(&client.expect("the client starts"), BridgeOptions::default()).await.expect("a port is free")
}

pub async fn serve(node_port: u16) {
    let bridge = bind(node_port).await;
    let calc = Child::new("calc", |_| Calc);
    let exposed = bridge.expose("calc", &calc.address()).accept::<Add>();
    let app = Tree::new("app").child(bridge.child()).child(calc).child(exposed).start().await;
    app.expect("the tree starts").run_until(std::future::pending::<()>()).await.expect("no actor fails");
}

pub async fn connect(node_port: u16) -> impl Adder {
    let bridge = bind(node_port).await;
    Tree::new("app").child(bridge.child()).start().await.expect("the tree starts");
    let calc = bridge.remote::<Add>("calc");
    calc.add(0, 0).await;
    calc
}

impl Adder for Remote<Add> {
    async fn add(&self, a: u64, b: u64) -> u64 {
        self.ask(Add(a, b)).await.expect("the server answers")
    }
}
