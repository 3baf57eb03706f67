//! The adder in ractor_cluster. The caller finds it in a process group, and sets no timeout.

use std::net::Ipv4Addr;
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort, pg};
use ractor_cluster::{NodeServer, NodeServerMessage, RactorClusterMessage, client_connect};

use crate::{Adder, free_port};

const GROUP: &str = "calc";
const PAUSE: Duration = Duration::from_millis(50);

#[derive(RactorClusterMessage)]
enum Call {
    #[rpc]
    Add(u64, u64, RpcReplyPort<u64>),
}

struct Calc;

impl Actor for Calc {
    type Msg = Call;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, me: ActorRef<Call>, (): ()) -> Result<(), ActorProcessingErr> {
        pg::join(GROUP.to_owned(), vec![me.get_cell()]);
        Ok(())
    }

    async fn handle(&self, _: ActorRef<Call>, call: Call, (): &mut ()) -> Result<(), ActorProcessingErr> {
        let Call::Add(a, b, reply) = call;
        Ok(reply.send(a + b)?)
    }
}

async fn start_node(name: &str, port: u16) -> ActorRef<NodeServerMessage> {
    let node =
        NodeServer::new(port, "cookie".to_owned(), name.to_owned(), "localhost".to_owned(), None, None);
    Actor::spawn(None, node.with_listen_addr(Ipv4Addr::LOCALHOST.into()), ())
        .await
        .expect("the node starts")
        .0
}

pub async fn serve(port: u16) {
    let (_calc, running) = Actor::spawn(None, Calc, ()).await.expect("the actor starts");
    let _node = start_node("server", port).await;
    running.await.expect("the actor does not fail");
}

pub async fn connect(port: u16) -> impl Adder {
    let node = start_node("caller", free_port()).await;
    while client_connect(&node, ("127.0.0.1", port)).await.is_err() {
        tokio::time::sleep(PAUSE).await;
    }
    loop {
        if let Some(calc) = pg::get_members(&GROUP.to_owned()).pop() {
            return ActorRef::<Call>::from(calc);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

impl Adder for ActorRef<Call> {
    async fn add(&self, a: u64, b: u64) -> u64 {
        self.call(|reply| Call::Add(a, b, reply), None)
            .await
            .expect("it is sent")
            .expect("the server answers")
    }
}
