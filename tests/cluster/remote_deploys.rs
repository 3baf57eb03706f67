//! Remote actors in ordinary programs: under tokio's multi-threaded runtime, behind axum, and with handlers that block.

use std::cell::Cell;
use std::process::{self, Command, Stdio};
use std::time::Duration;

use actix::prelude::*;
use actix_supervision::{App, Child, Tree};
use axum::extract::Path;
use common::wait::{wait_for, wait_until};
use common::{Cluster, quorate, run, signal};
use futures_util::future::join_all;
use quorate::remote::{Bridge, BridgeOptions, RemoteMessage};
use quorate::{Client, ClientOptions};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal as on_signal};
use tokio::time::sleep;

/// Makes the test program a provider, with these endpoints.
const PROVIDER: &str = "QUORATE_TEST_PROVIDER";
const DEADLINE: Duration = Duration::from_secs(60);

/// The reply is the ID of the process.
#[derive(Message, Serialize, Deserialize)]
#[rtype(result = "u32")]
enum Work {
    Wait(u64),
    Block(u64),
}

impl RemoteMessage for Work {
    const NAME: &str = "work";
}

struct Worker;

impl Actor for Worker {
    type Context = Context<Worker>;
}

impl Handler<Work> for Worker {
    type Result = ResponseFuture<u32>;

    fn handle(&mut self, work: Work, _: &mut Context<Worker>) -> Self::Result {
        if let Work::Block(ms) = work {
            std::thread::sleep(Duration::from_millis(ms));
        }
        Box::pin(async move {
            if let Work::Wait(ms) = work {
                sleep(Duration::from_millis(ms)).await;
            }
            process::id()
        })
    }
}

async fn start(endpoints: &str, name: Option<&str>) -> (Bridge, App) {
    let client = Client::connect(ClientOptions::new(endpoints.split(','))).await.unwrap();
    let bridge = Bridge::bind(&client, BridgeOptions::default()).await.unwrap();
    let mut tree = Tree::new("app").child(bridge.child());
    if let Some(name) = name {
        let worker = Child::new("worker", |_| Worker).shutdown_timeout(DEADLINE);
        let exposed = bridge.expose(name, &worker.address()).accept::<Work>();
        tree = tree.child(worker).child(exposed);
    }
    (bridge, tree.start().await.unwrap())
}

struct Provider(process::Child);

impl Drop for Provider {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_deploy_behind_axum_fails_no_ask_and_the_load_spreads_again() {
    if let Ok(endpoints) = std::env::var(PROVIDER) {
        let mut terminate = on_signal(SignalKind::terminate()).unwrap();
        return start(&endpoints, Some("work")).await.1.run_until(terminate.recv()).await.unwrap();
    }
    let cluster = Cluster::start(1, "");
    let endpoints = cluster.addresses.join(",");
    let spawn = || {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", std::thread::current().name().unwrap()]).stdout(Stdio::null());
        Provider(command.env(PROVIDER, &endpoints).spawn().unwrap())
    };
    let mut providers = [(); 4].map(|()| spawn());
    let (bridge, app) = start(&endpoints, None).await;
    let workers = bridge.remote("work").balanced().with_deadline(DEADLINE);
    let handler = move |Path(ms)| async move {
        workers.ask(Work::Wait(ms)).await.map_or_else(|error| error.to_string(), |id| id.to_string())
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(
        axum::serve(listener, axum::Router::new().route("/{ms}", axum::routing::get(handler))).into_future(),
    );
    let get = async |ms: u64| {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(format!("GET /{ms} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response.lines().last().and_then(|body| body.parse::<u32>().ok()).expect(&response)
    };
    let all_connected =
        async || wait_until("four providers", async || bridge.status().connections == 4).await;
    get(0).await;
    all_connected().await;

    let is_deployed = Cell::new(false);
    let load = join_all([7000, 7000, 7000, 7000, 1000, 100, 30].map(async |ms| {
        while !is_deployed.get() {
            get(ms).await;
        }
    }));
    let deploy = async {
        wait_until("the slow asks", async || bridge.status().open_asks >= 6).await;
        for provider in &mut providers {
            assert!(signal(provider.0.id(), libc::SIGTERM));
            assert!(wait_for("a stop", async || provider.0.try_wait().unwrap()).await.success());
            *provider = spawn();
            all_connected().await;
        }
        is_deployed.set(true);
    };
    tokio::join!(load, deploy);
    let mut replies = Vec::new();
    for _ in 0..200 {
        replies.push(get(0).await);
    }
    for Provider(child) in &providers {
        let share = replies.iter().filter(|id| **id == child.id()).count();
        assert!((30..=70).contains(&share), "a provider has got {share} of 200 asks");
    }
    app.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_whose_handlers_block_admits_callers_and_calls_others() {
    let cluster = Cluster::start(1, "");
    let (busy, _) = start(&cluster.addresses[0], Some("busy")).await;
    let (other, _) = start(&cluster.addresses[0], Some("other")).await;
    let first = other.remote("busy").with_deadline(DEADLINE);
    let outbound = busy.remote("other").balanced().with_deadline(DEADLINE);
    outbound.ask(Work::Wait(0)).await.unwrap();
    let load = join_all((0..4).map(async |_| while first.ask(Work::Block(1000)).await.is_ok() {}));
    let newcomers = async {
        wait_until("a thread for the bridge", async || busy.status().has_own_thread).await;
        let (late, _) = start(&cluster.addresses[0], None).await;
        late.remote("busy").with_deadline(DEADLINE).ask(Work::Wait(0)).await.unwrap();
        busy.remote("other").ask(Work::Wait(0)).await.unwrap();
        outbound.ask(Work::Wait(0)).await.unwrap();
    };
    tokio::select! {
        _ = load => panic!("the first caller has lost its connection"),
        () = newcomers => {}
    }
}

#[tokio::test]
async fn an_operator_lists_names_providers_and_holders() {
    let cluster = Cluster::launch(2, &[1], "", |_| {});
    let mut bridges = Vec::new();
    for _ in 0..2 {
        let bridge = Bridge::bind(&cluster.client().await, BridgeOptions::default()).await.unwrap();
        let singleton = bridge.singleton("shop/one", |_| Worker).accept::<Work>();
        Tree::new("app").child(bridge.child()).child(singleton).start_on_new_thread().await.unwrap();
        bridge.remote("shop/one").ask(Work::Wait(0)).await.unwrap();
        bridges.push(bridge.address().to_owned());
    }
    let has_both = async || {
        let listed = run(&mut quorate(&cluster.addresses, &["actor", "list", "--json"])).1;
        let actor = serde_json::from_str::<serde_json::Value>(&listed).unwrap()["actors"][0].take();
        (actor["candidates"][0] == bridges[1]).then_some(actor)
    };
    let actor = wait_for("the candidate", has_both).await;
    assert!(
        actor["name"] == "shop/one" && actor["holder"] == bridges[0] && actor["providers"][0] == bridges[0]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_of_blocking_handlers_keeps_the_lease_and_one_that_hangs_ends_the_readiness() {
    let cluster = Cluster::start(1, "");
    let (busy, _) = start(&cluster.addresses[0], Some("busy")).await;
    let (caller, _) = start(&cluster.addresses[0], None).await;
    let remote = caller.remote("busy").with_deadline(DEADLINE);
    join_all((0..30).map(async |_| remote.ask(Work::Block(500)).await.unwrap())).await;
    assert!(busy.status().is_ready);
    // After a minute, the watchdog would end the process with all its tests.
    remote.tell(Work::Block(20_000)).unwrap();
    wait_until("the end of the readiness", async || !busy.status().is_ready).await;
    wait_until("a new lease", async || busy.status().is_ready).await;
}
